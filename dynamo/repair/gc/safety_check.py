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
from dynamo.model.types import Actor, NodeId, PartitionId, TableId
from dynamo.repair.anti_entropy.trees import MerkleStore, TreeName
from dynamo.repair.gc.stable_vectors import ALL_DOTS, SeenVector
from dynamo.repair.handoff.hints import HintStore
from dynamo.repair.state import Writer
from dynamo.ring.joint import Rings
from dynamo.ring.unowned import RangeSearch

STEP_SEEKS = 512
"""Store seeks after which the rest of a request waits for another step. Raising it: longer event
loop pauses; lowering it: more responses."""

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
        self._placed: dict[int, list[TableId]] = {}
        """By placement, its tables in ascending order."""
        self._confirmations: dict[TreeName, Confirmations] = {}
        self._unanswered: dict[NodeId, list[GcSafetyRequest]] = {}
        """By member, the unanswered parts of the requests in its latest round."""
        self._seeks, self._step_ms = 0, 0.0
        """The store seeks made in the current step, and the time that identifies the step."""
        self.tables_changed()

    def tables_changed(self) -> None:
        """Find the values of N for which hints can exist, and who may have them."""
        self._sloppy = {table.placement for table in self._tables.values() if table.sloppy}
        slots: dict[int, set[int]] = {}
        self._placed = {}
        for id, n in sorted(self._trees.copies.items()):
            self._placed.setdefault(n, []).append(id)
        for table in self._tables.values():
            slots.setdefault(table.placement, set()).update(list_holding_slots(table))
        self._members = {
            n: [node for node in self._rings.members_in(held) if node != self._me.node]
            for n, held in slots.items()
        }

    def of(self, name: TreeName) -> list[NodeId]:
        """Return the members that must confirm; none if no hint or former owner can exist."""
        rings = self._rings
        if rings.never_changed and not (name[1] in self._sloppy and rings.fallbacks(*name)):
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

    def on_request(self, source: NodeId, message: GcSafetyRequest, now_ms: float) -> list[Send]:
        """Confirm the requested partitions for which this node has nothing to hand off.

        The first place is answered at once. Others may be left to `continue_answers`.
        """
        if now_ms != self._step_ms:
            self._seeks, self._step_ms = 0, now_ms
        clear: list[tuple[int, int, dict[Actor, int]]] = []
        places = message.places if message.epoch == self._rings.epoch else ()
        for index, (partition, n, writers) in enumerate(places):
            if index and self._seeks >= STEP_SEEKS:
                self._defer(source, message._replace(places=places[index:]))
                break
            name = PartitionId(partition), n
            owners = self._owners(name)
            self._seeks += 1 + len(self._hints.kept())
            if owners and self._may_confirm(name) and not self._has_unowned_data(name, owners):
                own = {} if self._me.node in owners else self._issued_dots(name, writers)
                clear.append((*name, own))
        return [Send(source, GcSafetyResponse(GC_SAFETY_RESPONSE, message.id, tuple(clear)))]

    def has_unanswered(self) -> bool:
        return bool(self._unanswered)

    def continue_answers(self, now_ms: float) -> list[Send]:
        """Answer more of one request, which is as safe as if that part had arrived late."""
        source = next(iter(self._unanswered))
        first, *others = self._unanswered.pop(source)
        if others:
            self._unanswered[source] = others
        return self.on_request(source, first, now_ms)

    def _defer(self, source: NodeId, request: GcSafetyRequest) -> None:
        """Queue a request and drop earlier rounds. The bound fits a round that names every tree."""
        waiting = [each for each in self._unanswered.get(source, []) if each.id == request.id]
        trees = self._rings.ring.partitions * len(self._placed)
        if len(waiting) <= trees // PLACES_AT_ONCE_MAX:
            self._unanswered[source] = [*waiting, request]

    def on_response(self, source: NodeId, message: GcSafetyResponse) -> None:
        for partition, n, dots in message.places:
            name = PartitionId(partition), n
            if source in self.of(name):
                self._confirmations.setdefault(name, {})[source] = dots

    def cleared(self, names: Iterable[TreeName] | None = None) -> dict[TreeName, SeenVector]:
        """Return the trees that all members, this one too, confirmed, with non-owners' dots.

        With `names`, only those are examined.
        """
        found: dict[TreeName, SeenVector] = {}
        for name in self._confirmations if names is None else names:
            confirmed = self._confirmations.get(name, {})
            asked = self.of(name) if confirmed else []
            is_complete = len(confirmed) == len(asked) > 0 and all(at in confirmed for at in asked)
            if is_complete and not self._has_hints(name):
                found[name] = {
                    actor: at for dots in confirmed.values() for actor, at in dots.items()
                }
        return found

    def gone(self, writers: Iterable[Actor]) -> dict[Actor, int]:
        """Return a vector that covers all dots of those writers that are no longer members."""
        members = set(self._rings.members)
        return {writer: ALL_DOTS for writer in writers if node_of(writer) not in members}

    def _owners(self, name: TreeName) -> tuple[NodeId, ...]:
        """Return the owners, or () for an unknown partition or N."""
        partition, n = name
        known = 0 <= partition < self._rings.ring.partitions and n in self._placed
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
        tables = self._placed[n]
        search = RangeSearch(self._trees, range(partition, partition + 1), lambda _: tables)
        while search.count_partitions_left():
            self._seeks += 1
            if search.seek():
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
