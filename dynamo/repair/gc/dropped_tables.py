"""Deletes the records, registers and hints of dropped tables in the background.

No new rows can arrive: replicas refuse unknown tables, table ids are never reused, and `covers`
filters partition copies. One pass per boot and epoch is therefore enough, even on a node that was
down during the drop.

Each write to this node adds to the rows that are deleted, whatever the governor's share. So tables
that are filled and dropped in a loop cannot outrun the cleanup.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import PacedComponent
from dynamo.messages.events import Effect
from dynamo.model.keys import (
    is_register_key,
    item_of_register,
    register_key,
    table_bounds,
    table_of_key,
)
from dynamo.model.schema import NO_SCHEMA, Schema
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.pacing import Pace
from dynamo.ports import MEMORY_FULL, PREFETCH_RETRY_MS, RecordStore
from dynamo.repair.handoff.hints import HintStore

ROWS_AT_ONCE = 32
"""Rows deleted per scan, and per pause on an idle node. They are read first and may be large."""
RANGE_COST_ROWS = 2
"""What checking an empty key range counts as."""
ROWS_PER_WRITE = 2
"""Further rows deleted for each write. Raising it frees space sooner, and slows writers more."""
STEP_ROWS, STEP_BYTES = 512, 1 << 20
"""Either ends a step. Raising them: longer event loop pauses."""
PAUSE_MS = 20.0
"""Pause between steps. Raising it favours clients and frees space later."""
RETRY_MS = 1000.0
"""Delay while the memtable is full."""


class DroppedTableCleanup(PacedComponent):
    pace = Pace("dropped tables", pause_ms_max=PAUSE_MS / 4)

    def __init__(
        self,
        store: RecordStore,
        hints: HintStore,
        schema: Schema,
        partitions: int,
        announce: Callable[[ItemKey, None], None],
    ) -> None:
        """`store` must be the wrapper that maintains the Merkle trees of records.
        `announce` tells those of registers of a removal."""
        self._announce = announce
        self._store, self._hints, self._partitions = store, hints, partitions
        self._schema = NO_SCHEMA
        self._remaining: dict[tuple[int, int], int] = {}
        """The number of key ranges still to clean, by range of table ids."""
        self._owners: list[NodeId] = []
        """Owners whose hints are still to be scanned."""
        self._after = ItemKey(b"")
        self._due_ms = 0.0
        self._range = 0
        """The next key range. It wraps around, so that frequent drops starve no partition."""
        self._owed_rows = self._log_position = 0
        self._oldest_ms: float | None = None
        """Since when the oldest row may have waited in this epoch."""
        self._lap_ms = 0.0
        self.follow(schema)

    def follow(self, schema: Schema) -> None:
        """Add the tables that were dropped since the previous schema."""
        for first, last in set(schema.dropped).difference(self._schema.dropped):
            # Adjacent ids merge into one range, which takes over the work of its parts.
            self._remaining = {
                ids: left for ids, left in self._remaining.items() if not first <= ids[0] <= last
            }
            self._remaining[first, last] = 2 * self._partitions
            self._owners, self._after = sorted(self._hints.kept()), ItemKey(b"")
        self._schema = schema
        self._store.unwatch(schema.is_dropped)

    def covers(self, key: ItemKey) -> bool:
        """Return whether an item or register key belongs to a dropped table."""
        item = item_of_register(key) if is_register_key(key) else key
        return self._schema.is_dropped(table_of_key(item))

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        if now_ms < self._due_ms or not self._has_work():
            return []
        if self._oldest_ms is None:
            self._oldest_ms = self._lap_ms = now_ms
            self._owed_rows = self._log_position = 0
        if self._store.refusal() == MEMORY_FULL:  # deletes need memtable space too
            self._due_ms = now_ms + RETRY_MS
            return []
        if self._owed_rows <= 0:
            self._owed_rows = ROWS_AT_ONCE
        self._owed_rows += ROWS_PER_WRITE * self._count_new_writes()
        owed_after, size = max(0, self._owed_rows - STEP_ROWS), 0
        while self._owed_rows > owed_after and size < STEP_BYTES and self._has_work():
            if self._owners:  # in turns, because each drop restarts the scan of the hints
                size += self._delete_hints(self._owners[-1])
            if self._remaining:
                size += self._clean(now_ms)
        self._due_ms = now_ms + (PREFETCH_RETRY_MS if self._owed_rows > 0 else PAUSE_MS)
        if not self._has_work():
            self._oldest_ms = None
        return []

    def deadline(self) -> float | None:
        return self._due_ms if self._has_work() else None

    def status(self, now_ms: float) -> dict[str, Any]:
        return {
            "places_of_dropped_tables": sum(self._remaining.values()),
            "dropped_table_lag_ms": 0 if self._oldest_ms is None else int(now_ms - self._oldest_ms),
        }

    def _has_work(self) -> bool:
        return bool(self._remaining or self._owners)

    def _count_new_writes(self) -> int:
        """The change log never reaches position 0, and then returns its end."""
        before, self._log_position = self._log_position, self._store.changed(0, 0).upto
        page = self._store.changed(before, 0)
        return page.left if page.reaches or not before else STEP_ROWS

    def _clean(self, now_ms: float) -> int:
        """Delete some rows or pass an empty range; return what that counts towards STEP_BYTES."""
        ids, left = next(iter(self._remaining.items()))
        first, until = _key_range(self._range, *ids)
        if not self._store.prefetcher.load_range(first, until, ROWS_AT_ONCE):
            return STEP_BYTES
        if size := self._delete_rows(first, until):
            return size
        self._owed_rows -= RANGE_COST_ROWS
        self._range = (self._range + 1) % (2 * self._partitions)
        if self._range == 0 and len(self._remaining) == 1:
            self._oldest_ms, self._lap_ms = self._lap_ms, now_ms
        self._remaining[ids] -= 1
        if left == 1:
            del self._remaining[ids]
        return 0

    def _delete_rows(self, first: ItemKey, until: ItemKey) -> int:
        """Delete the next rows of a range, including corrupt ones, and return their size."""
        rows = self._store.scan(first, until, ROWS_AT_ONCE)
        if not rows:
            rows = [(ItemKey(key), b"") for key in self._store.damaged_keys if first < key < until]
        for key, _ in rows:
            if is_register_key(key):
                self._announce(item_of_register(key), None)
            self._store.delete(key, None)
        self._owed_rows -= len(rows)
        return sum(len(key) + len(record) for key, record in rows)

    def _delete_hints(self, owner: NodeId) -> int:
        page = self._hints.page(owner, self._after)
        for hint in page:
            if self.covers(hint.key):
                self._hints.drop(hint)
        self._after = page[-1].key if page else ItemKey(b"")
        if not page:
            self._owners.pop()
        self._owed_rows -= 0 if self._remaining else len(page)
        return sum(len(hint.record) for hint in page)


def _key_range(index: int, first: int, last: int) -> tuple[ItemKey, ItemKey]:
    """Return the exclusive bounds of these tables' records, or registers if `index` is odd, in
    partition `index // 2`."""
    partition = PartitionId(index // 2)
    after, _ = table_bounds(partition, TableId(first))
    _, until = table_bounds(partition, TableId(last))
    return (register_key(after), register_key(until)) if index % 2 else (after, until)
