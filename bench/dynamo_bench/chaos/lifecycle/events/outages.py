"""Crashes that lose no disk."""

import asyncio
import re
from random import Random

from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.chaos.dynamodb.gateways import GatewayServer
from dynamo_bench.chaos.lifecycle.deployment import NAMES, TABLE_CHANGE_TIMEOUT_MS
from dynamo_bench.chaos.lifecycle.diagnosis import follow_remedies, require_errors
from dynamo_bench.chaos.lifecycle.events.doctor import ANY_VERDICT
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import (
    SAFE_N,
    can_lose_a_node,
    excuse_unreplicated_watches,
    set_n_where,
)
from dynamo_bench.chaos.lifecycle.load import TableLoad
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_bench.harness.network.addresses import HOST
from dynamo_bench.harness.nodes import Daemon
from dynamo_client import DynamoError, Item

SLOPPY_TABLE = "sloppy"
SLOPPY_ITEMS = 40
"""Enough for each node to own some."""


async def crash(scenario: Scenario, rng: Random) -> str:
    cluster = scenario.cluster
    await asyncio.gather(*(cluster.nodes[name].kill() for name in cluster.members))
    await cluster.start_nodes(*cluster.members)
    await cluster.wait_for_nodes()
    return "all nodes"


async def lose_quorum(scenario: Scenario, rng: Random) -> str:
    """Kill all nodes but one. It, the gateways and `doctor` must report the outage."""
    cluster = scenario.cluster
    survivor, *others = rng.sample(cluster.members, len(cluster.members))
    processes: list[Daemon | GatewayServer] = [cluster.nodes[survivor], *cluster.gateways]

    async def find_healthy() -> Problem:
        names = [process.name for process in processes if await process.is_healthy()]
        return f"/health of {names[0]} returns 200 without a quorum" if names else None

    await set_n_where(scenario, lambda n: n < SAFE_N, SAFE_N)
    await asyncio.gather(*(cluster.nodes[name].kill() for name in others))
    await eventually(find_healthy, cluster.patience_s)
    await follow_remedies(cluster, await require_errors(cluster, scenario.tables))
    await cluster.wait_for_nodes()
    return f"only {survivor} stayed up"


async def read_partially(scenario: Scenario, rng: Random) -> str:
    """Kill one of a sloppy table's two owners. With the default PR, every item must be read."""
    cluster = scenario.cluster
    admin = cluster.admin
    down = rng.choice(cluster.members)
    await admin.create_table(SLOPPY_TABLE, timeout_ms=TABLE_CHANGE_TIMEOUT_MS, n=2, r=2, w=2)
    keys = [f"key {number}" for number in range(SLOPPY_ITEMS)]
    for key in keys:
        await admin.table(SLOPPY_TABLE, strict=True).update(key, lambda _: True)

    async def find_unread() -> Problem:
        items = await admin.table(SLOPPY_TABLE).batch_get(keys)
        if errors := [item for item in items if isinstance(item, DynamoError)]:
            return f"{len(errors)} items of {SLOPPY_TABLE} cannot be read: {errors[0]}"
        if not all(items):
            raise Violation(f"an item of {SLOPPY_TABLE} has a running owner, but reads as missing")
        is_partial = any(isinstance(item, Item) and item.partial for item in items)
        return None if is_partial else f"no read of {SLOPPY_TABLE} says that it is partial"

    await cluster.nodes[down].kill()
    await eventually(find_unread, cluster.patience_s)
    await cluster.start_nodes(down)
    await cluster.wait_for_nodes()
    await admin.drop_table(SLOPPY_TABLE, timeout_ms=TABLE_CHANGE_TIMEOUT_MS)
    return f"while {down} was down"


async def join_absent_node(scenario: Scenario, rng: Random) -> str:
    """With a member down, replace another by a node that never starts. Every table must serve."""
    cluster = scenario.cluster
    down, replaced = rng.sample(cluster.members, 2)
    await excuse_unreplicated_watches(scenario)
    await set_n_where(scenario, lambda n: n != SAFE_N, SAFE_N)
    await cluster.nodes[down].kill()
    await cluster.operator.member(
        "commit", "replace", replaced, "typo", "--address", f"{HOST}:{reserve_port()}"
    )
    await scenario.for_each_table(TableLoad.verify)
    findings = (await cluster.operator.run("doctor", statuses=ANY_VERDICT))["findings"]
    if wrong := [each["problem"] for each in findings if each["tables"]]:
        raise Violation(f"every table serves, but doctor says: {wrong[0]}")
    new = next((name for name in NAMES if name not in cluster.members), None)
    if new is None:
        await cluster.operator.member("cancel")
    else:
        remedy = " ".join(each["remedy"] for each in findings if each["node"] == "typo")
        if (advised := re.search(r"`dynamo member (.*) NEW --address HOST:PORT`", remedy)) is None:
            raise Violation(f"doctor does not say how to replace the absent node: {remedy!r}")
        cluster.workers.pop(new, None)
        await cluster.start_waiting(new)
        address = cluster.seeds[NAMES.index(new)]
        await cluster.operator.member(*advised[1].split(), new, "--address", address)
        cluster.members.remove(replaced)
    await cluster.start_nodes(down)
    await cluster.wait_for_nodes()
    if new:
        await cluster.destroy(replaced)
    return f"for {replaced}, while {down} was down; {f'{new} joined' if new else 'cancelled'}"


EVENTS = (
    Event("join-absent-node", join_absent_node, can_lose_a_node),
    Event("crash", crash, lambda scenario: True),
    Event("read-partially", read_partially, can_lose_a_node),
    Event("lose-quorum", lose_quorum, can_lose_a_node),
)
