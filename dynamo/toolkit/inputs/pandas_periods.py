"""Write pandas's periods as pandas prints them. A file has only their distance from 1970."""

from collections.abc import Callable
from datetime import date, datetime, timedelta
from functools import partial

_EPOCH = datetime(1970, 1, 1)
_MONDAY = date(1969, 12, 29)
_WEEKDAYS = ("MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN")
_OLD_UNITS = {"A": "Y", "H": "h", "T": "min", "S": "s", "L": "ms", "U": "us", "N": "ns"}
"""As pandas spelled them before 2.2."""
_CLOCK_UNITS = {
    "D": (86_400 * 10**9, len("2024-01-31")),
    "h": (3600 * 10**9, len("2024-01-31 23:00")),
    "min": (60 * 10**9, len("2024-01-31 23:59")),
    "s": (10**9, len("2024-01-31 23:59:59")),
    "ms": (10**6, len("2024-01-31 23:59:59.999")),
    "us": (10**3, len("2024-01-31 23:59:59.999999")),
    "ns": (1, len("2024-01-31 23:59:59.999999999")),
}
"""Each unit's nanoseconds, and the length of its text."""


def choose_period_format(frequency: str) -> Callable[[int], str] | None:
    """Return the function for a frequency such as `M`, `2h` or `W-FRI`, or None if it is unknown.

    The function may raise OverflowError.
    """
    unit, _, end = frequency.lstrip("0123456789").partition("-")
    unit = _OLD_UNITS.get(unit, unit)
    if unit in _CLOCK_UNITS:
        return partial(_format_clock, *_CLOCK_UNITS[unit])
    if unit == "W" and end in _WEEKDAYS:
        return partial(_format_week, _WEEKDAYS.index(end))
    formats: dict[str, Callable[[int], str]] = {
        "Y": lambda count: f"{1970 + count}",
        "Q": lambda count: f"{1970 + count // 4}Q{count % 4 + 1}",
        "M": lambda count: f"{1970 + count // 12}-{count % 12 + 1:02}",
        "B": _format_business_day,
    }
    return formats.get(unit)


def _format_clock(unit_ns: int, length: int, count: int) -> str:
    seconds, fraction_ns = divmod(count * unit_ns, 10**9)
    return f"{_EPOCH + timedelta(seconds=seconds)}.{fraction_ns:09}"[:length]


def _format_week(last_weekday: int, count: int) -> str:
    """Week 1 is the first that ends on or after Sunday, 4 January 1970."""
    last = _MONDAY + timedelta(weeks=count - 1, days=6 + (last_weekday + 1) % 7)
    return f"{last - timedelta(days=6)}/{last}"


def _format_business_day(count: int) -> str:
    weeks, days = divmod(count + _EPOCH.weekday(), 5)
    return str(_MONDAY + timedelta(weeks=weeks, days=days))
