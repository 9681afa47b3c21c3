"""How long values live, as applications say it."""

from datetime import timedelta
from typing import TypeAlias

from dynamo.errors import InvalidRequest
from dynamo.messages.ttl import FOREVER_MS
from dynamo.util.durations import duration_ms

NEVER = "never"

Ttl: TypeAlias = str | timedelta | None
"""`90s`, `15m`, `12h`, `30d`, a timedelta, `never`, or None: as the table has it."""


def ttl_ms_of(given: object) -> int:
    """As nodes take it: 0 for the table's. Raises InvalidRequest."""
    if given is None:
        return 0
    if given == NEVER:
        return FOREVER_MS
    if isinstance(given, timedelta):
        return max(int(given / timedelta(milliseconds=1)), 1)  # nodes refuse what is too short
    try:
        return duration_ms(given)  # type: ignore[arg-type]
    except ValueError as error:
        raise InvalidRequest(f"a ttl is a timedelta, `{NEVER}`, or text: {error}") from None
