"""`ping` succeeds exactly while every key of the tables can be read and written."""

import asyncio
from typing import Any

import pytest
from drivers.table_operations import enter, settle

from dynamo.config import builtin
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo_client import Client, QuorumNotReached, Unavailable, UnknownTable, connect, sync
from dynamo_client._requests.ping import require_quorums
from dynamo_node import LocalCluster, ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]


@pytest.mark.parametrize("client", [connect, Client, sync.connect, sync.Client])
async def test_it_raises_once_every_node_is_down(client: Any) -> None:
    with ThreadedCluster(1) as cluster:
        async with enter(client(cluster.seeds, timeout_ms=20_000)) as db:
            await settle(db.transactions.create_table("seats"))
            assert await settle(db.ping()) is await settle(db.ping("seats", "ledger")) is True
            with pytest.raises(UnknownTable):
                await settle(db.ping("nothing"))
            cluster.stop("n1")
            with pytest.raises(Unavailable, match="no node is serving"):
                await settle(db.ping(timeout_ms=200))


async def test_it_needs_the_quorums_of_every_key() -> None:
    async with LocalCluster(5) as cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        await db.create_table("likes", conflict_rule="lww", r=1, w=2)
        await cluster.stop("n5")
        assert await db.ping()
        await cluster.stop("n4")
        assert await db.ping("likes")
        with pytest.raises(QuorumNotReached, match="ledger") as failed:
            await db.ping("likes", "ledger", timeout_ms=3000)
        assert [node for node, _ in failed.value.failure.causes] == ["n4", "n5"]


@pytest.mark.parametrize(
    ("states", "peer", "problem"),
    [
        (("serving", "serving", "silent"), "up", None),
        (("serving", "full", "rebuilding"), "up", "n2: full, n3: rebuilding"),
        (("serving", "serving", "serving"), "down", "cut off"),
    ],
)
async def test_which_members_count(states: tuple[str, ...], peer: str, problem: str | None) -> None:
    config = builtin(3)
    rings = Rings(plan([Member(node.name, node.name, "", 1) for node in config.nodes], 16, 3).ring)

    async def fetch(node: str, _left_ms: float) -> dict[str, Any]:
        if (state := states[int(node[1]) - 1]) == "silent":
            await asyncio.Event().wait()
        return {"state": state, "peers": {each: peer for each in rings.members if each != node}}

    if problem is None:
        await require_quorums(rings, config.tables, fetch, 1000)
    else:
        with pytest.raises(QuorumNotReached, match=problem):
            await require_quorums(rings, config.tables, fetch, 1000)
