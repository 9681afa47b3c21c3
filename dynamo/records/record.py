"""An item's record: a dotted version vector set that also deduplicates operations.

Invariant: `merge` is commutative, associative and idempotent. A value survives it only if each side
either holds the value or has not seen its dot, so siblings never outnumber concurrent writes
(Preguiça et al., "Dotted Version Vectors", 2010; Dynamo paper, section 4.4). Such a value is still
dropped if a later one wins by `lww`, or if another attempt of its write has been replaced.

The store adds four things to the paper's record. Each has a join, which `merge` calls, and a test
of whether the other side adds anything, which `supersedes` calls:

    operation ids   recognize a retried write           their union
    payloads        are stripped from expired values    a payload wins over none
    retry marks     keep a retried id for longer        their union
    expiries        end a value's life                  the later one wins

Retries through several coordinators give one write several *attempts*, each with a dot, and with an
idempotency key each with an id. The record keeps them all, under one rule
(design/records.md#expiry):

    A write has one value and one expiry. It has its payload if any attempt has it, and expires
    with its last attempt. It is read, extended, stripped and reaped as a whole.

Replacing one attempt replaces all, unless stamps decide (design/retries.md#idempotency-keys). The
ids of replaced values are kept for a bounded window; a retry at or below the low watermark
(`floor`) is refused rather than applied twice.

A partitioned coordinator can deliver its attempt much later, when only the id shows that the value
was replaced. Retried ids therefore have a separate, longer window
(design/retries.md#marked-retries). A retry also widens the ordinary window for a moment
(design/retries.md#busy-items).
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import filterfalse
from operator import itemgetter
from typing import Final, NamedTuple

from dynamo.model.causal_history import EMPTY, Dot, History
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.expiry_times import (
    NEVER,
    NO_EXPIRIES,
    Expiries,
    expires_no_earlier,
    filter_expiries,
    merge_expiries,
    share_expiries,
)
from dynamo.records.idempotency import (
    is_increment,
    is_keyed,
    is_same_write,
    list_same_key,
    list_unkeyed,
    write_identity,
)
from dynamo.util.tuples import new_tuple

OVERWRITTEN: Final = 1
"""Operation state: applied, and its value was since replaced."""
FENCED: Final = 2
"""Operation state: fenced, so it must not be applied. Evidence that it was applied overrides this:
the fence then did not reach all owners in time."""

OPERATION_BYTES: Final = 20
NO_SESSION: Final = 0
"""The session in the operation ids of the TTL reaper."""

OPERATIONS_MIN: Final = 8
"""Ids kept regardless of age, so that outcome lookups on a cold item work hours later."""

PRUNE_EVERY: Final = 8
"""Ids are pruned once per this many writes, because pruning costs as much as the rest of a write.
Raising it: hot items are cheaper, and old ids are dropped slightly earlier."""

RETRIED_MAX: Final = 256
"""Retried ids kept per item. Raising it: a replaced value is less likely to return as a sibling
after a partition; lowering it: smaller records when clients retry often."""
RETRIED_MS: Final = 3_600_000
"""How long retried ids are kept, measured against the item's newest operation."""
CONTENDED_FACTOR: Final = 4
RECENT_MS: Final = 300
"""An item keeps so many times more ids while they are this recent, because their callers may still
be waiting: a failover can take 250 ms. Raising them enlarges a busy item; lowering them leaves more
outcomes unknown."""
RETRIED_FACTOR: Final = 16
WIDENED_MS: Final = 1000
"""For this long after a retry's first attempt, an item keeps so many times more ids. Raising them
enlarges a busy item after a failover; lowering them leaves more outcomes unknown."""


class Value(NamedTuple):
    """One live value under its dot; `payload` is None in a last-write-wins tombstone, and in an
    expired value that was stripped (design/records.md#expiry)."""

    actor: Actor
    counter: int
    stamp: Stamp
    operation: OperationId
    payload: bytes | None


class Record(NamedTuple):
    """One replica's state of one item. Immutable."""

    history: History
    floor: int
    """The low watermark: the stamp of the newest pruned operation id."""
    operations: Mapping[OperationId, int]
    """Recent ids without a live value: OVERWRITTEN or FENCED."""
    values: tuple[Value, ...]
    retried: tuple[OperationId, ...] = ()
    """The sorted ids, live or not, that may have another dot elsewhere."""
    expiries: Expiries = NO_EXPIRIES
    """Expiry times by operation; a value without an entry never expires."""


