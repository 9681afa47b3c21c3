"""Hands records that this node no longer owns to their owners, then deletes them.

This frees space, like Cassandra's `cleanup`. It also protects sloppy writes whose only copies are
on a fallback and a former owner. It runs only between ring changes, and while this node's region is
being removed. For each page of records and each owner in turn:

  1. Compare digests, and send the records that differ.
  2. Send the last record as a barrier. The owner's log is ordered, so its acknowledgement proves
     that the whole page is durable.

Invariant: a record is deleted only if it is unchanged and every owner has it durably, except for
writes that the owner has fenced. For a local table these are the owners in this region, or else in
its home; repair passes take the record to the other regions.

Deleting records forgets this node's dots in them. That is recorded first (`FORGOT`), so that its
writes do not claim to have seen those dots if it owns the partition again.

See design/repair.md#former-owners.
"""

from collections.abc import Callable, Iterable
from typing import Any

from dynamo.component import PacedComponent
from dynamo.messages.events import Effect, Send
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, ReplicaGet, ReplicaPut
from dynamo.metrics import Metrics
from dynamo.model.keys import partition_of_key, table_bounds
from dynamo.model.placements import Placement
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.pacing import Pace
from dynamo.ports import MEMORY_FULL, PREFETCH_RETRY_MS
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.recovery.boot import FORGOT
from dynamo.ring.joint import Rings

PAGE_ROWS_MAX = 64
"""Records per page. Raising it finishes sooner, in longer steps."""
PAGE_BYTES_MAX = 1 << 20
"""Bytes per page. The first record always fits."""
PAUSE_MS = 20.0
"""Pause between pages. Raising it favours clients and frees space later."""
RETRY_MS = 1000.0
"""Delay after a refusal or timeout, or while an owner is unreachable."""
RESPONSE_TIMEOUT_MS = 5000.0
RANGES_AT_ONCE = 16
"""Empty key ranges checked per step."""

TableRange = tuple[PartitionId, TableId]


class _Page:
    """Records being handed to each owner in turn."""

    __slots__ = ("barrier_sent", "next_owners", "owner", "records", "sent_ms", "waiting")

    def __init__(self, owners: tuple[NodeId, ...], records: dict[ItemKey, bytes]) -> None:
        self.owner, *self.next_owners = owners
        self.records, self.sent_ms = records, 0.0
        self.waiting: dict[int, ItemKey] = {}
        """By request id."""
        self.barrier_sent = False


