"""Parse the cells of a product file. A ValueError gives the value and a remedy."""

import hashlib
import html
import re
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache, wraps
from html.parser import HTMLParser

from dynamo.toolkit.inputs.numbers import parse_decimal, parse_integer, strip_cell
from dynamo_shop.domain.ids import ID_CHARS_MAX
from dynamo_shop.domain.money import DECIMALS, Money
from dynamo_shop.domain.products.categories import fold_category, join_categories, split_categories

_SIGNS = {
    "€": ("EUR",),
    "£": ("GBP",),
    "₹": ("INR",),
    "¥": ("JPY", "CNY"),
    "$": ("USD", "CAD", "AUD", "NZD", "SGD", "HKD", "MXN"),
}
"""A sign means the first of its currencies, unless the file's currency is another of them."""
_GRAMS = {"g": "1", "grams": "1", "kg": "1000", "oz": "28.349523125", "lb": "453.59237"}
LARGEST = 10**9
_CACHED_CELLS, _CACHED_CHARS = 4096, 200
_PRICE = re.compile(r"([A-Za-z]{3}(?![A-Za-z]))?(.*?)([A-Za-z]{3})?", re.DOTALL)
_MARKUP = re.compile(r"</[a-z][a-z0-9]*>|<(br|p|img|hr)\b[^<>]*>|&(#\d+|[a-z]+);", re.IGNORECASE)


def _cache_short[T](parse: Callable[..., T]) -> Callable[..., T]:
    """Prices, counts and categories repeat throughout a file. Do not modify the results."""
    cached = lru_cache(_CACHED_CELLS)(parse)

    @wraps(parse)
    def choose(text: str, *arguments: str) -> T:
        return (cached if len(text) <= _CACHED_CHARS else parse)(text, *arguments)

    return choose


def parse_id(text: str) -> str:
    """Replace the characters that ids cannot have. Long and non-ASCII texts get a hash."""
    if re.fullmatch(r"\d([.,]\d+)?[Ee]\+\d+", text):
        raise ValueError(f"a spreadsheet has rounded {text!r}; format the column as text")
    return spell_id(text)


def spell_id(text: str) -> str:
    """Like `parse_id`, but accept any text. An empty one has no id."""
    if not text:
        return ""
    id = replace_characters(text)
    if text.isascii() and len(id) <= ID_CHARS_MAX and id.strip(".-"):
        return id
    return distinguish_id(id, text)


def replace_characters(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9._@+-]+", "-", text.lstrip("'"))


def distinguish_id(id: str, text: str) -> str:
    """Append a hash of the text, which tells it from other texts that have this id."""
    return f"{id[:50].strip('-')}-{hashlib.sha256(text.encode()).hexdigest()[:10]}".lstrip("-")


def parse_currency(text: str) -> str:
    code = _SIGNS.get(text, (text.upper(),))[0]
    if code not in DECIMALS:
        raise ValueError(f"{text!r} is not a currency; use a code such as EUR")
    return code


@_cache_short
def parse_price(text: str, currency: str, separator: str) -> Money:
    """Parse `8.99`, `8,99 €` or `USD 1,200.00`. `currency` applies if the text names none."""
    match = _PRICE.fullmatch(strip_cell(text))
    assert match, "the pattern matches any text"
    number = match[2]
    for sign, codes in _SIGNS.items():
        if sign in number:
            number, currency = number.replace(sign, ""), currency if currency in codes else codes[0]
    if (code := (match[1] or match[3] or "").upper()) in DECIMALS:
        currency = code
    elif code or not re.search(r"\d", text):
        raise ValueError(f"{text!r} is not a price; write it like 8.99")
    amount = _check_range(text, parse_decimal(re.sub(r"(?<=\d)[.,]-\s*$", "", number), separator))
    if re.fullmatch(r"[1-9]\d{0,2}[.,]\d{3}", number.strip()) and DECIMALS[currency] != 3:
        raise ValueError(f"{text!r} is ambiguous; write two decimals or no thousands separator")
    return Money.of(currency, amount)


