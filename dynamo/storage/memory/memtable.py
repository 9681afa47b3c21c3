"""The memtable: writes that are not checkpointed yet, with their memory use."""

from collections.abc import Iterable, Iterator
from typing import Final

from dynamo.storage.memory.key_index import UNSORTED_KEYS, KeyIndex

ENTRY_BYTES: Final = 200
"""The overhead per entry: two bytes objects and a dict slot."""


class Memtable:
    """Records by key. None hides older layers; str keys are node metadata and are not scanned."""

    def __init__(self) -> None:
        self.entries: dict[bytes | str, bytes | None] = {}
        self.bytes = 0
        self._index = KeyIndex()
        self._indexed = 0

    def put(self, key: bytes | str, record: bytes | None) -> int:
        """Store an entry, and return the size of its record."""
        size = len(record or b"")
        if key in self.entries:
            self.bytes += size - len(self.entries[key] or b"")
        else:
            self.bytes += size + len(key) + ENTRY_BYTES
            if len(self.entries) - self._indexed >= UNSORTED_KEYS:
                self._index_new_keys()
        self.entries[key] = record
        return size

    def copied(self) -> Memtable:
        copy = Memtable()
        copy.entries, copy.bytes = dict(self.entries), self.bytes
        copy._index, copy._indexed = self._index.copied(), self._indexed
        return copy

    def scan(
        self, after: bytes, until: bytes, *, reverse: bool = False
    ) -> Iterable[tuple[bytes, bytes | None]]:
        """Return the entries with after < key < until, in order and including removals.

        The result is usually an empty tuple if there are none.
        """
        if len(self.entries) > self._indexed:
            self._index_new_keys()
        if not self._index.reaches(after, until):
            return ()
        return self._between(after, until, reverse=reverse)

    def _between(
        self, after: bytes, until: bytes, *, reverse: bool
    ) -> Iterator[tuple[bytes, bytes | None]]:
        entries = self.entries
        for key in self._index.between(after, until, reverse=reverse):
            yield key, entries[key]

    def _index_new_keys(self) -> None:
        # Indexing lazily keeps writes cheap; a reversed dict yields the new keys first.
        newest = reversed(self.entries)
        for _ in range(len(self.entries) - self._indexed):
            key = next(newest)
            if isinstance(key, bytes):
                self._index.add(key)
        self._indexed = len(self.entries)
