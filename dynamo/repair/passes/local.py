"""Passes over records within a region, where CPU time is scarcer than round trips.

Such a pass has one request in flight, and decodes no record to save bytes.

See design/repair.md#anti-entropy.
"""

from dynamo.exchanges import Steps
from dynamo.merkle.tree import FIRST_LEAF, HashTree, leaf_of
from dynamo.model.types import ItemKey
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.passes.pages import ITEM, has_more_children, pack_leaves, unpack_leaves
from dynamo.repair.passes.puller import SLICE_NODES, Puller


class LocalPuller(Puller):
    is_local, trees_at_once, response_timeout_ms = True, 16, 5000.0
    nodes_at_once = SLICE_NODES

    def _pack_item(self, key: ItemKey, record: bytes) -> bytes:
        return ITEM.pack(leaf_of(key), self._trees.hash_item(key, record), 0)

    def _select(self, name: TreeName, tree: HashTree, node: int, children: bytes) -> list[int]:
        if name not in self.ahead and has_more_children(tree, node, children):
            self.ahead.add(name)
        return super()._select(name, tree, node, children)

    def _pull_located(self, name: TreeName, tree: HashTree, leaves: bytes) -> Steps[bytes]:
        """Unless a match is required, do not scan for a located key that keeps changing."""
        before = {leaf: tree.hash(FIRST_LEAF + leaf) for leaf in unpack_leaves(leaves)}
        leaves = yield from super()._pull_located(name, tree, leaves)
        if name not in self._located:
            return leaves
        leaves = yield from self._compare_leaves(name, leaves, {})  # the peer may have pulled too
        left = unpack_leaves(leaves)
        hot = {leaf for leaf in left if tree.hash(FIRST_LEAF + leaf) != before[leaf]}
        if not hot or name in self.required:
            return leaves
        self.unproven.add(name)
        return pack_leaves(left - hot)
