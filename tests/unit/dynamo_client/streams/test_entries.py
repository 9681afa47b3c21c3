"""Queries and scans of an application: order, limits, cursors, and what is refused."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from fakes.cluster import FakeCluster, fake_cluster, hang_up, refuse
from fakes.cluster_thread import cluster_thread

from dynamo.errors import Code, Failure
from dynamo.messages.query import QUERY
from dynamo.model.pr import PR_AS_R
from dynamo.replica.range_reader import RANGE_ITEMS_MAX
from dynamo_client import (
    RAW,
    CannotDecode,
    Database,
    InvalidQuorum,
    InvalidRequest,
    KeyTooLarge,
    QuorumNotReached,
    Table,
    connect,
    sync,
)

DAYS = [f"2024-{month:02}-{day:02}" for month in (1, 2, 3) for day in (1, 15)]


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


@pytest.fixture
async def orders(db: Database) -> Table:
    """Alice's orders by day, and one of Bob's."""
    table = db.table("cart")
    for day in reversed(DAYS):
        await table.put("alice", {"of": day}, sort_key=day)
    await table.put("bob", 1, sort_key=DAYS[0])
    return table


async def days(entries: AsyncIterator[Any]) -> list[str]:
    return [entry.sort_key.decode() async for entry in entries]


async def test_a_query_is_in_the_order_of_sort_keys(orders: Table) -> None:
    found = [entry async for entry in orders.query("alice")]
    assert [(entry.key, entry.sort_key.decode()) for entry in found] == [
        (b"alice", day) for day in DAYS
    ]
    assert [entry.value for entry in found] == [{"of": day} for day in DAYS]
    assert await days(orders.query("alice", reverse=True)) == DAYS[::-1]
    assert await days(orders.query("alice", start=DAYS[1], stop=DAYS[4])) == DAYS[1:4]
    assert await days(orders.query("alice", prefix="2024-02")) == DAYS[2:4]
    assert await days(orders.query("nobody")) == []


async def test_an_entrys_context_replaces_it(orders: Table) -> None:
    async for entry in orders.query("alice", stop=DAYS[3]):
        await orders.delete(entry.key, entry.context, sort_key=entry.sort_key)
    assert await days(orders.query("alice")) == DAYS[3:]


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_cursor_goes_on_where_a_query_was_left(orders: Table, reverse: bool) -> None:
    seen: list[str] = []
    cursor: bytes | None = None
    while True:
        page = orders.query("alice", limit=4, after=cursor, reverse=reverse)
        seen += await days(page)
        cursor = page.cursor
        if cursor is None:
            break
        assert len(seen) % 4 == 0
    assert seen == (DAYS[::-1] if reverse else DAYS)
    left_early = orders.query("alice", reverse=reverse)
    assert (await anext(left_early)).sort_key.decode() == seen[0]
    assert await days(orders.query("alice", after=left_early.cursor, reverse=reverse)) == seen[1:]


@pytest.mark.slow
async def test_a_scan_has_all_items_of_its_table(orders: Table, db: Database) -> None:
    await db.table("session").put("carol", 1)
    written = {(b"alice", day) for day in DAYS} | {(b"bob", DAYS[0])}
    scan = orders.scan(limit=3)
    found = [(entry.key, entry.sort_key.decode()) async for entry in scan]
    assert len(found) == 3
    rest = orders.scan(after=scan.cursor)
    found += [(entry.key, entry.sort_key.decode()) async for entry in rest]
    assert len(found) == len(written)
    assert set(found) == written
    assert rest.cursor is None


@pytest.mark.slow
async def test_pages_are_asked_for_when_they_are_needed(db: Database, cluster: FakeCluster) -> None:
    table = db.table("cart")
    for number in range(RANGE_ITEMS_MAX + 1):
        await table.put("alice", number, sort_key=f"{number:04}")
    entries = table.query("alice")
    await anext(entries)
    assert sum(len(node.requests(QUERY)) for node in cluster.nodes.values()) == 1
    assert [entry.value async for entry in entries] == list(range(1, RANGE_ITEMS_MAX + 1))
    assert sum(len(node.requests(QUERY)) for node in cluster.nodes.values()) == 2


async def test_a_lost_node_costs_a_page_nothing(orders: Table, cluster: FakeCluster) -> None:
    for node in list(cluster.nodes.values())[:2]:
        node.rule(QUERY, hang_up, times=1)
    assert await days(orders.query("alice")) == DAYS


async def test_after_an_error_it_goes_on(orders: Table, cluster: FakeCluster) -> None:
    failure = Failure(Code.QUORUM_NOT_REACHED, needed=2, got=1, asked=3)
    entries = orders.query("alice")
    for node in cluster.nodes.values():
        node.rule(QUERY, refuse(failure))
    with pytest.raises(QuorumNotReached):
        await anext(entries)
    for node in cluster.nodes.values():
        node.clear()
    assert await days(entries) == DAYS


async def test_what_another_codec_wrote_is_told_and_passed_by(orders: Table, db: Database) -> None:
    await db.table("cart", codec=RAW).put("alice", b"\xc1", sort_key="2024-01-02")
    entries = orders.query("alice")
    assert (await anext(entries)).sort_key.decode() == DAYS[0]
    with pytest.raises(CannotDecode):
        await anext(entries)
    assert await days(entries) == DAYS[1:]


async def test_a_session_asks_for_what_shows_its_writes(db: Database, cluster: FakeCluster) -> None:
    table = db.session().table("cart")
    await table.put("alice", 1, sort_key="a")
    assert await days(table.query("alice", r=1)) == ["a"]
    (asked,) = [each for node in cluster.nodes.values() for each in node.requests(QUERY)]
    assert asked[-2:] == (2, PR_AS_R), "N-W+1 of 3"


@pytest.mark.parametrize(
    ("wanted", "error"),
    [
        ({"limit": 0}, InvalidRequest),
        ({"limit": True}, InvalidRequest),
        ({"after": b"nonsense"}, InvalidRequest),
        ({"after": "text"}, InvalidRequest),
        ({"reverse": 1}, InvalidRequest),
        ({"start": 5}, InvalidRequest),
        ({"start": "a" * 1025}, KeyTooLarge),
    ],
)
async def test_what_cannot_be_is_refused_at_once(
    db: Database, wanted: dict[str, Any], error: type[Exception]
) -> None:
    with pytest.raises(error):
        db.table("cart").query("alice", **wanted)


async def test_no_key_is_no_scan(db: Database) -> None:
    with pytest.raises(InvalidRequest):
        db.table("cart").query(None)  # type: ignore[arg-type]
    with pytest.raises(InvalidQuorum):
        await anext(db.table("cart").query("alice", r=4))


def test_without_asyncio() -> None:
    with cluster_thread() as cluster, sync.connect(cluster.seeds) as db:
        table = db.table("cart")
        for day in DAYS:
            table.put("alice", day, sort_key=day)
        assert [entry.value for entry in table.query("alice", start=DAYS[2])] == DAYS[2:]
        some = table.query("alice", reverse=True)
        assert next(some).value == DAYS[-1]
        assert [each.value for each in table.query("alice", reverse=True, after=some.cursor)] == (
            DAYS[-2::-1]
        )
        assert sorted(entry.value for entry in table.scan()) == DAYS
