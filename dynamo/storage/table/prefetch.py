"""Decides when LMDB reads are worth prefetching, and tracks the prefetches.

A prefetch walks the B-tree (`page_walk`) and costs several times as much as a cached read. So walks
run only while the event loop's thread reads from the disk, through page faults or through the walks
themselves. Gets and scans are switched on separately, because tombstone GC scans data that clients
never read. The limits below are for a slow disk; a faster disk's pages count for less.

Nothing is prefetched for hints, keys longer than 510 bytes, change streams, read repair and the
later rounds of a query.

See design/storage.md#cold-reads.
"""

from collections.abc import Callable, Hashable
from typing import Final

from dynamo.model.types import ItemKey
from dynamo.ports import Prefetcher
from dynamo.storage import system
from dynamo.storage.table.disk_speed import DiskSpeed, find_statistics
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.page_walk import WALK_ERRORS, Walk, walk_key_range, walk_keys, walk_range

PAGES_TO_START: Final = 4
"""Pages read from the disk within `WINDOW_MS` that start prefetching. Raising it: more reads block;
lowering it: rare faults cause many needless walks."""
WINDOW_MS: Final = 100.0
GETS_PER_PAGE: Final = 16
"""Gets are prefetched while fewer gets than this reach the table for each page read from the disk.
Raising it: fewer gets block, but a table that is mostly cached serves fewer."""
SLOW_READ_MS: Final = 2.0
"""The read latency from which a page counts in full: about the CPU time of `GETS_PER_PAGE` walks.
Raising it: more reads block on disks that are faster than this."""
FAST_READ_MS: Final = 0.4
"""Gets are not prefetched up to this read latency, about the CPU time of parking and polling one.
Raising it: more gets block; lowering it: prefetching can overload a node."""
GETS_TO_STOP: Final = 256
"""The sample of gets that can stop their prefetching."""
RANGES_TO_STOP: Final = 32
"""Cached ranges in a row that stop the prefetching of scans."""
RANGES_PER_PAGE: Final = 4
"""Each page that a walk reads from the disk delays that stop by this many ranges."""
QUIET_MS: Final = 30_000.0
"""Time without a read from the disk that stops both."""
WALKS_MAX: Final = 2048
"""Unfinished walks that are remembered; an older one starts again if it is still wanted."""


class TablePrefetcher(Prefetcher):
    """Prefetches from an LMDB table. Only the event loop may call it."""

    def __init__(self, table: LmdbTable, speed: DiskSpeed | None = None) -> None:
        self._table = table
        self.is_supported = table.has_cached_reads
        self._walks: dict[Hashable, Walk[None]] = {}
        # After a restart the page cache may be cold.
        self.is_active = self._loads_keys = self.is_supported and table.count_rows() > 0
        self._ranges_left: float = RANGES_TO_STOP if self.is_active else 0
        self._range_pages = 0
        """Pages read by walks of ranges, which say nothing about gets."""
        self._checked_pages = self._window_pages = self._window_gets = 0
        self._window_end_ms = self._quiet_end_ms = 0.0
        self._speed = speed or DiskSpeed(find_statistics(table.path))
        self._page_weight = 1.0

    def adapt(self, now_ms: float) -> None:
        if not self.is_supported:
            return
        total = system.count_pages_read()
        if not self._quiet_end_ms:  # the first call from this thread
            self._window_pages = total - self._range_pages
        if total != self._checked_pages or not self._quiet_end_ms:
            self._checked_pages, self._quiet_end_ms = total, now_ms + QUIET_MS
            self._page_weight = min(self._speed.measure_read_ms(now_ms) / SLOW_READ_MS, 1.0)
        pages = (total - self._range_pages - self._window_pages) * self._page_weight
        gets = self._table.gets - self._window_gets
        is_slow = self._page_weight * SLOW_READ_MS > FAST_READ_MS
        is_cold = is_slow and pages * GETS_PER_PAGE >= gets
        if pages >= PAGES_TO_START:
            self._ranges_left = RANGES_TO_STOP
            self._loads_keys |= is_cold
        is_over = gets >= GETS_TO_STOP if self._loads_keys else now_ms >= self._window_end_ms
        if is_over:
            self._loads_keys &= is_cold
            self._window_pages, self._window_gets = total - self._range_pages, self._table.gets
            self._window_end_ms = now_ms + WINDOW_MS
        if now_ms >= self._quiet_end_ms:
            self._loads_keys, self._ranges_left = False, 0
        self.is_active = self._loads_keys or self._ranges_left > 0
        if not self.is_active:
            self._walks.clear()

    def load_keys(self, keys: tuple[ItemKey, ...]) -> bool:
        if not self._loads_keys:
            self._walks.pop(keys, None)
            return True
        return self._advance(keys, lambda: walk_keys(self._table.read_roots(), keys))

    def load_range(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> bool:
        return self._load_range(walk_range, (after, until, limit, reverse))

    def load_key_range(self, after: ItemKey, until: ItemKey, limit: int) -> bool:
        return self._load_range(walk_key_range, (after, until, limit, False))

    def _load_range(
        self, walk: Callable[..., Walk[None]], scan: tuple[bytes, bytes, int, bool]
    ) -> bool:
        if self._ranges_left <= 0:
            self._walks.pop((walk, scan), None)
            return True
        before = system.count_pages_read()
        is_loaded = self._advance((walk, scan), lambda: walk(self._table.read_roots(), *scan))
        pages = system.count_pages_read() - before
        self._range_pages += pages
        earned = pages * self._page_weight * RANGES_PER_PAGE
        self._ranges_left = min(self._ranges_left - is_loaded + earned, RANGES_TO_STOP)
        return is_loaded

    def _advance(self, read: Hashable, start: Callable[[], Walk[None]]) -> bool:
        """Run a read's walk as far as it goes without waiting; return whether it has ended."""
        try:
            walk = self._walks.pop(read, None) or start()
            next(walk)
        except (StopIteration, *WALK_ERRORS):  # The read itself reports damage.
            return True
        if len(self._walks) >= WALKS_MAX:
            del self._walks[next(iter(self._walks))]
        self._walks[read] = walk
        return False
