"""Measures how large batches and a light load from another process slow each other down.

Each round runs the light load alone, the batches alone, and both together. The batches come from a
process of low CPU priority, as if from another machine. Ratios are medians over the rounds.
"""

import asyncio
import itertools
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import uvloop
from rich.table import Table

from dynamo_bench.harness import output
from dynamo_bench.harness.arrivals import open_loop
from dynamo_bench.harness.clients import ClientProcesses, Reply, serve
from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.concurrency import raise_first_error
from dynamo_bench.harness.measure import LatencyStats, closed_loop, compute_stats
from dynamo_bench.performance.suites.batches import BatchPlan
from dynamo_client import RAW, Database, DynamoError, connect

TABLE = "session"
BATCH_ITEMS, BATCHES_IN_FLIGHT = 500, 4
OTHERS_PER_S, OTHER_KEYS = 200, 499
TIMEOUT_MS = 20_000
P99_RATIO_TARGET, RATE_SHARE_TARGET = 4.0, 0.5
SETTLE_S = 0.5


class BulkRound(NamedTuple):
    others_alone: LatencyStats
    batches_alone: LatencyStats
    others_together: LatencyStats
    batches_together: LatencyStats


async def measure_rounds(
    directory: Path | None, plan: BatchPlan, keys: int, value_bytes: int, log: Callable[[str], None]
) -> list[BulkRound]:
    """Start a cluster and the batches' process, and run the rounds."""
    rounds: list[BulkRound] = []
    value = os.urandom(value_bytes)
    async with Cluster(directory) as cluster, connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        spec = {"seeds": cluster.seeds, "keys": keys, "value_bytes": value_bytes}
        async with ClientProcesses(__name__, spec, 1, cluster.data) as job:

            async def measure_batches(seconds: float) -> LatencyStats:
                return LatencyStats.from_json((await job.all(seconds=seconds))[0])

            async def measure_together(seconds: float) -> tuple[LatencyStats, LatencyStats]:
                others = _measure_others(db, value, seconds)
                return await asyncio.gather(others, measure_batches(seconds))

            for number in range(plan.rounds):
                log(f"round {number + 1} of {plan.rounds}")
                await asyncio.sleep(plan.settle_s)
                others_alone = await _measure_others(db, value, plan.seconds)
                # The two phases with batches each begin after the pacing has adapted.
                await measure_together(SETTLE_S)
                together = await measure_together(plan.seconds)
                await measure_batches(SETTLE_S)
                batches_alone = await measure_batches(plan.seconds)
                rounds.append(BulkRound(others_alone, batches_alone, *together))
    return rounds


async def _measure_others(db: Database, value: bytes, seconds: float) -> LatencyStats:
    table, numbers = db.table(TABLE, codec=RAW), itertools.count()
    latencies_s: list[float] = []
    errors: Counter[str] = Counter()

    async def operate(start_s: float) -> None:
        number, start_s = next(numbers), min(start_s, time.monotonic())  # a timer may fire early
        key = f"other-{number % OTHER_KEYS}"
        try:
            await (table.put(key, value) if number % 2 else table.get(key))
        except DynamoError as error:
            errors[error.kind] += 1
        else:
            latencies_s.append(time.monotonic() - start_s)

    starts_s = (number / OTHERS_PER_S for number in range(int(seconds * OTHERS_PER_S) + 1))
    await open_loop(operate, starts_s, time.monotonic(), time.monotonic)
    return compute_stats(latencies_s, seconds, errors)


def build_checks(rounds: Sequence[BulkRound]) -> list[output.Check]:
    ratio = median(each.others_together.p99_ms / (each.others_alone.p99_ms or 1) for each in rounds)
    share = median(
        each.batches_together.ops_per_s / (each.batches_alone.ops_per_s or 1) for each in rounds
    )
    failed = sum(sum(stats.errors.values()) for each in rounds for stats in each)
    most, least = P99_RATIO_TARGET, RATE_SHARE_TARGET
    return [
        output.Check("others' p99 beside batches", ratio, "×", f"≤ {most:g}", ratio <= most),
        output.Check("batches' rate beside others", share, "×", f"≥ {least:g}", share >= least),
        output.Check("failed requests", failed, "", "0", not failed),
    ]


def build_table(rounds: Sequence[BulkRound]) -> Table:
    table = Table("", *output.numeric_columns("others' p50 ms", "others' p99 ms", "batch items/s"))
    for name, pairs in (
        ("alone", [(each.others_alone, each.batches_alone) for each in rounds]),
        ("together", [(each.others_together, each.batches_together) for each in rounds]),
    ):
        table.add_row(
            name,
            f"{median(others.p50_ms for others, _ in pairs):.1f}",
            f"{median(others.p99_ms for others, _ in pairs):.1f}",
            f"{median(batches.ops_per_s for _, batches in pairs) * BATCH_ITEMS:,.0f}",
        )
    return table


def as_json(rounds: Sequence[BulkRound]) -> dict[str, object]:
    return {
        "checks": [check._asdict() for check in build_checks(rounds)],
        "batch_items": BATCH_ITEMS,
        "rounds": [
            {name: stats.as_json() for name, stats in each._asdict().items()} for each in rounds
        ],
    }


async def _serve_batches(spec: dict[str, Any]) -> None:
    value, numbers = os.urandom(spec["value_bytes"]), itertools.cycle(range(spec["keys"]))
    async with connect(spec["seeds"], timeout_ms=TIMEOUT_MS) as db:
        table = db.table(TABLE, codec=RAW)

        async def put() -> None:
            writes = [(f"bulk-{next(numbers)}", value) for _ in range(BATCH_ITEMS)]
            raise_first_error(await table.batch_put(writes))

        async def measure(seconds: float) -> Reply:
            return (await closed_loop([put] * BATCHES_IN_FLIGHT, seconds)).as_json()

        os.nice(19)
        await serve(measure)


if __name__ == "__main__":
    uvloop.run(_serve_batches(json.loads(sys.argv[1])))
