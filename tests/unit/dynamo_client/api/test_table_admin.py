"""Retries of table commands, and tables that other clients change."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from fakes.cluster import FakeCluster, Rule, fake_cluster, hang_up, reply, silent

from dynamo.errors import InvalidRequest, Unavailable, UnknownTable
from dynamo.messages.kv import CLUSTER_REQUEST
from dynamo.messages.membership import ADMIN_REQUEST, ADMIN_RESPONSE, NEW_EPOCH
from dynamo_client import Database, connect
from dynamo_client._cluster.router import REFRESH_S

WON = reply(ADMIN_RESPONSE, "won", 1, "epoch 1 is decided")


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster(3) as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


def set_admin_rules(cluster: FakeCluster, first: Rule, then: Rule) -> None:
    """Make each node handle its first command with one rule and later ones with another."""
    for node in cluster.nodes.values():
        node.rule(ADMIN_REQUEST, first, times=1)
        node.rule(ADMIN_REQUEST, then)


@pytest.mark.parametrize(
    "first",
    [
        hang_up,
        reply(ADMIN_RESPONSE, "lost", 1, "another"),
        reply(ADMIN_RESPONSE, "busy", 1, "busy"),
        reply(ADMIN_RESPONSE, "open", 1, "not decided in time"),
    ],
)
async def test_command_is_retried_until_applied(
    db: Database, cluster: FakeCluster, first: Rule
) -> None:
    set_admin_rules(cluster, first, WON)
    await db.create_table("orders", n=3)
    asked = cluster.requests(ADMIN_REQUEST)
    assert len(asked) > 1
    assert all(message[2:4] == ("create table", 1) for message in asked)


async def test_command_with_a_lost_response_may_have_applied(
    db: Database, cluster: FakeCluster
) -> None:
    refusal = reply(ADMIN_RESPONSE, "refused", 1, "table cart already exists")
    set_admin_rules(cluster, hang_up, refusal)
    await db.create_table("cart", n=3, conflict_rule="siblings")
    for node in cluster.nodes.values():
        node.clear()
        node.rule(ADMIN_REQUEST, refusal)
    with pytest.raises(InvalidRequest, match="already"):
        await db.create_table("cart", n=3)


@pytest.mark.slow
async def test_drop_retries_send_the_same_table_id(db: Database, cluster: FakeCluster) -> None:
    """By the time of a retry, the name may belong to a new table."""
    id = (await db.tables())["cart"]["id"]
    set_admin_rules(cluster, hang_up, WON)
    await db.drop_table("cart")
    asked = cluster.requests(ADMIN_REQUEST)
    assert len(asked) > 1
    assert all(message[2:] == ("drop table", 1, ("cart", id)) for message in asked)


@pytest.mark.slow
async def test_undecided_command_has_an_unknown_outcome(db: Database, cluster: FakeCluster) -> None:
    set_admin_rules(cluster, reply(ADMIN_RESPONSE, "open", 1, "not decided in time"), silent)
    with pytest.raises(Unavailable, match="not decided in time") as raised:
        await db.drop_table("cart", timeout_ms=150)
    assert raised.value.outcome == "unknown"


async def test_dropped_table_raises_unknown_table(db: Database) -> None:
    cart = db.table("cart")
    await cart.put("alice", 1)
    router = db._router
    assert router is not None, "the database is open"
    left = {id: table for id, table in router.view.tables.items() if table.name != "cart"}
    router._install_view(router.view._replace(tables=left))
    with pytest.raises(UnknownTable, match="was dropped"):
        await cart.get("alice")


async def test_scan_and_watch_fail_when_the_table_is_dropped(db: Database) -> None:
    cart, ledger = db.table("cart"), db.strong("ledger")
    await ledger.put("alice", 1)
    changes = cart.watch()
    await changes.begin()
    await cart.put("alice", 1)
    router = db._router
    assert router is not None, "the database is open"
    router._install_view(router.view._replace(tables={}))
    with pytest.raises(UnknownTable, match="was dropped"):
        await anext(changes)
    with pytest.raises(UnknownTable, match="was dropped"):
        await anext(ledger.scan())


async def test_announced_epoch_triggers_a_refresh(db: Database, cluster: FakeCluster) -> None:
    before = len(cluster.requests(CLUSTER_REQUEST))
    node = next(iter(cluster.nodes.values()))
    for link in node._links.values():
        link.send((NEW_EPOCH, 0, 2))
    async with asyncio.timeout(REFRESH_S / 2):  # before the periodic refresh
        while len(cluster.requests(CLUSTER_REQUEST)) == before:
            await asyncio.sleep(0)


async def test_command_deferred_until_the_deadline_is_not_applied(
    db: Database, cluster: FakeCluster
) -> None:
    """A last attempt with no time left would make the outcome unknown."""
    set_admin_rules(cluster, reply(ADMIN_RESPONSE, "busy", 1, "a change is under way"), silent)
    with pytest.raises(Unavailable, match="under way") as raised:
        await db.create_table("orders", timeout_ms=100)
    assert raised.value.outcome == "not applied"
