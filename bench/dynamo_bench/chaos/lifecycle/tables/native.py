"""Siblings, lww, CRDT and strong tables, through the Python client."""

from collections.abc import Callable, Sequence
from typing import Any

from dynamo.config import Timing
from dynamo_bench.chaos.lifecycle.deployment import TABLE_CHANGE_TIMEOUT_MS
from dynamo_bench.chaos.lifecycle.tables.client import (
    Change,
    Connections,
    Items,
    Stream,
    TableClient,
)
from dynamo_bench.chaos.lifecycle.waiting import Violation

PAGE_ITEMS = 25


class NativeClient(TableClient):
    """The table's name is its conflict rule. Quorums are strict, so that reads are current."""

    def __init__(self, connections: Connections) -> None:
        super().__init__(connections)
        self._handle: Any = None

    async def create(self) -> None:
        await self._db.create_table(
            self.name, timeout_ms=TABLE_CHANGE_TIMEOUT_MS, conflict_rule=self.name, sloppy=False
        )

    async def drop(self) -> None:
        await self._db.drop_table(self.name, timeout_ms=TABLE_CHANGE_TIMEOUT_MS)

    async def read(self, key: str) -> Sequence[str]:
        return self._decode((await (await self._open()).get(key)).values)

    async def put(self, key: str, value: str, ttl_s: int | None) -> None:
        await (await self._open()).put(key, value, ttl=_format_ttl(ttl_s))

    async def delete(self, key: str) -> None:
        await (await self._open()).delete(key)

    async def scan(self) -> Items:
        table, items, cursor = await self._open(), Items(), None
        while True:
            page = table.scan(limit=PAGE_ITEMS, after=cursor)
            async for entry in page:
                items += [(entry.key.decode(), value) for value in self._decode(entry.values)]
            if (cursor := page.cursor) is None:
                return items

    async def subscribe(self) -> Stream:
        await self._db.require_table(self.name)
        watch = Watch(self._find_table(), self._decode)
        await watch.changes.begin()
        return watch

    def reopen(self) -> None:
        self._handle = None

    async def _open(self) -> Any:
        if self._handle is None:
            await self._db.require_table(self.name)
            self._handle = self._find_table()
        return self._handle

    def _find_table(self) -> Any:
        return self._db.table(self.name)

    def _decode(self, values: Sequence[Any]) -> Sequence[str]:
        return values


class SiblingsClient(NativeClient):
    """Uses a session, which remembers contexts for as long as the handle is kept."""

    name, keeps_siblings = "siblings", True

    async def put(self, key: str, value: str, ttl_s: int | None) -> None:
        await (await self._open()).update(key, lambda _: value, ttl=_format_ttl(ttl_s) or "never")

    def _find_table(self) -> Any:
        return self._db.session().table(self.name)


class LwwClient(NativeClient):
    name, unordered_s = "lww", Timing().skew_ms_max / 1000


class CrdtClient(NativeClient):
    """A value is the name of a map's only counter, which was incremented once."""

    name, keeps_siblings = "crdt", True

    async def put(self, key: str, value: str, ttl_s: int | None) -> None:
        async with (await self._open()).map(key, ttl=_format_ttl(ttl_s)).atomic() as change:
            await change.clear()
            await change.counter(value).add()

    def _decode(self, values: Sequence[Any]) -> Sequence[str]:
        for counters in values:
            if not isinstance(counters, dict) or set(counters.values()) - {1}:
                raise Violation(f"{self.name}: expected counters of 1, and read {counters!r}")
        return [name for counters in values for name in counters]


class StrongClient(NativeClient):
    name, delivery = "strong", "every version"

    async def read(self, key: str) -> Sequence[str]:
        item = await (await self._open()).get(key)
        return [item.value] if item.found else []

    def _find_table(self) -> Any:
        return self._db.strong(self.name)


class Watch:
    def __init__(self, table: Any, decode: Callable[[Sequence[Any]], Sequence[str]]) -> None:
        self._table, self._decode, self.changes = table, decode, table.watch()

    async def poll(self) -> Sequence[Change]:
        change = await anext(self.changes)
        return [Change(change.key.decode(), self._decode(change.values))]

    def resume(self) -> None:
        self.changes = self._table.watch(self.changes.cursor)


def _format_ttl(ttl_s: int | None) -> str | None:
    return None if ttl_s is None else f"{ttl_s}s"
