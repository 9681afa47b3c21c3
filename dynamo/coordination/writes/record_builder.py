"""Builds the record that the coordinator of a put stores and replicates.

This file reads the stored record and chooses the kind of write. The paper's write is
`building.plain.build_plain`. The `try_` functions are fast paths with the same results.
"""

from collections.abc import Callable

from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.building.crdt import build_document, decode_valid_changes
from dynamo.coordination.writes.building.fast_paths import try_increment, try_overwrite
from dynamo.coordination.writes.building.plain import build_plain
from dynamo.coordination.writes.building.write import BuiltRecord, Write, WriteRefused
from dynamo.errors import Code, CorruptData, Failure, InvalidContext
from dynamo.messages.kv import Put
from dynamo.model.types import ItemKey, PartitionId
from dynamo.util.tuples import new_tuple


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
    is_owner = read_hints is None
    try:
        stored = state.store.get(key) if read_hints is None else read_hints(key)
        write = new_tuple(Write, (state, table, request, partition, key, wall_ms, stored, is_owner))
        if table.conflict_rule != "crdt":
            return try_overwrite(write) or build_plain(write)
        changes = decode_valid_changes(request.payload)
        return try_increment(write, changes) or build_document(write, changes)
    except WriteRefused as refusal:
        return refusal.failure
    except InvalidContext as error:
        return Failure(Code.INVALID_CONTEXT, str(error))
    except CorruptData as error:
        return Failure(Code.CORRUPT_DATA, str(error))
