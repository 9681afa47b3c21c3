"""Measures anti-entropy after n3 misses many writes.

    idle         time and bytes needed to catch up
    under load   client p99 before and during catch-up
    load spike   how fast the background throttle backs off and recovers

All three nodes own every key, so there are no fallback nodes and no hints. n3 has caught up once it
has found all partitions in sync with both peers (`dynamo_in_sync_age_seconds`).
"""

import asyncio
import time
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import takewhile
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.cluster import CannotMeasure, free_base_port
from dynamo_bench.harness.load import Load
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.measure import LatencyStats, Operate, closed_loop, compute_stats
from dynamo_bench.harness.network.addresses import HOST, NodeAddress
from dynamo_bench.harness.nodes import STRICT, NodeGroup
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.ports import Table
from dynamo_client import Unavailable, connect

NAMES = ("n1", "n2", "n3")
LAGGING_NODE = "n3"
POLL_S = 0.25
POLL_BACKOFF = 0.1
"""Poll interval as a fraction of elapsed time. A scrape stalls both processes for milliseconds, so
frequent polling would dominate the measured p99."""
SYNC_TIMEOUT_S = 300.0
WRITERS = 128
SPIKE_WORKERS = 128
BYTES_RATIO_MAX, BYTES_MORE = 3.0, 1 << 20
P99_RATIO_MAX = 2.0
NOISE_MS = 5.0
"""Differences in p99 below this floor are ignored."""
FALLS_WITHIN_S = 2.0

AGE = "dynamo_in_sync_age_seconds"
LINK_BYTES = "dynamo_link_bytes_total{"
SHARE = 'dynamo_background_share{kind="exchange"}'


class ShareSample(NamedTuple):
    """The lowest anti-entropy share of any node at one time."""

    at: float
    share: float


class CatchUpPlan(NamedTuple):
    keys: int = 100_000
    base_keys: int = 5_000
    """Keys of the foreground load."""
    value_bytes: int = 512
    rate: float = 300.0
    """Foreground operations per second, half of them puts."""
    quiet_s: float = 15.0
    step_after_s: float = 3.0
    step_s: float = 6.0
    return_s: float = 20.0
    """Time allowed for the throttle to recover."""


class CatchUpCost(NamedTuple):
    seconds: float
    """From the node's restart until the first poll that finds it in sync."""
    bytes_moved: float
    """All traffic to and from the recovering node."""


class SpikeResponse(NamedTuple):
    """The anti-entropy share of the busiest node around a load spike."""

    before: float
    least: float
    falls_s: float | None
    """Time from the start of the spike until the share halved; None if it never did."""
    returns_s: float | None
    """Time from the end of the spike until the share recovered."""


class CatchUpResult(NamedTuple):
    alone: CatchUpCost
    before: LatencyStats
    loaded: CatchUpCost
    during: LatencyStats
    step: SpikeResponse


def build_checks(result: CatchUpResult, plan: CatchUpPlan) -> list[Check]:
    missed_bytes = plan.keys * plan.value_bytes
    bytes_limit = BYTES_RATIO_MAX * missed_bytes + BYTES_MORE
    slowdown = max(result.during.p99_ms, NOISE_MS) / max(result.before.p99_ms, NOISE_MS)
    falls, returns = result.step.falls_s, result.step.returns_s
    failed = sum(result.during.errors.values())
    return [
        Check(
            "bytes moved to what was lacked",
            result.alone.bytes_moved / missed_bytes,
            "×",
            f"≤ {BYTES_RATIO_MAX:.0f} and 1 MB",
            result.alone.bytes_moved <= bytes_limit,
        ),
        Check(
            "p99 meanwhile to before",
            slowdown,
            "×",
            f"≤ {P99_RATIO_MAX}",
            slowdown <= P99_RATIO_MAX,
        ),
        Check("operations that failed meanwhile", failed, "", "0", failed == 0),
        Check(
            "the background gives way after",
            -1.0 if falls is None else falls,
            "s",
            f"≤ {FALLS_WITHIN_S:.0f}",
            falls is not None and falls <= FALLS_WITHIN_S,
        ),
        Check(
            "and comes back after",
            -1.0 if returns is None else returns,
            "s",
            f"≤ {plan.return_s:.0f}",
            returns is not None,
        ),
    ]


