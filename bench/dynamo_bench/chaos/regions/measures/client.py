"""The measuring client process in one region; see `harness.clients`. Latencies are in ms."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import count
from random import Random

from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.clients import Reply
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.load_process import Spec, run_load_process
from dynamo_client import RAW, Database, DynamoError, Table, Unavailable, connect

CART, BULK, STOCK = "cart", "bulk", "stock"
VALUE_BYTES, KEYS = 1024, 500
BATCH, BATCHES_IN_FLIGHT, BATCH_TIMEOUT_MS = 100, 4, 30_000


class Commands:
    """Each public method answers the command of its name."""

    def __init__(self, stack: AsyncExitStack, db: Database, region: str) -> None:
        self._stack, self._db, self._region = stack, db, region
        self._rng, self._numbers = Random(region), count()
        self._carts: dict[str, tuple[Table, list[bytes]]] = {}
        """By cluster: its table, and the context of each key."""

    async def prepare(self, cluster: str, seeds: list[str] | None) -> None:
        """Fill the carts of a cluster; without `seeds`, of the regional one."""
        db = (
            await self._stack.enter_async_context(connect(*seeds, tls=False)) if seeds else self._db
        )
        table = db.table(CART, RAW)
        self._carts[cluster] = table, await self._put_batch(table, [f"k{n}" for n in range(KEYS)])

    async def get_and_put(self, cluster: str, rate: float, seconds: float) -> Reply:
        table, contexts = self._carts[cluster]

        async def put() -> None:
            at = next(self._numbers) % KEYS
            contexts[at] = await table.put(f"k{at}", self._draw_value(), contexts[at])

        get, written = await asyncio.gather(
            self._run(lambda: table.get(f"k{self._rng.randrange(KEYS)}"), rate / 2, seconds),
            self._run(put, rate / 2, seconds),
        )
        return {"get": get, "put": written}

    async def insert(self, rate: float, seconds: float) -> Reply:
        table = self._db.table(CART, RAW)
        return await self._run(
            lambda: table.put(self._new_key(), self._draw_value()), rate, seconds
        )

    async def write_strong_items(self, items: int) -> Reply:
        """Create items and write each again, one request at a time."""
        table, new, existing = self._db.strong(STOCK), list[float](), list[float]()
        for _ in range(items):
            key = self._new_key()
            for latencies in (new, existing):
                began = time.perf_counter()
                await table.put(key, 1, timeout_ms=BATCH_TIMEOUT_MS)
                latencies.append(1000 * (time.perf_counter() - began))
        return {"new": new, "existing": existing}

    async def write_hot_item(self, rate: float, seconds: float) -> Reply:
        return await self._run(lambda: self._db.strong(STOCK).put("hot", 1), rate, seconds)

    async def fill(self, keys: int) -> None:
        table = self._db.table(BULK, RAW)
        batches = ([self._new_key() for _ in range(BATCH)] for _ in range(keys // BATCH))
        await for_each(batches, lambda b: self._put_batch(table, b), in_flight=BATCHES_IN_FLIGHT)

    async def ping(self, address: str, port: int, times: int) -> Reply:
        """Time TCP handshakes, which the kernel answers."""
        latencies = []
        for _ in range(times):
            began = time.perf_counter()
            _, writer = await asyncio.open_connection(address, port)
            latencies.append(1000 * (time.perf_counter() - began))
            writer.close()
        return {"ms": latencies}

    async def _run(
        self, send: Callable[[], Awaitable[object]], rate: float, seconds: float
    ) -> Reply:
        """Run an open loop. Timers have a resolution of 1 ms, so latency counts from the send."""
        latencies, errors = list[float](), list[str]()

        async def operate(_: float) -> None:
            began = time.perf_counter()
            try:
                await send()
                latencies.append(1000 * (time.perf_counter() - began))
            except Unavailable as error:
                errors.append(error.kind)

        clock = time.monotonic
        await open_loop(operate, arrivals(self._rng, rate, seconds), clock(), clock)
        return {"ms": latencies, "errors": errors}

    async def _put_batch(self, table: Table, keys: list[str]) -> list[bytes]:
        writes = [(key, self._draw_value()) for key in keys]
        contexts = []
        for result in await table.batch_put(writes, timeout_ms=BATCH_TIMEOUT_MS):
            if isinstance(result, DynamoError):
                raise result
            contexts.append(result)
        return contexts

    def _new_key(self) -> str:
        return f"{self._region}-{next(self._numbers)}"

    def _draw_value(self) -> bytes:
        return self._rng.randbytes(VALUE_BYTES)


async def start(spec: Spec, stack: AsyncExitStack) -> Commands:
    db = connect(*spec["seeds"], regions=[spec["region"]], tls=False)
    return Commands(stack, await stack.enter_async_context(db), spec["region"])


if __name__ == "__main__":
    run_load_process(start)
