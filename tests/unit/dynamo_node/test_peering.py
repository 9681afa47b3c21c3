"""Who starts meets those who are there at once, and waits for nobody who is not."""

import asyncio
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import structlog

from dynamo.config import ClusterConfig, Shaping, builtin
from dynamo.kernel.node_core import build_initial_topology
from dynamo.membership.reconfiguration.epochs import STATE, stored_state
from dynamo.model.types import NodeId
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.storage.memory.engine import MemoryEngine
from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.peering import _keep_one

PATIENCE_S = 20.0
"""Much less than a node rests between two attempts here, and much more than they take."""


def seldom_dialing() -> ClusterConfig:
    """Whoever was not reached is tried again only after ten minutes."""
    config = builtin(3)
    rest_ms = 600_000
    timing = replace(config.timing, reconnect_delay_ms_min=rest_ms, reconnect_delay_ms_max=rest_ms)
    return replace(config, timing=timing)


async def test_a_node_that_returns_is_found_though_its_peers_had_given_up(tmp_path: Path) -> None:
    """It counts only once a peer has spoken to it (P5), at R=1 too: so that must be soon, also
    beside a node that is dead."""
    async with asyncio.timeout(PATIENCE_S):
        async with LocalCluster(path=tmp_path, config=seldom_dialing()) as cluster:
            async with connect(cluster.seeds) as database:
                await database.table("cart").put("alice", ["apples"])
            await cluster.stop("n3")
            await cluster.stop("n2")
            await cluster.start("n2")
            seed = cluster.seeds.split(",")[1]
            async with connect(seed, reads="server") as database:
                assert (await database.table("cart").get("alice", r=1)).value == ["apples"]


async def test_a_node_whose_peers_are_dead_knows_it_at_once() -> None:
    placed, engine = LocalCluster(config=seldom_dialing()).config, MemoryEngine()
    async with (
        asyncio.timeout(PATIENCE_S),
        running_node(placed, "n2", bootstrap=True, engine=engine) as node,
    ):
        assert not node.has_met_all()
        while not node.has_met_all():
            await asyncio.sleep(0)
        assert node.absent == {"n1", "n3"}


@pytest.mark.parametrize("bootstrap", [False, True])
async def test_a_node_that_may_wait_for_ever_says_what_was_forgotten(bootstrap: bool) -> None:
    placed, engine = LocalCluster(config=seldom_dialing()).config, MemoryEngine()
    with structlog.testing.capture_logs() as logs:
        async with running_node(placed, "n2", bootstrap=bootstrap, engine=engine):
            pass
    structlog.reset_defaults()
    told = [log for log in logs if "--bootstrap" in str(log)]
    assert [log["event"] for log in told] == (
        [] if bootstrap else ["copying what is missing from the others"]
    )


async def test_who_knows_nobody_that_is_left_is_found_and_told_who_the_members_are() -> None:
    """n1 has a new disk, and a cluster.yml from before n4 took the places of n2 and n3."""
    usual = builtin(4)
    timing = replace(usual.timing, reconnect_delay_ms_max=50)
    placed = LocalCluster(config=replace(usual, timing=timing)).config
    old = replace(placed, nodes=placed.nodes[:3])
    members = tuple(Member(name, name, "", 1.0) for name in (NodeId("n1"), NodeId("n4")))
    present = build_initial_topology(plan(members, placed.partitions, 3).ring.at(9), placed)
    engine = MemoryEngine()
    engine.put_meta(STATE, stored_state(None, present, founder=True).encoded())
    async with (
        asyncio.timeout(PATIENCE_S),
        running_node(placed, "n4", bootstrap=False, engine=engine),
        running_node(old, "n1", bootstrap=False, engine=MemoryEngine()) as n1,
    ):
        assert n1.core.topology.members == ("n1", "n2", "n3")
        while n1.core.topology.members != ("n1", "n4"):
            await n1.members_changed.wait()


class TurnedAway:
    """A node, and its links, whose peer takes every call and hangs up at once."""

    def __init__(self, *members: str) -> None:
        self.me, self.dialed = "n1", 0
        self.core = SimpleNamespace(topology=SimpleNamespace(members=members))
        self.knocked, self.absent = asyncio.Event(), set[NodeId]()

    def is_linked(self, peer: NodeId) -> bool:
        return False

    def hello_to(self, peer: NodeId) -> None:
        return None

    async def dial(self, peer: NodeId, hello: None) -> None:
        self.dialed += 1


async def test_who_is_no_member_does_not_dial_in_a_row() -> None:
    """But at once when a member knocks: then it has become one."""
    rest = replace(builtin().timing, reconnect_delay_ms_min=1, reconnect_delay_ms_max=600_000)
    stranger, member = TurnedAway("n2"), TurnedAway("n1", "n2")
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
        tasks = []
        for it in (stranger, member):
            both: Any = (it, it.dial)
            keeping = _keep_one(*both, NodeId("n2"), rest)
            tasks.append(group.create_task(keeping))
        while member.dialed < 5:
            await asyncio.sleep(0)
        assert stranger.dialed == 1
        knocked, stranger.knocked = stranger.knocked, asyncio.Event()
        knocked.set()
        while stranger.dialed < 2:
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize(("member", "gone"), [("n4", "n2"), ("n1", "n4")])
async def test_who_was_away_when_it_left_is_told_so(member: str, gone: str) -> None:
    """Whether it is the one that dials, or the one that knocks."""
    usual = builtin(4)
    timing = replace(usual.timing, reconnect_delay_ms_max=50)
    placed = LocalCluster(config=replace(usual, timing=timing)).config
    members = tuple(Member(NodeId(name), name, "", 1.0) for name in sorted({member, "n3"}))
    present = build_initial_topology(plan(members, placed.partitions, 3).ring.at(9), placed)
    engine = MemoryEngine()
    engine.put_meta(STATE, stored_state(None, present, founder=True).encoded())
    async with (
        asyncio.timeout(PATIENCE_S),
        running_node(placed, member, bootstrap=False, engine=engine),
        running_node(placed, gone, bootstrap=True, engine=MemoryEngine()) as left,
    ):
        assert left.core.topology.members == ("n1", "n2", "n3", "n4")
        while gone in left.core.topology.members:
            await left.members_changed.wait()


@pytest.mark.slow
async def test_links_are_as_slow_as_the_nodes_were_told() -> None:
    config, shaping = builtin(2), Shaping({"n1": 15, "n2": 15}, clients_ms=20)
    config = replace(config, nodes=tuple(replace(node, shaping=shaping) for node in config.nodes))
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as database:
        began = time.monotonic()
        await database.table("cart").put("alice", ["apples"])
        assert time.monotonic() - began >= 0.048, "to the other owner, back, and to the client"
