"""Validate a put and build the record that the coordinator replicates."""

from collections.abc import Callable
from functools import partial
from typing import Final

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.documents import (
    ENTRIES_MAX,
    AboutToExpire,
    StaleRecord,
    TooManyUnshipped,
    apply_changes,
    compute_expiry,
    count_entries,
    derive_operation_ids,
    document_writer_context,
    may_count_twice,
)
from dynamo.coordination.writes.excerpts import Excerpt, take_excerpt
from dynamo.coordination.writes.increments import find_counter
from dynamo.coordination.writes.lease import check_lease
from dynamo.coordination.writes.record_cache import CachedRecord
from dynamo.crdt.changes import adds_entry, is_counter_change
from dynamo.crdt.entries import Change, Removal, decode_changes
from dynamo.errors import Code, CorruptData, Failure, InvalidContext, InvalidRequest
from dynamo.limits import MERGEABLE_FACTOR
from dynamo.messages.kv import MERGEABLE_PUT, OutcomeRequest, Put
from dynamo.messages.ttl import FOREVER_MS, KEEP_MS, NOT_REPORTED, validate_put_ttl
from dynamo.model.causal_history import EMPTY, Dot
from dynamo.model.hlc import IMPLAUSIBLE_AHEAD_MS, LOGICAL_BITS, stamp_ms
from dynamo.model.keys import table_of_key
from dynamo.model.system_tables import SHARED_ROWS, find_shared_name
from dynamo.model.types import ItemKey, OperationId, PartitionId, Stamp
from dynamo.ports import MEMORY_FULL
from dynamo.protocol import V_DOCUMENT_EXPIRY
from dynamo.reasons import Reason
from dynamo.records.codec import (
    DIGEST_BYTES,
    decode_context,
    decode_record,
    encode_context,
    encode_record,
)
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import is_keyed
from dynamo.records.overwrite import decode_single_value
from dynamo.records.patch import make_patch
from dynamo.records.record import (
    EMPTY_CONTEXT,
    FENCED,
    OPERATION_BYTES,
    CausalContext,
    Record,
    Value,
    apply_write,
    highest_stamp,
    is_below_watermark,
    list_write_expiries,
    mark_retried,
    operation_stamp,
    operation_state,
    reader_context,
    resolve_operation,
    restrict_record,
    siblings,
    writer_context,
)
from dynamo.records.restamping import newest_stamp, refuse_old_write
from dynamo.util.tuples import new_tuple

COUNTER_MAX: Final = 1 << 62
"""A dot counter this high would take 2**30 restarts, so it must be forged."""
_GROWTH_BYTES: Final = 512
"""An upper bound on what a write adds to a record besides its payload."""
_UNCHECKED_FROM_BYTES: Final = 32 << 10
"""A put this large trusts an item's absence. The check reads the two neighbouring rows, which hold
whole values from this size on, and could block on the disk."""


_EXPIRY_UNCHECKED = Failure(
    Code.NOT_SERVING,
    "the document has expired by this node's clock, which no other host has confirmed; retry",
)
_OLDER_THAN_TTL = Failure(
    Code.WRITE_TOO_OLD,
    "the operation is older than its TTL, so it cannot be deduplicated; use a new operation id",
)
_INCREMENT_IN_DOUBT: Final = (
    "an earlier attempt of this increment may have been applied; look up its outcome, and use a "
    "new operation id if it was not"
)

STALE_FOR_REMOVAL: Final = Failure(
    Code.NOT_SERVING,
    "this node lacks writes that the removal's context covers; retry after it is repaired",
    retry_after_ms=30,
)
"""Compared by identity: this failure also triggers a repair of the item."""

AWAITS_REGIONS: Final = Failure(
    Code.NOT_SERVING,
    "the counter has too many increments with idempotency keys that another region has not "
    "received, and more could be counted twice; retry when that region is back, or increment "
    "without a key",
    retry_after_ms=100,
)
"""Compared by identity: this failure also ships the item again."""


class BuiltRecord:
    """The encoded record to replicate, and the context and stamp to acknowledge."""

    __slots__ = ("base", "context", "counted", "data", "expires_ms", "gaps", "patch", "stamp")

    def __init__(self, data: bytes, context: bytes, stamp: Stamp, gaps: int, base: bytes) -> None:
        """`gaps` is the highest gap count of any actor; `base` is the previous record's digest."""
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


