"""An item's record: a dotted version vector set that also remembers operations.

    Record = history (all dots ever seen here)
           + values  (those not yet overwritten, each under its own dot)
           + operations (recent ids whose value is gone) and a floor for the forgotten ones
           + retried (ids that may have a second dot somewhere, which are remembered for longer)
           + expiries (when live values end, where they do: dynamo.records.expiry)

The law is that of a join: `merge` is commutative, associative and idempotent, and a value survives
it if and only if each side either holds the value or has never seen its dot (Preguiça, Baquero et
al., "Dotted Version Vectors", 2010; the paper's section 4.4 with the defect of plain vector clocks
removed: siblings are never more than the concurrent writes).

A client's retry may give one operation several dots, by several coordinators. They are one event:
readers are shown one of them, and if any of them was overwritten all are. The record keeps every
dot: one that it covers and does not hold was overwritten. The ids of overwritten values are
remembered for a bounded window; below the `floor` a retry is answered `unknown` instead of being
applied twice. A coordinator that is cut off keeps its attempt until it is back; only the id tells
then that the value was replaced. So the ids of operations that were tried more than once stay for
an hour of the item's own time, however many others there are (decision 018).
"""

import struct
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from dynamo.config import ConflictRule
from dynamo.model.causal_history import EMPTY, Dot, History
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.expiry_times import NO_EXPIRIES, Expiries, ends_of, joined_ends, last_as_long
from dynamo.records.idempotency import is_increment, is_keyed, write_identity
from dynamo.util.tuples import made

OVERWRITTEN: Final = 1
"""State of a remembered operation: it was applied, and its value is gone."""
VOID: Final = 2
"""State of a remembered operation: a fence, it shall not be applied here. The weakest fact: where
the operation was applied before, the fence has not reached all, and gives way."""

OPERATION_BYTES: Final = 20

OPERATIONS_MIN: Final = 8
"""So many ids stay however old they are: `outcome` of a cool key answers hours later."""

CUT_EVERY: Final = 8
"""The list of ids is looked through, and cut by so many, at every so many writes of an item, for
that takes as long as the rest of a write. Raising it: hot items cost less; the ids of the oldest
writes go a little earlier."""

RETRIED_MAX: Final = 256
"""So many ids that were tried more than once stay, however many others come. Raising it: more of
the writes that a partition hides may be replaced before one comes back as a sibling; lowering
it: smaller records where clients retry much."""
RETRIED_MS: Final = 3_600_000
"""For so long, against the newest of the item's operations."""


class Value(NamedTuple):
    """One live value under its dot; `payload` None is a last-write-wins tombstone."""

    actor: Actor
    counter: int
    stamp: Stamp
    operation: OperationId
    payload: bytes | None


class Record(NamedTuple):
    """Everything one replica knows of one item. Immutable."""

    history: History
    floor: int
    """Stamp of the newest forgotten operation."""
    operations: Mapping[OperationId, int]
    values: tuple[Value, ...]
    retried: tuple[OperationId, ...] = ()
    """Those of its operations, live or gone, that were tried more than once; in order."""
    expiries: Expiries = NO_EXPIRIES
    """When live values end, by operation; those not named never do."""


class CausalContext(NamedTuple):
    """What a writer has seen of an item: the content of its context."""

    history: History
    stamp: int
    """The highest stamp seen; a write with this context gets a higher one."""
    operations: tuple[OperationId, ...]
    """Of the values seen. A retry may have given one of them another dot elsewhere, of which the
    history tells nothing; whoever saw the operation has seen that dot as well."""


UNSEEN: Final = CausalContext(EMPTY, 0, ())


class RetryWindow(NamedTuple):
    """How many operation ids a record remembers, and for how long."""

    operations_max: int
    retry_window_ms: int


NOTHING: Final = Record(EMPTY, 0, {}, ())
"""The record of an item that was never written."""


