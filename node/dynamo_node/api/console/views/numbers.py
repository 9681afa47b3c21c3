"""Format measurements for pages and chart labels. A missing one is a dash."""

import math
from datetime import UTC, datetime

from dynamo.util.quantities import format_decimal

MISSING = "–"


def format_number(value: float | None) -> str:
    """Return `12,345` or, below 10, up to two significant digits such as `0.25`."""
    if value is None:
        return MISSING
    return f"{value:,.0f}" if value >= 10 else f"{round(value, 3):.2g}"


def format_ms(value: float | None) -> str:
    """Return a latency such as `0.42 ms`."""
    return MISSING if value is None else f"{format_number(value)} ms"


def format_percent(share: float | None, digits: int = 0) -> str:
    """Round down, so that only a certainty is shown as 100 %. Only zero is shown as 0 %."""
    if share is None:
        return MISSING
    percent = math.floor(round(share * 100 * 10**digits, 6)) / 10**digits
    if share > 0 and not percent:
        return f"{format_decimal(100 * share, 1)} %"
    return f"{percent:.{digits}f}".removesuffix("." + "0" * digits) + " %"


def format_utc(wall_ms: int, pattern: str = "%Y-%m-%d %H:%M:%S UTC") -> str:
    """Format a Unix time in ms, which may come from a stored record."""
    try:
        return datetime.fromtimestamp(wall_ms / 1000, UTC).strftime(pattern)
    except OverflowError, OSError, ValueError:
        return f"{wall_ms} ms after 1970"
