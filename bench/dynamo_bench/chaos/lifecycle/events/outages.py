"""Crashes that lose no disk."""

import asyncio
import re
from random import Random

from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.chaos.dynamodb.gateways import GatewayServer
from dynamo_bench.chaos.lifecycle.deployment import NAMES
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
    Event("lose-quorum", lose_quorum, can_lose_a_node),
)
