"""A client process that misbehaves, controlled through `dynamo_bench.harness.clients`.

disturb(kind, seconds)     run one of NEIGHBOURS as fast as it can
measure_capacity(seconds)  return the closed-loop rate of strong puts
overload(rate, seconds)    offer strong puts at a fixed rate, and return their fate
"""

import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from itertools import batched, count
from random import Random
from typing import NamedTuple

from dynamo.toolkit.process.gc_tuning import reduce_gc_work
from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.clients import Reply
from dynamo_bench.harness.load_process import Spec, run_load_process
from dynamo_bench.harness.measure import closed_loop
from dynamo_client import RAW, Database, DynamoError, Overloaded, StrongTable, connect

MODULE = "dynamo_bench.chaos.load.neighbour"
NEIGHBOURS = {"bulk": 4, "scan": 4, "hot-key": 64, "large-values": 8, "siblings": 8}
"""The requests that each kind keeps in flight."""
LWW, STRONG, SIBLINGS = "noise", "noise-strong", "noise-siblings"
TABLES = {
    LWW: {"id": 101, "conflict_rule": "lww"},
    STRONG: {"id": 102, "conflict_rule": "strong"},
    SIBLINGS: {"id": 103, "conflict_rule": "siblings"},
}
KEYS, SCANNED_KEYS, LARGE_KEYS, BATCH_KEYS = 20_000, 2000, 50, 500
VALUE, LARGE_VALUE = os.urandom(1000), os.urandom(1_000_000)
CAPACITY_IN_FLIGHT = 64
OVERLOAD_IN_FLIGHT_MAX = 50_000
PROMPT_S = 0.5
"""Half of the client's default timeout."""


class OverloadCounts(NamedTuple):
    offered_per_s: float
    goodput_per_s: float
    """Of the requests that succeeded while the overload lasted."""
    prompt_rejections: int
    other_failures: dict[str, int]


class Neighbour:
    def __init__(self, db: Database) -> None:
        self._db, self._numbers = db, count()

    async def disturb(self, kind: str, seconds: float) -> Reply:
        request: Callable[[], Awaitable[object]] = getattr(self, f"_{kind.replace('-', '_')}")
        if kind == "scan":
            for first in range(0, SCANNED_KEYS, BATCH_KEYS):
                await self._write_batch(first)
        return (await closed_loop([request] * NEIGHBOURS[kind], seconds)).as_json()

    async def _bulk(self) -> None:
        await self._write_batch(next(self._numbers) * BATCH_KEYS % KEYS)

    async def _scan(self) -> None:
        async for _ in self._db.table(LWW).scan(limit=KEYS):
            pass

    async def _hot_key(self) -> None:
        await self._db.strong(STRONG).put("hot", VALUE)

    async def _large_values(self) -> None:
        await self._db.table(LWW).put(f"large{next(self._numbers) % LARGE_KEYS}", LARGE_VALUE)

    async def _siblings(self) -> None:
        """Write one item without its context, and read it."""
        table = self._db.table(SIBLINGS)
        await (table.put("k", os.urandom(10_000)) if next(self._numbers) % 2 else table.get("k"))

    async def _write_batch(self, first: int) -> None:
        writes = [(str(number), VALUE) for number in range(first, first + BATCH_KEYS)]
        await self._db.table(LWW).batch_put(writes)

    def _put_strong(self, table: StrongTable) -> Awaitable[object]:
        return table.put(str(next(self._numbers) % KEYS), VALUE[:200])

    async def measure_capacity(self, seconds: float) -> Reply:
        """Every key is written first, because a new one costs more than an overwrite."""
        table = self._db.strong(STRONG)
        for numbers in batched(range(KEYS), BATCH_KEYS, strict=False):
            writes = [(str(number), b"") for number in numbers]
            await table.batch_put(writes, timeout_ms=10_000)
        put = partial(self._put_strong, table)
        return (await closed_loop([put] * CAPACITY_IN_FLIGHT, seconds)).as_json()

    async def overload(self, rate: float, seconds: float) -> Reply:
        table, clock, fates = self._db.strong(STRONG), time.monotonic, Counter[str]()
        begin_s, failures = clock(), Counter[str]()

        async def send(_: float) -> None:
            if (sent_s := clock()) > begin_s + seconds:
                return  # This process has fallen behind; `offered_per_s` shows it.
            fates["offered"] += 1
            try:
                await self._put_strong(table)
                fates["succeeded"] += clock() <= begin_s + seconds
            except Overloaded:
                if clock() - sent_s <= PROMPT_S:
                    fates["rejected"] += 1
                else:
                    failures["late Overloaded"] += 1
            except DynamoError as error:
                failures[type(error).__name__] += 1

        starts = arrivals(Random(0), rate, seconds)
        await open_loop(send, starts, begin_s, clock, in_flight_max=OVERLOAD_IN_FLIGHT_MAX)
        rates = fates["offered"] / seconds, fates["succeeded"] / seconds
        return OverloadCounts(*rates, fates["rejected"], failures)._asdict()


async def start(spec: Spec, stack: AsyncExitStack) -> Neighbour:
    return Neighbour(await stack.enter_async_context(connect(*spec["seeds"], codec=RAW)))


if __name__ == "__main__":
    reduce_gc_work()
    run_load_process(start)