@_cache_short
def parse_stock(text: str, separator: str) -> int:
    """A negative count, which shops use for back orders, means no stock."""
    return int(_check_range(text, Decimal(max(parse_count(text, separator), 0))))


def parse_count(text: str, separator: str) -> int:
    return parse_integer(text.lstrip("'"), separator)


@_cache_short
def parse_weight(text: str, unit: str, separator: str) -> int:
    """Return grams. `unit` applies if the text names none."""
    number = text.rstrip("abcdefghijklmnopqrstuvwxyzKGLBOZS")
    unit = (text[len(number) :] or unit).lower().replace("lbs", "lb").replace("kgs", "kg")
    if unit not in _GRAMS:
        raise ValueError(f"{text!r} needs a unit: g, kg, oz or lb; pass --weight-unit")
    if _GRAMS[unit] == "1" and separator == "," and re.fullmatch(r"\d{1,3},\d{3}", number.strip()):
        number = number.replace(",", "")  # nobody gives grams with three decimals
    if _GRAMS[unit] == "1" and re.fullmatch(r"[1-9]\d?\.\d{3}", number.strip()):
        raise ValueError(f"{text!r} is ambiguous; write whole grams without a thousands separator")
    return round(_check_range(text, parse_decimal(number, separator) * Decimal(_GRAMS[unit])))


def parse_flag(text: str) -> bool:
    text = text.removesuffix(".0")
    if text.lower() in ("1", "true", "yes", "y", "x", "ja", "wahr"):
        return True
    if text.lower() in ("0", "-1", "'-1", "false", "no", "n", "nein", "falsch"):
        return False
    raise ValueError(f"{text!r} is neither true nor false")


@_cache_short
def parse_categories(text: str) -> list[str]:
    """Split `Home > Kitchen, Gifts`. A backslash escapes a comma."""
    return [*map(fold_category, split_categories(_decode_entities(text)))]


@_cache_short
def escape_category_path(text: str) -> str:
    """Convert a cell in which only `>` separates categories, for `parse_categories`."""
    levels = _decode_entities(text).replace("\\,", ",").split(">")
    return " > ".join(join_categories([level]) for level in levels)


def _decode_entities(text: str) -> str:
    return re.sub(r"&#?\w+;", lambda found: html.unescape(found[0]), text)


def parse_pictures(text: str) -> list[str]:
    """Split a list of URLs or file names. A comma within a URL, as in `w_90,h_90/a.jpg`, stays."""
    separator = r"\||(?<!\\),\s+|,(?=https?:|/)|(?:(?<=\.jpg|\.png|\.gif)|(?<=\.jpeg|\.webp)),"
    urls = (url.strip().replace("\\,", ",") for url in re.split(separator, text))
    return list(filter(None, urls))


def strip_markup(text: str) -> str:
    """Return the text of an HTML description, one line per block. Plain text is unchanged."""
    if not _MARKUP.search(text):
        return text
    parser = _TextParser()
    # The parser would search the rest of the text for the end of each unclosed tag.
    closed, end, rest = text.replace("\\n", "\n").rpartition(">")
    parser.feed(closed + end + rest.replace("<", "&lt;"))
    parser.close()
    lines = (" ".join(line.split()) for line in "".join(parser.parts).splitlines())
    return "\n".join(filter(None, lines))


def _check_range(text: str, number: Decimal) -> Decimal:
    if not 0 <= number <= LARGEST:
        raise ValueError(f"{text!r} is not within 0 to {LARGEST:,}")
    return number


class _TextParser(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.parts: list[str] = []
        self._is_code = False

    def handle_starttag(self, tag: str, attrs: object) -> None:
        self.handle_endtag(tag)
        self._is_code = tag in ("script", "style")

    def handle_endtag(self, tag: str) -> None:
        self._is_code = False
        if re.fullmatch(r"p|br|div|li|tr|td|h\d", tag):
            self.parts.append("\n")

    def handle_data(self, data: str) -> None:
        if not self._is_code:
            self.parts.append(data)
