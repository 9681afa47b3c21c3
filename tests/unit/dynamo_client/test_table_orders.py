"""Orders about tables are seen through, and a client keeps up with what others have ordered."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from fake_cluster import FakeCluster, Rule, fake_cluster, hang_up, reply, silent

from dynamo.errors import InvalidRequest, Unavailable, UnknownTable
from dynamo.messages.kv import CLUSTER_REQUEST
from dynamo.messages.membership import ADMIN_REQUEST, ADMIN_RESPONSE, NEW_EPOCH
from dynamo_client import Database, connect

WON = reply(ADMIN_RESPONSE, "won", 1, "epoch 1 is decided")


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster(3) as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


def answer_orders(cluster: FakeCluster, first: Rule, then: Rule) -> None:
    """Every node treats its first order in one way and all others in another."""
    for node in cluster.nodes.values():
        node.rule(ADMIN_REQUEST, first, times=1)
        node.rule(ADMIN_REQUEST, then)


@pytest.mark.parametrize(
    "first",
    [
        hang_up,
        reply(ADMIN_RESPONSE, "lost", 1, "another"),
        reply(ADMIN_RESPONSE, "busy", 1, "busy"),
    ],
)
async def test_an_order_is_given_again_until_it_is_carried_out(
    db: Database, cluster: FakeCluster, first: Rule
) -> None:
    answer_orders(cluster, first, WON)
    await db.create_table("orders", n=3)
    asked = cluster.requests(ADMIN_REQUEST)
    assert len(asked) > 1
    assert all(message[2:4] == ("create table", 0) for message in asked)


async def test_an_order_whose_answer_was_lost_may_have_been_carried_out(
    db: Database, cluster: FakeCluster
) -> None:
    refusal = reply(ADMIN_RESPONSE, "refused", 1, "table cart already exists")
    answer_orders(cluster, hang_up, refusal)
    await db.create_table("cart", n=3, conflict_rule="siblings")
    for node in cluster.nodes.values():
        node.clear()
        node.rule(ADMIN_REQUEST, refusal)
    with pytest.raises(InvalidRequest, match="already"):
        await db.create_table("cart", n=3)


async def test_a_drop_names_the_table_that_was_meant_each_time(
    db: Database, cluster: FakeCluster
) -> None:
    """Its name may be another's by the time when it is asked again."""
    id = (await db.tables())["cart"]["id"]
    answer_orders(cluster, hang_up, WON)
    await db.drop_table("cart")
    asked = cluster.requests(ADMIN_REQUEST)
    assert len(asked) > 1
    assert all(message[2:] == ("drop table", 0, ("cart", id)) for message in asked)


async def test_an_order_that_nobody_decides_may_yet_be_carried_out(
    db: Database, cluster: FakeCluster
) -> None:
    answer_orders(cluster, reply(ADMIN_RESPONSE, "open", 1, "not decided in time"), WON)
    with pytest.raises(Unavailable, match="not decided in time") as told:
        await db.drop_table("cart")
    assert told.value.outcome == "unknown"


async def test_a_table_that_was_dropped_is_unknown_to_who_has_it_at_hand(db: Database) -> None:
    cart = db.table("cart")
    await cart.put("alice", 1)
    router = db._router
    assert router is not None, "the database is open"
    left = {id: table for id, table in router.view.tables.items() if table.name != "cart"}
    router._follow(router.view._replace(tables=left))
    with pytest.raises(UnknownTable, match="was dropped"):
        await cart.get("alice")


async def test_who_scans_or_follows_a_table_when_it_is_dropped_is_told_so(db: Database) -> None:
    cart, ledger = db.table("cart"), db.strong("ledger")
    await ledger.put("alice", 1)
    changes = cart.watch()
    await changes.begin()
    await cart.put("alice", 1)
    router = db._router
    assert router is not None, "the database is open"
    router._follow(router.view._replace(tables={}))
    with pytest.raises(UnknownTable, match="was dropped"):
        await anext(changes)
    with pytest.raises(UnknownTable, match="was dropped"):
        await anext(ledger.scan())


async def test_a_node_that_tells_of_another_epoch_is_asked_about_it(
    db: Database, cluster: FakeCluster
) -> None:
    before = len(cluster.requests(CLUSTER_REQUEST))
    node = next(iter(cluster.nodes.values()))
    for link in node._links.values():
        link.send((NEW_EPOCH, 0, 2))
    async with asyncio.timeout(5):
        while len(cluster.requests(CLUSTER_REQUEST)) == before:
            await asyncio.sleep(0)


async def test_an_order_that_is_put_off_to_the_end_is_not_applied_and_says_why(
    db: Database, cluster: FakeCluster
) -> None:
    """A last attempt without any time made its outcome unknown."""
    answer_orders(cluster, reply(ADMIN_RESPONSE, "busy", 1, "a change is under way"), silent)
    with pytest.raises(Unavailable, match="under way") as told:
        await db.create_table("orders", timeout_ms=100)
    assert told.value.outcome == "not applied"
