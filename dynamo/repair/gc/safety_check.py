"""Checks, before tombstone GC, that no hint or former owner has an older value.

An owner can vouch only for its own dots, and anti-entropy does not see hints or former owners. So
every other member first confirms that it has no hint for the partition and, if it is not an owner,
no record; a non-owner also reports its highest dot. Each such write is then on an owner or gone,
and the following root comparison shows that all owners have it.

With regions, only the members of those that hold or once held a table of the tree are asked.
The request has no keys, so expiry and gap checks also use it for the regions that a table has left.

A confirmation requires equal epochs and holds for that epoch, because later hints carry newer dots.
A removed member can rejoin only with an empty store, so all its dots count as seen.

See design/repair.md#tombstone-gc.
"""

from collections.abc import Iterable, Mapping
from typing import TypeAlias

from dynamo.config import TableConfig
from dynamo.messages.anti_entropy import (
    GC_SAFETY_REQUEST,
    GC_SAFETY_RESPONSE,
    PLACES_AT_ONCE_MAX,
    GcSafetyRequest,
    GcSafetyResponse,
)
from dynamo.messages.events import Send
from dynamo.model.effective_tables import list_holding_slots, list_vacated_slots
from dynamo.model.keys import table_bounds
from dynamo.model.types import Actor, NodeId, PartitionId, TableId
from dynamo.repair.anti_entropy.trees import MerkleStore, TreeName
from dynamo.repair.gc.stable_vectors import ALL_DOTS, SeenVector
from dynamo.repair.handoff.hints import HintStore
from dynamo.repair.state import Writer
from dynamo.ring.joint import Rings

Confirmations: TypeAlias = dict[NodeId, SeenVector]
"""The dots issued by each member that has confirmed."""


