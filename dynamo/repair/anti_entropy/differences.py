"""The trees whose hashes differed in their last comparison, for health checks.

A tree is *equal* if each of its leaves was equal at some time of a comparison, so writes in flight
rarely matter. A leaf that is written constantly may never be equal. One that keeps differing
although its local hash stays the same is not being repaired.

See design/security.md#safe-stops.
"""

from collections.abc import Callable, Iterable

from dynamo.merkle.tree import FIRST_LEAF, HashTree
from dynamo.model.types import NodeId
from dynamo.repair.anti_entropy.trees import TreeName

LEAVES_SAMPLED = 16
"""Differing leaves followed per tree and co-owner. Raising it finds an unrepaired one among more
hot ones, and costs memory while trees differ."""


class Differences:
    def __init__(self, on_equal: Callable[[TreeName], None]) -> None:
        self._trees: dict[tuple[NodeId, TreeName], tuple[float, dict[tuple[int, int], float]]] = {}
        """The time of the last comparison, and since when each (leaf, local hash) has differed."""
        self.disputed: set[tuple[NodeId, TreeName]] = set()
        """Trees in which the co-owner has a value that a pass does not copy (`missing_values`)."""
        self.on_equal = on_equal

    def record(
        self, peer: NodeId, name: TreeName, tree: HashTree, leaves: Iterable[int], now_ms: float
    ) -> None:
        """Record the leaves that a comparison never found equal."""
        _, before = self._trees.pop((peer, name), (0.0, {}))
        found = [(leaf, tree.hash(FIRST_LEAF + leaf)) for leaf in leaves]
        oldest = sorted((before.get(each, now_ms), each) for each in found)[:LEAVES_SAMPLED]
        if oldest:
            self._trees[peer, name] = now_ms, {each: since_ms for since_ms, each in oldest}

    def record_equal(self, peer: NodeId, name: TreeName) -> None:
        self._trees.pop((peer, name), None)
        self.disputed.discard((peer, name))
        self.on_equal(name)

    def measure_ms(self, peer: NodeId, name: TreeName) -> float | None:
        """Return for how long an unchanged leaf was seen to differ; None if none differed."""
        if (found := self._trees.get((peer, name))) is None:
            return None
        compared_ms, since_ms = found
        return compared_ms - min(since_ms.values())
