"""Refills the sparse leaf pages of the key tree in place (design/storage.md#compaction).

Small records live in the leaves, which LMDB merges only below a quarter full. Deleting or shrinking
them therefore frees few pages. Here a run of rows is deleted and inserted again.

Invariant: the transaction changes no row, and is committed only if it frees pages.
"""

from itertools import pairwise
from typing import NamedTuple

import lmdb

SMALL_ROW_BYTES = 1024
"""A larger row stays where it is, because it may have pages of its own."""


class Refill(NamedTuple):
    last_key: bytes | None
    """The key to continue after; None at the end of the tree."""
    may_commit: bool


def refill_leaves(
    writing: "lmdb.Transaction[bytes]", keys: "lmdb._Database", after: bytes, size: int
) -> Refill:
    """Insert about `size` bytes of rows again. Abort the transaction unless `may_commit`."""
    cursor, before = writing.cursor(keys), writing.stat(keys)
    rows: list[tuple[bytes, bytes]] = []
    last_key = None
    for key, value in cursor if cursor.set_range(after) else ():
        if len(value) <= SMALL_ROW_BYTES:
            rows.append((key, value))
        size -= len(key) + len(value)
        if size <= 0 and key > after:
            last_key = key
            break
    # A damaged key can be out of order. It must stay where reads and `verify` notice it.
    is_sorted = all(one[0] < other[0] for one, other in pairwise(rows))
    if not (is_sorted and all(writing.delete(key, db=keys) for key, _ in rows)):
        return Refill(last_key, False)
    # Ascending inserts within a tree leave half-full pages, which the second round fills to 5/6.
    cursor = writing.cursor(keys)
    cursor.putmulti([row for at, row in enumerate(rows) if at % 5 in (0, 2, 4)])
    cursor.putmulti([row for at, row in enumerate(rows) if at % 5 in (1, 3)])
    now = writing.stat(keys)
    is_whole = now["entries"] == before["entries"]
    return Refill(last_key, is_whole and now["leaf_pages"] < before["leaf_pages"])