def as_json(result: CatchUpResult, evaluated: Sequence[Check]) -> dict[str, object]:
    return {
        "alone": result.alone._asdict(),
        "loaded": result.loaded._asdict(),
        "before": result.before.as_json(),
        "meanwhile": result.during.as_json(),
        "step": result.step._asdict(),
        "checks": [check._asdict() for check in evaluated],
    }


async def measure(directory: Path, plan: CatchUpPlan, log: Log) -> CatchUpResult:
    """Run all three scenarios on one cluster. Raises CannotMeasure."""
    async with open_filled_cluster(directory, plan) as (nodes, table, load):
        log(f"{LAGGING_NODE} returns {plan.keys} keys behind, without load")
        alone = await _catch_up_idle(nodes, table, plan, "alone")
        before, loaded, during = await measure_under_load(nodes, table, load, plan, log)
        log("catching up during a load spike")
        step = await _run_spike(nodes, table, load, plan)
    return CatchUpResult(alone, before, loaded, during, step)


@asynccontextmanager
async def open_filled_cluster(
    directory: Path, plan: CatchUpPlan, limits: Mapping[str, Any] | None = None
) -> AsyncIterator[tuple[NodeGroup, Table, Load]]:
    base = free_base_port(nodes=len(NAMES))
    addresses = {
        name: NodeAddress(HOST, base + i, HOST, base + i, HOST) for i, name in enumerate(NAMES)
    }
    async with (
        NodeGroup(directory, addresses, {name: dict(limits or {}) for name in NAMES}) as nodes,
        connect(",".join(nodes.seeds), timeout_ms=5000) as database,
    ):
        table = database.table(STRICT)
        load = Load(table, plan.base_keys, plan.value_bytes)
        await load.fill()
        yield nodes, table, load


async def measure_under_load(
    nodes: NodeGroup, table: Table, load: Load, plan: CatchUpPlan, log: Log
) -> tuple[LatencyStats, CatchUpCost, LatencyStats]:
    """Return the client statistics before, the catch-up, and the statistics during it."""
    log(f"reference load, {plan.rate:.0f} operations per second")
    before = await run_open_loop(load.worker("mixed"), plan, plan.quiet_s)
    log(f"{LAGGING_NODE} returns {plan.keys} keys behind, under that load")
    await _leave_behind(nodes, table, plan, "loaded")
    return before, *await wait_under_load(wait_in_sync(nodes), load.worker("mixed"), plan)


async def _catch_up_idle(
    nodes: NodeGroup, table: Table, plan: CatchUpPlan, prefix: str
) -> CatchUpCost:
    await _leave_behind(nodes, table, plan, prefix)
    return await wait_in_sync(nodes)


async def _leave_behind(nodes: NodeGroup, table: Table, plan: CatchUpPlan, prefix: str) -> None:
    """Kill n3, write `plan.keys` keys and restart it."""
    await nodes.by_name[LAGGING_NODE].kill()
    value, numbers = b"v" * plan.value_bytes, iter(range(plan.keys))

    async def write() -> None:
        for number in numbers:
            await _put_with_retries(table, f"{prefix} {number}".encode(), value)

    async with asyncio.TaskGroup() as group:
        for _ in range(WRITERS):
            group.create_task(write())
    await nodes.by_name[LAGGING_NODE].start()


async def _put_with_retries(table: Table, key: bytes, value: bytes) -> None:
    until = time.monotonic() + SYNC_TIMEOUT_S
    while True:
        try:
            await table.put(key, value)
            return
        except Unavailable:
            if time.monotonic() > until:
                raise
            await asyncio.sleep(POLL_S)


