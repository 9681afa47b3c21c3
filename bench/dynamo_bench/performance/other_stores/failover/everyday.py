"""The calls besides a put whose pauses `peers --failover` measures, on dynamo-kv only.

Each has a client of its own, so that none learns of the fault from another.
"""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

from dynamo_bench.harness.concurrency import raise_first_error
from dynamo_client import Database

RULES = ("siblings", "lww", "crdt", "strong")
"""The calls use one table for each, named after it."""
KEYS = [b"k%d" % number for number in range(40)]
BATCH, VALUE = 8, bytes(500)

EverydayCall = Callable[[bytes], Awaitable[object]]
"""Takes one of KEYS."""


async def open_calls(
    stack: AsyncExitStack, connect: Callable[[], Database]
) -> dict[str, EverydayCall]:
    """Write the items that the calls read, and return the calls by name."""

    async def connect_and_get(key: bytes) -> None:
        async with connect() as db:
            await db.table("lww").get(key)

    async with connect() as loader:
        for key in KEYS:
            await loader.table("lww").put(key, VALUE, ttl="1h")
            await loader.strong("strong").put(key, VALUE)
    calls: dict[str, EverydayCall] = {"a new client's first get": connect_and_get}
    for name, call in _CALLS.items():
        calls[name] = partial(call, await stack.enter_async_context(connect()))
    return calls


def _list_batch(key: bytes) -> list[bytes]:
    return (2 * KEYS)[KEYS.index(key) :][:BATCH]


async def _get_batch(db: Database, key: bytes) -> None:
    raise_first_error(await db.table("lww").batch_get(_list_batch(key)))


async def _put_batch(db: Database, key: bytes) -> None:
    writes = [(b"batch " + each, VALUE) for each in _list_batch(key)]
    raise_first_error(await db.table("lww").batch_put(writes))


async def _update(db: Database, key: bytes) -> None:
    await db.table("siblings", merge=max).update(key, lambda count: (count or 0) + 1)


async def _query(db: Database, key: bytes) -> None:
    async for _ in db.table("lww").query(key):
        pass


async def _lock(db: Database, key: bytes) -> None:
    async with db.strong("strong").lock(b"lock " + key, ttl="30s"):
        pass


_CALLS: dict[str, Callable[[Database, bytes], Awaitable[object]]] = {
    "get": lambda db, key: db.table("lww").get(key),
    "get and touch": lambda db, key: db.table("lww").get_and_touch(key, ttl="1h"),
    "update": _update,
    "CRDT set add": lambda db, key: db.table("crdt").set(b"set " + key).add(key),
    "CRDT counter add": lambda db, key: db.table("crdt").counter(key).add(),
    f"batch get of {BATCH}": _get_batch,
    f"batch put of {BATCH}": _put_batch,
    "query": _query,
    "strong get": lambda db, key: db.strong("strong").get(key),
    "strong put": lambda db, key: db.strong("strong").put(b"put " + key, VALUE),
    "strong increment": lambda db, key: db.strong("strong").increment(b"count " + key),
    "lock": _lock,
}
