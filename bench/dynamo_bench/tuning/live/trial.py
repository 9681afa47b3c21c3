"""Measures candidates on scratch tables.

One open loop deals its operations to the tables in turn, so that a disturbance hits all alike.

If about half of the requests have a distant coordinator, the median can fall among either the near
or the distant requests, so the trial reports a range.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from itertools import count, cycle, takewhile
from random import Random

import numpy as np
import typer

from dynamo.config import TableConfig
from dynamo.model.stale_reads import is_never_stale
from dynamo.model.types import TableId
from dynamo.ring.hashing import partition_of, token_of
from dynamo_bench.harness.arrivals import Operate, arrivals, open_loop
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.measure import report_elapsed
from dynamo_bench.harness.progress import progress_bar
from dynamo_bench.harness.scratch import scratch_table
from dynamo_bench.harness.tables import TableTemplate
from dynamo_bench.harness.workloads.actions import Action, Profile, generate_actions
from dynamo_bench.tuning.choices import QuorumChoice, with_latencies
from dynamo_bench.tuning.live.candidates import Candidate
from dynamo_bench.tuning.live.sizing import TrialPlan, TrialSize, size_trial
from dynamo_bench.tuning.pbs.measured import ClusterIdle, build_model, fetch_delays, read_pages
from dynamo_bench.tuning.requirements import StalenessLimit
from dynamo_bench.tuning.tails import count_scarce
from dynamo_bench.tuning.workloads.items import open_items
from dynamo_bench.tuning.workloads.load_client import LatencyRecorder, LoadClient
from dynamo_client import Database, DynamoError

OVERRUN_MAX = 1.25
"""On a slow cluster, the probes may take this many times as long as planned."""
IN_FLIGHT_MAX = 256
PLACED_KEYS = 32
SHIFT, MEDIAN_ERROR, NOISE_MS = 0.1, 0.15, 1.0
"""A median is unsteady if this share of the requests would move it by this part, and these ms."""
TIMER_SLACK_S = 0.002
"""A start that is this late is due to the event loop's timer. Any further wait is latency."""
LATE_SHARE, LATE_MS = 0.25, 10.0
"""A fresh read does not count if it is late by this part of its age, and by these ms."""
WARM_UP_STEP_S, WARM_UP_STEPS = 2.0, 10


class _Subject:
    """One scratch table and its measurements."""

    def __init__(self, client: LoadClient, profile: Profile) -> None:
        self.client, self.profile, self._numbers = client, profile, count()
        self.taken_ms: dict[bool, list[float]] = {False: [], True: []}
        """By whether the operation writes."""
        self.counts = Counter[str]()

    async def operate(self, action: Action, scheduled_s: float) -> None:
        began_s = min(time.monotonic(), scheduled_s + TIMER_SLACK_S)
        self.counts["operations"] += 1
        try:
            await self.client.execute(action, began_s)
        except DynamoError:
            self.counts["failed"] += 1
        else:
            self.counts["answered"] += 1
            self.taken_ms[action.kind != "read"].append((time.monotonic() - began_s) * 1000)

    async def probe(self, age_ms: float) -> None:
        key = b"probe%d" % next(self._numbers)
        with suppress(DynamoError):  # `operate` counts failures
            await self.client.items.insert(key, b"", b"new")
            self.counts["answered"] += 1
            acknowledged_s = time.monotonic()
            await asyncio.sleep(age_ms / 1000)
            late_ms = (time.monotonic() - acknowledged_s) * 1000 - age_ms
            is_stale = not await self.client.items.read(key, b"")
            self.counts["answered"] += 1
            if is_stale or late_ms <= max(LATE_SHARE * age_ms, LATE_MS):
                self.counts.update(probes=1, stale=is_stale)

    def summarize(self, modelled: QuorumChoice, age_ms: float) -> QuorumChoice:
        """A figure for which the workload had no operation stays as modelled."""
        counts = self.counts
        reads, writes = ((np.array(each), len(each)) for each in self.taken_ms.values())
        taken_ms = {"read": self.taken_ms[False], "write": self.taken_ms[True]}
        return with_latencies(modelled, reads, writes)._replace(
            failed={"none": counts["failed"] / counts["operations"]},
            probed=(counts["stale"], counts["probes"]),
            probe_age_ms=age_ms,
            unsteady=find_unsteady(taken_ms),
            source="trial",
            unmeasured=[name for name, samples in taken_ms.items() if not samples],
        )


def find_unsteady(taken_ms: Mapping[str, Sequence[float]]) -> list[tuple[str, float, float]]:
    """Return the operations whose median lies between a fast and a slow group, with its range.

    That happens when about half of the requests have a distant coordinator.
    """
    found = []
    for name, samples in taken_ms.items():
        if samples:
            low, median, high = np.quantile(samples, [0.5 - SHIFT, 0.5, 0.5 + SHIFT]).tolist()
            if max(high - median, median - low) > max(MEDIAN_ERROR * median, NOISE_MS):
                found.append((name, low, high))
    return found


