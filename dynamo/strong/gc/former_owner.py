"""Deletes the registers that this node no longer owns after a ring change.

Unlike records, they need no handoff: strong tables use no fallbacks, and a change ends only after
each new owner has durably copied a quorum of the old ones. If this node regains a partition, it
copies it again before voting.
"""

from typing import Any

from dynamo.component import PacedComponent
from dynamo.config import TableConfig
from dynamo.messages.events import Effect
from dynamo.model.keys import REGISTERS, register_key, table_bounds
from dynamo.model.types import ItemKey, NodeId
from dynamo.pacing import FORMER_OWNER_PACE
from dynamo.ports import MEMORY_FULL, RecordStore
from dynamo.ring.joint import Rings
from dynamo.ring.unowned import RangeSearch, TableRange, UnownedTables

ROWS_AT_ONCE = 16
"""Registers deleted per step. They must be read first and may be large."""
RANGES_AT_ONCE = 16
"""The most seeks per step."""
PAUSE_MS = 20.0
"""The shortest pause between steps, which keeps the deletes from filling the memtable. The
governor lengthens it after a slow step. Raising it favours clients and frees space later."""


class RegisterCleanup(PacedComponent):
    pace = FORMER_OWNER_PACE

    def __init__(
        self, me: NodeId, rings: Rings, tables: tuple[TableConfig, ...], store: RecordStore
    ) -> None:
        self._store, self._due_ms = store, 0.0
        self._began_ms: float | None = None
        is_idle = rings.never_changed or rings.target is not None
        strong = {table.id: table.placement for table in tables if table.is_strong}
        self._search: RangeSearch | None = None
        if strong and not is_idle:
            partitions, unowned = range(rings.ring.partitions), UnownedTables(me, rings, strong)
            self._search = RangeSearch(store, partitions, unowned.list_in, prefix=REGISTERS[0])
        self._range: TableRange | None = None
        """The range that is being deleted."""

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        if self._search is None or not self._has_work() or now_ms < self._due_ms:
            return []
        self._began_ms = now_ms if self._began_ms is None else self._began_ms
        self._due_ms = now_ms + PAUSE_MS
        if self._store.refusal() == MEMORY_FULL:  # deletes need memtable space too
            return []
        for _ in range(RANGES_AT_ONCE):
            if not self._has_work():
                break
            self._range = self._range or self._search.seek()
            if self._range and self._delete_batch(self._range):
                break
            self._range = None
            if not self.job.has_time():
                break
        return []

    def deadline(self) -> float | None:
        return self._due_ms if self._has_work() else None

    def status(self, now_ms: float) -> dict[str, Any]:
        began_ms = self._began_ms if self._has_work() else None
        return {"former_register_lag_ms": 0 if began_ms is None else int(now_ms - began_ms)}

    def _has_work(self) -> bool:
        return bool(self._range or (self._search and self._search.count_partitions_left()))

    def _delete_batch(self, table_range: TableRange) -> bool:
        """Delete registers from a range, and return whether there were any."""
        first, until = map(register_key, table_bounds(*table_range))
        keys = [key for key, _ in self._store.scan(first, until, ROWS_AT_ONCE)]
        keys += [ItemKey(key) for key in self._store.damaged_keys if first < key < until]
        for key in keys:
            self._store.delete(key, None)
        return bool(keys)
