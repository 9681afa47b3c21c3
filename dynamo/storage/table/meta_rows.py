"""Stores a large metadata value as rows of one page each (design/storage.md#write-amplification).

    name                          -> the whole value, or
    name · 00 · number (6 digits) -> one piece of it

LMDB needs consecutive pages for a longer row. Random writes leave no such run among the free pages,
so a value that every checkpoint replaces would extend the file every time.

Invariant: one transaction replaces all of a name's rows. The value's checksum covers all pieces.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby

import lmdb

_SEPARATOR = b"\x00"
AFTER_PIECES = b"\x01"
"""With this suffix, a name sorts after its pieces and before any other name."""


def write(rows: "lmdb.Cursor[bytes]", name: bytes, value: bytes, piece_bytes: int | None) -> None:
    """Replace a value. It stays whole if `piece_bytes` is None."""
    prefix = name + _SEPARATOR
    while rows.set_range(prefix) and rows.key().startswith(prefix):
        rows.delete()
    if piece_bytes is None or len(value) <= piece_bytes:
        rows.put(name, value)
        return
    if rows.set_key(name):
        rows.delete()
    starts = enumerate(range(0, len(value), piece_bytes))
    rows.putmulti((prefix + b"%06d" % n, value[at : at + piece_bytes]) for n, at in starts)


def read(rows: "lmdb.Cursor[memoryview]", name: bytes) -> bytes | memoryview | None:
    """Return a value, or None if there is none."""
    if rows.set_key(name):
        return rows.value()
    prefix, pieces = name + _SEPARATOR, []
    has_row = rows.set_range(prefix)
    while has_row and bytes(rows.key()).startswith(prefix):
        pieces.append(bytes(rows.value()))
        has_row = rows.next()
    return b"".join(pieces) or None


def join(rows: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the names and values of rows that are in order."""
    for name, pieces in groupby(rows, lambda row: row[0].partition(_SEPARATOR)[0]):
        yield name, b"".join([piece for _, piece in pieces])
