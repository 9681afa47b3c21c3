"""A node's own host, zone and weight, and which of them a commit has overridden.

A node reads its settings when it starts, and a commit changes the ring at any time. If they differ,
the newer one is what the operator wants. So when a commit has changed a setting in the ring, the
node stores its own value as *overridden*, until it starts with another value. A change in progress
overrides a setting too, but nothing is stored, because it may be cancelled.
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
from dynamo.ring.ring import Member, Ring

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
        self._save({name: self._overridden[name] for name in self._list_stored()})

    def list_overridden(self, topology: Topology) -> tuple[str, ...]:
        """Return the names of the settings that are older than their values in the newest ring."""
        changing = self._list_changed(topology.ring, topology.rings.both[-1], topology)
        stored = self._list_stored()
        return tuple(name for name in FIELDS if name in stored or name in changing)

    def follow(self, before: Topology, after: Topology) -> None:
        """Note the settings that the completed commits between two epochs have changed."""
        own = self.configured.node
        has_joined = after.since(node_of(NodeId(own.name))) > before.epoch
        changed = self._list_changed(None if has_joined else before.ring, after.ring, after)
        self._save(self._overridden | {field: getattr(own, field) for field in changed})

    def _list_stored(self) -> list[str]:
        own = self.configured.node
        return [name for name in FIELDS if self._overridden.get(name) == getattr(own, name)]

    def _list_changed(self, before: Ring | None, after: Ring, topology: Topology) -> list[str]:
        name = node_of(NodeId(self.configured.node.name))
        new = _find_member(after, name)
        if new is None:
            return []
        old = _find_member(before, name) or _assume_member(new, topology)
        return [field for field in FIELDS if getattr(old, field) != getattr(new, field)]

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


def _find_member(ring: Ring | None, name: NodeId) -> Member | None:
    if ring is None or name not in ring.names:
        return None
    return list_nodes(ring)[name].member