class FormerOwnerHandoff(PacedComponent):
    pace = Pace("strays", share_min=0.125)

    def __init__(
        self,
        me: NodeId,
        rings: Rings,
        trees: MerkleStore,
        tag: int,
        next_id: Callable[[], int],
        interval_ms: float,
        metrics: Metrics,
        forget: Callable[[PartitionId], None],
        nearest: Callable[[TableId], Placement] = lambda _: 0,
    ) -> None:
        """`tag` is that of the ids from `next_id`. Passes repeat every `interval_ms` to catch late
        writes from the previous ring. `forget` is called before a partition's records are deleted.
        `nearest` returns the owners that get a table's records; 0 for all.
        """
        self.tag = tag
        self._me, self._rings, self._trees = me, rings, trees
        self._next_id, self._interval_ms, self._metrics = next_id, interval_ms, metrics
        self._forget, self._nearest = forget, nearest
        self._idle = rings.never_changed or (rings.target is not None and not rings.removes(me))
        self._has_passed = False
        self._ranges = [] if self._idle else self._unowned_ranges()
        self._remaining: list[TableRange] = []
        """Ranges left in this pass, as a stack."""
        self._after = ItemKey(b"")
        self._page: _Page | None = None
        self._due_ms = 0.0
        self._found_ms: float | None = None
        """When this pass first found a record."""
        self._begin_pass()

    def has_finished(self) -> bool:
        """Return whether this node has handed off what it held when the epoch began."""
        return self._idle or self._has_passed

    def owed(self) -> int:
        """Return the number of ranges that a node of a leaving region has yet to hand off."""
        is_done = self._has_passed or not self._rings.removes(self._me)
        return 0 if is_done else len(self._remaining)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Start the next page, or abort one that has timed out."""
        if self._idle:
            return []
        page = self._page
        if page is not None:
            if now_ms - page.sent_ms > RESPONSE_TIMEOUT_MS:
                self._abort_page(now_ms)
            return []
        return self._next_page(up, now_ms) if now_ms >= self._due_ms else []

    def deadline(self) -> float | None:
        if self._idle:
            return None
        return self._due_ms if self._page is None else self._page.sent_ms + RESPONSE_TIMEOUT_MS + 1

    def status(self, now_ms: float) -> dict[str, Any]:
        lag_ms = 0 if self._found_ms is None else int(now_ms - self._found_ms)
        return {"former_owner_lag_ms": lag_ms}

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        if self._page is not None and self._page.owner == node:
            self._abort_page(now_ms)
        return []

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Effect]:
        return [] if self._pop_request(node, id) is None else self._continue_page(now_ms)

    def answered(self, node: NodeId, id: int, record: bytes | None, now_ms: float) -> list[Effect]:
        """Send the record to an owner whose digest differs."""
        key = self._pop_request(node, id)
        if key is None or self._page is None:
            return []
        self._metrics.keys_repaired += 1
        return [self._put(self._page, key)]

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> list[Effect]:
        return [] if self._pop_request(node, id) is None else self._continue_page(now_ms)

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Effect]:
        if self._pop_request(node, id) is not None:
            self._abort_page(now_ms)
        return []

    def validate(self) -> None:
        if self._page is not None:
            assert 0 < len(self._page.records) <= PAGE_ROWS_MAX, "a page out of its bounds"
            assert self._page.waiting, "a finished page is still open"

    def _unowned_ranges(self) -> list[TableRange]:
        """Return the (partition, table) pairs that this node does not own, last first."""
        return [
            (PartitionId(partition), table)
            for partition in reversed(range(self._rings.ring.partitions))
            for table, n in sorted(self._trees.copies.items())
            if self._me not in self._rings.owners(PartitionId(partition), n)
        ]

    def _begin_pass(self) -> None:
        self._remaining, self._after = list(self._ranges), ItemKey(b"")

    def _next_page(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Start a page from the next nonempty range."""
        if self._trees.refusal() == MEMORY_FULL:  # deletes need memtable space too
            self._due_ms = now_ms + RETRY_MS
            return []
        for _ in range(RANGES_AT_ONCE):
            if not self._remaining:
                self._has_passed, self._found_ms = True, None
                self._begin_pass()
                self._due_ms = now_ms + self._interval_ms
                return []
            first, until = table_bounds(*self._remaining[-1])
            if not self._trees.prefetcher.load_range(max(self._after, first), until, PAGE_ROWS_MAX):
                self._due_ms = now_ms + PREFETCH_RETRY_MS
                return []
            if records := self._read_page(self._remaining[-1]):
                self._found_ms = now_ms if self._found_ms is None else self._found_ms
                return self._start_page(self._remaining[-1], records, up, now_ms)
            self._drop_corrupt(self._remaining.pop())
            self._after = ItemKey(b"")
        self._due_ms = now_ms + PAUSE_MS
        return []

    def _read_page(self, table_range: TableRange) -> dict[ItemKey, bytes]:
        first, until = table_bounds(*table_range)
        records: dict[ItemKey, bytes] = {}
        if table_range[1] not in self._trees.copies:  # dropped by a revision
            return records
        size = 0
        for key, record in self._trees.scan(max(self._after, first), until, PAGE_ROWS_MAX):
            size += len(record)
            if records and size > PAGE_BYTES_MAX:
                break
            records[key] = record
        return records

    def _drop_corrupt(self, table_range: TableRange) -> None:
        """Delete a range's corrupt records, which cannot be handed off."""
        first, until = table_bounds(*table_range)
        lost = [ItemKey(key) for key in self._trees.damaged_keys if first < key < until]
        if lost:
            self._drop(table_range[0], lost)

    def _drop(self, partition: PartitionId, keys: Iterable[ItemKey]) -> None:
        """Delete records, first recording that their dots are forgotten."""
        self._forget(partition)
        self._trees.put_meta(FORGOT, b"1")
        for key in keys:
            self._trees.delete(key, None)
            self._metrics.unowned_records_dropped += 1

    def _start_page(
        self, table_range: TableRange, records: dict[ItemKey, bytes], up: set[NodeId], now_ms: float
    ) -> list[Effect]:
        """Start with the first owner, or postpone the range if any owner is unreachable."""
        partition, table = table_range
        owners = self._rings.owners(partition, self._nearest(table) or self._trees.copies[table])
        if not up.issuperset(owners):
            self._postpone(now_ms)
            return []
        self._page = _Page(owners, records)
        return self._compare_digests(self._page, now_ms)

    def _compare_digests(self, page: _Page, now_ms: float) -> list[Effect]:
        page.sent_ms, page.barrier_sent = now_ms, False
        effects: list[Effect] = []
        for key, record in page.records.items():
            id = self._next_id()
            page.waiting[id] = key
            effects.append(
                Send(page.owner, ReplicaGet(REPLICA_GET, id, key, record[:DIGEST_BYTES]))
            )
        return effects

    def _put(self, page: _Page, key: ItemKey) -> Effect:
        id = self._next_id()
        page.waiting[id] = key
        return Send(page.owner, ReplicaPut(REPLICA_PUT, id, key, page.records[key], b""))

    def _pop_request(self, node: NodeId, id: int) -> ItemKey | None:
        page = self._page
        return page.waiting.pop(id, None) if page is not None and page.owner == node else None

    def _continue_page(self, now_ms: float) -> list[Effect]:
        """After the last response: send the barrier, move to the next owner, or delete the page."""
        page = self._page
        assert page is not None, "response without a page"
        if page.waiting:
            return []
        last = next(reversed(page.records))
        if not page.barrier_sent:
            page.barrier_sent, page.sent_ms = True, now_ms
            return [self._put(page, last)]
        if page.next_owners:
            page.owner = page.next_owners.pop(0)
            return self._compare_digests(page, now_ms)
        unchanged = [key for key, each in page.records.items() if self._trees.held(key) == each]
        self._drop(partition_of_key(last), unchanged)
        self._page, self._after = None, last
        self._due_ms = now_ms + PAUSE_MS
        return []

    def _abort_page(self, now_ms: float) -> None:
        self._page = None
        self._postpone(now_ms)

    def _postpone(self, now_ms: float) -> None:
        """Move the current range to the end of the pass."""
        self._remaining.insert(0, self._remaining.pop())
        self._after = ItemKey(b"")
        self._due_ms = now_ms + RETRY_MS
