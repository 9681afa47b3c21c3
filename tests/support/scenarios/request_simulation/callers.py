"""Reads and writes of each kind of table, through the public calls of each entry point.

A caller has `get`, `put` and, where its interface does, `batch_get` and `batch_put`. These return
the interface's own results. `decode` turns a read's result into write numbers. `accept` saves what
the item's next write needs from a write's result, and returns whether the write was applied.
"""

from collections.abc import Awaitable
from functools import partial
from typing import Any

from dynamo.crdt.documents import list_crdts
from dynamo.crdt.entries import Entry, encode_changes
from dynamo.crdt.entries import Kind as CrdtKind
from dynamo.errors import OutcomeUnknown, Unavailable
from dynamo.records.codec import decode_document_value
from dynamo.strong.register import Verdict
from dynamo.transactions.storage.port import Slot, Swap
from dynamo_client import Action, Conflict, Database, StrongWrite
from dynamo_client.codecs import RAW
from dynamo_node.api import strong
from dynamo_node.api.service import ItemWrite, ReadOptions, WriteOptions
from scenarios.request_simulation.history import Item, Kind
from scenarios.request_simulation.node_api import Services

Reply = Awaitable[Any]


def _list_bits(total: int) -> list[int]:
    return [bit for bit in range(total.bit_length()) if total >> bit & 1]


def _list_number(payload: bytes | None) -> list[int]:
    return [] if payload is None else [int(payload)]


class Caller:
    def __init__(self, host: Database | Services, kind: Kind, timeout_ms: int) -> None:
        self.host, self.name, self.timeout_ms = host, kind.value, timeout_ms

    def accept(self, item: Item, result: Any) -> bool:
        return True


class ClientCaller(Caller):
    @property
    def table(self) -> Any:
        return self.host.table(self.name, RAW)

    def get(self, item: Item) -> Reply:
        return self.table.get(item.key, timeout_ms=self.timeout_ms)

    def batch_get(self, items: list[Item]) -> Reply:
        return self.table.batch_get([item.key for item in items], timeout_ms=self.timeout_ms)

    def decode(self, result: Any) -> list[int]:
        return [*map(int, result.values)]


class ClientPlain(ClientCaller):
    def put(self, item: Item) -> Reply:
        return self.table.put(*self._build_write(item), timeout_ms=self.timeout_ms)

    def batch_put(self, items: list[Item]) -> Reply:
        return self.table.batch_put(map(self._build_write, items), timeout_ms=self.timeout_ms)

    def accept(self, item: Item, result: Any) -> bool:
        item.context = result
        return True

    def _build_write(self, item: Item) -> tuple[bytes, bytes, bytes | None]:
        return item.key, item.payload, item.context or None


class ClientCounter(ClientCaller):
    def put(self, item: Item) -> Reply:
        return self.table.counter(item.key, timeout_ms=self.timeout_ms).add(1 << item.number)

    def decode(self, result: Any) -> list[int]:
        return _list_bits(result.get(0))


class ClientStrong(ClientCaller):
    @property
    def table(self) -> Any:
        return self.host.strong(self.name, RAW)

    def put(self, item: Item) -> Reply:
        return self.table.put(
            item.key, item.payload, if_version=item.version, timeout_ms=self.timeout_ms
        )

    def batch_put(self, items: list[Item]) -> Reply:
        writes = [StrongWrite(item.key, item.payload, item.version) for item in items]
        return self.table.batch_put(writes, timeout_ms=self.timeout_ms)

    def accept(self, item: Item, result: Any) -> bool:
        is_conflict = isinstance(result, Conflict)
        item.version = result.item.version if is_conflict else result
        return not is_conflict


class ClientTransactional(ClientCaller):
    """Its batch of writes is a transaction."""

    @property
    def table(self) -> Any:
        return self.host.transactions.table(self.name)

    def put(self, item: Item) -> Reply:
        append = partial(self._append, item.number)
        return self.table.update(item.key, append, timeout_ms=self.timeout_ms)

    async def batch_put(self, items: list[Item]) -> list[Any]:
        actions = [Action(self.table, it.key, partial(self._append, it.number)) for it in items]
        await self.host.transactions.write(actions, timeout_ms=self.timeout_ms)
        return [None] * len(items)

    def decode(self, result: Any) -> list[int]:
        return [*(result or ())]

    def _append(self, number: int, old: Any) -> list[int]:
        return [*self.decode(old), number]


class ApiCaller(Caller):
    def get(self, item: Item) -> Reply:
        table = self.host.api.find_table(self.name)
        return self.host.api.get(table, item.key, b"", ReadOptions(), self.timeout_ms)

    def batch_get(self, items: list[Item]) -> Reply:
        table, keys = self.host.api.find_table(self.name), [(item.key, b"") for item in items]
        return self.host.batches.get(table, keys, ReadOptions(), self.timeout_ms)

    def put(self, item: Item) -> Reply:
        write = self._build_write(item)
        return self.host.api.put(self.name, write, WriteOptions(), self.timeout_ms)

    def _build_write(self, item: Item) -> ItemWrite:
        return ItemWrite(item.key, b"", item.payload, item.context)


