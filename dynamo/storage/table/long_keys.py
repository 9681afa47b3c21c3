"""Keys of any length, in exact byte order, on top of LMDB's 511-byte limit.

Long keys are split into a trie. The first chunk links to a bucket that holds the rest, R:

    keys       K                     -> value          len(K) <= 510
               K[:510] · 00          -> bucket id
    buckets    id · R                -> value          len(R) <= 502
               id · R[:502] · 00     -> bucket id

Invariant: only links have 511 bytes, so they never collide with direct keys. A link sorts
immediately after its chunk, which is where all keys with that prefix belong. An empty bucket is
deleted with its link.
"""

from collections.abc import Iterable, Iterator
from itertools import islice, repeat
from typing import NamedTuple

import lmdb

DIRECT_BYTES_MAX = 510
"""Keys up to this length are stored as they are."""

_ID_BYTES = 8
_LINK_BYTES = DIRECT_BYTES_MAX + 1
_NEXT_ID = b"next bucket"


class Databases(NamedTuple):
    """The LMDB databases that hold the trie."""

    keys: "lmdb._Database"
    buckets: "lmdb._Database"
    counters: "lmdb._Database"


class _Link(NamedTuple):
    """The location of a link row."""

    database: "lmdb._Database"
    physical: bytes


def get[Value: (bytes, memoryview)](
    transaction: "lmdb.Transaction[Value]", databases: Databases, key: bytes
) -> Value | None:
    """Return the value; a view is valid within the transaction."""
    bucket = b""
    while len(bucket) + len(key) > DIRECT_BYTES_MAX:
        link, key = _split(databases, bucket, key)
        found = transaction.get(link.physical, db=link.database)
        if found is None:
            return None
        bucket = bytes(found)
    return transaction.get(bucket + key, db=databases.buckets if bucket else databases.keys)


def put(
    transaction: "lmdb.Transaction[bytes]", databases: Databases, key: bytes, value: bytes
) -> None:
    """Store a value, creating buckets as needed."""
    bucket = b""
    while len(bucket) + len(key) > DIRECT_BYTES_MAX:
        link, key = _split(databases, bucket, key)
        bucket = transaction.get(link.physical, db=link.database) or b""
        if not bucket:
            bucket = _new_bucket(transaction, databases)
            transaction.put(link.physical, bucket, db=link.database)
    database = databases.buckets if bucket else databases.keys
    transaction.put(bucket + key, value, db=database)


def delete(transaction: "lmdb.Transaction[bytes]", databases: Databases, key: bytes) -> None:
    """Remove `key` if it is there, and the buckets that it leaves empty."""
    bucket, links = b"", []
    while len(bucket) + len(key) > DIRECT_BYTES_MAX:
        link, key = _split(databases, bucket, key)
        found = transaction.get(link.physical, db=link.database)
        if found is None:
            return
        bucket = found
        links.append((link, bucket))
    transaction.delete(bucket + key, db=databases.buckets if bucket else databases.keys)
    for link, bucket in reversed(links):
        cursor = transaction.cursor(databases.buckets)
        if cursor.set_range(bucket) and cursor.key().startswith(bucket):
            return
        transaction.delete(link.physical, db=link.database)


