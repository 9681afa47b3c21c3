"""Decides when LMDB reads are worth prefetching, and tracks the prefetches (decision 097).

A prefetch walks the B-tree (`page_walk`) and costs several times as much as a cached read. So walks
run only while the event loop's thread reads from the disk, through page faults or through the walks
themselves. Gets and scans are switched on separately, because tombstone GC scans data that clients
never read.
"""

from collections.abc import Callable, Hashable
from functools import partial
from typing import Final

from dynamo.model.types import ItemKey
from dynamo.ports import Prefetcher
from dynamo.storage import system
from dynamo.storage.table.disk_speed import DiskSpeed
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.page_walk import WALK_ERRORS, Walk, walk_key_range, walk_keys, walk_range

PAGES_TO_START: Final = 4
"""Pages read from the disk within `WINDOW_MS` that start prefetching. Raising it: more reads block;
lowering it: rare faults cause many needless walks."""
WINDOW_MS: Final = 100.0
GETS_PER_PAGE: Final = 16
"""Gets are prefetched while fewer gets than this reach the table for each page read from the disk.
Raising it: fewer gets block, but a table that is mostly cached serves fewer."""
FAST_DISK_GETS_PER_PAGE: Final = 1
"""The same for a fast disk, where a walk takes about as long as waiting for a page."""
GETS_TO_STOP: Final = 256
"""The sample of gets that can stop their prefetching."""
RANGES_TO_STOP: Final = 32
"""Cached ranges in a row that stop the prefetching of scans."""
QUIET_MS: Final = 30_000.0
"""Time without a read from the disk that stops both."""
WALKS_MAX: Final = 2048
"""Unfinished walks that are remembered; an older one starts again if it is still wanted."""


class TablePrefetcher(Prefetcher):
    """Prefetches from an LMDB table. Only the event loop may call it."""

    def __init__(self, table: LmdbTable) -> None:
        self._table = table
        self._is_supported = table.has_cached_reads
        self._walks: dict[Hashable, Walk[None]] = {}
        # After a restart the page cache may be cold.
        self.is_active = self._loads_keys = self._is_supported and table.count_rows() > 0
        self._ranges_left = RANGES_TO_STOP if self.is_active else 0
        self._range_pages = 0
        """Pages read by walks of ranges, which say nothing about gets."""
        self._checked_pages = self._window_pages = self._window_gets = 0
        self._now_ms = self._window_end_ms = self._quiet_end_ms = 0.0
        self._speed = DiskSpeed()

    def adapt(self, now_ms: float) -> None:
        if not self._is_supported:
            return
        self._now_ms, total = now_ms, system.count_pages_read()
        if not self._quiet_end_ms:  # the first call from this thread
            self._window_pages = total - self._range_pages
        if total != self._checked_pages or not self._quiet_end_ms:
            self._checked_pages, self._quiet_end_ms = total, now_ms + QUIET_MS
        pages = total - self._range_pages - self._window_pages
        gets = self._table.gets - self._window_gets
        gets_per_page = FAST_DISK_GETS_PER_PAGE if self._speed.is_fast(now_ms) else GETS_PER_PAGE
        is_cold = pages * gets_per_page >= gets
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
        is_new = keys not in self._walks
        poll = partial(self._advance, keys, lambda: walk_keys(self._table.read_roots(), keys))
        return poll() or (is_new and len(keys) == 1 and self._speed.probe(poll, self._now_ms))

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
            return True
        before = system.count_pages_read()
        is_loaded = self._advance((walk, scan), lambda: walk(self._table.read_roots(), *scan))
        pages = system.count_pages_read() - before
        self._range_pages += pages
        self._ranges_left = self._ranges_left - 1 if is_loaded and not pages else RANGES_TO_STOP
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
