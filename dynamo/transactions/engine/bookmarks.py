"""Positions at which no item lies, from which a scan or an index query resumes.

A page that passed only tombstones has no item to resume behind. It ends at a *bookmark*: a `Record`
with an empty key, which no item has, and the reader's state as its sort key. Cursors, page tokens
and clients of the last release carry it like any record (design/transactions.md#empty-pages).
"""

from typing import Annotated

from msgspec import Meta, Struct

from dynamo.errors import CannotDecode, InvalidRequest
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.layout import KEY_BYTES_MAX, SORT_KEY_BYTES_MAX, parse_keys
from dynamo.transactions.values import Record

_FORMAT = b"\xc1"
INVALID_CURSOR = "invalid cursor; pass one returned by the same query or scan of this table"

_Key = Annotated[bytes, Meta(min_length=1, max_length=KEY_BYTES_MAX)]
_SortKey = Annotated[bytes, Meta(max_length=SORT_KEY_BYTES_MAX)]


class Bookmark(Struct, array_like=True, frozen=True):
    """The state of a reader in `ranges`, which documents the fields that it uses."""

    cursor: bytes | None = None
    after: tuple[_Key, _SortKey] | None = None
    after_sort: bytes = b""
    edge: _SortKey | None = None
    passed: tuple[_SortKey | None, _SortKey | None] = (None, None)
    is_in_group: bool = False

    def to_record(self) -> Record:
        return Record(b"", _FORMAT + pack(self))


def is_bookmark(position: Record) -> bool:
    return not position.key


def parse_bookmark(position: Record | None) -> Bookmark | None:
    """Return None unless the position is a bookmark. Raises InvalidRequest."""
    if position is None or not is_bookmark(position):
        return None
    try:
        return unpack(position.sort_key[1:], Bookmark)
    except CannotDecode, RecursionError:
        raise InvalidRequest(INVALID_CURSOR) from None


def parse_position(key: object, sort_key: object) -> tuple[bytes, bytes]:
    """Validate the keys of an item or a bookmark. Raises InvalidRequest."""
    if key == b"" and isinstance(sort_key, bytes) and sort_key.startswith(_FORMAT):
        return b"", sort_key
    return parse_keys(key, sort_key)
