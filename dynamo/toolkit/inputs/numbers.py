"""Parse numbers as spreadsheets write them, refusing those with two readings.

A number may have a decimal comma, thousands separators and a currency sign.
"""

import re
import unicodedata
from decimal import Decimal

CHARS_MAX = 100
"""Of a number or a date. Converting a long one takes quadratic time."""
DIGITS_MAX = 24
"""Before the decimal point. Sums and products then stay within Decimal's range."""

_PLAIN = re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d{1,3})?")
_ONE_GROUP = re.compile(r"[-+]?[1-9]\d{0,2}[.,]\d{3}")
_GROUPED = re.compile(r"[-+]?[1-9]\d{0,2}([., '])\d{3}(\1\d{3})*((?!\1)[.,]\d+)?")


def parse_decimal(cell: object, separator: str = ",") -> Decimal:
    """Parse `1234.5`, `1,234.5`, `1.234,5`, `£2.55` or `(3)`. Raises ValueError.

    `1,234` is accepted only if the file's `separator` is a semicolon, which implies decimal commas.
    """
    text = _normalize(cell)
    if _ONE_GROUP.fullmatch(text):
        if "," in text and separator != ";":
            raise _ambiguous(cell)
    elif grouped := _GROUPED.fullmatch(text):
        text = text.replace(grouped[1], "")
    text = text.replace(",", ".")
    if not _PLAIN.fullmatch(text):
        raise ValueError(f"{cell!r} is not a number")
    if (number := Decimal(text)) and number.adjusted() >= DIGITS_MAX:
        raise ValueError(f"{cell!r} is too large; a number can have {DIGITS_MAX} digits")
    return number


def parse_marked_decimal(cell: object, mark: str | None) -> Decimal | None:
    """Like `parse_decimal`, but the decimal `mark` decides `1,234` and `1.234`; None without it."""
    text = _normalize(cell)
    if not _ONE_GROUP.fullmatch(text):
        return parse_decimal(cell)
    return None if mark is None else Decimal(re.sub("[.,]", "." if mark in text else "", text))


def parse_integer(cell: object, separator: str = ",") -> int:
    """Parse `6`, `6.0`, or `1,200` in a comma-separated file. Raises ValueError."""
    text = _normalize(cell)
    if _ONE_GROUP.fullmatch(text):
        if "." in text or separator != ",":
            raise _ambiguous(cell)
        return int(text.replace(",", ""))
    number = parse_decimal(cell, separator)
    if number != number.to_integral_value():
        raise ValueError(f"{cell!r} is not a whole number")
    return int(number)


def strip_cell(cell: object) -> str:
    """Return the text of a number or a date. Raises ValueError if it is too long for one."""
    if len(text := str(cell).strip()) > CHARS_MAX:
        raise ValueError(f"{text[:20]!r}... has {len(text):,} characters; the limit is {CHARS_MAX}")
    return text


def _normalize(cell: object) -> str:
    text = unicodedata.normalize("NFKC", strip_cell(cell)).replace("\N{MINUS SIGN}", "-")
    text = re.sub("[$£€]", "", text).strip()
    if text.startswith("(") and text.endswith(")"):
        return f"-{text[1:-1]}"
    return f"-{text[:-1]}" if text.endswith("-") else text


def _ambiguous(cell: object) -> ValueError:
    return ValueError(f"{cell!r} is ambiguous; use a decimal point and no thousands separator")
