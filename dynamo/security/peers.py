"""The nodes with which the policy and the audit heads are exchanged."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes, node_of


class Peers(NamedTuple):
    """A live view of the members and links."""

    me: NodeId
    members: Callable[[], tuple[NodeId, ...]]
    links: Collection[NodeId]

    def can_confirm(self, member: NodeId) -> bool:
        """Return whether catching up with a member shows that nothing was missed.

        A node's workers restart together, so they count only if there is no other node. Then the
        first one does, because the others may be new.
        """
        node = node_of(self.me)
        return node_of(member) != node or (member == node and count_nodes(self.members()) == 1)

    def needs_no_peer(self) -> bool:
        """Return whether this is the first worker of the cluster's only node."""
        return {*map(node_of, self.members())} == {self.me}
