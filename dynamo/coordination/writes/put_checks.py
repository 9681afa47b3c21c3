"""The checks of a put's size, TTL and operation id, and of room in the store.

They precede the building of its record (`record_builder`).
"""

from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.crdt.entries import Removal, decode_changes
from dynamo.errors import Code, CorruptData, Failure, InvalidRequest
from dynamo.messages.kv import OutcomeRequest, Put
from dynamo.messages.ttl import validate_put_ttl
from dynamo.model.hlc import IMPLAUSIBLE_AHEAD_MS, LOGICAL_BITS, stamp_ms
from dynamo.model.system_tables import SHARED_ROWS, find_shared_name
from dynamo.ports import MEMORY_FULL
from dynamo.reasons import Reason
from dynamo.records.codec import decode_record
from dynamo.records.record import OPERATION_BYTES, operation_stamp
from dynamo.records.restamping import newest_stamp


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
