"""Anti-entropy beside releases before 0.6.0, which start two-way *sessions* instead of passes.

`SessionResponder` answers those. Releases before 0.5.0 answer no pass unless the cluster has
regions, so `SessionPuller` translates a pass into the messages of a session.
"""

from collections.abc import Set as AbstractSet

from dynamo.exchanges import Steps
from dynamo.merkle.tree import ROOT, HashTree, is_leaf
from dynamo.messages.anti_entropy import (
    COMPARE_NODES,
    LIST_ITEMS,
    LIST_ITEMS_RESPONSE,
    NODES_DIFFER,
    READ_ITEMS,
    Children,
    CompareNodes,
    ListItems,
    ListItemsResponse,
    NodesDiffer,
    ReadItems,
    TreeNode,
)
from dynamo.messages.events import Send
from dynamo.messages.kv import REPLICA_PAGE, ReplicaPage
from dynamo.messages.passes import (
    PASS_DIFFERS,
    PULLED_ITEMS,
    FetchItems,
    PassDiffers,
    PulledItems,
)
from dynamo.messages.registry import Message
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import DISK_FULL
from dynamo.repair.anti_entropy.trees import MerkleStore, TreeName
from dynamo.repair.gc.missing_values import decode_collected
from dynamo.repair.gc.stable_vectors import SeenVector
from dynamo.repair.passes.local import LocalPuller
from dynamo.repair.passes.pages import ITEM, unpack_leaves
from dynamo.repair.passes.puller import Rows
from dynamo.repair.state import RepairState

READ_BYTES_MAX = 1 << 20
"""Bytes per response, exceeded by at most one record."""
END_SESSION = CompareNodes(COMPARE_NODES, 0, ())
"""Releases the peer, which serves one session at a time."""


class SessionResponder:
    """It keeps no state, and a request costs at most one page of work."""

    def __init__(self, state: RepairState, ready: AbstractSet[PartitionId]) -> None:
        """Only `ready` partitions are compared, which excludes rebuilding ones."""
        self._trees, self._in_sync, self._stable, _ = state
        self._ready = ready

    def respond(
        self, peer: NodeId, request: CompareNodes | ListItems | ReadItems, now: Instant
    ) -> list[Send]:
        if isinstance(request, CompareNodes):
            return (
                [Send(peer, self._compare(peer, request, now.monotonic_ms))]
                if request.nodes
                else []
            )
        if isinstance(request, ReadItems):
            return [Send(peer, self._read_items(request))]
        if (request.partition, request.n) in self._trees.list_paused():
            return []  # The peer would push all that is not listed. Its session times out.
        return [Send(peer, self._list_items(request))]

    def _compare(self, peer: NodeId, request: CompareNodes, now_ms: float) -> NodesDiffer:
        """Return the tree nodes whose local hashes differ."""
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

    def _list_items(self, request: ListItems) -> ListItemsResponse:
        """Return the keys and hashes under the requested leaves."""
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

    def _read_items(self, request: ReadItems) -> ReplicaPage:
        """Return the requested records, omitting missing and corrupt ones."""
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


class SessionPuller(LocalPuller):
    """A session reports neither epochs nor lost records, so only equal roots count as a match."""

    def _compare_summaries(self, names: list[TreeName]) -> Steps[list[TreeName]]:
        self.unproven, self.required = set(names), set()
        yield from ()
        return names

    def _ask_differences(self, nodes: list[TreeNode], wanted: int) -> Steps[PassDiffers]:
        roots = [(partition, n) for partition, n, node, _ in nodes if node == ROOT]
        if roots:  # a session has the floors beside the hashes, not in them
            nodes = [(*each[:3], each[3] ^ self._stable.floor_of(each[:2])) for each in nodes]
        request = CompareNodes(*self._start(COMPARE_NODES), (*nodes,), self._stable.floors(roots))
        answer = yield from self.ask(self.peer, request, NodesDiffer)
        for name in set(roots).difference(each[:2] for each in answer.nodes):
            self._state.in_sync.record_equal_roots(self.peer, name, self.began_ms)
        return PassDiffers(PASS_DIFFERS, answer.id, {}, answer.nodes, answer.floors, ())

    def _needs_all_leaves(self, name: TreeName) -> bool:
        """Only the descent shows that the peer is rebuilding: it would list its items anyway."""
        return False

    def _select(self, name: TreeName, tree: HashTree, node: int, children: bytes) -> list[int]:
        """Include those that are empty at the peer, which may have collected their tombstones."""
        return tree.differing(node, children)

    def _pull_items(
        self, name: TreeName, leaves: bytes, after: ItemKey, upto: ItemKey, rows: Rows
    ) -> Steps[PulledItems]:
        packed = b"".join(leaf.to_bytes(2, "big") for leaf in sorted(unpack_leaves(leaves)))
        request = ListItems(*self._start(LIST_ITEMS), *name, packed, after, upto)
        listing = yield from self.ask(self.peer, request, ListItemsResponse)
        mine, theirs = {key: ITEM.unpack(item)[1] for key, item in rows}, dict(listing.items)
        self._host.metrics.keys_compared += len(mine.keys() | theirs.keys())
        for key in mine:
            if listing.taken and key <= min(upto, listing.upto) and key not in theirs:
                self._drop_if_collected(name, key, listing.taken)
        keys = [key for key in theirs if mine.get(key, 0) != theirs[key]]
        if self._trees.refusal() == DISK_FULL and not mine.keys() >= set(keys):
            self.failed.add(name)
            keys = [key for key in keys if key in mine]
        yield from self._fetch_keys(name, keys)
        return PulledItems(PULLED_ITEMS, listing.id, {}, (), (), listing.upto)

    def _ask_page(self, name: TreeName, request: Message) -> Steps[PulledItems]:
        assert isinstance(request, FetchItems), "a session lists keys before it reads records"
        read = ReadItems(READ_ITEMS, request.id, request.keys)
        page = yield from self.ask(self.peer, read, ReplicaPage)
        upto = page.items[-1][0] if page.items and not page.last else request.keys[-1]
        return PulledItems(PULLED_ITEMS, page.id, {}, page.items, (), upto)

    def _drop_if_collected(self, name: TreeName, key: ItemKey, seen: SeenVector) -> None:
        assert isinstance(self._trees, MerkleStore), "sessions compare only records"
        if (data := self._trees.held(key)) and (record := decode_collected(seen, data)):
            self._stable.record_removal(name, record)
            self._stable.behind.add(name)
            self._trees.delete(key, None)
            self._host.metrics.tombstones_removed += 1

    def _start(self, kind: int) -> tuple[int, int]:
        return self._host.build_header(kind, self.peer)[:2]
