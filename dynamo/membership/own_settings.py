"""A node's own host, zone and weight, and which of them a commit has overridden.

A node reads its settings when it starts, and a commit changes the ring at any time. If they differ,
the newer one is what the operator wants. So when a commit changes a setting in the ring, the node
stores its own value as *overridden*, until it starts with another value.
"""

from contextlib import suppress

import msgspec

from dynamo.errors import CorruptData
from dynamo.membership.reconfiguration.plan import list_nodes
from dynamo.membership.topology import Topology
from dynamo.messages.admin.commands import ListedNode
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo.ports import RecordStore
from dynamo.ring.ring import Member

META_NAME = "overridden settings"
FIELDS = ("host", "zone", "weight")


class OwnSettings:
    def __init__(self, configured: ListedNode, store: RecordStore) -> None:
        self.configured = configured
        self._store = store
        self._overridden: dict[str, str | float] = {}
        with suppress(CorruptData, msgspec.DecodeError):  # Only advice depends on it.
            if data := store.get_meta(META_NAME):
                self._overridden = msgspec.msgpack.decode(data, type=dict[str, str | float])

    def configure(self, configured: ListedNode) -> None:
        """Set the values with which this process was started, including its command line's."""
        self.configured = configured
        current = self.list_overridden()
        self._save({name: self._overridden[name] for name in current})

    def list_overridden(self) -> tuple[str, ...]:
        """Return the names of the settings that are older than their values in the ring."""
        own = self.configured.node
        return tuple(name for name in FIELDS if self._overridden.get(name) == getattr(own, name))

    def follow(self, before: Topology, after: Topology) -> None:
        """Note the settings that the commits between two epochs have changed."""
        own = self.configured.node
        name = node_of(NodeId(own.name))
        if (new := _find_member(after, name)) is None:
            return
        old = _find_member(before, name)
        if old is None or after.since(name) > before.epoch:
            old = _assume_member(new, after)
        changed = [field for field in FIELDS if getattr(old, field) != getattr(new, field)]
        self._save(self._overridden | {field: getattr(own, field) for field in changed})

    def _save(self, overridden: dict[str, str | float]) -> None:
        if overridden != self._overridden:
            self._overridden = overridden
            self._store.put_meta(META_NAME, msgspec.msgpack.encode(overridden))


def _assume_member(joined: Member, topology: Topology) -> Member:
    """Return what a join assumes about a node that has not announced itself (`ring.hosts`)."""
    is_shared = any(
        member.host == joined.host and node_of(member.node) != joined.node
        for ring in topology.rings.both
        for member in ring.members
    )
    return joined._replace(weight=1.0) if is_shared else Member(joined.node, joined.node, "", 1.0)


def _find_member(topology: Topology, name: NodeId) -> Member | None:
    """Return a node's entry in the newest ring that has one."""
    for ring in reversed(topology.rings.both):
        if name in ring.names:
            return list_nodes(ring)[name].member
    return None
