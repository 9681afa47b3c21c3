"""Fallback nodes for the owners that a write cannot reach (sloppy quorum, Dynamo paper 4.6).

    owners      n1 (local)   n2 ✗     n3         n2 is down, full or silent
    fallbacks   n4 ✗         n5       n6         the first live one stores a hint for n2

Invariant: a write has one slot per owner, and a slot counts once whether the owner or its fallback
acknowledges, so W acknowledgements are still W copies after handoff. A node fills at most one slot.
"""

from collections.abc import Set as AbstractSet

from dynamo.model.types import NodeId


class Fallbacks:
    """The fallback assignments of one write, created only when an owner fails."""

    __slots__ = ("_checked", "_order", "absent", "owner_of")

    def __init__(self, order: tuple[NodeId, ...]) -> None:
        """`order`: the partition's fallback nodes in preference order."""
        self._order = order
        self.absent: list[NodeId] = []
        """Owners that still need a fallback."""
        self.owner_of: dict[NodeId, NodeId] = {}
        """Maps each fallback in use to the owner it replaces."""
        self._checked = False
        """Whether `lagging` has been called."""

    def slot(self, node: NodeId) -> NodeId:
        """Return the owner whose slot `node` fills."""
        return self.owner_of.get(node, node)

    def next(self, up: AbstractSet[NodeId], silent: AbstractSet[NodeId]) -> NodeId | None:
        """Return the best unused live fallback, taking silent ones last."""
        left = [node for node in self._order if node in up and node not in self.owner_of]
        return next((node for node in left if node not in silent), left[0] if left else None)

    def left(self, up: AbstractSet[NodeId]) -> int:
        """Return the number of unused live fallbacks."""
        return sum(node in up and node not in self.owner_of for node in self._order)

    def in_slot(self, owner: NodeId, pending: list[NodeId]) -> list[NodeId]:
        """Return the pending nodes in an owner's slot."""
        return [node for node in pending if self.slot(node) == owner]

    def possible(self, pending: list[NodeId], up: AbstractSet[NodeId]) -> int:
        """Return the number of slots that may still be acknowledged."""
        slots = {self.slot(node) for node in pending}
        absent = [owner for owner in self.absent if owner not in slots]
        return len(slots) + min(len(absent), self.left(up))

    def lagging(self, pending: list[NodeId], silent: AbstractSet[NodeId]) -> list[NodeId]:
        """Return the owners whose slots need another node: on the first call those without a
        fallback, afterwards those whose pending nodes are all silent."""
        first = not self._checked
        self._checked = True
        lagging = []
        for owner in dict.fromkeys(self.slot(node) for node in pending):
            waited_for = self.in_slot(owner, pending)
            if waited_for == [owner] if first else all(node in silent for node in waited_for):
                lagging.append(owner)
        return lagging
