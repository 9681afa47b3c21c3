"""Deletes expired values of strong tables that no client reads (decision 046).

The first reachable owner runs a no-op round, as a read would. The delete is therefore decided by a
quorum and appears in change streams; a duplicate round deletes nothing. Passes are one interval
apart. The first also waits an interval, so that the peers' clocks are known.
"""

from collections.abc import Callable

from dynamo.component import Component
from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.messages.events import Effect
from dynamo.model.keys import item_of_register, register_key, table_bounds
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import RecordStore
from dynamo.ring.joint import Rings
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import apply_expiry, decode_register

ROWS_AT_ONCE = 64
RANGES_AT_ONCE = 16
"""Key ranges scanned per step, at most."""
PAUSE_MS = 250.0
"""Pause between steps: a million items take an hour. Raising it favours clients and keeps expired
values on disk longer."""


class StrongTtlReaper(Component):
    """Sweeps the registers that this node owns."""

    kind = "endings"

    def __init__(
        self,
        me: NodeId,
        rings: Rings,
        tables: tuple[TableConfig, ...],
        store: RecordStore,
        interval_ms: float,
        expiry_clock_ms: Callable[[], int],
        propose_again: Callable[[ItemKey, float], None],
    ) -> None:
        self._store, self._expiry_clock_ms, self._propose_noop = (
            store,
            expiry_clock_ms,
            propose_again,
        )
        self._ranges = [
            (frozenset(owners[: owners.index(me)]), PartitionId(partition), table.id)
            for partition in range(rings.ring.partitions)
            for table in tables
            if table.is_strong and me in (owners := rings.owners(PartitionId(partition), table.n))
        ]
        """(owners ahead of this node, partition, table)."""
        self._range_index, self._after = 0, ItemKey(b"")
        self._due_ms: float | None = None
        self._pause_ms, self._interval_ms = PAUSE_MS, interval_ms

    def pace(self, share: float) -> None:
        assert 0 < share <= 1, "share out of range"
        self._pause_ms = PAUSE_MS / share

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        if self._due_ms is None:
            self._due_ms = now_ms + self._interval_ms
        if not self._ranges or now_ms < self._due_ms:
            return []
        self._due_ms, scanned = now_ms + self._pause_ms, 0
        for _ in range(RANGES_AT_ONCE):
            scanned += self._scan(up, now_ms)
            if not (self._range_index or self._after):
                self._due_ms = now_ms + self._interval_ms
                break
            if scanned >= ROWS_AT_ONCE:
                break
        return []

    def deadline(self) -> float | None:
        return (self._due_ms or 0.0) if self._ranges else None

    def _scan(self, up: set[NodeId], now_ms: float) -> int:
        """Check the next registers of the current range and return their number."""
        preferred_owners, partition, table = self._ranges[self._range_index]
        first, until = map(register_key, table_bounds(partition, table))
        rows: list[tuple[ItemKey, bytes]] = []
        if preferred_owners.isdisjoint(up):
            rows = self._store.scan(max(first, self._after), until, ROWS_AT_ONCE)
        for key, data in rows:
            if self._is_expired(data):
                self._propose_noop(item_of_register(key), now_ms)
        self._after = rows[-1][0] if len(rows) == ROWS_AT_ONCE else ItemKey(b"")
        if not self._after:
            self._range_index = (self._range_index + 1) % len(self._ranges)
        return len(rows)

    def _is_expired(self, data: bytes) -> bool:
        try:
            register = decode_register(Acceptor.decoded(data).value)
        except CorruptData:
            return False  # the next access repairs it
        return apply_expiry(register, self._expiry_clock_ms) is not register
