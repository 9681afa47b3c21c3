"""Counts the copies of a write to a partition that is moving.

    old   n1   n2   n3 ✗            n1 and n2 are W = 2 of the old owners
    new   n1   n4 ✗ n3 ✗            n2 also stores a hint for n4, which makes 2 of the new

Invariant: in each ring, an acknowledged write fills W slots (`fallbacks`) on W different nodes. At
least one is a member of that ring, because the change may end or be cancelled without the others.

If no fallback is left, a node whose copy counts in only one ring stores an extra hint for an absent
owner of the other. Any W such nodes can therefore complete a sloppy write.

See design/membership.md#availability-during-a-change.
"""

from collections.abc import Collection

from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes, node_of
from dynamo.ring.quorums import OwnerQuorum


class JointWrite:
    """The durable copies of one write, by ring."""

    __slots__ = ("_filled", "_holders", "_outsiders", "extra_hints", "quorum")

    def __init__(self, quorum: OwnerQuorum, outsiders: tuple[tuple[NodeId, ...], ...]) -> None:
        """`outsiders`: see `Rings.outsiders`."""
        self.quorum, self._outsiders = quorum, outsiders
        self._filled: list[dict[NodeId, NodeId]] = [{} for _ in quorum.sides]
        """For each ring: the member that fills each owner's slot."""
        self._holders: list[NodeId] = []
        """The members that have a copy and have not refused an extra hint."""
        self.extra_hints: dict[int, tuple[NodeId, NodeId]] = {}
        """The unanswered hints by request id: the member asked, and the absent owner."""

    def add_copy(self, member: NodeId, owner: NodeId) -> None:
        """Count a member's durable copy: its own record, or a hint for `owner`."""
        if member not in self._holders:
            self._holders.append(member)
        for side, filled in enumerate(self._filled):
            is_open = owner in self.quorum.sides[side][0] and owner not in filled
            if is_open and self._may_count(side, member, list(filled.values())):
                filled[owner] = member

    def finish_extra_hint(self, id: int, *, is_stored: bool) -> None:
        """Count an extra hint, or else send that member no more."""
        member, owner = self.extra_hints.pop(id)
        if is_stored:
            self.add_copy(member, owner)
        elif member in self._holders:
            self._holders.remove(member)

    def count_missing(self) -> int:
        """Return the largest shortfall in any ring; 0 if the write may be acknowledged."""
        sides = zip(self.quorum.sides, self._filled, strict=True)
        return max([max(needed - len(filled), 0) for (_, needed), filled in sides])

    def count_needed(self, present: list[NodeId], *, is_sloppy: bool) -> int:
        """Return how many members the write needs, if only these owners are reachable."""
        if is_sloppy:
            return len(present) + self.quorum.needed - count_nodes(present)
        return len(present) + self.quorum.count_missing(present)

    def can_complete_with(self, owners: list[NodeId]) -> bool:
        """Return whether a strict write has its quorum once these owners acknowledge it too."""
        return self.quorum.is_met(
            {*owners, *[owner for filled in self._filled for owner in filled]}
        )

    def plan_extra_hints(
        self, up: Collection[NodeId], irreplaceable: Collection[NodeId]
    ) -> list[tuple[NodeId, NodeId]]:
        """Return the (member, owner) pairs that complete every ring; none if there are too few.

        Owners of only one ring are replaced first: no change ends while a new owner is down, so a
        leaving node's hint for it delays nothing.
        """
        sides, pairs = self.quorum.sides, list[tuple[NodeId, NodeId]]()
        staying = set(sides[0][0]).intersection(sides[-1][0])
        for side, (owners, needed) in enumerate(sides):
            filled, free = self._filled[side], list[NodeId]()
            for member in self._holders:
                if member in up and self._may_count(side, member, [*filled.values(), *free]):
                    free.append(member)
            absent = [at for at in owners if at not in filled and at not in irreplaceable]
            absent.sort(key=staying.__contains__)
            missing = needed - len(filled)
            if missing > min(len(free), len(absent)):
                return []
            pairs += [(free[at], absent[at]) for at in range(missing)]
        return pairs

    def _may_count(self, side: int, member: NodeId, counted: list[NodeId]) -> bool:
        """Return whether a member's copy counts in a ring beside the `counted` ones."""
        if node_of(member) in [node_of(at) for at in counted]:
            return False
        outside = [at for at in (*counted, member) if at in self._outsiders[side]]
        return len(outside) < self.quorum.sides[side][1]