class CausalContext(NamedTuple):
    """A decoded context: the versions of an item that a writer has seen."""

    history: History
    stamp: int
    """The highest stamp seen; a write with this context gets a higher one."""
    operations: tuple[OperationId, ...]
    """The ids of the values seen. They also cover dots that retries created elsewhere."""


EMPTY_CONTEXT: Final = CausalContext(EMPTY, 0, ())


class RetryWindow(NamedTuple):
    """How many operation ids a record remembers, and for how long."""

    operations_max: int
    retry_window_ms: int


EMPTY_RECORD: Final = Record(EMPTY, 0, {}, ())
"""The record of an item that was never written."""


def adds_values(local: Record, incoming: Record) -> bool:
    """Return whether `incoming` has a live value that `local` has never seen."""
    return any(
        value.payload is not None and not local.history.covers(value.actor, value.counter)
        for value in incoming.values
    )


def merge(one: Record, other: Record, rule: ConflictRule, window: RetryWindow) -> Record:
    """Return the join of two records."""
    if supersedes(one, other):
        return one
    if supersedes(other, one):
        return other
    # The paper's merge: join the version vectors, and keep the values that neither side replaced.
    # A side has replaced a value if it has seen the value's dot, but no longer holds the value.
    history = one.history.union(other.history)
    only_one, only_other, fuller = _compare_values(one.values, other.values)
    replaced = _select_covered(only_one, other) + _select_covered(only_other, one)
    retired = _join_operations(one, other, replaced)  # by id, so that all attempts go together
    live = [value for value in (*one.values, *only_other) if value.operation not in retired]
    # Each addition to the paper has its own join.
    live = _join_payloads(live, fuller)
    retried = _join_retry_marks(one.retried, other.retried)
    values = _apply_conflict_rule(rule, live, replaced, retired, has_retries=bool(retried))
    expiries = _join_expiries(one, other, values, rule)
    floor = max(one.floor, other.floor)
    joined = prune_ids(
        history, floor, retired, values, window, retried, expiries, keeps_recent=rule != "lww"
    )
    return joined if rule == "crdt" else restore_payloads(joined)


def supersedes(one: Record, other: Record) -> bool:
    """Return whether `other` adds nothing to `one`, so that their merge is `one`."""
    # The paper's test: `one` has seen every write of `other`.
    if not one.history.descends(other.history):
        return False
    only_one, only_other, fuller = _compare_values(one.values, other.values)
    # `other` can still know more about those writes, such as that a value has been replaced.
    return not (
        _select_covered(only_one, other)
        or _adds_operations(one, other, only_other)
        or _adds_payloads(one.values, fuller)
        or _adds_retry_marks(one.retried, other.retried)
        or _extends_expiries(one, other)
    )


def _join_operations(one: Record, other: Record, replaced: list[Value]) -> dict[OperationId, int]:
    """Return the ids without a live value: those of both sides, and those of `replaced`.

    A fence is lifted if either side holds the value of the fenced write.
    """
    retired = _join_states(one.operations, other.operations)
    if FENCED in retired.values():
        for value in (*one.values, *other.values):
            if retired.get(value.operation) == FENCED:
                del retired[value.operation]
    for value in replaced:
        retired[value.operation] = OVERWRITTEN
    return retired


def _adds_operations(one: Record, other: Record, only_other: list[Value]) -> bool:
    """Return whether `other` lifts a fence of `one`, or has an id that `one` should remember.

    `only_other` are the values that only `other` holds, which `one` has replaced.
    """
    known = one.operations
    if FENCED in known.values() and was_applied(known, other):
        return True
    if not other.operations.keys() <= known.keys():
        for operation in other.operations.keys() - known.keys():
            if is_below_watermark(one, operation):
                continue
            is_lifted = other.operations[operation] == FENCED and _is_live(one, operation)
            if not is_lifted:
                return True
    for value in only_other:
        if value.operation in known or is_below_watermark(one, value.operation):
            continue
        if not _is_live(one, value.operation):
            return True
    return False


def _join_payloads(values: list[Value], fuller: dict[Value, Value]) -> list[Value]:
    """Replace each stripped value by the other side's copy, if that still has the payload."""
    if not fuller:
        return values
    return [fuller.get(value, value) for value in values]


