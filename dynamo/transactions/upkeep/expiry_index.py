"""Finds the transactional items that are due to expire, without reading all of them.

Each node keeps *entries* on disk that say "look at this item at this time", in one queue for each
table and partition. The node follows its own writes, and adds an entry for each item that expires.
An entry is only a reminder: the item is read again when it is due, so a stale entry does no harm.

If the node has missed writes, or a table gets an expiry field, it scans the table instead. The
*bookmark* records how far the writes have been followed, and how far each scan has come. It is
saved together with the entries, so a restart repeats no finished scan.

Invariant: each expiring item that this node has voted for has an entry that is due in time, unless
the bookmark shows that its write or its place in a scan has yet to be read.

See design/transactions.md#background-work.
"""

from collections import Counter, deque
from collections.abc import AsyncIterator, Mapping
from typing import NamedTuple

from msgspec import Struct

from dynamo.due.index import EXPIRING_ITEM
from dynamo.due.queue import NEVER_MS, TIME_BYTES, is_retry_entry, read_time_ms
from dynamo.errors import CorruptData
from dynamo.model.keys import item_key, parse_item_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.transactions.storage.definition import StoredField
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.port import Slot
from dynamo.transactions.upkeep.directory import LocalTable
from dynamo.transactions.upkeep.replicas import LocalReplicas

SPARE_PAGES = 4096
"""Each write adds an entry. A scan replaces a table's entries once their pages have doubled and
grown by this many more. Raising it costs disk space; lowering it causes more scans."""
ROWS_PER_PAGE = 64
"""A table gets another spare page for this many items, so its scans cost little per write."""


class _Coverage(Struct):
    """How far one table is indexed."""

    field: StoredField
    since_s: int
    """When this node learned of the field. No item has waited for it longer."""
    partitions_left: int = 0
    partition: int = 0
    after: Slot | None = None
    rows: int = 0
    pages: int = 0
    """The size of its entries after the last scan."""


class _Bookmark(Struct):
    position: int | None = None
    placement: str = ""
    tables: dict[int, _Coverage] = {}


class Entry(NamedTuple):
    slot: Slot
    due_s: int
    is_retry: bool = False
    """Whether the owners before this one have had their time."""