class GcSafetyCheck:
    """Both sides of the check."""

    def __init__(
        self,
        me: Writer,
        rings: Rings,
        trees: MerkleStore,
        hints: HintStore,
        tables: Mapping[TableId, TableConfig],
    ) -> None:
        self._me, self._rings, self._trees, self._hints = me, rings, trees, hints
        self._tables = tables
        self._sloppy: set[int] = set()
        self._members: dict[int, list[NodeId]] = {}
        """By placement, the other members of the regions that hold or once held its tables."""
        self._confirmations: dict[TreeName, Confirmations] = {}
        self.tables_changed()

    def tables_changed(self) -> None:
        """Find the values of N for which hints can exist, and who may have them."""
        self._sloppy = {table.placement for table in self._tables.values() if table.sloppy}
        slots: dict[int, set[int]] = {}
        for table in self._tables.values():
            slots.setdefault(table.placement, set()).update(list_holding_slots(table))
        self._members = {
            n: [node for node in self._rings.members_in(held) if node != self._me.node]
            for n, held in slots.items()
        }

    def of(self, name: TreeName) -> list[NodeId]:
        """Return the members that must confirm; none if no hint or former owner can exist."""
        rings, others = self._rings, self._rings.fallbacks(*name)
        if rings.never_changed and not (others and name[1] in self._sloppy):
            return []
        return self._members.get(name[1], [])

    def start_round(
        self, names: Mapping[TreeName, Iterable[Actor]], up: set[NodeId], round: int
    ) -> list[Send]:
        """Discard earlier confirmations and request new ones for these trees and writers."""
        self._confirmations = {}
        by_node: dict[NodeId, list[tuple[int, int, tuple[Actor, ...]]]] = {}
        for (partition, n), writers in names.items():
            for node in self.of((partition, n)):
                by_node.setdefault(node, []).append((partition, n, tuple(writers)))
        return [
            Send(
                node,
                GcSafetyRequest(
                    GC_SAFETY_REQUEST, round, self._rings.epoch, tuple(places[first:end])
                ),
            )
            for node, places in sorted(by_node.items())
            if node in up
            for first, end in _chunk_bounds(len(places))
        ]

    def on_request(self, source: NodeId, message: GcSafetyRequest) -> list[Send]:
        """Confirm the requested partitions for which this node has nothing to hand off."""
        clear: list[tuple[int, int, dict[Actor, int]]] = []
        if message.epoch == self._rings.epoch:
            for partition, n, writers in message.places:
                name = PartitionId(partition), n
                owners = self._owners(name)
                if owners and self._may_confirm(name) and not self._has_unowned_data(name, owners):
                    own = {} if self._me.node in owners else self._issued_dots(name, writers)
                    clear.append((*name, own))
        return [Send(source, GcSafetyResponse(GC_SAFETY_RESPONSE, message.id, tuple(clear)))]

    def on_response(self, source: NodeId, message: GcSafetyResponse) -> None:
        for partition, n, dots in message.places:
            name = PartitionId(partition), n
            if source in self.of(name):
                self._confirmations.setdefault(name, {})[source] = dots

    def cleared(self) -> dict[TreeName, SeenVector]:
        """Return the trees that all members, this one too, confirmed, with non-owners' dots."""
        return {
            name: {actor: at for dots in confirmations.values() for actor, at in dots.items()}
            for name, confirmations in self._confirmations.items()
            if set(confirmations) == set(self.of(name)) and not self._has_hints(name)
        }

    def gone(self, writers: Iterable[Actor]) -> dict[Actor, int]:
        """Return a vector that covers all dots of those writers that are no longer members."""
        members = set(self._rings.members)
        return {writer: ALL_DOTS for writer in writers if node_of(writer) not in members}

    def _owners(self, name: TreeName) -> tuple[NodeId, ...]:
        """Return the owners, or () for an unknown partition or N."""
        partition, n = name
        known = 0 <= partition < self._rings.ring.partitions and n in self._trees.copies.values()
        return self._rings.owners(partition, n) if known else ()

    def _may_confirm(self, name: TreeName) -> bool:
        """A ring change moves copies only to the members of the tree's own regions."""
        rings = self._rings
        if rings.target is None:
            return True
        return self._me.node not in (*rings.owners(*name), *rings.non_owners(*name))

    def _has_hints(self, name: TreeName) -> bool:
        return self._hints.needs_readdressing() or self._hints.has_hints_for(name[0])

    def _has_unowned_data(self, name: TreeName, owners: tuple[NodeId, ...]) -> bool:
        """Return whether this node has hints or unowned records, including corrupt ones."""
        if self._has_hints(name):
            return True
        if self._me.node in owners:
            return False
        partition, n = name
        for table, copies in self._trees.copies.items():
            if copies == n:
                first, until = table_bounds(partition, table)
                if self._trees.scan(first, until, 1):
                    return True
                if any(first < key < until for key in self._trees.damaged_keys):
                    return True
        return False

    def _issued_dots(self, name: TreeName, writers: Iterable[Actor]) -> dict[Actor, int]:
        """Cover this incarnation's issued dots and all dots of its predecessors."""
        former = {writer: ALL_DOTS for writer in writers if node_of(writer) == self._me.node}
        return {**former, self._me.actor: self._me.issued(name[0])}


def list_vacated_members(rings: Rings, table: TableConfig) -> tuple[NodeId, ...]:
    """Return the members of the regions that a table has left. They may not be sent its keys."""
    slots = list_vacated_slots(table)
    return rings.members_in(slots) if slots else ()


def build_tree_request(id: int, epoch: int, name: TreeName) -> GcSafetyRequest:
    """Return a request for one tree. Its response has places only if the member has no copies."""
    return GcSafetyRequest(GC_SAFETY_REQUEST, id, epoch, ((*name, ()),))


def node_of(writer: Actor) -> str:
    """Return the node name of an actor."""
    return writer.partition("/")[0]


def _chunk_bounds(length: int) -> list[tuple[int, int]]:
    step = PLACES_AT_ONCE_MAX
    return [(first, first + step) for first in range(0, length, step)]