def check_put(state: CoordinatorState, request: Put, wall_ms: int) -> Failure | None:
    """Return why the put must be rejected before building its record, or None."""
    failure = state.refusal(request.table, request.key, request.sort_key, request.w)
    if failure is not None:
        return failure
    size = len(request.payload or b"")
    limit = state.tables[request.table].value_bytes_max or state.limits.value_bytes_max
    if size > limit:
        return Failure(Code.VALUE_TOO_LARGE, f"the value has {size} bytes, at most {limit}")
    ttl_ms = request.ttl_ms
    if ttl_ms and (failure := validate_put_ttl(ttl_ms)) is not None:
        return failure
    if (failure := check_operation_id(state, request, wall_ms)) is not None:
        return failure
    cause = state.store.refusal()
    if cause == MEMORY_FULL or (cause is not None and not _may_use_reserve(state, request)):
        message = f"this node is rejecting writes: {cause}; retry later or on another node"
        return Failure(Code.OVERLOADED, message, retry_after_ms=100)
    return None


def _may_use_reserve(state: CoordinatorState, request: Put) -> bool:
    """Return whether a put deletes, only removes from a document, or logs a transaction."""
    table = state.tables[request.table]
    payload = request.payload
    if payload is None or (
        find_shared_name(table.name) in SHARED_ROWS and state.store.has_reserve()
    ):
        return True
    if table.conflict_rule != "crdt":
        return False
    try:
        return all(isinstance(change, Removal) for change in decode_changes(payload))
    except InvalidRequest:
        return False


class BatchPutLimits:
    """Limits looked up once per batch, so that ordinary puts can skip full validation."""

    __slots__ = ("_key_bytes", "_sort_key_bytes", "_stamp", "_value_bytes")

    def __init__(self, state: CoordinatorState, table: TableConfig, wall_ms: int) -> None:
        limits = state.limits
        latest_ms = wall_ms + state.timing.skew_ms_max
        self._key_bytes = limits.key_bytes_max
        self._sort_key_bytes = limits.sort_key_bytes_max
        self._value_bytes = table.value_bytes_max or limits.value_bytes_max
        self._stamp = latest_ms << LOGICAL_BITS

    def covers(self, put: Put) -> bool:
        """Return whether the put is within all limits."""
        return (
            0 < len(put.key) <= self._key_bytes
            and len(put.sort_key) <= self._sort_key_bytes
            and (put.payload is None or len(put.payload) <= self._value_bytes)
            and (put.ttl_ms == 0 or validate_put_ttl(put.ttl_ms) is None)
            and len(put.operation) == OPERATION_BYTES
            and operation_stamp(put.operation) <= self._stamp
        )


def check_operation_id(
    state: CoordinatorState, request: Put | OutcomeRequest, wall_ms: int
) -> Failure | None:
    """Return why the operation id is unacceptable, or None.

    An id from the future would push all others out of the retry window. It is refused rather than
    clamped, because all attempts must share one stamp (design/records.md#last-write-wins). The
    refusal is retryable unless the stamp is implausible, since this node's own clock may have
    jumped.
    """
    operation = request.operation
    if len(operation) != OPERATION_BYTES:
        message = f"an operation id must have {OPERATION_BYTES} bytes, got {len(operation)}"
        return Failure(Code.INVALID_REQUEST, message)
    operation_ms = stamp_ms(operation_stamp(operation))
    skew_ms = state.timing.skew_ms_max
    if operation_ms - wall_ms <= skew_ms or _follows_item(state, request):
        return None
    message = f"the operation's stamp is {operation_ms - wall_ms} ms {Reason.STAMP_AHEAD}"
    ahead_of_all_ms = operation_ms - state.peers.clocks.latest_ms(wall_ms)
    if ahead_of_all_ms > IMPLAUSIBLE_AHEAD_MS:
        return Failure(Code.INVALID_REQUEST, message)
    if ahead_of_all_ms <= skew_ms:
        message += ", which is behind the other nodes' clocks"
    return Failure(Code.NOT_SERVING, f"{message}; check clock synchronization")


def _follows_item(state: CoordinatorState, request: Put | OutcomeRequest) -> bool:
    """Return whether the request's stamp is at most one tick above this owner's record.

    Such an id cannot push other ids out of the retry window, however far ahead it is.
    """
    _, key = state.place(request.table, request.key, request.sort_key)
    if not state.owns(key):
        return False
    try:
        data = state.store.get(key)
        record = state.nothing(key) if data is None else decode_record(data)
    except CorruptData:
        return False
    return operation_stamp(request.operation) <= newest_stamp(record) + 1


