"""Load the pages that a read of the table will touch, without ever blocking.

LMDB reads through a memory map, where an uncached page stops the thread. These walks follow the
same B+trees with reads that fail instead of waiting, ask the kernel for each missing page, and
yield until it has arrived. All missing pages of one level are requested together.

A walk is only a hint. A commit may reuse its pages meanwhile, so it can meet any bytes; it then
raises one of `WALK_ERRORS`. It does not follow the tails of keys longer than 510 bytes.

See design/storage.md#cold-reads.
"""

import os
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

from dynamo.storage import system
from dynamo.storage.table.heap import heap_rows, may_be_pointer
from dynamo.storage.table.pages import (
    PAGE_HEADER_BYTES,
    Roots,
    Tree,
    child_at,
    entry_at,
    key_at,
    view_node_offsets,
)

PAGES_AT_ONCE: Final = 64
"""Reads that one walk keeps in flight. Raising it: faster scans, until the disk's queue is full and
a request blocks."""
WALK_BYTES_MAX: Final = 4 << 20
"""Large values loaded by one walk; further ones are left to the read itself."""
WAITS_MAX: Final = 1000
"""Polls for one set of pages, after which a walk gives up: an unreadable page never arrives."""
WALK_ERRORS: Final = (OSError, ValueError, IndexError, OverflowError, struct.error)

type Walk[Result] = Generator[None, None, Result]
"""Yields while it waits for the disk."""
_Span: TypeAlias = tuple[int, int]
"""An offset in the file and a size."""
_Value: TypeAlias = bytes | tuple[int, int]
"""A value, or the first page and the size of one that has pages of its own."""


def walk_keys(roots: Roots, keys: Iterable[bytes]) -> Walk[None]:
    """Load what a get of each key reads."""
    values = yield from _find_values(roots, roots.keys, keys)
    yield from _load_values(roots, values)


def walk_range(roots: Roots, after: bytes, until: bytes, limit: int, reverse: bool) -> Walk[None]:
    """Load what a scan of `limit` rows with after < key < until reads."""
    values = yield from _find_range(roots, after, until, limit, reverse)
    yield from _load_values(roots, values)


def walk_key_range(
    roots: Roots, after: bytes, until: bytes, limit: int, reverse: bool
) -> Walk[None]:
    """The same for a scan of keys. A cursor also reads the first page of each large value."""
    values = yield from _find_range(roots, after, until, limit, reverse)
    size = roots.page_bytes
    spans = ((value[0] * size, size) for value in values if isinstance(value, tuple))
    yield from _load(roots.handle, spans, None)


def _find_range(
    roots: Roots, after: bytes, until: bytes, limit: int, reverse: bool
) -> Walk[list[_Value]]:
    values: list[_Value] = []
    if roots.keys.entries:
        bounds = _Range(after, until, limit + 1, reverse)  # a scan also reads its first bound
        yield from _collect(roots, [roots.keys.root], roots.keys.depth, bounds, values)
    return values


class _Range(NamedTuple):
    after: bytes
    until: bytes
    limit: int
    reverse: bool


class _Node:
    """A branch or leaf page."""

    def __init__(self, page: bytes, number: int) -> None:
        self.page = page
        self.offsets = view_node_offsets(page, number)

    def count_below(self, key: bytes) -> int:
        return bisect_left(self.offsets, key, key=self._key)

    def find_child(self, key: bytes) -> int:
        """Return the index of the child that covers `key`. The first child has no key."""
        return bisect_right(self.offsets, key, 1, key=self._key) - 1

    def _key(self, offset: int) -> bytes:
        return key_at(self.page, offset)


