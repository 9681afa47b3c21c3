"""Whether a node can serve, as `/health` and gRPC health report it.

See design/security.md#health-checks.
"""

from collections.abc import Set

from dynamo.config import TableConfig
from dynamo.model.types import NodeId
from dynamo.ring.joint import Rings
from dynamo.toolkit.health.serving import count_served_partitions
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
        state = kernel.state
        up = {state.me, *state.peers.up.intersection(kernel.swim.list_reachable())}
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
    size = max(table.r, table.w)
    served = count_served_partitions(table, rings, up, size, counts_fallbacks=True)
    return 2 * served >= rings.ring.partitions
