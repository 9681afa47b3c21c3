"""A separate change history for each table that has been watched.

Invariant: a table's history has every write of it from the group `since` on, at the position that
`changed_keys` gives it. A reader can therefore switch between the two at any position.

The histories share one budget, and only the largest are shortened. So each is sure of an equal
share, and the writes of a table that nobody watches evict nothing.

See design/strong-tables.md#change-streams.
"""

from bisect import bisect_left
from collections.abc import Callable
from typing import Any

from dynamo.model.keys import REGISTERS
from dynamo.model.types import ItemKey, TableId
from dynamo.ports import PLACE_BITS, ChangeLogPage
from dynamo.storage.memory.memtable import ENTRY_BYTES

TAIL_BYTES = 16 << 10
"""What each checkpoint saves of each table again (`saved_history`). Lowering it: more parts."""

_REGISTER_PREFIX = REGISTERS[0]

SavedWrites = tuple[list[int], list[ItemKey], list[bytes]]
"""Positions, keys and records. Only registers have a record."""


class TableHistory:
    """One table's writes in log order, in flat lists."""

    def __init__(self, first: int) -> None:
        self.since = first
        self._positions: list[int] = []
        self._keys: list[ItemKey] = []
        self._records: list[bytes] = []
        self._totals = [0]
        """The cumulative size before each write, and after the last."""
        self._index: dict[ItemKey, list[int]] = {}
        """The positions of each key, among the first `_indexed` writes."""
        self._indexed = 0

    @property
    def size(self) -> int:
        return self._totals[-1] - self._totals[0]

    def add(self, position: int, key: ItemKey, record: bytes) -> int:
        """Append a write and return its size."""
        size = ENTRY_BYTES + len(key) + len(record)
        self._positions.append(position)
        self._keys.append(key)
        self._records.append(record)
        self._totals.append(self._totals[-1] + size)
        return size

    def read_keys(self, position: int, durable: int, limit: int) -> ChangeLogPage:
        """Return up to `limit` keys after a position, from groups up to `durable`."""
        begin, end = bisect_left(self._positions, position), self._find(durable + 1)
        upto = min(begin + limit, end)
        following = self._positions[upto] if upto < end else durable + 1 << PLACE_BITS
        return ChangeLogPage(tuple(self._keys[begin:upto]), following, end - upto, reaches=True)

    def behind(self, key: ItemKey, number: int, durable: int) -> tuple[bytes, ...]:
        """Return the records of a register in the groups from `number` up to `durable`."""
        for at in range(self._indexed, len(self._keys)):
            self._index.setdefault(self._keys[at], []).append(self._positions[at])
        self._indexed = len(self._keys)
        found = [
            each for each in self._index.get(key, ()) if number <= each >> PLACE_BITS <= durable
        ]
        return tuple([self._records[bisect_left(self._positions, each)] for each in found])

    def shorten(self, size: int) -> None:
        """Drop the oldest groups until at most `size` bytes remain."""
        self.since = self._find_newest(size)
        count = self._find(self.since)
        for key in set(self._keys[: min(count, self._indexed)]):
            positions = self._index[key]
            del positions[: bisect_left(positions, self.since << PLACE_BITS)]
            if not positions:
                del self._index[key]
        self._indexed = max(0, self._indexed - count)
        del self._positions[:count], self._keys[:count], self._records[:count], self._totals[:count]

    def forget(self, is_erased: Callable[[bytes], bool]) -> None:
        """Drop the writes of some keys."""
        for position, key, record in zip(*self._take_all(), strict=True):
            if not is_erased(key):
                self.add(position, key, record)

    def find_tail(self) -> int:
        return self._find_newest(TAIL_BYTES)

    def cut(self, first: int, end: int, size: int) -> tuple[int, SavedWrites]:
        start = self._find(first)
        filled = bisect_left(self._totals, self._totals[start] + size)
        if filled < self._find(end):
            end = (self._positions[filled - 1] >> PLACE_BITS) + 1
        span = slice(start, self._find(end))
        return end, (self._positions[span], self._keys[span], self._records[span])

    def prepend(self, first: int, copies: list[SavedWrites]) -> None:
        self.since = first
        for copy in [*copies, self._take_all()]:
            for position, key, record in zip(*copy, strict=True):
                self.add(position, key, record)

    def _take_all(self) -> SavedWrites:
        taken = self._positions, self._keys, self._records
        self._positions, self._keys, self._records, self._totals = [], [], [], [0]
        self._index, self._indexed = {}, 0
        return taken

    def _find(self, number: int) -> int:
        """Return the number of writes before a group."""
        return bisect_left(self._positions, number << PLACE_BITS)

    def _find_newest(self, size: int) -> int:
        """Return the first group from which the writes take at most `size` bytes."""
        surplus = bisect_left(self._totals, self._totals[-1] - size)
        return (self._positions[surplus - 1] >> PLACE_BITS) + 1 if surplus else self.since


class WatchedTables:
    """The histories of all watched tables."""

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.histories: dict[TableId, TableHistory] = {}
        self._room = 0
        """The bytes that may be added before the sizes are checked again."""

    def find(self, key: bytes) -> TableHistory | None:
        """Return the history for the key of a record or a register."""
        table = key[8:12] if key.startswith(_REGISTER_PREFIX) else key[2:6]
        return self.histories.get(TableId(int.from_bytes(table, "big")))

    def add(self, number: int, writes: dict[Any, Any]) -> None:
        """Append those keys of a group that belong to a watched table."""
        for position, key in enumerate(writes, number << PLACE_BITS):
            if (history := self.find(key)) is not None:
                record = writes[key] if key.startswith(_REGISTER_PREFIX) else b""
                self._room -= history.add(position, key, record)
        if self._room < 0:
            self._evict()

    def copy_tails(self, end: int) -> list[tuple[TableId, int, SavedWrites]]:
        """Return each table's tail and its first group. `end` is the next group."""
        firsts = {table: history.find_tail() for table, history in self.histories.items()}
        return [
            (table, first, self.histories[table].cut(first, end, TAIL_BYTES + 1)[1])
            for table, first in firsts.items()
        ]

    def restore(self, tails: list[tuple[TableId, int, SavedWrites]]) -> None:
        """Load the result of `copy_tails`."""
        for table, first, copy in tails:
            self.histories[table] = TableHistory(first)
            self.histories[table].prepend(first, [copy])

    def _evict(self) -> None:
        """Fit the budget. What a small history leaves of its share goes to the larger ones."""
        left, by_size = self.bytes_max, sorted(self.histories.values(), key=lambda each: each.size)
        for done, history in enumerate(by_size):
            history.shorten(left // (len(by_size) - done))
            left -= history.size
        self._room = self.bytes_max // 8
