"""Parse dates and times as spreadsheets and databases write them.

A date may be in ISO 8601 or a local notation, or be a spreadsheet serial number or a Unix time. For
one such as `1/2/2011`, the caller must know the order of day and month.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from dynamo.toolkit.inputs.numbers import strip_cell

_YEAR_LAST = re.compile(r"(\d\d?)([/.-])(\d\d?)\2(\d{4}|\d\d)(?!\d)")
_SPREADSHEET_EPOCH = datetime(1899, 12, 30)


class AmbiguousDate(ValueError):
    """A date such as 1/2/2010 cannot be read without knowing the file's order of day and month."""


def parse_datetime(cell: object, day_first: bool | None = None) -> datetime:
    """Like `parse_zoned_datetime`, but naive: a time with an offset is converted to UTC."""
    return parse_zoned_datetime(cell, day_first).replace(tzinfo=None)


def parse_zoned_datetime(cell: object, day_first: bool | None = None) -> datetime:
    """Parse ISO 8601, a local notation, a spreadsheet serial number or Unix time (s or ms).

    The result is in UTC if the cell has an offset, and naive otherwise. Raises AmbiguousDate for a
    date such as 1/2/2010 if `day_first` is None, and ValueError for anything but a whole date.
    """
    text = strip_cell(cell)
    if found := _YEAR_LAST.match(text):
        if day_first is None:
            raise AmbiguousDate(f"{text!r} may start with the day or the month; write YYYY-MM-DD")
        if int(found[3 if day_first else 1]) > 12:
            raise ValueError(f"{text!r} does not fit the file's date order; write YYYY-MM-DD")
    try:
        moment = _parse(text, day_first=bool(found and day_first))
        return moment.astimezone(UTC) if moment.tzinfo else moment
    except ValueError, ArithmeticError:
        raise ValueError(f"{text!r} is not a date; write YYYY-MM-DD HH:MM:SS") from None


def detect_day_first(cells: Iterable[object]) -> bool | None:
    """Return whether a column's dates start with the day, or None if no date shows the order."""
    detected = None
    for cell in cells:
        if found := _YEAR_LAST.match(str(cell).strip()):
            if max(int(found[1]), int(found[3])) > 12:
                return int(found[1]) > 12
            if found[2] == ".":
                detected = True
    return detected


def _parse(text: str, day_first: bool) -> datetime:
    if re.fullmatch(r"\d{5}([.,]\d+)?", text):
        days = float(text.replace(",", "."))
        return _SPREADSHEET_EPOCH + timedelta(seconds=round(days * 86_400))
    if re.fullmatch(r"\d{10}(\.\d+)?", text):
        return datetime.fromtimestamp(float(text), UTC)
    if re.fullmatch(r"\d{13}", text):
        return datetime.fromtimestamp(int(text) / 1000, UTC)
    with suppress(ValueError):
        return datetime.fromisoformat(text)
    from dateutil import parser  # which the client does not require

    # dateutil fills missing parts from `default`, so two defaults expose an incomplete date.
    moment = parser.parse(text, default=datetime(2000, 1, 1), dayfirst=day_first)
    if moment != parser.parse(text, default=datetime(2004, 3, 2), dayfirst=day_first):
        raise ValueError("incomplete date")
    return moment
