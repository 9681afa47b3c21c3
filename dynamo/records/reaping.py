"""Decides which expired values an owner may delete, given the other copies.

Invariant: a write is deleted only if no copy has extended it, and every owner has seen it. An owner
that had not would take a retry for a new write, with a later expiry. That attempt could be touched
before the delete arrives, and would then be deleted with the rest of its write.

A document cannot be stripped while it waits. Coordinators instead refuse the retry of a change that
is older than its TTL. Only an increment with an idempotency key waits: its age is unknown.

See design/records.md#deleting-expired-values.
"""

from collections.abc import Iterable, Sequence
from functools import partial, reduce

from dynamo.model.table_config import ConflictRule
from dynamo.model.types import OperationId
from dynamo.records.expiry import align_expiries, expired_operations, live_values
from dynamo.records.idempotency import is_increment, write_identity
from dynamo.records.markers import keep_markers_expiring
from dynamo.records.record import EMPTY_RECORD, Record, RetryWindow, adds_values, merge


def find_expired(
    local: Record, others: Sequence[Record], rule: ConflictRule, window: RetryWindow, over_ms: int
) -> tuple[Record, frozenset[OperationId]]:
    """Return the merged record, and its values that had expired at `over_ms`.

    An item with a live value that `local` lacks is left to repair.
    """
    record = reduce(partial(merge, rule=rule, window=window), others, local)
    aligned = align_expiries(record) if rule == "crdt" else record
    record, expired = keep_markers_expiring(aligned, record), expired_operations(aligned, over_ms)
    if others:
        kept = tuple([value for value in record.values if value.operation not in expired])
        if adds_values(local, record._replace(values=kept)):
            return record, frozenset()
    return record, expired


def find_extended(copies: Iterable[Record], window: RetryWindow, over_ms: int) -> set[OperationId]:
    """Return the entries that outlive `over_ms` in the merge of all copies of a document."""
    join = partial(merge, rule="crdt", window=window)
    merged = align_expiries(reduce(join, copies, EMPTY_RECORD))
    return {value.operation for value in merged.values} - expired_operations(merged, over_ms)


def lacks_live_write(
    local: Record, others: Iterable[Record], rule: ConflictRule, window: RetryWindow, over_ms: int
) -> bool:
    """Return whether a plain write outlives `over_ms` in the merge of all, but not in `local`."""
    merged = reduce(partial(merge, rule=rule, window=window), others, local)
    known = {write_identity(value.operation) for value in live_values(local, over_ms)}
    return any(write_identity(each.operation) not in known for each in live_values(merged, over_ms))


def select_seen(
    record: Record, expired: frozenset[OperationId], owners: Iterable[Record], rule: ConflictRule
) -> frozenset[OperationId]:
    """Return the `expired` ids whose retry none of the owners would take for a new write."""
    exempt = [each for each in expired if not is_increment(each)] if rule == "crdt" else []
    for history in [owner.history for owner in owners]:
        seen = [value for value in record.values if history.covers(value.actor, value.counter)]
        writes = {write_identity(value.operation) for value in seen}
        expired = frozenset([each for each in expired if write_identity(each) in writes])
    return expired.union(exempt)