def merge(one: Record, other: Record, rule: ConflictRule, window: RetryWindow) -> Record:
    """What is known by knowing both records."""
    if supersedes(one, other):
        return one
    if supersedes(other, one):
        return other
    gone = _joined_operations(one.operations, other.operations)
    survivors = _survivors(one, other)
    for value in (*one.values, *other.values):
        if value not in survivors:
            gone[value.operation] = OVERWRITTEN
        elif gone.get(value.operation) == VOID:
            del gone[value.operation]
    live = [value for value in survivors if value.operation not in gone]
    if rule == "lww":
        live = _latest(live, gone)
    elif one.retried or other.retried:
        live = _drop_replaced_attempts(live, gone, rule)
    values = tuple(sorted(live))
    floor, retried = max(one.floor, other.floor), one.retried
    if other.retried and other.retried != retried:
        retried = tuple(sorted({*retried, *other.retried}))
    history, ends = one.history.union(other.history), NO_EXPIRIES
    if one.expiries or other.expiries:
        ends = joined_ends(_ended(one), _ended(other), _live(values))
    return _bounded(history, floor, gone, values, window, retried, ends)


def supersedes(one: Record, other: Record) -> bool:
    """Whether `one` knows all that `other` knows: its dots, its operation ids, which of them were
    tried more than once, which of the values are gone, and for how long the others were extended.
    """
    if not one.history.descends(other.history):
        return False
    if (one.expiries or other.expiries) and not last_as_long(_ended(one), _ended(other)):
        return False
    marks = other.retried
    if marks and marks != one.retried and not set(one.retried).issuperset(marks):
        return False
    operations = one.operations
    if not (other.operations.keys() <= operations.keys()):
        live = {value.operation for value in one.values}
        for operation, state in other.operations.items():
            if operation not in operations and operation_stamp(operation) > one.floor:
                if state == VOID and operation in live:
                    continue
                return False
    if VOID in operations.values() and was_applied(operations, other):
        return False
    for value in other.values:
        operation = value.operation
        if operation not in operations and operation_stamp(operation) > one.floor:
            for mine in one.values:
                if mine.operation == operation:
                    break
            else:
                return False
    covered = other.history.covers
    return not any(
        covered(value.actor, value.counter) and value not in other.values for value in one.values
    )


