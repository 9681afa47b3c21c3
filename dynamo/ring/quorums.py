"""Which replicas make a quorum of a partition (design/membership.md#ring-changes).

    old   n1 n2 n3          with R or W = 2:   n1 n3       is a quorum
    new   n1    n3 n4                          n1 n2 n4    is one too; n1 n2 is not

Invariant: while a partition moves, a quorum contains a quorum of the old owners and one of the new.
It therefore overlaps whatever either of those overlaps.
"""

from collections.abc import Collection
from typing import Final, TypeAlias

from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId

Side: TypeAlias = tuple[tuple[NodeId, ...], int]
"""A partition's owners in one ring, and how many of them must respond."""


def count_needed(table: TableConfig, size: int) -> int:
    """Return how many owners in each ring make an R or W of `size`, also while N changes."""
    return size + table.extra


class OwnerQuorum:
    """The responses that a request needs. Immutable."""

    __slots__ = ("needed", "sides")

    def __init__(self, needed: int, sides: tuple[Side, ...] = ()) -> None:
        """`sides` lists the old ring first. Without sides, any `needed` responses suffice."""
        self.needed: Final = needed
        self.sides: Final = sides

    @property
    def hedge_width(self) -> int:
        """How many replicas it may take to replace a slow one: one in each ring."""
        return len(self.sides) or 1

    def is_any(self, count: int) -> bool:
        """Return whether any `count` owners are a quorum, so that a fast path may just count."""
        return not self.sides and count >= self.needed

    def with_fallbacks(self, fallbacks: tuple[NodeId, ...]) -> OwnerQuorum:
        """Return the quorum of a sloppy read, in which a fallback's hint counts in each ring."""
        return OwnerQuorum(self.needed, tuple([(at + fallbacks, size) for at, size in self.sides]))

    def count_missing(self, nodes: Collection[NodeId]) -> int:
        """Return the largest shortfall of these distinct nodes in any ring; 0 for a quorum."""
        missing = 0 if self.sides else self.needed - len(nodes)
        for owners, needed in self.sides:
            missing = max(missing, needed - len([node for node in owners if node in nodes]))
        return max(missing, 0)

    def is_met(self, nodes: Collection[NodeId]) -> bool:
        """Return whether these distinct nodes are a quorum."""
        return self.count_missing(nodes) == 0

    def choose(self, counted: list[NodeId], candidates: list[NodeId]) -> list[NodeId] | None:
        """Return the earliest candidates that make `counted` a quorum, or None if they cannot.

        The quorum needs every one of the chosen.
        """
        if not self.is_met(counted + candidates):
            return None
        if not self.sides:
            return candidates[: self.count_missing(counted)]
        chosen = candidates.copy()
        for spare in reversed(candidates):
            if self.is_met(counted + [node for node in chosen if node != spare]):
                chosen.remove(spare)
        return chosen
