"""Packs medium-sized values into full pages, apart from the key tree.

    keys        key             -> C1 · segment (5) · offset (4) · length (2) · head (12) · crc (4)
    heap        segment · page  -> one LMDB page of the segment's concatenated values
    segments    segment         -> size (4) · live bytes (4) · crc (4)

The pointer holds the value's first bytes and the heap the rest, so digest reads skip the heap.

Invariant: a segment's live bytes are the total length of the pointers into it, because both change
in one transaction. Segments are immutable and are deleted with their last live value. A damaged
pointer or count is never acted on, so damage can leak a segment but cannot delete a live one.

See design/storage.md#the-value-heap.
"""

import struct
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import lmdb

from dynamo.errors import CorruptData
from dynamo.storage.checksum import add_checksum, has_inverted_checksum, verify_checksum
from dynamo.storage.table.pages import PAGE_HEADER_BYTES
from dynamo.storage.table.port import Items

PACKED_BYTES: Final = range(256, 32 << 10)
"""Shorter values save little by a second lookup; longer ones nearly fill pages of their own."""
SEGMENT_PAGES: Final = 64
"""Raising it: fewer counts to update, but a segment empties later."""
HEAD_BYTES: Final = 12
POINTER_BYTES: Final = 28
HEAP: Final = b"heap"
SEGMENTS: Final = b"segments"

_MARK: Final = b"\xc1"
_POINTER: Final = struct.Struct(">5sIH")
_COUNTS: Final = struct.Struct(">II")
_HEAD_AT: Final = 12
_SEGMENT_BYTES: Final = 5
_PAGE_NUMBERS: Final = [bytes([page]) for page in range(SEGMENT_PAGES)]
_GARBAGE: Final = b"heap garbage"
_PROGRESS: Final = b"repack progress"

ReadPage = Callable[[bytes], bytes | memoryview | None]


class _Counts(NamedTuple):
    size: int
    live: int


class RepackProgress(NamedTuple):
    """What repacking remembers across restarts. A wrong value only delays it."""

    cursor: bytes = b""
    """The key after which an unfinished walk continues."""
    residue_bytes: int = 0
    """The garbage that the last complete walk left."""


def may_be_pointer(value: bytes | memoryview) -> bool:
    return len(value) == POINTER_BYTES and value[0] == _MARK[0]


def is_pointer(key: bytes, value: bytes | memoryview) -> bool:
    """Return whether a row is an intact pointer.

    No value looks the same: a plain one has an ordinary checksum, and an encrypted one is longer.
    """
    return may_be_pointer(value) and has_inverted_checksum(key, value)


def read_head(pointer: bytes | memoryview) -> bytes | memoryview:
    """Return the first HEAD_BYTES of a pointer's value."""
    return pointer[_HEAD_AT : _HEAD_AT + HEAD_BYTES]


