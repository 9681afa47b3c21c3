"""Read-only parser for LMDB data files (data version 1, 64-bit, little-endian).

The binding does not expose the free list, and LMDB reads through a memory map, so a truncated or
damaged file can kill the process. This parser uses `pread` and can continue past a damaged page.
No transaction may commit while a `PageFile` is in use.
"""

import mmap
import os
import struct
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from itertools import pairwise
from typing import NamedTuple

from dynamo.errors import CorruptData, StorageFailed

HEADER_PAGES = 2
PAGE_HEADER_BYTES = 16

_MAGIC = 0xBEEFC0DE
_DATA_VERSION = 1
_HEADER = struct.Struct("<16xII16x48s48sQQ")
_TREE = struct.Struct("<I2xH24xQQ")
_PAGE = struct.Struct("<Q2xHHH")
_NODE = struct.Struct("<IHH")
_BRANCH, _LEAF, _OVERFLOW = 1, 2, 4
_VALUE_IN_OVERFLOW = 1
_CACHED_NODES = 1024
_NO_PAGE = (1 << 64) - 1
_PAGE_SIZES = [1 << bits for bits in range(9, 17)]


class UnknownFormat(StorageFailed):
    """The file was written by another LMDB version or architecture; this is not damage."""


class Tree(NamedTuple):
    """The descriptor of one B+tree."""

    page_bytes: int
    """Set in the free list's descriptor only."""
    depth: int
    entries: int
    root: int


class Roots(NamedTuple):
    """The trees that hold the records, in one committed state of an open data file."""

    handle: int
    page_bytes: int
    keys: Tree
    heap: Tree | None


class _Header(NamedTuple):
    transaction: int
    page_count: int
    free_list: Tree
    catalog: Tree


def _raise_corrupt(problem: str) -> None:
    raise CorruptData(problem)


