"""The initiator's side of a pass with one co-owner (paper, section 4.7; design/repair.md#passes).

    survey      compares a summary of all shared trees, and then their roots
    _descend    compares the branches of the trees that differ, and then their leaves
    _pull_tree  sends the hashes of the local items under those leaves, and merges the records that
                come back. If only a record's header comes, it fetches the record if it is needed.

A write that is still in flight also makes hashes differ, so the pass pauses and compares again
before it pulls. In a large tree, it first pulls the recently written items, and then those whose
keys it can compute from the trees' sketches. That often saves the scan of the partition.

Invariant: when a tree is complete, this node has merged everything that the peer had in it when the
pass began. Each leaf was equal at some later time, apart from records already merged, or empty at
the peer, or its items were pulled. No two hashes need to match for that, so a pass ends under any
write load. A record that either node finds corrupt meanwhile leaves its partition incomplete.

The work is split into tasks, which run concurrently. Each is a task of `dynamo.exchanges`.

Recent writes are requested by a `PullItems` with an empty key range. A key that the response omits
may still exist, so no tombstone is dropped on this basis.
"""

from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from enum import Enum, auto
from math import inf
from typing import Protocol, TypeAlias

from dynamo.errors import CorruptData
from dynamo.exchanges import Ask, Pause, Steps
from dynamo.merkle.sketch import UNKNOWNS_MAX
from dynamo.merkle.tree import FANOUT, FIRST_LEAF, LEAVES, ROOT, HashTree, leaf_of
from dynamo.messages.anti_entropy import (
    KEYS_AT_ONCE_MAX,
    READ_SKETCH,
    ReadSketch,
    TreeNode,
    TreeSketch,
)
from dynamo.messages.events import Send
from dynamo.messages.floors import NODES_AT_ONCE_MAX
from dynamo.messages.passes import (
    CHILDREN,
    COMPARE_PASS,
    FETCH_ITEMS,
    HASHES,
    PULL_ITEMS,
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
from dynamo.messages.registry import Message
from dynamo.metrics import Metrics
from dynamo.model.hlc import stamp_ms
from dynamo.model.keys import partition_bounds
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.pacing import Job
from dynamo.ports import DISK_FULL, MEMORY_FULL, PREFETCH_RETRY_MS
from dynamo.records.codec import decode_record, has_valid_digest
from dynamo.records.record import EMPTY_RECORD, Record, adds_values, supersedes
from dynamo.records.restamping import newest_stamp
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.gc.stable_vectors import SeenVector
from dynamo.repair.passes.pages import (
    count_leaves,
    find_lacking_children,
    hash_node,
    list_rows,
    pack_item,
    pack_leaves,
    strip_payloads,
    summarize,
    unpack_leaves,
)
from dynamo.repair.passes.responder import RECENT_MS
from dynamo.repair.state import PassState

FEW_LEAVES = 64
"""Up to this many differing leaves may be in-flight writes and are compared again. Raising it costs
bytes before a large repair; lowering it causes needless scans under load."""
RECHECKS = 4
"""Leaves are compared up to this often while their differences shrink: under load a leaf often
differs twice by chance, and one leaf costs a scan of the partition's keys."""
WAIT_MS = 50.0
"""Delay while another pass pulls the same tree, or the memtable is full."""
SLICE_ROWS = 16
"""Records merged between two checks for the end of the step."""
SLICE_NODES = 32
"""Tree nodes whose children take a peer about one step to compare."""
TASKS_MAX = 16
"""Concurrent tasks of a pass. Raising it speeds up a catch-up, with more bytes in flight."""
ALL_LEAVES = pack_leaves(range(LEAVES))

Rows: TypeAlias = list[tuple[ItemKey, bytes]]
Node: TypeAlias = tuple[TreeName, int]
Leaves: TypeAlias = dict[TreeName, list[int]]
"""The numbers of the differing leaves, for each tree that has any."""


class _Need(Enum):
    """What a record of the peer means for this node."""

    KNOWN = auto()
    WANTED = auto()
    NO_ROOM = auto()


class PassFailed(Exception):
    """A request of a pass was declined, or has no response."""


class PassHost(Protocol):
    """What a pass needs of `Passes`."""

    state: PassState
    metrics: Metrics
    ready: AbstractSet[PartitionId]
    pulling: set[TreeName]
    """The trees that any pass of this node is pulling."""
    absorb: Callable[[ItemKey, bytes], bool]
    """Merges a pulled record, and returns whether it was new. For records: `Replica.repair`."""
    job: Job

    def wall_ms(self) -> int: ...

    def build_header(self, kind: int, peer: NodeId) -> tuple[int, int, int, bool]:
        """Return the first fields of a new request."""

    def may_pull(self, peer: NodeId, name: TreeName) -> bool:
        """Return whether another pull may start."""

    def spread(self, peer: NodeId, name: TreeName, rows: Rows) -> None:
        """Pass on records that were new here."""

    def delete_collected(
        self, peer: NodeId, name: TreeName, rows: Iterable[tuple[ItemKey, bytes]]
    ) -> None:
        """Send the peer tombstones for those of its records that were collected here."""

    def complete(self, puller: Puller, names: Sequence[TreeName]) -> None:
        """Record that these trees are complete."""


class Puller:
    """One pass with a peer in another region. Subclasses adapt it to other peers and trees."""

    response_timeout_ms = 10_000.0
    pauses_between_levels = True
    """Whether the writes in flight may arrive before the leaves of a branch are compared."""
    tasks_max = TASKS_MAX
    trees_at_once = NODES_AT_ONCE_MAX // FANOUT
    """Trees that one task descends: all their branches fit in one message."""
    nodes_at_once, requests_max = NODES_AT_ONCE_MAX, inf
    """The nodes whose children one request compares beside clients, and the requests in flight."""

    def __init__(self, host: PassHost, peer: NodeId, began_ms: float, in_flight_ms: float) -> None:
        """`in_flight_ms` is how long a write may take from the peer to this node."""
        self._host, self.peer, self.began_ms = host, peer, began_ms
        self._state = host.state
        self._in_flight = Pause(in_flight_ms)
        """A task yields this to let the writes in flight arrive."""
        self._trees, self._stable = host.state.trees, host.state.stable_vectors
        self.tasks: list[Steps[None]] = []
        """Tasks that have not started, as a stack."""
        self.vectors: dict[TreeName, SeenVector] = {}
        """The peer's seen vectors from before the first comparison."""
        self.fetched = 0
        """The number of records that were new here."""
        self._losses: dict[TreeName, tuple[int, int]] = {}
        """The local and the peer's count at the first comparison."""
        self.failed: set[TreeName] = set()
        """Trees that this pass cannot complete."""
        self.unequal: dict[TreeName, bytes] = {}
        """The trees that differ, each with the leaves that were never found equal, and pulled."""

    def survey(self, names: list[TreeName], with_vectors: AbstractSet[TreeName]) -> Steps[None]:
        """Compare the roots, and queue tasks for the trees that differ.

        For the trees in `with_vectors`, tombstone GC also needs the peer's seen vectors.
        """
        names = [name for name in names if name[0] in self._host.ready]
        vectored = [name for name in names if name in with_vectors]
        plain = [name for name in names if name not in with_vectors]
        plain = yield from self._compare_summaries(plain)
        differing = yield from self._compare_roots(plain, HASHES)
        differing += yield from self._compare_roots(vectored, VECTORS)
        if differing:
            yield self._in_flight
        for first in range(0, len(differing), self.trees_at_once):
            self.tasks.append(self._descend(differing[first : first + self.trees_at_once]))

    def ask[Response](
        self, node: NodeId, request: Message, kind: type[Response]
    ) -> Steps[Response]:
        ask = Ask([Send(node, request)], self.response_timeout_ms)
        yield ask
        if ask.pending or not isinstance(response := ask.replies[0].message, kind):
            raise PassFailed
        return response

    def is_intact(self, name: TreeName) -> bool:
        """Return whether no local record of the tree was lost since its first comparison."""
        return self._losses[name][0] == self._stable.losses_in(name[0])

    def _compare_summaries(self, names: list[TreeName]) -> Steps[list[TreeName]]:
        """Compare each placement's shared trees as a whole; return the trees that may differ."""
        shared: dict[int, list[TreeName]] = {}
        for name in self._state.in_sync.names(self.peer):
            shared.setdefault(name[1], []).append(name)
        asked = set(names)
        nodes = [
            (PartitionId(0), n, ROOT, hash)
            for n, group in shared.items()
            if asked.issuperset(group) and (hash := summarize(self._state, group)) is not None
        ][:NODES_AT_ONCE_MAX]
        if not nodes:
            return names
        losses = {name: (self._stable.losses_in(name[0]), 0) for name in names}
        response = yield from self._ask_differences(nodes, SUMMARIES)
        equal = {node[1] for node in nodes} - {node[1] for node in response.nodes}
        matched = {name: losses[name] for name in names if name[1] in equal}
        self._losses |= matched
        self._complete(matched)
        return [name for name in names if name not in matched]

    def _compare_roots(self, names: list[TreeName], wanted: int) -> Steps[list[TreeName]]:
        """Complete the trees whose roots are equal, and return those that differ."""
        unequal = yield from self._compare([(name, ROOT) for name in names], wanted)
        self._complete(name for name in names if (name, ROOT) not in unequal)
        return [name for name, _ in unequal]

    def _descend(self, names: list[TreeName]) -> Steps[None]:
        """Find the leaves in which these trees differ, and queue a pull of their items."""
        names = self._pull_empty_trees(names)
        leaves = yield from self._find_leaves(names)
        leaves = yield from self._recheck_leaves(leaves)
        self._complete(name for name in names if name not in leaves)
        for name, differing in leaves.items():
            self.tasks.append(self._pull_tree(name, pack_leaves(differing)))

    def _pull_empty_trees(self, names: list[TreeName]) -> list[TreeName]:
        """Queue a pull of each empty tree, which needs no descent, and return the others."""
        others = []
        for name in names:
            tree = self._trees.tree(name)
            if tree is not None and not tree.hash(ROOT):
                self.tasks.append(self._pull_tree(name, ALL_LEAVES))
            else:
                others.append(name)
        return others

    def _find_leaves(self, names: list[TreeName]) -> Steps[Leaves]:
        """The paper's descent: compare the children of the nodes that differ, level by level."""
        nodes = [(name, ROOT) for name in names]
        while _is_above_leaves(nodes):
            unequal = yield from self._compare(nodes, CHILDREN)
            nodes = yield from self._list_lacking(unequal)
            if _is_above_leaves(nodes) and self.pauses_between_levels:
                yield self._in_flight
        return _group_leaves(nodes)

    def _recheck_leaves(self, leaves: Leaves) -> Steps[Leaves]:
        """Return the leaves that still differ after the writes in flight have arrived."""
        doubted = [name for name in leaves if self._is_doubted(name, leaves[name])]
        for _ in range(RECHECKS):
            if not doubted:
                break
            yield self._in_flight
            nodes = [(name, FIRST_LEAF + leaf) for name in doubted for leaf in leaves[name]]
            unequal = yield from self._compare(nodes, HASHES)
            remaining = _group_leaves(unequal)
            certain = {name: leaves[name] for name in leaves if name not in doubted}
            doubted = [name for name in remaining if len(remaining[name]) < len(leaves[name])]
            leaves = certain | remaining
        return leaves

    def _is_doubted(self, name: TreeName, leaves: list[int]) -> bool:
        """Return whether comparing again is cheaper than the scan that it may spare."""
        tree = self._trees.tree(name)
        return tree is not None and (len(leaves) <= FEW_LEAVES or tree.is_dense())

    def _list_lacking(self, unequal: dict[Node, bytes]) -> Steps[list[Node]]:
        """Return the children of these nodes that differ, and are not empty at the peer."""
        lacking: list[Node] = []
        for count, ((name, node), children) in enumerate(unequal.items(), 1):
            if count % SLICE_NODES == 0:
                yield from self._rest()
            tree = self._trees.tree(name)
            if tree is None or not children:
                self.failed.add(name)
            else:
                lacking += [(name, each) for each in self._select(name, tree, node, children)]
        return lacking

    def _select(self, name: TreeName, tree: HashTree, node: int, children: bytes) -> list[int]:
        """Return the children to descend into."""
        return find_lacking_children(tree, node, children)

    def _compare(
        self, nodes: list[Node], wanted: int, offsets: dict[Node, int] | None = None
    ) -> Steps[dict[Node, bytes]]:
        """Return the nodes whose hashes differ, each with the peer's children if `wanted`.

        `offsets` are XORed into the local hashes. A write may outdate those of a later request,
        whose node then differs.
        """
        unequal: dict[Node, bytes] = {}
        is_sliced = wanted == CHILDREN and self._host.job.governor.has_clients
        size = self.nodes_at_once if is_sliced else NODES_AT_ONCE_MAX
        for first in range(0, len(nodes), size):
            yield from self._rest()
            hashes: dict[Node, TreeNode] = {}
            for name, node in nodes[first : first + size]:
                if (tree := self._trees.tree(name)) is None:
                    self.failed.add(name)
                elif name not in self.failed:
                    hash = hash_node(self._state, name, tree, node)
                    offset = offsets.get((name, node), 0) if offsets else 0
                    hashes[name, node] = (*name, node, hash ^ offset)
            if not hashes:
                continue
            own = {name: self._stable.losses_in(name[0]) for name, _ in hashes}
            response = yield from self._ask_differences(list(hashes.values()), wanted)
            for name, count in own.items():
                self._losses.setdefault(name, (count, response.losses.get(name[0], 0)))
                self._check_losses(name, response.losses)
            self._stable.learn(response.floors)
            if wanted == VECTORS:
                self.vectors |= {(partition, n): seen for partition, n, seen in response.vectors}
            for partition, n, node, children in response.nodes:
                if ((partition, n), node) in hashes and (partition, n) not in self.failed:
                    unequal[(partition, n), node] = children
        return unequal

    def _ask_differences(self, nodes: list[TreeNode], wanted: int) -> Steps[PassDiffers]:
        request = ComparePass(
            *self._host.build_header(COMPARE_PASS, self.peer), wanted, tuple(nodes)
        )
        return (yield from self.ask(self.peer, request, PassDiffers))

    def _check_losses(self, name: TreeName, losses: Losses) -> None:
        """Fail a tree if the peer cannot serve it, or has lost a record of it during the pass."""
        if losses.get(name[0], 0) != self._losses[name][1] or losses.get(name[0]) == UNAVAILABLE:
            self.failed.add(name)

    def _complete(self, names: Iterable[TreeName]) -> None:
        self._host.complete(self, [name for name in names if name not in self.failed])

    def _pull_tree(self, name: TreeName, leaves: bytes) -> Steps[None]:
        """Pull the items under these leaves. Two peers must not send the same ones at once."""
        while not self._host.may_pull(self.peer, name):
            yield Pause(WAIT_MS)
        pulling = self._host.pulling  # A past kernel's host is dismantled before this task ends.
        pulling.add(name)
        self.unequal[name] = leaves
        try:
            yield from self._pull_leaves(name, leaves)
        finally:
            pulling.remove(name)
        self._complete([name])
        unequal = yield from self._compare([(name, ROOT)], HASHES)
        if not unequal and name not in self.failed:
            self._state.in_sync.differences.record_equal(self.peer, name)

    def _pull_leaves(self, name: TreeName, leaves: bytes) -> Steps[None]:
        """Scan the partition page by page, and merge the peer's items under these leaves.

        In a large tree, two shortcuts first try to find the items without a scan.
        """
        yield from self._rest()
        tree = self._trees.tree(name)
        has_few_misses = False
        if tree is not None and tree.is_large():
            has_few_misses = count_leaves(leaves) <= FEW_LEAVES
            if has_few_misses or self._tries_recent_first(tree):
                leaves = yield from self._pull_recent(name, leaves)
            if 0 < count_leaves(leaves) <= UNKNOWNS_MAX:
                leaves = yield from self._pull_by_sketch(name, tree, leaves)
        after, until = partition_bounds(name[0])
        while leaves and after < until and not self._fail_if_paused(name):
            fetched = self.fetched
            after = yield from self._pull_page(name, leaves, after, until)
            if has_few_misses and after < until and self._may_have_converged(fetched):
                leaves = yield from self._compare_leaves(name, leaves, {})

    def _tries_recent_first(self, tree: HashTree) -> bool:
        """Return whether to pull the recent writes of a large tree in which many leaves differ."""
        return False

    def _may_have_converged(self, fetched_before: int) -> bool:
        """Return whether the last page may have made the rest of the scan needless."""
        return self.fetched > fetched_before

    def _rest(self) -> Steps[None]:
        """Wait for the next step if this one is over. All tasks of all passes share the steps."""
        while not self._host.job.has_time():
            yield Pause(0.0)

    def _pull_recent(self, name: TreeName, leaves: bytes) -> Steps[bytes]:
        """Merge the items that either side wrote lately; return the leaves that need a scan."""
        rows = self._pack_rows(self._trees.read_recent_rows(name, unpack_leaves(leaves)))
        page = yield from self._pull_items(name, leaves, ItemKey(b""), ItemKey(b""), rows)
        yield from self._fetch(name, page.headers)
        leaves = yield from self._compare_leaves(name, leaves, {})
        # A leaf also differs if the peer is the one that missed a write, which no pull changes.
        numbers = unpack_leaves(leaves)
        keys = tuple(key for key, _ in rows if leaf_of(key) in numbers)[:KEYS_AT_ONCE_MAX]
        if not keys or self._trees.refusal() == DISK_FULL:
            return leaves
        merged = yield from self._fetch_page(name, keys)
        return (yield from self._compare_leaves(name, leaves, merged))

    def _pull_by_sketch(self, name: TreeName, tree: HashTree, leaves: bytes) -> Steps[bytes]:
        """Merge the items that the sketches point to; return the leaves that need a scan."""
        located = yield from self._locate(name)
        if located is None:
            return leaves
        return (yield from self._pull_located(name, leaves, located))

    def _locate(self, name: TreeName) -> Steps[list[ItemKey] | None]:
        """Return the keys in which the trees differ, or None if that takes a scan."""
        if self._trees.refusal() == DISK_FULL:
            return None
        request = ReadSketch(*self._host.build_header(READ_SKETCH, self.peer)[:2], *name)
        sketch = yield from self.ask(self.peer, request, TreeSketch)
        return self._trees.locate(name, sketch.leaves, sketch.sums)

    def _pull_located(self, name: TreeName, leaves: bytes, located: list[ItemKey]) -> Steps[bytes]:
        numbers = unpack_leaves(leaves)
        merged: dict[ItemKey, bytes | None] = {}
        while keys := [key for key in located if leaf_of(key) in numbers and key not in merged]:
            merged |= yield from self._fetch_page(name, keys)
        return (yield from self._compare_leaves(name, leaves, merged))

    def _fetch_page(
        self, name: TreeName, keys: Sequence[ItemKey]
    ) -> Steps[dict[ItemKey, bytes | None]]:
        """Merge and return the peer's records of the first keys, with None for those it lacks."""
        request = FetchItems(*self._host.build_header(FETCH_ITEMS, self.peer), *name, tuple(keys))
        page = yield from self._merge(name, request)
        if page.upto < keys[0]:
            raise CorruptData("a page of fetched records ends before its first key")
        return {key: None for key in keys if key <= page.upto} | dict(page.items)

    def _compare_leaves(
        self, name: TreeName, leaves: bytes, merged: dict[ItemKey, bytes | None]
    ) -> Steps[bytes]:
        """Return the leaves that differ when the peer's `merged` records replace the local ones.

        None stands for a key that the peer lacks. Under any other leaf, the peer has nothing new.
        """
        offsets: dict[Node, int] = {}
        for key, record in merged.items():
            node = name, FIRST_LEAF + leaf_of(key)
            mine = self._trees.hash_item(key, self._trees.held(key))
            offset = mine ^ self._trees.hash_item(key, record)
            offsets[node] = offsets.get(node, 0) ^ offset
        nodes = [(name, FIRST_LEAF + leaf) for leaf in sorted(unpack_leaves(leaves))]
        unequal = yield from self._compare(nodes, HASHES, offsets)
        return pack_leaves(node - FIRST_LEAF for _, node in unequal)

    def _pull_page(
        self, name: TreeName, leaves: bytes, after: ItemKey, until: ItemKey
    ) -> Steps[ItemKey]:
        """Pull one page and return the key after which the next one starts."""
        while not self._trees.load_leaves(count_leaves(leaves), after, until):
            yield Pause(PREFETCH_RETRY_MS)
        rows, end = list_rows(self._trees, name, leaves, after, until)
        rows = self._pack_rows(rows)
        page = yield from self._pull_items(name, leaves, after, end, rows)
        if page.upto <= after or page.losses.get(name[0]) == UNAVAILABLE:
            self.failed.add(name)
            return until
        yield from self._fetch(name, page.headers)
        yield from self._rest()
        return min(end, page.upto)

    def _pull_items(
        self, name: TreeName, leaves: bytes, after: ItemKey, upto: ItemKey, rows: Rows
    ) -> Steps[PulledItems]:
        """Request and merge the items in a range that are not among the packed local `rows`."""
        held = b"".join(item for _, item in rows)
        is_full = self._trees.refusal() == DISK_FULL
        header = self._host.build_header(PULL_ITEMS, self.peer)
        page = yield from self._merge(
            name, PullItems(*header, *name, leaves, after, upto, held, is_full)
        )
        self._host.metrics.keys_compared += len(rows) + len(page.items)
        return page

    def _pack_rows(self, rows: Rows) -> Rows:
        """Replace each record by its `ITEM`, so that a waiting task holds no page of values."""
        return [(key, self._pack_item(key, record)) for key, record in rows]

    def _pack_item(self, key: ItemKey, record: bytes) -> bytes:
        return pack_item(key, record)

    def _fetch(self, name: TreeName, encoded: Iterable[tuple[ItemKey, bytes]]) -> Steps[None]:
        """Fetch the records whose headers the local ones do not supersede."""
        headers = {key: decode_record(header) for key, header in encoded}
        headers = self._select_wanted(name, headers)
        recent_ms = self._host.wall_ms() - RECENT_MS
        if any(stamp_ms(newest_stamp(each)) >= recent_ms for each in headers.values()):
            yield self._in_flight
            headers = self._select_wanted(name, headers)
        yield from self._fetch_keys(name, sorted(headers))

    def _select_wanted(
        self, name: TreeName, headers: dict[ItemKey, Record]
    ) -> dict[ItemKey, Record]:
        """Return the headers of the records to fetch, and fail the tree if one has no room."""
        needs = {key: self._judge(name, key, header) for key, header in headers.items()}
        if _Need.NO_ROOM in needs.values():
            self.failed.add(name)
        return {key: headers[key] for key, need in needs.items() if need is _Need.WANTED}

    def _fetch_keys(self, name: TreeName, keys: list[ItemKey]) -> Steps[None]:
        while keys and not self._fail_if_paused(name):
            merged = yield from self._fetch_page(name, keys[:KEYS_AT_ONCE_MAX])
            keys = [key for key in keys if key not in merged]

    def _fail_if_paused(self, name: TreeName) -> bool:
        """Leave a tree that is paused for lack of space to a later pass. Return whether it is."""
        is_paused = name in self._trees.list_paused()
        if is_paused:
            self.failed.add(name)
        return is_paused

    def _judge(self, name: TreeName, key: ItemKey, theirs: Record) -> _Need:
        """Compare the peer's record with the local one. A full disk has room only for deletes."""
        data = self._trees.held(key)
        try:
            mine = EMPTY_RECORD if data is None else strip_payloads(decode_record(data))
        except CorruptData:
            mine = EMPTY_RECORD
        if supersedes(mine, strip_payloads(theirs)):
            return _Need.KNOWN
        is_full = self._trees.refusal() == DISK_FULL and (
            not self._trees.may_unblock_gc(name[0]) or name in self._trees.list_paused()
        )
        return _Need.NO_ROOM if is_full and adds_values(mine, theirs) else _Need.WANTED

    def _merge(self, name: TreeName, request: Message) -> Steps[PulledItems]:
        """Send a request and merge the records of its response. Raises CorruptData."""
        page = yield from self.ask(self.peer, request, PulledItems)
        self._check_losses(name, page.losses)
        for first in range(0, len(page.items), SLICE_ROWS):
            yield from self._rest()
            yield from self._absorb(name, page.items[first : first + SLICE_ROWS])
        return page

    def _absorb(self, name: TreeName, rows: Sequence[tuple[ItemKey, bytes]]) -> Steps[None]:
        """Merge the peer's records into the local ones. This is the step that repairs."""
        while self._trees.refusal() == MEMORY_FULL:
            yield Pause(WAIT_MS)
        host, fresh = self._host, []
        for key, record in rows:
            if not has_valid_digest(record):
                raise CorruptData("record digest mismatch")
            if not self._trees.covers(name, key):  # its table was just dropped
                continue
            try:
                is_full = self._trees.refusal() == DISK_FULL
                if is_full and self._judge(name, key, decode_record(record)) is _Need.NO_ROOM:
                    self.failed.add(name)
                if host.absorb(key, record):
                    fresh.append((key, record))
            except CorruptData:  # valid digest but undecodable: the peer repairs it
                self.failed.add(name)
        host.metrics.exchange_bytes += sum(len(record) for _, record in rows)
        host.metrics.keys_repaired += len(fresh)
        self.fetched += len(fresh)
        host.spread(self.peer, name, fresh)
        host.delete_collected(self.peer, name, rows)


def _is_above_leaves(level: list[Node]) -> bool:
    """Return whether a level has any nodes, and they have children."""
    return bool(level) and level[0][1] < FIRST_LEAF


def _group_leaves(nodes: Iterable[Node]) -> Leaves:
    leaves: Leaves = {}
    for name, node in nodes:
        leaves.setdefault(name, []).append(node - FIRST_LEAF)
    return leaves
