"""Read one bounded page of a pinned view. All functions raise CorruptData and ViewAbandoned."""

import struct
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from dynamo.messages.snapshot import (
    SNAPSHOT_HASHES,
    SNAPSHOT_PAGE,
    FetchSnapshot,
    HashSnapshot,
    ReadSnapshot,
    SnapshotHashes,
    SnapshotPage,
)
from dynamo.model.keys import partition_of_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey
from dynamo.ports import Pinned

PAGE_ITEMS_MAX = 256
"""Records per page. Raising it saves requests; lowering it shortens event loop pauses."""
PAGE_BYTES_MAX = 1 << 20
"""Bytes per page. The first record is sent whatever its size."""
HASHED_PAGES = 4
"""A page of hashes covers this many pages of records, and costs about as much as one."""
ROWS_AT_ONCE = 32
"""Records per store scan; small because records may be large."""

_Row = tuple[ItemKey, bytes]


def read_records(pinned: Pinned, request: ReadSnapshot) -> SnapshotPage:
    return _fill_page(pinned, request.id, _scan(pinned, request.after, request.until))


def fetch_records(pinned: Pinned, request: FetchSnapshot) -> SnapshotPage:
    return _fill_page(pinned, request.id, ((key, _get(pinned, key)) for key in request.keys))


def hash_records(
    pinned: Pinned, request: HashSnapshot, hash_item: Callable[[ItemKey, bytes], int]
) -> SnapshotHashes:
    prefix, after, start = request.prefix, request.after, len(request.prefix)
    keys: list[ItemKey] = []
    hashes: list[int] = []
    scans, size, run = HASHED_PAGES * PAGE_ITEMS_MAX // ROWS_AT_ONCE, 0, b""
    while after and scans and size < HASHED_PAGES * PAGE_BYTES_MAX:
        rows = pinned.scan(ItemKey(prefix + after), ItemKey(prefix + request.until), ROWS_AT_ONCE)
        after = ItemKey(rows[-1][0][start:] if len(rows) == ROWS_AT_ONCE else b"")
        scans -= 1
        size += sum([len(record) for _, record in rows])
        for stored, record in rows:
            key: ItemKey = stored[start:]  # type: ignore[assignment]  # a call per row costs 5 %
            if key[:6] != run:
                run, is_wanted = key[:6], table_of_key(key) in request.tables
            if is_wanted and record and (hashed := hash_item(key, record)):
                keys.append(key)
                hashes.append(hashed)
        if after and not is_wanted and record:
            after = table_bounds(partition_of_key(after), table_of_key(after))[1]
    packed = struct.pack(f">{len(hashes)}Q", *hashes)
    return SnapshotHashes(SNAPSHOT_HASHES, request.id, tuple(keys), packed, after, pinned.damaged)


def _fill_page(pinned: Pinned, id: int, rows: Iterable[_Row]) -> SnapshotPage:
    items: list[_Row] = []
    size = 0
    for row in islice(rows, PAGE_ITEMS_MAX):
        size += len(row[0]) + len(row[1])
        if items and size > PAGE_BYTES_MAX:
            break
        items.append(row)
    is_last = len(items) < PAGE_ITEMS_MAX and size <= PAGE_BYTES_MAX
    return SnapshotPage(SNAPSHOT_PAGE, id, tuple(items), is_last, pinned.damaged)


def _scan(pinned: Pinned, after: ItemKey, until: ItemKey) -> Iterator[_Row]:
    while True:
        yield from (rows := pinned.scan(after, until, ROWS_AT_ONCE))
        if len(rows) < ROWS_AT_ONCE:
            return
        after = rows[-1][0]


def _get(pinned: Pinned, key: ItemKey) -> bytes:
    """Return a record, or nothing. A view can only scan, so start just below the key."""
    after = ItemKey(key[:-1] + (bytes([key[-1] - 1]) + b"\xff" * 8 if key[-1] else b""))
    while after < key and (rows := pinned.scan(after, ItemKey(key + b"\x00"), 1)):
        after, record = rows[0]
        if after == key:
            return record
    return b""