def _adds_payloads(values: tuple[Value, ...], fuller: dict[Value, Value]) -> bool:
    """Return whether the other side has a fuller copy of any of these values."""
    return bool(fuller) and not fuller.keys().isdisjoint(values)


def _join_retry_marks(
    one: tuple[OperationId, ...], other: tuple[OperationId, ...]
) -> tuple[OperationId, ...]:
    if not other or other == one:
        return one
    return tuple(sorted({*one, *other}))


def _adds_retry_marks(one: tuple[OperationId, ...], other: tuple[OperationId, ...]) -> bool:
    if not other or other == one:
        return False
    return not set(one).issuperset(other)


def _join_expiries(
    one: Record, other: Record, values: tuple[Value, ...], rule: ConflictRule
) -> Expiries:
    """Return the later of both sides' expiries for each of the merged `values`."""
    if not one.expiries and not other.expiries:
        return NO_EXPIRIES
    expiries = merge_expiries(_live_expiries(one), _live_expiries(other), _operation_ids(values))
    if rule == "lww" and len(values) > 1:
        return _extend_earlier_attempts(values, expiries)
    return expiries


def _extends_expiries(one: Record, other: Record) -> bool:
    """Return whether a value that both sides hold expires later in `other`."""
    if not one.expiries and not other.expiries:
        return False
    return not expires_no_earlier(_live_expiries(one), _live_expiries(other))


def _apply_conflict_rule(
    rule: ConflictRule,
    live: list[Value],
    replaced: list[Value],
    retired: dict[OperationId, int],
    *,
    has_retries: bool,
) -> tuple[Value, ...]:
    """Return the sorted values that the table's rule keeps, and update `retired` to match."""
    if rule == "crdt":
        # A share or a marker has no stamp and only one dot, so its writer keeps no id either.
        for value in replaced:
            if not operation_stamp(value.operation):
                retired.pop(value.operation, None)
    if rule == "lww":
        live = _keep_latest(live, retired)
    elif has_retries:
        live = _drop_replaced_attempts(live, retired, rule)
    return tuple(sorted(live))


def restore_payloads(record: Record, *, from_earlier: bool = False) -> Record:
    """Give each stripped attempt the payload that another attempt of its write still has.

    A merge takes none `from_earlier` ids, which in another order of merges could be gone.
    """
    if len(record.values) < 2 or None not in map(_get_payload, record.values):
        return record
    whole = sorted([each for each in record.values if each.payload is not None], key=_get_operation)
    latest = {write_identity(each.operation): each for each in whole}
    values = list(record.values)
    for at, value in enumerate(values):
        source = latest.get(write_identity(value.operation)) if value.payload is None else None
        if source is not None and (from_earlier or source.operation >= value.operation):
            values[at] = value._replace(payload=source.payload)
    return record._replace(values=tuple(values))


def is_stripped(record: Record, value: Value) -> bool:
    """Return whether a value has lost its payload to expiry. A tombstone has no expiry."""
    return value.payload is None and value.operation in record.expiries


def _compare_values(
    one: tuple[Value, ...], other: tuple[Value, ...]
) -> tuple[list[Value], list[Value], dict[Value, Value]]:
    """Return the dots that only `one` has, those that only `other` has, and a map from the weaker
    to the fuller copy of each shared dot whose payloads differ.

    Such copies must not seem to have replaced each other. A payload beats none. Two payloads differ
    only if a caller sent one id with two, and the larger then wins.
    """
    if one == other:
        return [], [], {}
    mine, theirs = _split_unshared(one, other)
    fuller: dict[Value, Value] = {}
    if not mine or not theirs:
        return mine, theirs, fuller
    by_dot = {value[:4]: value for value in theirs}
    only_mine: list[Value] = []
    for value in mine:
        copy = by_dot.pop(value[:4], None)
        if copy is None:
            only_mine.append(value)
        elif copy.payload is None or (value.payload is not None and value.payload > copy.payload):
            fuller[copy] = value
        else:
            fuller[value] = copy
    return only_mine, list(by_dot.values()), fuller


def _split_unshared(
    one: tuple[Value, ...], other: tuple[Value, ...]
) -> tuple[list[Value], list[Value]]:
    """Return the values that only `one` has, and those that only `other` has.

    A counter has hundreds of values while an owner is away, and its copies differ in a few.
    """
    if len(one) <= 8:
        return [v for v in one if v not in other], [v for v in other if v not in one]
    mine, theirs = set(one), set(other)
    return sorted(mine - theirs, key=_get_dot), sorted(theirs - mine, key=_get_dot)


