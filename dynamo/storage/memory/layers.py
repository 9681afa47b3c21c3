"""Merged scans over the memtables and the table, and point-in-time views of them.

A view has a copy of the active memtable, and shares the frozen one until that is flushed. The table
preserves the other rows when they change.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from typing import Any

from dynamo.errors import CorruptData
from dynamo.model.types import ItemKey
from dynamo.storage.memory.memtable import Memtable
from dynamo.storage.table.port import PinnedTable
from dynamo.storage.values import ValueCodec

Rows = Iterable[tuple[bytes, bytes | None]]
"""Ordered (key, record) pairs; None is a removal. An empty tuple or list is skipped."""


def merge_layers(
    memory: Sequence[Rows],
    table: Rows,
    open_row: Callable[[bytes, bytes], bytes | None],
    limit: int,
    *,
    reverse: bool = False,
) -> list[tuple[ItemKey, bytes]]:
    """Merge equally ordered layers, newest first, into at most `limit` records.

    `open_row` verifies a table value and returns None to skip it.
    """
    filled = [rows for rows in memory if rows]
    if not filled:  # usually at most one layer has rows, which needs no merge
        return _take_records(table, open_row, limit)
    if len(filled) == 1 and not table:
        return _take_records(filled[0], None, limit)
    records: list[tuple[ItemKey, bytes]] = []
    last: bytes | None = None
    table_age = len(filled)
    layers = [
        _tag_with_age(-age if reverse else age, rows) for age, rows in enumerate((*filled, table))
    ]
    for key, age, data in merge(*layers, reverse=reverse):
        if key == last:
            continue
        last = key
        in_table = abs(age) == table_age
        record = open_row(key, data) if in_table and data is not None else data
        if record is not None:
            records.append((ItemKey(key), record))
            if len(records) == limit:  # reading further could fetch another page
                break
    return records


def _take_records(
    rows: Rows, open_row: Callable[[bytes, bytes], bytes | None] | None, limit: int
) -> list[tuple[ItemKey, bytes]]:
    records: list[Any] = []
    for key, data in rows:
        record = data if open_row is None or data is None else open_row(key, data)
        if record is not None:
            records.append((key, record))
            if len(records) == limit:
                break
    return records


class PinnedLayers:
    """A point-in-time view of an engine's records."""

    def __init__(
        self,
        memory: Sequence[Memtable],
        pin_table: Callable[[Callable[[bytes], bool]], PinnedTable],
        codec: ValueCodec,
    ) -> None:
        """The memtables must stay unchanged. `pin_table` is given the test for their keys."""
        self._memory = memory
        self.table = pin_table(self._is_in_memory)
        self.is_open = True
        self.has_old_keys = False
        """Whether the preserved rows may be plaintext, or under an inactive key."""
        self._codec = codec
        self.damaged = 0
        """The number of corrupt records skipped so far."""

    def scan(self, after: ItemKey, until: ItemKey, limit: int) -> list[tuple[ItemKey, bytes]]:
        """At most `limit` records with after < key < until, in key order."""
        memory = [layer.scan(after, until) for layer in self._memory]
        return merge_layers(memory, self.table.scan(after, until, limit), self._verify_row, limit)

    def release_flushed(self, flushed: Memtable) -> None:
        """Drop a memtable that the table now holds, before anything newer is written there."""
        self._memory = [layer for layer in self._memory if layer is not flushed]

    def close(self) -> None:
        self.table.close()
        self._memory, self.is_open = (), False

    def _is_in_memory(self, key: bytes) -> bool:
        return any(key in layer.entries for layer in self._memory)

    def _verify_row(self, key: bytes, data: bytes) -> bytes | None:
        try:
            return self._codec.decode(key, data)
        except CorruptData:
            self.damaged += 1
            return None


def _tag_with_age(age: int, rows: Rows) -> Iterator[tuple[bytes, int, bytes | None]]:
    """Tag rows so that the newest layer sorts first.

    Not a generator expression, because mypyc evaluates those eagerly.
    """
    for key, data in rows:
        yield key, age, data
