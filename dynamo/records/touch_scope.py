"""Decides which values a touch may extend, so that a delayed attempt extends no later write.

    touch with the caller's stamp ─▶ every live value is older ─▶ extended
                                  └▶ one is newer ─▶ nothing is extended; the ids are returned
    touch that confirms those ids ─▶ they and the older values are extended

A newer stamp means that the attempt was delayed, or that the writer's clock is ahead. Only the
caller can tell which, because it no longer waits for a delayed attempt, and so never confirms it.

Invariant: a touch extends every value that its first quorum read found, whatever the clocks say. It
extends no write that its caller makes afterwards, because a caller's stamps rise. Another caller's
later write is ordered by its stamp, as under `lww`. Records store nothing for this.
"""

from typing import NamedTuple

from dynamo.model.table_config import ConflictRule
from dynamo.records.expiry import align_expiries
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import write_identity
from dynamo.records.markers import is_marker
from dynamo.records.record import OPERATION_BYTES, Record, Value, list_write_expiries


class TouchScope(NamedTuple):
    """The last two fields of a `Touch`."""

    stamp: int
    confirmed: bytes = b""


def find_unconfirmed(record: Record, rule: ConflictRule, scope: TouchScope, now_ms: int) -> bytes:
    """Return the ids that the caller must confirm first; empty if the touch may proceed.

    A caller is asked only once, so that a stream of writes cannot starve its touch.
    """
    if scope.confirmed or not _has_newer(record, scope):
        return b""
    live = _list_live(record, rule, now_ms)
    if all(value.stamp <= scope.stamp for value in live):
        return b""
    return b"".join(sorted({value.operation for value in live}))


def limit_extension(
    record: Record, extended: Record, rule: ConflictRule, scope: TouchScope, now_ms: int
) -> Record:
    """Return `extended`, but with the expiries from `record` for the writes outside the scope.

    A document expires as a whole, so it is extended unless its whole generation is outside.
    """
    if not _has_newer(record, scope):
        return extended
    ids, size = scope.confirmed, OPERATION_BYTES
    covered = {write_identity(ids[at : at + size]) for at in range(0, len(ids), size)}
    live = _list_live(record, rule, now_ms)
    # A marker's stamp is from a node's clock, so it says nothing about the caller's order.
    older = [value for value in live if value.stamp <= scope.stamp and not is_marker(value)]
    covered.update([write_identity(value.operation) for value in older])
    outside = [value.operation for value in live if write_identity(value.operation) not in covered]
    if rule == "crdt":
        return record if len(outside) == len(live) else extended
    kept = {each: record.expiries[each] for each in outside if each in record.expiries}
    return extended._replace(expiries=dict(sorted({**extended.expiries, **kept}.items())))


def _has_newer(record: Record, scope: TouchScope) -> bool:
    return scope.stamp > 0 and any(value.stamp > scope.stamp for value in record.values)


def _list_live(record: Record, rule: ConflictRule, now_ms: int) -> list[Value]:
    """Return all attempts of the unexpired writes, or a document's last generation with markers."""
    expiries = align_expiries(record).expiries if rule == "crdt" else list_write_expiries(record)
    ends = [expiries.get(value.operation, NEVER) for value in record.values]
    from_ms = max(ends) if rule == "crdt" else now_ms + 1
    return [value for value, end_ms in zip(record.values, ends, strict=True) if end_ms >= from_ms]
