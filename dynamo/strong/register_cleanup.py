"""Registers of items that this node owned before a change of the ring: they go.

    the change has ended ─▶ places that are another's ─▶ some registers at a time ─▶ removed

Law: nobody counts what is removed. A change ends only once each new owner holds durably what a
quorum of those before had (`dynamo.membership.reconfiguration.change`), and from then on the new ones alone decide.
So nobody is asked, unlike with records (`dynamo.repair.handoff.former_owner`), whose stand-ins may still come.
Should this node own the partition again, it copies all of it before it votes.
"""

from typing import Any

from dynamo.component import Component
from dynamo.config import TableConfig
from dynamo.model.keys import register_key, table_bounds
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import MEMORY_FULL, RecordStore
from dynamo.ring.joint import Rings

ROWS_AT_ONCE = 16
"""Registers are read to be removed, and may be large."""
PLACES_AT_ONCE = 16
"""Places of one slice in which nothing is found."""
PAUSE_MS = 20.0
"""Rest after each slice. Raising it: less is taken from clients, room is given back later."""


class RegisterCleanup(Component):
    """What a former owner still remembers of strong items."""

    def __init__(
        self, me: NodeId, rings: Rings, tables: tuple[TableConfig, ...], store: RecordStore
    ) -> None:
        self._store, self._due_ms = store, 0.0
        self._left = [
            (PartitionId(partition), table.id)
            for partition in range(rings.ring.partitions)
            for table in tables
            if table.is_strong and me not in rings.owners(PartitionId(partition), table.n)
        ]
        """Places to be looked at, the next one last."""
        if rings.never_changed or rings.target is not None:
            self._left = []

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """Remove some."""
        if not self._left or now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + PAUSE_MS
        if self._store.refusal() == MEMORY_FULL:  # a removal takes room as well
            return []
        for _ in range(PLACES_AT_ONCE):
            if not self._left or self._removed_some():
                break
            self._left.pop()
        return []

    def deadline(self) -> float | None:
        """When `advance` has something to do."""
        return self._due_ms if self._left else None

    def _removed_some(self) -> bool:
        """Whether the next place still held registers."""
        first, until = map(register_key, table_bounds(*self._left[-1]))
        found = [key for key, _ in self._store.scan(first, until, ROWS_AT_ONCE)]
        found += [ItemKey(key) for key in self._store.damaged_keys if first < key < until]
        for key in found:
            self._store.delete(key, None)
        return bool(found)
