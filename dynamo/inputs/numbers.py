"""Parse numbers as spreadsheets write them, refusing those with two readings."""

import re
import unicodedata
from decimal import Decimal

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
    return Decimal(text)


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


def _normalize(cell: object) -> str:
    text = unicodedata.normalize("NFKC", str(cell)).replace("\N{MINUS SIGN}", "-")
    text = re.sub("[$£€]", "", text).strip()
    if text.startswith("(") and text.endswith(")"):
        return f"-{text[1:-1]}"
    return f"-{text[:-1]}" if text.endswith("-") else text


def _ambiguous(cell: object) -> ValueError:
    return ValueError(f"{cell!r} is ambiguous; use a decimal point and no thousands separator")
