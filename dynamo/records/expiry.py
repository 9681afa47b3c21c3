"""TTL rules: which values are visible, how they are extended and reaped (design/records.md#expiry).

    put with TTL ─▶ expires at E ─▶ touched before any clock reaches E ─▶ expires later
                         ├─ E has passed on the reader's clock ─▶ hidden
                         ├─ E has passed on all clocks, and a holder is away ─▶ stripped
                         └─ E has passed on all clocks and all holders agree ─▶ tombstone

Invariant: no merge consults a clock. The coordinator evaluates the merged record at a single
time. The entries of a CRDT document expire together.
"""

from collections.abc import Set as AbstractSet

from dynamo.model.causal_history import Dot
from dynamo.model.hlc import stamp_ms
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import OperationId
from dynamo.records.expiry_times import NEVER
from dynamo.records.markers import is_marker, keep_markers_expiring
from dynamo.records.record import (
    CausalContext,
    Record,
    RetryWindow,
    Value,
    apply_write,
    highest_stamp,
    list_write_expiries,
    restore_payloads,
    siblings,
)
from dynamo.util.tuples import new_tuple


def live_values(record: Record, now_ms: int) -> list[Value]:
    """Return the unexpired values, one per write and without tombstones."""
    expiries, values = record.expiries, siblings(record)
    return [v for v in values if expiries.get(v.operation, NEVER) > now_ms] if expiries else values


def find_last_expiry_ms(record: Record) -> int:
    """Return the latest expiry of a record's values, even if it has passed; 0 for never."""
    expiries = record.expiries
    if not expiries:
        return 0
    values = [v for v in record.values if v.payload is not None or is_marker(v)]
    ends = [expiries.get(v.operation, NEVER) for v in values]
    last_ms = max(ends) if ends else NEVER
    return 0 if last_ms == NEVER else last_ms


def extend_expiries(record: Record, after_ms: int, until_ms: int) -> Record:
    """Extend the writes that expire after `after_ms` to at least `until_ms`.

    Every attempt gets its write's payload, so any copy of the extension can restore it.
    """
    later = {
        operation: max(end, until_ms) if end > after_ms else end
        for operation, end in list_write_expiries(record).items()
    }
    expiries = {each: end for each, end in later.items() if end < NEVER}
    return restore_payloads(record, from_earlier=True)._replace(expiries=expiries)


def expired_operations(record: Record, now_ms: int) -> frozenset[OperationId]:
    """Return the ids of all attempts of the expired writes."""
    return frozenset([each for each, end in list_write_expiries(record).items() if end <= now_ms])


def align_expiries(record: Record) -> Record:
    """Give document entries with overlapping lifetimes, a generation, their latest expiry.

        apples ├────────┤
        pears        ├────────┤                      apples expire with pears
        plums                        ├────────┤      plums start a new generation

    Entries added on two sides of a partition thus expire together once they are merged.
    """
    expiries = record.expiries
    if not expiries or (len(expiries) == len(record.values) and len(set(expiries.values())) == 1):
        return record
    expiries = list_write_expiries(record)
    lifetimes = sorted(
        [(stamp_ms(v.stamp), expiries.get(v.operation, NEVER), v.operation) for v in record.values]
    )
    last_ms = -1
    generation: list[OperationId] = []
    aligned: dict[OperationId, int] = {}
    for written_ms, end_ms, operation in lifetimes:
        if written_ms >= last_ms:
            aligned |= dict.fromkeys(generation, last_ms)
            generation = []
        last_ms = max(last_ms, end_ms)
        generation.append(operation)
    aligned |= dict.fromkeys(generation, last_ms)
    return record._replace(
        expiries={each: aligned[each] for each in sorted(aligned) if aligned[each] < NEVER}
    )


def list_generations(record: Record) -> dict[int, int]:
    """Return the start of each generation of an aligned document, by its expiry."""
    starts: dict[int, int] = {}
    for value in record.values:
        end_ms = record.expiries.get(value.operation, NEVER)
        starts[end_ms] = min(starts.get(end_ms, end_ms), stamp_ms(value.stamp))
    return starts


def evaluation_time_ms(record: Record, now_ms: int) -> int:
    """Return the time at which to evaluate a document whose expiries are aligned.

    A writer may start a new generation up to the skew bound before the previous one expires. Every
    node that sees the new one must treat the previous one as expired, even if its clock is behind.
    """
    expiries = {record.expiries.get(value.operation, NEVER) for value in record.values}
    return max([now_ms, *sorted(expiries)[-2:-1]])


def apply_touch(
    record: Record, rule: ConflictRule, now_ms: int, skew_ms: int, ttl_ms: int, table_ttl_ms: int
) -> tuple[Record, int] | None:
    """Extend the values that are live on every clock; a `ttl_ms` of 0 or less means for ever.

    Return the record and the ms within which the touch must be acknowledged, or None if nothing is
    live.
    """
    after_ms = cutoff_ms = now_ms + skew_ms
    stored = record
    if rule == "crdt":
        after_ms += skew_ms  # a change this near the expiry starts a new generation
        record = align_expiries(record)
        cutoff_ms = evaluation_time_ms(record, after_ms)
    if not (alive := live_values(record, cutoff_ms)):
        return None
    first_end = min([record.expiries.get(value.operation, NEVER) for value in alive])
    later = extend_expiries(record, cutoff_ms, now_ms + ttl_ms if ttl_ms > 0 else NEVER)
    marked_until_ms = now_ms + max(ttl_ms, table_ttl_ms)
    return keep_markers_expiring(later, stored, marked_until_ms), first_end - after_ms


def strip_expired(record: Record, now_ms: int) -> Record:
    """Return the record without the payloads of its expired values."""
    expired = expired_operations(record, now_ms)
    values = [v._replace(payload=None) if v.operation in expired else v for v in record.values]
    return record._replace(values=tuple(values))


def delete_expired(
    record: Record,
    expired: AbstractSet[OperationId],
    dot: Dot,
    operation: OperationId,
    rule: ConflictRule,
    window: RetryWindow,
    forgotten_up_to: int,
) -> Record:
    """Return the record with only the `expired` values deleted.

    Under `lww` the tombstone takes the stamp of the expired value, so it beats the writes that the
    value beat and no later one.
    """
    assert expired, "there is no expired value to delete"
    dots = [
        Dot(value.actor, value.counter) for value in record.values if value.operation not in expired
    ]
    stamp = highest_stamp(record)
    seen = new_tuple(CausalContext, (record.history.without(dots), stamp, tuple(sorted(expired))))
    tombstone = new_tuple(Value, (dot.actor, dot.counter, stamp, operation, None))
    return apply_write(record, seen, tombstone, rule, window, forgotten_up_to)
