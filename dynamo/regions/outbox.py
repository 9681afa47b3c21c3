"""The acknowledged writes that other regions have not yet stored. It outlives the kernels.

Invariant: while a backlog `is_complete`, it holds every write that this node has acknowledged and
that the region lacks. It starts incomplete after a restart, and becomes so when it drops writes.
Only a catch-up through anti-entropy makes it complete again (dynamo.regions.catch_up).
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from heapq import heappop, heappush
from math import inf
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.model.keys import table_of_key
from dynamo.model.placements import count_in
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.codec import DIGEST_BYTES, decode_record, encode_record
from dynamo.records.record import RetryWindow, merge
from dynamo.ring.ring import Region

BACKLOG_BYTES_MAX = 32 << 20
"""Memory for one region's backlog; regions share the records that both await. Raising it: longer
outages end without anti-entropy; lowering it: a burst of writes can overflow it."""
BACKLOG_AGE_MS_MAX = 60_000.0
"""The longest wait of a record. It must be far below `tombstone_age_ms`, because tombstone GC does
not consult backlogs."""
STALLED_MS = 2000.0
"""A region that has stored no shipment for this long has an outage, and slows no writer."""
OVERHEAD_BYTES = 300
"""The memory of a queued write besides its key and record."""


class Write(NamedTuple):
    """The record that covers an item's unshipped writes."""

    key: ItemKey
    record: bytes
    base: bytes
    """The digest of a record that it supersedes."""
    since_ms: float
    """When the first of them was acknowledged."""
    counted: int
    """The dot counter of this node's newest increment among them, or 0."""
    awaited: set[int] | None
    """If it has gaps to compact: the slots of the regions that lack it. Backlogs share this."""

    @property
    def size(self) -> int:
        return len(self.key) + len(self.record) + OVERHEAD_BYTES


class Batch(NamedTuple):
    """A shipment that awaits its response."""

    node: NodeId
    writes: list[Write]
    size: int
    sent_ms: float


class Backlog:
    """The writes for one region. Each is waiting, in flight, or due for a retry."""

    def __init__(self, region: Region, *, is_complete: bool) -> None:
        self.name, self.slot = region.name, region.slot
        self.is_complete = is_complete
        self.is_proven = is_complete
        """Whether it is complete without assuming that each write has W surviving copies."""
        self.losses = 0
        """How often it became incomplete."""
        self.waiting: OrderedDict[ItemKey, Write] = OrderedDict()
        """Oldest first."""
        self.in_flight: dict[int, Batch] = {}
        """By request id, oldest first."""
        self._retries: list[tuple[float, int, float, list[Write]]] = []
        """A heap of (due time, sequence number, time of the oldest write, writes)."""
        self._sequence = 0
        self._queued_bytes = 0
        self._stored_ms, self._least_bytes = -inf, 0
        """When the region last stored a shipment, and the smallest size since its last outage."""

    def __len__(self) -> int:
        batches = [each.writes for each in self.in_flight.values()]
        return len(self.waiting) + sum(map(len, batches + [each[3] for each in self._retries]))

    def put(self, write: Write) -> None:
        """Queue a write, in the place of the item's waiting one. At the limit, drop all."""
        replaced = self.waiting.get(write.key)
        self._queued_bytes += write.size - (0 if replaced is None else replaced.size)
        self.waiting[write.key] = write
        if self._queued_bytes > BACKLOG_BYTES_MAX:
            self._drop_queued()

    def retry(self, writes: list[Write], due_ms: float) -> None:
        """Queue writes again that `pop` has returned."""
        if writes:
            self._stored_ms = -inf  # a fault explains this growth
            self._sequence += 1
            heappush(self._retries, (due_ms, self._sequence, find_oldest_ms(writes), writes))
            self._queued_bytes += sum(write.size for write in writes)

    def record_progress(self, now_ms: float) -> None:
        """Note that the region has stored a shipment."""
        if now_ms - self._stored_ms > STALLED_MS or self._queued_bytes < self._least_bytes:
            self._least_bytes = self._queued_bytes
        self._stored_ms = now_ms

    def measure_growth_bytes(self, now_ms: float) -> int:
        """Return by how much the writers have outrun a region that is storing shipments."""
        is_stalled = now_ms - self._stored_ms > STALLED_MS
        return 0 if is_stalled else self._queued_bytes - self._least_bytes

    def end_backoffs(self) -> None:
        """Make every retry due."""
        self._retries = sorted((0.0, *each[1:]) for each in self._retries)

    def peek(self, now_ms: float) -> Write | None:
        """Return the next write to send."""
        if self._retries and self._retries[0][0] <= now_ms:
            return self._retries[0][3][-1]
        return next(iter(self.waiting.values()), None)

    def pop(self, now_ms: float) -> None:
        """Remove the write that `peek` returns."""
        if self._retries and self._retries[0][0] <= now_ms:
            writes = self._retries[0][3]
            self._queued_bytes -= writes.pop().size
            if not writes:
                heappop(self._retries)
        else:
            self._queued_bytes -= self.waiting.popitem(last=False)[1].size

    def due_ms(self, linger_ms: float) -> float:
        """Return when a write should next be sent; infinite if none is queued."""
        first = next(iter(self.waiting.values()), None)
        due_ms = inf if first is None else first.since_ms + linger_ms
        return min(due_ms, self._retries[0][0]) if self._retries else due_ms

    def oldest_ms(self) -> float:
        """Return when the oldest write was acknowledged; infinite if there is none."""
        in_flight = [find_oldest_ms(batch.writes) for batch in self.in_flight.values()]
        return min([self._oldest_queued_ms(), *in_flight])

    def expire(self, now_ms: float) -> None:
        """Drop the queued writes if the oldest has waited too long."""
        if now_ms - self._oldest_queued_ms() > BACKLOG_AGE_MS_MAX:
            self._drop_queued()

    def invalidate(self) -> None:
        """Note that the region may lack writes that no backlog holds."""
        self.is_complete = self.is_proven = False
        self.losses += 1

    def validate(self) -> None:
        queued = [*self.waiting.values(), *(write for each in self._retries for write in each[3])]
        assert self._queued_bytes == sum(write.size for write in queued), "wrong backlog size"

    def _oldest_queued_ms(self) -> float:
        first = next(iter(self.waiting.values()), None)
        return min([inf if first is None else first.since_ms, *(each[2] for each in self._retries)])

    def _drop_queued(self) -> None:
        self.waiting.clear()
        self._retries.clear()
        self._queued_bytes = 0
        self.invalidate()


