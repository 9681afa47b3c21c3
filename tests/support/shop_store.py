"""A store in memory for services of the shop: what `Tables` gives them, with faults on demand.

    operation -> Disturb: None, or what goes wrong -> applied at once, later, or never

All tables of one `MemoryStore` are shared by all processes that a test pretends to have. Strong
tables have versions; others keep siblings of writers that had not seen each other, or documents.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from typing import Any, NamedTuple

from shop_documents import MemoryDocuments

from dynamo.errors import Code, Failure
from dynamo_client import (
    MSGPACK,
    Conflict,
    Entry,
    Item,
    OutcomeUnknown,
    QuorumNotReached,
    StrongEntry,
    StrongItem,
)

Key = str | bytes
Place = tuple[bytes, bytes]


class Fault(Enum):
    """What may happen to an operation."""

    REFUSED = "not applied, and told so"
    LOST = "not applied, and nobody can tell"
    UNTOLD = "applied, and nobody can tell"
    LATE = "applied after its caller was told that nobody can tell"


LAST_WINS = ("shop_alarm", "shop_featured", "shop_order_of_user")
"""Tables of the rule `lww`."""

DOCUMENTS = ("shop_cart",)
"""Tables of the rule `crdt`."""

Disturb = Callable[[str, bool], Awaitable[Fault | None]]
"""(table, whether it writes) -> what goes wrong; it may take its time."""


async def calm(table: str, writes: bool) -> None:
    """Nothing goes wrong; others may come in between."""
    await asyncio.sleep(0)


class _Value(NamedTuple):
    dot: int
    data: bytes


class MemoryStore:
    """All tables, by name."""

    def __init__(self, disturb: Disturb = calm) -> None:
        self.disturb = disturb
        self._strong: dict[str, MemoryStrongTable] = {}
        self._others: dict[str, MemoryTable | MemoryDocuments] = {}

    def table(self, name: str) -> Any:
        kind = MemoryDocuments if name in DOCUMENTS else MemoryTable
        return self._others.setdefault(name, kind(self, name))

    def strong(self, name: str) -> "MemoryStrongTable":
        return self._strong.setdefault(name, MemoryStrongTable(self, name))

    def r_of_last_write(self, name: str) -> int:
        return 2

    async def read(self, table: str) -> None:
        """What every read goes through."""
        if await self.disturb(table, False) is not None:
            raise QuorumNotReached(FAILURE)

    async def write(self, table: str, apply: Callable[[], Any]) -> Any:
        """What every write goes through."""
        fault = await self.disturb(table, True)
        match fault:
            case None:
                return apply()
            case Fault.REFUSED:
                raise QuorumNotReached(FAILURE)
            case Fault.UNTOLD:
                apply()
            case Fault.LATE:
                asyncio.get_running_loop().create_task(self._later(table, apply))
            case Fault.LOST:
                pass
        raise OutcomeUnknown(FAILURE, "an operation")

    async def _later(self, table: str, apply: Callable[[], Any]) -> None:
        await self.disturb(table, False)
        with suppress(Conflict):
            apply()

    def told(self) -> dict[str, dict[Place, list[Any]]]:
        """Everything there is, for assertions."""
        strong = {name: table.told() for name, table in self._strong.items()}
        return strong | {name: table.told() for name, table in self._others.items()}


FAILURE = Failure(Code.QUORUM_NOT_REACHED, needed=2, got=1, asked=3)


class MemoryStrongTable:
    """One value for each item, and its version."""

    def __init__(self, store: MemoryStore, name: str) -> None:
        self.name, self._store = name, store
        self.items: dict[Place, tuple[bytes | None, int]] = {}

    async def get(
        self, key: Key, *, sort_key: Key = b"", timeout_ms: float | None = None
    ) -> StrongItem:
        await self._store.read(self.name)
        return self._item(_place(key, sort_key))

    async def put(
        self,
        key: Key,
        value: Any,
        *,
        if_absent: bool = False,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> int:
        data, expected = MSGPACK.encode(value), 0 if if_absent else if_version
        place = _place(key, sort_key)
        version: int = await self._store.write(self.name, lambda: self._put(place, data, expected))
        return version

    async def delete(
        self,
        key: Key,
        *,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> None:
        place = _place(key, sort_key)
        await self._store.write(self.name, lambda: self._put(place, None, if_version))

    async def update(
        self,
        key: Key,
        fn: Callable[[Any], Any],
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> StrongItem:
        while True:
            item = await self.get(key, sort_key=sort_key)
            value = fn(item.get())
            try:
                version = await self.put(key, value, if_version=item.version, sort_key=sort_key)
            except Conflict:
                continue
            return StrongItem(value, version)

    async def query(
        self,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        prefix: Key = b"",
        reverse: bool = False,
        limit: int | None = None,
        after: bytes | None = None,
        timeout_ms: float | None = None,
    ) -> AsyncIterator[StrongEntry]:
        await self._store.read(self.name)
        for place in _within(self.items, _bytes(key), start, stop, prefix, reverse, limit):
            data, version = self.items[place]
            if data is not None:
                yield StrongEntry(*place, [MSGPACK.decode(data)], version.to_bytes(8, "big"))

    async def scan(
        self,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        timeout_ms: float | None = None,
    ) -> AsyncIterator[StrongEntry]:
        await self._store.read(self.name)
        for place in sorted(self.items)[:limit]:
            data, version = self.items[place]
            if data is not None:
                yield StrongEntry(*place, [MSGPACK.decode(data)], version.to_bytes(8, "big"))

    def told(self) -> dict[Place, list[Any]]:
        """What is there."""
        return {
            place: [MSGPACK.decode(data)]
            for place, (data, _) in self.items.items()
            if data is not None
        }

    def _item(self, place: Place) -> StrongItem:
        data, version = self.items.get(place, (None, 0))
        return StrongItem(None, 0) if data is None else StrongItem(MSGPACK.decode(data), version)

    def _put(self, place: Place, data: bytes | None, expected: int | None) -> int:
        item = self._item(place)
        if expected not in (None, item.version):
            raise Conflict(item)
        version = self.items.get(place, (None, 0))[1] + 1
        self.items[place] = data, version
        return version


class MemoryTable:
    """Siblings for each item."""

    def __init__(self, store: MemoryStore, name: str) -> None:
        self.name, self._store = name, store
        self.items: dict[Place, list[_Value]] = {}
        self._dots = 0

    async def get(
        self,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> Item:
        await self._store.read(self.name)
        return self._item(_place(key, sort_key))

    async def put(
        self,
        key: Key,
        value: Any,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Any = None,
    ) -> bytes:
        data, place = MSGPACK.encode(value), _place(key, sort_key)
        said: bytes = await self._store.write(self.name, lambda: self._put(place, data, context))
        return said

    async def delete(
        self,
        key: Key,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> bytes:
        place = _place(key, sort_key)
        context = self._item(place).context if context is None else context
        said: bytes = await self._store.write(self.name, lambda: self._put(place, None, context))
        return said

    async def update(
        self,
        key: Key,
        fn: Callable[[list[Any]], Any],
        *,
        sort_key: Key = b"",
        r: int | None = None,
        timeout_ms: float | None = None,
        ttl: Any = None,
    ) -> Item:
        found = await self.get(key, sort_key=sort_key)
        value = fn(found.values)
        context = await self.put(key, value, found.context, sort_key=sort_key)
        return Item([value], context)

    async def query(
        self,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        prefix: Key = b"",
        reverse: bool = False,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> AsyncIterator[Entry]:
        await self._store.read(self.name)
        for place in _within(self.items, _bytes(key), start, stop, prefix, reverse, limit):
            item = self._item(place)
            yield Entry(*place, item.values, item.context)

    async def batch_get(
        self, keys: Sequence[str], *, r: int | None = None, timeout_ms: float
    ) -> list[Item]:
        await self._store.read(self.name)
        return [self._item(_place(key, b"")) for key in keys]

    def scan(
        self,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> "Scan":
        return Scan(self, limit or len(self.items), MSGPACK.decode(after) if after else [b"", b""])

    def told(self) -> dict[Place, list[Any]]:
        """What is there."""
        return {place: self._item(place).values for place in self.items}

    def _item(self, place: Place) -> Item:
        values = self.items.get(place, [])
        context = MSGPACK.encode([value.dot for value in values])
        return Item([MSGPACK.decode(value.data) for value in values], context)

    def _put(self, place: Place, data: bytes | None, context: bytes | None) -> bytes:
        seen = MSGPACK.decode(context) if context else []
        left = [value for value in self.items.get(place, []) if value.dot not in seen]
        if self.name in LAST_WINS:
            left.clear()
        if data is not None:
            self._dots += 1
            left.append(_Value(self._dots, data))
        self.items[place] = left
        if not left:
            del self.items[place]
        return MSGPACK.encode([*seen, self._dots])


class Scan:
    """Items of a table in the order of their keys; `cursor` as that of `Entries`."""

    def __init__(self, table: MemoryTable, limit: int, after: list[bytes]) -> None:
        self._table, self._limit, self._after = table, limit, tuple(after)

    @property
    def cursor(self) -> bytes | None:
        left = any(place > self._after for place in self._table.items)
        return MSGPACK.encode(list(self._after)) if left else None

    def __aiter__(self) -> "Scan":
        return self

    async def __anext__(self) -> Entry:
        left = sorted(place for place in self._table.items if place > self._after)
        if not left or not self._limit:
            raise StopAsyncIteration
        self._after, self._limit = left[0], self._limit - 1
        item = await self._table.get(*left[0][:1], sort_key=left[0][1])
        return Entry(*left[0], item.values, item.context)


def _within(
    items: Mapping[Place, Any],
    key: bytes,
    start: Key,
    stop: Key | None,
    prefix: Key,
    reverse: bool,
    limit: int | None,
) -> list[Place]:
    """Where the items of a query are, in its order."""
    start, prefix = _bytes(start), _bytes(prefix)
    found = [
        place
        for place in sorted(items, reverse=reverse)
        if place[0] == key
        and place[1] >= start
        and (stop is None or place[1] < _bytes(stop))
        and place[1].startswith(prefix)
    ]
    return found[:limit]


def _place(key: Key, sort_key: Key) -> Place:
    return _bytes(key), _bytes(sort_key)


def _bytes(key: Key) -> bytes:
    return key.encode() if isinstance(key, str) else key
