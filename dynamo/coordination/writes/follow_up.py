"""The steps that follow a put's response for counters, other regions and rejected writes."""

from typing import Final

from dynamo.component import Decision, NeedsRepair
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.building.crdt import AWAITS_REGIONS, STALE_FOR_REMOVAL
from dynamo.coordination.writes.building.write import BuiltRecord
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.kv import Put
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_record
from dynamo.records.record import (
    EMPTY_RECORD,
    FENCED,
    Record,
    is_key_reused,
    operation_state,
    resolve_operation,
)

GAPS_MAX: Final = 2
"""A record with this many gaps between one actor's dots is compacted once all owners agree."""


def ship(state: CoordinatorState, key: ItemKey, built: BuiltRecord, now_ms: float) -> None:
    """Queue the record for the table's other regions."""
    if state.outbox is not None:
        has_gaps = built.gaps >= GAPS_MAX
        state.outbox.add(key, built.data, built.base, now_ms, built.counted, has_gaps)


def has_all_writes(state: CoordinatorState, key: ItemKey, record: bytes) -> bool:
    """Return whether the local record has every write of a replica's."""
    try:
        return _read_local(state, key).history.descends(decode_record(record).history)
    except CorruptData:
        return False


def confirm_increments(state: CoordinatorState, key: ItemKey, counter: int) -> None:
    """Allow the compaction of increments that all owners here have stored (`counters`)."""
    if state.region is not None and state.is_shipped(key):
        placement = state.tables[table_of_key(key)].placement
        state.confirmations.confirm_in(key, counter, state.region.slot, placement)
    else:
        state.confirmations.confirm(key, counter)


def is_applied_locally(state: CoordinatorState, request: Put) -> bool:
    """Return whether the local record shows that another attempt of this write was applied."""
    if state.refusal(request.table, request.key, request.sort_key, 0) is not None:
        return False
    try:
        record = _read_local(state, state.place(request.table, request.key, request.sort_key)[1])
    except CorruptData:
        return False
    prior = operation_state(record, resolve_operation(record, request.operation))
    return prior not in (None, FENCED) and not is_key_reused(record, request.operation)


def prepare_retry(
    state: CoordinatorState, request: Put, failure: Failure, now_ms: float
) -> list[Decision]:
    """Remove the cause of a rejection: repair the item, or ship what a backlog may have dropped."""
    needs_repair = failure.code is Code.CORRUPT_DATA or failure is STALE_FOR_REMOVAL
    if not needs_repair and failure is not AWAITS_REGIONS:
        return []
    _, key = state.place(request.table, request.key, request.sort_key)
    if needs_repair:
        return [NeedsRepair(key)]
    if state.outbox is not None and (data := state.store.get(key)) is not None:
        newest = decode_record(data).history.vector.get(state.identity.actor, 0)
        state.confirmations.track(key, 0, newest)
        state.outbox.add(key, data, b"", now_ms, newest)
    return []


def _read_local(state: CoordinatorState, key: ItemKey) -> Record:
    data = state.store.get(key)
    return EMPTY_RECORD if data is None else decode_record(data)
