"""Rebuilds a node's partitions from their co-owners after a disk loss.

Every write that the lost disk acknowledged is on at least W-1 other owners, so any N-W+1 co-owners
together have all of them. That must hold for each table's N and W. Until then the partition accepts
writes but serves no reads.

A source that is itself rebuilding at any page does not count, because it may later receive keys
behind the cursor; it is rescanned after a pause. If too many disks were lost to leave enough
sources, `dynamo member force NODE …` accepts the loss. The copy then ends when every source has
been read, except those of the named nodes that have not returned.

A source that omitted a corrupt record does not count either. If too few intact sources exist, the
copy ends when every source has been read (design/repair.md#rebuilds).

A local table is copied within its region. If too few sources are left there, the partition is
*refilled* from N-W+1 owners of another region as well (design/regions.md#refilling-a-region).
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from dynamo.component import Decision, PacedComponent, Rebuilt
from dynamo.config import TableConfig
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import (
    REFILL_SCAN,
    REPLICA_PARTIAL_PAGE,
    REPLICA_SCAN,
    RefillScan,
    ReplicaPage,
    ReplicaScan,
)
from dynamo.messages.registry import Message
from dynamo.model.placements import Placement, count_owners, intersect, restrict
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.pacing import BULK_DUTY, Pace
from dynamo.ring.ring import Ring

SCANS_MAX = 2
"""Concurrent scans. Raising it speeds up a rebuild at the expense of clients."""
IDLE_SCANS_MAX = 8
"""The same on a node that sees no client traffic. They overlap the sources' disk reads."""
RETRY_MS = 500.0
RESCAN_MS = 5000.0
"""Delay before a source with corrupt records is read again. Raising it repeats fewer scans while
another source is unreachable; lowering it notices a repair sooner."""
SCAN_TIMEOUT_MS = 5000.0
SCAN_TIMEOUT_MS_MAX = 40_000.0
"""A late page is requested again with twice the timeout, up to this one. Then the scan is dropped.
Raising it waits longer for a hung source; lowering it lets a slow one restart its partition."""
FULL_RETRY_MS = 20.0
"""Delay of the next page while the store is full."""
MISSING = "missing partitions"
"""Metadata name of the partitions still to rebuild."""


class _Scan(NamedTuple):
    """An outstanding page request."""

    node: NodeId
    partition: PartitionId
    after: ItemKey
    sent_ms: float
    timeout_ms: float


class _PausedScan(NamedTuple):
    """A scan between two pages."""

    node: NodeId
    partition: PartitionId
    after: ItemKey
    due_ms: float
    timeout_ms: float
    rest: ReplicaPage | None = None
    """The rows after `after` that have arrived, but are not merged."""


class _Quorum(NamedTuple):
    """The owners that acknowledge a table's writes in this region, and how many do."""

    n: Placement
    w: int
    elsewhere: tuple[Placement, ...]
    """A local table's owners in each of its other regions."""


