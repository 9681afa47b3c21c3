"""Parse the `ttl` argument, and convert the expiry that a node reports."""

from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple, TypeAlias

from dynamo.errors import InvalidRequest
from dynamo.messages.ttl import FOREVER_MS, NOT_REPORTED
from dynamo.records import expiry_times
from dynamo.util.builtin_types import is_number
from dynamo.util.durations import TTL_MS_MAX, TTL_MS_MIN, duration_ms

NEVER = "never"
KEEP = "keep"
_EPOCH = datetime.fromtimestamp(0, UTC)

Duration: TypeAlias = float | str | timedelta
"""A number of seconds, a string such as `90s`, `15m`, `12h` or `30d`, or a timedelta."""
Ttl: TypeAlias = Duration | None
"""A duration, `never`, or None for the table's TTL.
`put` and `update` also take `keep`: an existing item keeps its expiry."""


class ExpiresAt(NamedTuple):
    """In place of a TTL: a time in ms since 1970. Unlike a TTL, it gains nothing by a rewrite."""

    expiry_ms: int


def parse_reported_ms(expires_ms: int) -> int:
    """Convert a response's `expires_ms` to an item's expiry: a time, NEVER, or 0 if unknown."""
    return 0 if expires_ms == NOT_REPORTED else expires_ms or expiry_times.NEVER


def to_reported_ms(expiry_ms: int) -> int:
    """The inverse of `parse_reported_ms`."""
    return 0 if expiry_ms == expiry_times.NEVER else expiry_ms or NOT_REPORTED


def to_datetime(expiry_ms: int) -> datetime | None:
    """Return an expiry in UTC, or None for NEVER."""
    return None if expiry_ms == expiry_times.NEVER else from_ms(expiry_ms)


def from_ms(time_ms: int) -> datetime:
    return _EPOCH + timedelta(milliseconds=time_ms)


def parse_ttl_ms(ttl: object) -> int:
    """Return the TTL in ms; 0 selects the table's. Raises InvalidRequest."""
    if ttl is None:
        return 0
    if ttl == NEVER:
        return FOREVER_MS
    if ttl == KEEP:
        raise InvalidRequest(f"ttl=`{KEEP}` is for put and update; give a duration here")
    given: Any = ttl  # mypyc converts the narrowed `ttl` to a float, which a huge int overflows
    if is_number(ttl):
        if not TTL_MS_MIN <= given * 1000 <= TTL_MS_MAX:
            raise _build_range_error(repr(given))
        return round(ttl * 1000)
    if isinstance(ttl, timedelta):
        if not TTL_MS_MIN <= (ttl_ms := ttl // timedelta(milliseconds=1)) <= TTL_MS_MAX:
            raise _build_range_error(f"a timedelta of {ttl.total_seconds():,} seconds")
        return ttl_ms
    try:
        return duration_ms(ttl)  # type: ignore[arg-type]
    except ValueError as error:
        raise InvalidRequest(
            f"ttl must be seconds, a timedelta, `{NEVER}` or a duration: {error}"
        ) from None


def _build_range_error(given: str) -> InvalidRequest:
    return InvalidRequest(
        f"ttl must be from 1 to {TTL_MS_MAX // 1000:,} seconds or `{NEVER}`, not {given}"
    )
