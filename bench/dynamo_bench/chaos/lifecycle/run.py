"""One sequence: start one node and the applications, then run and verify each event."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.lifecycle.deployment import CURRENT_RELEASE, Deployment
from dynamo_bench.chaos.lifecycle.events import ALL_EVENTS, EVENTS, regions
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.soak import configure_cluster, soak
from dynamo_bench.chaos.lifecycle.waiting import Violation
from dynamo_bench.chaos.operator import CommandFailed
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import find_first_error
from dynamo_bench.harness.logs import Log, add_timestamps
from dynamo_bench.harness.releases import build_python_command, extract_release
from dynamo_client import DynamoError

PARTITIONS, REGIONAL_PARTITIONS = 16, 32
"""About four for each possible member."""
REPEAT_WEIGHT = 0.15
"""The chance of an event that has occurred, relative to one that has not."""


class Plan(NamedTuple):
    seed: int
    is_secure: bool
    release: str | None
    """The git revision that the nodes run until the event `upgrade`."""
    events: Sequence[str]
    """If empty, events are drawn until each has occurred."""
    patience_s: float
    soak_s: float | None = None
    """If set, the soak test runs for this long in place of the events."""


class Result(NamedTuple):
    events: list[str]
    """Those that began."""
    counts: Counter[str]
    failure: str | None


async def run_sequence(plan: Plan, directory: Path, log: Log) -> Result:
    """Run until the first failure. Raises CannotMeasure if the release cannot be read."""
    program = CURRENT_RELEASE
    if plan.release is not None:
        checkout = await asyncio.to_thread(extract_release, plan.release, directory)
        program = (*build_python_command(checkout), "-m", "dynamo_node")
    cluster = Deployment(
        directory,
        REGIONAL_PARTITIONS if {"add-region", "lose-zone"} & {*plan.events} else PARTITIONS,
        plan.patience_s,
        gateways=2,
        is_secure=plan.is_secure,
        program=program,
    )
    scenario = Scenario(cluster, plan.seed, is_upgraded=plan.release is None)
    events: Iterable[Event] = choose_events(plan, scenario)
    if plan.soak_s:
        configure_cluster(cluster)
        events = [Event("soak", partial(soak, duration_s=plan.soak_s, log=log))]
    begun: list[str] = []
    failure = None
    log_step = add_timestamps(log)
    try:
        async with AsyncExitStack() as stack:
            await cluster.start(stack)
            await scenario.prepare(stack)
            async with scenario.running():
                await scenario.verify()
                for event in events:
                    begun.append(event.name)
                    log_step(event.name)
                    detail = await event.run(scenario, Random(f"{plan.seed} {len(begun)}"))
                    log_step(f"  {detail}")
                    await scenario.verify()
                # Streams that began anew in the last event have not had to deliver anything yet.
                await scenario.verify()
    except* (Violation, CommandFailed, CannotMeasure, DynamoError) as errors:
        error = find_first_error(errors)
        failure = (
            f"{type(error).__name__}: {error}" if isinstance(error, DynamoError) else str(error)
        )
    counts = sum((table.counts for table in scenario.tables.values()), Counter[str]())
    return Result(begun, counts, failure)


def choose_events(plan: Plan, scenario: Scenario) -> Iterator[Event]:
    """Yield each event once the previous one has run. Raises CannotMeasure."""
    available = [each for each in EVENTS.values() if plan.is_secure or not each.needs_security]
    for name in plan.events:
        event = ALL_EVENTS[name]
        is_available = event in available or name not in EVENTS
        if name in EVENTS and name not in regions.ALSO_WITH_REGIONS and scenario.cluster.regions:
            is_available = False
        if not is_available or not event.is_possible(scenario):
            raise CannotMeasure(f"{name} is not possible at this point; change --events")
        yield event
    rng = Random(plan.seed)
    pending = set() if plan.events else {event.name for event in available}
    if plan.release is None:
        pending.discard("upgrade")
    while pending:
        possible = [event for event in available if event.is_possible(scenario)]
        weights = [1 if event.name in pending else REPEAT_WEIGHT for event in possible]
        (event,) = rng.choices(possible, weights)
        pending.discard(event.name)
        yield event
