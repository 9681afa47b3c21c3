"""A client works through whichever nodes it can reach, and replaces dead connections."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from fakes.forwarder import Forwarder, Policy
from processes.cluster_process import until

from dynamo.config import PRESETS, builtin
from dynamo_client import Database, backups, connect
from dynamo_node import LocalCluster
from dynamo_node.network.descriptors import ConnectionBudget
from dynamo_node.runtime import assembly

pytestmark = pytest.mark.slow

TIMEOUT_MS = 15_000
KEYS = [f"k{number}" for number in range(12)]


@asynccontextmanager
async def firewalled(
    nodes: int, policy: Policy
) -> AsyncIterator[tuple[LocalCluster, list[Forwarder]]]:
    """A cluster that advertises the ports of firewalls in front of its nodes."""
    cluster = LocalCluster(config=replace(builtin(nodes), partitions=32, timing=PRESETS["lan"]))
    async with AsyncExitStack() as stack:
        firewalls, placed = [], []
        for node in cluster.config.nodes:
            firewall = await stack.enter_async_context(Forwarder(node.port, policy))
            firewalls.append(firewall)
            placed.append(replace(node, port=firewall.port, listen_port=node.port))
        cluster.config = replace(cluster.config, nodes=tuple(placed))
        yield await stack.enter_async_context(cluster), firewalls


def connect_to(*seeds: str) -> Database:
    """Dials outlast operations, so an operation that waits for a dropped dial fails."""
    return connect(*seeds, timeout_ms=TIMEOUT_MS, connect_timeout_ms=10 * TIMEOUT_MS)


async def states(db: Database) -> list[str]:
    return [node["state"] for node in (await db.status())["nodes"].values()]


async def check_items(db: Database) -> None:
    cart, ledger, session = db.table("cart"), db.strong("ledger"), db.session().table("session")
    watches = [cart.watch(), ledger.watch()]
    for watch in watches:
        await watch.begin()
    for key in KEYS:
        for table in (cart, ledger, session):
            await table.put(key, key)
            assert (await table.get(key)).value == key
            assert [entry.value async for entry in table.query(key)] == [key]
        assert await session.touch(key, ttl="1h")
    for watch in watches:
        seen = set()
        while len(seen) < len(KEYS):
            seen.add((await anext(watch)).value)
        assert seen == set(KEYS)
    for table in (cart, ledger, session):
        await table.batch_put([(f"batch {key}", key) for key in KEYS])
        items = await table.batch_get([f"batch {key}" for key in KEYS])
        assert [item.value for item in items] == KEYS
        assert sorted([entry.value async for entry in table.scan()]) == sorted(2 * KEYS)


@pytest.mark.rotating
@pytest.mark.parametrize("policy", ["refuse", "drop"])
async def test_everything_works_through_one_port_forward(policy: Policy, tmp_path: Path) -> None:
    async with (
        asyncio.timeout(120),
        firewalled(5, policy) as (_, firewalls),
        connect_to(f"127.0.0.1:{firewalls[0].target}") as db,
    ):
        await check_items(db)
        assert await states(db) == ["serving"] * 5
        assert all("in_sync" in node for node in (await db.repair()).values())
        await db.transactions.create_table("held")  # its snapshot needs one relay for two rounds
        await backups.snapshot(db, tmp_path / "snapshot")
        await db.create_table("extra")
        assert "extra" in await db.tables()
    async with (
        firewalled(3, policy) as (_, firewalls),
        connect_to(f"127.0.0.1:{firewalls[0].target}") as db,
    ):
        await backups.restore(db, tmp_path / "snapshot")
        assert [item.value for item in await db.table("cart").batch_get(KEYS)] == KEYS


async def test_a_port_forward_is_redialed_and_may_lead_to_another_node() -> None:
    async with (
        firewalled(3, "drop") as (cluster, firewalls),
        Forwarder(firewalls[0].target) as forward,
        connect_to(forward.seed) as db,
    ):
        await db.table("cart").put("alice", 1)
        forward.target = firewalls[1].target
        await cluster.stop("n1")
        await until(lambda: count_clients(cluster, "n2") == 1, "the client reaches n2")
        await until(db._require_router().links.has_link, "the handshake ends")
        assert (await db.table("cart").get("alice")).value == 1


async def test_relays_are_bounded_and_end_with_either_side(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(assembly, "budget_of", lambda _: ConnectionBudget(100, relays=2))
    async with firewalled(3, "refuse") as (cluster, firewalls):
        firewalls[0].policy = "pass"
        async with connect_to(cluster.seeds) as first, connect_to(cluster.seeds) as second:
            assert await states(first) == ["serving"] * 3
            assert await states(second) == ["serving", "unreachable", "unreachable"]
            await cluster.stop("n3")
            assert await states(first) == ["serving", "serving", "unreachable"]
        await until(lambda: count_clients(cluster, "n2") == 0, "the relay is closed")


async def test_a_read_goes_around_connections_that_just_died() -> None:
    async with firewalled(3, "pass") as (cluster, firewalls), connect_to(cluster.seeds) as db:
        await db.table("cart").put("alice", 1, w=3)
        links = db._require_router().links
        await until(lambda: all(peer.link for peer in links.peers.values()), "all are linked")
        links._set._timer.cancel()  # without keepalives, only the read can notice the silence
        for firewall in firewalls[1:]:
            firewall.forget("outside")
        assert (await db.table("cart").get("alice")).value == 1


async def test_connections_that_a_nat_forgets_are_replaced() -> None:
    async with firewalled(3, "pass") as (cluster, firewalls), connect_to(cluster.seeds) as db:
        cart = db.table("cart")
        await cart.put("alice", 1)
        for firewall in firewalls:
            firewall.forget("outside")
        item, _ = await asyncio.gather(cart.get("alice"), cart.put("bob", 2))
        assert item.value == 1

        links = cluster.node("n1").links()
        dead = links["n2"]
        firewalls[1].forget("inside")
        await until(lambda: links.get("n2") not in (None, dead), "n1 and n2 link again")
        assert (await cart.get("bob", r=3)).values == [2]


def count_clients(cluster: LocalCluster, name: str) -> int:
    return sum(link.is_client for link in cluster.node(name).links().values())


async def test_transactional_tables_work_through_one_port_forward() -> None:
    async with (
        firewalled(3, "refuse") as (cluster, _),
        connect_to(f"127.0.0.1:{cluster.config.nodes[0].listen_port}") as db,
    ):
        assert await db.transactions.list_tables() == []
        table = db.transactions.table(await db.transactions.create_table("far"))
        await table.put("k", 1)
        assert await table.get("k") == 1
