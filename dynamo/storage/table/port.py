"""Where checkpoints go: the port, and a table in memory for the simulator."""

from bisect import bisect_right
from collections.abc import Iterator
from itertools import islice, takewhile
from operator import itemgetter
from typing import NamedTuple, Protocol

from dynamo.storage.memory.key_index import KeyIndex

Items = list[tuple[bytes, bytes | None]]
"""What a write sets, in key order; None removes the key."""


class TableUsage(NamedTuple):
    """The sizes of a table."""

    used_bytes: int
    """Pages that hold data."""
    allocated_bytes: int
    """Disk blocks of the file."""
    file_bytes: int
    """The file's length, including holes."""
    limit_bytes: int
    """The length that the file can grow to."""

    @property
    def unused_bytes(self) -> int:
        """Disk space taken by free pages."""
        return max(0, min(self.allocated_bytes, self.file_bytes) - self.used_bytes)


class PinnedTable(Protocol):
    """A table's items as they were at one moment."""

    def scan(self, after: bytes, until: bytes) -> Iterator[tuple[bytes, bytes]]:
        """All items with after < key < until, in key order. Raises CorruptData."""

    def close(self) -> None:
        """Let go of it."""


class CheckpointTable(Protocol):
    """An ordered table whose writes are atomic and durable.

    `write` may run in another thread than the rest, one at a time; a `get` that begins after a
    `write` returned sees all of it.
    """

    def get(self, key: bytes) -> bytes | memoryview | None:
        """The value under `key`; a view of it holds until the next call. Raises CorruptData."""

    def scan(
        self, after: bytes, until: bytes, limit: int, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """At most `limit` items with after < key < until, in key order or from the last one down;
        holds nothing open."""

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        """Set and remove, durably and all at once. Raises DiskFull, StorageFailed."""

    def get_meta(self, name: str) -> bytes | memoryview | None:
        """A named value kept beside the items; a view of it holds until the next call."""

    def pinned(self) -> "PinnedTable":
        """The items as they are now; it keeps old pages from being used again until it is closed,
        which may be after the table."""

    def refresh(self) -> None:
        """Let go of what reads hold, so that old pages can be used again."""

    def close(self) -> None:
        """Let go of everything."""


class PinnedMemoryTable:
    """What a `MemoryTable` held."""

    def __init__(self, values: dict[bytes, bytes]) -> None:
        self._items = sorted(values.items())

    def scan(self, after: bytes, until: bytes) -> Iterator[tuple[bytes, bytes]]:
        """All items with after < key < until."""
        first = bisect_right(self._items, after, key=itemgetter(0))
        return takewhile(lambda item: item[0] < until, islice(self._items, first, None))

    def close(self) -> None:
        """Nothing is held that others want."""


class MemoryTable:
    """A sorted dict: what it took it keeps, through any simulated power loss."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.meta: dict[str, bytes] = {}
        self._index = KeyIndex()

    def get(self, key: bytes) -> bytes | None:
        """The value under `key`."""
        return self.values.get(key)

    def scan(
        self, after: bytes, until: bytes, limit: int, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """At most `limit` items with after < key < until."""
        if not self._index.reaches(after, until):
            return []
        keys = islice(self._index.between(after, until, reverse=reverse), limit)
        return [(key, self.values[key]) for key in keys]

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        """Set and remove; nothing here can fail half way."""
        for key, value in items:
            if value is None:
                if self.values.pop(key, None) is not None:
                    self._index.discard(key)
            else:
                if key not in self.values:
                    self._index.add(key)
                self.values[key] = value
        self.meta.update(meta)

    def get_meta(self, name: str) -> bytes | None:
        """A named value kept beside the items."""
        return self.meta.get(name)

    def pinned(self) -> PinnedMemoryTable:
        """A copy."""
        return PinnedMemoryTable(self.values)

    def refresh(self) -> None:
        """Nothing is held."""

    def close(self) -> None:
        """Nothing to let go of; the content stays, as a disk's would."""
