"""A starting node connects to live peers promptly and does not wait for dead ones."""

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
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, load_epoch_state
from dynamo.model.types import NodeId
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.storage.memory.engine import MemoryEngine
from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.peering import _dial_forever

TIMEOUT_S = 20.0
"""Far below the reconnect backoff of these tests."""


def long_backoff_config() -> ClusterConfig:
    config = builtin(3)
    rest_ms = 600_000
    timing = replace(config.timing, reconnect_delay_ms_min=rest_ms, reconnect_delay_ms_max=rest_ms)
    return replace(config, timing=timing)


@pytest.mark.slow
async def test_restarted_node_interrupts_its_peers_backoff(tmp_path: Path) -> None:
    """It serves reads, even at R=1, only after contact with a peer."""
    async with asyncio.timeout(TIMEOUT_S):
        async with LocalCluster(path=tmp_path, config=long_backoff_config()) as cluster:
            async with connect(cluster.seeds) as database:
                await database.table("cart").put("alice", ["apples"])
            await cluster.stop("n3")
            await cluster.stop("n2")
            await cluster.start("n2")
            seed = cluster.seeds.split(",")[1]
            async with connect(seed, reads="server") as database:
                assert (await database.table("cart").get("alice", r=1)).value == ["apples"]


async def test_dead_peers_are_marked_unreachable() -> None:
    placed, engine = LocalCluster(config=long_backoff_config()).config, MemoryEngine()
    async with (
        asyncio.timeout(TIMEOUT_S),
        running_node(placed, "n2", bootstrap=True, engine=engine) as node,
    ):
        assert not node.has_tried_all_peers()
        while not node.has_tried_all_peers():
            await asyncio.sleep(0)
        assert node.unreachable == {"n1", "n3"}


@pytest.mark.parametrize("bootstrap", [False, True])
async def test_empty_node_hints_at_bootstrap(bootstrap: bool) -> None:
    placed, engine = LocalCluster(config=long_backoff_config()).config, MemoryEngine()
    with structlog.testing.capture_logs() as logs:
        async with running_node(placed, "n2", bootstrap=bootstrap, engine=engine):
            pass
    structlog.reset_defaults()
    hints = [log for log in logs if "--bootstrap" in str(log)]
    assert [log["event"] for log in hints] == (
        [] if bootstrap else ["rebuilding missing partitions from peers"]
    )


@pytest.mark.slow
async def test_node_with_outdated_config_learns_the_ring() -> None:
    """n1 has a new disk, and a cluster.yml from before n4 took the places of n2 and n3."""
    usual = builtin(4)
    timing = replace(usual.timing, reconnect_delay_ms_max=50)
    placed = LocalCluster(config=replace(usual, timing=timing)).config
    old = replace(placed, nodes=placed.nodes[:3])
    members = tuple(Member(name, name, "", 1.0) for name in (NodeId("n1"), NodeId("n4")))
    present = build_initial_topology(plan(members, placed.partitions, 3).ring.at(9), placed)
    engine = MemoryEngine()
    engine.put_meta(EPOCH_STATE, load_epoch_state(None, present, founder=True).encoded())
    async with (
        asyncio.timeout(TIMEOUT_S),
        running_node(placed, "n4", bootstrap=False, engine=engine),
        running_node(old, "n1", bootstrap=False, engine=MemoryEngine()) as n1,
    ):
        assert n1.core.topology.members == ("n1", "n2", "n3")
        while n1.core.topology.members != ("n1", "n4"):
            await n1.members_changed.wait()


class RejectedNode:
    """A node whose peer accepts each connection and closes it immediately."""

    def __init__(self, *members: str) -> None:
        self.me, self.dialed = "n1", 0
        self.core = SimpleNamespace(topology=SimpleNamespace(members=members))
        self.probe_received, self.unreachable = asyncio.Event(), set[NodeId]()
        self.record_unreachable = lambda peer, reason: self.unreachable.add(peer)

    def is_linked(self, peer: NodeId) -> bool:
        return False

    def hello_to(self, peer: NodeId) -> None:
        return None

    async def dial(self, peer: NodeId, hello: None) -> None:
        self.dialed += 1


async def test_non_member_backs_off_until_probed() -> None:
    rest = replace(builtin().timing, reconnect_delay_ms_min=1, reconnect_delay_ms_max=600_000)
    non_member, member = RejectedNode("n2"), RejectedNode("n1", "n2")
    async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
        tasks = []
        for it in (non_member, member):
            both: Any = (it, it.dial)
            keeping = _dial_forever(*both, NodeId("n2"), rest)
            tasks.append(group.create_task(keeping))
        while member.dialed < 5:
            await asyncio.sleep(0)
        assert non_member.dialed == 1
        probe_received, non_member.probe_received = non_member.probe_received, asyncio.Event()
        probe_received.set()
        while non_member.dialed < 2:
            await asyncio.sleep(0)
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize(("member", "gone"), [("n4", "n2"), ("n1", "n4")])
async def test_node_removed_while_down_learns_of_it(member: str, gone: str) -> None:
    """Covers both the dialing and the probing side."""
    usual = builtin(4)
    timing = replace(usual.timing, reconnect_delay_ms_max=50)
    placed = LocalCluster(config=replace(usual, timing=timing)).config
    members = tuple(Member(NodeId(name), name, "", 1.0) for name in sorted({member, "n3"}))
    present = build_initial_topology(plan(members, placed.partitions, 3).ring.at(9), placed)
    engine = MemoryEngine()
    engine.put_meta(EPOCH_STATE, load_epoch_state(None, present, founder=True).encoded())
    async with (
        asyncio.timeout(TIMEOUT_S),
        running_node(placed, member, bootstrap=False, engine=engine),
        running_node(placed, gone, bootstrap=True, engine=MemoryEngine()) as left,
    ):
        assert left.core.topology.members == ("n1", "n2", "n3", "n4")
        while gone in left.core.topology.members:
            await left.members_changed.wait()


@pytest.mark.slow
async def test_shaping_delays_links() -> None:
    config, shaping = builtin(2), Shaping({"n1": 15, "n2": 15}, clients_ms=20)
    config = replace(config, nodes=tuple(replace(node, shaping=shaping) for node in config.nodes))
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as database:
        began = time.monotonic()
        await database.table("cart").put("alice", ["apples"])
        assert time.monotonic() - began >= 0.048, "to the other owner, back, and to the client"
