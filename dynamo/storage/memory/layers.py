"""Layers of records, the newest first, read as one; and how they were at one moment.

    memory (active) ─┐
    memory (frozen) ─┼─▶ newest(): of each key what the first layer says that has it
    checkpoint table ┘

A `Pinned` view costs nothing to take where memory has just been frozen: the active layer is empty
then, the frozen one never changes, and the table keeps what one read transaction sees. Meanwhile
the table's file grows by what is overwritten, and frozen writes stay in memory.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge

from dynamo.errors import CorruptData
from dynamo.model.types import ItemKey
from dynamo.storage.checksum import opened
from dynamo.storage.memory.memtable import Memtable
from dynamo.storage.table.port import PinnedTable

Rows = Iterable[tuple[bytes, bytes | None]]
"""Keys in order with their records; None for a removal. An empty tuple or list costs nothing."""


def newest(
    memory: Sequence[Rows],
    table: Rows,
    open_row: Callable[[bytes, bytes], bytes | None],
    limit: int,
    *,
    reverse: bool = False,
) -> list[tuple[ItemKey, bytes]]:
    """At most `limit` records of layers that are all in one order. `open_row`: what a sealed value
    of the table holds, or None for one that is to be left out."""
    found: list[tuple[ItemKey, bytes]] = []
    last: bytes | None = None
    of_table = len(memory)
    layers = [
        _of_age(-age if reverse else age, rows)
        for age, rows in enumerate((*memory, table))
        if rows  # most spans are empty in most layers, and one alone needs no merging
    ]
    for key, age, data in layers[0] if len(layers) == 1 else merge(*layers, reverse=reverse):
        if key == last:
            continue
        last = key
        in_table = abs(age) == of_table
        record = open_row(key, data) if in_table and data is not None else data
        if record is not None:
            found.append((ItemKey(key), record))
            if len(found) == limit:  # looking for one more would read a page more of the table
                break
    return found


class PinnedLayers:
    """An engine's records as they were at one moment."""

    def __init__(self, memory: Sequence[Memtable], table: PinnedTable) -> None:
        """Nobody changes `memory` any more."""
        self._memory, self._table = memory, table
        self.damaged = 0
        """How many records were left out so far because they cannot be read."""

    def scan(self, after: ItemKey, until: ItemKey, limit: int) -> list[tuple[ItemKey, bytes]]:
        """At most `limit` records with after < key < until, in key order."""
        memory = [layer.scan(after, until) for layer in self._memory]
        return newest(memory, self._table.scan(after, until), self._opened, limit)

    def close(self) -> None:
        """Let go of it."""
        self._memory = ()
        self._table.close()

    def _opened(self, key: bytes, data: bytes) -> bytes | None:
        try:
            return opened(key, data)
        except CorruptData:
            self.damaged += 1
            return None


def _of_age(age: int, rows: Rows) -> Iterator[tuple[bytes, int, bytes | None]]:
    """Rows that sort behind newer ones of the same key; going down, of ages 0, -1, -2. A function,
    because mypyc goes through all of a generator expression where it stands."""
    for key, data in rows:
        yield key, age, data
