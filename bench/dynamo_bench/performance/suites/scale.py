"""Compares a cluster of a million keys with one of 20,000.

Both are filled and read once to warm the page cache, then measured alternately so that machine
noise affects both.
"""

import asyncio
from collections.abc import Mapping, Sequence
from statistics import mean, median
from typing import NamedTuple

from dynamo_bench.harness.cluster import NODES, Cluster
from dynamo_bench.harness.load import Load, ReadMode
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.memory import read_anonymous_bytes
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.baseline.targets import CaseWorkload

CONCURRENCY = 64
GETS_RATIO = (0.75, 1.25)
PUTS_RATIO_MIN = 0.6
MEMORY_BYTES_MAX = 300_000_000
START_S_MAX = 3.0
MEMORY_SAMPLE_S = 0.5
TURN_S = 2.0
"""Length of each alternating get measurement. Raising it admits more machine drift; lowering it
gives ramp-up more weight."""

Loads = Mapping[ReadMode, Load]


class ScalePlan(NamedTuple):
    keys: int = 1_000_000
    few_keys: int = 20_000
    value_bytes: int = 1024
    rounds: int = 3
    seconds: float = 10.0
    sustained_s: float = 60.0
    settle_s: float = 3.0
    """Pause before each measurement, so that the previous checkpoint can finish."""


class ScaleResult(NamedTuple):
    reads: ReadMode
    """The faster read mode."""
    few_gets: Sequence[LatencyStats]
    """Paired with `many_gets` by index."""
    many_gets: Sequence[LatencyStats]
    few_puts: Sequence[LatencyStats]
    """Measured before and after `many_puts`."""
    many_puts: LatencyStats
    memory_bytes: Mapping[str, int]
    """Peak anonymous memory of each node in the large cluster."""
    start_s: float
    """Time to become ready after a clean stop."""


async def measure_scale(
    few: Loads, many: Loads, large: Cluster, plan: ScalePlan, log: Log
) -> ScaleResult:
    """Fill both clusters and measure them in turn; `large` is the one with many keys."""
    for loads, keys in ((few, plan.few_keys), (many, plan.keys)):
        load = next(iter(loads.values()))
        log(f"filling {keys} keys")
        await load.fill()
        log(f"reading {keys} keys once")
        await load.read_all(NODES)
    reads = await _pick_read_mode(few, plan, log)
    few_gets, many_gets = await _gets_in_turn(few[reads], many[reads], plan, log)
    before = await _measure(few[reads], "put", plan, log, "before, few keys")
    log(f"many keys, puts for {plan.sustained_s:.0f} s")
    many_puts, memory = await _sustained_puts(large, many[reads], plan)
    after = await _measure(few[reads], "put", plan, log, "after, few keys")
    log("clean stop and start")
    await large.stop()
    start_s = await large.start()
    return ScaleResult(reads, few_gets, many_gets, [before, after], many_puts, memory, start_s)


def build_checks(scale: ScaleResult) -> list[Check]:
    gets = median(
        _ratio(many, few.ops_per_s)
        for many, few in zip(scale.many_gets, scale.few_gets, strict=True)
    )
    puts = _ratio(scale.many_puts, mean(stats.ops_per_s for stats in scale.few_puts))
    low, high = GETS_RATIO
    memory = max(scale.memory_bytes.values())
    return [
        Check("gets, many keys to few", gets, "×", f"{low} to {high}", low <= gets <= high),
        Check(
            "sustained puts, many keys to few",
            puts,
            "×",
            f"≥ {PUTS_RATIO_MIN}",
            puts >= PUTS_RATIO_MIN,
        ),
        Check(
            "anonymous memory of a node",
            memory / 1e6,
            "MB",
            f"< {MEMORY_BYTES_MAX / 1e6:.0f}",
            memory < MEMORY_BYTES_MAX,
        ),
        Check(
            "start after a clean stop",
            scale.start_s,
            "s",
            f"< {START_S_MAX:.0f}",
            scale.start_s < START_S_MAX,
        ),
    ]


def as_json(scale: ScaleResult) -> dict[str, object]:
    return {
        "reads": scale.reads,
        "few": {"get": _as_json(scale.few_gets), "put": _as_json(scale.few_puts)},
        "many": {"get": _as_json(scale.many_gets), "put": _as_json([scale.many_puts])},
        "rss_anon_bytes": scale.memory_bytes,
        "start_s": round(scale.start_s, 3),
        "checks": [check._asdict() for check in build_checks(scale)],
    }


def _as_json(measured: Sequence[LatencyStats]) -> list[dict[str, object]]:
    return [stats.as_json() for stats in measured]


async def _pick_read_mode(loads: Loads, plan: ScalePlan, log: Log) -> ReadMode:
    rates: dict[ReadMode, float] = {}
    for reads, load in loads.items():
        label = f"reads by the {reads}, few keys"
        rates[reads] = (await _measure(load, "get", plan, log, label)).ops_per_s
    return max(rates, key=lambda reads: rates[reads])


async def _gets_in_turn(
    few: Load, many: Load, plan: ScalePlan, log: Log
) -> tuple[list[LatencyStats], list[LatencyStats]]:
    """Alternate quickly without pauses: gets leave no background work behind."""
    seconds = min(plan.seconds, TURN_S)
    turns = round(plan.rounds * plan.seconds / seconds)
    await asyncio.sleep(plan.settle_s)
    gets = await run_rounds(
        turns,
        (few, many),
        lambda load: load.measure("get", concurrency=CONCURRENCY, seconds=seconds),
        log=log,
        describe=lambda load: f"gets, {'few' if load is few else 'many'} keys",
    )
    return gets[few], gets[many]


async def _measure(
    load: Load, workload: CaseWorkload, plan: ScalePlan, log: Log, label: str
) -> LatencyStats:
    log(f"{label}, {workload}s")
    await asyncio.sleep(plan.settle_s)
    return await load.measure(workload, concurrency=CONCURRENCY, seconds=plan.seconds)


async def _sustained_puts(
    cluster: Cluster, load: Load, plan: ScalePlan
) -> tuple[LatencyStats, dict[str, int]]:
    """Return the put statistics and each node's peak memory."""
    peak: dict[str, int] = {}
    running = asyncio.ensure_future(
        load.measure("put", concurrency=CONCURRENCY, seconds=plan.sustained_s)
    )
    while not running.done():
        sizes = map(read_anonymous_bytes, cluster.pids)
        peak = _max_by_key(peak, dict(zip(cluster.names, sizes, strict=True)))
        await asyncio.wait([running], timeout=MEMORY_SAMPLE_S)
    return await running, peak


def _max_by_key(one: Mapping[str, int], other: Mapping[str, int]) -> dict[str, int]:
    return {name: max(one.get(name, 0), other[name]) for name in other}


def _ratio(stats: LatencyStats, ops_per_s: float) -> float:
    return stats.ops_per_s / ops_per_s if ops_per_s else float("inf")