def _find_values(roots: Roots, tree: Tree, keys: Iterable[bytes]) -> Walk[list[_Value]]:
    """Search the B-tree for all keys together; return the values of those that exist."""
    values: list[_Value] = []
    wanted = {tree.root: list(keys)} if tree.entries else {}
    for height in range(tree.depth, 0, -1):
        pages = yield from _read_pages(roots, wanted)
        parents, wanted = wanted, {}
        for number, page in pages.items():
            node = _Node(page, number)
            for key in parents[number]:
                if height > 1:
                    child = child_at(page, node.offsets[node.find_child(key)])
                    wanted.setdefault(child, []).append(key)
                elif (index := node.count_below(key)) < len(node.offsets):
                    found, value = entry_at(page, node.offsets[index])
                    if found == key:
                        values.append(value)
    return values


def _collect(
    roots: Roots, numbers: list[int], height: int, bounds: _Range, values: list[_Value]
) -> Walk[None]:
    """Append the values in range under these sibling pages, until there are enough."""
    step = -1 if bounds.reverse else 1
    remaining, count, leaves, before = iter(numbers), 1, 0, len(values)
    while len(values) < bounds.limit and (batch := list(islice(remaining, count))):
        pages = yield from _read_pages(roots, batch)
        for number in batch:
            node = _Node(pages[number], number)
            if height > 1:
                last = node.find_child(bounds.until)
                offsets = node.offsets[node.find_child(bounds.after) : last + 1]
                children = [child_at(node.page, offset) for offset in offsets[::step]]
                yield from _collect(roots, children, height - 1, bounds, values)
            else:
                first, end = node.count_below(bounds.after), node.count_below(bounds.until)
                offsets = node.offsets[first:end][::step][: bounds.limit - len(values)]
                values += [entry_at(node.page, offset)[1] for offset in offsets]
                leaves += 1
        if leaves:  # Request the other leaves together, estimating their rows from those so far.
            rows = max(1, (len(values) - before) // leaves)
            count = min((bounds.limit - len(values)) // rows + 1, 8 * leaves)


def _load_values(roots: Roots, values: list[_Value]) -> Walk[None]:
    """Load the pages outside the key tree that hold these values."""
    if roots.heap is not None:
        pointers = [value for value in values if isinstance(value, bytes) and may_be_pointer(value)]
        rows = {row for pointer in pointers for row in heap_rows(pointer, roots.page_bytes)}
        if rows:
            values = values + (yield from _find_values(roots, roots.heap, rows))
    yield from _load(roots.handle, _split_large_values(roots.page_bytes, values), None)


def _split_large_values(page_bytes: int, values: list[_Value]) -> Iterator[_Span]:
    left = WALK_BYTES_MAX
    for value in values:
        if isinstance(value, tuple):
            start, size = value[0] * page_bytes, min(PAGE_HEADER_BYTES + value[1], left)
            left -= size
            for done in range(0, size, system.READAHEAD_BYTES):
                yield start + done, min(size - done, system.READAHEAD_BYTES)


def _read_pages(roots: Roots, numbers: Iterable[int]) -> Walk[dict[int, bytes]]:
    size = roots.page_bytes
    found: dict[int, bytes] = {}
    yield from _load(roots.handle, ((number * size, size) for number in numbers), found)
    return {offset // size: page for offset, page in found.items()}


def _load(handle: int, spans: Iterator[_Span], found: dict[int, bytes] | None) -> Walk[None]:
    """Bring spans into the page cache, and add their content to `found` by offset."""

    def is_missing(span: _Span) -> bool:
        offset, size = span
        if (content := system.read_cached(handle, offset, size)) is None:
            # Repeated on every poll, because a request is dropped when memory is short.
            os.posix_fadvise(handle, offset, size, os.POSIX_FADV_WILLNEED)
        elif found is not None:
            found[offset] = content
        return content is None

    while missing := list(islice(filter(is_missing, spans), PAGES_AT_ONCE)):
        for _ in range(WAITS_MAX):
            yield
            while missing and not is_missing(missing[-1]):
                missing.pop()
            if not missing:
                break
        else:
            raise TimeoutError("the pages did not arrive")
