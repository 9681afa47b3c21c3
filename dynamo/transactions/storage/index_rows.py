"""Index rows: pointers to items, ordered by the index's keys.

    key       index id · hash of the index's partition key
    sort key  group · hash of the item's keys · row id

A *group* is the index's sort key, cut to GROUP_BYTES and escaped. Rows whose keys were cut are out
of order within their group, so each gets a *tail row*, which is ordered by the rest of the key:

    key       index id with its top bit set · hash of the row's key and group
    sort key  the rest, escaped · hash of the item's keys · row id

The hash of a row that has a tail row starts with `_MARKER`. The others, of release 0.2.0 or with a
rest that is too long, thus come first in their group, and a query reads all of them
(design/transactions.md#index-keys).
"""

from typing import Any, NamedTuple

from msgspec import Struct

from dynamo.errors import InvalidRequest
from dynamo.model.keys import escape_key
from dynamo.transactions.schema import Field, Index, encode_field, extract_field, list_fields
from dynamo.transactions.storage.composite_keys import join_parts
from dynamo.transactions.storage.envelope import build_decoder
from dynamo.transactions.storage.layout import compute_digest
from dynamo.transactions.storage.port import Slot
from dynamo.util.tuples import new_tuple

GROUP_BYTES = 480
ROW_ID_BYTES = 8
_HASH_BYTES = 16
_MARKER = b"\xff" * 6
_SCAN_HASH_BYTES = _HASH_BYTES - len(_MARKER)
_TAIL_BIT = 1 << 31


class Pointer(Struct, array_like=True, frozen=True):
    """The payload of a row."""

    key: bytes
    sort_key: bytes
    version: int
    """The register's version that the write which names this row expects."""
    written_ms: int
    tail: bytes | None = None
    """The index's sort key behind the group. Release 0.2.0 neither writes nor reads it."""


decode_pointer = build_decoder(Pointer)


class IndexKey(NamedTuple):
    partition: bytes
    sort: bytes


class IndexFields(NamedTuple):
    """An index in the form that writes and queries use."""

    id: int
    partition: tuple[Field, ...]
    """Empty if it is the item's own key."""
    sort: tuple[Field, ...]

    @classmethod
    def build(cls, id: int, index: Index) -> IndexFields:
        return cls(id, list_fields(index.partition), list_fields(index.sort))

    def find_key(self, key: bytes, value: Any) -> IndexKey | None:
        """Return an item's key in this index; None if a field is missing or invalid."""
        if value is None:
            return None
        try:
            partition = _encode_key(value, self.partition) if self.partition else key
            sort = _encode_key(value, self.sort) if self.sort else b""
        except InvalidRequest:
            return None
        return None if partition is None or sort is None else new_tuple(IndexKey, (partition, sort))

    def check_change(self, old: Any, new: Any) -> None:
        """Raise InvalidRequest if a write gives a field an invalid value."""
        for field in self.partition + self.sort:
            before, after = extract_field(old, field), extract_field(new, field)
            if after != before or type(after) is not type(before):  # True equals 1
                _encode(new, field)

    @property
    def prefix(self) -> bytes:
        """The start of all its rows' keys."""
        return self.id.to_bytes(4, "big")

    def build_row_key(self, partition: bytes) -> bytes:
        return self.prefix + compute_digest(partition)

    def place_row(self, table: int, key: IndexKey, item: Slot, row_id: bytes) -> Slot:
        sort_key = build_group(key.sort) + hash_item(item) + row_id
        return Slot(table, self.build_row_key(key.partition), sort_key)

    def place_ordered_rows(
        self, table: int, key: IndexKey, item: Slot, row_id: bytes
    ) -> list[Slot]:
        """Return the marked row and the tail row that replace `place_row`'s, if the key has any."""
        tail = key.sort[GROUP_BYTES:]
        if len(key.sort) < GROUP_BYTES or len(escape_key(tail)) > 2 * GROUP_BYTES:
            return []
        row_key, group, hash = (
            self.build_row_key(key.partition),
            build_group(key.sort),
            hash_item(item),
        )
        return [
            Slot(table, row_key, group + _MARKER + hash[:_SCAN_HASH_BYTES] + row_id),
            Slot(table, build_tail_key(row_key, group), build_tail(tail) + hash + row_id),
        ]


