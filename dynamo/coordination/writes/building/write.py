"""A put while its record is built: its inputs, its new version, and the result."""

from collections.abc import Mapping
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.record_cache import CachedRecord
from dynamo.errors import Failure
from dynamo.messages.kv import Put
from dynamo.messages.ttl import FOREVER_MS, NOT_REPORTED
from dynamo.model.causal_history import Interval
from dynamo.model.types import Actor, ItemKey, OperationId, PartitionId, Stamp
from dynamo.records.codec import DIGEST_BYTES, encode_context
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import (
    CausalContext,
    Record,
    Value,
    list_write_expiries,
    operation_stamp,
)
from dynamo.util.tuples import new_tuple


class Write(NamedTuple):
    """One attempt of a put or a delete, at its coordinator."""

    state: CoordinatorState
    table: TableConfig
    request: Put
    partition: PartitionId
    key: ItemKey
    wall_ms: int
    stored: bytes | None
    """The coordinator's encoded record before the write, or None if it has none."""
    is_owner: bool
    """False for a fallback node, whose `stored` comes from its hints (`non_owner`)."""


class WriteRefused(Exception):
    """The put is rejected, and this attempt has stored nothing."""

    def __init__(self, failure: Failure) -> None:
        self.failure = failure


class BuiltRecord:
    """The encoded record to replicate, and the context and stamp to acknowledge."""

    __slots__ = ("base", "context", "counted", "data", "expires_ms", "gaps", "patch", "stamp")

    def __init__(self, data: bytes, context: bytes, stamp: Stamp, gaps: int, base: bytes) -> None:
        """`gaps` is the result of `count_gaps`; `base` is the previous record's digest."""
        self.data = data
        self.context = context
        self.stamp = stamp
        self.gaps = gaps
        self.base = base
        self.patch = b""
        """A delta from the previous record, if that is much shorter."""
        self.counted = 0
        """This node's newest dot counter if the write increments a counter, otherwise 0."""
        self.expires_ms = 0
        """As in `PutResponse`."""


def issue_version(write: Write, record: Record, seen: CausalContext) -> Value:
    """Return the put's value under a new dot: this node's id and its next counter."""
    identity = write.state.identity
    request = write.request
    actor = identity.actor
    counter = identity.next_counter(write.partition, record.history.vector.get(actor, 0))
    stamp = choose_stamp(request.operation, seen.stamp)
    return new_tuple(Value, (actor, counter, stamp, request.operation, request.payload))


def choose_stamp(operation: OperationId, seen_stamp: int) -> Stamp:
    """Return the operation's stamp, raised above its context; equal on every coordinator."""
    return Stamp(max(operation_stamp(operation), seen_stamp + 1))


def find_forgotten(write: Write) -> int:
    """Return the counter up to which `stored` may lack this node's own dots, as after a crash.

    The new dot must not cover those, so the version vector skips them (`Identity`). A missing
    record may lack any of them, because a disk can lose a row without an error.
    """
    identity = write.state.identity
    if write.stored is None and write.table.conflict_rule != "lww":
        return identity.issued(write.partition)
    return identity.forgotten_up_to(write.partition, non_owner=not write.is_owner)


def finish(
    write: Write, record: Record, data: bytes, context: CausalContext, *, is_whole: bool = True
) -> BuiltRecord:
    """Return the result for the new `record`, its encoding `data` and the writer's new `context`.

    The record is cached for the item's next write, unless it is only an excerpt of `data`.
    """
    encoded_context = encode_context(write.key, context)
    if is_whole:
        write.state.recent.remember(write.key, CachedRecord(data, record, context, encoded_context))
    stored = write.stored
    base = b"" if stored is None else stored[:DIGEST_BYTES]
    gaps = count_gaps(record.history.gaps)
    built = BuiltRecord(data, encoded_context, Stamp(context.stamp), gaps, base)
    ttl_ms = write.request.ttl_ms or write.table.ttl_ms
    if ttl_ms or record.expiries:
        # A value that has been replaced already has no entry, like one that never expires.
        missing_ms = 0 if ttl_ms in (0, FOREVER_MS) else NOT_REPORTED
        expiry_ms = list_write_expiries(record).get(write.request.operation, missing_ms)
        built.expires_ms = 0 if expiry_ms == NEVER else expiry_ms
    return built


def count_gaps(gaps: Mapping[Actor, tuple[Interval, ...]]) -> int:
    """Return the highest gap count of any actor, without the gap before its first dot.

    Nearly every record has that one (`find_forgotten`), so it is no reason for a compaction.
    """
    most = 0
    for intervals in gaps.values():
        leading = 1 if intervals and intervals[0][0] == 1 else 0
        most = max(most, len(intervals) - leading)
    return most
