"""An in-memory replacement for the shop's `Tables`, with fault injection.

All simulated processes share one store. It models strong, sibling, LWW and CRDT tables.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from datetime import timedelta
from enum import Enum
from typing import Any, NamedTuple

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
    Write,
)
from dynamo_shop.store.isolation import Isolation
from shop.changes import ChangeLog, MemoryChanges
from shop.documents import MemoryDocuments

Key = str | bytes
FullKey = tuple[bytes, bytes]


class Fault(Enum):
    REFUSED = "not applied, reported as such"
    LOST = "not applied, reported as unknown"
    ACK_LOST = "applied, reported as unknown"
    LATE = "reported as unknown, applied later"


LAST_WINS = (
    "shop_alarm",
    "shop_saga_stuck",
    "shop_demand",
    "shop_price_history",
    "shop_featured",
    "shop_forecast",
    "shop_model",
    "shop_related",
    "shop_notification",
    "shop_notification_preference",
    "shop_offer",
    "shop_open_job",
    "shop_open_return",
    "shop_warehouse",
    "shop_order_of_user",
    "shop_variant",
    "shop_price_schedule",
    "shop_review_of_user",
    "shop_search_signal",
    "shop_media",
    "shop_media_chunk",
)
"""Tables of the rule `lww`."""

DOCUMENTS = (
    "shop_cart",
    "shop_wishlist",
)
"""Tables of the rule `crdt`."""

FaultHook = Callable[[str, bool], Awaitable[Fault | None]]
"""(table, is_write) -> the fault to inject, if any. May also delay the operation."""


async def no_faults(table: str, writes: bool) -> None:
    """Only yield to other tasks."""
    await asyncio.sleep(0)


class _Value(NamedTuple):
    dot: int
    data: bytes


class MemoryHandoff:
    """This store has no hints."""

    async def wait(self, timeout_ms: float) -> bool:
        return True


class MemoryStore:
    def __init__(self, fault_hook: FaultHook = no_faults) -> None:
        self.restores = 0
        self.table_ids = {"shop_stripe": 1, "shop_order": 2, "shop_invoice": 3}
        self.fault_hook, self.isolation = fault_hook, Isolation()
        self.batched_writes = 0
        """Items of batches beyond the first, which the hook does not see."""
        self._strong: dict[str, MemoryStrongTable] = {}
        self._others: dict[str, MemoryTable | MemoryDocuments] = {}

    def table(self, name: str) -> Any:
        kind = MemoryDocuments if name in DOCUMENTS else MemoryTable
        return self._others.setdefault(name, kind(self, name))

    def strong(self, name: str) -> MemoryStrongTable:
        return self._strong.setdefault(name, MemoryStrongTable(self, name))

    def get_restore_id(self) -> str:
        return f"R{self.restores}" if self.restores else ""

    def get_loss_ms(self) -> int:
        return 0

    def get_table_ids(self) -> dict[str, int]:
        return dict(self.table_ids)

    def back_up(self) -> Any:
        logs = [each.log for each in self._others.values() if hasattr(each, "log")]
        replaced = {id(self): self, **{id(log): ChangeLog() for log in logs}}
        return deepcopy((self._strong, self._others), replaced)

    def restore(self, backup: Any, is_copy: bool = False) -> None:
        """Services must be built again afterwards, as `run_services` does."""
        self._strong, self._others = deepcopy(backup, {id(self): self})
        self.restores += not is_copy

    async def restore_table(self, backup: Any, name: str, overwrite: bool) -> None:
        """Like `dynamo restore --table`, over the current items or after a drop."""
        if not overwrite:
            self.strong(name).items.clear()
            self.table_ids[name] = max(self.table_ids.values()) + 1
        for (key, sort_key), (value,) in backup[0][name].dump().items():
            await self.strong(name).put(key, value, sort_key=sort_key)

    def watch_handoff(self) -> MemoryHandoff:
        return MemoryHandoff()

    def count_replicas(self, name: str) -> int:
        return 3

    def overlapping_r(self, name: str) -> int:
        return 2

    async def read(self, table: str) -> None:
        """Apply fault injection to a read."""
        if await self.fault_hook(table, False) is not None:
            raise QuorumNotReached(FAILURE)

    async def write(self, table: str, apply: Callable[[], Any]) -> Any:
        """Run `apply` under fault injection."""
        fault = await self.fault_hook(table, True)
        match fault:
            case None:
                return apply()
            case Fault.REFUSED:
                raise QuorumNotReached(FAILURE)
            case Fault.ACK_LOST:
                apply()
            case Fault.LATE:
                asyncio.get_running_loop().create_task(self._apply_late(table, apply))
            case Fault.LOST:
                pass
        raise OutcomeUnknown(FAILURE, "an operation")

    async def _apply_late(self, table: str, apply: Callable[[], Any]) -> None:
        await self.fault_hook(table, False)
        with suppress(Conflict):
            apply()

    def dump(self) -> dict[str, dict[FullKey, list[Any]]]:
        """Return the content of every table."""
        strong = {name: table.dump() for name, table in self._strong.items()}
        return strong | {name: table.dump() for name, table in self._others.items()}


FAILURE = Failure(Code.QUORUM_NOT_REACHED, needed=2, got=1, asked=3)


class MemoryStrongTable:
    """One value for each item, and its version."""

    def __init__(self, store: MemoryStore, name: str) -> None:
        self.name, self._store = name, store
        self.items: dict[FullKey, tuple[bytes | None, int]] = {}
        self.unreadable: set[Key] = set()
        """Keys whose `get` and `batch_get` find no quorum."""

    async def get(
        self, key: Key, *, sort_key: Key = b"", timeout_ms: float | None = None
    ) -> StrongItem:
        await self._store.read(self.name)
        if key in self.unreadable:
            raise QuorumNotReached(FAILURE)
        return self._item(_full_key(key, sort_key))

    async def batch_get(
        self, keys: Sequence[Key | tuple[Key, Key]], *, timeout_ms: float
    ) -> list[StrongItem | QuorumNotReached]:
        await self._store.read(self.name)
        pairs = [key if isinstance(key, tuple) else (key, b"") for key in keys]
        return [
            QuorumNotReached(FAILURE)
            if pair[0] in self.unreadable
            else self._item(_full_key(*pair))
            for pair in pairs
        ]

    async def batch_put(
        self, writes: Sequence[tuple[Key, Any, int]], *, timeout_ms: float
    ) -> list[int | Conflict]:
        def put(key: Key, value: Any, version: int) -> int | Conflict:
            try:
                return self._put(_full_key(key, b""), MSGPACK.encode(value), version)
            except Conflict as conflict:
                return conflict

        self._store.batched_writes += len(writes) - 1
        return list(await self._store.write(self.name, lambda: [put(*each) for each in writes]))

    async def prepare(self, key: Key, *, sort_key: Key = b"") -> None:
        """Like the client in one region, do nothing."""

    async def put(
        self,
        key: Key,
        value: Any,
        *,
        if_absent: bool = False,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: timedelta | None = None,
    ) -> int:
        data, expected = MSGPACK.encode(value), 0 if if_absent else if_version
        full_key = _full_key(key, sort_key)
        version: int = await self._store.write(
            self.name, lambda: self._put(full_key, data, expected, ttl)
        )
        return version

    async def delete(
        self,
        key: Key,
        *,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> None:
        full_key = _full_key(key, sort_key)
        await self._store.write(self.name, lambda: self._put(full_key, None, if_version))

    async def update(
        self,
        key: Key,
        fn: Callable[[Any], Any],
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Any = None,
    ) -> StrongItem:
        while True:
            item = await self.get(key, sort_key=sort_key)
            value = fn(item.get())
            try:
                version = await self.put(
                    key, value, if_version=item.version, sort_key=sort_key, ttl=ttl
                )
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
        live = {full_key: item for full_key, item in self.items.items() if item[0] is not None}
        for full_key in _select_keys(live, _bytes(key), start, stop, prefix, reverse, limit):
            data, version = live[full_key]
            if data is not None:
                yield StrongEntry(*full_key, [MSGPACK.decode(data)], version.to_bytes(8, "big"))

    def scan(
        self,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        timeout_ms: float | None = None,
    ) -> StrongScan:
        return StrongScan(self, limit, after)

    def dump(self) -> dict[FullKey, list[Any]]:
        return {
            full_key: [MSGPACK.decode(data)]
            for full_key, (data, _) in self.items.items()
            if data is not None
        }

    def _item(self, full_key: FullKey) -> StrongItem:
        data, version = self.items.get(full_key, (None, 0))
        return StrongItem(None, 0) if data is None else StrongItem(MSGPACK.decode(data), version)

    def _put(
        self,
        full_key: FullKey,
        data: bytes | None,
        expected: int | None,
        ttl: timedelta | None = None,
    ) -> int:
        item = self._item(full_key)
        if expected not in (None, item.version):
            raise Conflict(item)
        version = self.items.get(full_key, (None, 0))[1] + 1
        self.items[full_key] = data, version
        if ttl is not None:
            asyncio.get_running_loop().call_later(
                ttl.total_seconds(), self._expire, full_key, version
            )
        return version

    def _expire(self, full_key: FullKey, version: int) -> None:
        with suppress(Conflict):
            self._put(full_key, None, version)


class MemoryTable:
    """Siblings for each item."""

    def __init__(self, store: MemoryStore, name: str) -> None:
        self.name, self._store = name, store
        self.items: dict[FullKey, list[_Value]] = {}
        self._dots = 0
        self.log = ChangeLog()

    async def get(
        self,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> Item:
        await self._store.read(self.name)
        return self._item(_full_key(key, sort_key))

    async def put(
        self,
        key: Key,
        value: Any,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Any = None,
    ) -> bytes:
        data, full_key = MSGPACK.encode(value), _full_key(key, sort_key)
        written: bytes = await self._store.write(
            self.name, lambda: self._put(full_key, data, context)
        )
        return written

    async def delete(
        self,
        key: Key,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> bytes:
        full_key = _full_key(key, sort_key)
        context = self._item(full_key).context if context is None else context
        written: bytes = await self._store.write(
            self.name, lambda: self._put(full_key, None, context)
        )
        return written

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
        for full_key in _select_keys(self.items, _bytes(key), start, stop, prefix, reverse, limit):
            item = self._item(full_key)
            yield Entry(*full_key, item.values, item.context)

    async def batch_get(
        self, keys: Sequence[Key | tuple[Key, Key]], *, r: int | None = None, timeout_ms: float
    ) -> list[Item]:
        await self._store.read(self.name)
        pairs = [key if isinstance(key, tuple) else (key, b"") for key in keys]
        return [self._item(_full_key(*pair)) for pair in pairs]

    def watch(self, cursor: bytes | None = None, *, existing: bool = False, **_: Any) -> Any:
        return MemoryChanges(self.log, self._item, cursor, list(self.items) if existing else [])

    async def batch_put(
        self, writes: Sequence[Sequence[Any]], *, timeout_ms: float | None = None
    ) -> list[bytes]:
        batch = [Write(*write) for write in writes]
        encoded = [
            (_full_key(w.key, w.sort_key), MSGPACK.encode(w.value), w.context) for w in batch
        ]
        self._store.batched_writes += len(batch) - 1
        contexts: list[bytes] = await self._store.write(
            self.name, lambda: [self._put(*write) for write in encoded]
        )
        return contexts

    def scan(
        self,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> Scan:
        return Scan(self, limit or len(self.items), MSGPACK.decode(after) if after else [b"", b""])

    def dump(self) -> dict[FullKey, list[Any]]:
        return {full_key: self._item(full_key).values for full_key in self.items}

    def _item(self, full_key: FullKey) -> Item:
        values = self.items.get(full_key, [])
        context = MSGPACK.encode([value.dot for value in values])
        return Item([MSGPACK.decode(value.data) for value in values], context)

    def _put(self, full_key: FullKey, data: bytes | None, context: bytes | None) -> bytes:
        seen = MSGPACK.decode(context) if context else []
        left = [value for value in self.items.get(full_key, []) if value.dot not in seen]
        if self.name in LAST_WINS:
            left.clear()
        if data is not None:
            self._dots += 1
            left.append(_Value(self._dots, data))
        self.items[full_key] = left
        self.log.append(full_key)
        if not left:
            del self.items[full_key]
        return MSGPACK.encode([*seen, self._dots])


class Scan:
    """Iterates in key order, with a `cursor` like the client's scans."""

    def __init__(self, table: MemoryTable, limit: int, after: list[bytes]) -> None:
        self._table, self._limit, self._after = table, limit, tuple(after)

    @property
    def cursor(self) -> bytes | None:
        left = any(full_key > self._after for full_key in self._table.items)
        return MSGPACK.encode(list(self._after)) if left else None

    def __aiter__(self) -> Scan:
        return self

    async def __anext__(self) -> Entry:
        left = sorted(full_key for full_key in self._table.items if full_key > self._after)
        if not left or not self._limit:
            raise StopAsyncIteration
        self._after, self._limit = left[0], self._limit - 1
        item = await self._table.get(*left[0][:1], sort_key=left[0][1])
        return Entry(*left[0], item.values, item.context)


