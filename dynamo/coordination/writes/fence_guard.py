"""Keep an owner that may lack a fence from coordinating the fenced write.

Invariant: a write reported as not applied is fenced on all owners of that time. An owner lacks the
fence only if it has since lost or rolled back its disk, or was not an owner then. Either the write
is then older than this process or its current owners, or this process took part in the inquiry.

See design/retries.md#lost-fences.
"""

from collections.abc import Set as AbstractSet

from dynamo.coordination.failures import UNREACHABLE
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.non_owner import is_old
from dynamo.errors import Code, Failure
from dynamo.messages.events import Source
from dynamo.messages.kv import Put
from dynamo.model.types import ItemKey, NodeId, OperationId, PartitionId
from dynamo.records.idempotency import is_keyed
from dynamo.records.record import OPERATION_BYTES


def find_fence_holders(
    state: CoordinatorState, ready: AbstractSet[PartitionId], request: Put
) -> tuple[NodeId, ...]:
    """Return the owners that must coordinate `request` instead of this node, or () if it may.

    `ready` holds the partitions whose local copies count for reads.
    """
    table = state.tables.get(request.table)
    if table is None or len(request.operation) != OPERATION_BYTES:
        return ()  # validation rejects it
    if not state.peers.up and (request.w or table.w) > 1:
        return ()  # it fails for lack of a quorum before anything is written
    partition, key = state.place(request.table, request.key, request.sort_key)
    established = state.ring.preference_list(partition, table.established)
    if state.me in established and partition in ready:
        return ()
    age_is_unknown = is_keyed(request.operation)  # each attempt has a new stamp
    started_ms = state.peers.clocks.correct_start_ms(state.identity.started_ms)
    if age_is_unknown or may_be_fenced(state, key, request.operation, started_ms):
        return tuple(node for node in established if node != state.me)
    return ()


def may_be_fenced(
    state: CoordinatorState, key: ItemKey, operation: OperationId, started_ms: int
) -> bool:
    """Return whether a lookup may have reported the write as not applied.

    `started_ms` is the cluster time at which this process started.
    """
    skew_ms = state.timing.skew_ms_max
    predates_start = is_old(operation, started_ms + 2 * skew_ms)
    return predates_start or state.fenced.may_cover(key, operation, skew_ms)


def build_fence_rejection(
    state: CoordinatorState, source: Source, holders: tuple[NodeId, ...]
) -> Failure:
    """Return the failure for a guarded write that cannot be forwarded to any of `holders`."""
    causes = [(node, "recovering") for node in holders if node == source]
    causes += [(node, UNREACHABLE) for node in holders if node not in state.peers.up]
    message = (
        f"{state.me} has no complete copy of this partition yet and cannot check whether the write"
        " was already reported as not applied; retry at another owner or after recovery"
    )
    return Failure(Code.NOT_SERVING, message, causes=tuple(causes))
