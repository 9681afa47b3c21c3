"""The checkpoint table interface, and an in-memory implementation for the simulator."""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from itertools import islice, takewhile
from operator import itemgetter
from typing import NamedTuple, Protocol

from dynamo.storage.memory.key_index import KeyIndex

Items = list[tuple[bytes, bytes | None]]
"""The content of a write, in key order; None removes the key."""

AFTER_ALL_KEYS = b"\xff" * 4096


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
    garbage_bytes: int = 0
    """Replaced and deleted values within `used_bytes`."""

    @property
    def unused_bytes(self) -> int:
        """Disk space taken by free pages."""
        return max(0, min(self.allocated_bytes, self.file_bytes) - self.used_bytes)


class ViewOwner(NamedTuple):
    """What a view of the table needs of its engine. Any thread may call these."""

    is_shadowed: Callable[[bytes], bool]
    """Returns whether the reader has a key in memory, and so ignores the table's row."""
    spare_bytes: Callable[[], int]
    """Returns the free disk space that writes do not need; negative if they lack some."""


class PinnedTable(Protocol):
    """A point-in-time view of a table."""

    @property
    def disk_bytes(self) -> int:
        """The extra disk space that the view takes."""

    def scan(self, after: bytes, until: bytes, page_rows: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield all items with after < key < until in order, reading about `page_rows` at once.

        Raises CorruptData, ViewAbandoned.
        """

    def check_room(self) -> None:
        """Abandon the view if writes need its disk space."""

    def close(self) -> None:
        """Release the view."""


class CheckpointTable(Protocol):
    """An ordered table whose writes are atomic and durable.

    `write` may run in another thread than the rest, one at a time; a `get` that begins after a
    `write` returned sees all of it.
    """

    def get(self, key: bytes, needed_bytes: int = 0) -> bytes | memoryview | None:
        """Return the value; a view is valid until the next call. Raises CorruptData.

        With `needed_bytes` the value may be cut to that length.
        """

    def get_concurrently(self, key: bytes) -> bytes | None:
        """Like `get`, in any thread. Raises CorruptData, or StorageFailed if it cannot now."""

    def exclude_readers(self) -> AbstractContextManager[bool]:
        """Keep `get_concurrently` out within the context; yield False if a call is stuck in it."""

    def scan(
        self, after: bytes, until: bytes, limit: int, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` items with after < key < until, leaving no transaction open."""

    def scan_keys(self, after: bytes, until: bytes, limit: int) -> list[bytes]:
        """Return the keys of `scan`, reading as little of the values as the layout allows."""

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        """Apply the items and metadata atomically and durably. Raises DiskFull, StorageFailed."""

    def start_packing(self) -> None:
        """Store later writes in the dense layout, which needs `WRAPPED_FORMAT`. Like a `write`."""

    def split_meta(self, prefixes: tuple[str, ...]) -> None:
        """Write later metadata with such names in pieces."""

    def get_meta(self, name: str) -> bytes | memoryview | None:
        """Return a metadata value; a view is valid until the next call."""

    def pinned(self, owner: ViewOwner) -> PinnedTable:
        """Return a view. The keys of a `write` that is running now must be shadowed."""

    def refresh(self) -> None:
        """Release the pages held by earlier reads."""

    def close(self) -> None:
        """Close the table."""


class PinnedMemoryTable:
    """A copy of a `MemoryTable`."""

    disk_bytes = 0

    def __init__(self, values: dict[bytes, bytes]) -> None:
        self._items = sorted(values.items())
        self.is_open = True

    def write(self, items: Items) -> None:
        """Take over rows of a memtable that the reader is about to drop."""
        if items:
            rows = dict(self._items) | dict(items)
            self._items = sorted((key, value) for key, value in rows.items() if value is not None)

    def scan(self, after: bytes, until: bytes, page_rows: int) -> Iterator[tuple[bytes, bytes]]:
        first = bisect_right(self._items, after, key=itemgetter(0))
        return takewhile(lambda item: item[0] < until, islice(self._items, first, None))

    def check_room(self) -> None:
        """Do nothing: a copy takes no disk space."""

    def close(self) -> None:
        self.is_open = False


class MemoryTable:
    """A sorted dict whose writes survive any simulated power loss."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.meta: dict[str, bytes] = {}
        self._index = KeyIndex()
        self._views: list[tuple[PinnedMemoryTable, ViewOwner]] = []

    def get(self, key: bytes, needed_bytes: int = 0) -> bytes | None:
        return self.values.get(key)

    def get_concurrently(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def exclude_readers(self) -> AbstractContextManager[bool]:
        return nullcontext(True)

    def scan(
        self, after: bytes, until: bytes, limit: int, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        if not self._index.reaches(after, until):
            return []
        keys = islice(self._index.between(after, until, reverse=reverse), limit)
        return [(key, self.values[key]) for key in keys]

    def scan_keys(self, after: bytes, until: bytes, limit: int) -> list[bytes]:
        return list(islice(self._index.between(after, until), limit))

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        for key, value in items:
            if value is None:
                if self.values.pop(key, None) is not None:
                    self._index.discard(key)
            else:
                if key not in self.values:
                    self._index.add(key)
                self.values[key] = value
        self.meta.update(meta)
        self._views = [each for each in self._views if each[0].is_open]
        for view, owner in self._views:
            view.write([item for item in items if owner.is_shadowed(item[0])])

    def start_packing(self) -> None:
        """Do nothing: a dict has no pages."""

    def split_meta(self, prefixes: tuple[str, ...]) -> None:
        """Do nothing, for the same reason."""

    def get_meta(self, name: str) -> bytes | None:
        return self.meta.get(name)

    def pinned(self, owner: ViewOwner) -> PinnedMemoryTable:
        view = PinnedMemoryTable(self.values)
        self._views.append((view, owner))
        return view

    def refresh(self) -> None:
        """Do nothing: reads pin no pages."""

    def close(self) -> None:
        """Keep the content, as a disk would."""
