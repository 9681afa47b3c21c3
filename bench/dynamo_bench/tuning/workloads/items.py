"""One interface to the items of each table kind, through the calls that an application makes."""

from collections.abc import AsyncIterator, Callable, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol
from uuid import UUID
from zlib import crc32

from dynamo.transactions.field_types import EXTENDED_TYPES
from dynamo.transactions.schema import list_fields
from dynamo_bench.harness.contexts import ContextCache
from dynamo_client import RAW, Database, Field, StrongTable, Table, TransactionalTable

Change = Callable[[Sequence[Any]], bytes]
"""Maps an item's values to its new one."""
FIELD = "value"
"""Holds the bytes in a CRDT map or a transactional item."""


class Keyed(Protocol):
    @property
    def key(self) -> bytes: ...

    @property
    def sort_key(self) -> bytes: ...


class Items(Protocol):
    """All methods raise DynamoError. A read returns the item's values: none if it is missing."""

    async def read(self, key: bytes, sort_key: bytes) -> Sequence[Any]: ...

    async def update(self, key: bytes, sort_key: bytes, value: bytes) -> None: ...

    async def insert(self, key: bytes, sort_key: bytes, value: bytes) -> None: ...

    async def modify(self, key: bytes, sort_key: bytes, change: Change) -> None: ...

    async def delete(self, key: bytes, sort_key: bytes) -> None: ...

    def scan(self, key: bytes, start: bytes, limit: int) -> AsyncIterator[Sequence[Any]]: ...

    def list_all(self) -> AsyncIterator[Keyed]: ...


async def open_items(db: Database, name: str, kind: str, contexts_max: int | None = None) -> Items:
    """`kind` is a `TableTemplate.kind`. `contexts_max` bounds the contexts that are remembered."""
    if kind == "transactional":
        indexes = (await db.transactions.describe_table(name)).spec.indexes
        keys = [key for index in indexes for key in (index.partition, index.sort)]
        fields = [field for key in keys for field in list_fields(key)]
        return TransactionalItems(db.transactions.table(name), fields)
    await db.require_table(name)
    if kind == "strong":
        return StrongItems(db.strong(name, RAW))
    if kind == "siblings":
        return SiblingItems(db.table(name, RAW), contexts_max)
    return (DocumentItems if kind == "crdt" else LastWriteItems)(db.table(name, RAW))


class LastWriteItems:
    def __init__(self, table: Table) -> None:
        self._table = table

    async def read(self, key: bytes, sort_key: bytes) -> Sequence[Any]:
        return (await self._table.get(key, sort_key=sort_key)).values

    async def update(self, key: bytes, sort_key: bytes, value: bytes) -> None:
        await self._table.put(key, value, sort_key=sort_key)

    async def insert(self, key: bytes, sort_key: bytes, value: bytes) -> None:
        await self.update(key, sort_key, value)

    async def modify(self, key: bytes, sort_key: bytes, change: Change) -> None:
        await self._table.update(key, change, sort_key=sort_key)

    async def delete(self, key: bytes, sort_key: bytes) -> None:
        await self._table.delete(key, sort_key=sort_key)

    async def scan(self, key: bytes, start: bytes, limit: int) -> AsyncIterator[Sequence[Any]]:
        async for item in self._table.query(key, start=start, limit=limit):
            yield item.values

    def list_all(self) -> AsyncIterator[Keyed]:
        return self._table.scan()


class SiblingItems(LastWriteItems):
    """An update uses this client's latest context, and reads first if it has none."""

    def __init__(self, table: Table, contexts_max: int | None = None) -> None:
        super().__init__(table)
        self.cache = ContextCache(table, size_max=contexts_max)

    async def read(self, key: bytes, sort_key: bytes) -> Sequence[Any]:
        return (await self.cache.read(key, sort_key)).values

    async def update(self, key: bytes, sort_key: bytes, value: bytes) -> None:
        await self.cache.put(key, value, sort_key)

    async def insert(self, key: bytes, sort_key: bytes, value: bytes) -> None:
        self.cache.remember(key, sort_key, await self._table.put(key, value, sort_key=sort_key))

    async def modify(self, key: bytes, sort_key: bytes, change: Change) -> None:
        self.cache.remember(key, sort_key, await self._table.update(key, change, sort_key=sort_key))

    async def delete(self, key: bytes, sort_key: bytes) -> None:
        self.cache.remember(key, sort_key, await self._table.delete(key, sort_key=sort_key))


