"""Applies a client's changes to a CRDT document, such as a cart.

A document is stored like an item with many siblings. Each sibling is an *entry*: one set element,
one value of a register or one increment, with its path. Replicas merge, repair and collect entries
by the ordinary rules, so concurrent changes all survive, and a reader combines them.

A change adds entries and drops those that they replace. A removal drops only the entries that its
writer has seen. All changes of one request go into one record, so they are atomic. Their entries'
ids are derived from the request's id, so a retry adds nothing twice.

A counter would grow by one entry for each increment. Each coordinator therefore *folds* its own
increments into one sum, its *share* (`counters`). It does not fold across a gap in the history:
before a crash it may have replicated another sum of the same increments.

A document with a TTL expires as a whole, and each change extends it. A change after the expiry
starts a new *generation*, without the old entries. *Markers* are values without content that
record a generation's lifetime (dynamo.records.expiry, dynamo.records.markers).
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import mmh3

from dynamo.coordination.writes.counters import (
    PENDING_MAX,
    awaits_regions,
    forget_shares,
    is_share,
    select_foldable,
    select_own,
    share_id,
)
from dynamo.crdt.changes import ChangeEffect, is_counter_change, plan_effect
from dynamo.crdt.entries import (
    COUNTER,
    INTEGER_MAX,
    Change,
    Entry,
    Kind,
    Removal,
    address,
    decode_rows,
    encode_change,
)
from dynamo.model.causal_history import COUNTER_INFINITY, EMPTY, Dot, History
from dynamo.model.hlc import LOGICAL_BITS, stamp_ms
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.expiry import (
    align_expiries,
    evaluation_time_ms,
    expired_operations,
    extend_expiries,
    list_generations,
)
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import flag_increment, is_keyed, keyed_operation, write_identity
from dynamo.records.markers import build_marker_id, is_anchor, is_marker, keep_markers_expiring
from dynamo.records.record import (
    EMPTY_CONTEXT,
    OPERATION_BYTES,
    CausalContext,
    Record,
    RetryWindow,
    Value,
    apply_write,
    highest_stamp,
    operation_stamp,
    restrict_record,
    siblings,
)
from dynamo.util.tuples import new_tuple

ENTRIES_MAX = 1000
"""Entries per document. Raising it: larger documents, which every change rewrites. A context needs
22 bytes per entry, 44 per counter, and must stay below CONTEXT_BYTES_MAX."""
SKEWS_MIN = 4
"""A document's minimum TTL, in multiples of `skew_ms_max`. Lowering it: even a constantly updated
document can expire."""
ANCHORS_KEPT = 4
"""Each coordinator that lacks a document adds an anchor. Changes drop those beyond this many."""


class StaleRecord(Exception):
    """The local record lacks writes that a removal's context covers.

    It must be repaired first: without them, the entries that they replaced cannot be identified.
    """


class TooManyUnshipped(Exception):
    """A counter has no room for another keyed increment until the other regions have its own."""


class AboutToExpire(Exception):
    """The document is within clock skew of its expiry.

    Another node may have started a new generation, which this change would merge with the old one.
    """

    def __init__(self, wait_ms: int) -> None:
        """`wait_ms` is the time until this node also treats it as expired."""
        self.wait_ms = wait_ms


class DocumentExpiry(NamedTuple):
    """The effect of a change on a document's expiry (dynamo.records.expiry)."""

    now_ms: int
    """The coordinator's wall clock."""
    after_ms: int
    """Entries that expire later are live on every clock; the others count as expired."""
    until_ms: int
    """The expiry of new entries, and the minimum to which live ones are extended."""
    marked_until_ms: int = 0
    """The same for lifetime markers, which always expire; 0 if the change writes none."""