def is_future_stamp(state: CoordinatorState, stamp: int, wall_ms: int) -> bool:
    """Return whether the stamp is further ahead of every member's clock than skew explains."""
    earliest_ms = stamp_ms(stamp) - state.timing.skew_ms_max
    return earliest_ms > wall_ms and earliest_ms > state.peers.clocks.latest_ms(wall_ms)


def report_future_stamp(
    state: CoordinatorState, key: ItemKey, built: BuiltRecord, merged: bytes, wall_ms: int
) -> None:
    """Raise the stamp to acknowledge if a replica's `merged` record has a future `lww` value.

    This coordinator lacked that value. The stamp shows the caller that it must write again.
    """
    table = state.tables.get(table_of_key(key))
    if table is None or table.conflict_rule != "lww":
        return
    try:
        stamp = highest_stamp(decode_record(merged))
    except CorruptData:
        return
    if stamp > built.stamp and is_future_stamp(state, stamp, wall_ms):
        built.stamp = stamp


def build_record(
    state: CoordinatorState,
    request: Put,
    partition: PartitionId,
    key: ItemKey,
    wall_ms: int,
    read_hints: Callable[[ItemKey], bytes | None] | None = None,
) -> BuiltRecord | Failure:
    """Apply the put under a new dot, or return the current record if it is a repeat.

    TTLs count from `wall_ms`. A non-owner passes `read_hints` to supply its copy of the item.
    """
    table = state.tables[request.table]
    non_owner = read_hints is not None
    operation = request.operation
    changes = _decode_valid_changes(request.payload) if table.conflict_rule == "crdt" else ()
    excerpt: Excerpt | None = None
    try:
        data = state.store.get(key) if read_hints is None else read_hints(key)
        if non_owner:
            fast = None
        elif len(changes) == 1:
            fast = _try_increment(state, table, request, partition, key, data, changes[0])
        else:
            fast = _try_overwrite(state, table, request, partition, key, data)
        if fast is not None:
            return fast
        if data is None and not non_owner and _may_be_lost(state, table, request, key):
            state.identity.forget(partition)  # the new dot must not cover the lost ones
        if changes and data is not None and not request.retried:
            excerpt = take_excerpt(data, changes, operation, state.identity.actor)
        if excerpt is None:
            record, seen = _load_record(state, key, data, request.context)
        else:
            record = excerpt.record
            seen = decode_context(key, request.context)
    except InvalidContext as error:
        return Failure(Code.INVALID_CONTEXT, str(error))
    except CorruptData as error:
        return Failure(Code.CORRUPT_DATA, str(error))
    if _is_forged(state, partition, record, seen):
        message = "the context covers writes that were never made; read the item for a new one"
        return Failure(Code.INVALID_CONTEXT, message)
    if table.conflict_rule == "crdt" and _changes_lifetime(table, request, record):
        failure = check_lease(state, request.w or table.w, wall_ms)
        if failure is not None:
            return failure
    if request.retried and is_keyed(operation):
        operation = resolve_operation(record, operation)
        request = request._replace(operation=operation)
    prior = operation_state(record, operation)
    base = b"" if data is None else data[:DIGEST_BYTES]
    if prior is None and request.retried and _may_be_collected(state, key, operation, wall_ms):
        record = record._replace(floor=max(record.floor, state.nothing(key).floor))
    if prior is None and not is_below_watermark(record, operation):
        if table.conflict_rule == "lww" and _loses_to_future(
            state, record, operation, seen, wall_ms
        ):
            problem = "the write would lose to a value with a future timestamp"
            return refuse_old_write(problem, newest_stamp(record))
        after = _apply_put(
            state,
            table,
            request,
            partition,
            key,
            record,
            base,
            seen,
            wall_ms,
            changes,
            excerpt,
            non_owner=non_owner,
        )
        is_document = table.conflict_rule == "crdt"
        if is_document and data is not None and isinstance(after, BuiltRecord):
            after.patch = make_patch(data, after.data)
        return after
    if data is None or (prior is None and not _is_overtaken(state, request, record, seen, wall_ms)):
        return refuse_old_write("the operation is too old to deduplicate", newest_stamp(record))
    if prior == FENCED:
        problem = "the operation was reported as not applied; use a new operation id"
        return Failure(Code.WRITE_TOO_OLD, problem)
    if _needs_mark(table, request) and operation not in record.retried:
        for each in derive_operation_ids(operation, changes):
            record = mark_retried(record, each, state.window)
        data = encode_record(record)
    return _finish_record(state, table, request, key, record, seen, data, base, changes)