class ExpiryIndex:
    def __init__(self, replicas: LocalReplicas) -> None:
        self._replicas, self._index = replicas, replicas.due_index
        self._queues = self._index.queues[EXPIRING_ITEM]
        saved = self._index.bookmark
        self._bookmark = unpack(saved, _Bookmark) if saved else _Bookmark()
        self._index.bookmark = pack(self._bookmark)
        if self._bookmark.position is not None:
            replicas.position = self._bookmark.position
        self._turns: deque[bytes] = deque()
        """The prefixes of the queues that have due entries."""
        self._survey_ms = 0
        """No other queue has an earlier entry."""

    def follow_tables(self, tables: Mapping[int, LocalTable], now_s: int) -> None:
        """Scan the tables whose expiry is new, and forget those that have none any more."""
        before, self._bookmark.tables = self._bookmark.tables, {}
        for id, table in tables.items():
            if (field := table.definition.expiry) is not None:
                old = before.get(id)  # it is from the future if a wrong clock has been corrected
                is_known = old is not None and old.field == field and old.since_s <= now_s
                new = _Coverage(field, now_s, self._replicas.partitions)
                self._bookmark.tables[id] = before[id] if is_known else new
        for prefix in [*self._queues]:
            if table_of_key(ItemKey(prefix)) not in self._bookmark.tables:
                self._index.drop_queue(EXPIRING_ITEM, prefix)
        self._save()

    def record_position(self, *, has_gap: bool) -> None:
        """Record that the writes from `read_changes` have their entries, or were missed."""
        bookmark, placement = self._bookmark, repr(self._replicas.placement)
        if has_gap or placement != bookmark.placement:
            self._scan_again(*bookmark.tables)
        bookmark.position, bookmark.placement = self._replicas.position, placement
        self._save()

    def add(self, entry: Entry) -> None:
        """Add an entry, unless its table has no expiry."""
        slot = entry.slot
        if (coverage := self._bookmark.tables.get(slot.table)) is not None:
            partition = PartitionId(self._replicas.find_partition(slot))
            key = item_key(partition, TableId(slot.table), slot.key, slot.sort_key)
            time_ms = 1000 * max(entry.due_s, coverage.since_s)
            self._index.add(EXPIRING_ITEM, time_ms, key, entry.is_retry)
            self._survey_ms = min(self._survey_ms, time_ms)

    def take(self, now_s: int, limit: int) -> list[Entry]:
        """Remove some due entries, if there are any. The tables and partitions take turns."""
        now_ms = 1000 * now_s
        while self._turns or self._survey(now_ms):
            prefix = self._turns.popleft()
            if (queue := self._queues.get(prefix)) is None:
                continue
            try:
                taken = queue.peek(now_ms, limit, self._index.page_bytes)
            except CorruptData:
                self._index.drop_queue(EXPIRING_ITEM, prefix)
                self._scan_again(table_of_key(ItemKey(prefix)))
                self._save()
                continue
            queue.remove(taken)
            if queue.find_earliest_ms() == NEVER_MS:
                self._index.drop_queue(EXPIRING_ITEM, prefix)
            if taken:
                return [_parse_entry(prefix, each) for each in taken]
        return []

    def find_earliest_s(self) -> int:
        times_ms = (queue.find_earliest_ms() for queue in self._queues.values())
        return min(times_ms, default=NEVER_MS) // 1000

    def get_since_s(self, table: int) -> int:
        coverage = self._bookmark.tables.get(table)
        return NEVER_MS // 1000 if coverage is None else coverage.since_s

    def list_scans(self) -> list[int]:
        """Return the tables that have an unfinished scan."""
        return [id for id, each in self._bookmark.tables.items() if each.partitions_left]

    def compact(self) -> None:
        """Scan the tables whose entries may be mostly duplicates."""
        pages = self._count_pages()
        for id, each in [*self._bookmark.tables.items()]:
            limit = 2 * each.pages + each.rows // ROWS_PER_PAGE + SPARE_PAGES
            if not each.partitions_left and pages[id] > limit:
                self._scan_again(id)
                self._save()

    async def scan(self, table: int, steps: int) -> AsyncIterator[tuple[Slot, bytes | None]]:
        """Yield the next registers of a table's scan. The caller adds their entries."""
        replicas, at = self._replicas, self._bookmark.tables.get(table)
        while steps > 0 and at and at.partitions_left and at is self._bookmark.tables.get(table):
            prefix = table_bounds(PartitionId(at.partition), TableId(table))[0]
            if at.after is None and prefix in self._queues:
                self._index.drop_queue(EXPIRING_ITEM, prefix)
            rows = []
            if replicas.find_rank(table, at.partition) is not None:
                rows = await replicas.read_rows(table, at.partition, at.after)
            for row in rows:
                yield row
            steps -= len(rows) or 1
            at.after, at.rows = rows[-1][0] if rows else None, at.rows + len(rows)
            if not rows:
                at.partition = (at.partition + 1) % replicas.partitions
                at.partitions_left -= 1
                at.pages = 0 if at.partitions_left else self._count_pages()[table]
        self._save()

    def _scan_again(self, *tables: int) -> None:
        """A scan starts at the partition that the last one reached, so that none is starved."""
        for id in tables:
            if old := self._bookmark.tables.get(id):
                new = _Coverage(old.field, old.since_s, self._replicas.partitions, old.partition)
                self._bookmark.tables[id] = new

    def _survey(self, now_ms: int) -> bool:
        if self._survey_ms <= now_ms:
            times_ms = {prefix: queue.find_earliest_ms() for prefix, queue in self._queues.items()}
            self._turns.extend(prefix for prefix, each in times_ms.items() if each <= now_ms)
            self._survey_ms = min(times_ms.values(), default=NEVER_MS)
        return bool(self._turns)

    def _count_pages(self) -> Counter[int]:
        pages: Counter[int] = Counter()
        for prefix, queue in self._queues.items():
            pages[table_of_key(ItemKey(prefix))] += len(queue.page_numbers)
        return pages

    def _save(self) -> None:
        if not self._index.bookmark:  # the store has discarded all entries
            self._scan_again(*self._bookmark.tables)
        self._index.bookmark = pack(self._bookmark)


def _parse_entry(prefix: bytes, entry: bytes) -> Entry:
    slot = Slot(*parse_item_key(ItemKey(prefix + entry[TIME_BYTES:]))[1:])
    return Entry(slot, read_time_ms(entry) // 1000, is_retry_entry(entry))
