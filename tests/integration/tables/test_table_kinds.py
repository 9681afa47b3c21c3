"""Every table kind takes the same ranges, cursors, timeouts and conditions, in both clients.

The kind `served` is a transactional table of a user with a grant on its name only, whose client
goes through the nodes' transaction service.
"""

import asyncio
import inspect
import pickle
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from timing.generous_timeouts import TIMEOUT_MS, TIMING

from dynamo.config import builtin
from dynamo_client import (
    ConditionFailed,
    Conflict,
    Field,
    Index,
    InvalidRequest,
    PermissionDenied,
    PreconditionFailed,
    Tls,
    TransactionCancelled,
    Unavailable,
    connect,
    sync,
)
from dynamo_node import LocalCluster
from dynamo_node.local.threaded import ThreadedCluster

pytestmark = pytest.mark.slow

PLAIN = {"siblings": "cart", "lww": "session", "crdt": "document"}
TRANSACTIONAL = ["transactional", "served"]
LINEARIZABLE = ["strong", *TRANSACTIONAL]
SORT_KEYS = ["a", "b", "ba", "c", "d"]
RANGES = [
    ({}, "a b ba c d"),
    ({"start": "b", "stop": "c"}, "b ba"),
    ({"ge": "b", "lt": "c"}, "b ba"),
    ({"gt": "b", "le": "c"}, "ba c"),
    ({"start": b"b", "le": b"c", "reverse": True}, "c ba b"),
    ({"gt": "a", "stop": "d", "limit": 2}, "b ba"),
    ({"prefix": "b", "gt": "b"}, "ba"),
    ({"start": "", "stop": None, "ge": "c", "lt": None}, "c d"),
    ({"start": None, "prefix": None, "le": "a"}, "a"),
    ({"stop": ""}, ""),
    ({"gt": "c", "le": "b"}, ""),
]
BAD_TIMEOUTS = [0, -1, float("nan"), float("inf"), "5", True]
CONFIG = replace(builtin(1), partitions=16, timing=TIMING)
WAIT: Any = {"timeout_ms": TIMEOUT_MS}


@pytest.fixture(scope="module")
def logins() -> Iterator[dict[str, Any]]:
    """The arguments of `connect` for root and for alice, on a cluster with filled tables."""
    with ThreadedCluster(config=CONFIG, secure=True) as cluster:
        assert cluster.tls
        options = {**WAIT, "connect_timeout_ms": TIMEOUT_MS}
        with sync.connect(cluster.seeds, tls=cluster.tls, **options) as db:
            by_rank = Index("by-rank", "team", Field("rank", "number"))
            for name in TRANSACTIONAL:
                db.transactions.create_table(name, indexes=[by_rank], change_log=True)
            for rank, sort_key in enumerate(SORT_KEYS):
                value = {"team": "red", "rank": rank, "notes": "x" * 1000}
                db.table("document").counter("k", sort_key=sort_key).add(1)
                tables = [db.table("cart"), db.table("session"), db.strong("ledger")]
                for table in (*tables, *map(db.transactions.table, TRANSACTIONAL)):
                    table.put("k", value, sort_key=sort_key)
            db.security.create_role("alice")
            db.security.grant("alice", "write", "served")
            db.security.create_user("alice", roles=["alice"])
            key = db.security.create_key("alice").reveal()
        yield {
            "seeds": cluster.seeds,
            "root": {**options, "tls": cluster.tls},
            "alice": {**options, "tls": Tls(cluster.tls.ca), "access_key": key},
        }


@pytest.fixture(params=["async", "sync"])
async def db(request: pytest.FixtureRequest, logins: dict[str, Any], kind: str) -> AsyncIterator:
    options = logins["alice" if kind == "served" else "root"]
    async with AsyncExitStack() as stack:
        if request.param == "sync":
            yield stack.enter_context(sync.connect(logins["seeds"], **options))
        else:
            yield await stack.enter_async_context(connect(logins["seeds"], **options))


def open_table(db: Any, kind: str) -> Any:
    if kind in PLAIN:
        return db.table(PLAIN[kind])
    return db.strong("ledger") if kind == "strong" else db.transactions.table(kind)