def written(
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
    """The record after a coordinator's put of `value` (payload None: delete) by a writer who
    had `seen` that much. Values it saw are replaced, others stay as siblings. `retried`: it is not
    the operation's first attempt. `expires_ms`: when the value ends; 0: never.

    Under `lww` the latest of all stays, and that need not be the new one.
    """
    known, floor, operations, values, marked, ends = record
    (seen_history, _, seen_operations), gone = seen, dict(operations)
    for operation in seen_operations:
        gone[operation] = OVERWRITTEN
    for old in values:
        if seen_history is known or seen_history.covers(old.actor, old.counter):
            gone[old.operation] = OVERWRITTEN
    kept = [old for old in values if old.operation not in gone]
    if value.payload is not None or rule == "lww":
        kept.append(value)
        kept.sort()
    else:
        gone[value.operation] = OVERWRITTEN
    if rule == "lww":
        kept = _latest(kept, gone)
    elif marked:
        kept = _drop_replaced_attempts(kept, gone, rule)
    if seen is not UNSEEN and seen_history is not known:
        known = known.union(seen_history)
    history = known.with_dot(value.actor, value.counter, forgotten_up_to)
    if retried:
        marked = _with(marked, value.operation)
    if expires_ms:
        ends = {**ends, value.operation: expires_ms}
    if ends:
        ends = ends_of(ends, _live(kept))
    return _bounded(history, floor, gone, tuple(kept), window, marked, ends)


def tried_again(record: Record, operation: OperationId, window: RetryWindow) -> Record:
    """The record, which knows the operation, once it knows that it was tried more than once."""
    history, floor, operations, values, retried, ends = record
    marked = _with(retried, operation)
    return _bounded(history, floor, operations, values, window, marked, ends)


def voided(
    record: Record,
    operation: OperationId,
    actor: Actor,
    counter: int,
    window: RetryWindow,
    forgotten_up_to: int = 0,
) -> Record:
    """The record that refuses `operation` for ever (within the window). It takes a dot of its
    own, so that a history tells who knows of the refusal."""
    history = record.history.with_dot(actor, counter, forgotten_up_to)
    gone = {**record.operations, operation: VOID}
    retried = _with(record.retried, operation) if is_keyed(operation) else record.retried
    known = record.values, window, retried, record.expiries
    return _bounded(history, record.floor, gone, *known)


def reduced(
    record: Record, values: tuple[Value, ...], operations: Mapping[OperationId, int]
) -> Record:
    """The record with only these of its values, and these operations."""
    ends = record.expiries and ends_of(record.expiries, _live(values))
    return record._replace(values=values, operations=operations, expiries=ends)


def fate(record: Record, operation: OperationId) -> int | None:
    """OVERWRITTEN, VOID, 0 for a live value, or None if the record knows nothing of it."""
    _, _, operations, values, _, _ = record
    for _, _, _, live, _ in values:
        if live == operation:
            return 0
    return operations.get(operation)


def resolve_operation(record: Record, operation: OperationId) -> OperationId:
    """Return the id under which the record knows this write, or `operation` if it has none.

    An applied attempt takes precedence over a fence."""
    if not is_keyed(operation):
        return operation
    identity, fence = write_identity(operation), operation
    for value in record.values:
        if value.operation.endswith(identity):
            return value.operation
    for known, state in record.operations.items():
        if known.endswith(identity):
            if state != VOID:
                return known
            fence = known
    return fence


def forgotten(record: Record, operation: OperationId) -> bool:
    """Whether the operation, if it was ever applied here, may have been forgotten since."""
    return operation_stamp(operation) <= record.floor


def may_be_forgotten(record: Record, operation: OperationId) -> bool:
    """Like `forgotten`, for any attempt: an idempotency key may be any id that was dropped."""
    return record.floor > 0 if is_keyed(operation) else forgotten(record, operation)


def siblings(record: Record) -> list[Value]:
    """The live values as readers are shown them: one for each operation."""
    values = record.values
    if len(values) < 2:
        return list(values)
    first = {write_identity(value.operation): value for value in reversed(values)}
    return list(first.values())[::-1]


def seen_by_reader(record: Record) -> CausalContext:
    """What a reader of this record has seen: everything."""
    if len(record.values) == 1:
        _, _, stamp, operation, _ = record.values[0]
        return made(CausalContext, (record.history, stamp, (operation,)))
    operations = tuple(value.operation for value in siblings(record))
    return CausalContext(record.history, highest_stamp(record), operations)


def seen_by_writer(record: Record, seen: CausalContext, operation: OperationId) -> CausalContext:
    """What a writer knows who had `seen` that much and whose `operation` is in `record`: all of
    the record's history but the dots of siblings that it never saw."""
    history, _, _, values, _, _ = record
    if len(values) == 1:
        _, _, stamp, live, _ = values[0]
        if live == operation:
            return made(CausalContext, (history, stamp, (operation,)))
    unseen = [
        Dot(value.actor, value.counter)
        for value in record.values
        if value.operation != operation and not seen.history.covers(value.actor, value.counter)
    ]
    return CausalContext(record.history.without(unseen), highest_stamp(record), (operation,))


def highest_stamp(record: Record) -> Stamp:
    """Of all live values; 0 without any."""
    if len(record.values) == 1:
        return record.values[0].stamp
    return max([value.stamp for value in record.values], default=Stamp(0))


def operation_id(stamp: int, session: int, sequence: int) -> OperationId:
    """The 20 bytes that name one operation, sorted by stamp."""
    return OperationId(_OPERATION.pack(stamp, session, sequence))


def operation_stamp(operation: OperationId) -> int:
    """The stamp of the first attempt."""
    stamp: int = _first_word(operation)[0]
    return stamp


def is_cut_due(count: int, window: RetryWindow) -> bool:
    """Whether a list of so many ids is looked through."""
    return count > OPERATIONS_MIN and (count % CUT_EVERY == 0 or count > window.operations_max)


def outdated(ordered: list[OperationId], newest: int, window: RetryWindow) -> int:
    """How many of these ids, the oldest first, are forgotten; `newest`: the item's last stamp."""
    excess = len(ordered) - OPERATIONS_MIN
    oldest = max(0, newest - (window.retry_window_ms << LOGICAL_BITS)).to_bytes(8, "big")
    cut = 0
    if len(ordered) > window.operations_max:
        fewer = max(OPERATIONS_MIN, window.operations_max - CUT_EVERY)
        cut = len(ordered) - min(fewer, window.operations_max)
    while cut < excess and ordered[cut] < oldest:  # an id begins with its stamp
        cut += 1
    return cut


_OPERATION: Final = struct.Struct(">QQI")
_first_word: Final = struct.Struct(">Q").unpack_from


def _live(values: Iterable[Value]) -> set[OperationId]:
    return {value.operation for value in values}


def _ended(record: Record) -> tuple[set[OperationId], Expiries]:
    """The live operations, and when those end that do."""
    return _live(record.values), record.expiries


def _survivors(one: Record, other: Record) -> list[Value]:
    """Values that each side either holds or has never seen."""
    both = set(one.values).intersection(other.values)
    covered_by_one, covered_by_other = one.history.covers, other.history.covers
    return [
        value
        for value in one.values
        if value in both or not covered_by_other(value.actor, value.counter)
    ] + [
        value
        for value in other.values
        if value not in both and not covered_by_one(value.actor, value.counter)
    ]


def _drop_replaced_attempts(
    values: list[Value], gone: dict[OperationId, int], rule: ConflictRule
) -> list[Value]:
    """Move keyed values to `gone` if another attempt of the same write was replaced.

    Not for values that replace each other by stamp (`lww`, CRDT entries other than counters):
    attempts differ in their stamps, so two writes could each remove the other."""
    if not any(is_keyed(value.operation) for value in values):
        return values
    replaced = {write_identity(each) for each, state in gone.items() if state == OVERWRITTEN}
    kept: list[Value] = []
    for value in values:
        is_replaced = write_identity(value.operation) in replaced
        if is_replaced and (rule != "crdt" or is_increment(value.operation)):
            gone[value.operation] = OVERWRITTEN
        else:
            kept.append(value)
    return kept


def _latest(values: list[Value], gone: dict[OperationId, int]) -> list[Value]:
    """Under `lww`: the dots of the latest operation. The others join those that are `gone`."""
    if not values:
        return values
    latest = max(values, key=_lateness).operation
    for value in values:
        if value.operation != latest:
            gone[value.operation] = OVERWRITTEN
    return [value for value in values if value.operation == latest]


def _lateness(value: Value) -> tuple[Stamp, OperationId]:
    """The order of `lww`: one order of operations, the same on every replica, in which a write
    stands behind all that it replaced. Anything that two dots of one operation could differ in
    would let two writes each overwrite the other, and both would be gone."""
    return value.stamp, value.operation


def was_applied(fences: Mapping[OperationId, int], other: Record) -> bool:
    """Whether the other record knows an operation as applied that is fenced off here."""
    applied = {value.operation for value in other.values}
    applied.update(key for key, state in other.operations.items() if state != VOID)
    return any(state == VOID and key in applied for key, state in fences.items())


def _joined_operations(
    one: Mapping[OperationId, int], other: Mapping[OperationId, int]
) -> dict[OperationId, int]:
    """All ids of both; that it was applied is the stronger fact."""
    joined = {**one, **other}
    for operation, state in joined.items():
        if state == VOID and one.get(operation) == OVERWRITTEN:
            joined[operation] = OVERWRITTEN
    return joined


def _with(retried: tuple[OperationId, ...], operation: OperationId) -> tuple[OperationId, ...]:
    return retried if operation in retried else tuple(sorted((*retried, operation)))


def _bounded(
    history: History,
    floor: int,
    operations: Mapping[OperationId, int],
    values: tuple[Value, ...],
    window: RetryWindow,
    retried: tuple[OperationId, ...],
    ends: Expiries,
) -> Record:
    """The record with its list of ids cut to the window, and the floor raised to the cut."""
    if not retried and not is_cut_due(len(operations), window):
        return made(Record, (history, floor, operations, values, retried, ends))
    ordered = sorted(operations)
    newest = operation_stamp(ordered[-1]) if ordered else 0
    if retried:
        retried = _still_kept(operations, values, retried)
        kept = set(retried)
        ordered = [operation for operation in ordered if operation not in kept]
    cut = outdated(ordered, newest, window)
    if not cut:
        return made(Record, (history, floor, operations, values, retried, ends))
    floor = max(floor, operation_stamp(ordered[cut - 1]))
    left = ordered[cut:]
    if retried:
        left = sorted([*left, *[each for each in retried if each in operations]])
    remembered = {key: operations[key] for key in left}
    return made(Record, (history, floor, remembered, values, retried, ends))


def _still_kept(
    operations: Mapping[OperationId, int],
    values: tuple[Value, ...],
    retried: tuple[OperationId, ...],
) -> tuple[OperationId, ...]:
    """Those that are known at all and are not too old, the newest if they are too many."""
    live = {value.operation for value in values}
    newest = max(map(operation_stamp, (*operations, *live)), default=0)
    oldest = newest - (RETRIED_MS << LOGICAL_BITS)
    kept = [
        each
        for each in retried
        if (each in operations or each in live) and operation_stamp(each) >= oldest
    ]
    return tuple(kept[-RETRIED_MAX:])
