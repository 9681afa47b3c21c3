"""What may mislead about a continuous backup: a clone, a damaged chain and a dead archiver."""

import shutil
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from random import Random
from signal import SIGKILL
from typing import Any

from dynamo_bench.chaos.lifecycle.deployment import Deployment
from dynamo_bench.chaos.lifecycle.events.backups import flip_bit
from dynamo_bench.chaos.lifecycle.events.doctor import ANY_VERDICT
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.point_in_time import (
    archiving,
    record_time,
    restore_tables,
    wait_for_time,
)
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.tables.native import LwwClient
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually

MAX_AGE = "25s"
"""More than a working archiver trails by."""
CLONED = LwwClient.name


async def archive_a_clone(scenario: Scenario, rng: Random) -> str:
    """A clone with the same id, and perhaps name, archives other values to the same location."""
    cluster, name = scenario.cluster, rng.choice((None, "staging"))

    async def find_no_backup() -> Problem:
        ids = {each["id"] for each in (await _run(cluster, "backup", "list"))["backups"]}
        return None if ids - {original["id"]} else "the clone has taken no backup"

    async with archiving(cluster), AsyncExitStack() as stack:
        (original,) = (await _run(cluster, "backup", "list"))["backups"]
        clone = await cluster.start_clone(stack, name)
        await _run(clone, "restore", "--at", "latest", is_keyed=True)
        table = clone.admin.table(CLONED)
        for key in [entry.key async for entry in table.scan()]:
            await table.put(key, "written in the clone")
        await stack.enter_async_context(archiving(clone, "--keep", "1"))
        await eventually(find_no_backup, cluster.patience_s)
        at, saved = await record_time(scenario, 0)
        for each in (cluster, clone):
            await wait_for_time(each, at)
        listed = (await _run(cluster, "backup", "list"))["backups"]
    labels = {each["id"]: each["cluster_label"] for each in listed}
    if original["id"] not in labels or len({*labels.values()}) != 2:
        raise Violation(f"the clone was taken for the original: {labels}")
    await restore_tables(scenario, [CLONED], at, saved)
    shutil.rmtree(clone.directory)
    return f"called {name}" if name else "with the same name"


async def damage_the_base(scenario: Scenario, rng: Random) -> str:
    """The archiver's backup builds on a full one that goes bad. It must start a new chain."""
    cluster = scenario.cluster
    base = (await _run(cluster, "backup", "create", is_keyed=True))["id"]

    async def find_no_chain() -> Problem:
        listed = await _run(cluster, "backup", "list", statuses=(1,))
        return None if listed["periods"] else f"nothing is restorable: {listed['problems']}"

    async with archiving(cluster):
        flip_bit(next(cluster.archive.glob(f"{base}/records.*")))
        await _run(cluster, "backup", "verify", "--trial", is_keyed=True, statuses=(1,))
        await eventually(find_no_chain, cluster.patience_s)
        at, saved = await record_time(scenario, 0)
        await wait_for_time(cluster, at)
        await _run(cluster, "backup", "verify", "--trial", is_keyed=True)
    names = rng.sample(list(scenario.tables), 2)
    await restore_tables(scenario, names, at, saved)
    return f"then restored {' and '.join(names)}"


async def restart_the_archiver(scenario: Scenario, rng: Random) -> str:
    """`--max-age` must notice a killed archiver, and its successor must lose no write."""
    cluster = scenario.cluster

    async def find_verdict(is_alive: bool) -> Problem:
        listed = await _run(cluster, "backup", "list", "--max-age", MAX_AGE, statuses=(0, 1))
        is_right = bool(listed["problems"]) != is_alive
        return None if is_right else f"--max-age is wrong about the archiver: {listed['latest']}"

    async def find_no_trial() -> Problem:
        nodes = (await cluster.admin.status())["nodes"].values()
        return None if any(node.get("trials") for node in nodes) else "no trial was reported"

    async with archiving(cluster, last_signal=SIGKILL):
        await eventually(lambda: find_verdict(True), cluster.patience_s)
    await eventually(lambda: find_verdict(False), cluster.patience_s)
    async with archiving(cluster, "--trial-every", "1h"):
        await wait_for_time(cluster, datetime.now(UTC))
        at, saved = await record_time(scenario, 0)
        await wait_for_time(cluster, at)
        await eventually(lambda: find_verdict(True), cluster.patience_s)
        await eventually(find_no_trial, cluster.patience_s)
        report = await cluster.operator.run("doctor", statuses=ANY_VERDICT)
        if findings := [each for each in report["findings"] if each["check"] == "backups"]:
            raise Violation(f"doctor reports a working archive: {findings[0]['problem']}")
    names = rng.sample(list(scenario.tables), 2)
    await restore_tables(scenario, names, at, saved)
    return f"then restored {' and '.join(names)}"


async def _run(
    cluster: Deployment, *words: str, is_keyed: bool = False, statuses: tuple[int, ...] = (0,)
) -> dict[str, Any]:
    keys = cluster.key_options if is_keyed else ()
    return await cluster.operator.run(*words, str(cluster.archive), *keys, statuses=statuses)


EVENTS = (
    Event("clone", archive_a_clone),
    Event("damage-base", damage_the_base),
    Event("restart-archiver", restart_the_archiver),
)
