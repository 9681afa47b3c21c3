"""The drill's client process in one region; see `harness.clients`."""

import asyncio
import pickle
import time
from contextlib import AsyncExitStack
from pathlib import Path

from dynamo_bench.chaos.regions.cluster import list_others
from dynamo_bench.chaos.regions.history import PAYMENTS
from dynamo_bench.chaos.regions.load import RegionLoad
from dynamo_bench.harness.clients import Reply
from dynamo_bench.harness.load_process import Spec, run_load_process
from dynamo_client import Database, InvalidRequest, Unavailable, connect

TIMEOUT_MS = 5000
"""Long enough for a request to continue in another region."""
EVICT_PATIENCE_S, RETRY_S = 30.0, 0.5


class Commands:
    """Each public method answers the command of its name."""

    def __init__(self, db: Database, spec: Spec) -> None:
        self._db, self._spec = db, spec
        self._load = RegionLoad(db, spec["region"], spec["seed"], spec["places"])
        self._running: asyncio.Task[None] | None = None
        self._extending: asyncio.Task[None] | None = None

    async def prepare(self) -> None:
        """Create the transactional tables. One gains an index and a log during the faults."""
        await self._db.transactions.create_table(PAYMENTS, regions=self._spec["places"])
        await self._load.workload.prepare()
        self._extending = asyncio.create_task(self._load.workload.extend())

    async def start(self) -> None:
        has_canary = self._spec["region"] == self._spec["residence"]
        self._running = asyncio.create_task(self._load.run(has_canary))

    async def list_services(self, since: float) -> Reply:
        """Return the kinds of write that have succeeded after beginning at `since` or later."""
        attempts = self._load.history.attempts
        return {"kinds": [*{a.kind for a in attempts if a.status == "ok" and a.began >= since}]}

    async def evict(self, region: str) -> None:
        """Repeat a refused eviction, since a member may not have noticed the loss yet."""
        deadline = time.monotonic() + EVICT_PATIENCE_S
        while region in (each.name for each in self._db.ring().regions):
            try:
                await self._db.evict_region(region)
                break
            except Unavailable, InvalidRequest:
                if time.monotonic() > deadline:
                    raise
            await asyncio.sleep(RETRY_S)

    async def stop(self, file: str) -> None:
        assert self._running is not None, "the load was never started"
        self._load.stop()
        await self._running
        if self._extending is not None:
            await self._extending
        await asyncio.to_thread(Path(file).write_bytes, pickle.dumps(self._load.history))

    async def read_final(self, keys: dict[str, list[str]], file: str) -> None:
        final = await asyncio.gather(
            self._load.read_final_values(keys), self._load.workload.read_final_state()
        )
        await asyncio.to_thread(Path(file).write_bytes, pickle.dumps(final))


async def start(spec: Spec, stack: AsyncExitStack) -> Commands:
    regions = [spec["region"], *list_others(spec["region"])]
    db = await stack.enter_async_context(
        connect(*spec["seeds"], regions=regions, timeout_ms=TIMEOUT_MS, tls=False)
    )
    if spec["region"] == spec["served"]:
        db.transactions.use_nodes()
    return Commands(db, spec)


def main() -> None:
    # Unlike uvloop's, this loop's clock is the monotonic clock, by which histories are merged.
    run_load_process(start, run=asyncio.run)


if __name__ == "__main__":
    main()