class PageFile:
    """The last committed state of a data file. Each tree can be read once."""

    def __init__(self, handle: int, report: Callable[[str], None] = _raise_corrupt) -> None:
        """`report` receives each problem; if it returns, the damaged part is skipped.

        Raises CorruptData if both headers are damaged, UnknownFormat, OSError.
        """
        if sys.byteorder != "little" or sys.maxsize < 1 << 32:
            raise UnknownFormat("data.mdb can only be inspected on a 64-bit little-endian system")
        self._handle = handle
        self._report = report
        first = self._read_header(0)
        second = self._read_header(first.free_list.page_bytes if first else mmap.PAGESIZE)
        headers = [header for header in (first, second) if header is not None]
        if not headers:
            raise CorruptData("data.mdb has no valid header")
        if len(headers) < HEADER_PAGES:
            report("one of the two headers of data.mdb is damaged")
        self._header = max(headers)
        self.page_bytes = self._header.free_list.page_bytes
        self.page_count = self._header.page_count
        self._pages_present = min(self.page_count, os.fstat(handle).st_size // self.page_bytes)
        self._visited = bytearray(self._pages_present)
        self._read_node = lru_cache(_CACHED_NODES)(self._parse_node)

    def databases(self) -> dict[bytes, Tree]:
        """Return the named databases."""
        found = {}
        for name, descriptor in self.items(self._header.catalog):
            if len(descriptor) == _TREE.size:
                found[name] = parse_tree(descriptor)
            else:
                self._report(f"the descriptor of database {name!r} is damaged")
        return found

    def items(self, tree: Tree) -> Iterator[tuple[bytes, bytes]]:
        """Yield the readable keys and values of a tree, in order."""
        count = 0
        for key, location in self._entries(tree):
            if (value := self._read_value(location)) is not None:
                count += 1
                yield key, value
        if count != tree.entries:
            self._report(f"the tree at page {tree.root} has {count} of {tree.entries} entries")

    def find(self, tree: Tree, key: bytes) -> bytes | None:
        """Return a value of at most one page, or None if it is absent or unreadable."""
        number = tree.root
        try:
            for _ in range(tree.depth - 1):
                page, offsets = self._read_node(number)
                # The first key of a branch page is a placeholder for the lowest one.
                after = bisect_right(offsets, key, 1, key=partial(key_at, page))
                number = child_at(page, offsets[after - 1])
            page, offsets = self._read_node(number)
            index = bisect_right(offsets, key, key=partial(key_at, page)) - 1
            found, location = entry_at(page, offsets[index])
            if found != key:
                return None
            if isinstance(location, bytes):
                return location
            return self._read_page(location[0])[PAGE_HEADER_BYTES:][: location[1]]
        except ValueError, IndexError, struct.error:
            return None

    def _parse_node(self, number: int) -> tuple[bytes, tuple[int, ...]]:
        page = self._read_page(number)
        return page, _node_offsets(page)

    def _read_page(self, number: int) -> bytes:
        if number >= self._pages_present:
            raise ValueError("it is beyond the end of the file")
        return os.pread(self._handle, self.page_bytes, number * self.page_bytes)

    def free_pages(self, after: int = -1) -> Iterator[tuple[int, list[int]]]:
        """Yield (transaction id, ascending pages) of the free list, for ids above `after`."""
        for key, location in self._entries(self._header.free_list):
            transaction = int.from_bytes(key, "little")
            if transaction <= after or (value := self._read_value(location)) is None:
                continue
            count = int.from_bytes(value[:8], "little")
            if 8 * (count + 1) <= len(value):
                pages = list(reversed(struct.unpack_from(f"<{count}Q", value, 8)))
                if self._can_be_free(pages):
                    yield transaction, pages
                    continue
            self._report(f"the free list of transaction {transaction} is damaged")

    def lacks_used_pages(self) -> bool:
        """Return whether a page beyond the end of the file is in use.

        LMDB does not write a page that one transaction both allocated and freed, so a healthy
        file can end before its last page.
        """
        end = self._pages_present
        free = {page for _, pages in self.free_pages() for page in pages if page >= end}
        return len(free) < self.page_count - end

    def _can_be_free(self, pages: list[int]) -> bool:
        bounded = [HEADER_PAGES - 1, *pages, self.page_count]
        if any(low >= high for low, high in pairwise(bounded)):
            return False
        return not any(self._visited[page] for page in pages if page < self._pages_present)

    def _read_header(self, offset: int) -> _Header | None:
        data = os.pread(self._handle, _HEADER.size, offset).ljust(_HEADER.size, b"\0")
        magic, version, free, catalog, last_page, transaction = _HEADER.unpack(data)
        if _MAGIC.to_bytes(4, "little") not in data[:32]:
            return None
        if (magic, version) != (_MAGIC, _DATA_VERSION):
            raise UnknownFormat(
                f"data.mdb is not in LMDB data version {_DATA_VERSION}; "
                "use the lmdb package that wrote it"
            )
        free_list = Tree(*_TREE.unpack(free))
        if free_list.page_bytes not in _PAGE_SIZES:
            return None
        return _Header(transaction, last_page + 1, free_list, Tree(*_TREE.unpack(catalog)))

    def _entries(self, tree: Tree) -> Iterator[tuple[bytes, bytes | tuple[int, int]]]:
        """Yield each key with its value, or with the first page and size of an overflow value."""
        stack = [] if tree.root == _NO_PAGE else [(tree.root, tree.depth)]
        while stack:
            number, height = stack.pop()
            try:
                page = self._read_pages(number, self.page_bytes, _BRANCH if height > 1 else _LEAF)
                offsets = _node_offsets(page)
                if height > 1:
                    stack += [(child_at(page, at), height - 1) for at in reversed(offsets)]
                else:
                    yield from [entry_at(page, at) for at in offsets]
            except (ValueError, struct.error) as error:
                self._report(f"page {number} of data.mdb is damaged: {error}")

    def _read_value(self, location: bytes | tuple[int, int]) -> bytes | None:
        if isinstance(location, bytes):
            return location
        number, size = location
        try:
            return self._read_pages(number, _PAGE.size + size, _OVERFLOW)[_PAGE.size :]
        except ValueError as error:
            self._report(f"page {number} of data.mdb is damaged: {error}")
            return None

    def _read_pages(self, first: int, size: int, kind: int) -> bytes:
        end = first + -(-size // self.page_bytes)
        if end > self._pages_present:
            raise ValueError("it is beyond the end of the file")
        data = os.pread(self._handle, size, first * self.page_bytes)
        number, flags, _, _ = _PAGE.unpack_from(data)
        if (number, flags) != (first, kind):
            raise ValueError("wrong page number or type")
        if any(self._visited[first:end]):
            raise ValueError("it is referenced twice")
        self._visited[first:end] = b"\1" * (end - first)
        return data


def view_node_offsets(page: bytes, number: int) -> Sequence[int]:
    """Return the positions of a page's entries, checking only that it is page `number`."""
    found, _, lower, _ = _PAGE.unpack_from(page)
    if found != number or lower % 2:
        raise ValueError("wrong page header")
    return memoryview(page)[_PAGE.size : lower].cast("H")


def _node_offsets(page: bytes) -> tuple[int, ...]:
    _, _, lower, upper = _PAGE.unpack_from(page)
    if not _PAGE.size <= lower <= upper <= len(page):
        raise ValueError("invalid free space bounds")
    offsets = struct.unpack_from(f"<{(lower - _PAGE.size) // 2}H", page, _PAGE.size)
    if any(offset < upper for offset in offsets):
        raise ValueError("an entry lies in free space")
    return offsets


def parse_tree(descriptor: bytes | memoryview) -> Tree:
    """Decode a row of the catalog. Raises struct.error."""
    return Tree(*_TREE.unpack(descriptor))


def key_at(page: bytes, offset: int) -> bytes:
    start = offset + _NODE.size
    return page[start : start + _NODE.unpack_from(page, offset)[2]]


def child_at(page: bytes, offset: int) -> int:
    return int.from_bytes(page[offset : offset + 6], "little")


def entry_at(page: bytes, offset: int) -> tuple[bytes, bytes | tuple[int, int]]:
    size, flags, key_size = _NODE.unpack_from(page, offset)
    start = offset + _NODE.size + key_size
    key = page[offset + _NODE.size : start]
    if flags & _VALUE_IN_OVERFLOW:
        return key, (struct.unpack_from("<Q", page, start)[0], size)
    if start + size > len(page):
        raise ValueError("an entry extends beyond the page")
    return key, page[start : start + size]
