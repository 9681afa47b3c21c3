"""The blocking client, from one thread and from several."""

import asyncio
import gc
import os
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from fakes.cluster import leave_puts_unknown, refuse
from fakes.cluster_thread import ClusterThread, cluster_thread

import dynamo_client
from dynamo.errors import Code, Failure
from dynamo.messages.kv import PUT
from dynamo_client import Closed, NoNodeAnswered, OutcomeUnknown, UnknownTable, sync
from dynamo_client.sync import RAW, Database, connect


@pytest.fixture
def cluster() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


@pytest.fixture
def db(cluster: ClusterThread) -> Iterator[Database]:
    with connect(cluster.seeds) as db:
        yield db


def test_put_get_delete(db: Database) -> None:
    cart = db.table("cart")
    context = cart.put("alice", 1)
    cart.put("alice", 2, context)
    assert cart.get("alice").value == 2
    assert cart.get("alice", blocking_repair=True).value == 2
    assert not cart.touch("nobody", ttl="2h")
    cart.update("alice", sum, ttl="30m")
    assert cart.touch("alice", ttl="2h")
    assert cart.get_and_touch("alice", ttl="2h", session=db.session()).value == 2
    cart.delete("alice")
    assert not cart.get("alice").found
    db.table("cart", codec=RAW).put("alice", b"\xff")
    assert db.ring().epoch == 1
    assert len(db.status()["nodes"]) == 3


def test_documents(db: Database) -> None:
    documents = db.table("document")
    documents.counter("post").add()
    documents.set("tags").add("red")
    documents.set("tags").add("blue")
    documents.set("tags").remove("red")
    page = documents.map("page")
    page.counter("visits").add(3)
    page.map("author").register("name").put("Zoë")
    page.flag("public").enable()
    page.maximum("best").put(3)
    page.minimum("worst").put(3)
    page.set("tags").add("news")
    assert documents.counter("post").get() == 1
    assert documents.set("tags").get() == {"blue"}
    page.flag("public").disable()
    page.map("author").register("name").clear()
    page.maximum("best").clear()
    page.set("tags").clear()
    assert page.get() == {"visits": 3, "worst": 3}
    with page.atomic() as change:
        change.remove("worst")
        change.counter("visits").add(-1)
        assert page.get() == {"visits": 3, "worst": 3}
    assert page.get() == {"visits": 2}
    page.remove("visits")
    page.clear()
    assert not documents.get("page").found


