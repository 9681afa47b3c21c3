"""Read models: tables that say nothing which other tables do not say, made for those who look.

    truth ─▶ rows ─▶ what is missing is written, what nobody vouches for is removed

They may be dropped at any time, and made anew while all goes on. `digest` tells whether two are
equal, whoever made them and in whatever order.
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
    """A table, and what it is made of."""

    table: TableSpec
    rows: Source


class Rebuilt(NamedTuple):
    """What making it anew came to."""

    rows: int
    written: int
    removed: int


async def rebuild(model: ReadModel, tables: Tables) -> Rebuilt:
    """Bring a read model in line with what it is made of. Raises DynamoError."""
    table = tables.table(model.table.name)
    known = {(entry.key, entry.sort_key): entry async for entry in table.scan()}
    rows = written = 0
    async for key, sort_key, value in model.rows(tables):
        rows += 1
        entry = known.pop((key, sort_key), None)
        if entry is None or entry.values != [value]:
            context = None if entry is None else entry.context
            await table.put(key, value, context, sort_key=sort_key)
            written += 1
    if known:  # services write here first, so what seemed to be left behind may be new
        async for key, sort_key, _ in model.rows(tables):
            known.pop((key, sort_key), None)
    for (key, sort_key), entry in known.items():
        await table.delete(key, entry.context, sort_key=sort_key)
    return Rebuilt(rows, written, len(known))


async def digest(model: ReadModel, tables: Tables) -> str:
    """The same for equal tables."""
    entries = tables.table(model.table.name).scan()
    return await _digest([entry.key, entry.sort_key, *entry.values] async for entry in entries)


async def digest_of_truth(model: ReadModel, tables: Tables) -> str:
    """What `digest` is once the table says what it is made of."""
    return await _digest([*row] async for row in model.rows(tables))


async def _digest(items: AsyncIterator[list[Any]]) -> str:
    total = 0
    async for item in items:
        total += int.from_bytes(hashlib.sha256(MSGPACK.encode(item)).digest())
    return f"{total % (1 << 256):064x}"