def heap_rows(pointer: bytes | memoryview, page_bytes: int) -> list[bytes]:
    """Return the keys of the heap rows that hold a pointer's value."""
    segment, offset, length = _POINTER.unpack_from(pointer, 1)
    row_bytes = page_bytes - PAGE_HEADER_BYTES
    return [
        segment + page
        for page in _PAGE_NUMBERS[offset // row_bytes : (offset + length - 1) // row_bytes + 1]
    ]


def read_value(pointer: bytes | memoryview, page_bytes: int, read_page: ReadPage) -> bytes:
    """Return the value behind a pointer. Damage gives a value that fails its own checksum."""
    segment, offset, length = _POINTER.unpack_from(pointer, 1)
    row_bytes = page_bytes - PAGE_HEADER_BYTES
    page, start = divmod(offset, row_bytes)
    parts = [read_head(pointer)]
    while length > 0 and page < SEGMENT_PAGES:
        parts.append((read_page(segment + _PAGE_NUMBERS[page]) or b"")[start : start + length])
        length -= row_bytes - start
        page, start = page + 1, 0
    return b"".join(parts)


class Heap:
    """The heap of one LMDB environment. All of its state is in the caller's transaction."""

    def __init__(
        self, environment: lmdb.Environment, counters: "lmdb._Database", *, create: bool
    ) -> None:
        """Raises lmdb.NotFoundError if the file has no heap and `create` is false."""
        self.segments = environment.open_db(SEGMENTS, create=create)
        self.pages = environment.open_db(HEAP, create=create)
        self._counters = counters
        self._page_bytes: int = environment.stat()["psize"]

    def read(self, reading: "lmdb.Transaction[Any]", pointer: bytes | memoryview) -> bytes:
        """Return the value behind a pointer."""
        pages = self.pages
        return read_value(pointer, self._page_bytes, lambda row: reading.get(row, None, pages))

    def resolve(
        self, reading: "lmdb.Transaction[bytes]", rows: Iterable[tuple[bytes, bytes]]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield rows of the key tree with each pointer replaced by its value."""
        for key, value in rows:
            yield key, self.read(reading, value) if is_pointer(key, value) else value

    def resolve_all(
        self, reading: "lmdb.Transaction[bytes]", rows: list[tuple[bytes, bytes]]
    ) -> list[tuple[bytes, bytes]]:
        """Like `resolve`, in place. Neighbours mostly share a page, which is then read once."""
        row_bytes, name, data = self._page_bytes - PAGE_HEADER_BYTES, b"", b""
        for at, (key, value) in enumerate(rows):
            if len(value) != POINTER_BYTES or not is_pointer(key, value):
                continue
            segment, offset, length = _POINTER.unpack_from(value, 1)
            page, start = offset // row_bytes, offset % row_bytes
            if start + length > row_bytes or page >= SEGMENT_PAGES:
                rows[at] = key, self.read(reading, value)
                continue
            if (wanted := segment + _PAGE_NUMBERS[page]) != name:
                name, data = wanted, reading.get(wanted, b"", self.pages)
            rows[at] = key, value[_HEAD_AT : _HEAD_AT + HEAD_BYTES] + data[start : start + length]
        return rows

    def pack(self, writing: "lmdb.Transaction[bytes]", items: Items) -> Items:
        """Append the medium-sized values; return the items with pointers in their place."""
        cursor = writing.cursor(self.pages)
        segment = int.from_bytes(cursor.key()[:_SEGMENT_BYTES], "big") + 1 if cursor.last() else 0
        capacity = SEGMENT_PAGES * (self._page_bytes - PAGE_HEADER_BYTES)
        packed: Items = []
        values: list[bytes] = []
        size = 0
        for key, value in items:
            if value is None or len(value) not in PACKED_BYTES:
                packed.append((key, value))
                continue
            head, rest = value[:HEAD_BYTES], value[HEAD_BYTES:]
            if size + len(rest) > capacity:
                self._append(writing, segment, b"".join(values))
                segment, values, size = segment + 1, [], 0
            fields = _POINTER.pack(segment.to_bytes(_SEGMENT_BYTES, "big"), size, len(rest))
            packed.append((key, add_checksum(key, _MARK + fields + head, True)))
            values.append(rest)
            size += len(rest)
        if values:
            self._append(writing, segment, b"".join(values))
        return packed

    def release(
        self, writing: "lmdb.Transaction[bytes]", rows: Iterable[tuple[bytes, bytes]]
    ) -> None:
        """Account for rows of the key tree that are replaced or deleted."""
        released: Counter[bytes] = Counter()
        for key, value in rows:
            if (target := _parse_pointer(key, value)) is not None:
                released[target[0]] += target[1]
        if not released:
            return
        garbage = self.garbage_bytes(writing)
        for segment, length in released.items():
            if (counts := self._read_counts(writing, segment)) is None:
                continue
            garbage += length
            if counts.live != length:
                self._write_counts(writing, segment, counts.size, max(0, counts.live - length))
                continue
            garbage -= counts.size
            writing.delete(segment, db=self.segments)
            cursor = writing.cursor(self.pages)
            cursor.set_range(segment)
            while cursor.key().startswith(segment):
                cursor.delete()
        writing.put(_GARBAGE, max(0, garbage).to_bytes(8, "big"), db=self._counters)

    def garbage_bytes(self, reading: "lmdb.Transaction[bytes]") -> int:
        """Return the size of the replaced and deleted values in all segments."""
        return int.from_bytes(reading.get(_GARBAGE, b"", db=self._counters), "big")

    def read_progress(self, reading: "lmdb.Transaction[bytes]") -> RepackProgress:
        stored = reading.get(_PROGRESS, b"", db=self._counters)
        return RepackProgress(stored[8:], int.from_bytes(stored[:8], "big"))

    def write_progress(self, writing: "lmdb.Transaction[bytes]", progress: RepackProgress) -> None:
        """A rewrite does not copy the counters, so the cursor outlives no erasure of its table."""
        stored = progress.residue_bytes.to_bytes(8, "big") + progress.cursor
        writing.put(_PROGRESS, stored, db=self._counters)

    def has_segment(self, reading: "lmdb.Transaction[bytes]", segment: bytes) -> bool:
        return self._read_counts(reading, segment) is not None

    def select_sparse(
        self,
        reading: "lmdb.Transaction[bytes]",
        rows: Iterable[tuple[bytes, bytes]],
        share: float,
        admit: Callable[[bytes, int], bool],
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield each row's key, with its value if less than `share` of its segment is live.

        `admit` is asked once for each such segment, with its live bytes.
        """
        is_sparse: dict[bytes, bool] = {}
        for key, value in rows:
            if (target := _parse_pointer(key, value)) is None:
                yield key, None
                continue
            segment = target[0]
            if segment not in is_sparse:
                counts = self._read_counts(reading, segment)
                is_sparse[segment] = (
                    counts is not None
                    and counts.live < counts.size * share
                    and admit(segment, counts.live)
                )
            yield key, self.read(reading, value) if is_sparse[segment] else None

    def _append(self, writing: "lmdb.Transaction[bytes]", number: int, data: bytes) -> None:
        segment = number.to_bytes(_SEGMENT_BYTES, "big")
        row_bytes = self._page_bytes - PAGE_HEADER_BYTES
        rows = [
            (segment + _PAGE_NUMBERS[start // row_bytes], data[start : start + row_bytes])
            for start in range(0, len(data), row_bytes)
        ]
        _, added = writing.cursor(self.pages).putmulti(rows, append=True)
        if added != len(rows):
            raise CorruptData("the rows of the value heap are out of order")
        self._write_counts(writing, segment, len(data), len(data))

    def _read_counts(self, reading: "lmdb.Transaction[bytes]", segment: bytes) -> _Counts | None:
        with suppress(CorruptData, struct.error):
            stored = reading.get(segment, b"", db=self.segments)
            return _Counts(*_COUNTS.unpack(verify_checksum(segment, stored)))
        return None

    def _write_counts(
        self, writing: "lmdb.Transaction[bytes]", segment: bytes, size: int, live: int
    ) -> None:
        writing.put(segment, add_checksum(segment, _COUNTS.pack(size, live)), db=self.segments)


def _parse_pointer(key: bytes, value: bytes) -> tuple[bytes, int] | None:
    """Return the segment and length of an intact pointer, or None."""
    if not is_pointer(key, value):
        return None
    segment, _, length = _POINTER.unpack_from(value, 1)
    return segment, length
