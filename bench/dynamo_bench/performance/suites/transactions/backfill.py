"""The effect of a backfill on plain puts: each round measures them with and without one."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from itertools import batched, count
from pathlib import Path
from statistics import median

from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.measure import LatencyStats, Operate, closed_loop
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_client import Database, Index, connect

LOADS = (1, 16)
"""Puts in flight."""
PLAIN_KEYS, LOADED_AT_ONCE = 10_000, 64
WARM_UP_S = 4.0
"""Long enough for every node to have begun the backfill."""
POLL_S = 0.25
QUIET, BACKFILL = "plain puts", "plain puts during a backfill"


async def measure_backfill(
    items: int, rounds: int, seconds: float, value_bytes: int, directory: Path | None
) -> dict[str, dict[str, float]]:
    """Return, for each load, the p99 and throughput during a backfill over those without one."""
    log, value, turns = create_step_logger(), os.urandom(value_bytes), count()
    names = map("by-id-{}".format, count())
    async with Cluster(directory) as cluster, connect(cluster.seeds) as db:
        log("load the items")
        await db.create_table("plain", conflict_rule="lww")
        plain, table = db.table("plain"), db.transactions.table("indexed")
        await db.transactions.create_table("indexed")
        for keys in batched(map(str, range(items)), LOADED_AT_ONCE, strict=False):
            await asyncio.gather(*(table.put(key, {"id": key, "value": value}) for key in keys))

        async def measure(period: str) -> list[LatencyStats]:
            async with _run_backfill(db, next(names)) if period == BACKFILL else nullcontext():
                return await _measure_puts(
                    lambda: plain.put(str(next(turns) % PLAIN_KEYS), value), seconds
                )

        samples = await run_rounds(rounds, (QUIET, BACKFILL), measure, log=log)
    pairs = {
        load: [(a[at], b[at]) for a, b in zip(samples[QUIET], samples[BACKFILL], strict=True)]
        for at, load in enumerate(LOADS)
    }
    return {
        f"{load} in flight": {
            "p99": round(median(b.p99_ms / a.p99_ms for a, b in each), 2),
            "throughput": round(median(b.ops_per_s / a.ops_per_s for a, b in each), 2),
        }
        for load, each in pairs.items()
    }


async def _measure_puts(put: Operate, seconds: float) -> list[LatencyStats]:
    await closed_loop([put], WARM_UP_S)
    stats = [await closed_loop([put] * load, seconds) for load in LOADS]
    if errors := [each.errors for each in stats if each.errors]:
        raise CannotMeasure(f"puts failed: {errors}")
    return stats


@asynccontextmanager
async def _run_backfill(db: Database, index: str) -> AsyncIterator[None]:
    tx = db.transactions
    await tx.create_index("indexed", Index(index, "id"), wait=False)
    yield
    if not (await tx.describe_table("indexed")).building:
        raise CannotMeasure("the backfill ended before the measurement; raise --backfill-items")
    while (await tx.describe_table("indexed")).building:
        await asyncio.sleep(POLL_S)
    await tx.drop_index("indexed", index)
