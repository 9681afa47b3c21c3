"""Whether a node can serve, as `/health` and gRPC health report it.

See design/security.md#health-checks.
"""

from collections.abc import Set

from dynamo.config import TableConfig
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import count_nodes
from dynamo.ring.joint import Rings
from dynamo.ring.quorums import count_needed
from dynamo.toolkit.health.losses import list_candidates
from dynamo_node.runtime.node import Node


class QuorumCheck:
    """Tells whether a node reaches enough members to serve any table."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._checked: tuple[int, set[NodeId]] | None = None
        self._has_quorum = False

    def has_quorum(self) -> bool:
        """Return the result for the current epoch and the peers that respond."""
        kernel = self._node.kernel
        state, views = kernel.state, kernel.swim.views()
        up = {state.me, *(peer for peer in state.peers.up if peer in views and views[peer].reached)}
        if self._checked != (state.epoch, up):
            self._checked = state.epoch, up
            self._has_quorum = up.issuperset(state.rings.members) or any(
                is_table_available(table, state.rings, up) for table in state.config.tables
            )
        return self._has_quorum


def is_table_available(table: TableConfig, rings: Rings, up: Set[NodeId]) -> bool:
    """Return whether the nodes `up` have read and write quorums for at least half of the keys.

    Demanding all keys would take every node out of service for the loss of one partition.
    """
    # While N changes, a strong table needs majorities, which are smaller than a plain quorum.
    quorum = table.n // 2 + 1 - table.extra if table.is_strong else max(table.r, table.w)
    if table.sloppy and not table.is_strong:
        members = {node for ring in rings.both for node in list_candidates(ring, table.serving)}
        return count_nodes(members & up) >= count_needed(table, quorum)
    available = sum(
        rings.quorum(partition, table, table.serving, quorum).is_met(
            [owner for owner in rings.owners(partition, table.serving) if owner in up]
        )
        for partition in map(PartitionId, range(rings.ring.partitions))
    )
    return 2 * available >= rings.ring.partitions
