"""Decides when reads of the table are worth prefetching, and tracks the walks (decision 097).

A walk costs several times as much as a cached read, so none runs while the data is in the page
cache. Page faults on the event loop switch them on, and a run of walks without a miss switches them
off. Gets and scans are switched separately, because the sweep reads data that clients never do.
"""

from collections.abc import Callable, Hashable
from typing import Final

from dynamo.model.types import ItemKey
from dynamo.ports import Prefetcher
from dynamo.storage import system
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.page_walk import WALK_ERRORS, Walk, walk_keys, walk_range

FAULTS_TO_START: Final = 4
"""Page faults within `FAULT_WINDOW_MS` that start prefetching. Raising it: more reads block;
lowering it: rare faults cause many needless walks."""
FAULT_WINDOW_MS: Final = 100.0
KEYS_TO_STOP: Final = 256
"""Cached keys in a row that stop the prefetching of gets."""
RANGES_TO_STOP: Final = 32
"""Cached ranges in a row that stop the prefetching of scans."""
QUIET_MS: Final = 30_000.0
"""Time without a miss or a fault that stops both."""
WALKS_MAX: Final = 2048
"""Unfinished walks that are remembered; an older one starts again if it is still wanted."""


class TablePrefetcher(Prefetcher):
    """Prefetches from an LMDB table. Only the event loop may call it."""

    def __init__(self, table: LmdbTable) -> None:
        self._table = table
        self._is_supported = table.has_cached_reads
        self._walks: dict[Hashable, Walk[None]] = {}
        self._keys_left = self._ranges_left = 0
        self._has_missed = False
        self._faults = self._window_faults = 0
        self._window_end_ms = self._quiet_end_ms = 0.0
        if table.count_rows():  # The page cache may be cold.
            self._start()

    def check_faults(self, now_ms: float) -> None:
        if not self._is_supported:
            return
        faults = system.count_thread_faults()
        if now_ms >= self._window_end_ms:
            self._window_faults, self._window_end_ms = self._faults, now_ms + FAULT_WINDOW_MS
        self._faults = faults
        if faults - self._window_faults >= FAULTS_TO_START:
            self._window_faults = faults
            self._start()
        if self._has_missed:
            self._has_missed, self._quiet_end_ms = False, now_ms + QUIET_MS
        elif now_ms >= self._quiet_end_ms:
            self._keys_left = self._ranges_left = 0
        self.is_active = self._keys_left > 0 or self._ranges_left > 0
        if not self.is_active:
            self._walks.clear()

    def load_keys(self, keys: tuple[ItemKey, ...]) -> bool:
        if self._keys_left <= 0:
            return True
        is_new = keys not in self._walks
        if not self._advance(keys, lambda: walk_keys(self._table.read_roots(), keys)):
            self._keys_left = KEYS_TO_STOP
            return False
        self._keys_left -= len(keys) if is_new else 0
        return True

    def load_range(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> bool:
        if self._ranges_left <= 0:
            return True
        scan = after, until, limit, reverse
        is_new = scan not in self._walks
        if not self._advance(scan, lambda: walk_range(self._table.read_roots(), *scan)):
            self._ranges_left = RANGES_TO_STOP
            return False
        self._ranges_left -= is_new
        return True

    def _start(self) -> None:
        if self._is_supported:
            self._keys_left, self._ranges_left = KEYS_TO_STOP, RANGES_TO_STOP
            self.is_active = self._has_missed = True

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
        self._has_missed = True
        return False
