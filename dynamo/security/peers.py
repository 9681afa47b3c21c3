"""The nodes with which the policy and the audit heads are exchanged."""

from collections.abc import Callable
from typing import NamedTuple

from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_10, ProtocolVersions


class Peers(NamedTuple):
    """A live view of the members and links."""

    me: NodeId
    members: Callable[[], tuple[NodeId, ...]]
    versions: ProtocolVersions

    def linked(self) -> list[NodeId]:
        """Return the connected nodes that know these messages."""
        return [node for node, version in self.versions.links.items() if version >= PROTOCOL_10]
