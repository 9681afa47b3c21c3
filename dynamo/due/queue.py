"""A priority queue of keys by time, of which at most two pages are in memory.

New entries go to a buffer. When that overflows, its latest entries become a page. A page returns to
the buffer when its first entry is due.
"""

from array import array
from bisect import bisect_left, bisect_right
from typing import Final

from msgspec.msgpack import Decoder, Encoder

from dynamo.due.pages import DuePages

NEVER_MS: Final = (1 << 47) - 1
TIME_BYTES: Final = 6
"""An entry is `time << 1 | is_retry` in this many bytes, then the key, so entries sort by time."""
MERGED_PAGES_MIN: Final = 4
MERGED_PAGES_MAX: Final = 32
"""Pages that overlap in time, as with mixed TTLs, are sorted together. Each would otherwise be
rewritten for every entry. Raising it: fewer rewrites, but longer event loop pauses."""

_pack: Final = Encoder().encode
_unpack: Final = Decoder().decode
_ARRAY: Final = b"\xdd"


def build_entry(time_ms: int, key: bytes, is_retry: bool = False) -> bytes:
    bounded_ms = time_ms if time_ms < NEVER_MS else NEVER_MS - 1
    return (bounded_ms << 1 | is_retry).to_bytes(TIME_BYTES, "big") + key


def read_time_ms(entry: bytes) -> int:
    return int.from_bytes(entry[:TIME_BYTES], "big") >> 1


def is_retry_entry(entry: bytes) -> bool:
    return entry[TIME_BYTES - 1] & 1 == 1


class DueQueue:
    __slots__ = ("_buffer", "_buffer_ms", "_count", "_page_ms", "_pages", "page_numbers")

    def __init__(self, pages: DuePages) -> None:
        self._pages = pages
        self._buffer = bytearray()
        """Packed entries, which take a third of the memory of a list."""
        self._count = 0
        self._buffer_ms = NEVER_MS
        self._page_ms = array("Q")
        """The time of each page's first entry, in order."""
        self.page_numbers = array("I")

    def find_earliest_ms(self) -> int:
        """Return the time of the first entry, or NEVER_MS."""
        return min(self._buffer_ms, self._page_ms[0]) if self._page_ms else self._buffer_ms

    def add(self, time_ms: int, key: bytes, is_retry: bool, page_bytes: int) -> None:
        self._buffer += _pack(build_entry(time_ms, key, is_retry))
        self._count += 1
        if time_ms < self._buffer_ms:
            self._buffer_ms = time_ms
        if len(self._buffer) > 2 * page_bytes:
            self._store(self._read_buffer(), page_bytes)

    def peek(self, until_ms: int, limit: int, page_bytes: int) -> list[bytes]:
        """Return some of the first entries up to a time, if there is any. Raises CorruptData."""
        if self._page_ms and self._page_ms[0] <= min(until_ms, self._buffer_ms - 1):
            loaded = self._take_page()
            overlapping = bisect_left(self._page_ms, read_time_ms(loaded[-1]))
            if overlapping >= MERGED_PAGES_MIN:
                for _ in range(min(overlapping, MERGED_PAGES_MAX)):
                    loaded += self._take_page()
            self._store(loaded + self._read_buffer(), page_bytes)
        end = build_entry(until_ms + 1, b"")
        return sorted([entry for entry in self._read_buffer() if entry < end])[:limit]

    def remove(self, entries: list[bytes]) -> None:
        """Remove what `peek` has just returned."""
        removed = set(entries)
        self._set_buffer([entry for entry in self._read_buffer() if entry not in removed])

    def estimate_count(self, until_ms: int, page_bytes: int) -> int:
        """Count the entries up to a time, assuming that the pages' keys are like the buffer's."""
        end = build_entry(until_ms + 1, b"")
        buffered = len({entry[TIME_BYTES:] for entry in self._read_buffer() if entry < end})
        per_page = page_bytes * self._count // len(self._buffer) if self._count else 1
        return buffered + bisect_right(self._page_ms, until_ms) * per_page

    def dump(self) -> tuple[bytes, int, int, bytes, bytes]:
        """Return the state, in the machine's byte order, which LMDB's files also use."""
        times, numbers = self._page_ms.tobytes(), self.page_numbers.tobytes()
        return bytes(self._buffer), self._count, self._buffer_ms, times, numbers

    def load(self, buffer: bytes, count: int, buffer_ms: int, times: bytes, numbers: bytes) -> None:
        self._buffer, self._count, self._buffer_ms = bytearray(buffer), count, buffer_ms
        self._page_ms.frombytes(times)
        self.page_numbers.frombytes(numbers)

    def _take_page(self) -> list[bytes]:
        entries: list[bytes] = _unpack(self._pages.read(self.page_numbers[0]))
        self._pages.release([self.page_numbers.pop(0)])
        del self._page_ms[0]
        return entries

    def _read_buffer(self) -> list[bytes]:
        entries: list[bytes] = _unpack(_ARRAY + self._count.to_bytes(4, "big") + self._buffer)
        return entries

    def _set_buffer(self, entries: list[bytes]) -> None:
        self._count = count = len(entries)
        array_header_bytes = 1 if count < 16 else 3 if count < 1 << 16 else 5
        self._buffer = bytearray(_pack(entries)[array_header_bytes:])
        self._buffer_ms = read_time_ms(min(entries)) if entries else NEVER_MS

    def _store(self, entries: list[bytes], page_bytes: int) -> None:
        """Keep each key's earliest entry. Buffer the first ones, and write the others as pages."""
        entries.sort(reverse=True)
        entries = sorted({entry[TIME_BYTES:]: entry for entry in entries}.values())
        per_page = max(1, page_bytes * len(entries) // len(_pack(entries)))
        while len(entries) > per_page * 3 // 2:
            page = entries[-per_page:]
            del entries[-per_page:]
            at = bisect_right(self._page_ms, read_time_ms(page[0]))
            self._page_ms.insert(at, read_time_ms(page[0]))
            self.page_numbers.insert(at, self._pages.write(_pack(page)))
        self._set_buffer(entries)
