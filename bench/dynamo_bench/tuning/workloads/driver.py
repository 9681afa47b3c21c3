"""Controls the client processes of a workload and merges their measurements."""

import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from dynamo_bench.harness.clients import ClientProcesses, Reply
from dynamo_bench.harness.histogram import LatencyHistogram
from dynamo_bench.harness.ladder import LoadStep
from dynamo_bench.harness.load import ReadMode
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.measure import (
    Progress,
    build_histogram,
    report_elapsed,
    summarize_histogram,
)
from dynamo_bench.harness.result import (
    BenchResult,
    ClusterSetup,
    LoadSettings,
    OperationStats,
    merge_stats,
)
from dynamo_bench.harness.workloads import Distribution, Workload

CLIENT = "dynamo_bench.tuning.workloads.client"
LEAD_S = 0.2
"""Time for the start command to reach all clients."""
FILL_IN_FLIGHT = 32


class LoadPlan(NamedTuple):
    workload: Workload
    table: str = "cart"
    keys: int = 20_000
    value_bytes: int | None = None
    """None uses the workload's default."""
    distribution: Distribution | None = None
    file: str | None = None
    """A trace or invoice file, for the workloads that need one."""
    processes: int = 1
    concurrency: int = 64
    """Operations in flight across all processes."""
    rate: float | None = None
    """Open-loop operations per second; overrides `concurrency`."""
    speed_up: float | None = None
    """Trace replay speed. Without it, a replay is evenly paced at `rate`."""
    reads: ReadMode = "client"
    warm_up_s: float = 2.0
    seconds: float = 10.0
    seed: int = 1
    kind: str = "siblings"
    """The table's `TableTemplate.kind`."""
    key_prefix: str = ""


class LoadDriver:
    """A context manager. Call `fill`, then `measure`."""

    def __init__(self, seeds: str, plan: LoadPlan, directory: Path) -> None:
        self._plan = plan
        spec = {"seeds": seeds, **plan._asdict()}
        self._clients = ClientProcesses(CLIENT, spec, plan.processes, directory)
        self._keys = self._bytes = 0

    async def __aenter__(self) -> LoadDriver:
        await self._clients.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._clients.__aexit__()

    async def fill(self, in_flight: int = FILL_IN_FLIGHT) -> None:
        filled = (await self._clients.all(do="fill", in_flight=in_flight))[0]
        self._keys, self._bytes = filled["keys"], filled["bytes"]
        if self._plan.processes > 1:
            await self._clients.all(do="prefetch", in_flight=in_flight)

    async def load_step(self, warm_up_s: float, seconds: float, in_flight: int) -> LoadStep:
        """Run one closed loop. The rate excludes the time spent draining the last operations."""
        replies = await self._work(warm_up_s, seconds, None, in_flight=self._per_process(in_flight))
        total = merge_stats(merge_measurements(replies).kinds.values())
        rate = round(total.operations / seconds, 1)
        return LoadStep(in_flight, rate, total.p99_ms, round(total.failed_share, 6))

    async def measure(self, setup: ClusterSetup, progress: Progress | None = None) -> BenchResult:
        """Warm up, then measure."""
        plan = self._plan
        mode: dict[str, Any] = {"in_flight": self._per_process(plan.concurrency)}
        if plan.speed_up:
            mode = {}
        elif plan.rate:
            mode = {"rate": plan.rate / plan.processes}
        merged = merge_measurements(
            await self._work(plan.warm_up_s, plan.seconds, progress, **mode)
        )
        traffic = LoadSettings(
            workload=plan.workload,
            table=plan.table,
            keys=self._keys,
            value_bytes=round(self._bytes / (self._keys or 1)),
            processes=plan.processes,
            concurrency=mode.get("in_flight") and plan.concurrency,
            rate=mode.get("rate") and plan.rate,
            reads=plan.reads,
            warm_up_s=plan.warm_up_s,
            distribution=plan.distribution,
            file=plan.file,
            speed_up=plan.speed_up,
            duration_s=plan.seconds,
        )
        return BenchResult(traffic, setup, *merged, None, None, machine_facts())

    async def _work(
        self, warm_up_s: float, seconds: float, progress: Progress | None, **mode: Any
    ) -> list[Reply]:
        begin = time.monotonic() + LEAD_S
        timing = {"begin": begin, "warm_up_s": warm_up_s, "seconds": seconds}
        async with report_elapsed(progress, warm_up_s + seconds):
            return await self._clients.all(do="work", **timing, **mode)

    def _per_process(self, concurrency: int) -> int:
        return max(1, round(concurrency / self._plan.processes))


class MergedMeasurements(NamedTuple):
    kinds: dict[str, OperationStats]
    drift: float
    sibling_share: float


def merge_measurements(replies: Sequence[Reply]) -> MergedMeasurements:
    seconds = round(max(reply["seconds"] for reply in replies), 3)
    halves = build_histogram(), build_histogram()
    kinds: dict[str, OperationStats] = {}
    for name in sorted({name for reply in replies for name in reply["halves"]}):
        combined, errors = build_histogram(), Counter[str]()
        for reply in replies:
            errors.update(reply["errors"].get(name, {}))
            for half, encoded in zip(halves, reply["halves"].get(name, ()), strict=False):
                decoded = LatencyHistogram.decode(encoded)
                half.add(decoded)
                combined.add(decoded)
        kinds[name] = OperationStats(
            summarize_histogram(combined, seconds, errors), combined.encode().decode()
        )
    first, second = (float(half.get_value_at_percentile(50)) for half in halves)
    items_read = sum(reply["found"] for reply in replies)
    siblings = sum(reply["siblings"] for reply in replies)
    return MergedMeasurements(
        kinds, second / first if first else 1.0, siblings / items_read if items_read else 0.0
    )
