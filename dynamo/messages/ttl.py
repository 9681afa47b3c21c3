"""Messages and validation for TTLs (design/records.md#expiry)."""

from typing import NamedTuple

from dynamo.errors import Code, Failure
from dynamo.messages.permissions import WRITE_ITEM
from dynamo.messages.registry import Recovery, declare
from dynamo.model.pr import NO_PR
from dynamo.model.types import TableId
from dynamo.util.durations import TTL_MS_MAX, TTL_MS_MIN

FOREVER_MS = -1
"""As `ttl_ms`: never expire, even if the table has a TTL."""
KEEP_MS = -(1 << 40)
"""As a StrongPut's `ttl_ms`: an existing item keeps its expiry, and a new one gets the table's TTL.
A Put's `ttl_ms` below it is KEEP_MS minus an expiry time."""
_LATEST_EXPIRY_MS = 1 << 47
NOT_REPORTED = -1
"""As a response's `expires_ms`: unknown, as after a retry whose value was replaced."""


class Touch(NamedTuple):
    """Extend an item's expiry to at least `ttl_ms` from now. 0 selects the table's TTL or W."""

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    ttl_ms: int
    w: int
    stamp: int = 0
    """The caller's clock; newer values need a confirmation. 0 extends any value."""
    confirmed: bytes = b""
    """The `operations` of a `ConfirmTouch`."""
    pr: int = NO_PR
    """See `dynamo.model.pr`."""


_ABSENT = 0, b"", NO_PR
TOUCH = declare(
    Touch, 120, from_clients=True, permission=WRITE_ITEM, recovery=Recovery.REFUSE, absent=_ABSENT
)


class GetAndTouch(NamedTuple):
    """A Touch that reads at least `r` owners (0: the table's R) and is answered by a GetResponse.

    The response has no payload if no value was extended.
    """

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    ttl_ms: int
    w: int
    r: int
    stamp: int = 0
    confirmed: bytes = b""
    pr: int = NO_PR


# Write access includes read access.
GET_AND_TOUCH = declare(
    GetAndTouch,
    122,
    from_clients=True,
    permission=WRITE_ITEM,
    recovery=Recovery.REFUSE,
    absent=_ABSENT,
)


class TouchResponse(NamedTuple):
    """If `found`, the extension is durable on W nodes. Otherwise the item is absent or expires
    within the clock skew."""

    kind: int
    id: int
    found: bool


TOUCH_RESPONSE = declare(TouchResponse, 121)


class ConfirmTouch(NamedTuple):
    """The item has a value that is newer than the touch's stamp (`dynamo.records.touch_scope`).

    A caller that still waits repeats the touch with `operations`.
    """

    kind: int
    id: int
    operations: bytes
    """The concatenated ids of the item's live values."""


CONFIRM_TOUCH = declare(ConfirmTouch, 600)


def validate_ttl(ttl_ms: int) -> Failure | None:
    """Return a failure if the TTL is out of range."""
    if ttl_ms in (0, FOREVER_MS) or TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        return None
    bounds = f"{TTL_MS_MIN:,} to {TTL_MS_MAX:,}"
    return Failure(Code.INVALID_REQUEST, f"a time to live of {ttl_ms:,} ms is not within {bounds}")


def validate_put_ttl(ttl_ms: int) -> Failure | None:
    """Like `validate_ttl`, but accept an expiry time."""
    return None if 0 < KEEP_MS - ttl_ms < _LATEST_EXPIRY_MS else validate_ttl(ttl_ms)


def validate_touch_ttl(ttl_ms: int, table_ttl_ms: int) -> Failure | None:
    """Return a failure if a touch's TTL is out of range, or neither it nor the table has one."""
    if not (ttl_ms or table_ttl_ms):
        return Failure(Code.INVALID_REQUEST, "the table has no time to live; name one")
    return validate_ttl(ttl_ms)
