"""A continuous backup across another event, and the restore of tables to a time in it."""

import asyncio
import shutil
from contextlib import AbstractAsyncContextManager
from datetime import UTC, datetime, timedelta
from random import Random
from signal import SIGTERM, Signals

from dynamo_bench.chaos.lifecycle.deployment import NAMES, Deployment
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import (
    SAFE_N,
    can_lose_a_node,
    grow,
    set_n_where,
)
from dynamo_bench.chaos.lifecycle.events.tables import drop
from dynamo_bench.chaos.lifecycle.model import SavedTable
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_bench.harness.archiver import find_latest, run_archiver

STALE_S_MAX = 10.0
SKEW_S = 0.5


async def restore_to_a_time(scenario: Scenario, rng: Random) -> str:
    """Archive while the cluster grows or a node is killed, and restore tables to a time in that."""
    cluster = scenario.cluster
    can_grow = len(cluster.members) < len(NAMES)
    kills = (
        not cluster.regions and can_lose_a_node(scenario) and (not can_grow or rng.random() < 0.5)
    )
    if kills:
        await set_n_where(scenario, lambda n: n < SAFE_N, SAFE_N)
    async with archiving(cluster):
        async with asyncio.TaskGroup() as group:
            recording = group.create_task(record_time(scenario, rng.uniform(0, 3)))
            meanwhile = await _disturb(scenario, rng, kills)
        at, saved = recording.result()
        await wait_for_time(cluster, at)
    names = rng.sample(list(scenario.tables), 3)
    await restore_tables(scenario, names, at, saved)
    return f"{', '.join(names)}; meanwhile {meanwhile}"


def archiving(
    cluster: Deployment, *options: str, last_signal: Signals = SIGTERM
) -> AbstractAsyncContextManager[object]:
    """Run an archiver from its first restore point on."""
    seeds, options = ",".join(cluster.seeds), (*cluster.key_options, *options)
    return run_archiver(
        cluster.admin, seeds, cluster.archive, options, cluster.patience_s, last_signal
    )


async def wait_for_time(cluster: Deployment, at: datetime) -> None:
    async def find_lag() -> Problem:
        latest = await find_latest(cluster.admin, cluster.archive)
        return None if latest and latest >= at else f"the latest restorable time is {latest}"

    await eventually(find_lag, cluster.patience_s)


async def restore_tables(
    scenario: Scenario, names: list[str], at: datetime, saved: dict[str, SavedTable]
) -> None:
    """Drop tables and restore them to a time. Then end the continuous backup, and delete it."""
    cluster, location = scenario.cluster, str(scenario.cluster.archive)
    for name in names:
        table, options = scenario.tables[name], ("--at", at.isoformat(), "--table", name)
        await drop(scenario, name)
        async with table.lock:
            table.model.restore(saved[name])
            report = await cluster.operator.run("restore", location, *cluster.key_options, *options)
        if not 0 <= (at - datetime.fromisoformat(report["as_of"])).total_seconds() <= STALE_S_MAX:
            raise Violation(f"{name} was restored as of {report['as_of']}, not {at}")
    await cluster.operator.run("backup", "stop", location)
    shutil.rmtree(location)


async def record_time(scenario: Scenario, delay_s: float) -> tuple[datetime, dict[str, SavedTable]]:
    """Return a time, and what each table may hold when it is restored to that time."""
    await asyncio.sleep(delay_s)
    saved = {name: table.model.begin_backup() for name, table in scenario.tables.items()}
    at = datetime.now(UTC) + timedelta(seconds=STALE_S_MAX)
    await asyncio.sleep(STALE_S_MAX + SKEW_S)
    for table in scenario.tables.values():
        table.model.end_backup()
    return at, saved


async def _disturb(scenario: Scenario, rng: Random, kills: bool) -> str:
    cluster = scenario.cluster
    if cluster.regions:
        return "nothing happened"
    if not kills:
        return await grow(scenario, rng)
    name = rng.choice(cluster.members)
    await cluster.nodes[name].kill()
    await cluster.start_nodes(name)
    await cluster.wait_for_nodes()
    return f"{name} was killed"


EVENTS = (Event("restore-at", restore_to_a_time),)
