"""Standard-library types that the default codec stores as a msgpack extension.

All use extension code 68 with the UTF-8 payload `<type>:<text>`, for example `decimal:19.90`. The
type name keeps them apart from an application's own extensions, which pass through unchanged.
msgpack's timestamp type is not used because it has neither time zones nor naive times.
"""

from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgpack import ExtType

from dynamo.errors import reraise_interrupt

EXTENSION_CODE: Final = 68
_MICROSECOND: Final = timedelta(microseconds=1)


class TextFormat(NamedTuple):
    """A type and its conversions to and from text."""

    python_type: type
    format: Callable[[Any], str]
    parse: Callable[[str], object]


def format_typed(value: object) -> tuple[str, str]:
    """Return the type name and text of a value, such as `("decimal", "19.90")`.

    Raises TypeError for an unsupported type, ValueError if the text would lose information.
    """
    for name, form in FORMATS.items():
        if isinstance(value, form.python_type):
            text = form.format(value)
            # A subclass may hold more than its base type, such as nanoseconds.
            if type(value) is not form.python_type and form.parse(text) != value:
                raise ValueError(f"{value!r} does not fit a plain {name}; convert it first")
            return name, text
    raise TypeError(
        f"type {type(value).__name__} is not supported; "
        "convert the value, or use typed(TYPE) or your own Codec"
    )


def parse_typed(name: str, text: str) -> object:
    """Invert `format_typed`. Raises ValueError."""
    if name not in FORMATS:
        raise ValueError(f"unknown type {name!r}; use one of {', '.join(FORMATS)}")
    try:
        return FORMATS[name].parse(text)
    except (ValueError, ArithmeticError) as error:
        reraise_interrupt(error)
        raise ValueError(f"{text!r} is not a valid {name}") from None


def pack_extension(value: object) -> object:
    """Convert a value that msgpack cannot pack itself. Raises TypeError or ValueError."""
    if isinstance(value, int):
        raise ValueError("the integer needs more than 64 bits; store it as a Decimal")
    return ExtType(EXTENSION_CODE, ":".join(format_typed(value)).encode())


def unpack_extension(code: int, data: bytes) -> object:
    """Return the value of one of these extensions, or an `ExtType` for any other."""
    if code != EXTENSION_CODE:
        return ExtType(code, data)
    try:
        name, _, text = data.decode().partition(":")
        return parse_typed(name, text)
    except ValueError as error:
        reraise_interrupt(error)
        return ExtType(code, data)


def _format_datetime(value: datetime) -> str:
    from zoneinfo import ZoneInfo  # imported late: it would slow every client's start

    zone = value.tzinfo
    suffix = f"[{zone.key}]" if isinstance(zone, ZoneInfo) and zone.key else ""
    return datetime.isoformat(value) + suffix


def _parse_datetime(text: str) -> datetime:
    """Keep the stored UTC offset if this host lacks the zone or has other rules for it."""
    moment, _, zone_name = text.removesuffix("]").partition("[")
    value = datetime.fromisoformat(moment)
    if not zone_name:
        return value
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        zone = ZoneInfo(zone_name)
    except (ZoneInfoNotFoundError, OSError) as error:
        reraise_interrupt(error)  # TimeoutError is an OSError
        return value
    for fold in (0, 1):
        zoned = value.replace(tzinfo=zone, fold=fold)
        if zoned.utcoffset() == value.utcoffset():
            return zoned
    return value


def _format_time(value: time) -> str:
    if value.tzinfo is not None and value.utcoffset() is None:
        raise ValueError(f"{value!r} has no fixed UTC offset; store a datetime instead")
    return time.isoformat(value)


FORMATS: Final = {
    # datetime is a subclass of date, so it comes first.
    "datetime": TextFormat(datetime, _format_datetime, _parse_datetime),
    "date": TextFormat(date, date.isoformat, date.fromisoformat),
    "time": TextFormat(time, _format_time, time.fromisoformat),
    "timedelta": TextFormat(
        timedelta, lambda value: str(value // _MICROSECOND), lambda text: int(text) * _MICROSECOND
    ),
    "decimal": TextFormat(Decimal, Decimal.__str__, Decimal),
    "uuid": TextFormat(UUID, UUID.__str__, UUID),
}
"""The names and texts are stored in users' data and must not change."""