def compute_expiry(now_ms: int, skew_ms: int, ttl_ms: int, margin_ms: int = 0) -> DocumentExpiry:
    """Return the expiry bounds for a change made now.

    The expiry is rounded up by at most 1/64 of the TTL, so most changes leave the other entries
    untouched and replicate as small patches. `margin_ms` is the part of `ttl_ms` that allows for a
    jump of the cluster time.
    """
    if ttl_ms <= 0:
        return DocumentExpiry(now_ms, now_ms + skew_ms, NEVER)
    ttl_ms = max(ttl_ms, SKEWS_MIN * skew_ms)
    step_ms = max((ttl_ms - margin_ms) // 64, 1)
    return DocumentExpiry(now_ms, now_ms + skew_ms, -(-(now_ms + ttl_ms) // step_ms) * step_ms)


def may_count_twice(changes: Sequence[Change], retried: bool) -> bool:
    """Return whether this is a retried increment, which another node may have applied."""
    return retried and any(map(is_counter_change, changes))


def derive_operation_ids(
    operation: OperationId, changes: Sequence[Change]
) -> tuple[OperationId, ...]:
    """Return the request's id, which covers its removals, and a derived id per added entry.

    A single change uses only the request's id.
    """
    if len(changes) == 1:
        return (operation,)
    operations = [operation]
    for number, entry in enumerate([each for each in changes if isinstance(each, Entry)]):
        part = _part_of(operation, number)
        operations.append(flag_increment(part) if is_counter_change(entry) else part)
    return tuple(operations)


def apply_changes(
    record: Record,
    seen: CausalContext,
    changes: Sequence[Change],
    write: Value,
    new_dot: Callable[[int], Dot],
    expiry: DocumentExpiry,
    window: RetryWindow,
    forgotten_up_to: int = 0,
    *,
    retried: bool = False,
    confirmed: int = 0,
    shipped: int = COUNTER_INFINITY,
) -> Record:
    """Return the record after applying the removals and then the additions.

    `write` carries the first dot, the id and the stamp; `new_dot` issues further dots. Removals
    affect only what `seen` covers. This node's increments are confirmed up to the dot counter
    `confirmed`, and have reached every region up to `shipped`. Raises InvalidRequest on a type
    conflict, `StaleRecord`, `AboutToExpire` and `TooManyUnshipped`.
    """
    removals = [change for change in changes if isinstance(change, Removal)]
    entries = [change for change in changes if isinstance(change, Entry)]
    if removals and not record.history.descends(seen.history):
        raise StaleRecord
    operations = derive_operation_ids(write.operation, changes)
    before = record
    if record.expiries or expiry.until_ms < NEVER or expiry.marked_until_ms:
        record = align_expiries(record)
        expiry = _check_expiry(record, expiry)
        record = extend_expiries(record, expiry.after_ms, expiry.until_ms)
        write = write._replace(stamp=_stamp_after_expired(record, expiry, write.stamp))
    extended, is_single = record, len(changes) == 1
    if removals or not is_single:
        payloads = [value.payload or b"" for value in record.values]
        were_seen = [_is_covered(value, seen) for value in record.values]
        removed = {i for each in removals for i in plan_effect(each, payloads, were_seen).replaced}
        removal = ChangeEffect(tuple(sorted(removed)), None)
        record = _apply_step(record, removal, write, expiry, window, forgotten_up_to, retried)
    for entry, operation in zip(entries, operations[-len(entries) :], strict=False):
        if not is_single:
            write = write._replace(counter=new_dot(write.counter).counter, operation=operation)
        addition = _plan_addition(record, entry, expiry)
        record = _apply_step(record, addition, write, expiry, window, forgotten_up_to, retried)
        if is_counter_change(entry):
            fold = _plan_fold(record, entry, write, expiry, forgotten_up_to, confirmed, shipped)
            if fold is not None:
                dot = new_dot(write.counter)
                write = Value(*dot, write.stamp, share_id(dot), None)
                lasting = _inherit_expiry(record, fold, expiry)
                record = _apply_step(record, fold, write, lasting, window, forgotten_up_to, False)
                record = forget_shares(record)
    record = keep_markers_expiring(record, before, expiry.marked_until_ms)
    if expiry.marked_until_ms and _needs_marker(before, record, expiry):
        return _add_marker(record, extended, new_dot(write.counter), expiry, forgotten_up_to)
    return record


def select_folded(
    entries: Sequence[Value],
    history: History,
    actor: Actor,
    forgotten_up_to: int,
    confirmed: int,
    shipped: int,
) -> list[Value]:
    """Return the entries of one counter that `actor` may fold, none of them across a gap."""
    since = new_tuple(Dot, (actor, _knows_since(history, actor, forgotten_up_to)))
    return select_foldable(entries, since, confirmed, shipped)


def count_entries(record: Record) -> int:
    """Return the size that `ENTRIES_MAX` limits: the entries, as if all were compacted.

    The attempts of one write count once, as they do in a context.
    """
    entries = siblings(record)
    rows = decode_rows([value.payload or b"" for value in entries])
    pairs = zip(entries, rows, strict=True)
    return len({(value.actor, row if row[-2] == Kind.SET else row[:-1]) for value, row in pairs})


def document_writer_context(
    record: Record, actor: Actor, operations: Sequence[OperationId]
) -> CausalContext:
    """Return a context that covers only the writer's own entries.

    If they were already replaced, it covers the coordinator's newest dot instead.
    """
    own = [value for value in record.values if value.operation in operations]
    dots = [(value.actor, value.counter) for value in own]
    newest = record.history.vector.get(actor, 0)
    history = EMPTY
    for dot in dots or ([(actor, newest)] if newest else []):
        history = history.with_lone_dot(*dot)
    return CausalContext(history, highest_stamp(record), tuple(operations))


def _check_expiry(record: Record, expiry: DocumentExpiry) -> DocumentExpiry:
    """Decide whether a change extends the document, waits (`AboutToExpire`) or starts a generation.

    The wait ensures that no node extends a document that another has treated as expired:

        now:  … extend ───┼─ wait ─────────┼─ new generation …
                  expiry - 2 × skew   expiry - skew
    """
    after_ms = evaluation_time_ms(record, expiry.after_ms)
    skew_ms = expiry.after_ms - expiry.now_ms
    for end_ms in record.expiries.values():
        if after_ms < end_ms <= expiry.after_ms + skew_ms:
            raise AboutToExpire(end_ms - expiry.after_ms)
    return expiry._replace(after_ms=after_ms)


def _stamp_after_expired(record: Record, expiry: DocumentExpiry, stamp: Stamp) -> Stamp:
    """Raise the stamp to the present, so the entry cannot overlap an expired generation."""
    expired_ms = max([end for end in record.expiries.values() if end <= expiry.after_ms], default=0)
    return Stamp(max(stamp, max(expiry.now_ms, expired_ms) << LOGICAL_BITS))


def _list_live_markers(record: Record, expiry: DocumentExpiry) -> list[Value]:
    markers = [value for value in record.values if value.payload is None and is_marker(value)]
    return [each for each in markers if record.expiries[each.operation] > expiry.after_ms]


def _needs_marker(before: Record, after: Record, expiry: DocumentExpiry) -> bool:
    """Return False if the change only added entries to a marked generation."""
    if not _list_live_markers(after, expiry):
        return True
    is_extended = not before.expiries.items() <= after.expiries.items()
    return is_extended or not set(after.values).issuperset(before.values)


def _add_marker(
    record: Record, extended: Record, dot: Dot, expiry: DocumentExpiry, forgotten_up_to: int
) -> Record:
    """Mark the live generation of `extended`, which still has the entries that were removed."""
    live = {end: at for end, at in list_generations(extended).items() if end > expiry.after_ms}
    start_ms = min([stamp_ms(_stamp_after_expired(extended, expiry, Stamp(0))), *live.values()])
    markers = _list_live_markers(record, expiry)
    ends = [*live, *[record.expiries[each.operation] for each in markers], expiry.marked_until_ms]
    anchors = [each for each in markers if is_anchor(each)][:ANCHORS_KEPT]
    replaced = {each.operation for each in markers if each not in anchors}
    operation = build_marker_id(dot, is_anchor=not anchors)
    marker = Value(*dot, Stamp(start_ms << LOGICAL_BITS), operation, None)
    values = sorted([marker, *[each for each in record.values if each.operation not in replaced]])
    marked = record._replace(
        history=record.history.with_dot(dot.actor, dot.counter, forgotten_up_to),
        expiries={**record.expiries, operation: max([end for end in ends if end < NEVER])},
    )
    return restrict_record(marked, tuple(values), record.operations)


def _plan_addition(record: Record, entry: Entry, expiry: DocumentExpiry) -> ChangeEffect:
    """Plan an entry's effect, ignoring expired entries."""
    expired = expired_operations(record, expiry.after_ms) if record.expiries else ()
    payloads = [
        b"" if value.operation in expired else value.payload or b"" for value in record.values
    ]
    return plan_effect(entry, payloads, ())


def _plan_fold(
    record: Record,
    increment: Entry,
    write: Value,
    expiry: DocumentExpiry,
    forgotten_up_to: int,
    confirmed: int,
    shipped: int,
) -> ChangeEffect | None:
    """Return the step that compacts the counter that `write` has incremented, or None.

    Raises InvalidRequest if `increment` takes this node's total beyond 64 bits, and
    `TooManyUnshipped`.
    """
    where = address(increment.path, COUNTER)
    entries = [v for v in record.values if v.payload and v.payload.startswith(where, 1)]
    if record.expiries:
        expired = expired_operations(record, expiry.after_ms)
        entries = [value for value in entries if value.operation not in expired]
    since = Dot(write.actor, _knows_since(record.history, write.actor, forgotten_up_to))
    own = select_own(entries, since)
    if abs(total := _sum_amounts(own)) > INTEGER_MAX:
        encode_change(increment._replace(content=total))  # raises InvalidRequest
    size = len(record.values)
    if size > ENTRIES_MAX:
        size = len({value.operation for value in record.values})  # without repeated attempts
    if awaits_regions(write, shipped):
        # Half of a context's bytes are left for what the other regions add meanwhile.
        room = PENDING_MAX if size <= 3 * ENTRIES_MAX // 2 else 1
        if sum(awaits_regions(value, shipped) for value in own) > room:
            raise TooManyUnshipped
    if size > ENTRIES_MAX:
        confirmed = write.counter - 1  # a full document has no room for pending increments
    folded = select_folded(
        entries, record.history, write.actor, forgotten_up_to, confirmed, shipped
    )
    total = _sum_amounts(folded)
    if len(folded) < 2 or abs(total) > INTEGER_MAX:
        return None
    indexes = tuple(map(record.values.index, folded))
    return ChangeEffect(indexes, encode_change(Entry(increment.path, COUNTER, total)))


def _inherit_expiry(record: Record, fold: ChangeEffect, expiry: DocumentExpiry) -> DocumentExpiry:
    """Let a share live as long as the increments that it replaces, which may be for ever."""
    ends = [record.expiries.get(record.values[at].operation, NEVER) for at in fold.replaced]
    return expiry._replace(until_ms=max([expiry.until_ms, *ends]))


def _sum_amounts(entries: list[Value]) -> int:
    total: int = sum([row[-1] for row in decode_rows([each.payload or b"" for each in entries])])
    return total


def _may_replace(write: Value, old: Value) -> bool:
    """Return whether `write` removes an entry that it supersedes, or leaves it hidden in place.

    Two coordinators may apply two duplicated writes in opposite orders. If each write removed the
    other, the merge would hold neither, so an entry removes only entries with a lower id."""
    return write.payload is None or is_share(write.operation) or old.operation < write.operation


def _apply_step(
    record: Record,
    step: ChangeEffect,
    write: Value,
    expiry: DocumentExpiry,
    window: RetryWindow,
    forgotten_up_to: int,
    retried: bool,
) -> Record:
    """Return the record after one step, under the dot of `write`."""
    expires_ms = expiry.until_ms if expiry.until_ms < NEVER else 0
    actor, counter, stamp, operation, _ = write
    write, removed = (
        new_tuple(Value, (actor, counter, stamp, operation, step.payload)),
        EMPTY_CONTEXT,
    )
    if step.replaced:
        replaced = [record.values[i] for i in step.replaced]
        stamp = Stamp(max(stamp, max([value.stamp for value in replaced]) + 1))
        write = new_tuple(Value, (actor, counter, stamp, operation, step.payload))
        ids = tuple([old.operation for old in replaced if _may_replace(write, old)])
        removed = CausalContext(EMPTY, stamp, ids)
    return apply_write(
        record,
        removed,
        write,
        "crdt",
        window,
        forgotten_up_to,
        retried=retried,
        expires_ms=expires_ms,
    )


def _part_of(operation: OperationId, number: int) -> OperationId:
    """Derive the id of a request's `number`-th entry, with the same stamp."""
    if is_keyed(operation):
        key = write_identity(operation) + bytes((number,))
        return keyed_operation(operation_stamp(operation), key)
    stamp, digest = operation[:8], mmh3.mmh3_x64_128_digest(operation + bytes((number,)))
    return OperationId((stamp + digest)[:OPERATION_BYTES])


def _is_covered(value: Value, seen: CausalContext) -> bool:
    return seen.history.covers(value.actor, value.counter) or value.operation in seen.operations


def _knows_since(history: History, actor: Actor, forgotten_up_to: int) -> int:
    """Return the counter above which the history has every dot that `actor` gave the item."""
    if history.vector.get(actor, 0) < forgotten_up_to:
        return COUNTER_INFINITY
    gaps = history.gaps.get(actor, ())
    return gaps[-1][1] if gaps else 0