def scan(
    transaction: "lmdb.Transaction[bytes]", databases: Databases, after: bytes, until: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the items with after < key < until, ascending."""
    for key, value in _walk(transaction, databases, b"", b"", after):
        if key >= until:
            return
        yield key, value


def read_rows(
    transaction: "lmdb.Transaction[bytes]",
    databases: Databases,
    after: bytes,
    until: bytes,
    limit: int,
) -> list[tuple[bytes, bytes]]:
    """Return the first `limit` items of `scan`, without its generators if all keys are short."""
    rows: list[tuple[bytes, bytes]] = []
    cursor = transaction.cursor(databases.keys)
    if limit and cursor.set_range(after[:DIRECT_BYTES_MAX]):
        for row in cursor:
            key = row[0]
            if len(key) == _LINK_BYTES:
                return list(islice(scan(transaction, databases, after, until), limit))
            if key >= until:
                break
            if key > after:
                rows.append(row)
                if len(rows) == limit:
                    break
    return rows


def scan_keys(
    transaction: "lmdb.Transaction[bytes]", databases: Databases, after: bytes, until: bytes
) -> Iterator[bytes]:
    """Yield the keys of `scan`, without copying the values."""
    for key, _ in _walk(transaction, databases, b"", b"", after, keys_only=True):
        if key >= until:
            return
        yield key


def join_chunks(
    keys: Iterable[tuple[bytes, bytes]], buckets: Iterable[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield (key, value) from the ordered physical rows of both databases.

    A link precedes its bucket because ids only grow. If the link is lost, the bucket's keys come
    out incomplete and fail their checksums.
    """
    paths: dict[bytes, bytes] = {}
    for rows, id_bytes in ((keys, 0), (buckets, _ID_BYTES)):
        for physical, value in rows:
            key = paths.get(physical[:id_bytes], b"") + physical[id_bytes:]
            if len(physical) == _LINK_BYTES:
                paths[value] = key[:-1]
            else:
                yield key, value


def _walk(
    transaction: "lmdb.Transaction[bytes]",
    databases: Databases,
    bucket: bytes,
    path: bytes,
    after: bytes,
    keys_only: bool = False,
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the items above `after` in the subtree of `bucket`, whose key prefix is `path`.

    `after` must start with `path` or precede the whole subtree.
    """
    rest = after[len(path) :] if after.startswith(path) else b""
    cursor = transaction.cursor(databases.buckets if bucket else databases.keys)
    chunk = DIRECT_BYTES_MAX - len(bucket)
    if not cursor.set_range(bucket + rest[:chunk]):
        return
    for physical, value in zip(cursor.iternext(values=False), repeat(b"")) if keys_only else cursor:
        if not physical.startswith(bucket):
            return
        key = path + physical[len(bucket) :]
        if len(physical) == _LINK_BYTES:
            yield from _walk(transaction, databases, cursor.value(), key[:-1], after, keys_only)
        elif key > after:
            yield key, value


def scan_down(
    transaction: "lmdb.Transaction[bytes]", databases: Databases, after: bytes, until: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the items with after < key < until, descending."""
    for key, value in _walk_down(transaction, databases, b"", b"", until):
        if key <= after:
            return
        yield key, value


def _walk_down(
    transaction: "lmdb.Transaction[bytes]",
    databases: Databases,
    bucket: bytes,
    path: bytes,
    until: bytes,
) -> Iterator[tuple[bytes, bytes]]:
    """Yield a subtree's items below `until`, which starts with `path` or follows the subtree."""
    cursor = transaction.cursor(databases.buckets if bucket else databases.keys)
    if not _seek_below(cursor, _upper_bound(bucket, path, until)):
        return
    for physical, value in cursor.iterprev():
        if not physical.startswith(bucket):
            return
        key = path + physical[len(bucket) :]
        if len(physical) == _LINK_BYTES:
            yield from _walk_down(transaction, databases, value, key[:-1], until)
        else:
            yield key, value


def _upper_bound(bucket: bytes, path: bytes, until: bytes) -> bytes:
    """Return the exclusive physical bound of the rows that lead to keys below `until`."""
    if not until.startswith(path):
        return (int.from_bytes(bucket, "big") + 1).to_bytes(_ID_BYTES, "big")
    rest, chunk = until[len(path) :], DIRECT_BYTES_MAX - len(bucket)
    # If the bound continues in a bucket, include that bucket's link.
    return bucket + rest[:chunk] + (b"\x01" if len(rest) > chunk else b"")


def _seek_below(cursor: "lmdb.Cursor[bytes]", bound: bytes) -> bool:
    """Go to the last key below the bound; False if there is none."""
    return cursor.prev() if cursor.set_range(bound) else cursor.last()


def _split(databases: Databases, bucket: bytes, key: bytes) -> tuple[_Link, bytes]:
    """Return the link for the key's first chunk, and the rest of the key."""
    chunk = DIRECT_BYTES_MAX - len(bucket)
    database = databases.buckets if bucket else databases.keys
    return _Link(database, bucket + key[:chunk] + b"\x00"), key[chunk:]


def _new_bucket(transaction: "lmdb.Transaction[bytes]", databases: Databases) -> bytes:
    """Allocate a bucket id; ids are never reused."""
    last = transaction.get(_NEXT_ID, b"", db=databases.counters)
    bucket = (int.from_bytes(last, "big") + 1).to_bytes(_ID_BYTES, "big")
    transaction.put(_NEXT_ID, bucket, db=databases.counters)
    return bucket
