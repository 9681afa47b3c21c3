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

from collections import deque
from collections.abc import Callable, Iterable
from itertools import count
from typing import Any

from dynamo.component import Decision, PacedComponent
from dynamo.exchanges import Ask, Exchanges, Pause, Steps, Task, is_refusal
from dynamo.messages.events import Send
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, ReplicaGet, ReplicaPut
from dynamo.metrics import Metrics
from dynamo.model.keys import table_bounds
from dynamo.model.placements import Placement
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.pacing import FORMER_OWNER_PACE
from dynamo.ports import MEMORY_FULL, PREFETCH_RETRY_MS
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.repair.recovery.boot import FORGOT
from dynamo.ring.joint import Rings
from dynamo.ring.unowned import RangeSearch, TableRange, UnownedTables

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
"""Seeks per step."""


class FormerOwnerHandoff(Exchanges, PacedComponent):
    pace = FORMER_OWNER_PACE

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
        """`tag` is that of the ids from `next_id`. `interval_ms` is the shortest pause between
        passes, which repeat for late writes from the previous ring. `forget` is called before a
        partition's records are deleted. `nearest` returns the owners that get a table's records; 0
        for all.
        """
        super().__init__()
        self.tag = tag
        self._me, self._rings, self._trees = me, rings, trees
        self._next_id, self._interval_ms, self._metrics = next_id, interval_ms, metrics
        self._forget, self._nearest = forget, nearest
        self._idle = rings.never_changed or (rings.target is not None and not rings.removes(me))
        self._has_passed = False
        self._search: RangeSearch | None = None
        self._up: set[NodeId] = set()
        self._found_ms: float | None = None
        """When this pass first found a record."""

    def has_finished(self) -> bool:
        """Return whether this node has handed off what it held when the epoch began."""
        return self._idle or self._has_passed

    def owed(self) -> int:
        """Return the number of partitions that a node of a leaving region has yet to hand off."""
        if self._has_passed or not self._rings.removes(self._me):
            return 0
        search = self._search
        return max(search.count_partitions_left(), 1) if search else self._rings.ring.partitions

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        self._up = up
        if self._idle or self.tasks:
            return super().advance(up, now_ms)
        return self.start(self._repeat_passes(), now_ms)

    def deadline(self) -> float | None:
        return None if self._idle else super().deadline() or 0.0

    def status(self, now_ms: float) -> dict[str, Any]:
        lag_ms = 0 if self._found_ms is None else int(now_ms - self._found_ms)
        return {"former_owner_lag_ms": lag_ms}

    def _repeat_passes(self) -> Task:
        """After a pass that finds no rows, wait for a write that this node does not own."""
        trees = self._trees
        while True:
            # Once the trees are built, they hash only what this node owns.
            passed_writes = None if trees.unbuilt_count() else trees.forest.unhashed_writes
            had_rows = yield from self._run_pass()
            self._has_passed, self._found_ms = True, None
            yield Pause(self._interval_ms)
            while not had_rows and trees.forest.unhashed_writes == passed_writes:
                yield Pause(self._interval_ms)

    def _run_pass(self) -> Steps[bool]:
        """Hand off every range; return whether any had rows. Failed ranges are retried last."""
        trees, partitions = self._trees, range(self._rings.ring.partitions)
        unowned = UnownedTables(self._me, self._rings, trees.copies)
        search = self._search = RangeSearch(trees, partitions, unowned.list_in)
        failed: deque[TableRange] = deque()
        had_rows = False
        for turn in count(1):
            if search.count_partitions_left():
                while not trees.prefetcher.load_key_range(*search.find_bounds(), 1):
                    yield Pause(PREFETCH_RETRY_MS)
                found = search.seek()
            else:
                found = failed.popleft() if failed else None
            had_rows = had_rows or found is not None
            if found and (yield from self._hand_off_range(*found)):
                self._drop_corrupt(found)
            elif found:
                failed.append(found)
                yield Pause(RETRY_MS)
            if not (failed or search.count_partitions_left()):
                break
            if not turn % RANGES_AT_ONCE:
                yield Pause(PAUSE_MS)
        return had_rows

    def _hand_off_range(self, partition: PartitionId, table: TableId) -> Steps[bool]:
        """Return False if an owner is unreachable, refuses a request or is silent."""
        trees, (after, until) = self._trees, table_bounds(partition, table)
        while True:
            if trees.refusal() == MEMORY_FULL:  # deletes need memtable space too
                yield Pause(RETRY_MS)
            elif not trees.prefetcher.load_range(after, until, PAGE_ROWS_MAX):
                yield Pause(PREFETCH_RETRY_MS)
            elif table in trees.copies and (page := self._read_page(after, until)):
                self._found_ms = self.now_ms if self._found_ms is None else self._found_ms
                owners = self._rings.owners(partition, self._nearest(table) or trees.copies[table])
                for owner in owners:
                    if not (self._up.issuperset(owners) and (yield from self._send(owner, page))):
                        return False
                self._drop(partition, [key for key in page if trees.held(key) == page[key]])
                after = next(reversed(page))
                yield Pause(PAUSE_MS)
            else:
                return True

    def _send(self, owner: NodeId, page: dict[ItemKey, bytes]) -> Steps[bool]:
        """Return whether the owner has the page durably."""
        keys = {self._next_id(): key for key in page}
        gets = [
            ReplicaGet(REPLICA_GET, id, key, page[key][:DIGEST_BYTES]) for id, key in keys.items()
        ]
        yield (ask := _ask(owner, gets))
        differing = [keys[reply.id] for reply in ask.replies if not reply.is_same]
        for step in differing, [next(reversed(page))]:
            if ask.has_failed():
                return False
            puts = [ReplicaPut(REPLICA_PUT, self._next_id(), key, page[key], b"") for key in step]
            yield (ask := _ask(owner, puts))
        self._metrics.keys_repaired += len(differing)
        return not ask.has_failed()

    def _read_page(self, after: ItemKey, until: ItemKey) -> dict[ItemKey, bytes]:
        records: dict[ItemKey, bytes] = {}
        size = 0
        for key, record in self._trees.scan(after, until, PAGE_ROWS_MAX):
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


def _ask(owner: NodeId, requests: Iterable[ReplicaGet | ReplicaPut]) -> Ask:
    return Ask([Send(owner, request) for request in requests], RESPONSE_TIMEOUT_MS, is_refusal)