def _select_covered(values: list[Value], record: Record) -> list[Value]:
    """Return the values whose dots the record has seen."""
    return [value for value in values if record.history.covers(value.actor, value.counter)]


def apply_write(
    record: Record,
    seen: CausalContext,
    value: Value,
    rule: ConflictRule,
    window: RetryWindow,
    forgotten_up_to: int = 0,
    *,
    retried: bool = False,
    expires_ms: int = 0,
) -> Record:
    """Return the record after writing `value`; a payload of None deletes.

    Values covered by `seen` are replaced and others stay as siblings. Under `lww` only the latest
    stays, which need not be the new one. An `expires_ms` of 0 means no expiry. Up to the counter
    `forgotten_up_to`, the new dot does not cover the earlier dots that the record lacks.
    """
    known, floor, operations, values, marked, expiries = record
    # Retire the values that the writer has seen, whether the context has their ids or their dots.
    (seen_history, _, seen_operations), retired = seen, dict(operations)
    for operation in seen_operations:
        retired[operation] = OVERWRITTEN
    if seen_history is not EMPTY:
        for old in values:
            if seen_history is known or seen_history.covers(old.actor, old.counter):
                retired[old.operation] = OVERWRITTEN
    kept = [old for old in values if old.operation not in retired]
    # Add the new value. A delete adds none, except the tombstone whose stamp `lww` compares.
    if value.payload is not None or rule == "lww":
        kept.append(value)
        kept.sort()
    else:
        retired[value.operation] = OVERWRITTEN
    if rule == "lww":
        kept = _keep_latest(kept, retired)
    elif marked:
        kept = _drop_replaced_attempts(kept, retired, rule)
    # The version vector gains the writer's context and the new dot.
    if seen_history is not EMPTY and seen_history is not known:
        known = known.union(seen_history)
    history = known.with_dot(value.actor, value.counter, forgotten_up_to)
    if retried:
        marked = _with(marked, value.operation)
    if expires_ms:
        expiries = {**expiries, value.operation: expires_ms}
    if expiries and not (len(kept) == len(expiries) == 1 and kept[0].operation in expiries):
        expiries = filter_expiries(expiries, _operation_ids(kept)) if kept else NO_EXPIRIES
    return prune_ids(history, floor, retired, tuple(kept), window, marked, expiries, rule != "lww")


def mark_retried(record: Record, operation: OperationId, window: RetryWindow) -> Record:
    """Return the record with a known operation marked as retried."""
    history, floor, operations, values, retried, expiries = record
    marked = _with(retried, operation)
    return prune_ids(history, floor, operations, values, window, marked, expiries)


def add_fence(
    record: Record,
    operation: OperationId,
    actor: Actor,
    counter: int,
    window: RetryWindow,
    forgotten_up_to: int = 0,
) -> Record:
    """Return the record with a fence that refuses `operation`.

    The fence takes a dot, so that histories show which replicas have it.
    """
    history = record.history.with_dot(actor, counter, forgotten_up_to)
    retired = {**record.operations, operation: FENCED}
    retried = _with(record.retried, operation) if is_keyed(operation) else record.retried
    return prune_ids(
        history, record.floor, retired, record.values, window, retried, record.expiries
    )


def restrict_record(
    record: Record, values: tuple[Value, ...], operations: Mapping[OperationId, int]
) -> Record:
    """Return the record restricted to the given values and operations."""
    expiries = record.expiries and filter_expiries(record.expiries, _operation_ids(values))
    return record._replace(values=values, operations=operations, expiries=expiries)


def operation_state(record: Record, operation: OperationId) -> int | None:
    """Return 0 if the operation's value is live, OVERWRITTEN, FENCED, or None if unknown."""
    _, _, operations, values, _, _ = record
    for _, _, _, live, _ in values:
        if live == operation:
            return 0
    return operations.get(operation)


def resolve_operation(record: Record, operation: OperationId) -> OperationId:
    """Return the id under which the record knows this id's key, or `operation` if it has none.

    An applied attempt of this write comes first, then another request under the key, then a fence.
    """
    if not is_keyed(operation):
        return operation
    live = [value.operation for value in record.values]
    known = list_same_key([*live, *record.operations], operation)
    applied = [each for each in known if operation_state(record, each) != FENCED]
    return applied[0] if applied else known[-1] if known else operation


