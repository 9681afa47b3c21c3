"""Tracks which cursors of strong tables can continue without the logs of an evicted region.

    {eu: 2, us: 2, ap: 1}, W = 3     evict eu     each version is in one of the three other logs

Invariant: from a table's epoch here until now, its owners were the current ones and those that one
eviction removed. Before that epoch, the evicted region may have had every replica.

The epochs are not stored. A node that restarts or skips an epoch refuses the older cursors.
"""

from dynamo.coordination.state import CoordinatorState
from dynamo.membership.topology import FORCED_STEP
from dynamo.model.schema import Schema


def find_survivors_since(
    previous: CoordinatorState, state: CoordinatorState, schema: Schema
) -> dict[int, int]:
    """Return `survivors_since` for the state of a new epoch."""
    moving = {each.table for each in schema.resizes if each.before != each.after}
    if state.ring_since == previous.ring_since:
        return {id: epoch for id, epoch in previous.survivors_since.items() if id not in moving}
    is_next = state.rings.epoch - previous.epoch in (1, 1 + FORCED_STEP)
    if not (is_next and state.evicted - previous.evicted):
        return {}
    return {
        id: max([previous.ring_since, *(until for until, _ in previous.resized.get(id, ()))])
        for id in {each.table for each in schema.resizes} - moving
    }
