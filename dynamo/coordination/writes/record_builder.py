"""From a client's write and the coordinator's own record to the record that is shipped."""

from collections.abc import Callable
from functools import partial
from typing import Final

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.documents import (
    ENTRIES_MAX,
    Behind,
    Ending,
    Life,
    changed,
    count_entries,
    life_of,
    may_count_twice,
    operations_of,
    seen_by_author,
)
from dynamo.coordination.writes.record_cache import CachedRecord
from dynamo.crdt.changes import increments_counter
from dynamo.crdt.entries import changes_of
from dynamo.errors import Code, CorruptData, Failure, InvalidContext, InvalidRequest
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.messages.ttl import wrong_ttl
from dynamo.model.causal_history import Dot
from dynamo.model.hlc import ABSURD_MS, LOGICAL_BITS, STAMP_AHEAD, stamp_ms
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, OperationId, PartitionId, Stamp
from dynamo.ports import MEMORY_FULL
from dynamo.records.codec import (
    DIGEST_BYTES,
    decode_context,
    decode_record,
    encode_context,
    encode_record,
)
from dynamo.records.idempotency import is_keyed
from dynamo.records.overwrite import sole_of
from dynamo.records.patch import patch_of
from dynamo.records.record import (
    OPERATION_BYTES,
    UNSEEN,
    VOID,
    CausalContext,
    Record,
    RetryWindow,
    Value,
    fate,
    forgotten,
    highest_stamp,
    operation_stamp,
    resolve_operation,
    seen_by_reader,
    seen_by_writer,
    siblings,
    tried_again,
    written,
)
from dynamo.records.restamping import newest_stamp, refuse_old_write
from dynamo.util.tuples import made

COUNTER_MAX: Final = 1 << 62
"""Of a dot: 2**30 starts of a node away."""
_GROWTH_BYTES: Final = 512
"""More than a write adds to a record beside its payload: an actor twice, an id, some numbers."""


COUNTED_ONCE: Final = (
    "an earlier attempt to count may have been applied; ask for its outcome, and count anew if it "
    "was not"
)

BEHIND: Final = Failure(
    Code.NOT_SERVING,
    "this node does not have all yet that the removal's context covers",
    retry_after_ms=30,
)
"""It is to be repaired: what an entry had replaced can be told from other entries only then."""


class BuiltRecord:
    """What is shipped, and what the client learns once W replicas have it."""

    __slots__ = ("base", "context", "counted", "data", "gaps", "patch", "stamp")

    def __init__(self, data: bytes, context: bytes, stamp: Stamp, gaps: int, base: bytes) -> None:
        """`gaps`: the largest number of gaps of one actor; `base`: the digest of the record that
        this one was built on."""
        self.data, self.context, self.stamp = data, context, stamp
        self.gaps, self.base = gaps, base
        self.patch = b""
        """What makes this record of that one, if it is much shorter."""
        self.counted = 0
        """This node's newest dot counter if the write increments a counter, otherwise 0."""


def refusal(scope: CoordinatorState, request: Put, wall_ms: int) -> Failure | None:
    """Why this request can change nothing, before looking at the item."""
    failure = scope.refusal(request.table, request.key, request.sort_key, request.w)
    if failure is not None:
        return failure
    size = len(request.payload or b"")
    most = scope.tables[request.table].value_bytes_max or scope.limits.value_bytes_max
    if size > most:
        return Failure(Code.VALUE_TOO_LARGE, f"the value has {size} bytes, at most {most}")
    ttl_ms = request.ttl_ms
    if ttl_ms and (wrong := wrong_ttl(ttl_ms)) is not None:
        return wrong
    if (failure := wrong_operation(scope, request, wall_ms)) is not None:
        return failure
    cause = scope.store.refusal()
    if cause == MEMORY_FULL or (cause is not None and request.payload is not None):
        return Failure(Code.OVERLOADED, f"this node takes no writes: {cause}", retry_after_ms=100)
    return None


class Usual:
    """What is asked of each put of a batch, looked up once. One that it `covers` is refused for
    nothing of its own; of any other `refusal` knows."""

    __slots__ = ("_key_bytes", "_sort_key_bytes", "_stamp", "_value_bytes")

    def __init__(self, scope: CoordinatorState, table: TableConfig, wall_ms: int) -> None:
        limits, latest_ms = scope.limits, wall_ms + scope.timing.skew_ms_max
        self._key_bytes, self._sort_key_bytes = limits.key_bytes_max, limits.sort_key_bytes_max
        self._value_bytes = table.value_bytes_max or limits.value_bytes_max
        self._stamp = latest_ms << LOGICAL_BITS

    def covers(self, put: Put) -> bool:
        """Whether it is within all bounds, and has no time to live of its own."""
        _, _, _, _, _, key, sort_key, _, payload, operation, _, _, _, ttl_ms = put
        return (
            0 < len(key) <= self._key_bytes
            and len(sort_key) <= self._sort_key_bytes
            and (payload is None or len(payload) <= self._value_bytes)
            and ttl_ms == 0
            and len(operation) == OPERATION_BYTES
            and operation_stamp(operation) <= self._stamp
        )