class DocumentItems(LastWriteItems):
    """Each item is a CRDT map with one register."""

    async def update(self, key: bytes, sort_key: bytes, value: bytes) -> None:
        await self._table.map(key, sort_key=sort_key).register(FIELD).put(value)

    async def modify(self, key: bytes, sort_key: bytes, change: Change) -> None:
        await self.update(key, sort_key, change(await self.read(key, sort_key)))


class StrongItems:
    def __init__(self, table: StrongTable) -> None:
        self._table = table

    async def read(self, key: bytes, sort_key: bytes) -> Sequence[Any]:
        return _as_values((await self._table.get(key, sort_key=sort_key)).get())

    async def update(self, key: bytes, sort_key: bytes, value: bytes) -> None:
        await self._table.put(key, value, sort_key=sort_key)

    insert = update

    async def modify(self, key: bytes, sort_key: bytes, change: Change) -> None:
        await self._table.update(key, lambda old: change(_as_values(old)), sort_key=sort_key)

    async def delete(self, key: bytes, sort_key: bytes) -> None:
        await self._table.delete(key, sort_key=sort_key)

    async def scan(self, key: bytes, start: bytes, limit: int) -> AsyncIterator[Sequence[Any]]:
        async for entry in self._table.query(key, start=start, limit=limit):
            yield [entry.value]

    def list_all(self) -> AsyncIterator[Keyed]:
        return self._table.scan()


class TransactionalItems:
    """Each item has the fields of the table's indexes, so that it pays for its index rows."""

    def __init__(self, table: TransactionalTable, indexed: Sequence[Field]) -> None:
        self._table, self._indexed = table, indexed

    async def read(self, key: bytes, sort_key: bytes) -> Sequence[Any]:
        return _as_values(await self._table.get(key, sort_key=sort_key))

    async def update(self, key: bytes, sort_key: bytes, value: bytes) -> None:
        await self._table.put(key, self._build_item(key, value), sort_key=sort_key)

    insert = update

    async def modify(self, key: bytes, sort_key: bytes, change: Change) -> None:
        await self._table.update(
            key, lambda old: self._build_item(key, change(_as_values(old))), sort_key=sort_key
        )

    async def delete(self, key: bytes, sort_key: bytes) -> None:
        await self._table.delete(key, sort_key=sort_key)

    async def scan(self, key: bytes, start: bytes, limit: int) -> AsyncIterator[Sequence[Any]]:
        async for record in self._table.query(key, start=start, limit=limit):
            yield [record.value]

    def list_all(self) -> AsyncIterator[Keyed]:
        return self._table.scan()

    def _build_item(self, key: bytes, value: bytes) -> dict[str, Any]:
        item: dict[str, Any] = {}
        for field in self._indexed:
            parent, number = item, crc32(key)
            for name in field.path[:-1]:
                parent = parent.setdefault(name, {})
            text = f"{number:08x}"[: field.bytes_max]
            parts = {"string": text, "bytes": text.encode(), "base64": f"{number:08x}"}
            if field.type in EXTENDED_TYPES:
                parts = _build_extended_parts(number)
            # An index on the expiry time must not make the item expire.
            parent[field.path[-1]] = parts.get(field.type, (1 << 32) + number)
        return {FIELD: value, **item}


def _build_extended_parts(number: int) -> dict[str, Any]:
    moment = datetime.fromtimestamp((1 << 32) + number, UTC)
    parts = moment, moment.date(), moment.time(), timedelta(0, number), UUID(int=number), True
    return dict(zip(EXTENDED_TYPES, parts, strict=True))


def _as_values(value: Any) -> Sequence[Any]:
    return () if value is None else (value,)
