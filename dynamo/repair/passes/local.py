"""Passes over records within a region, where CPU time is scarcer than round trips.

Such a pass has one request in flight, and decodes no record to save bytes.

See design/repair.md#anti-entropy.
"""

from collections.abc import Set as AbstractSet

from dynamo.exchanges import Steps
from dynamo.merkle.tree import FIRST_LEAF, HashTree, leaf_of
from dynamo.model.types import ItemKey, NodeId
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.passes.pages import ITEM, has_more_children, pack_leaves, unpack_leaves
from dynamo.repair.passes.puller import SLICE_NODES, PassHost, Puller


class LocalPuller(Puller):
    response_timeout_ms = 5000.0
    pauses_between_levels = False
    tasks_max = 1
    trees_at_once = 16
    nodes_at_once = SLICE_NODES

    def __init__(
        self,
        host: PassHost,
        peer: NodeId,
        began_ms: float,
        in_flight_ms: float,
        required: AbstractSet[TreeName],
    ) -> None:
        """`required` are the trees whose match was requested."""
        super().__init__(host, peer, began_ms, in_flight_ms)
        self._required = required
        self.unproven: set[TreeName] = set()
        """Trees that are repaired without proof of the invariant. They do not count as matched."""

    def _descend(self, names: list[TreeName]) -> Steps[None]:
        yield from super()._descend([name for name in names if not self._fail_if_paused(name)])

    def _tries_recent_first(self, tree: HashTree) -> bool:
        return tree.is_dense()

    def _may_have_converged(self, fetched_before: int) -> bool:
        """A peer that is the one behind repairs itself meanwhile."""
        return True

    def _pack_item(self, key: ItemKey, record: bytes) -> bytes:
        return ITEM.pack(leaf_of(key), self._trees.hash_item(key, record), 0)

    def _select(self, name: TreeName, tree: HashTree, node: int, children: bytes) -> list[int]:
        """Items under a child that is empty at the peer are a difference, with nothing to pull."""
        if name not in self.unequal and has_more_children(tree, node, children):
            self.unequal[name] = b""
        return super()._select(name, tree, node, children)

    def _pull_by_sketch(self, name: TreeName, tree: HashTree, leaves: bytes) -> Steps[bytes]:
        """Unless a match is required, do not scan for a located key that keeps changing."""
        before = {leaf: tree.hash(FIRST_LEAF + leaf) for leaf in unpack_leaves(leaves)}
        located = yield from self._locate(name)
        if located is None:
            return leaves
        leaves = yield from self._pull_located(name, leaves, located)
        leaves = yield from self._compare_leaves(name, leaves, {})  # the peer may have pulled too
        left = unpack_leaves(leaves)
        hot = {leaf for leaf in left if tree.hash(FIRST_LEAF + leaf) != before[leaf]}
        if not hot or name in self._required:
            return leaves
        self.unproven.add(name)
        self.vectors.pop(name, None)  # this node may lack something that the peer's vector covers
        return pack_leaves(left - hot)
