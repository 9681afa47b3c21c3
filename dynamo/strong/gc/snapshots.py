"""What a snapshot reads of a node's registers.

Invariant: a snapshot neither restores a collected value nor forgets its version. The registers
start with the node's floors. Those for which the node has no vote may have been collected
elsewhere, and are blanked; a majority of the owners has every decided value.
"""

from collections.abc import Set as AbstractSet

from dynamo.model.keys import (
    REGISTERS,
    is_register_key,
    item_of_register,
    partition_of_key,
    table_of_key,
)
from dynamo.model.types import ItemKey, PartitionId
from dynamo.ports import Pinned
from dynamo.strong.acceptor import INITIAL_ACCEPTOR
from dynamo.strong.acceptor_store import AcceptorView
from dynamo.strong.gc.floors import FLOORS_ROW

_BLANK = INITIAL_ACCEPTOR.encoded()
_RUN_BYTES = 12
"""A register's prefix, partition and table."""


class PinnedRegisters:
    """Wraps a point-in-time view, which must have been opened just now."""

    def __init__(
        self, pinned: Pinned, state: AcceptorView, ready: AbstractSet[PartitionId], floors: bytes
    ) -> None:
        self._pinned = pinned
        self._floors = floors
        self._me = state.me
        self._ring = state.rings.ring
        self._ready, self._tables = frozenset(ready), dict(state.tables)

    @property
    def damaged(self) -> int:
        return self._pinned.damaged

    def scan(self, after: ItemKey, until: ItemKey, limit: int) -> list[tuple[ItemKey, bytes]]:
        rows = self._pinned.scan(after, until, limit)
        if until <= REGISTERS[0]:
            return rows
        runs = {ItemKey(key[:_RUN_BYTES]) for key, _ in rows}
        if stale := {run for run in runs if is_register_key(run) and self._may_be_stale(run)}:
            rows = [(key, _BLANK if key[:_RUN_BYTES] in stale else record) for key, record in rows]
        if self._floors and after < FLOORS_ROW < until:
            return sorted([(FLOORS_ROW, self._floors), *rows])[:limit]
        return rows

    def close(self) -> None:
        self._pinned.close()

    def _may_be_stale(self, stored_key: ItemKey) -> bool:
        key = item_of_register(stored_key)
        partition, table = partition_of_key(key), self._tables.get(table_of_key(key))
        if table is None:  # ignored by the reader
            return False
        owners = self._ring.preference_list(partition, table.sides[0])
        return partition not in self._ready or self._me not in owners
