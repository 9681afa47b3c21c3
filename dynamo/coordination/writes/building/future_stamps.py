"""Finds `lww` values whose stamps lie in the future, as after clocks were set back.

Such a value would win over every new write. The writer is told, and writes again with a later
stamp (dynamo.records.restamping).
"""

from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.building.write import BuiltRecord, Write, WriteRefused, choose_stamp
from dynamo.errors import CorruptData
from dynamo.model.hlc import stamp_ms
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_record
from dynamo.records.record import CausalContext, Record, highest_stamp, operation_stamp
from dynamo.records.restamping import newest_stamp, refuse_old_write


def is_future_stamp(state: CoordinatorState, stamp: int, wall_ms: int) -> bool:
    """Return whether the stamp is further ahead of every member's clock than skew explains."""
    earliest_ms = stamp_ms(stamp) - state.timing.skew_ms_max
    return earliest_ms > wall_ms and earliest_ms > state.peers.clocks.latest_ms(wall_ms)


def check_future_value(write: Write, record: Record, seen: CausalContext) -> None:
    """Refuse an `lww` write that would lose only because clocks were set back.

    A restamped write is exempt: it can lose only to a concurrent one.
    """
    operation = write.request.operation
    stored = highest_stamp(record)
    if (
        stored >= choose_stamp(operation, seen.stamp)
        and is_future_stamp(write.state, stored, write.wall_ms)
        and not is_future_stamp(write.state, operation_stamp(operation), write.wall_ms)
    ):
        problem = "the write would lose to a value with a future timestamp"
        raise WriteRefused(refuse_old_write(problem, newest_stamp(record)))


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
