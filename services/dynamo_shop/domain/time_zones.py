"""The shop's time zone, which the shipping rates store, and the days in it."""

from datetime import UTC, date, datetime, time, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from dynamo_shop.domain.errors import InvalidArgument


def parse_time_zone(name: str) -> tzinfo:
    """An empty name means UTC. Raises InvalidArgument."""
    try:
        return ZoneInfo(name) if name else UTC
    except (ZoneInfoNotFoundError, ValueError, OSError):
        message = f"unknown time zone {name[:64]!r}; use one like Europe/London"
        raise InvalidArgument("time_zone", message) from None


def find_day_start_ms(day: date, zone: tzinfo) -> int:
    """Return the day's first instant, even if a change of the clocks skips or repeats midnight."""
    return round(datetime.combine(day, time(), zone).timestamp()) * 1000
