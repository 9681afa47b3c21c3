"""The responder's side of a pass. It keeps no state, and a request costs at most one page of work.

Invariant: a node gets hashes and records only of the trees that it owns in the same epoch.
"""

from collections.abc import Callable, Collection, Iterable
from collections.abc import Set as AbstractSet
from math import inf

from dynamo.errors import CorruptData
from dynamo.merkle.tree import ROOT, HashTree, is_leaf, leaf_of
from dynamo.messages.anti_entropy import TREE_SKETCH, ReadSketch, TreeSketch
from dynamo.messages.passes import (
    CHILDREN,
    PASS_DIFFERS,
    PULLED_ITEMS,
    SUMMARIES,
    UNAVAILABLE,
    VECTORS,
    ComparePass,
    FetchItems,
    Losses,
    PassDiffers,
    PulledItems,
    PullItems,
)
from dynamo.model.hlc import stamp_ms
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.restamping import newest_stamp
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.passes.pages import (
    ITEM,
    hash_node,
    list_rows,
    pack_children,
    strip_payloads,
    summarize,
    unpack_leaves,
)
from dynamo.repair.state import PassState

PAGE_BYTES_MAX = 64 << 10
"""Bytes per response, exceeded by at most one record. Raising it speeds up a catch-up, and delays
the other messages on a slow link."""
LOCAL_PAGE_BYTES_MAX = 1 << 20
"""The same within a region. The second half of a listing has headers, so that large values are not
scanned again for each response."""
SAVING_BYTES_MIN = 128
"""A record with fewer bytes of payload is always sent whole."""
RECENT_MS = 2000
"""A write younger than this may be on its way to the other region."""


