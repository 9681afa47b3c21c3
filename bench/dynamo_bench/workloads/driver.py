"""Controls the client processes of a workload and merges their measurements."""

import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, NamedTuple

from hdrh.histogram import HdrHistogram

from dynamo_bench.baseline.load import Reads
from dynamo_bench.harness.clients import Answer, Clients
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.measure import Progress, figures_of, histogram_of, ticking
from dynamo_bench.harness.result import Cell, Kind, Setup, Traffic, figures_together
from dynamo_bench.workloads import Distribution, Workload
from dynamo_bench.workloads.ladder import Rung
from dynamo_client import connect

CLIENT = "dynamo_bench.workloads.client"
LEAD_S = 0.2
"""Time for the start command to reach all clients."""
FILL_IN_FLIGHT = 32


class Plan(NamedTuple):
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
    """Trace replay speed; overrides `rate` and `concurrency`."""
    reads: Reads = "client"
    warm_up_s: float = 2.0
    seconds: float = 10.0
    seed: int = 1


class Driver:
    """A context manager. Call `fill`, then `measure`."""

    def __init__(self, seeds: str, plan: Plan, directory: Path) -> None:
        self._plan = plan
        spec = {"seeds": seeds, **plan._asdict()}
        self._clients = Clients(CLIENT, spec, plan.processes, directory)
        self._keys = self._bytes = 0

    async def __aenter__(self) -> "Driver":
        await self._clients.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._clients.__aexit__(kind, error, trace)

    async def fill(self, in_flight: int = FILL_IN_FLIGHT) -> None:
        filled = (await self._clients.all(do="fill", in_flight=in_flight))[0]
        self._keys, self._bytes = filled["keys"], filled["bytes"]
        if self._plan.processes > 1:
            await self._clients.all(do="prefetch", in_flight=in_flight)

    async def rung(self, warm_up_s: float, seconds: float, in_flight: int) -> Rung:
        """Run one closed loop. The rate excludes the time spent draining the last operations."""
        replies = await self._work(warm_up_s, seconds, None, in_flight=self._per_process(in_flight))
        total = figures_together(together(replies).kinds.values())
        rate = round(total.operations / seconds, 1)
        return Rung(in_flight, rate, total.p99_ms, round(total.failed_share, 6))

    async def measure(self, setup: Setup, progress: Progress | None = None) -> Cell:
        """Warm up, then measure."""
        plan = self._plan
        mode: dict[str, Any] = {"in_flight": self._per_process(plan.concurrency)}
        if plan.speed_up:
            mode = {"speed_up": plan.speed_up}
        elif plan.rate:
            mode = {"rate": plan.rate / plan.processes}
        merged = together(await self._work(plan.warm_up_s, plan.seconds, progress, **mode))
        traffic = Traffic(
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
        return Cell(traffic, setup, *merged, None, None, machine_facts())

    async def _work(
        self, warm_up_s: float, seconds: float, progress: Progress | None, **mode: Any
    ) -> list[Answer]:
        begin = time.monotonic() + LEAD_S
        timing = {"begin": begin, "warm_up_s": warm_up_s, "seconds": seconds}
        async with ticking(progress, warm_up_s + seconds):
            return await self._clients.all(do="work", **timing, **mode)

    def _per_process(self, concurrency: int) -> int:
        return max(1, round(concurrency / self._plan.processes))


class Noted(NamedTuple):
    kinds: dict[str, Kind]
    drift: float
    sibling_share: float


def together(replies: Sequence[Answer]) -> Noted:
    seconds = round(max(reply["seconds"] for reply in replies), 3)
    halves = histogram_of(), histogram_of()
    kinds: dict[str, Kind] = {}
    for name in sorted({name for reply in replies for name in reply["halves"]}):
        combined, errors = histogram_of(), Counter[str]()
        for reply in replies:
            errors.update(reply["errors"].get(name, {}))
            for half, encoded in zip(halves, reply["halves"].get(name, ()), strict=False):
                decoded = HdrHistogram.decode(encoded)
                half.add(decoded)
                combined.add(decoded)
        kinds[name] = Kind(figures_of(combined, seconds, errors), combined.encode().decode())
    first, second = (float(half.get_value_at_percentile(50)) for half in halves)
    items_read = sum(reply["found"] for reply in replies)
    siblings = sum(reply["siblings"] for reply in replies)
    return Noted(
        kinds, second / first if first else 1.0, siblings / items_read if items_read else 0.0
    )


async def setup_of(seeds: str, table: str) -> Setup:
    """Read the node count and table settings of a running cluster. Raises DynamoError."""
    async with connect(seeds) as database:
        view = database.view()
        schema = view.table(table)
        return Setup(len(view.ring.members), schema.n, schema.r, schema.w, schema.sloppy, None)
