"""The index and expiry fields that hold a time, a UUID or a boolean.

Each also accepts its text, in ISO 8601 for times, because JSON and commands have only that form.

See design/transactions.md#indexes-and-change-logs.
"""

from datetime import UTC, date, datetime, time, timedelta
from typing import Any, Final
from uuid import UUID

import msgspec

EXTENDED_TYPES: Final[dict[str, type]] = {
    "datetime": datetime,
    "date": date,
    "time": time,
    "timedelta": timedelta,
    "uuid": UUID,
    "boolean": bool,
}

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def find_extended_type(part: object) -> str | None:
    """Return the field type of a value, if it is one of these."""
    return next((name for name, kind in EXTENDED_TYPES.items() if isinstance(part, kind)), None)


def parse_extended(part: object, kind: str) -> Any:
    """Return a value of this field type, given as such or as text. Raises ValueError."""
    if find_extended_type(part) == kind:
        return part
    if not isinstance(part, str):
        raise ValueError(describe_mismatch(part, kind))
    try:
        return msgspec.convert(part, EXTENDED_TYPES[kind], strict=kind != "boolean")
    except msgspec.ValidationError as error:
        raise ValueError(f"its declared type is {kind}: {error}") from None


def describe_mismatch(part: object, kind: str) -> str:
    actual = find_extended_type(part)
    remedy = f'; declare it as Field(path, "{actual}")' if actual else ""
    return f"its declared type is {kind}{remedy}"


def to_integer(value: Any) -> int:
    """Return a number that sorts like the values of its type. Index rows store it.

    A datetime becomes microseconds since 1970. Without a time zone it counts as UTC, so that every
    machine derives the same key.
    """
    if isinstance(value, time):
        value = datetime.combine(_EPOCH, value)
    if isinstance(value, datetime):
        value = (value.replace(tzinfo=UTC) if value.utcoffset() is None else value) - _EPOCH
    if isinstance(value, timedelta):
        return value // timedelta(microseconds=1)
    return value.toordinal() if isinstance(value, date) else int(value)
