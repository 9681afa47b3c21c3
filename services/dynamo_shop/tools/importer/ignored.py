"""Warnings for columns that the import does not apply, although they affect money or sales."""

import re
from typing import NamedTuple

_UNSET = r"0*[.,]?0*|false|no|none"
_IRRELEVANT = re.compile(r"useconfig|display|view|pricetype|measure|taxonomy|^cost|^showprice")
_TAX = "the shop taxes by country and category; give exempt products a category with its own rate"
_SHIPPING = "the shop's own shipping rates apply"
_MONEY = (
    (r"taxable|charge tax|tax status", r"true|yes|1|taxable", _TAX),
    (r"(tax|vat|gst) ?(rate|rules?|%|percent)|^(tax|vat|gst|mwst)$", "", _TAX),
    (r"tax (class|code)", r"standard|parent|taxable goods", _TAX),
    (r"\b(eco)?tax|\b(vat|gst|mwst)\b", _UNSET, _TAX),
    (r"requires shipping", r"true|yes|1", _SHIPPING),
    (r"shipping", _UNSET, _SHIPPING),
    (r"price|preis|discount|\bfees?\b|surcharge|deposit", _UNSET, "it does not change any price"),
    (r"\bmin(imum|imal)? (order|cart|quantity)", rf"{_UNSET}|1(\.0*)?", "customers can buy one"),
)
_SALES = (
    (r"stock|quantity|\bqty|\bsold\b", "", "a count needs the column `stock`"),
    (r"status|\bstate\b|publish", "", "only a column such as `status` keeps a product off sale"),
)
"""Platforms have many harmless columns with these words, so they apply only to other files."""


class IgnoredColumn(NamedTuple):
    place: int
    harmless: re.Pattern[str]
    """Matches the cells that ask for what the shop does anyway."""
    warning: str


def classify_ignored(place: int, title: str, platform: str) -> IgnoredColumn | None:
    """Return None for a column that needs no warning."""
    words = re.sub(r"[\s_-]+", " ", title.lower()).removeprefix("g:")
    if _IRRELEVANT.search(words.replace(" ", "")):
        return None
    for pattern, harmless, effect in _MONEY if platform else (*_MONEY, *_SALES):
        if re.search(pattern, words):
            warning = f"warning: the column {title} is not applied: {effect}"
            return IgnoredColumn(place, re.compile(f"|{harmless}", re.IGNORECASE), warning)
    return None
