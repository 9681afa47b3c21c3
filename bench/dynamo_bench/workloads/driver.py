"""Leads the client processes of a load, and makes one measurement of what they noted.

async with Driver(seeds, plan, directory) as driver:
    await driver.fill()
    cell = await driver.measure(setup)
"""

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
"""Between the order to begin and the beginning."""
FILL_IN_FLIGHT = 32


class Plan(NamedTuple):
    """What is wanted of a load."""

    workload: Workload
    table: str = "cart"
    keys: int = 20_000
    value_bytes: int | None = None
    """None: as the workload has it."""
    distribution: Distribution | None = None
    file: str | None = None
    """A trace, or a shop's invoices, for the workloads that are taken from one."""
    processes: int = 1
    concurrency: int = 64
    """Operations at a time, over all processes."""
    rate: float | None = None
    """Operations a second by the clock instead."""
    speed_up: float | None = None
    """Of a trace, instead of both."""
    reads: Reads = "client"
    warm_up_s: float = 2.0
    seconds: float = 10.0
    seed: int = 1


class Driver:
    """Some client processes and what they are to do."""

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
        """Write all items that the workload wants to find."""
        filled = (await self._clients.all(do="fill", in_flight=in_flight))[0]
        self._keys, self._bytes = filled["keys"], filled["bytes"]
        if self._plan.processes > 1:
            await self._clients.all(do="learn", in_flight=in_flight)

    async def rung(self, warm_up_s: float, seconds: float, in_flight: int) -> Rung:
        """What a closed loop reaches. One operation begins for each that ends, so the rate is of
        those begun in time: how long the last ones are waited for says nothing of it."""
        answers = await self._work(warm_up_s, seconds, None, in_flight=self._share(in_flight))
        total = figures_together(together(answers).kinds.values())
        rate = round(total.operations / seconds, 1)
        return Rung(in_flight, rate, total.p99_ms, round(total.failed_share, 6))

    async def measure(self, setup: Setup, progress: Progress | None = None) -> Cell:
        """Warm up, then measure."""
        plan = self._plan
        how: dict[str, Any] = {"in_flight": self._share(plan.concurrency)}
        if plan.speed_up:
            how = {"speed_up": plan.speed_up}
        elif plan.rate:
            how = {"rate": plan.rate / plan.processes}
        noted = together(await self._work(plan.warm_up_s, plan.seconds, progress, **how))
        traffic = Traffic(
            workload=plan.workload,
            table=plan.table,
            keys=self._keys,
            value_bytes=round(self._bytes / (self._keys or 1)),
            processes=plan.processes,
            concurrency=how.get("in_flight") and plan.concurrency,
            rate=how.get("rate") and plan.rate,
            reads=plan.reads,
            warm_up_s=plan.warm_up_s,
            distribution=plan.distribution,
            file=plan.file,
            speed_up=plan.speed_up,
            duration_s=plan.seconds,
        )
        return Cell(traffic, setup, *noted, None, None, machine_facts())

    async def _work(
        self, warm_up_s: float, seconds: float, progress: Progress | None, **how: Any
    ) -> list[Answer]:
        begin = time.monotonic() + LEAD_S
        when = {"begin": begin, "warm_up_s": warm_up_s, "seconds": seconds}
        async with ticking(progress, warm_up_s + seconds):
            return await self._clients.all(do="work", **when, **how)

    def _share(self, concurrency: int) -> int:
        """Of each process, at least one."""
        return max(1, round(concurrency / self._plan.processes))


class Noted(NamedTuple):
    """What all processes noted; fields as in `Cell`."""

    kinds: dict[str, Kind]
    drift: float
    sibling_share: float


def together(answers: Sequence[Answer]) -> Noted:
    """The `Notes` of several processes as one."""
    seconds = round(max(answer["seconds"] for answer in answers), 3)
    halves = histogram_of(), histogram_of()
    kinds: dict[str, Kind] = {}
    for name in sorted({name for answer in answers for name in answer["halves"]}):
        both, errors = histogram_of(), Counter[str]()
        for answer in answers:
            errors.update(answer["errors"].get(name, {}))
            for half, encoded in zip(halves, answer["halves"].get(name, ()), strict=False):
                decoded = HdrHistogram.decode(encoded)
                half.add(decoded)
                both.add(decoded)
        kinds[name] = Kind(figures_of(both, seconds, errors), both.encode().decode())
    first, second = (float(half.get_value_at_percentile(50)) for half in halves)
    found = sum(answer["found"] for answer in answers)
    siblings = sum(answer["siblings"] for answer in answers)
    return Noted(kinds, second / first if first else 1.0, siblings / found if found else 0.0)


async def setup_of(seeds: str, table: str) -> Setup:
    """A running cluster as its table has it. Raises DynamoError."""
    async with connect(seeds) as database:
        view = database.view()
        has = view.table(table)
        return Setup(len(view.ring.members), has.n, has.r, has.w, has.sloppy, None)
