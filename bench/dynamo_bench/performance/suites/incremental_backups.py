"""`dynamo-bench recovery --incremental`: what incremental backups cost, relative to a full one.

The cost is the CPU time of the client and the nodes. All backups use one process.
"""

import asyncio
import os
import time
from collections.abc import Callable, Sequence
from functools import partial
from itertools import batched
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.concurrency import for_each, raise_first_error
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.progress import create_step_logger
from dynamo_client import Database, backups, connect

KINDS = ("plain", "lww", "crdt", "strong", "transactional")
STEPS = (("unchanged", 0.0, 5), ("changed", 0.01, 25))
"""A name, the share of the keys that is rewritten, and the highest cost in percent."""
TABLE, BATCH_ITEMS, TIMEOUT_MS = "items", 100, 30_000
SETTLE_S = 3.0
"""For the last replica's writes."""


class Cost(NamedTuple):
    cpu_s: float
    wall_s: float


async def measure_incremental(
    directory: Path | None, keys: int, value_bytes: int
) -> tuple[dict[str, float], list[Check]]:
    """Return the figures and their checks. Each table kind gets a cluster of its own."""
    figures, checks, log = dict[str, float](), [], create_step_logger()
    for kind in KINDS:
        log(f"{kind}: loading and backing up {keys:,} items")
        with TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as path:
            full, *others = await _measure_kind(Path(path), kind, keys, value_bytes)
        figures |= {f"{kind}_full_cpu_s": full.cpu_s, f"{kind}_full_s": full.wall_s}
        for (name, share, limit), cost in zip(STEPS, others, strict=True):
            figures[f"{kind}_{name}_cpu_percent"] = percent = 100 * cost.cpu_s / full.cpu_s
            figures[f"{kind}_{name}_time_percent"] = 100 * cost.wall_s / full.wall_s
            label = f"{kind}, {100 * share:g} % changed"
            checks.append(Check(label, percent, "%", f"≤ {limit} %", percent <= limit))
    return figures, checks


async def _measure_kind(directory: Path, kind: str, keys: int, value_bytes: int) -> list[Cost]:
    async with Cluster(directory) as cluster, connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:

        async def back_up(location: str, written: int) -> Cost:
            await asyncio.sleep(SETTLE_S)
            pids = [*cluster.pids, os.getpid()]
            cpu_s, started_s = read_cpu_s(pids), time.perf_counter()
            made = await backups.create_backup(db, directory / location, processes=1)
            if made.changes < written:
                raise CannotMeasure(f"the backup has {made.changes:,} of {written:,} changes")
            return Cost(read_cpu_s(pids) - cpu_s, time.perf_counter() - started_s)

        draw_value = partial(os.urandom, value_bytes)
        await create_table(db, kind)
        await write_items(db, kind, range(keys), draw_value)
        await back_up("warm-up", keys)  # Otherwise the load's checkpoint would count as backup.
        costs = [await back_up("backups", keys)]
        for _, share, _ in STEPS:
            numbers = Random(0).sample(range(keys), round(share * keys))
            await write_items(db, kind, numbers, draw_value)
            costs.append(await back_up("backups", len(numbers)))
        return costs


async def create_table(db: Database, kind: str) -> None:
    if kind == "transactional":
        await db.transactions.create_table(TABLE)
    else:
        await db.create_table(TABLE, conflict_rule="siblings" if kind == "plain" else kind)


async def write_items(
    db: Database, kind: str, numbers: Sequence[int], draw_value: Callable[[], Any]
) -> None:
    async def put_batch(batch: Sequence[int]) -> None:
        writes = [(f"k{n}", draw_value()) for n in batch]
        results: Sequence[object]
        if kind == "crdt":
            puts = (db.table(TABLE).map(key).register("v").put(value) for key, value in writes)
            results = await asyncio.gather(*puts)
        elif kind == "transactional":
            results = await db.transactions.table(TABLE).batch_put(writes)
        else:
            results = await (db.strong if kind == "strong" else db.table)(TABLE).batch_put(writes)
        raise_first_error(results)

    await for_each(batched(numbers, BATCH_ITEMS, strict=False), put_batch, in_flight=4)