def _needs_mark(table: TableConfig, request: Put) -> bool:
    """Return whether the record must remember this id for longer, because it is a retry's.

    Under `lww`, all attempts with one id have one stamp, so they lose to the same writes whether
    the id is known or not. Only an idempotency key gives each attempt a new stamp.
    """
    return request.retried and (table.conflict_rule != "lww" or is_keyed(request.operation))


def _is_overtaken(
    state: CoordinatorState, request: Put, record: Record, seen: CausalContext, wall_ms: int
) -> bool:
    """Return whether a recent retry loses to an `lww` record, whether or not it was applied before.

    It can then be acknowledged like a repeat, although a busy item has forgotten ids of its age.
    """
    operation, stored = request.operation, highest_stamp(record)
    return (
        request.retried
        and state.tables[request.table].conflict_rule == "lww"
        and not is_keyed(operation)
        and wall_ms - stamp_ms(operation_stamp(operation)) <= state.window.retry_window_ms
        and stored > _value_stamp(operation, seen.stamp)
        and not is_future_stamp(state, stored, wall_ms)
    )


def _may_be_collected(
    state: CoordinatorState, key: ItemKey, operation: OperationId, wall_ms: int
) -> bool:
    """Return whether an earlier attempt may have been in a tombstone that is gone.

    A record that a fence or a non-owner has begun since then lacks the partition's watermark.
    """
    floor = state.nothing(key).floor
    is_covered = not is_keyed(operation) and operation_stamp(operation) <= floor
    return is_covered and not is_future_stamp(state, floor, wall_ms)


def _changes_lifetime(table: TableConfig, request: Put, record: Record) -> bool:
    """Return whether a put changes a document for which a TTL is in use."""
    return request.payload is not None and bool(table.ttl_ms or request.ttl_ms or record.expiries)


def _may_be_lost(state: CoordinatorState, table: TableConfig, request: Put, key: ItemKey) -> bool:
    """Return whether damage may hide values that this put should keep. Raises CorruptData."""
    return (
        table.conflict_rule != "lww"
        and len(request.payload or b"") < _UNCHECKED_FROM_BYTES
        and state.store.may_hide(key)
    )


def _loses_to_future(
    state: CoordinatorState,
    record: Record,
    operation: OperationId,
    seen: CausalContext,
    wall_ms: int,
) -> bool:
    """Return whether an `lww` write would lose only because clocks were set back.

    A restamped write is exempt: it can lose only to a concurrent one.
    """
    stored = highest_stamp(record)
    return (
        stored >= _value_stamp(operation, seen.stamp)
        and is_future_stamp(state, stored, wall_ms)
        and not is_future_stamp(state, operation_stamp(operation), wall_ms)
    )


def _try_overwrite(
    state: CoordinatorState,
    table: TableConfig,
    request: Put,
    partition: PartitionId,
    key: ItemKey,
    data: bytes | None,
) -> BuiltRecord | None:
    """Take the fast path for a first attempt that replaces the only value, or return None.

    The writer has seen that value, or wins over it by `lww`.
    """
    context = request.context
    payload = request.payload
    operation = request.operation
    if data is None or payload is None or request.retried or request.ttl_ms or table.ttl_ms:
        return None
    if table.conflict_rule != "lww" and (table.conflict_rule == "crdt" or not context):
        return None
    if len(data) + len(payload) + _GROWTH_BYTES > state.limits.record_bytes_max:
        return None
    single = decode_single_value(data)
    identity = state.identity
    if single is None or not single.takes(operation):
        return None
    if single.retried and not single.keeps_ids(operation, state.window):
        return None
    if not (single.context(key) == context if context else single.is_older_than(operation)):
        return None
    highest = single.vector.get(identity.actor, 0)
    if highest < identity.forgotten_up_to(partition):
        return None
    counter = identity.next_counter(partition, highest)
    stamp = _value_stamp(operation, single.stamp)
    value = identity.actor, counter, stamp, operation, payload
    after = single.overwrite(value, state.window, table.conflict_rule != "lww")
    return BuiltRecord(after, single.context(key), stamp, gaps=0, base=data[:DIGEST_BYTES])