def is_key_reused(record: Record, operation: OperationId) -> bool:
    """Return whether the record has applied another request under this id's key, and not this."""
    known = resolve_operation(record, operation)
    return not is_same_write(known, operation) and operation_state(record, known) != FENCED


def is_below_watermark(record: Record, operation: OperationId) -> bool:
    """Return whether the id is at or below the watermark and so may have been pruned."""
    return operation_stamp(operation) <= record.floor


def may_be_forgotten(record: Record, operation: OperationId) -> bool:
    """Like `is_below_watermark`, for any attempt: an idempotency key may be any dropped id."""
    return record.floor > 0 if is_keyed(operation) else is_below_watermark(record, operation)


def siblings(record: Record) -> list[Value]:
    """Return one value for each write that has a payload: the attempt that expires last.

    Stripping needs an expiry that has passed, and an extension carries the payload. That attempt
    therefore has the write's own expiry, unless the write has expired.
    """
    values = [value for value in record.values if value.payload is not None]
    if len(values) < 2:
        return values
    expiries, ordered = record.expiries, values
    if expiries:
        ordered = sorted(values, key=lambda value: -expiries.get(value.operation, NEVER))
    last = {write_identity(value.operation): value for value in reversed(ordered)}
    return values if len(last) == len(values) else sorted(last.values())


def list_write_expiries(record: Record) -> Expiries:
    """Return when the write of each value expires, by operation id."""
    if len(record.values) < 2 or not record.expiries:
        return record.expiries
    return share_expiries([value.operation for value in record.values], record.expiries)


def reader_context(record: Record) -> CausalContext:
    """Return the context for a reader, which covers the whole record.

    It names each write, so that a coordinator that lacks one still recognizes its retry. Stripped
    values have no limit, so it names only as many of them as a record would remember.
    """
    if len(record.values) == 1 and record.values[0].payload is not None:
        _, _, stamp, operation, _ = record.values[0]
        return new_tuple(CausalContext, (record.history, stamp, (operation,)))
    operations = [value.operation for value in siblings(record)]
    if len(operations) < len(record.values):
        bare = {value.operation for value in record.values if value.payload is None}
        named = [each for each in bare.difference(operations) if operation_stamp(each)]
        operations += sorted(named)[-RETRIED_MAX:]
    return CausalContext(record.history, highest_stamp(record), tuple(operations))


def writer_context(record: Record, seen: CausalContext, operation: OperationId) -> CausalContext:
    """Return the context for the writer of `operation`: all but the siblings it has not seen."""
    history, _, _, values, _, _ = record
    if len(values) == 1:
        _, _, stamp, live, _ = values[0]
        if live == operation:
            return new_tuple(CausalContext, (history, stamp, (operation,)))
    unseen = [
        Dot(value.actor, value.counter)
        for value in record.values
        if value.operation != operation and not seen.history.covers(value.actor, value.counter)
    ]
    return CausalContext(record.history.without(unseen), highest_stamp(record), (operation,))


def highest_stamp(record: Record) -> Stamp:
    """Return the highest stamp of the live values, or 0."""
    if len(record.values) == 1:
        return record.values[0].stamp
    return max([value.stamp for value in record.values], default=Stamp(0))


def operation_id(stamp: int, session: int, sequence: int) -> OperationId:
    """Pack a 20-byte id; ids sort by stamp."""
    return OperationId(_OPERATION.pack(stamp, session, sequence))


def operation_stamp(operation: OperationId) -> int:
    stamp: int = _unpack_stamp(operation)[0]
    return stamp


def is_prune_due(count: int, window: RetryWindow) -> bool:
    """Return whether a record with `count` ids should be pruned."""
    return count > OPERATIONS_MIN and (count % PRUNE_EVERY == 0 or count > window.operations_max)


