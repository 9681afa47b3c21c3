"""How long values live, as people write it: `90s`, `15m`, `12h`, `30d`."""

import re

TTL_MS_MIN = 1_000
"""A shorter life would be decided by what clocks differ by."""
TTL_MS_MAX = 100 * 365 * 86_400_000

_DURATION = re.compile(r"([1-9]\d{0,8})(s|m|h|d)")
_UNITS_MS = {"s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}


def duration_ms(text: str) -> int:
    """In milliseconds. Raises ValueError, with a sentence, for anything else, and for centuries."""
    found = _DURATION.fullmatch(text) if isinstance(text, str) else None
    ms = 0 if found is None else int(found[1]) * _UNITS_MS[found[2]]
    if not TTL_MS_MIN <= ms <= TTL_MS_MAX:
        raise ValueError(f"{text!r} must be a length of time such as 90s, 15m, 12h or 30d")
    return ms
