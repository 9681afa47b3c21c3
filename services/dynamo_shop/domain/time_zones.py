"""The shop's calendar: its time zone, which the shipping rates store, and the dates in it.

Times are stored as Unix ms, and every page, file and document converts them here. An invoice or a
credit note stores its dates too, so that a change of the zone does not change them.
"""

from datetime import UTC, date, datetime, time, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from dynamo_shop.domain.errors import InvalidArgument

_LAST_S = datetime(9999, 12, 31, tzinfo=UTC).timestamp()
"""The latest time that every zone can show."""


def parse_time_zone(name: str) -> tzinfo:
    """An empty name means UTC. Raises InvalidArgument."""
    try:
        return ZoneInfo(name) if name else UTC
    except ZoneInfoNotFoundError, ValueError, OSError:
        message = f"unknown time zone {name[:64]!r}; use one like Europe/London"
        raise InvalidArgument("time_zone", message) from None


def find_day_start_ms(day: date, zone: tzinfo) -> int:
    """Return the day's first instant, even if a change of the clocks skips or repeats midnight."""
    return round(datetime.combine(day, time(), zone).timestamp()) * 1000


def convert_time(at_ms: int, zone: tzinfo) -> datetime:
    """Convert Unix ms to whole seconds in a zone."""
    return datetime.fromtimestamp(min(at_ms // 1000, _LAST_S), zone)


def find_date(at_ms: int, zone: tzinfo) -> str:
    """Return the date in a zone, as YYYY-MM-DD."""
    return convert_time(at_ms, zone).date().isoformat()


def format_time(at_ms: int, zone: tzinfo, *, with_seconds: bool = False) -> str:
    """Return a text such as `05 Jan 2027, 08:30 JST`."""
    clock = "%H:%M:%S" if with_seconds else "%H:%M"
    return convert_time(at_ms, zone).strftime(f"%d %b %Y, {clock} %Z")


def format_document_date(stored_date: str, at_ms: int) -> str:
    """Format a date of an invoice or credit note. One that stores none was issued in UTC."""
    return f"{date.fromisoformat(stored_date or find_date(at_ms, UTC)):%d %b %Y}"