def _try_increment(
    state: CoordinatorState,
    table: TableConfig,
    request: Put,
    partition: PartitionId,
    key: ItemKey,
    data: bytes | None,
    change: Change,
) -> BuiltRecord | None:
    """Take the fast path for the first attempt of a single increment, or return None."""
    payload = request.payload or b""
    operation = request.operation
    identity = state.identity
    if data is None or request.retried or request.context or request.ttl_ms or table.ttl_ms:
        return None
    if len(data) + 2 * len(payload) + _GROWTH_BYTES > state.limits.record_bytes_max:
        return None
    counter = find_counter(data, change, operation, identity.actor)
    if counter is None:
        return None
    record = counter.whole.record
    new_dot = partial(identity.next_dot, partition)
    dot = identity.next_dot(partition, record.history.vector.get(identity.actor, 0))
    write = new_tuple(
        Value, (dot.actor, dot.counter, _value_stamp(operation, 0), operation, payload)
    )
    confirmed, shipped = _find_confirmed(state, table, key, record, dot)
    forgotten_up_to = identity.forgotten_up_to(partition)
    after, patch, history, stamp = counter.add(
        write, new_dot, state.window, forgotten_up_to, confirmed=confirmed, shipped=shipped
    )
    seen = new_tuple(
        CausalContext, (EMPTY.with_lone_dot(dot.actor, dot.counter), stamp, (operation,))
    )
    gaps_max = max(map(len, history.gaps.values())) if history.gaps else 0
    built = BuiltRecord(after, encode_context(key, seen), stamp, gaps_max, data[:DIGEST_BYTES])
    built.patch = patch
    built.counted = history.vector[dot.actor]
    state.confirmations.track(key, confirmed, built.counted)
    return built


def _find_confirmed(
    state: CoordinatorState, table: TableConfig, key: ItemKey, record: Record, new: Dot
) -> tuple[int, int]:
    """Return up to which dot counters this node's increments are confirmed, and shipped."""
    confirmed = state.confirmations.confirmed_up_to(key, record, new)
    remote = table.placement - table.serving
    return confirmed, max(confirmed, state.confirmations.shipped_up_to(key, remote))


def _load_record(
    state: CoordinatorState, key: ItemKey, data: bytes | None, context: bytes | None
) -> tuple[Record, CausalContext]:
    """Return the local record and the writer's context. Raises InvalidContext, CorruptData."""
    cached = state.recent.find(key, data)
    if cached is None:
        record = state.nothing(key) if data is None else decode_record(data)
    elif cached.context == context:
        return cached.record, cached.seen
    else:
        record = cached.record
    return record, _load_context(key, context, record)