class Rebuild(PacedComponent):
    """Tracks the missing partitions and scans their sources."""

    pace = Pace("rebuild", share_min=0.6, duty=BULK_DUTY)
    """Relatively high, because durability is reduced until the rebuild ends."""

    def __init__(
        self,
        me: NodeId,
        ring: Ring,
        tables: tuple[TableConfig, ...],
        missing: frozenset[PartitionId],
        next_id: Callable[[], int],
        has_room: Callable[[], bool] = lambda: True,
        is_given_up: Callable[[NodeId], bool] = lambda node: False,
        holds: Callable[[NodeId], bool] = lambda node: True,
        lost: frozenset[NodeId] = frozenset(),
    ) -> None:
        """Copying pauses while `has_room` is false. A source that `is_given_up` counts even if
        incomplete. `holds` returns whether a node has persisted this epoch, after which it casts no
        strong-table vote of an older epoch that the copy could miss. `lost` members are read if
        they are linked, but never waited for."""
        self._me, self._ring = me, ring
        self._quorums = sorted({_find_quorum(table, me, ring) for table in tables})
        region = ring.region_of(me)
        self._neighbours = () if region is None else region.members
        self._next_id, self._has_room, self.is_given_up = next_id, has_room, is_given_up
        self._holds_epoch = holds
        self._lost, self._absent = lost, frozenset[NodeId]()
        self._unlinked = frozenset[NodeId]()
        self._copied: dict[PartitionId, set[NodeId]] = {p: set() for p in sorted(missing)}
        self._partial: dict[PartitionId, set[NodeId]] = {}
        """Sources that were read to the end but omitted corrupt records, or were incomplete."""
        self._omitting: set[PartitionId] = set()
        """Partitions whose current scan has returned a partial page."""
        self._scans: dict[int, _Scan] = {}
        self._paused: list[_PausedScan] = []
        self._not_before_ms: dict[tuple[PartitionId, NodeId], float] = {}
        self._retry_ms = 0.0
        self._needs_recount = False
        """Whether a partition may need fewer sources than at its last page."""
        self.total = len(missing)
        self._incomplete: dict[PartitionId, set[NodeId]] = {}
        """With regions: the sources that were found to be rebuilding themselves."""
        self._unusable: dict[PartitionId, set[NodeId]] = {}
        """For the status: the sources whose last page did not count, because they rebuild too."""
        self.merge: Callable[[NodeId, ReplicaPage, float], Sequence[Decision]]
        """Called with the rest of a page, as if its source had just sent it."""
        self.on_copied: Callable[[PartitionId, Sequence[NodeId]], None]
        """Called with a partition and the sources read, before its completion is logged."""

    def missing(self) -> int:
        """Return the number of partitions still to copy."""
        return len(self._copied)

    def count_merged(self) -> int:
        """Return how many of them already serve their plain tables; see `ImageMerge`."""
        return 0

    def missing_partitions(self) -> tuple[PartitionId, ...]:
        return tuple(self._copied)

    def is_missing(self, partition: PartitionId) -> bool:
        return partition in self._copied

    def continue_from(self, previous: Rebuild) -> None:
        """Take over the unfinished partitions of the previous kernel, each at its last page."""
        kept = self._copied.keys() & previous._copied.keys()
        for own, earlier in (
            (self._copied, previous._copied),
            (self._partial, previous._partial),
            (self._incomplete, previous._incomplete),
        ):
            own.update({at: nodes for at, nodes in earlier.items() if at in kept})
        self._omitting = previous._omitting & kept
        self._paused = [
            _PausedScan(scan.node, scan.partition, scan.after, 0.0, scan.timeout_ms)
            for scan in previous._active_scans()
            if scan.partition in kept
        ]
        self._needs_recount = True

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        """Drop the scans of a source, which may return with another disk."""
        self._scans = {id: scan for id, scan in self._scans.items() if scan.node != node}
        self._paused = [scan for scan in self._paused if scan.node != node]
        return []

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Repeat late requests, resume paused scans, and start new ones up to the limit."""
        self._absent = self._lost - up
        if self._copied:
            self._unlinked = frozenset(self._ring.names) - up - self._lost
        self._expire_scans(up, now_ms)
        effects: list[Decision] = self._resume_scans(up, now_ms)
        up = {node for node in up if self._holds_epoch(node)}
        scans_max = SCANS_MAX if self.job.governor.has_clients else IDLE_SCANS_MAX
        busy = {scan.partition for scan in self._active_scans()}
        if self._absent or self._needs_recount:  # no further page may arrive for such a partition
            self._needs_recount = False
            for partition in [at for at in self._copied if at not in busy]:
                effects += self._finish_if_complete(partition)
        has_time = self.job.has_time()
        for partition in self._copied if has_time else ():
            if len(self._active_scans()) >= scans_max or not self._has_room():
                break
            if partition in busy:
                continue
            if (node := self._pick_source(partition, up, now_ms)) is not None:
                self._omitting.discard(partition)
                first = _PausedScan(node, partition, ItemKey(b""), now_ms, SCAN_TIMEOUT_MS)
                effects.append(self._request_page(first, now_ms))
        self._retry_ms = now_ms + (RETRY_MS if has_time else 0.0)
        return effects

    def page(
        self, node: NodeId, page: ReplicaPage, now_ms: float, rest: ReplicaPage | None = None
    ) -> list[Decision]:
        """After a page was merged, schedule the next one or count the source as copied."""
        if not self.waits_for(node, page.id):
            return []
        scan = self._scans.pop(page.id)
        partition = scan.partition
        if page.kind == REPLICA_PARTIAL_PAGE or not page.whole:
            self._omitting.add(partition)
        if page.whole:
            self._incomplete.get(partition, set()).discard(node)
        elif self._ring.regions:
            self._note_incomplete(partition, node)
        whole = page.whole or self._accepts_incomplete(partition, node)
        if whole:
            self._unusable.get(partition, set()).discard(node)
        else:
            self._unusable.setdefault(partition, set()).add(node)
        if whole and not page.last and page.items:
            timeout_ms = min(max(SCAN_TIMEOUT_MS, 2 * (now_ms - scan.sent_ms)), SCAN_TIMEOUT_MS_MAX)
            after = page.items[-1][0]
            self._paused.append(_PausedScan(node, partition, after, now_ms, timeout_ms, rest))
            return []
        if not whole or not page.last:
            self._not_before_ms[partition, node] = now_ms + RETRY_MS
            if not self._list_stranded(partition):
                return []
        elif partition in self._omitting:
            self._record_partial(partition, node)
            self._not_before_ms[partition, node] = now_ms + RESCAN_MS
        else:
            self._copied[partition].add(node)
        return self._finish_if_complete(partition)

    def _accepts_incomplete(self, partition: PartitionId, node: NodeId) -> bool:
        return self.is_given_up(node)

    def _record_partial(self, partition: PartitionId, node: NodeId) -> None:
        self._partial.setdefault(partition, set()).add(node)

    def _finish_if_complete(self, partition: PartitionId) -> list[Decision]:
        if not self._is_complete(partition):
            return []
        read = self._copied.pop(partition).union(self._partial.get(partition, ()))
        self._incomplete.pop(partition, None)
        self._unusable.pop(partition, None)
        self.on_copied(partition, sorted(read))
        return self._on_complete(partition)

    def waits_for(self, source: Source, id: int) -> bool:
        """Return whether `id` is an open rebuild scan that reads from `source`."""
        scan = self._scans.get(id)
        return scan is not None and scan.node == source

    def requested(self, id: int) -> tuple[PartitionId, ItemKey]:
        """Return the partition of an open scan, and the key after which its page starts."""
        return self._scans[id].partition, self._scans[id].after

    def deadline(self) -> float | None:
        if not self._copied:
            return None
        return min((self._retry_ms, *(scan.due_ms for scan in self._paused)))

    def status(self, now_ms: float) -> dict[str, Any]:
        status: dict[str, Any] = {"partitions_missing": len(self._copied)}
        if awaited := self._list_awaited(frozenset()):
            status["rebuild_waits_for"] = awaited
        if down := self._unlinked.intersection(self._list_awaited(self._unlinked | self._absent)):
            status["rebuild_cannot_reach"] = sorted(down)
        return status

    def _list_awaited(self, down: frozenset[NodeId]) -> list[NodeId]:
        """Return the sources that are rebuilding or `down`, and that some partition needs."""
        awaited: set[NodeId] = set()
        for partition in self._copied if down else self._unusable:
            if self._list_stranded(partition):  # another region refills it
                continue
            unusable = (down - self._copied[partition]).union(self._unusable.get(partition, ()))
            for sources, needed in self._required_sources(partition):
                blocking = unusable.intersection(sources)
                if len(sources) - len(blocking) < needed:
                    awaited |= blocking
        return sorted(awaited)

    def _on_complete(self, partition: PartitionId) -> list[Decision]:
        return [Rebuilt(partition)]

    def _is_complete(self, partition: PartitionId, also_read: Iterable[NodeId] = ()) -> bool:
        """Return whether enough sources were copied for every table."""
        copied = self._copied[partition]
        read = copied.union(self._partial.get(partition, ()), self._absent, also_read)
        return all(
            sum(node in copied for node in sources) >= needed or read.issuperset(sources)
            for sources, needed in self._required_sources(partition)
        )

    def _required_sources(self, partition: PartitionId) -> Iterator[tuple[Sequence[NodeId], int]]:
        """Yield, for each N and W, the possible sources and how many are required."""
        stranded = self._list_stranded(partition)
        for quorum in self._quorums:
            owners = self._co_owners(partition, quorum.n)
            if quorum not in stranded:
                yield owners, _count_needed(quorum.n, quorum.w, owners)
                continue
            incomplete, copied = self._incomplete.get(partition, ()), self._copied[partition]
            intact = [node for node in owners if node not in incomplete]
            yield intact, len(intact)
            yield owners, 0  # the others may yet finish their own rebuilds
            regions = [(n, self._ring.preference_list(partition, n)) for n in quorum.elsewhere]
            if not any(
                len(copied.intersection(nodes)) >= _count_needed(n, quorum.w, nodes)
                for n, nodes in regions
            ):
                remote = [node for _, nodes in regions for node in nodes]
                yield remote, len(remote)

    def _list_stranded(self, partition: PartitionId) -> list[_Quorum]:
        """Return the quorums that have too few sources in this region, and owners in another."""
        stranded, incomplete = [], self._absent.union(self._incomplete.get(partition, ()))
        for quorum in self._quorums:
            if quorum.elsewhere and self._me in self._ring.preference_list(partition, quorum.n):
                owners = self._co_owners(partition, quorum.n)
                intact = sum(node not in incomplete for node in owners)
                if not owners or intact < _count_needed(quorum.n, quorum.w, owners):
                    stranded.append(quorum)
        return stranded

    def _note_incomplete(self, partition: PartitionId, node: NodeId) -> None:
        """Prefer other sources to this one. If that begins a refill, read remote ones again."""
        was_refill = bool(self._list_stranded(partition))
        self._incomplete.setdefault(partition, set()).add(node)
        if not was_refill and self._list_stranded(partition):
            for read in self._copied[partition], self._partial.get(partition, set()):
                read.intersection_update(self._neighbours)

    def _co_owners(self, partition: PartitionId, n: int) -> list[NodeId]:
        """Return the other owners, or [] if this node is not among the first n."""
        owners = self._ring.preference_list(partition, n)
        return [node for node in owners if node != self._me] if self._me in owners else []

    def _active_scans(self) -> list[_Scan | _PausedScan]:
        return [*self._scans.values(), *self._paused]

    def _expire_scans(self, up: set[NodeId], now_ms: float) -> None:
        for id, (node, partition, after, sent_ms, timeout_ms) in list(self._scans.items()):
            if node in up and now_ms - sent_ms <= timeout_ms:
                continue
            del self._scans[id]
            if timeout_ms < SCAN_TIMEOUT_MS_MAX:
                longer_ms = min(2 * timeout_ms, SCAN_TIMEOUT_MS_MAX)
                self._paused.append(_PausedScan(node, partition, after, now_ms, longer_ms))
            else:  # Another source goes first.
                self._not_before_ms[partition, node] = now_ms + RETRY_MS

    def _resume_scans(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Merge or request the next rows that are due. Drop scans whose source has disconnected."""
        effects: list[Decision] = []
        while (due := [each for each in self._paused if each.due_ms <= now_ms]) and (
            self.job.has_time()
        ):
            self._paused.remove(scan := due[0])
            if scan.node not in up or scan.partition not in self._copied:
                continue
            if not self._has_room():
                self._paused.append(scan._replace(due_ms=now_ms + FULL_RETRY_MS))
            elif scan.rest is None:
                effects.append(self._request_page(scan, now_ms))
            else:  # Backdated, so that the next page gets the same timeout.
                sent_ms = now_ms - scan.timeout_ms / 2
                self._scans[scan.rest.id] = _Scan(*scan[:3], sent_ms, scan.timeout_ms)
                effects += self.merge(scan.node, scan.rest, now_ms)
        return effects

    def _pick_source(self, partition: PartitionId, up: set[NodeId], now_ms: float) -> NodeId | None:
        """Return a linked source that is due and not copied yet, or None."""
        copied, not_before_ms = self._copied[partition], self._not_before_ms
        nodes = dict.fromkeys(
            node for sources, _ in self._required_sources(partition) for node in sources
        )
        # Unread sources come first, so that long rescans cannot starve them.
        for node in sorted(nodes, key=self._partial.get(partition, set()).__contains__):
            due_ms = not_before_ms.get((partition, node), now_ms)
            if node in up and node not in copied and due_ms <= now_ms:
                return node
        return None

    def _request_page(self, scan: _PausedScan, now_ms: float) -> Send:
        id = self._next_id()
        self._scans[id] = _Scan(scan.node, scan.partition, scan.after, now_ms, scan.timeout_ms)
        return Send(scan.node, self._build_scan(id, scan.node, scan.partition, scan.after))

    def _build_scan(
        self, id: int, source: NodeId, partition: PartitionId, after: ItemKey
    ) -> Message:
        if self._list_stranded(partition):
            return RefillScan(REFILL_SCAN, id, partition, after)
        return ReplicaScan(REPLICA_SCAN, id, partition, after)


def _find_quorum(table: TableConfig, me: NodeId, ring: Ring) -> _Quorum:
    """A region that the table is entering or leaving is a source only if there is no other."""
    region = ring.region_of(me)
    if region is None or table.is_global:
        return _Quorum(table.placement, table.w_least, ())
    own, kept = restrict(table.placement, region.slot), intersect(*table.sides)
    others = tuple(group for group in table.quorum_groups if group != own)
    return _Quorum(own, table.w_least, tuple(n for n in others if intersect(n, kept)) or others)


def _count_needed(n: Placement, w: int, sources: Sequence[NodeId]) -> int:
    """Return how many of `sources` together have every write that W of N owners stored."""
    return min(max(count_owners(n) - w + 1, 1), len(sources))


def encode_partitions(partitions: tuple[PartitionId, ...]) -> bytes:
    """Encode partitions as two big-endian bytes each."""
    return b"".join(partition.to_bytes(2, "big") for partition in partitions)


def decode_partitions(value: bytes) -> frozenset[PartitionId]:
    pairs = range(0, len(value), 2)
    return frozenset(PartitionId(int.from_bytes(value[at : at + 2], "big")) for at in pairs)