def count_prunable(
    ordered: list[OperationId], newest: int, window: RetryWindow, keeps_recent: bool
) -> int:
    """Return how many of the sorted ids to prune; `newest` is the item's latest stamp.

    `keeps_recent` spares the ids within RECENT_MS. An `lww` item needs none of them, because it
    acknowledges a retry that it has overtaken.
    """
    excess = len(ordered) - OPERATIONS_MIN
    oldest = max(0, newest - (window.retry_window_ms << LOGICAL_BITS)).to_bytes(8, "big")
    cut = 0
    if len(ordered) > window.operations_max:
        fewer = max(OPERATIONS_MIN, window.operations_max - PRUNE_EVERY)
        cut = len(ordered) - min(fewer, window.operations_max)
        if keeps_recent:
            cut = _spare_recent(ordered, newest, cut, CONTENDED_FACTOR * window.operations_max)
    while cut < excess and ordered[cut] < oldest:  # an id begins with its stamp
        cut += 1
    return cut


def _spare_recent(ordered: list[OperationId], newest: int, cut: int, kept_max: int) -> int:
    """Lower `cut` to spare recent ids. It stays a multiple of PRUNE_EVERY, so that most writes
    prune none and replicate as short patches."""
    older = bisect_left(ordered, max(0, newest - (RECENT_MS << LOGICAL_BITS)).to_bytes(8, "big"))
    if older >= cut:
        return cut
    surplus = len(ordered) - kept_max
    return min(cut, max(older - older % PRUNE_EVERY, surplus + -surplus % PRUNE_EVERY))


_OPERATION: Final = struct.Struct(">QQI")
_unpack_stamp: Final = struct.Struct(">Q").unpack_from
_get_dot: Final = itemgetter(0, 1)
_get_operation: Final = itemgetter(3)
_get_payload: Final = itemgetter(4)


def _operation_ids(values: Iterable[Value]) -> set[OperationId]:
    return {value.operation for value in values}


def _is_live(record: Record, operation: OperationId) -> bool:
    return operation_state(record, operation) == 0


def _live_expiries(record: Record) -> tuple[set[OperationId], Expiries]:
    return _operation_ids(record.values), record.expiries


def _drop_replaced_attempts(
    values: list[Value], retired: dict[OperationId, int], rule: ConflictRule
) -> list[Value]:
    """Retire keyed values if another attempt of the same write was replaced.

    Not for values that replace each other by stamp (`lww`, CRDT entries other than counters):
    attempts differ in their stamps, so two writes could each remove the other.
    """
    if len(list_unkeyed([value.operation for value in values])) == len(values):
        return values
    replaced = {write_identity(each) for each, state in retired.items() if state == OVERWRITTEN}
    kept: list[Value] = []
    for value in values:
        is_replaced = write_identity(value.operation) in replaced
        if is_replaced and (rule != "crdt" or is_increment(value.operation)):
            retired[value.operation] = OVERWRITTEN
        else:
            kept.append(value)
    return kept


def _keep_latest(values: list[Value], retired: dict[OperationId, int]) -> list[Value]:
    """Return the attempts of the `lww` winner, and add the losers to `retired`.

    An earlier attempt may have the only copy of a touch. It stays unless another write came after
    it, which in another order of merges would have replaced it.
    """
    if len(values) < 2:
        return values
    latest = max(values, key=_lww_order).operation
    write = write_identity(latest)
    for value in values:
        if write_identity(value.operation) != write:
            retired[value.operation] = OVERWRITTEN
    for value in values:
        if value.operation != latest and value.operation not in retired:
            replaced = [each for each, state in retired.items() if state == OVERWRITTEN]
            if any(_is_later_write(each, value) for each in replaced):
                retired[value.operation] = OVERWRITTEN
    return [
        value for value in values if value.operation == latest or value.operation not in retired
    ]


def _is_later_write(operation: OperationId, value: Value) -> bool:
    """The reaper's ids do not count, because its tombstones take the stamps of older values."""
    stamp, session, _ = _OPERATION.unpack(operation)
    is_other = session != NO_SESSION and write_identity(operation) != write_identity(
        value.operation
    )
    return is_other and (stamp, operation) > _lww_order(value)


def _extend_earlier_attempts(values: tuple[Value, ...], expiries: Expiries) -> Expiries:
    """Let no attempt of an `lww` winner expire before a later one.

    Every release must do so, or two replicas would merge the same records differently.
    """
    ends: dict[OperationId, int] = {}
    end = 0
    for value in sorted(values, key=_lww_order, reverse=True):
        ends[value.operation] = end = max(end, expiries.get(value.operation, NEVER))
    return {each: ends[each] for each in sorted(ends) if ends[each] != NEVER}


def _lww_order(value: Value) -> tuple[Stamp, OperationId]:
    """Return the `lww` sort key, which is equal for all dots of one operation.

    If it were not, two writes could each replace the other on different replicas, losing both.
    """
    return value.stamp, value.operation


