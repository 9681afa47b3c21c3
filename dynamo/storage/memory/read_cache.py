"""Records recently read from the table, which spares hot keys the lookup and the decoding.

Invariant: an entry equals the table's record unless a memtable hides it. The engine therefore
clears the cache when it releases a memtable.
"""

from typing import Final

from dynamo.storage.memory.memtable import ENTRY_BYTES

CACHED_BYTES_MAX: Final = 16 << 10
"""Larger records are not cached; the lookup is a small share of their cost."""


class ReadCache:
    """Emptied when full: tracking recency would cost more than reading the hot keys again."""

    def __init__(self, size_bytes: int) -> None:
        self.records: dict[bytes, bytes] = {}
        self._size_bytes = self._free_bytes = size_bytes

    def add(self, key: bytes, record: bytes) -> None:
        """Remember a verified record that is not in the cache."""
        size = ENTRY_BYTES + len(key) + len(record)
        if len(record) > CACHED_BYTES_MAX or size > self._size_bytes:
            return
        if size > self._free_bytes:
            self.clear()
        self._free_bytes -= size
        self.records[key] = record

    def clear(self) -> None:
        self.records.clear()
        self._free_bytes = self._size_bytes
