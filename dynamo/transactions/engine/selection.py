"""Queries and scans as values, and the ranges that they select."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec import Struct

from dynamo.codecs.keys import as_key
from dynamo.errors import InvalidRequest
from dynamo.transactions.engine.bookmarks import INVALID_CURSOR, parse_bookmark
from dynamo.transactions.engine.catalog import OpenTable
from dynamo.transactions.engine.ranges import (
    IndexRange,
    ItemRange,
    ReadPage,
    RecordPage,
    scan_index,
)
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.errors import TableNotReady, UnknownIndex
from dynamo.transactions.schema import Field, encode_field, extract_field
from dynamo.transactions.storage.bounds import find_range
from dynamo.transactions.storage.composite_keys import join_parts
from dynamo.transactions.storage.index_rows import IndexFields
from dynamo.transactions.storage.layout import shorten_key
from dynamo.transactions.storage.port import Segment, SortRange
from dynamo.transactions.values import Record
from dynamo.util.builtin_types import is_integer

SEGMENTS_MAX = 1_000_000


class Query(Struct, frozen=True):
    """The items of one key or, with `index`, of one value of its partition field."""

    index: str | None
    key: Any
    bounds: Mapping[str, Any]
    reverse: bool


class Scan(Struct, frozen=True):
    """One of `segments` disjoint parts of a table or an index."""

    index: str | None
    segment: int
    segments: int


def check_segment(segment: object, segments: object) -> None:
    if not (is_integer(segment) and is_integer(segments)) or not (
        0 <= segment < segments <= SEGMENTS_MAX
    ):
        raise InvalidRequest(
            f"expected 0 <= segment < segments <= {SEGMENTS_MAX}, got {segment!r}, {segments!r}"
        )


async def open_range(
    engine: Engine,
    table: OpenTable,
    selection: Query | Scan,
    after: Record | None,
    deadline_ms: float,
) -> ReadPage:
    """Return the reader of the first page. `after` has valid keys, or is a bookmark."""
    fields, bookmark = None, parse_bookmark(after)
    if selection.index is not None:
        table, fields = await _find_index(engine, table, selection.index, deadline_ms)
    if isinstance(selection, Scan):
        last = None if bookmark else after and (shorten_key(after.key), after.sort_key)
        segment = Segment(selection.segment, selection.segments, last)
        if fields is None:
            return ItemRange(engine, table, segment, bookmark.cursor if bookmark else None).read
        read = await scan_index(engine, table, fields, segment, after, deadline_ms)
        return partial(_read_first, read, fields)
    if fields is None:
        if bookmark is not None:
            raise InvalidRequest(INVALID_CURSOR)
        if table.item_check is not None:
            table.item_check.check_query(selection.key, map(as_key, selection.bounds.values()))
        return ItemRange(engine, table, _select_items(selection, after)).read
    key, position = selection.key, None
    partition = _encode_key(fields.partition, key) if fields.partition else as_key(key)
    encode = partial(_encode_bound, fields.sort)
    start, stop = find_range(selection.bounds, encode, partial(encode, suffix=b"\x00"))
    if after is not None and bookmark is None:
        parts = [_encode_part(extract_field(after.value, each), each) for each in fields.sort]
        slot = table.locate(after.key, after.sort_key).slot
        position = join_parts(parts, len(parts)), slot
    rows = SortRange(partition, start, stop, selection.reverse)
    unread = IndexRange(engine, table, fields, rows, position)
    return partial(_read_first, unread.resume(bookmark) if bookmark else unread.read, fields)


async def _read_first(
    read: ReadPage, index: IndexFields, limit: int, deadline_ms: float
) -> RecordPage:
    page = await read(limit, deadline_ms)
    return page._replace(fields=index.partition + index.sort)


def _select_items(query: Query, after: Record | None) -> SortRange:
    start, stop = find_range(query.bounds, as_key)
    whole = SortRange(shorten_key(query.key), start, stop, query.reverse)
    return whole.behind(after.sort_key if after else None)


async def _find_index(
    engine: Engine, table: OpenTable, name: str, deadline_ms: float
) -> tuple[OpenTable, IndexFields]:
    if name not in table.indexes or name in table.info.building:
        table = await engine.catalog.reload(table.ref, deadline_ms)
    if name not in table.indexes:
        known = ", ".join(table.indexes) or "none"
        raise UnknownIndex(f"{table.name} has no index {name!r:.300}; its indexes are: {known}")
    if name in table.info.building:
        raise TableNotReady(f"the index {name} is still being built; retry later")
    return table, table.indexes[name]


def _encode_key(fields: tuple[Field, ...], key: Any) -> bytes:
    is_whole = isinstance(key, list | tuple) and len(key) == len(fields)
    if len(fields) > 1 and not isinstance(key, bytes) and not is_whole:
        raise InvalidRequest(
            f"the key must be a list with a value for each of {_name(fields)}, not {key!r:.100}"
        )
    return _encode_bound(fields, key)


def _encode_bound(fields: tuple[Field, ...], bound: Any, suffix: bytes = b"") -> bytes:
    """`suffix` is appended to the last value."""
    if not fields:
        raise InvalidRequest("the index has no sort field; query it without bounds")
    if len(fields) == 1 or isinstance(bound, bytes):
        return _encode_part(bound, fields[0]) + suffix
    if not isinstance(bound, list | tuple) or not 0 < len(bound) <= len(fields):
        raise InvalidRequest(
            f"a bound must be a list of values for the first of {_name(fields)}, not {bound!r:.100}"
        )
    *equal, last = map(_encode_part, bound, fields, strict=False)
    return join_parts([*equal, last + suffix], len(fields))


def _encode_part(part: Any, field: Field) -> bytes:
    return part if isinstance(part, bytes) else encode_field(part, field._replace(bytes_max=None))


def _name(fields: tuple[Field, ...]) -> str:
    return ", ".join(".".join(field.path) for field in fields)
