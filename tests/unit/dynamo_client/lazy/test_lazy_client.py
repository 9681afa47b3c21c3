"""Clients that connect on first use, and state that a client's tables share."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from fakes.cluster import fake_cluster
from fakes.cluster_thread import cluster_thread

from dynamo.errors import DeadlineExceeded
from dynamo.messages.kv import CLUSTER_REQUEST
from dynamo.messages.strong import STRONG_PUT
from dynamo.operations.key_locks import HELD_LOCKS
from dynamo_client import Client, NoNodeAnswered, StrongTable, Table, UnknownTable, sync
from dynamo_client.lazy.tables import LazyStrongTable, LazyTable


@pytest.mark.parametrize(("lazy", "eager"), [(LazyTable, Table), (LazyStrongTable, StrongTable)])
def test_lazy_tables_have_every_method(lazy: type, eager: type) -> None:
    assert {name for name in dir(eager) if not name.startswith("_")} <= set(dir(lazy))


def test_sync_client_retries_a_failed_connection() -> None:
    with cluster_thread(1) as cluster:
        cluster.do(lambda nodes: nodes.stop())
        client = sync.Client(cluster.seeds)
        visits, missing = client.table("document").counter("visits"), client.table("missing")
        with pytest.raises(NoNodeAnswered):
            visits.add()
        cluster.do(lambda nodes: nodes.start())
        with ThreadPoolExecutor(4) as pool:
            assert len(set(pool.map(lambda _: client.check(), range(4)))) == 1
        visits.add(2)
        client.close()
        assert visits.get() == 2
        with pytest.raises(UnknownTable):
            missing.get("key")
        client.close()


async def test_first_requests_share_a_connection_even_if_one_is_cancelled() -> None:
    async with fake_cluster(1) as cluster:
        client = Client(cluster.seeds)
        cart = client.table("cart")
        await cluster.stop()
        with pytest.raises(NoNodeAnswered):
            await cart.get("key")
        await cluster.start()
        first, *others = [asyncio.create_task(cart.put(key, key)) for key in "abc"]
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.gather(*others)
        assert len(cluster.requests(CLUSTER_REQUEST)) == 1
        with pytest.raises(UnknownTable):
            await client.table("missing").get("key")
        await client.close()


async def test_iterators_groups_and_documents() -> None:
    async with fake_cluster(1) as cluster, Client(cluster.seeds) as client:
        cart = client.table("cart")
        changes = cart.watch()
        await changes.begin()
        assert cart.watch(changes.cursor).cursor == changes.cursor
        async with cart.group("mailer", client.strong("ledger")) as consumer:
            await cart.put("key", 1, sort_key="a")
            assert (await anext(consumer)).value == (await anext(changes)).value == 1
        await cart.put("key", 2, sort_key="b")
        page = cart.query("key", limit=1)
        assert [entry.value async for entry in page] == [1]
        assert [entry.value async for entry in cart.query("key", after=page.cursor)] == [2]
        document = client.table("document").map("page")
        async with document.atomic() as change:
            await change.set("tags").add("new")
        assert await document.get() == {"tags": {"new"}}


async def test_updates_through_separate_table_objects_do_not_conflict() -> None:
    async with fake_cluster(1) as cluster, Client(cluster.seeds) as client:
        db = await client.database()
        updates = [db.strong("ledger").update("hot", lambda n: (n or 0) + 1) for _ in range(20)]
        assert [item.value for item in await asyncio.gather(*updates)] == list(range(1, 21))
        assert len(cluster.requests(STRONG_PUT)) == 20


async def test_queued_update_without_time_to_finish_is_not_sent() -> None:
    async def fail_after_a_slow_write(_: object) -> None:
        HELD_LOCKS.get()[0].record_write(b"\x01", 1, took_ms=60_000)
        await asyncio.sleep(0)
        raise KeyError

    async with fake_cluster(1) as cluster, Client(cluster.seeds) as client:
        updates = [client.strong("ledger").update("k", fn) for fn in (fail_after_a_slow_write, str)]
        errors = await asyncio.gather(*updates, return_exceptions=True)
        assert [type(error) for error in errors] == [KeyError, DeadlineExceeded]
        assert not cluster.requests(STRONG_PUT)