class PassResponder:
    def __init__(self, state: PassState, ready: AbstractSet[PartitionId]) -> None:
        self._state, self._ready = state, ready
        self._trees, self._in_sync, self._stable = state.trees, state.in_sync, state.stable_vectors
        self.local: Collection[NodeId] = ()
        """Peers that get whole records, and whose equal roots count as a match here too."""
        self.on_all_equal: Callable[[NodeId], None]

    def compare(self, peer: NodeId, request: ComparePass, now_ms: float) -> PassDiffers:
        """Return the tree nodes whose local hashes differ."""
        if request.wanted == SUMMARIES:
            return self._compare_summaries(peer, request, now_ms)
        names = {(partition, n): None for partition, n, _, _ in request.nodes}
        trees = {name: tree for name in names if (tree := self._find_tree(peer, name)) is not None}
        unequal: list[tuple[PartitionId, int, int, bytes]] = []
        for partition, n, node, hash in request.nodes:
            tree = trees.get((partition, n))
            if tree is not None and hash_node(self._state, (partition, n), tree, node) != hash:
                has_children = request.wanted == CHILDREN and not is_leaf(node)
                unequal.append(
                    (partition, n, node, pack_children(tree, node) if has_children else b"")
                )
            elif tree is not None and node == ROOT and peer in self.local:
                self._in_sync.record_equal_roots(peer, (partition, n), now_ms)
            elif tree is not None and node == ROOT:
                self._in_sync.differences.record_equal(peer, (partition, n))
        floors = self._stable.floors([each[:2] for each in unequal if each[2] == ROOT])
        asked = trees if request.wanted == VECTORS else {}
        vectors = tuple((*name, dict(self._stable.taken(name))) for name in asked)
        losses = self._count_losses(peer, names)
        return PassDiffers(PASS_DIFFERS, request.id, losses, tuple(unequal), floors, vectors)

    def pull(self, peer: NodeId, request: PullItems, wall_ms: int) -> PulledItems:
        """Return the items that the peer does not hold; only headers if it may not need them."""
        name = request.partition, request.placement
        rows: list[tuple[ItemKey, bytes]] = []
        end = request.upto
        if self._find_tree(peer, name) is not None:
            if request.upto:
                rows, end = list_rows(self._trees, name, request.leaves, request.after, end)
            else:
                rows = self._trees.read_recent_rows(name, unpack_leaves(request.leaves))
        mine = [(leaf_of(key), self._trees.hash_item(key, record)) for key, record in rows]
        held = {(leaf, hash): at_s for leaf, hash, at_s in ITEM.iter_unpack(request.held)}
        theirs_ms: dict[int, int] = {}  # by leaf, the last write of a version that is not here
        for item in held.keys() - mine:
            theirs_ms[item[0]] = max(theirs_ms.get(item[0], -1), 1000 * held[item] + 999)
        items: list[tuple[ItemKey, bytes]] = []
        headers: list[tuple[ItemKey, bytes]] = []
        size, size_max = 0, self._limit_bytes(peer)
        for (key, record), item in zip(rows, mine, strict=True):
            if item in held:
                continue
            header = None
            if request.only_headers or (peer in self.local and 2 * size >= size_max):
                header = self._abridge(record, inf, inf)
            elif peer not in self.local:
                header = self._abridge(record, theirs_ms.get(item[0], -1), wall_ms - RECENT_MS)
            (headers if header else items).append((key, header or record))
            size += len(key) + len(header or record)
            if size >= size_max:
                end = key
                break
        losses = self._count_losses(peer, [name])
        return PulledItems(PULLED_ITEMS, request.id, losses, tuple(items), tuple(headers), end)

    def fetch(self, peer: NodeId, request: FetchItems) -> PulledItems:
        """Return the requested records. One that is missing has been garbage-collected."""
        name = request.partition, request.placement
        keys = () if self._find_tree(peer, name) is None else request.keys
        items: list[tuple[ItemKey, bytes]] = []
        size, size_max, end = 0, self._limit_bytes(peer), request.keys[-1]
        for key in keys:
            try:
                record = self._trees.get(key) if self._trees.covers(name, key) else None
            except CorruptData:  # counted among the losses
                continue
            if record is not None:
                items.append((key, record))
                size += len(key) + len(record)
            if size >= size_max:
                end = key
                break
        losses = self._count_losses(peer, [name])
        return PulledItems(PULLED_ITEMS, request.id, losses, tuple(items), (), end)

    def read_sketch(self, peer: NodeId, request: ReadSketch) -> TreeSketch:
        """Return a tree's leaves and sketch. A sketch reveals keys, so only a co-owner gets it."""
        if (tree := self._find_tree(peer, (request.partition, request.n))) is None:
            return TreeSketch(TREE_SKETCH, request.id, b"", ())
        return TreeSketch(TREE_SKETCH, request.id, tree.pack_leaves(), tree.sketch.dump())

    def _limit_bytes(self, peer: NodeId) -> int:
        return LOCAL_PAGE_BYTES_MAX if peer in self.local else PAGE_BYTES_MAX

    def _abridge(self, record: bytes, after_ms: float, before_ms: float) -> bytes | None:
        return _build_header(record, after_ms, before_ms)

    def _compare_summaries(self, peer: NodeId, request: ComparePass, now_ms: float) -> PassDiffers:
        shared: dict[int, list[TreeName]] = {}
        for name in self._in_sync.names(peer):
            if name[0] in self._ready:
                shared.setdefault(name[1], []).append(name)
        unequal = tuple(
            (partition, n, node, b"")
            for partition, n, node, hash in request.nodes
            if n not in shared or summarize(self._state, shared.pop(n)) != hash
        )
        names = self._in_sync.names(peer) if peer in self.local and not unequal else []
        if names and {name[1] for name in names} <= {node[1] for node in request.nodes}:
            for name in names:
                self._in_sync.record_equal_roots(peer, name, now_ms)
            self.on_all_equal(peer)
        return PassDiffers(PASS_DIFFERS, request.id, {}, unequal, (), ())

    def _find_tree(self, peer: NodeId, name: TreeName) -> HashTree | None:
        is_shared = name[0] in self._ready and self._in_sync.is_shared(peer, name)
        return self._trees.tree(name) if is_shared else None

    def _count_losses(self, peer: NodeId, names: Iterable[TreeName]) -> Losses:
        losses: Losses = {}
        for name in names:
            if self._find_tree(peer, name) is None:
                losses[name[0]] = UNAVAILABLE
            elif count := self._stable.losses_in(name[0]):
                losses.setdefault(name[0], count)
        return losses


def _build_header(data: bytes, after_ms: float, before_ms: float) -> bytes | None:
    """Return a record's header, or None if the record should be sent whole.

    That is if the header saves little, or the last write lies between these times: then the peer
    has probably no newer version, and the write is no longer in flight.
    """
    try:
        record = decode_record(data)
    except CorruptData:
        return None
    if after_ms < stamp_ms(newest_stamp(record)) < before_ms:
        return None
    header = encode_record(strip_payloads(record))
    return header if len(header) + SAVING_BYTES_MIN <= len(data) else None