async def run_trial(
    db: Database, candidates: Sequence[Candidate], plan: TrialPlan, limit: StalenessLimit | None
) -> tuple[list[QuorumChoice], TrialSize]:
    """Return each candidate's choice with measured figures. Raises CannotMeasure or DynamoError.

    A transactional table is tried as the strong table of its items: a copy with another N or other
    regions would make the nodes move the tables that all transactional tables share.
    """
    age_ms = (limit.after_ms or 0.0) if limit else 0.0
    unsure = [at for at, each in enumerate(candidates) if limit and not is_never_stale(each.config)]
    size = size_trial(plan, limit if unsure else None, len(unsure or candidates), len(candidates))
    typer.echo(size.describe(plan.table_rate), err=True)
    keys = max(1, min(len(plan.profile.sizes), round(size.fill_s * plan.rate / len(candidates))))
    profile, partitions = plan.profile.shrink(keys), db.ring().partitions
    async with AsyncExitStack() as stack:
        subjects = []
        for config, *_ in candidates:
            client, id = await _open(stack, db, config)
            subjects.append(_Subject(client, place_hot_keys(profile, config.id, id, partitions)))
        initial = (
            (each, each.profile.action("update", at)) for at in range(keys) for each in subjects
        )
        streams = {  # with a shared one, writes would come in bursts and wait for each other
            each: generate_actions(each.profile, 1, 1, np.random.default_rng(seed))
            for seed, each in enumerate(subjects)
        }
        turns = ((each, next(streams[each])) for each in cycle(subjects))

        async def fill(_: float) -> None:
            subject, action = next(initial)
            with suppress(DynamoError):  # a candidate may need a node that is down
                await subject.client.execute(action, 0)

        async def operate(scheduled_s: float) -> None:
            subject, action = next(turns)
            await subject.operate(action, scheduled_s)

        with progress_bar("trial") as progress:
            async with report_elapsed(progress, size.seconds):
                offsets = (at / plan.rate for at in range(keys * len(subjects)))
                await open_loop(fill, offsets, time.monotonic(), time.monotonic)
                began_s = time.monotonic()
                async with asyncio.TaskGroup() as group:
                    probed = [subjects[at] for at in unsure] or subjects
                    group.create_task(_probe(probed, size, age_ms))
                    await _drive(operate, size.workload_rate, size.seconds - size.fill_s)
                took_s = max(time.monotonic() - began_s, size.seconds - size.fill_s)
    size = size._replace(achieved_rate=sum(each.counts["answered"] for each in subjects) / took_s)
    if not all(each.counts["operations"] for each in subjects):
        raise CannotMeasure("the trial was too short to measure; raise --rate or --seconds")
    pairs = zip(subjects, candidates, strict=True)
    choices = [subject.summarize(each.choice, age_ms) for subject, each in pairs]
    return choices, size._replace(scarce=count_scarce(choices, plan.tails))


def place_hot_keys(profile: Profile, real: TableId, scratch: TableId, partitions: int) -> Profile:
    """Rename the first items, so that they have the same owners as in the real table.

    A partition depends on the table's id, and one hot key at a distant owner can move the median.
    """

    def rename(number: int) -> tuple[bytes, bytes]:
        wanted = partition_of(token_of(real, profile.action("read", number).key), partitions)
        keys = (b"hot%d-%d" % (number, attempt) for attempt in count())
        return next(
            k for k in keys if partition_of(token_of(scratch, k), partitions) == wanted
        ), b""

    return profile._replace(names=[*map(rename, range(min(PLACED_KEYS, len(profile.sizes))))])


async def warm_up(db: Database, rate: float) -> None:
    """Write to a scratch table until the nodes have enough delays for the model, or give up."""
    typer.echo(f"The model needs more writes: sending up to {rate:,.0f} a second first.", err=True)
    ring = db.ring()
    n = min(3, ring.holders, *ring.count_holders().values())
    regions = tuple((region.name, n) for region in ring.regions)
    config = replace(TableConfig("warm-up", TableId(1), n, 1, 1, "lww"), regions=regions)
    async with AsyncExitStack() as stack:
        (client, _), numbers = await _open(stack, db, config), cycle(range(1000))

        async def write(_: float) -> None:
            with suppress(DynamoError):
                await client.execute(Action("update", b"%d" % next(numbers), 100), 0)

        for _ in range(WARM_UP_STEPS):
            await _drive(write, rate, WARM_UP_STEP_S, 1)  # a sample is a frame, not a write
            with suppress(ClusterIdle):
                report = await fetch_delays(db)
                build_model(report, read_pages(report), 1)
                return


async def _open(
    stack: AsyncExitStack, db: Database, config: TableConfig
) -> tuple[LoadClient, TableId]:
    table = await stack.enter_async_context(scratch_table(db, TableTemplate(config.name, config)))
    items = await open_items(db, table.name, table.kind)
    return LoadClient(items, LatencyRecorder(0, 0)), db.view().table(table.name).id


async def _probe(subjects: Sequence[_Subject], size: TrialSize, age_ms: float) -> None:
    clock, begin_s, per_s = time.monotonic, time.monotonic(), size.probe_rate / 2
    until_s, turns = begin_s + OVERRUN_MAX * (size.seconds - size.fill_s), cycle(subjects)
    planned = (at / per_s for at in range(size.probes * len(subjects)))
    await open_loop(
        lambda _: next(turns).probe(age_ms),
        takewhile(lambda _: clock() < until_s, planned),
        begin_s,
        clock,
        in_flight_max=IN_FLIGHT_MAX + round(per_s * age_ms / 1000),
    )


async def _drive(
    operate: Operate, rate: float, seconds: float, in_flight_max: int = IN_FLIGHT_MAX
) -> None:
    """Operations that a slow cluster has delayed beyond the end are not sent."""
    clock, begin_s = time.monotonic, time.monotonic()
    offsets = takewhile(lambda _: clock() < begin_s + seconds, arrivals(Random(1), rate, seconds))
    await open_loop(operate, offsets, begin_s, clock, in_flight_max=in_flight_max)