def wrong_operation(
    scope: CoordinatorState, request: Put | OutcomeRequest, wall_ms: int
) -> Failure | None:
    """Why these bytes name no operation, or None. Records remember ids, so none may be longer,
    and one from the future would make them forget all others. It is refused and not set back: all
    attempts have one stamp, whoever coordinates them (decision 005). Only garbage is blamed on
    the writer: stamps come from the clocks of nodes, and this one's may just have jumped."""
    operation = request.operation
    if len(operation) != OPERATION_BYTES:
        return Failure(Code.INVALID_REQUEST, f"an operation id has {OPERATION_BYTES} bytes")
    made_ms, most = stamp_ms(operation_stamp(operation)), scope.timing.skew_ms_max
    if made_ms - wall_ms <= most or _follows_item(scope, request):
        return None
    told = f"the operation's stamp is {made_ms - wall_ms} ms {STAMP_AHEAD}"
    ahead_of_all_ms = made_ms - scope.peers.clocks.latest_ms(wall_ms)
    if ahead_of_all_ms > ABSURD_MS:
        return Failure(Code.INVALID_REQUEST, told)
    if ahead_of_all_ms <= most:
        told += ", which is behind that of others"
    return Failure(Code.NOT_SERVING, told)


def _follows_item(scope: CoordinatorState, request: Put | OutcomeRequest) -> bool:
    """Return whether the request's stamp is at most one tick above this owner's record.

    Such an id cannot push other ids out of the retry window, however far ahead it is.
    """
    _, key = scope.place(request.table, request.key, request.sort_key)
    if not scope.owns(key):
        return False
    try:
        data = scope.store.get(key)
        record = scope.nothing(key) if data is None else decode_record(data)
    except CorruptData:
        return False
    return operation_stamp(request.operation) <= newest_stamp(record) + 1


def is_future_stamp(scope: CoordinatorState, stamp: int, wall_ms: int) -> bool:
    """Return whether the stamp is further ahead of every member's clock than skew explains."""
    earliest_ms = stamp_ms(stamp) - scope.timing.skew_ms_max
    return earliest_ms > wall_ms and earliest_ms > scope.peers.clocks.latest_ms(wall_ms)


def report_future_stamp(
    scope: CoordinatorState, key: ItemKey, built: BuiltRecord, merged: bytes, wall_ms: int
) -> None:
    """Raise the stamp to acknowledge if a replica's `merged` record has a future `lww` value.

    This coordinator lacked that value. The stamp shows the caller that it must write again.
    """
    table = scope.tables.get(table_of_key(key))
    if table is None or table.conflict_rule != "lww":
        return
    try:
        stamp = highest_stamp(decode_record(merged))
    except CorruptData:
        return
    if stamp > built.stamp and is_future_stamp(scope, stamp, wall_ms):
        built.stamp = stamp


def composed(
    scope: CoordinatorState,
    request: Put,
    partition: PartitionId,
    key: ItemKey,
    wall_ms: int,
    held: Callable[[ItemKey], bytes | None] | None = None,
) -> BuiltRecord | Failure:
    """The item under a new dot, or as it is if the operation is already in it (a retry). `wall_ms`:
    now, from when on a value lives that ends; `held`: all that this node has of the item, where it
    is no owner."""
    table, away = scope.tables[request.table], held is not None
    operation = request.operation
    try:
        data = scope.store.get(key) if held is None else held(key)
        usual = None if away else _overwritten(scope, table, request, partition, key, data)
        if usual is not None:
            return usual
        record, seen = _decoded(scope, key, data, request.context)
    except InvalidContext as error:
        return Failure(Code.INVALID_CONTEXT, str(error))
    except CorruptData as error:
        return Failure(Code.CORRUPT_DATA, str(error))
    if _is_forged(scope, partition, record, seen):
        return Failure(Code.INVALID_CONTEXT, "the context covers writes that were never made")
    if request.retried and is_keyed(operation):
        operation = resolve_operation(record, operation)
        request = request._replace(operation=operation)
    state = fate(record, operation)
    base = b"" if data is None else data[:DIGEST_BYTES]
    if state is None and not forgotten(record, operation):
        if table.conflict_rule == "lww":
            stored = highest_stamp(record)
            # A restamped write may lose, but only to a write that was concurrent with it.
            if (
                stored >= _stamp(operation, seen.stamp)
                and is_future_stamp(scope, stored, wall_ms)
                and not is_future_stamp(scope, operation_stamp(operation), wall_ms)
            ):
                problem = "the write would lose to a value with a future timestamp"
                return refuse_old_write(problem, newest_stamp(record))
        where = partition, key
        after = _written(scope, table, request, where, record, base, seen, wall_ms, away=away)
        is_document = table.conflict_rule == "crdt"
        if is_document and data is not None and isinstance(after, BuiltRecord):
            after.patch = patch_of(data, after.data)
        return after
    if data is None or state is None:
        return refuse_old_write("the operation is too old to deduplicate", newest_stamp(record))
    if state == VOID:
        problem = "the operation was reported as not applied; use a new operation id"
        return Failure(Code.WRITE_TOO_OLD, problem)
    if request.retried and operation not in record.retried:
        for each in _operations(table, request):
            record = tried_again(record, each, scope.window)
        data = encode_record(record)
    return _composed(scope, table, request, key, record, seen, data, base)


