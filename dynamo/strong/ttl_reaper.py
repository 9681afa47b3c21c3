"""Strong values that have ended, and for which nobody asks: an owner has them deleted.

    registers, some at a time ─▶ one has ended by now ─▶ its item is proposed anew, without it

That is what a read of the item would do (dynamo.strong.register): a change by a majority, so nobody
is shown the value afterwards, and who follows the table is told. Of each item the first owner that
is up sees to it. If two do, the second finds nothing to delete. A pass begins an interval after the
last one, and after the start: by then the clocks of others are known.
"""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component
from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.model.keys import item_of_register, register_key, table_bounds
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import RecordStore
from dynamo.ring.joint import Rings
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import decode_register, lived_out

ROWS_AT_ONCE = 64
PLACES_AT_ONCE = 16
"""Places of one slice in which there is little."""
PAUSE_MS = 250.0
"""Rest after each slice: a million items take an hour. Raising it: less is taken from clients, and
what has ended takes room for longer."""


class StrongTtlReaper(Component):
    """The sweep over the registers that this node holds as an owner."""

    kind = "endings"

    def __init__(
        self,
        me: NodeId,
        rings: Rings,
        tables: tuple[TableConfig, ...],
        store: RecordStore,
        interval_ms: float,
        hindmost_ms: Callable[[], int],
        propose_anew: Callable[[ItemKey, float], None],
    ) -> None:
        self._store, self._hindmost_ms, self._propose_anew = store, hindmost_ms, propose_anew
        self._places = [
            (frozenset(owners[: owners.index(me)]), PartitionId(partition), table.id)
            for partition in range(rings.ring.partitions)
            for table in tables
            if table.is_strong and me in (owners := rings.owners(PartitionId(partition), table.n))
        ]
        """Each with the owners that come before this one."""
        self._at, self._after = 0, ItemKey(b"")
        self._due_ms: float | None = None
        self._pause_ms, self._interval_ms = PAUSE_MS, interval_ms

    def pace(self, share: float) -> None:
        """Take this share (above 0, at most 1) of what is taken at full pace."""
        assert 0 < share <= 1, "a pace is a share"
        self._pause_ms = PAUSE_MS / share

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """Look at the next registers."""
        if self._due_ms is None:
            self._due_ms = now_ms + self._interval_ms
        if not self._places or now_ms < self._due_ms:
            return []
        self._due_ms, seen = now_ms + self._pause_ms, 0
        for _ in range(PLACES_AT_ONCE):
            seen += self._look(up, now_ms)
            if not (self._at or self._after):
                self._due_ms = now_ms + self._interval_ms
                break
            if seen >= ROWS_AT_ONCE:
                break
        return []

    def deadline(self) -> float | None:
        """The next slice."""
        return (self._due_ms or 0.0) if self._places else None

    def _look(self, up: set[NodeId], now_ms: float) -> int:
        """How many there were of the next ones, which are all of one place."""
        before, partition, table = self._places[self._at]
        first, until = map(register_key, table_bounds(partition, table))
        rows: list[tuple[ItemKey, bytes]] = []
        if before.isdisjoint(up):
            rows = self._store.scan(max(first, self._after), until, ROWS_AT_ONCE)
        for key, data in rows:
            if self._has_ended(data):
                self._propose_anew(item_of_register(key), now_ms)
        self._after = rows[-1][0] if len(rows) == ROWS_AT_ONCE else ItemKey(b"")
        if not self._after:
            self._at = (self._at + 1) % len(self._places)
        return len(rows)

    def _has_ended(self, data: bytes) -> bool:
        try:
            register = decode_register(Acceptor.decoded(data).value)
        except CorruptData:
            return False  # whoever asks for it finds that
        return lived_out(register, self._hindmost_ms) is not register
