"""Every way to read items. `test_read_quorums.py` runs its situations through each."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

from dynamo.coordination.reads.get import GetCoordinator
from dynamo.coordination.reads.grouped import GroupedGets
from dynamo.coordination.reads.query import QueryCoordinator
from dynamo_client import ReadCache, connect, sync
from dynamo_client._requests.batch.operations import BatchOperations
from dynamo_client._requests.batch.scattered_read import ScatteredRead
from dynamo_client._requests.first_round import FirstRound
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.quorum_read import ReplicaRead
from dynamo_client._requests.register_read import RegisterBatch
from dynamo_client.caching.reads import CachedReads
from dynamo_node.embedded.reader import NodeReader

Method = tuple[type, str]


async def get_each(table: Any, keys: list[str]) -> list[Any]:
    return [(await table.get(key)).get() for key in keys]


async def get_concurrently(table: Any, keys: list[str]) -> list[Any]:
    return _unpack(await asyncio.gather(*map(table.get, keys), return_exceptions=True))


async def get_batch(table: Any, keys: list[str]) -> list[Any]:
    return _unpack(await table.batch_get(keys))


async def query_each(table: Any, keys: list[str]) -> list[Any]:
    return [next(iter([item.value async for item in table.query(key)]), None) for key in keys]


async def get_blocking(table: Any, keys: list[str]) -> list[Any]:
    return await asyncio.to_thread(lambda: [table.get(key).get() for key in keys])


async def get_blocking_batch(table: Any, keys: list[str]) -> list[Any]:
    return _unpack(await asyncio.to_thread(table.batch_get, keys))


def _unpack(results: list[Any]) -> list[Any]:
    for result in results:
        if isinstance(result, Exception):
            raise result
    return [item.get() for item in results]


class ReadPath(NamedTuple):
    read: Callable[[Any, list[str]], Awaitable[list[Any]]]
    plain: Method
    """A call of it shows that a read of a plain table took this path."""
    strong: Method
    on_server: bool = False
    is_cached: bool = False
    is_embedded: bool = False

    @asynccontextmanager
    async def connect(self, seeds: Any) -> AsyncIterator[Any]:
        if self.read in (get_blocking, get_blocking_batch):
            blocking = await asyncio.to_thread(lambda: sync.connect(seeds).__enter__())
            try:
                yield blocking
            finally:
                await asyncio.to_thread(blocking.close)
        else:
            async with connect(seeds, **({"reads": "server"} if self.on_server else {})) as db:
                yield db

    def open(self, db: Any, name: str) -> Any:
        cache = ReadCache("1h") if self.is_cached else None
        return (db.strong if name == "ledger" else db.table)(name, cache=cache)


_BATCH = (BatchOperations, "_read_slice"), (RegisterBatch, "collect")
_LOCAL = (NodeReader, "read_record"), (NodeReader, "read_register")
_CACHE, _COORDINATED = (CachedReads, "_is_valid"), (Operations, "get_coordinated_register")
_QUERY = QueryCoordinator, "_schedule_hedge"
READ_PATHS = {
    "single": ReadPath(get_each, (ReplicaRead, "_send"), (RegisterBatch, "collect")),
    "grouped": ReadPath(get_concurrently, (ScatteredRead, "_send"), (ScatteredRead, "_send")),
    "batched": ReadPath(get_batch, *_BATCH),
    "query": ReadPath(query_each, _QUERY, _QUERY, on_server=True),
    "blocking": ReadPath(get_blocking, (FirstRound, "_exchange"), (FirstRound, "_exchange")),
    "blocking batch": ReadPath(get_blocking_batch, *_BATCH),
    "cached": ReadPath(get_each, _CACHE, _CACHE, is_cached=True),
    "cached batch": ReadPath(get_batch, _CACHE, _CACHE, is_cached=True),
    "cached blocking": ReadPath(get_blocking, _CACHE, _CACHE, is_cached=True),
    "server": ReadPath(get_each, (GetCoordinator, "begin"), _COORDINATED, on_server=True),
    "server batch": ReadPath(get_batch, (GroupedGets, "_ask"), _COORDINATED, on_server=True),
    "embedded": ReadPath(get_each, *_LOCAL, is_embedded=True),
    "embedded blocking": ReadPath(get_blocking, *_LOCAL, is_embedded=True),
}
