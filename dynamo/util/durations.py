"""Parse durations such as `500ms`, `1.5s`, `15m`, `15min`, `12h` and `30d`."""

import re

TTL_MS_MIN = 1_000
"""Clock skew would dominate a shorter TTL."""
TTL_MS_MAX = 100 * 365 * 86_400_000

_DURATION = re.compile(r"(\d+(?:\.\d*)?|\.\d+)(us|ms|s|m|min|h|d)")
_UNITS_MS = {"us": 1e-3, "ms": 1, "s": 1e3, "m": 60e3, "min": 60e3, "h": 3600e3, "d": 86_400e3}


def parse_ms(text: object) -> float | None:
    """Return the duration in ms, or None if it is malformed."""
    match = _DURATION.fullmatch(text) if isinstance(text, str) else None
    return float(match[1]) * _UNITS_MS[match[2]] if match else None


def duration_ms(text: str) -> int:
    """Return the duration in ms. Raises ValueError unless it is between 1 s and 100 years."""
    if not TTL_MS_MIN <= (ms := parse_ms(text) or 0) <= TTL_MS_MAX:
        raise ValueError(f"{text!r} must be a length of time such as 90s, 15m, 12h or 30d")
    return round(ms)
