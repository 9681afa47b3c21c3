"""A put's TTL, and how much of it has passed when an attempt arrives.

An earlier attempt may expire and be reaped without this one being seen (dynamo.records.reaping).
Where that can happen, the TTL counts from the operation's stamp: a plain value expires no later
than the earlier attempt, and a document refuses an old change.
"""

from typing import Final

from dynamo.coordination.writes.building.write import Write
from dynamo.errors import Code, Failure
from dynamo.messages.ttl import KEEP_MS
from dynamo.model.hlc import stamp_ms
from dynamo.records.record import operation_stamp

OLDER_THAN_TTL: Final = Failure(
    Code.WRITE_TOO_OLD,
    "the operation is older than its TTL, so it cannot be deduplicated; use a new operation id",
)


def choose_ttl_ms(write: Write) -> int:
    """Return the put's TTL, or else the table's, counted from now; 0 or less for none."""
    ttl_ms = write.request.ttl_ms
    if ttl_ms < KEEP_MS:  # The request names a time instead of a duration.
        expires_ms = KEEP_MS - ttl_ms
        return max(expires_ms - write.wall_ms, 1)
    return write.state.choose_ttl_ms(write.table, ttl_ms)


def measure_margin_ms(write: Write, ttl_ms: int) -> int:
    """Return the part of the chosen `ttl_ms` that allows for a jump of the cluster time."""
    if write.request.ttl_ms < KEEP_MS:
        return 0
    return ttl_ms - (write.request.ttl_ms or write.table.ttl_ms)


def measure_elapsed_ms(write: Write) -> int:
    """Return how much of the TTL has passed since the operation's stamp."""
    if write.request.ttl_ms < KEEP_MS:
        return 0  # All attempts name the same time.
    return max(write.wall_ms - stamp_ms(operation_stamp(write.request.operation)), 0)
