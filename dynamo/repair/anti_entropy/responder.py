"""The responder's side of anti-entropy: serves hashes, keys and records.

Each request is self-contained and costs at most one page of work. The only session state is which
peer is being served.
"""

from collections.abc import Set as AbstractSet

from dynamo.merkle.tree import ROOT, is_leaf
from dynamo.messages.anti_entropy import (
    LIST_ITEMS_RESPONSE,
    NODES_DIFFER,
    TREE_SKETCH,
    Children,
    CompareNodes,
    ListItems,
    ListItemsResponse,
    NodesDiffer,
    ReadItems,
    ReadSketch,
    TreeSketch,
)
from dynamo.messages.kv import REPLICA_PAGE, ReplicaPage
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.state import RepairState

SERVING_MS = 2000.0
"""Idle time after which a peer's session expires."""
READ_BYTES_MAX = 1 << 20
"""Bytes per response, exceeded by at most one record."""


class AntiEntropyResponder:
    """Serves one co-owner at a time and answers others with `busy`."""

    def __init__(self, state: RepairState, ready: AbstractSet[PartitionId]) -> None:
        """Only `ready` partitions are compared, which excludes rebuilding ones."""
        self._trees, self._in_sync, self._stable, _ = state
        self._ready = ready
        self._peer: NodeId | None = None
        self._until_ms = 0.0
        self.began_ms = 0.0
        """When the current session began."""

    def current_peer(self, now_ms: float) -> NodeId | None:
        return self._peer if now_ms < self._until_ms else None

    def free_ms(self) -> float:
        """Return when the session expires unless it is renewed."""
        return self._until_ms

    def release(self, peer: NodeId) -> None:
        if self._peer == peer:
            self._peer, self._until_ms = None, 0.0

    def compare(self, peer: NodeId, request: CompareNodes, now_ms: float) -> NodesDiffer:
        """Return the tree nodes whose local hashes differ."""
        if self.current_peer(now_ms) not in (None, peer):
            return NodesDiffer(NODES_DIFFER, request.id, True, ())
        if self.current_peer(now_ms) is None:
            self.began_ms = now_ms
        self._reserve(peer, now_ms)
        roots = [(partition, n) for partition, n, node, _ in request.nodes if node == ROOT]
        floors = self._stable.floors(roots)
        floors_differ = {floor[:2] for floor in set(floors) ^ set(request.floors)}
        self._stable.learn(request.floors)
        unequal: list[Children] = []
        for partition, n, node, hash in request.nodes:
            name = partition, n
            tree = self._trees.tree(name) if partition in self._ready else None
            if tree is None or (node == ROOT and self._is_paused(name, hash)):
                if node == ROOT:
                    unequal.append((partition, n, ROOT, b""))
            elif tree.hash(node) != hash:
                children = b"" if is_leaf(node) else tree.children(node)
                unequal.append((partition, n, node, children))
            elif node == ROOT and name in floors_differ:
                unequal.append((partition, n, ROOT, b""))
            elif node == ROOT:
                self._in_sync.record_equal_roots(peer, name, now_ms)
        return NodesDiffer(NODES_DIFFER, request.id, False, tuple(unequal), floors)

    def read_sketch(self, peer: NodeId, request: ReadSketch, now_ms: float) -> TreeSketch:
        """Return a tree's leaves and sketch. A sketch reveals keys, so only a co-owner gets it."""
        self._renew(peer, now_ms)
        name = request.partition, request.n
        is_shared = name[0] in self._ready and self._in_sync.is_shared(peer, name)
        if not is_shared or (tree := self._trees.tree(name)) is None:
            return TreeSketch(TREE_SKETCH, request.id, b"", ())
        return TreeSketch(TREE_SKETCH, request.id, tree.pack_leaves(), tree.sketch.dump())

    def list_items(self, peer: NodeId, request: ListItems, now_ms: float) -> ListItemsResponse:
        """Return the keys and hashes under the requested leaves."""
        self._renew(peer, now_ms)
        packed = request.leaves
        pairs = range(0, len(packed), 2)
        leaves = frozenset(int.from_bytes(packed[at : at + 2], "big") for at in pairs)
        name = request.partition, request.n
        if request.upto:
            items, upto = self._trees.list_items(name, leaves, request.after, request.upto)
        else:
            items, upto = self._trees.list_recent_items(name, leaves), request.upto
        taken = dict(self._stable.durable(name)) if name in self._trees.names() else {}
        return ListItemsResponse(LIST_ITEMS_RESPONSE, request.id, tuple(items), upto, taken)

    def read_items(self, peer: NodeId, request: ReadItems, now_ms: float) -> ReplicaPage:
        """Return the requested records, omitting missing and corrupt ones."""
        self._renew(peer, now_ms)
        size = 0
        items: list[tuple[ItemKey, bytes]] = []
        for key in request.keys:
            if size >= READ_BYTES_MAX:
                return ReplicaPage(REPLICA_PAGE, request.id, tuple(items), False, True)
            if (record := self._trees.held(key)) is not None:
                size += len(record)
                items.append((key, record))
        return ReplicaPage(REPLICA_PAGE, request.id, tuple(items), True, True)

    def _is_paused(self, name: TreeName, root: int) -> bool:
        """Return whether the peer has records for a tree that must not grow now."""
        tree = self._trees.tree(name) if name in self._trees.list_paused() else None
        return tree is not None and tree.hash(ROOT) != root

    def _reserve(self, peer: NodeId, now_ms: float) -> None:
        self._peer, self._until_ms = peer, now_ms + SERVING_MS

    def _renew(self, peer: NodeId, now_ms: float) -> None:
        if self.current_peer(now_ms) == peer:
            self._reserve(peer, now_ms)