class ApiPlain(ApiCaller):
    def batch_put(self, items: list[Item]) -> Reply:
        writes = [*map(self._build_write, items)]
        return self.host.batches.put(self.name, writes, WriteOptions(), self.timeout_ms)

    def decode(self, result: Any) -> list[int]:
        return [*map(int, result.payloads)]

    def accept(self, item: Item, result: Any) -> bool:
        item.context = result.context
        return True


class ApiCounter(ApiCaller):
    def decode(self, result: Any) -> list[int]:
        parts = list_crdts(map(decode_document_value, result.payloads), bytes)
        return _list_bits(sum(total for _, _, total in parts))

    def _build_write(self, item: Item) -> ItemWrite:
        increment = Entry((), CrdtKind.COUNTER, 1 << item.number)
        return ItemWrite(item.key, b"", encode_changes([increment]))


class ApiStrong(Caller):
    def get(self, item: Item) -> Reply:
        return self.host.strong.get(self._locate(item), self.timeout_ms)

    def batch_get(self, items: list[Item]) -> Reply:
        return self.host.strong.get_batch([*map(self._locate, items)], self.timeout_ms)

    def put(self, item: Item) -> Reply:
        return self.host.strong.put(self._build_write(item), self.timeout_ms)

    def batch_put(self, items: list[Item]) -> Reply:
        return self.host.strong.put_batch([*map(self._build_write, items)], self.timeout_ms)

    def decode(self, result: Any) -> list[int]:
        return _list_number(result.payload)

    def accept(self, item: Item, result: Any) -> bool:
        response, _ = result
        item.version = response.version
        return response.verdict == Verdict.APPLIED

    def _locate(self, item: Item) -> strong.ItemName:
        return strong.ItemName(self.name, item.key, b"")

    def _build_write(self, item: Item) -> strong.StrongWrite:
        return strong.StrongWrite(self._locate(item), item.payload, item.version)


class StoreCaller(Caller):
    def __init__(self, host: Services, kind: Kind, timeout_ms: int) -> None:
        super().__init__(host, kind, timeout_ms)
        self.store = host.engine.get().store
        self.deadline_ms = self.store.now_ms() + timeout_ms

    def _locate(self, item: Item) -> Slot:
        return Slot(self.host.api.find_table(self.name).id, item.key)


class StoreRegisters(StoreCaller):
    def get(self, item: Item) -> Reply:
        return self.store.read(self._locate(item), self.deadline_ms)

    def put(self, item: Item) -> Reply:
        return self.store.swap(self._locate(item), item.payload, item.version, self.deadline_ms)

    def batch_put(self, items: list[Item]) -> Reply:
        swaps = [Swap(self._locate(item), item.payload, item.version) for item in items]
        return self.store.swap_all(swaps, self.deadline_ms)

    def decode(self, result: Any) -> list[int]:
        return _list_number(result.payload)

    def accept(self, item: Item, result: Any) -> bool:
        is_applied, stored = result
        item.version = stored.version
        return is_applied


class StoreRows(StoreCaller):
    def get(self, item: Item) -> Reply:
        return self.store.get_row(self._locate(item), self.deadline_ms)

    def put(self, item: Item) -> Reply:
        return self.batch_put([item])

    async def batch_put(self, items: list[Item]) -> list[Any]:
        rows = [(self._locate(item), item.payload) for item in items]
        try:
            await self.store.put_rows(rows, self.deadline_ms)
        except Unavailable as error:  # a failure says nothing about the individual rows
            raise OutcomeUnknown(error.failure, "") from None
        return [None] * len(items)

    def decode(self, result: Any) -> list[int]:
        return _list_number(result)


CLIENT, API, STORE, SERVED = "client", "ApiService", "NodeStore", "client via NodeStore"
_PLAIN = {CLIENT: ClientPlain, API: ApiPlain}
CALLERS: dict[Kind, dict[str, type[Caller]]] = {
    Kind.STRONG: {CLIENT: ClientStrong, API: ApiStrong, STORE: StoreRegisters},
    Kind.SIBLINGS: _PLAIN,
    Kind.LWW: _PLAIN,
    Kind.SLOPPY: _PLAIN,
    Kind.CRDT: {CLIENT: ClientCounter, API: ApiCounter},
    Kind.ROWS: {STORE: StoreRows},
    Kind.TRANSACTIONAL: {CLIENT: ClientTransactional, SERVED: ClientTransactional},
}
"""The entry points of each kind of table."""
