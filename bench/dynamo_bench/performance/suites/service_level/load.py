"""The steady load, in a process of its own: half gets and half puts of random keys.

A fifth of the keys are in a strong table, and the others in an `lww` table. Latency counts from
each request's scheduled start, and includes the requests that fail.
"""

import asyncio
import gc
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from itertools import batched, takewhile
from random import Random
from typing import Any, NamedTuple

import uvloop

from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.clients import Reply, serve
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.measure import compute_stats
from dynamo_client import Database, DynamoError, connect

LWW, STRONG = "session", "ledger"
STRONG_SHARE = 0.2
FILL_KEYS, FILLS_IN_FLIGHT, FILL_TIMEOUT_MS = 100, 8, 30_000
LOAD_S_MAX = 3600.0


class _Request(NamedTuple):
    start_s: float
    latency_s: float
    error: tuple[str, str] | None
    """Its kind and its message."""


class SteadyLoad:
    def __init__(self, db: Database, keys: int, value_bytes: int, rate: float) -> None:
        self._lww, self._strong = db.table(LWW), db.strong(STRONG)
        self._keys, self._strong_keys, self._rate = keys, round(keys * STRONG_SHARE), rate
        self._value, self._rng = os.urandom(value_bytes), Random(0)
        self._requests: list[_Request] = []
        self._is_stopping = False
        self._running: asyncio.Task[None] | None = None

    async def fill(self) -> None:
        async def put_batch(numbers: Sequence[int]) -> None:
            table = self._strong if numbers[0] < self._strong_keys else self._lww
            writes = [(f"u{number}", self._value) for number in numbers]
            raise_first_error(await table.batch_put(writes, timeout_ms=FILL_TIMEOUT_MS))

        for keys in range(self._strong_keys), range(self._strong_keys, self._keys):
            batches = batched(keys, FILL_KEYS, strict=False)
            await for_each(batches, put_batch, in_flight=FILLS_IN_FLIGHT)

    def start(self) -> None:
        # The client's own full collections would count as the store's latency.
        gc.freeze()
        gc.set_threshold(50_000)
        offsets_s = arrivals(Random(1), self._rate, LOAD_S_MAX)
        schedule = takewhile(lambda _: not self._is_stopping, offsets_s)
        self._running = asyncio.create_task(
            open_loop(self._send, schedule, time.monotonic(), time.monotonic)
        )

    async def stop(self) -> None:
        assert self._running is not None, "the load was never started"
        self._is_stopping = True
        await self._running

    def summarize(self, start_s: float, end_s: float) -> Reply:
        """Describe the requests that were due between two readings of `time.monotonic`."""
        due = [request for request in self._requests if start_s <= request.start_s < end_s]
        errors = [request.error for request in due if request.error]
        kinds = Counter(kind for kind, _ in errors)
        stats = compute_stats([request.latency_s for request in due], end_s - start_s, kinds)
        return {"stats": stats.as_json(), "messages": dict(errors)}

    async def _send(self, start_s: float) -> None:
        number, failure = self._rng.randrange(self._keys), None
        table, key = self._strong if number < self._strong_keys else self._lww, f"u{number}"
        try:
            await (table.get(key) if self._rng.random() < 0.5 else table.put(key, self._value))
        except DynamoError as error:
            failure = error.kind, str(error)
        latency_s = max(0.0, time.monotonic() - start_s)  # a timer may fire early
        self._requests.append(_Request(start_s, latency_s, failure))


async def _serve(spec: dict[str, Any]) -> None:
    """Fill the tables and start the load. The only command stops it, and reports on periods."""
    sizes = spec["keys"], spec["value_bytes"], spec["rate"]
    async with connect(spec["seeds"]) as db:
        await SteadyLoad(db, *sizes).fill()
    async with connect(spec["seeds"]) as db:
        load = SteadyLoad(db, *sizes)

        async def report(periods: list[tuple[float, float]]) -> Reply:
            await load.stop()
            return {"periods": [load.summarize(*period) for period in periods]}

        load.start()
        await serve(report)


if __name__ == "__main__":
    uvloop.run(_serve(json.loads(sys.argv[1])))
