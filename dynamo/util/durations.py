"""Parse TTLs such as `90s`, `15m`, `12h` and `30d`."""

import re

TTL_MS_MIN = 1_000
"""Clock skew would dominate a shorter TTL."""
TTL_MS_MAX = 100 * 365 * 86_400_000

_DURATION = re.compile(r"([1-9]\d{0,8})(s|m|h|d)")
_UNITS_MS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


def duration_ms(text: str) -> int:
    """Return the duration in ms. Raises ValueError if it is malformed or over 100 years."""
    match = _DURATION.fullmatch(text) if isinstance(text, str) else None
    ms = 0 if match is None else int(match[1]) * _UNITS_MS[match[2]]
    if not TTL_MS_MIN <= ms <= TTL_MS_MAX:
        raise ValueError(f"{text!r} must be a length of time such as 90s, 15m, 12h or 30d")
    return ms