def _apply_put(
    state: CoordinatorState,
    table: TableConfig,
    request: Put,
    partition: PartitionId,
    key: ItemKey,
    record: Record,
    base: bytes,
    seen: CausalContext,
    wall_ms: int,
    changes: tuple[Change, ...],
    excerpt: Excerpt | None,
    *,
    non_owner: bool,
) -> BuiltRecord | Failure:
    """Apply a new operation and check the result against the limits.

    With an `excerpt`, `record` is only that part of the document.
    """
    identity = state.identity
    payload = request.payload
    operation = request.operation
    retried = request.retried
    ttl_ms = request.ttl_ms
    actor, counter = identity.next_dot(partition, record.history.vector.get(identity.actor, 0))
    value = new_tuple(
        Value, (actor, counter, _value_stamp(operation, seen.stamp), operation, payload)
    )
    forgotten_up_to = identity.forgotten_up_to(partition, non_owner=non_owner)
    rule = table.conflict_rule
    window = state.window
    late_ms = 0
    if ttl_ms < KEEP_MS:
        ttl_ms = requested_ms = max(KEEP_MS - ttl_ms - wall_ms, 1)
    else:
        requested_ms = ttl_ms or table.ttl_ms
        ttl_ms = state.choose_ttl_ms(table, ttl_ms)
        # An earlier attempt may be reaped without this one being seen (dynamo.records.reaping). A
        # plain value therefore expires no later than that, and an old change is refused.
        is_document_retry = rule == "crdt" and retried and not is_keyed(operation)
        if (non_owner or is_document_retry) and ttl_ms > 0:
            late_ms = max(wall_ms - stamp_ms(operation_stamp(operation)), 0)
    confirmed = shipped = 0
    increments = False
    if rule == "crdt" and payload is not None:
        expiry = compute_expiry(wall_ms, state.timing.skew_ms_max, ttl_ms, ttl_ms - requested_ms)
        if late_ms and expiry.until_ms - late_ms <= expiry.after_ms:
            return _OLDER_THAN_TTL._replace(unknown=retried)
        seems_expired = 0 < find_last_expiry_ms(record) <= expiry.after_ms
        if seems_expired and not state.peers.clocks.is_checked():
            return _EXPIRY_UNCHECKED  # a new generation would discard the entries
        # A removal without any TTL leaves the markers, or the next entry would inherit the default.
        is_marked = bool(
            table.ttl_ms or request.ttl_ms or (record.expiries and adds_entry(payload))
        )
        if is_marked and state.protocol >= V_DOCUMENT_EXPIRY:
            default_ms = max(table.ttl_ms or state.timing.tombstone_age_ms, 1)
            finite = (
                expiry
                if ttl_ms > 0
                else compute_expiry(wall_ms, state.timing.skew_ms_max, default_ms)
            )
            expiry = expiry._replace(marked_until_ms=finite.until_ms)
        new_dot = partial(identity.next_dot, partition)
        if increments := any(map(is_counter_change, changes)):
            confirmed, shipped = _find_confirmed(state, table, key, record, Dot(actor, counter))
        try:
            changes = changes or decode_changes(payload)  # raises for an invalid payload
            if may_count_twice(changes, retried and not is_keyed(operation)):
                return Failure(Code.WRITE_TOO_OLD, _INCREMENT_IN_DOUBT, unknown=True)
            after = apply_changes(
                record,
                seen,
                changes,
                value,
                new_dot,
                expiry,
                window,
                forgotten_up_to,
                retried=_needs_mark(table, request),
                confirmed=confirmed,
                shipped=shipped,
            )
        except (AboutToExpire, InvalidRequest, StaleRecord, TooManyUnshipped) as error:
            return _describe_rejected_change(error)
    else:
        if payload is not None and 0 < ttl_ms <= late_ms:
            return _OLDER_THAN_TTL._replace(unknown=retried)
        # Each attempt uses its coordinator's clock; merging keeps the latest expiry.
        expires_ms = wall_ms - late_ms + ttl_ms if ttl_ms > 0 and payload is not None else 0
        after = apply_write(
            record,
            seen,
            value,
            rule,
            window,
            forgotten_up_to,
            retried=_needs_mark(table, request),
            expires_ms=expires_ms,
        )
    failure = _check_value_count(state, table, request, after, record)
    if failure is not None:
        return failure
    data = encode_record(after) if excerpt is None else excerpt.encode_whole(after)
    limit = state.limits.record_bytes_max
    is_large = len(data) > limit and _adds_value(request, changes, after)
    if is_large and (size := _measure_content(data, limit)) > limit:
        return Failure(
            Code.VALUE_TOO_LARGE,
            f"the item with all its siblings would have {size} bytes, "
            f"at most {limit}; merge the siblings or write less",
        )
    result = _finish_record(
        state, table, request, key, after, seen, data, base, changes, is_whole=excerpt is None
    )
    if increments:
        result.counted = after.history.vector[actor]
        state.confirmations.track(key, confirmed, result.counted)
    return result