def _overwritten(
    scope: CoordinatorState,
    table: TableConfig,
    request: Put,
    partition: PartitionId,
    key: ItemKey,
    data: bytes | None,
) -> BuiltRecord | None:
    """The first attempt to replace an item's only value, by one who saw it; None for any other
    write, and for one that might meet a limit."""
    context, payload, operation = request.context, request.payload, request.operation
    if data is None or context is None or payload is None or request.retried:
        return None
    if request.ttl_ms or table.ttl_ms or table.conflict_rule == "crdt":
        return None
    if len(data) + len(payload) + _GROWTH_BYTES > scope.limits.record_bytes_max:
        return None
    sole, identity = sole_of(data), scope.identity
    if sole is None or sole.context(key) != context or not sole.takes(operation):
        return None
    highest = sole.vector.get(identity.actor, 0)
    if highest < identity.forgotten_up_to(partition):
        return None
    counter, stamp = identity.next_counter(partition, highest), _stamp(operation, sole.stamp)
    after = sole.overwrite((identity.actor, counter, stamp, operation, payload), scope.window)
    return BuiltRecord(after, sole.context(key), stamp, 0, data[:DIGEST_BYTES])


def _decoded(
    scope: CoordinatorState, key: ItemKey, data: bytes | None, context: bytes | None
) -> tuple[Record, CausalContext]:
    """What is here, and what the writer saw of it. Raises InvalidContext, CorruptData."""
    known = scope.recent.find(key, data)
    if known is None:
        record = scope.nothing(key) if data is None else decode_record(data)
    elif known.context == context:
        return known.record, known.seen
    else:
        record = known.record
    return record, _seen(key, context, record)


def _written(
    scope: CoordinatorState,
    table: TableConfig,
    request: Put,
    where: tuple[PartitionId, ItemKey],
    record: Record,
    base: bytes,
    seen: CausalContext,
    wall_ms: int,
    *,
    away: bool,
) -> BuiltRecord | Failure:
    """The record after the write, within the limits."""
    (partition, key), identity = where, scope.identity
    _, _, _, _, _, _, _, _, payload, operation, _, _, retried, ttl_ms = request
    actor, counter = identity.next_dot(partition, record.history.vector.get(identity.actor, 0))
    value = made(Value, (actor, counter, _stamp(operation, seen.stamp), operation, payload))
    unsure = identity.forgotten_up_to(partition, away=away)
    rule, window = table.conflict_rule, scope.window
    ttl_ms = ttl_ms or table.ttl_ms
    after: Record | Failure
    confirmed, increments = 0, False
    if rule == "crdt" and payload is not None:
        life = life_of(wall_ms, scope.timing.skew_ms_max, ttl_ms)
        new_dot = partial(identity.next_dot, partition)
        rest = new_dot, life, window, unsure
        if increments := increments_counter(payload):
            confirmed = scope.confirmations.confirmed_up_to(key, record, Dot(actor, counter))
        after = _document(record, seen, payload, value, *rest, retried=retried, confirmed=confirmed)
        if isinstance(after, Failure):
            return after
    else:
        # By this node's clock; of several attempts the one that ends last counts.
        expires_ms = wall_ms + ttl_ms if ttl_ms > 0 and payload is not None else 0
        after = written(
            record, seen, value, rule, window, unsure, retried=retried, expires_ms=expires_ms
        )
    failure = _excess(scope, table, after, record)
    if failure is not None:
        return failure
    data = encode_record(after)
    if len(data) > scope.limits.record_bytes_max and _adds(table, request, after):
        return Failure(
            Code.VALUE_TOO_LARGE,
            f"the item with all its siblings would have {len(data)} bytes, "
            f"at most {scope.limits.record_bytes_max}",
        )
    result = _composed(scope, table, request, key, after, seen, data, base)
    if increments:
        result.counted = after.history.vector[actor]
        scope.confirmations.track(key, confirmed, result.counted)
    return result