class Outbox:
    """One backlog per other region."""

    def __init__(self, window: RetryWindow) -> None:
        self._window = window
        self.backlogs: dict[str, Backlog] = {}
        self._routes: dict[TableId, tuple[TableConfig, list[Backlog]]] = {}
        self.on_first_write: Callable[[], object]
        """Called when a write enters an empty backlog, which gives the shipper a deadline."""

    def set_regions(self, others: Iterable[Region], *, is_complete: bool) -> None:
        """Keep backlogs for exactly these regions. `is_complete` applies to new ones."""
        kept, self.backlogs = self.backlogs, {}
        for region in others:
            backlog = kept.get(region.name)
            if backlog is None or backlog.slot != region.slot:
                backlog = Backlog(region, is_complete=is_complete)
            self.backlogs[region.name] = backlog

    def set_tables(self, tables: Mapping[TableId, TableConfig]) -> None:
        """Ship each table to the regions that own it but are outside this node's quorums."""
        self._routes = {}
        for id, table in tables.items():
            backlogs = [
                each
                for each in self.backlogs.values()
                if count_in(table.placement, each.slot) and not count_in(table.serving, each.slot)
            ]
            if backlogs:
                self._routes[id] = table, backlogs

    def add(
        self,
        key: ItemKey,
        record: bytes,
        base: bytes,
        now_ms: float,
        counted: int = 0,
        has_gaps: bool = False,
    ) -> None:
        """Queue a record for its table's other regions, if it has any. See `Write`."""
        route = self._routes.get(table_of_key(key))
        if route is None:
            return
        table, backlogs = route
        awaited = {each.slot for each in backlogs} if has_gaps else None
        write = Write(key, record, base, now_ms, counted, awaited)
        for backlog in backlogs:
            if not backlog.waiting:
                self.on_first_write()
            earlier = backlog.waiting.get(key)
            backlog.put(write if earlier is None else self._combine(earlier, write, table))

    def measure_growth_bytes(self, table: TableId, now_ms: float) -> int:
        """Return the largest growth among the backlogs of a table's other regions."""
        route = self._routes.get(table)
        return 0 if route is None else max([each.measure_growth_bytes(now_ms) for each in route[1]])

    def _combine(self, earlier: Write, later: Write, table: TableConfig) -> Write:
        """Return one write that covers both. Acknowledgements need not follow the dots' order."""
        record = later.record
        if later.base != earlier.record[:DIGEST_BYTES] and record != earlier.record:
            newer = decode_record(record)
            merged = merge(newer, decode_record(earlier.record), table.conflict_rule, self._window)
            record = record if merged is newer else encode_record(merged)
        counted = max(earlier.counted, later.counted)
        return earlier._replace(record=record, counted=counted, awaited=later.awaited)


def find_oldest_ms(writes: Iterable[Write]) -> float:
    return min(write.since_ms for write in writes)
