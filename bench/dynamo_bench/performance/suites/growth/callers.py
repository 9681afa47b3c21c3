"""Processes that make blocking calls with random keys.

Clusters of every size get the same calls, at a rate so low that two calls rarely share a message or
a sync. Each process has its own keys, so strong writes never compete.
"""

import asyncio
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from math import ceil
from multiprocessing import get_context
from multiprocessing.synchronize import Event
from random import Random
from typing import Literal, NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.performance.suites.growth.costs import VALUE_BYTES
from dynamo_client.sync import RAW, Client, DynamoError

PROCESSES, KEYS_PER_PROCESS, TIMEOUT_MS = 4, 1000, 30_000

_stop: Event
"""In a calling process: ends a load early, after a failure elsewhere."""


class Call(NamedTuple):
    verb: Literal["get", "put"]
    items: int
    per_s: int
    """In each process."""
    is_strong: bool = False


# Reads come first, because writes leave background work.
CALLS = {
    "get": Call("get", items=1, per_s=150),
    "batch get of 24": Call("get", items=24, per_s=25),
    "put": Call("put", items=1, per_s=50),
    "strong put": Call("put", items=1, per_s=30, is_strong=True),
    "batch put of 24": Call("put", items=24, per_s=4),
    "strong batch put of 24": Call("put", items=24, per_s=3, is_strong=True),
    "batch put of 250": Call("put", items=250, per_s=1),
}


class Callers:
    """The processes, which stay connected between loads. Methods raise CannotMeasure."""

    def __init__(self, seeds: str) -> None:
        context = get_context("spawn")
        self._seeds, self._stop = seeds, context.Event()
        # A shared pool could give two shares of a load to one process.
        self._pools = [
            ProcessPoolExecutor(1, context, initializer=_inherit_stop, initargs=(self._stop,))
            for _ in range(PROCESSES)
        ]

    async def __aenter__(self) -> Callers:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._stop.set()
        await asyncio.gather(*(asyncio.to_thread(pool.shutdown) for pool in self._pools))

    async def warm_up(self) -> None:
        """Connect, write the keys that will be read, and make each kind of call once."""
        for call in (Call("put", KEYS_PER_PROCESS, per_s=1), *CALLS.values()):
            await self._run(call, count=1, seconds=0.0)

    async def send(self, call: Call, seconds: float) -> int:
        """Return the number of calls made. A slow cluster takes longer than `seconds`."""
        count = ceil(call.per_s * seconds)
        await self._run(call, count, seconds)
        return count * PROCESSES

    async def _run(self, call: Call, count: int, seconds: float) -> None:
        shares = [
            pool.submit(_send_share, self._seeds, process, call, count, seconds)
            for process, pool in enumerate(self._pools)
        ]
        await asyncio.gather(*map(asyncio.wrap_future, shares))


def _inherit_stop(stop: Event) -> None:
    global _stop
    _stop = stop


def _send_share(seeds: str, process: int, call: Call, count: int, seconds: float) -> None:
    keys = [b"%d/%d" % (process, number) for number in range(KEYS_PER_PROCESS)]
    rng, began_s = Random(f"{process} {call} {count}"), time.monotonic()
    value = rng.randbytes(VALUE_BYTES)
    try:
        for number in range(count):
            due_s = began_s + (number + rng.random()) * seconds / count
            if _stop.wait(max(0.0, due_s - time.monotonic())):
                return
            make_call(_connect(seeds), call, rng.sample(keys, call.items), value)
    except DynamoError as error:
        raise CannotMeasure(f"a blocking {call.verb} failed: {error}") from None


@cache
def _connect(seeds: str) -> Client:
    return Client(seeds, codec=RAW, timeout_ms=TIMEOUT_MS)


def make_call(client: Client, call: Call, keys: list[bytes], value: bytes) -> None:
    """Raises DynamoError, even if only one item of a batch failed."""
    table = client.strong("ledger") if call.is_strong else client.table("session")
    results: Sequence[object]
    if call.items == 1:
        results = [table.get(keys[0]) if call.verb == "get" else table.put(keys[0], value)]
    elif call.verb == "get":
        results = table.batch_get(keys)
    else:
        results = table.batch_put([(key, value) for key in keys])
    for result in results:
        if isinstance(result, DynamoError):
            raise result