async def wait_in_sync(nodes: NodeGroup) -> CatchUpCost:
    began = time.monotonic()
    while (elapsed_s := time.monotonic() - began) < SYNC_TIMEOUT_S:
        metrics = await nodes.by_name[LAGGING_NODE].metrics()
        age_s = metrics.get(AGE, elapsed_s)
        if age_s < elapsed_s - POLL_S:
            moved = [value for name, value in metrics.items() if name.startswith(LINK_BYTES)]
            return CatchUpCost(elapsed_s, sum(moved))  # the age dates from the start of a pass
        await asyncio.sleep(max(POLL_S, elapsed_s * POLL_BACKOFF))
    raise CannotMeasure(f"{LAGGING_NODE} did not catch up within {SYNC_TIMEOUT_S:.0f} s")


async def run_open_loop(
    operate: Operate, plan: CatchUpPlan, seconds: float, stop: asyncio.Event | None = None
) -> LatencyStats:
    """Run the foreground load for `seconds` or until `stop` is set."""
    clock = time.perf_counter
    latencies, errors = array("d"), Counter[str]()

    async def run_one(intended_s: float) -> None:
        try:
            await operate()
            latencies.append(clock() - intended_s)
        except Unavailable as error:
            errors[error.kind] += 1

    starts = arrivals(Random(plan.keys), plan.rate, seconds)
    began = clock()
    pending = starts if stop is None else takewhile(lambda _: not stop.is_set(), starts)
    await open_loop(run_one, pending, began, clock)
    return compute_stats(latencies, clock() - began, errors)


async def wait_under_load[Result](
    catching_up: Awaitable[Result], operate: Operate, plan: CatchUpPlan
) -> tuple[Result, LatencyStats]:
    stop = asyncio.Event()
    pending = asyncio.ensure_future(run_open_loop(operate, plan, SYNC_TIMEOUT_S, stop))
    try:
        caught_up = await catching_up
    finally:
        stop.set()
        await asyncio.wait([pending])
    return caught_up, pending.result()


async def _run_spike(
    nodes: NodeGroup, table: Table, load: Load, plan: CatchUpPlan
) -> SpikeResponse:
    await _leave_behind(nodes, table, plan, "stepped")
    samples: list[ShareSample] = []
    async with _sample_shares(nodes, samples):
        await asyncio.sleep(plan.step_after_s)
        begins = time.monotonic()
        workers = [load.worker("mixed", first, SPIKE_WORKERS) for first in range(SPIKE_WORKERS)]
        await closed_loop(workers, plan.step_s)
        ends = time.monotonic()
        await asyncio.sleep(plan.return_s)
    return evaluate_spike(samples, begins, ends)


def evaluate_spike(samples: Sequence[ShareSample], begins: float, ends: float) -> SpikeResponse:
    """Evaluate the samples relative to the last one before the spike."""
    before = [each.share for each in samples if each.at <= begins]
    if not before:
        raise CannotMeasure("no background share was sampled before the load spike")
    during = [each for each in samples if begins < each.at <= ends]
    after = [each for each in samples if each.at > ends]
    falls = next((each.at - begins for each in during if each.share <= before[-1] / 2), None)
    returns = next((each.at - ends for each in after if each.share >= before[-1]), None)
    least = min((each.share for each in during), default=before[-1])
    return SpikeResponse(before[-1], least, falls, returns)


@asynccontextmanager
async def _sample_shares(nodes: NodeGroup, samples: list[ShareSample]) -> AsyncIterator[None]:

    async def poll() -> None:
        while True:
            metrics = await asyncio.gather(*(nodes.by_name[name].metrics() for name in NAMES))
            shares = [each[SHARE] for each in metrics if SHARE in each]
            if shares:
                samples.append(ShareSample(time.monotonic(), min(shares)))
            await asyncio.sleep(POLL_S)

    poller = asyncio.ensure_future(poll())
    try:
        yield
    finally:
        poller.cancel()
        await asyncio.wait([poller])
