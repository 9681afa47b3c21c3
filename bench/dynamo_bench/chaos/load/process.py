"""A chaos client process, controlled through `dynamo_bench.harness.clients`.

fill                          write this process's share of the keys
write_cold, verify_cold       write or verify its share of the cold items
maximum(seconds, in_flight)   measure closed-loop throughput
load(rate, begin, seconds)    run the open loop
resolve                       query unknown write outcomes
save(directory)               write the journal and return its path
"""

import asyncio
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random
from typing import cast

from dynamo_bench.chaos.load.client import ChaosClient, Table
from dynamo_bench.chaos.load.cold_items import ColdItems
from dynamo_bench.chaos.load.journal import Journal
from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.clients import Reply
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.load import ReadMode
from dynamo_bench.harness.load_process import Spec, run_load_process
from dynamo_bench.harness.measure import closed_loop
from dynamo_client import RAW, Database, connect

TIMEOUT_MS = 5000
"""Deadline of an operation, including the client library's retries."""
FILL_IN_FLIGHT = 32
RESOLVE_INTERVAL_S = 1.0
"""Outcomes must be queried promptly: a record retains 64 operation ids, for a limited time."""
RESOLVE_ATTEMPTS = 3


class Commands:
    def __init__(self, database: Database, spec: Spec) -> None:
        self._database, self._spec = database, spec
        self._process: int = spec["process"]
        self._journal = Journal(self._process, time.monotonic)
        self._rng = Random(f"{spec['seed']} {self._process}")
        tables = {name: cast(Table, database.table(name, codec=RAW)) for name in spec["tables"]}
        self._client = ChaosClient(
            f"c{self._process}", tables, self._journal, self._rng, spec["keys"], spec["value_bytes"]
        )
        strict_tables = {
            name: cast(Table, database.table(name, codec=RAW, strict=True))
            for name in spec["tables"]
        }
        share = range(self._process - 1, spec["items"], spec["processes"])
        self._items = ColdItems(strict_tables, share, spec["value_bytes"])

    async def fill(self) -> None:
        share = self._client.keys[self._process - 1 :: self._spec["processes"]]

        async def write(ref: tuple[str, bytes]) -> None:
            while not await self._client.do("blind", *ref, self._journal.now()):
                await asyncio.sleep(0.05)

        refs = [(table, key) for key in share for table in self._spec["tables"]]
        await for_each(refs, write, in_flight=FILL_IN_FLIGHT)
        self._journal.operations.clear()

    async def write_cold(self) -> None:
        await self._items.write()

    async def verify_cold(self) -> Reply:
        return (await self._items.read())._asdict()

    async def maximum(self, seconds: float, in_flight: int) -> Reply:
        async def operate() -> None:
            await self._client.operate(self._journal.now())

        stats = await closed_loop([operate] * in_flight, seconds)
        self._journal.operations.clear()
        return {"ops_per_s": stats.ops_per_s}

    async def load(self, rate: float, begin: float, seconds: float) -> None:
        intended = arrivals(self._rng, rate, seconds)
        resolver = asyncio.create_task(self._resolve_periodically())
        await open_loop(self._client.operate, intended, begin, time.monotonic)
        resolver.cancel()
        with suppress(asyncio.CancelledError):
            await resolver

    async def _resolve_periodically(self) -> None:
        while True:
            await asyncio.sleep(RESOLVE_INTERVAL_S)
            await self._client.resolve_outcomes(self._database.outcome)

    async def resolve(self) -> Reply:
        unknown = 0
        for _ in range(RESOLVE_ATTEMPTS):
            unknown = await self._client.resolve_outcomes(self._database.outcome)
            if not unknown:
                break
        return {"unknown": unknown}

    async def save(self, directory: str) -> Reply:
        file = Path(directory) / f"journal-{self._process}"
        self._journal.save(file)
        return {"file": str(file)}


async def start(spec: Spec, stack: AsyncExitStack) -> Commands:
    """Processes alternate between client- and server-coordinated reads."""
    reads: ReadMode = "client" if spec["process"] % 2 else "server"
    db = connect(*spec["seeds"], reads=reads, timeout_ms=TIMEOUT_MS, connect_timeout_ms=10_000)
    return Commands(await stack.enter_async_context(db), spec)


if __name__ == "__main__":
    run_load_process(start)