def test_threads_share_a_connection(db: Database) -> None:
    def work(first: int) -> None:
        for number in range(first, first + 10):
            db.table("cart").put(str(number), number)

    threads = [threading.Thread(target=work, args=(first,)) for first in range(0, 40, 10)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert [db.table("cart").get(str(number)).value for number in range(40)] == [*range(40)]


def test_update_runs_its_function_in_the_callers_thread(
    db: Database, cluster: ClusterThread
) -> None:
    cart, seen = db.table("cart"), []

    def count(values: list[int]) -> int:
        seen.append(threading.current_thread())
        cart.get("another")  # the loop is free meanwhile
        return sum(values) + 1

    busy = refuse(Failure(Code.QUORUM_NOT_REACHED, "", 2, 0, 1))
    cluster.do(lambda it: [node.rule(PUT, busy, times=1) for node in it.nodes.values()])
    assert cart.update("alice", count).value == 1
    assert cart.update("alice", count).value == 2
    assert len(seen) > 2
    assert set(seen) == {threading.current_thread()}


def test_update_propagates_errors_from_fn(db: Database) -> None:
    def fail(values: list[Any]) -> None:
        raise StopIteration

    with pytest.raises(StopIteration):
        db.table("cart").update("alice", fail)
    assert not db.table("cart").get("alice").found


def test_unknown_outcome_can_be_checked(db: Database, cluster: ClusterThread) -> None:
    cluster.do(leave_puts_unknown)
    with pytest.raises(OutcomeUnknown) as error:
        db.table("cart").put("alice", 1)
    assert db.outcome(error.value.operation_id) == "not applied"


def test_opening_fails_with_the_reason() -> None:
    with pytest.raises(NoNodeAnswered), connect("no-such-host.invalid"):
        pass


@pytest.mark.slow
def test_a_database_opens_on_first_use_and_stays_closed(cluster: ClusterThread) -> None:
    db = connect(cluster.seeds)
    assert not db.table("cart").get("alice").found
    with db:
        cart = db.table("cart")
        with pytest.raises(UnknownTable):
            db.table("nope")
    for use in (lambda: cart.get("alice"), lambda: db.table("cart"), db.status, db.__enter__):
        with pytest.raises(Closed):
            use()


@pytest.mark.slow
def test_use_on_the_loop_thread_raises_closed(db: Database) -> None:
    async def inside() -> None:
        db.table("cart").get("alice")

    with pytest.raises(Closed, match="own loop"):
        db.wait(inside)


def test_an_iterator_is_refused_after_a_fork(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    entries, pid = db.table("cart").scan(), os.getpid()
    with monkeypatch.context() as patch:
        patch.setattr(os, "getpid", lambda: pid + 1)
        with pytest.raises(Closed, match="fork"):
            next(entries)


def test_batch_arguments_are_consumed_in_the_calling_thread(db: Database) -> None:
    """A generator may read from a thread-bound source, such as an SQLite cursor."""
    for table in (db.table("cart"), db.strong("ledger")):
        table.batch_put((key, threading.get_ident()) for key in "a")
        assert table.get("a").value == threading.get_ident()


def test_a_nested_update_does_not_wait_for_the_enclosing_one(db: Database) -> None:
    def add_one(value: int | None) -> int:
        if value is None:
            db.strong("ledger").update("k", lambda _: 10)
        return (value or 0) + 1

    assert db.strong("ledger").update("k", add_one).value == 11


def test_request_racing_with_close_raises_closed(cluster: ClusterThread) -> None:
    """Another thread closes the database just before this one submits a request."""
    db = connect(cluster.seeds)
    db.__enter__()
    cart = db.table("cart")._table

    def late() -> Any:
        closer = threading.Thread(target=db.__exit__, args=(None, None, None))
        closer.start()
        closer.join(10)
        assert not closer.is_alive()
        return cart.get("alice")

    with pytest.raises(Closed):
        db.wait(late)


def test_exports_match_the_asyncio_client() -> None:
    assert set(sync.__all__) == set(dynamo_client.__all__)
    for name in sync.__all__:
        own = ("Changes", "Database", "Entries", "Group", "Session", "StrongTable", "Table")
        transactional = ("Action", "Records", "Transaction", "TransactionalTable", "Transactions")
        if name not in (
            "connect",
            "BatchWriter",
            "Carts",
            "Catalog",
            "Client",
            "Lock",
            "Logins",
            "Security",
            "TableMapping",
            *own,
            *transactional,
        ):
            assert getattr(sync, name) is getattr(dynamo_client, name)


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("create", [connect, sync.Client])
def test_an_abandoned_client_closes_after_its_last_iterator(
    cluster: ClusterThread, create: Any
) -> None:
    before = set(threading.enumerate())
    db = create(cluster.seeds)
    db.table("cart").put("k", 1)
    entries, loop = db.table("cart").scan(), db.check()
    (thread,) = set(threading.enumerate()) - before
    del db
    gc.collect()
    assert [entry.key for entry in entries] == [b"k"]
    del entries
    gc.collect()
    thread.join(20)
    assert loop.is_closed()


def test_an_abandoned_asyncio_client_closes_unless_its_database_was_taken(
    cluster: ClusterThread,
) -> None:
    async def run() -> None:
        db = await dynamo_client.Client(cluster.seeds).database()
        before = asyncio.all_tasks()
        await dynamo_client.Client(cluster.seeds).table("cart").put("k", 1)
        _, pending = await asyncio.wait(asyncio.all_tasks() - before, timeout=20)
        assert not pending
        assert (await db.table("cart").get("k")).value == 1

    asyncio.run(run())


@pytest.mark.slow
def test_threads_queue_for_a_strong_item(db: Database) -> None:
    table, seen = db.strong("ledger"), []

    def increment(value: int | None) -> int:
        seen.append(value or 0)
        return seen[-1] + 1

    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda _: table.update("k", increment), range(96)))
    assert seen == list(range(96)), "no update conflicts with another"