def was_applied(fences: Mapping[OperationId, int], other: Record) -> bool:
    """Return whether `other` has applied an operation that is fenced in `fences`."""
    applied = {value.operation for value in other.values}
    applied.update(key for key, state in other.operations.items() if state != FENCED)
    return any(state == FENCED and key in applied for key, state in fences.items())


def _join_states(
    one: Mapping[OperationId, int], other: Mapping[OperationId, int]
) -> dict[OperationId, int]:
    """Merge operation states; OVERWRITTEN wins over FENCED."""
    joined = {**one, **other}
    for operation, state in joined.items():
        if state == FENCED and one.get(operation) == OVERWRITTEN:
            joined[operation] = OVERWRITTEN
    return joined


def _with(retried: tuple[OperationId, ...], operation: OperationId) -> tuple[OperationId, ...]:
    return retried if operation in retried else tuple(sorted((*retried, operation)))


def prune_ids(
    history: History,
    floor: int,
    operations: Mapping[OperationId, int],
    values: tuple[Value, ...],
    window: RetryWindow,
    retried: tuple[OperationId, ...],
    expiries: Expiries,
    keeps_recent: bool = True,
) -> Record:
    """Build a record, pruning ids outside the window and raising the watermark to match."""
    if retried:
        retried = _prune_retried(operations, values, retried)
    if retried or is_prune_due(len(operations), window):
        floor, operations = prune_operations(floor, operations, retried, window, keeps_recent)
    return new_tuple(Record, (history, floor, operations, values, retried, expiries))


def prune_operations(
    floor: int,
    operations: Mapping[OperationId, int],
    retried: tuple[OperationId, ...],
    window: RetryWindow,
    keeps_recent: bool = True,
) -> tuple[int, Mapping[OperationId, int]]:
    """Return the watermark and the ids, pruned if that is due. Marked ids stay and do not count."""
    count = len(operations)
    if retried and operations:
        count -= sum(map(operations.__contains__, retried))
        if is_after_retry(retried, max(operations)):
            window = RetryWindow(RETRIED_FACTOR * window.operations_max, window.retry_window_ms)
            keeps_recent = False
    if not is_prune_due(count, window):
        return floor, operations
    ordered = sorted(operations)
    unmarked = list(filterfalse(set(retried).__contains__, ordered)) if retried else ordered
    cut = count_prunable(unmarked, operation_stamp(ordered[-1]), window, keeps_recent)
    if not cut:
        return floor, operations
    left = unmarked[cut:]
    if retried:
        left = sorted([*left, *filter(operations.__contains__, retried)])
    return max(floor, operation_stamp(unmarked[cut - 1])), {key: operations[key] for key in left}


def is_after_retry(retried: tuple[OperationId, ...], newest: OperationId) -> bool:
    """Return whether a record with these marks, and this latest replaced write, keeps more ids.

    One retry shows that a coordinator has stalled, so its other callers are about to retry too.
    """
    latest = find_latest_retry(retried)
    return latest is not None and not _is_older(latest, newest, WIDENED_MS)


def find_latest_retry(retried: tuple[OperationId, ...]) -> OperationId | None:
    """Return the newest mark of a retry. A write with an idempotency key is always marked."""
    return next(filterfalse(is_keyed, reversed(retried)), None)


def outdates_mark(operation: OperationId, retried: tuple[OperationId, ...]) -> bool:
    """Return whether a write with this id makes the record drop the oldest of its marks."""
    return _is_older(retried[0], operation, RETRIED_MS)


def _is_older(operation: OperationId, other: OperationId, age_ms: int) -> bool:
    return operation_stamp(operation) < operation_stamp(other) - (age_ms << LOGICAL_BITS)


def _prune_retried(
    operations: Mapping[OperationId, int],
    values: tuple[Value, ...],
    retried: tuple[OperationId, ...],
) -> tuple[OperationId, ...]:
    """Return the known retried ids that are within RETRIED_MS and RETRIED_MAX."""
    known = {*operations, *map(_get_operation, values)}
    kept = tuple(filter(known.__contains__, retried))[-RETRIED_MAX:]
    if kept and outdates_mark(newest := max(known), kept):
        return tuple([each for each in kept if not _is_older(each, newest, RETRIED_MS)])
    return kept
