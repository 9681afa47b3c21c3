"""Parse the `ttl` argument."""

from datetime import timedelta
from typing import NamedTuple, TypeAlias

from dynamo.errors import InvalidRequest
from dynamo.messages.ttl import FOREVER_MS
from dynamo.util.durations import duration_ms

NEVER = "never"
KEEP = "keep"

Ttl: TypeAlias = str | timedelta | None
"""`90s`, `15m`, `12h`, `30d`, a timedelta, `never`, or None for the table's TTL.
`put` and `update` also take `keep`: an existing item keeps its expiry."""


class ExpiresAt(NamedTuple):
    """In place of a TTL: a time in ms since 1970. Unlike a TTL, it gains nothing by a rewrite."""

    expiry_ms: int


def parse_ttl_ms(ttl: object) -> int:
    """Return the TTL in ms; 0 selects the table's. Raises InvalidRequest."""
    if ttl is None:
        return 0
    if ttl == NEVER:
        return FOREVER_MS
    if ttl == KEEP:
        raise InvalidRequest(f"ttl=`{KEEP}` is for put and update; give a duration here")
    if isinstance(ttl, timedelta):
        return max(int(ttl / timedelta(milliseconds=1)), 1)  # nodes enforce the minimum
    try:
        return duration_ms(ttl)  # type: ignore[arg-type]
    except ValueError as error:
        raise InvalidRequest(f"ttl must be a timedelta, `{NEVER}` or a duration: {error}") from None