def build_group(sort: bytes) -> bytes:
    return escape_key(sort[:GROUP_BYTES]) + b"\x00\x01"


def build_tail_key(row_key: bytes, group: bytes) -> bytes:
    """Return the key of a cut group's tail rows."""
    return (int.from_bytes(row_key[:4]) | _TAIL_BIT).to_bytes(4) + compute_digest(row_key + group)


def build_tail(tail: bytes) -> bytes:
    """Return how the sort key of a tail row starts."""
    return escape_key(tail) + b"\x00\x01"


def find_marked_start(group: bytes) -> bytes:
    """Return the sort key that divides a cut group's unmarked rows from its marked ones."""
    return group + _MARKER


def parse_group(group: bytes) -> bytes:
    """Return the part of a sort key that `build_group` kept."""
    return group[:-2].replace(b"\x00\xff", b"\x00")


def hash_item(item: Slot) -> bytes:
    """Return what orders the items that have the same index key."""
    return compute_digest(len(item.key).to_bytes(2, "big") + item.key + item.sort_key, _HASH_BYTES)


def parse_hash(row: Slot) -> bytes:
    """Return the `hash_item` of a row's item; nothing if the row may be cut, and so be marked."""
    sort_key = row.sort_key
    return (
        b""
        if len(sort_key) > GROUP_BYTES
        else sort_key[-_HASH_BYTES - ROW_ID_BYTES : -ROW_ID_BYTES]
    )


def find_position(sort: bytes, item_hash: bytes) -> bytes:
    """Return the part of a row's sort key within which rows are not ordered."""
    return build_group(sort) + (item_hash if len(sort) < GROUP_BYTES else b"")


def is_cut(row: Slot) -> bool:
    """Return whether a row's group lacks the end of the index's sort key, or may do so."""
    group = row.sort_key[: -_HASH_BYTES - ROW_ID_BYTES]
    return len(group) - group.count(0) > GROUP_BYTES  # zeros are escaped, and one ends the group


def parse_position(row: Slot) -> bytes:
    """Return `find_position` for the item and index key that a row was written for."""
    return row.sort_key[: -ROW_ID_BYTES - _HASH_BYTES * is_cut(row)]


def find_last_row(row: Slot) -> Slot:
    """Return a row's place in a scan: behind each unmarked row of that item and index key."""
    start = row.sort_key[:-ROW_ID_BYTES]
    if is_cut(row):
        group, hash = start[:-_HASH_BYTES], start[-_HASH_BYTES:]
        start = group + hash.removeprefix(_MARKER)[:_SCAN_HASH_BYTES]
    return row._replace(sort_key=start.ljust(len(row.sort_key), b"\xff"))


def find_group_edge(row: Slot, filler: bytes) -> Slot:
    """Return the least or greatest row of a cut group, for a `filler` of 0x00 or 0xFF."""
    return row._replace(sort_key=parse_position(row).ljust(len(row.sort_key), filler))


def parse_row_id(row: Slot) -> tuple[int, bytes]:
    """Return (index id, row id)."""
    return int.from_bytes(row.key[:4], "big") & ~_TAIL_BIT, row.sort_key[-ROW_ID_BYTES:]


def _encode_key(value: Any, fields: tuple[Field, ...]) -> bytes | None:
    if len(fields) == 1:
        part = extract_field(value, fields[0])
        return None if part is None else encode_field(part, fields[0])
    parts = [part for field in fields if (part := _encode(value, field)) is not None]
    return join_parts(parts, len(fields)) if len(parts) == len(fields) else None


def _encode(value: Any, field: Field) -> bytes | None:
    part = extract_field(value, field)
    return None if part is None else encode_field(part, field)
