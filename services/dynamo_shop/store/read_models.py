"""Read models: tables derived from authoritative tables to serve queries.

They can be dropped and rebuilt online. Digests compare them regardless of row order.
"""

import hashlib
from collections.abc import AsyncIterator, Callable
from typing import Any, NamedTuple, TypeAlias

from dynamo_client import MSGPACK
from dynamo_shop.store.tables import Tables, TableSpec


class Row(NamedTuple):
    """One item of a read model."""

    key: bytes
    sort_key: bytes
    value: Any


Source: TypeAlias = Callable[[Tables], AsyncIterator[Row]]


class ReadModel(NamedTuple):
    """A derived table and the function that computes its rows."""

    table: TableSpec
    rows: Source


class RebuildCounts(NamedTuple):
    rows: int
    written: int
    removed: int


async def rebuild_model(model: ReadModel, tables: Tables) -> RebuildCounts:
    """Write missing rows and delete stale ones. Raises DynamoError."""
    table = tables.table(model.table.name)
    stored = {(entry.key, entry.sort_key): entry async for entry in table.scan()}
    rows = written = 0
    async for key, sort_key, value in model.rows(tables):
        rows += 1
        entry = stored.pop((key, sort_key), None)
        if entry is None or entry.values != [value]:
            context = None if entry is None else entry.context
            await table.put(key, value, context, sort_key=sort_key)
            written += 1
    if stored:  # Services write the read model first, so recheck apparent orphans.
        async for key, sort_key, _ in model.rows(tables):
            stored.pop((key, sort_key), None)
    for (key, sort_key), entry in stored.items():
        await table.delete(key, entry.context, sort_key=sort_key)
    return RebuildCounts(rows, written, len(stored))


async def digest(model: ReadModel, tables: Tables) -> str:
    """Hash the rows currently stored."""
    entries = tables.table(model.table.name).scan()
    return await _digest([entry.key, entry.sort_key, *entry.values] async for entry in entries)


async def digest_source(model: ReadModel, tables: Tables) -> str:
    """Hash the rows that the authoritative tables imply."""
    return await _digest([*row] async for row in model.rows(tables))


async def _digest(items: AsyncIterator[list[Any]]) -> str:
    total = 0
    async for item in items:
        total += int.from_bytes(hashlib.sha256(MSGPACK.encode(item)).digest())
    return f"{total % (1 << 256):064x}"