def _measure_content(data: bytes, limit: int) -> int:
    """Return a record's size without what retries add: further attempts, marks and old ids.

    They are free only up to half of the limit, because frames and memtables may hold just twice it.
    """
    record = decode_record(data)
    values = siblings(record) + [value for value in record.values if value.payload is None]
    content = restrict_record(record._replace(retried=()), tuple(values), {})
    return max(len(encode_record(content)), len(data) - limit // 2)


def _describe_rejected_change(error: Exception) -> Failure:
    if isinstance(error, TooManyUnshipped):
        return AWAITS_REGIONS
    if isinstance(error, StaleRecord):
        return STALE_FOR_REMOVAL
    if isinstance(error, AboutToExpire):
        message = f"the document is about to expire; retry in {error.wait_ms} ms"
        return Failure(Code.NOT_SERVING, message, retry_after_ms=error.wait_ms)
    return Failure(Code.INVALID_REQUEST, str(error))


def _finish_record(
    state: CoordinatorState,
    table: TableConfig,
    request: Put,
    key: ItemKey,
    record: Record,
    seen: CausalContext,
    data: bytes,
    base: bytes,
    changes: tuple[Change, ...],
    *,
    is_whole: bool = True,
) -> BuiltRecord:
    """Compute the writer's context and cache the decoded record, unless it is an excerpt."""
    if table.conflict_rule == "crdt":
        after = document_writer_context(
            record, state.identity.actor, derive_operation_ids(request.operation, changes)
        )
    else:
        after = writer_context(record, seen, request.operation)
    context = encode_context(key, after)
    if is_whole:
        state.recent.remember(key, CachedRecord(data, record, after, context))
    gaps = record.history.gaps
    gaps_max = max(map(len, gaps.values())) if gaps else 0
    built = BuiltRecord(data, context, Stamp(after.stamp), gaps_max, base)
    if request.ttl_ms or table.ttl_ms or record.expiries:
        # A value that has been replaced already has no entry, like one that never expires.
        missing_ms = 0 if (request.ttl_ms or table.ttl_ms) in (0, FOREVER_MS) else NOT_REPORTED
        expiry_ms = list_write_expiries(record).get(request.operation, missing_ms)
        built.expires_ms = 0 if expiry_ms == NEVER else expiry_ms
    return built


def _decode_valid_changes(payload: bytes | None) -> tuple[Change, ...]:
    """Return no changes for a delete, or for a malformed payload, which a repeat may have."""
    try:
        return () if payload is None else decode_changes(payload)
    except InvalidRequest:
        return ()


def _adds_value(request: Put, changes: tuple[Change, ...], after: Record) -> bool:
    operations = derive_operation_ids(request.operation, changes)
    return request.payload is not None and any(
        operation_state(after, operation) == 0 for operation in operations
    )


def _is_forged(
    state: CoordinatorState, partition: PartitionId, record: Record, seen: CausalContext
) -> bool:
    """Return whether the context covers dots that this node never issued, or impossible counters.

    Plausible dots of other nodes cannot be checked here.
    """
    if seen.history is record.history:
        return False
    known = record.history.vector
    counters = seen.history.vector
    me = state.identity.actor
    if counters.get(me, 0) > max(state.identity.issued(partition), known.get(me, 0)):
        return True
    if max(counters.values(), default=0) < COUNTER_MAX:
        return False
    return any(
        counter >= COUNTER_MAX and counter > known.get(actor, 0)
        for actor, counter in counters.items()
    )


def _load_context(key: ItemKey, context: bytes | None, record: Record) -> CausalContext:
    """Decode the context. If it matches the record, share its history to skip later unions."""
    if not context:
        return EMPTY_CONTEXT
    complete = reader_context(record)
    if context == encode_context(key, complete):
        return complete
    return decode_context(key, context)


def _value_stamp(operation: OperationId, seen_stamp: int) -> Stamp:
    """Return the operation's stamp, raised above its context; equal on every coordinator."""
    return Stamp(max(operation_stamp(operation), seen_stamp + 1))


def _check_value_count(
    state: CoordinatorState, table: TableConfig, request: Put, after: Record, before: Record
) -> Failure | None:
    """Enforce the sibling and entry limits, but only on writes that raise the count.

    A retry may go up to twice the sibling limit. Its refusal would leave the outcome unknown, and
    its first attempt may join the siblings anyway. A mergeable put may go further, but no further
    than a document, so that a context can still cover every value.
    """
    if len(after.values) < 2:
        return None
    if table.conflict_rule == "crdt":
        may_be_full = len(before.values) < len(after.values) > ENTRIES_MAX
        if may_be_full and count_entries(before) < count_entries(after) > ENTRIES_MAX:
            message = f"the document has {count_entries(before)} entries, at most {ENTRIES_MAX}"
            return Failure(Code.VALUE_TOO_LARGE, message)
        return None
    limit = table.siblings_max or state.limits.siblings_max
    if request.kind == MERGEABLE_PUT and not table.siblings_max:
        limit = max(limit, min(MERGEABLE_FACTOR * limit, ENTRIES_MAX))
    count = len(siblings(before))
    is_retry = request.retried and not is_keyed(request.operation)
    if len(siblings(after)) > max(2 * limit if is_retry else limit, count):
        return Failure(
            Code.TOO_MANY_SIBLINGS,
            f"the item has {count} siblings, at most {limit}; "
            "read it, merge them, and write with the context",
        )
    return None
