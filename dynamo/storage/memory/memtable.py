"""The writes that no checkpoint has covered yet, in a plain dict with its bytes counted.

Two of them make the engine's memory: the active one takes writes, the frozen one is being written
to the checkpoint table. A removal is a None, because it must hide what lies below.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from dynamo.storage.memory.key_index import KeyIndex

ENTRY_BYTES: Final = 200
"""What an entry costs besides its key and record: two bytes objects and its share of the dict."""


class Memtable:
    """Newest records by key; a str for a key is one of the node's own states, never scanned."""

    def __init__(self) -> None:
        self.entries: dict[bytes | str, bytes | None] = {}
        self.bytes = 0
        self._index = KeyIndex()
        self._indexed = 0

    def put(self, key: bytes | str, record: bytes | None) -> None:
        """Make `record` the newest under `key`, or note its removal."""
        entries = self.entries
        old = entries.get(key)
        if old is not None:
            self.bytes -= len(old)
        elif key not in entries:
            self.bytes += ENTRY_BYTES + len(key)
        if record is not None:
            self.bytes += len(record)
        entries[key] = record

    def copied(self) -> "Memtable":
        """The same writes, to which others may be added."""
        copy = Memtable()
        copy.entries, copy.bytes = dict(self.entries), self.bytes
        return copy

    def scan(
        self, after: bytes, until: bytes, *, reverse: bool = False
    ) -> Iterable[tuple[bytes, bytes | None]]:
        """All entries with after < key < until, in key order or its reverse, removals included;
        an empty tuple where it is plain that there are none."""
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
        # Writes pay nothing for the order: a dict yields its newest keys first when reversed.
        newest = reversed(self.entries)
        for _ in range(len(self.entries) - self._indexed):
            key = next(newest)
            if isinstance(key, bytes):
                self._index.add(key)
        self._indexed = len(self.entries)