def _document(
    record: Record,
    seen: CausalContext,
    payload: bytes,
    value: Value,
    new_dot: Callable[[int], Dot],
    life: Life,
    window: RetryWindow,
    unsure: int,
    *,
    retried: bool,
    confirmed: int,
) -> Record | Failure:
    """A document after the changes in a payload."""
    try:
        changes = changes_of(payload)
        if may_count_twice(changes, retried and not is_keyed(value.operation)):
            return Failure(Code.WRITE_TOO_OLD, COUNTED_ONCE, unknown=True)
        rest = new_dot, life, window, unsure
        return changed(record, seen, changes, value, *rest, retried=retried, confirmed=confirmed)
    except InvalidRequest as error:
        return Failure(Code.INVALID_REQUEST, str(error))
    except Behind:
        return BEHIND
    except Ending as ending:
        told = "the document is about to end; what comes then begins anew"
        return Failure(Code.NOT_SERVING, told, retry_after_ms=ending.wait_ms)


def _composed(
    scope: CoordinatorState,
    table: TableConfig,
    request: Put,
    key: ItemKey,
    record: Record,
    seen: CausalContext,
    data: bytes,
    base: bytes,
) -> BuiltRecord:
    """The record with the context that its writer will be given."""
    if table.conflict_rule == "crdt":
        after = seen_by_author(record, scope.identity.actor, _operations(table, request))
    else:
        after = seen_by_writer(record, seen, request.operation)
    context = encode_context(key, after)
    scope.recent.remember(key, CachedRecord(data, record, after, context))
    gaps = record.history.gaps
    most = max(map(len, gaps.values())) if gaps else 0
    return BuiltRecord(data, context, Stamp(after.stamp), most, base)


def _operations(table: TableConfig, request: Put) -> tuple[OperationId, ...]:
    """Under which ids the write stands in a record. Whoever asks again with something that is no
    change is told of the one that was made."""
    if table.conflict_rule == "crdt" and request.payload is not None:
        try:
            return operations_of(request.operation, changes_of(request.payload))
        except InvalidRequest:
            pass
    return (request.operation,)


def _adds(table: TableConfig, request: Put, after: Record) -> bool:
    """Whether the write has left a value."""
    return request.payload is not None and any(
        fate(after, operation) == 0 for operation in _operations(table, request)
    )


def _is_forged(
    scope: CoordinatorState, partition: PartitionId, record: Record, seen: CausalContext
) -> bool:
    """Whether a context covers what nobody can have written: dots of this node that it has not
    issued, or counters that no node reaches. Of others' recent dots only they could tell."""
    if seen.history is record.history:
        return False  # it covers what this record covers
    known, counters = record.history.vector, seen.history.vector
    me = scope.identity.actor
    if counters.get(me, 0) > max(scope.identity.issued(partition), known.get(me, 0)):
        return True
    if max(counters.values(), default=0) < COUNTER_MAX:
        return False
    return any(
        counter >= COUNTER_MAX and counter > known.get(actor, 0)
        for actor, counter in counters.items()
    )


def _seen(key: ItemKey, context: bytes | None, record: Record) -> CausalContext:
    """What the writer has seen. Most writers have seen exactly this record: then its own history
    serves, which costs no decoding and makes unions of it free."""
    if not context:
        return UNSEEN
    all_of_it = seen_by_reader(record)
    if context == encode_context(key, all_of_it):
        return all_of_it
    return decode_context(key, context)


def _stamp(operation: OperationId, seen_stamp: int) -> Stamp:
    """The same whichever node coordinates an attempt: the client's own stamp, lifted above all
    that the write replaces (causality first)."""
    return Stamp(max(operation_stamp(operation), seen_stamp + 1))


def _excess(
    scope: CoordinatorState, table: TableConfig, after: Record, before: Record
) -> Failure | None:
    """A limit on siblings refuses the write that adds one, never a merge or a delete."""
    if len(after.values) < 2:
        return None
    if table.conflict_rule == "crdt":
        may_be_full = len(before.values) < len(after.values) > ENTRIES_MAX
        if may_be_full and count_entries(before) < count_entries(after) > ENTRIES_MAX:
            told = f"the document has {count_entries(before)} entries, at most {ENTRIES_MAX}"
            return Failure(Code.VALUE_TOO_LARGE, told)
        return None
    most = table.siblings_max or scope.limits.siblings_max
    standing = len(siblings(before))
    if len(siblings(after)) > max(most, standing):
        return Failure(
            Code.TOO_MANY_SIBLINGS,
            f"the item has {standing} siblings, at most {most}; "
            "read it, merge them, and write with the context",
        )
    return None
