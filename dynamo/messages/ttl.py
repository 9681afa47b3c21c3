"""What is said about the life of values (decision 028).

client -> node   Touch
answers          TouchResponse
"""

from typing import NamedTuple

from dynamo.errors import Code, Failure
from dynamo.messages.registry import Recovery, declare
from dynamo.model.types import TableId
from dynamo.util.durations import TTL_MS_MAX, TTL_MS_MIN

FOREVER_MS = -1
"""As a time to live: none, also where the table has one."""


class Touch(NamedTuple):
    """Let the values that are there live for `ttl_ms` from now on at least (0: the table's).
    `w` 0 means the table's."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    ttl_ms: int
    w: int


TOUCH = declare(Touch, 120, from_clients=True, recovery=Recovery.REFUSE)


class TouchResponse(NamedTuple):
    """W owners know it durably; or, not `found`, no value is there, or none that lives for longer
    than clocks may differ by."""

    kind: int
    id: int
    found: bool


TOUCH_RESPONSE = declare(TouchResponse, 121)


def wrong_ttl(ttl_ms: int) -> Failure | None:
    """Why no request may name this time to live, or None."""
    if ttl_ms in (0, FOREVER_MS) or TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        return None
    bounds = f"{TTL_MS_MIN:,} to {TTL_MS_MAX:,}"
    return Failure(Code.INVALID_REQUEST, f"a time to live of {ttl_ms:,} ms is not within {bounds}")


def wrong_touch(ttl_ms: int, table_ttl_ms: int) -> Failure | None:
    """The same of a touch, which has to name one where the table has none."""
    if not (ttl_ms or table_ttl_ms):
        return Failure(Code.INVALID_REQUEST, "the table has no time to live; name one")
    return wrong_ttl(ttl_ms)
