"""A sibling table that is opened with a merge function."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import pytest
from fakes.cluster import FakeCluster, fake_cluster
from fakes.cluster_thread import cluster_thread

from dynamo.messages.kv import PUT
from dynamo_client import CannotDecode, Client, Database, InvalidRequest, connect, sync, typed


@dataclass
class Cart:
    lines: list[str]


def unite(carts: list[Cart]) -> Cart:
    assert len(carts) > 1
    return Cart(sorted({line for cart in carts for line in cart.lines}))


async def unite_later(carts: list[Cart]) -> Cart:
    await asyncio.sleep(0)
    return unite(carts)


def add_figs(cart: Cart | None) -> Cart:
    return Cart([*(cart.lines if cart else []), "figs"])


BOTH, TEA = Cart(["apples", "pears"]), Cart(["tea"])
ITEMS = [("a", Cart(["pears"])), ("a", Cart(["apples"])), ("b", TEA)]
"""The sort keys and values of alice: two siblings, then a single value."""


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        for sort_key, cart in ITEMS:
            await db.table("cart", typed(Cart)).put("alice", cart, sort_key=sort_key, w=3)
        yield db


@pytest.mark.parametrize("merge", [unite, unite_later])
@pytest.mark.parametrize("owner", ["connection", "session", "module-level"])
async def test_every_read_sees_one_value_and_writes_nothing(
    cluster: FakeCluster, db: Database, merge: Any, owner: str
) -> None:
    client = Client(cluster.seeds, reads="server")
    opener = {"connection": db, "session": db.session(), "module-level": client}[owner]
    carts, puts = opener.table("cart", typed(Cart), merge=merge), len(cluster.requests(PUT))
    assert (await carts.get("alice", sort_key="a")).value == BOTH
    assert not await carts.get("bob")
    batch = await carts.batch_get([("alice", "a"), ("alice", "b"), "bob"])
    assert [item.values for item in batch] == [[BOTH], [TEA], []]
    assert [entry.value async for entry in carts.query("alice")] == [BOTH, TEA]
    assert [entry.value async for entry in carts.scan(limit=1)] == [BOTH]
    leases = (client if opener is client else db).strong("ledger")
    changes = carts.watch(existing=True)
    assert [(await anext(changes)).value for _ in range(2)] == [BOTH, TEA]
    async with carts.group("mailer", leases, existing=True) as group:
        assert [(await anext(group)).value for _ in range(2)] == [BOTH, TEA]
    assert len(cluster.requests(PUT)) == puts
    assert len((await db.table("cart").get("alice", sort_key="a")).values) == 2
    await client.close()


@pytest.mark.parametrize("merge", [unite, unite_later])
async def test_update_gets_one_value_or_none_and_replaces_the_siblings(
    db: Database, merge: Any
) -> None:
    carts = db.table("cart", typed(Cart), merge=merge)
    for sort_key, before in (("a", BOTH.lines), ("b", TEA.lines), ("missing", [])):
        await carts.update("alice", add_figs, sort_key=sort_key)
        stored = await db.table("cart").get("alice", sort_key=sort_key)
        assert stored.values == [{"lines": [*before, "figs"]}]


async def test_the_context_covers_the_merged_siblings_and_no_later_one(db: Database) -> None:
    carts = db.table("cart", typed(Cart), merge=unite)
    entry = await anext(carts.query("alice"))
    await carts.put("alice", TEA, sort_key="a")
    await carts.delete("alice", entry.context, sort_key="a")
    assert (await carts.get("alice", sort_key="a")).value == TEA


async def test_a_delete_during_a_merging_read_stays_deleted(db: Database) -> None:
    async def delete_meanwhile(siblings: list[Cart]) -> Cart:
        await db.table("cart").delete("alice", sort_key="a")
        return unite(siblings)

    carts = db.table("cart", typed(Cart), merge=delete_meanwhile)
    changes = carts.watch()
    await changes.begin()
    assert (await carts.get("alice", sort_key="a")).value == BOTH
    assert not await carts.get("alice", sort_key="a", r=3)
    while (change := await anext(changes)).sort_key != b"a":
        pass
    assert not change.found


@pytest.mark.parametrize("method", ["scan", "watch"])
async def test_a_cancelled_merge_skips_no_item(db: Database, method: str) -> None:
    began = asyncio.Event()

    async def hang_once(siblings: list[Cart]) -> Cart:
        if not began.is_set():
            began.set()
            await asyncio.Event().wait()
        return unite(siblings)

    carts = db.table("cart", typed(Cart), merge=hang_once)
    items = carts.scan() if method == "scan" else carts.watch(existing=True)
    waiting = asyncio.ensure_future(anext(items))
    await began.wait()
    waiting.cancel()
    await asyncio.wait([waiting])
    assert (await anext(items)).value == BOTH


async def test_a_merge_without_a_return_does_not_erase_the_siblings(db: Database) -> None:
    carts = db.table("cart", typed(Cart), merge=lambda carts: carts[0].lines.extend(carts[1].lines))
    with pytest.raises(InvalidRequest, match="merge returned None"):
        await carts.update("alice", add_figs, sort_key="a")
    with pytest.raises(InvalidRequest, match="merge returned None"):
        await anext(carts.query("alice"))
    assert len((await db.table("cart").get("alice", sort_key="a")).values) == 2
    await db.table("cart").put("alice", None, sort_key="a", w=3)
    cleared = await db.table("cart", merge=lambda _: None).get("alice", sort_key="a")
    assert cleared.values == [None]


@pytest.mark.slow
async def test_a_failed_merge_reaches_the_caller_and_changes_nothing(db: Database) -> None:
    carts = db.table("cart", typed(Cart), merge=lambda _: 1 / 0)
    entries, changes = carts.query("alice"), carts.watch(existing=True)
    for call in (
        lambda: carts.get("alice", sort_key="a"),
        lambda: carts.batch_get([("alice", "a")]),
        lambda: carts.update("alice", add_figs, sort_key="a"),
        lambda: anext(entries),
        lambda: anext(changes),
    ):
        with pytest.raises(ZeroDivisionError):
            await call()
    assert (await anext(entries)).value == (await anext(changes)).value == TEA
    assert len((await db.table("cart").get("alice", sort_key="a")).values) == 2


async def test_an_unreadable_sibling_fails_only_its_item(db: Database) -> None:
    await db.table("cart").put("alice", "no cart", sort_key="a")
    carts = db.table("cart", typed(Cart), merge=unite)
    failed, found = await carts.batch_get([("alice", "a"), ("alice", "b")])
    assert (type(failed), found.value) == (CannotDecode, TEA)
    entries = carts.query("alice")
    with pytest.raises(CannotDecode):
        await anext(entries)
    assert (await anext(entries)).value == TEA


@pytest.mark.parametrize(
    ("table", "merge", "problem"),
    [("session", unite, "`lww`"), ("document", unite, "`crdt`"), ("cart", "union", "function")],
)
async def test_a_merge_that_would_never_run_is_refused(
    db: Database, table: str, merge: Any, problem: str
) -> None:
    with pytest.raises(InvalidRequest, match=problem):
        db.table(table, merge=merge)


def test_the_blocking_client_merges_and_refuses_an_async_function() -> None:
    with cluster_thread() as cluster, sync.connect(cluster.seeds) as db:
        for owner, key in ((db, "alice"), (db.session(), "bob")):
            carts = owner.table("cart", typed(Cart), merge=unite)
            for sort_key, cart in ITEMS:
                carts.put(key, cart, sort_key=sort_key)
            assert carts.get(key, sort_key="a").value == BOTH
            assert carts.batch_get([(key, "a")])[0].value == BOTH
            assert [entry.value for entry in carts.query(key, reverse=True)] == [TEA, BOTH]
            assert next(carts.watch(existing=True)).value == BOTH
            for merge, problem in ((unite_later, "async"), ("union", "function")):
                with pytest.raises(InvalidRequest, match=problem):
                    owner.table("cart", merge=merge)
            with pytest.raises(InvalidRequest, match="async"):
                owner.table("cart", merge=lambda each: unite_later(each)).get(key, sort_key="a")
            assert carts.update(key, add_figs, sort_key="a").value == add_figs(BOTH)
            for sort_key in "ab":
                carts.delete(key, sort_key=sort_key)