class StrongScan:
    """Like `Scan`, for a strong table."""

    def __init__(self, table: MemoryStrongTable, limit: int | None, after: bytes | None) -> None:
        self._table, self._limit, self.cursor = table, limit, after

    async def __aiter__(self) -> AsyncIterator[StrongEntry]:
        table, after = self._table, tuple(MSGPACK.decode(self.cursor)) if self.cursor else ()
        await table._store.read(table.name)
        left = sorted(key for key, (data, _) in table.items.items() if data and key > after)
        page = left[: self._limit]
        self.cursor = MSGPACK.encode(list(page[-1])) if len(page) < len(left) else None
        for full_key in page:
            data, version = table.items[full_key]
            if data is not None:
                yield StrongEntry(*full_key, [MSGPACK.decode(data)], version.to_bytes(8, "big"))


def _select_keys(
    items: Mapping[FullKey, Any],
    key: bytes,
    start: Key,
    stop: Key | None,
    prefix: Key,
    reverse: bool,
    limit: int | None,
) -> list[FullKey]:
    """Return the keys that a query matches, in order."""
    start, prefix = _bytes(start), _bytes(prefix)
    found = [
        full_key
        for full_key in sorted(items, reverse=reverse)
        if full_key[0] == key
        and full_key[1] >= start
        and (stop is None or full_key[1] < _bytes(stop))
        and full_key[1].startswith(prefix)
    ]
    return found[:limit]


def _full_key(key: Key, sort_key: Key) -> FullKey:
    return _bytes(key), _bytes(sort_key)


def _bytes(key: Key) -> bytes:
    return key.encode() if isinstance(key, str) else key
