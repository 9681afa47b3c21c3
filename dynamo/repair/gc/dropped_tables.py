"""The data of dropped tables is removed, a slice at a time, wherever it lies.

    places of dropped ids (partition by partition) ─▶ rows ─▶ removed, logged
    hints ─▶ those for items of dropped tables ─▶ removed

Nothing asks for these rows and nothing new arrives for them: a replica refuses a table that it does
not know, ids are never used again, and `covers` keeps them out of what is copied. So one pass
after each start and each epoch is enough, also for a node that was away when the table was dropped.
"""

from typing import Any

from dynamo.component import Component
from dynamo.model.keys import (
    is_register_key,
    item_of_register,
    register_key,
    table_bounds,
    table_of_key,
)
from dynamo.model.schema import Schema
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import MEMORY_FULL, RecordStore
from dynamo.repair.handoff.hints import Hints

ROWS_AT_ONCE = 32
"""Removed in one slice; they are read for that, and may be large."""
PLACES_AT_ONCE = 16
"""Places of one slice in which nothing is found; each costs a look into the table."""
PAUSE_MS = 20.0
"""Rest after each slice at full pace. Raising it: less is taken from the foreground, room is given
back later."""
RETRY_MS = 1000.0
"""While the store has no room for a removal."""


class DroppedTableCleanup(Component):
    """What this node still holds of tables that are gone."""

    kind = "dropped tables"

    def __init__(self, store: RecordStore, hints: Hints, schema: Schema, partitions: int) -> None:
        """`store`: the one that keeps hash trees true."""
        self._store, self._hints, self._schema = store, hints, schema
        self._places = [
            place
            for partition in map(PartitionId, reversed(range(partitions)))
            for first, last in schema.dropped
            for place in _places(partition, TableId(first), TableId(last))
        ]
        self._owners: list[NodeId] = sorted(hints.kept()) if schema.dropped else []
        """Those for whom hints are still to be looked through."""
        self._after = ItemKey(b"")
        self._due_ms, self._pause_ms = 0.0, PAUSE_MS

    def pace(self, share: float) -> None:
        """Take this share (above 0, at most 1) of what is taken at full pace."""
        assert 0 < share <= 1, "a pace is a share"
        self._pause_ms = PAUSE_MS / share

    def covers(self, key: ItemKey) -> bool:
        """Whether an item, or what an owner remembers of one, is of a table that is gone."""
        item = item_of_register(key) if is_register_key(key) else key
        return self._schema.is_dropped(table_of_key(item))

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """One slice."""
        if now_ms < self._due_ms or not (self._places or self._owners):
            return []
        if self._store.refusal() == MEMORY_FULL:  # a removal takes room as well
            self._due_ms = now_ms + RETRY_MS
            return []
        self._due_ms = now_ms + self._pause_ms
        if self._owners:
            self._look_through_hints(self._owners[-1])
            return []
        for _ in range(PLACES_AT_ONCE):
            if not self._places or self._removed(*self._places[-1]):
                break
            self._places.pop()
        return []

    def deadline(self) -> float | None:
        """When the next slice is due."""
        return self._due_ms if self._places or self._owners else None

    def status(self, now_ms: float) -> dict[str, Any]:
        """How many places are still to be looked at."""
        return {"places_of_dropped_tables": len(self._places)}

    def _removed(self, first: ItemKey, until: ItemKey) -> int:
        """Remove the next rows of a place, damaged ones included; how many."""
        rows = [key for key, _ in self._store.scan(first, until, ROWS_AT_ONCE)]
        if not rows:
            rows = [ItemKey(key) for key in self._store.damaged_keys if first < key < until]
        for key in rows:
            self._store.delete(key, None)
        return len(rows)

    def _look_through_hints(self, owner: NodeId) -> None:
        page = self._hints.page(owner, self._after)
        for hint in page:
            if self.covers(hint.key):
                self._hints.drop(hint)
        self._after = page[-1].key if page else ItemKey(b"")
        if not page:
            self._owners.pop()


def _places(
    partition: PartitionId, first: TableId, last: TableId
) -> tuple[tuple[ItemKey, ItemKey], ...]:
    """Where a partition's rows of these tables lie, and its registers: after, until."""
    after, until = table_bounds(partition, first)[0], table_bounds(partition, last)[1]
    return (after, until), (register_key(after), register_key(until))
