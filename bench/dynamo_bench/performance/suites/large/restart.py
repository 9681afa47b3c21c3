"""Restarts a filled cluster with a cold page cache, and compares its hot keys with a small one."""

import asyncio
import time
from collections.abc import AsyncIterator
from functools import partial
from itertools import cycle
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.measure import Operate, closed_loop
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.page_cache import evict_files, measure_cached_share
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.suites.large.cluster import LargeCluster, start_cluster

HOT_KEYS = 2000
HOT_READERS = 64
COLD_READERS = 4
TURNS = 5
CHECKPOINTS = ("dynamo_checkpoints_total", "dynamo_checkpoint_running")
COMPARED_S_MAX = 10.0
READ_PERCENT_MAX = 5.0
HOT_RATIO_MIN = 0.8


class _Turn(NamedTuple):
    ops_per_s: float
    p99_ms: float
    cpu_s: float
    """Server CPU time per get."""


async def measure_restarts(large: LargeCluster, turn_s: float) -> AsyncIterator[Check]:
    """Yield the figures of a restart of all nodes after a kill, then after a clean stop."""
    await large.settle()
    few = large.dataset._replace(keys=min(HOT_KEYS, large.dataset.keys))
    async with start_cluster(large.nodes.directory.with_name("small"), few) as small:
        await small.load(0, few.keys)
        for how in ("kill", "clean stop"):
            if how == "kill":
                await asyncio.gather(*(node.kill() for node in large.members))
            elif any(statuses := await large.nodes.stop()):
                raise CannotMeasure(f"the nodes did not stop cleanly; exit statuses {statuses}")
            async for check in _start_cold(large, f"after a {how}"):
                yield check
            ratio, _, cpu_ratio = await _compare_gets(large, small, turn_s, 0)
            name, bound = f"after a {how}: hot gets, to a small cluster", f"≥ {HOT_RATIO_MIN}"
            yield Check(name, ratio, "×", bound, ratio >= HOT_RATIO_MIN)
            yield Check(f"after a {how}: their server CPU per get", cpu_ratio, "×", "", True)
            # A kill in the middle of a checkpoint makes the node repeat it, from a cold table.
            begun = sum(each[name] for each in await large.scrape() for name in CHECKPOINTS)
            yield Check(f"after a {how}: checkpoints meanwhile, all nodes", begun, "", "", True)
        ratio, p99_ratio, _ = await _compare_gets(large, small, turn_s, COLD_READERS)
        beside = f"beside {COLD_READERS} readers of random keys"
        yield Check(f"{beside}: hot gets, to a small cluster", ratio, "×", "", True)
        yield Check(f"{beside}: their p99, to a small cluster", p99_ratio, "×", "", True)


async def _start_cold(cluster: LargeCluster, when: str) -> AsyncIterator[Check]:
    tables = [node.directory / "table" / "data.mdb" for node in cluster.members]
    for node in cluster.members:
        evict_files(node.directory)
    if _measure_cached_percent(tables) > 1:
        raise CannotMeasure(
            f"{cluster.nodes.directory} cannot be evicted from memory; pass a --dir on a real disk"
        )
    began_s = time.monotonic()
    await cluster.nodes.start()
    yield Check(f"{when}: all nodes ready", time.monotonic() - began_s, "s", "", True)
    await cluster.wait_until_compared()
    took_s, percent = time.monotonic() - began_s, _measure_cached_percent(tables)
    bound = f"< {COMPARED_S_MAX:g}"
    yield Check(f"{when}: every tree compared", took_s, "s", bound, took_s < COMPARED_S_MAX)
    bound = f"< {READ_PERCENT_MAX:g}"
    yield Check(f"{when}: table read by then", percent, "%", bound, percent < READ_PERCENT_MAX)
    logs = [path for node in cluster.members for path in node.directory.glob("log-*")]
    log_bytes = sum(measure_cached_share(path) * path.stat().st_size for path in logs)
    yield Check(f"{when}: log read, per node", log_bytes / len(tables) / 1e6, "MB", "", True)


def _measure_cached_percent(tables: list[Path]) -> float:
    return 100 * max(map(measure_cached_share, tables))


async def _compare_gets(
    large: LargeCluster, small: LargeCluster, turn_s: float, cold_readers: int
) -> _Turn:
    """Return the median ratios, large to small. The clusters take turns, without a warm-up."""
    random = Random(1)
    clusters = {"large": large, "small": small}
    turns = await run_rounds(
        TURNS, clusters, lambda size: _read(clusters[size], turn_s, cold_readers, random)
    )
    pairs = list(zip(turns["large"], turns["small"], strict=True))
    return _Turn(*[median(one[i] / other[i] for one, other in pairs) for i in range(3)])


async def _read(cluster: LargeCluster, seconds: float, cold_readers: int, random: Random) -> _Turn:
    """Measure the hot gets; other keys are read by a client of their own. Raises CannotMeasure."""
    count, key = cluster.dataset.keys, cluster.dataset.key
    hot_keys = cycle([key(number) for number in range(0, count, max(1, count // HOT_KEYS))])
    run, pids = partial(closed_loop, seconds=seconds), [node.pid for node in cluster.members]
    async with cluster.connected() as (_, table), cluster.connected() as (_, other):
        groups: list[list[Operate]] = [[lambda: table.get(next(hot_keys))] * HOT_READERS]
        if cold_readers:
            groups.append([lambda: other.get(key(random.randrange(count)))] * cold_readers)
        cpu_s = read_cpu_s(pids)
        hot, *cold = await asyncio.gather(*map(run, groups))
        cpu_s = read_cpu_s(pids) - cpu_s
    for stats in (hot, *cold):
        if stats.errors:
            raise CannotMeasure(f"gets failed: {stats.errors}")
    return _Turn(hot.ops_per_s, hot.p99_ms, cpu_s / hot.operations)
