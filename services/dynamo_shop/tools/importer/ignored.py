"""Columns that the import does not apply, although they affect money or sales.

Invariant: a row is refused if customers would otherwise pay something else than one of its cells
says, or could buy what that cell keeps off sale. Only `--ignore-column` waives this.
"""

import re
import shlex
from typing import NamedTuple

from dynamo_shop.tools.importer.rows import UNSUPPORTED
from dynamo_shop.tools.importer.statuses import OFF_SALE, ON_SALE


class _Rule(NamedTuple):
    title: str
    """A pattern that is searched for in the title."""
    harmless: str
    """A pattern for the cells that ask for what the shop does anyway."""
    effect: str
    refuses: bool = True
    """If false, the cell gets only a warning, because it does not say what customers pay."""


def _match_others(*words: str) -> str:
    return rf"(?!(?:{'|'.join(words)})$).*"


_UNSET = r"0*[.,]?0*|false|no|none|n|nein|falsch"
_YES = r"true|yes|1|y|ja|wahr"
_DRAFTS = ("draft", "archived", "discontinued", "unpublished", "inactive", "not for sale")
_IRRELEVANT = re.compile(
    r"useconfig|display|view|pricetype|measure|taxonomy|^cost|^showprice|publisher"
)
_TAX = "the shop taxes by country and category, so give such products a category with its own rate"
_SHIPPING = "the shop's own shipping rates apply"
_PRICE = "only the columns `price` and `sale price` set a price"
_STATUS = "only a column such as `status` keeps a product off sale"
_MONEY = (
    _Rule(r"taxable|charge tax|tax status", rf"{_YES}|taxable", _TAX),
    _Rule(r"tax rules? id", r"1(\.0)?", _TAX),  # PrestaShop installs the standard rate first
    _Rule(r"(tax|vat|gst) ?(rate|rules?|%|percent)|^(tax|vat|gst|mwst)$", "", _TAX),
    _Rule(r"tax (class|code)", r"standard|parent|taxable goods", _TAX),
    _Rule(r"\b(eco)?tax|\b(vat|gst|mwst)\b", _UNSET, _TAX),
    _Rule(r"requires shipping", _YES, _SHIPPING),
    _Rule(r"shipping (length|width|height|time|days)", _UNSET, _SHIPPING, refuses=False),
    _Rule(r"shipping", _UNSET, _SHIPPING),
    _Rule(
        r"(compare at|msrp|rrp|map|list|old|unit|purchase|supplier|wholesale) price|price per"
        r"|einkaufspreis",
        _UNSET,
        _PRICE,
        refuses=False,
    ),
    _Rule(
        r"\b(sale|special|promo|promotion) (starts?|begins?|ends?|from|to|until)\b",
        rf"{_UNSET}|0000-00-00.*",
        "only the columns `date sale price starts` and `date sale price ends` limit a sale",
    ),
    _Rule(r"price|preis|discount|\bfees?\b|surcharge|deposit", _UNSET, _PRICE),
    _Rule(
        r"\bmin(imum|imal)? (order|cart|quantity)",
        rf"{_UNSET}|1(\.0*)?",
        "customers can buy a single unit",
    ),
)
_SALES = (
    _Rule(r"sold ?out|out of stock", _UNSET, "only `stock` or `in stock` marks it as sold out"),
    _Rule(r"stock|quantity|\bqty|\bsold\b", "", "a count needs the column `stock`", refuses=False),
    _Rule(rf"\b({'|'.join(_DRAFTS)}|hidden|hide|disabled|deleted)\b", _UNSET, _STATUS),
    _Rule(r"status|\bstate\b|publish", "|".join(ON_SALE), _STATUS),
    _Rule(r"\b(active|enabled|visible|live|online|listed)\b", _match_others(*OFF_SALE), _STATUS),
    _Rule("", _match_others(*_DRAFTS), _STATUS),
)
"""Platforms have many harmless columns with these words, so they apply only to other files."""
_PLATFORM_SALES = (_Rule(r"status|\bstate\b", _match_others(*_DRAFTS), _STATUS),)


class IgnoredColumn(NamedTuple):
    place: int
    title: str
    harmless: re.Pattern[str]
    effect: str
    refuses: bool

    @property
    def field(self) -> str:
        return f"{UNSUPPORTED}{self.place}"

    def matters(self, text: str) -> bool:
        return not self.harmless.fullmatch(text)

    def describe_refusal(self, text: str) -> str:
        remedy = f"pass --ignore-column {shlex.quote(self.title)} to import it without this cell"
        return f"{text[:40]!r} cannot be applied to the product: {self.effect}; {remedy}"


def classify_ignored(place: int, title: str, platform: str) -> IgnoredColumn | None:
    """Return None for a column whose cells never matter."""
    words = re.sub(r"[\s_-]+", " ", title.lower()).removeprefix("g:")
    if not title or _IRRELEVANT.search(words.replace(" ", "")):
        return None
    for rule in (*_MONEY, *(_PLATFORM_SALES if platform else _SALES)):
        if re.search(rule.title, words):
            return IgnoredColumn(place, title, _compile(rule.harmless), rule.effect, rule.refuses)
    return None


def flag_unitless_weight(place: int, title: str) -> IgnoredColumn:
    """A product without its weight would get the cheapest shipping rate."""
    effect = "the weight has no unit, which --weight-unit can give"
    return IgnoredColumn(place, title, _compile(_UNSET), effect, refuses=True)


def _compile(harmless: str) -> re.Pattern[str]:
    return re.compile(f"|{harmless}", re.IGNORECASE | re.DOTALL)
