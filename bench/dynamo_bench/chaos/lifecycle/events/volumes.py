"""Every volume is restored from its own snapshot, as the operations guide describes it."""

import asyncio
import re
from contextlib import suppress
from random import Random

from dynamo_bench.chaos.lifecycle.diagnosis import fetch_errors
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_client import Database, InvalidRequest

APART_S = (0.0, 2.5)
"""The time between two snapshots. The nodes notice only the second."""
LOCKS, LATER = "locks", "later"
"""Tables of this event: one from before the snapshots, and one from after them."""


async def restore_volumes(scenario: Scenario, rng: Random) -> str:
    """A lock's next fencing token must exceed those that were issued after the snapshots."""
    cluster, apart_s = scenario.cluster, rng.choice(APART_S)
    admin, nodes = cluster.admin, [cluster.nodes[name] for name in cluster.members]
    await admin.create_table(LOCKS, conflict_rule="strong")
    images = []
    async with scenario.paused():  # The models cannot describe a torn transaction.
        await cluster.wait_for_nodes()
        for node in nodes:
            await _take_token(admin)
            await asyncio.sleep(apart_s)
            images.append(await node.take_image("volume"))
        saved = {name: table.model.begin_backup() for name, table in scenario.tables.items()}
        for table in scenario.tables.values():
            table.model.end_backup()
    await admin.create_table(LATER)
    await scenario.verify()
    lost_token = await _take_token(admin)

    async with scenario.paused(with_consumers=True):  # as step 3 of the guide demands
        scenario.excuse(scenario.tables)
        scenario.excuse(["dynamodb"], InvalidRequest)  # A gateway may remember a building index.
        await asyncio.gather(*(node.kill() for node in nodes))
        for node, image in zip(nodes, images, strict=True):
            node.wipe()
            await asyncio.to_thread(image.rename, node.directory)
        for name, table in scenario.tables.items():
            table.model.restore(saved[name])
        await eventually(lambda: _start_and_consent(scenario), cluster.patience_s)
        await cluster.operator.run("mark-restored")
        await cluster.wait_for_nodes()
    if (token := await _take_token(admin)) <= lost_token:
        raise Violation(f"the fencing token {token} follows {lost_token}")
    await admin.drop_table(LOCKS)
    return f"the snapshots were {apart_s:g} s apart"


async def _take_token(db: Database) -> int:
    async with db.strong(LOCKS).lock("lock") as lock:
        return lock.token


async def _start_and_consent(scenario: Scenario) -> Problem:
    """Restart the nodes that exit, as a supervisor does, and run the command that doctor names."""
    cluster = scenario.cluster
    nodes = [cluster.nodes[name] for name in cluster.members]

    async def start(name: str) -> None:
        with suppress(CannotMeasure):
            await cluster.nodes[name].start()

    if stopped := [node.name for node in nodes if not node.is_up]:
        await asyncio.gather(*map(start, stopped))
        return f"{', '.join(stopped)} had stopped"
    errors = await fetch_errors(cluster.operator)
    if found := re.search(r"reverted to snapshots.*?member force ([^`]+)`", str(errors)):
        await cluster.operator.run("member", "force", *found[1].split(), "--yes", statuses=(0, 1))
    is_well = errors == [] and all([await node.is_healthy() for node in nodes])
    return None if is_well else f"the nodes do not serve yet; doctor reports {errors}"


EVENTS = (Event("restore-volumes", restore_volumes, lambda scenario: scenario.is_upgraded),)