async def finish(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def read_all(entries: Any) -> list[Any]:
    return [each async for each in entries] if hasattr(entries, "__aiter__") else list(entries)


async def list_sort_keys(entries: Any) -> list[str]:
    return [each.sort_key.decode() for each in await read_all(entries)]


async def read_in_pages(select: Any) -> list[str]:
    found, cursor = [], None
    for _ in range(20):
        page = select(limit=2, after=cursor, **WAIT)
        for entry in await read_all(page):
            found += [entry.sort_key.decode()] if entry.key == b"k" else []
            if isinstance(entry.value, dict):
                entry.value.clear()
        if (cursor := page.cursor) is None:
            return found
        assert type(cursor) is bytes
        assert len(cursor) < 100
    raise AssertionError("the pages do not end")


@pytest.mark.parametrize("kind", [*PLAIN, *LINEARIZABLE])
async def test_ranges_cursors_and_timeouts(db: Any, kind: str) -> None:
    table = open_table(db, kind)
    for arguments, expected in RANGES:
        found = await list_sort_keys(table.query("k", **arguments, **WAIT))
        assert found == expected.split(), arguments
    for arguments in ({"start": "a", "ge": "b"}, {"stop": "a", "lt": "b"}, {"gt": 1}, {"start": 0}):
        with pytest.raises(InvalidRequest):
            table.query("k", **arguments)

    assert await read_in_pages(partial(table.query, "k", gt="a")) == SORT_KEYS[1:]
    assert await read_in_pages(partial(table.query, "k", reverse=True)) == SORT_KEYS[::-1]
    assert await read_in_pages(table.scan) == SORT_KEYS
    assert await list_sort_keys(table.query("k", after=table.query("k").cursor)) == SORT_KEYS
    assert await list_sort_keys(table.query("k", after=b"")) == SORT_KEYS
    await read_all(first := table.query("k", limit=1))
    for key, cursor in [("other", first.cursor), ("k", first.cursor[:-1]), ("k", "a")]:
        with pytest.raises(InvalidRequest):
            table.query(key, after=cursor)

    calls = [partial(table.get, "t"), partial(table.delete, "t")]
    if kind == "crdt":
        calls.insert(0, lambda **timeout: table.counter("t", **timeout).add(1))
    else:
        calls[:0] = [partial(table.put, "t", 1), partial(table.update, "t", lambda _: 2)]
    calls += [lambda **timeout: read_all(table.query("t", **timeout))]
    calls += [lambda **timeout: read_all(table.scan(**timeout))]
    for call in calls:
        for timeout_ms in BAD_TIMEOUTS:
            with pytest.raises(InvalidRequest, match="timeout_ms"):
                await finish(call(timeout_ms=timeout_ms))
        await finish(call(**WAIT))


@pytest.mark.parametrize("kind", LINEARIZABLE)
async def test_conditions_and_conflicts(db: Any, kind: str) -> None:
    table = open_table(db, kind)

    async def expect_refusal(value: Any, method: Any, *arguments: Any, **options: Any) -> None:
        with pytest.raises(PreconditionFailed) as caught:
            await finish(method("c", *arguments, **options, **WAIT))
        assert type(caught.value) is (Conflict if kind == "strong" else ConditionFailed)
        assert caught.value.value == pickle.loads(pickle.dumps(caught.value)).value == value

    await expect_refusal(None, table.put, 1, condition=lambda old: old is not None)
    await expect_refusal(None, table.put, 1, if_absent=True, condition=lambda old: False)
    await finish(table.put("c", 1, if_absent=True))
    await expect_refusal(1, table.put, 2, if_absent=True)
    await expect_refusal(1, table.put, 2, if_absent=True, condition=lambda old: True)
    await finish(table.put("c", 2, condition=lambda old: old == 1))
    await expect_refusal(2, table.compare_and_set, 1, 3)
    await finish(table.compare_and_set("c", 2, 3, **WAIT))
    await expect_refusal(3, table.delete, condition=lambda old: old == 2)
    await finish(table.delete("c", condition=lambda old: old == 3))
    await expect_refusal(None, table.compare_and_set, 3, 4)


@pytest.mark.parametrize("kind", TRANSACTIONAL)
async def test_indexes_take_the_same_ranges_and_cursors(db: Any, kind: str) -> None:
    table = open_table(db, kind)
    query = partial(table.query_index, "by-rank", "red")
    assert await list_sort_keys(query(start=1, stop=3)) == ["b", "ba"]
    assert await list_sort_keys(query(start=0, stop=0)) == []
    assert await read_in_pages(partial(query, gt=0, reverse=True)) == SORT_KEYS[:0:-1]
    assert await read_in_pages(partial(table.scan, index="by-rank")) == SORT_KEYS
    with pytest.raises(InvalidRequest, match="cursor"):
        query(after=table.query("k").cursor)


@pytest.mark.parametrize("kind", LINEARIZABLE)
async def test_one_of_many_concurrent_conditions_holds(logins: dict[str, Any], kind: str) -> None:
    async with connect(logins["seeds"], **logins["alice" if kind == "served" else "root"]) as db:
        table = open_table(db, kind)
        puts = [table.put("race", at, condition=lambda old: old is None) for at in range(5)]
        results = await asyncio.gather(*puts, return_exceptions=True)
        (winner,) = [at for at, each in enumerate(results) if not isinstance(each, Exception)]
        assert [each.value for each in results if isinstance(each, Exception)] == [winner] * 4
        await table.delete("race")


def test_the_sync_client_transacts_through_the_nodes(logins: dict[str, Any]) -> None:
    def refuse(old: Any) -> None:
        raise ConditionFailed(old)

    def move(transaction: sync.Transaction) -> int:
        balance: int = transaction.get(table, "from")
        transaction.put(table, "to", balance)
        transaction.delete(table, "from")
        return balance

    with sync.connect(logins["seeds"], **logins["alice"]) as db:
        tx = db.transactions
        table = tx.table("served")
        assert tx.list_tables() == ["served"]
        deposit = [sync.Action(table, "from", lambda old: (old or 0) + 5)]
        assert tx.write(deposit, token="once", **WAIT)[0].new == 5
        assert tx.write(deposit, token="once") is None
        with pytest.raises(TransactionCancelled):
            tx.write([*deposit, sync.Action(table, "to", refuse)])
        assert tx.transact(move, **WAIT) == 5
        assert tx.read([(table, "from"), (table, "to")], **WAIT) == [None, 5]
        assert table.delete("to").old == 5
        tx.flush()
        log = tx.describe_table("served").log
        pages = [tx.read_log(log, shard, **WAIT) for shard in range(log.shards)]
        changes = [(one.old, one.new) for page in pages for one in page.records if one.key == b"to"]
        assert changes == [(None, 5), (5, None)]
        for call in (partial(tx.transact, move), partial(tx.write, deposit)):
            with pytest.raises(InvalidRequest, match="timeout_ms"):
                call(timeout_ms=0)
        with pytest.raises(PermissionDenied):
            tx.table("transactional").get("k")
        with pytest.raises(PermissionDenied):
            db.strong("tx.served").get("k")


@pytest.mark.parametrize("uses_nodes", [False, True])
async def test_a_timeout_replaces_that_of_the_connection(uses_nodes: bool) -> None:
    config = replace(builtin(3), partitions=16, timing=TIMING)
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as db:
        tx = db.transactions
        table = tx.table(await tx.create_table("transactional"))
        if uses_nodes:
            tx.use_nodes()
        await table.put("k", 1)
        tx.timeout_ms = 3_600_000
        await cluster.stop("n2")
        await cluster.stop("n3")
        calls = [
            table.get("k", timeout_ms=50),
            table.put("k", 2, timeout_ms=50),
            read_all(table.query("k", timeout_ms=50)),
            tx.read([(table, "k"), (table, "l")], timeout_ms=50),
            tx.transact(lambda transaction: transaction.get(table, "k"), timeout_ms=50),
        ]
        async with asyncio.timeout(60):
            results = await asyncio.gather(*calls, return_exceptions=True)
        assert all(isinstance(each, Unavailable) for each in results), results
