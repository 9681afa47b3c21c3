"""A transactional table with an index, a change log and an expiry, through the Python client."""

import time
from collections.abc import Sequence
from functools import partial
from itertools import cycle
from typing import Any

from dynamo_bench.chaos.lifecycle.tables.client import (
    INDEX,
    SHELVES,
    Change,
    Connections,
    Items,
    Stream,
    TableClient,
    choose_shelf,
    drop_twins,
    list_twins,
    require_equal,
)
from dynamo_client import (
    DELETE,
    Action,
    CursorTooOld,
    Field,
    Index,
    LogInfo,
    Records,
    TableNotReady,
    Transactions,
)


class TransactionalClient(TableClient):
    name, delivery, is_transactional = "transactional", "log", True

    def __init__(self, connections: Connections) -> None:
        super().__init__(connections)
        self._transactions = self._db.transactions
        self._table = self._transactions.table(self.name)

    async def create(self) -> None:
        await self._transactions.create_table(
            self.name,
            indexes=[Index(INDEX, "shelf")],
            change_log=True,
            expiry=Field("expires_s", "number"),
        )

    async def drop(self) -> None:
        await self._transactions.drop_table(self.name)

    async def read(self, key: str) -> Sequence[str]:
        if len(keys := list_twins(key)) == 1:
            found = [await self._table.get(key)]
        else:
            found = await self._transactions.read([(self._table, each) for each in keys])
        return require_equal(key, [item and item["value"] for item in found])

    async def put(self, key: str, value: str, ttl_s: int | None) -> None:
        expiry = {} if ttl_s is None else {"expires_s": time.time() + ttl_s}
        await self._replace(key, {"value": value, "shelf": choose_shelf(value), **expiry})

    async def delete(self, key: str) -> None:
        await self._replace(key, None)

    async def scan(self) -> Items:
        return await _collect(self._table.scan())

    async def read_index(self) -> Items:
        queries = map(partial(self._table.query_index, INDEX), SHELVES)
        return [item for query in queries for item in await _collect(query)]

    async def subscribe(self) -> Stream:
        info = await self._transactions.describe_table(self.name)
        if info.state != "active" or info.log is None:
            raise TableNotReady(f"{self.name} is {info.state}, with the log {info.log}")
        return LogReader(self._transactions, info.log)

    async def _replace(self, key: str, item: dict[str, Any] | None) -> None:
        new = DELETE if item is None else item
        if len(keys := list_twins(key)) == 1:
            await self._table.update(key, lambda _: new)
        else:
            await self._transactions.write([Action(self._table, k, lambda _: new) for k in keys])


class LogReader:
    def __init__(self, transactions: Transactions, log: LogInfo) -> None:
        self._transactions, self._log = transactions, log
        self._shards, self._positions = cycle(range(log.shards)), dict[int, int]()

    async def poll(self) -> Sequence[Change]:
        shard = next(self._shards)
        page = await self._transactions.read_log(self._log, shard, after=self._positions.get(shard))
        if page.is_closed:
            raise CursorTooOld("the log is closed")
        self._positions[shard] = page.position
        return [
            Change(
                record.key.decode(),
                [record.new["value"]] if record.new else [],
                f"{self._log.id} {shard} {record.sequence}",
            )
            for record in page.records
        ]

    def resume(self) -> None:
        """The positions are its only state."""


async def _collect(records: Records) -> Items:
    return drop_twins([(record.key.decode(), record.value["value"]) async for record in records])
