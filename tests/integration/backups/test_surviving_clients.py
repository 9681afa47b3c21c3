"""Clients that keep running while their cluster loses every disk and is restored."""

import asyncio
import pickle
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import pytest
from fakes.memory_registers import read_whole_log
from processes.cluster_process import until

from dynamo.config import builtin
from dynamo.errors import InvalidContext
from dynamo.toolkit.process.ports import reserve_port
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo_client import (
    Conflict,
    CursorTooOld,
    Database,
    Index,
    InvalidRequest,
    Unavailable,
    UnknownTable,
    backups,
    connect,
)
from dynamo_client.backups.restoring import record_loader, table_shares
from dynamo_node import LocalCluster
from dynamo_protos.shop.events_pb2 import Event, PublishRequest
from dynamo_protos.shop.events_pb2_grpc import EventsServiceStub
from dynamo_shop.runtime.hosting.serve import ServeOptions, run_services
from dynamo_shop.services.registry import SERVICES

pytestmark = [pytest.mark.slow, pytest.mark.integration]


class Interrupted(Exception):
    pass


@asynccontextmanager
async def start(nodes: int = 1) -> AsyncIterator[tuple[LocalCluster, Database]]:
    async with (
        asyncio.timeout(90),
        LocalCluster(config=replace(builtin(nodes), partitions=16)) as cluster,
        connect(cluster.seeds) as db,
    ):
        yield cluster, db


async def lose_every_disk(cluster: LocalCluster) -> None:
    await cluster.__aexit__(None, None, None)
    await cluster.__aenter__()


async def restore(cluster: LocalCluster, snapshot: Path, **options: Any) -> None:
    async with connect(cluster.seeds) as operator:
        assert not (await backups.restore(operator, snapshot, **options)).differing


async def catch_up(cluster: LocalCluster, db: Database) -> None:
    """Wait until a client has noticed, by itself, what the nodes have."""
    topology = cluster.node("n1").core.topology
    current = topology.epoch, {table.id for table in topology.schema.tables}
    await until(lambda: (db.ring().epoch, {*db.view().tables}) == current, "the client caught up")


async def retry[T](request: Callable[[], Awaitable[T]]) -> T:
    while True:
        with suppress(Unavailable):
            return await request()
        await asyncio.sleep(0)


@contextmanager
def interrupt_after(owner: object, name: str) -> Iterator[None]:
    step = getattr(owner, name)

    async def stop(*arguments: Any, **options: Any) -> None:
        await step(*arguments, **options)
        raise Interrupted

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, stop)
        with pytest.raises(Interrupted):
            yield


async def test_open_tables_follow_and_what_they_remember_is_refused(tmp_path: Path) -> None:
    async with start(3) as (cluster, db):
        for name in ("scratch", "orders", "users"):
            await db.create_table(name)
        await db.drop_table("scratch")
        orders, users, ledger = db.table("orders"), db.table("users"), db.strong("ledger")
        session = db.session().table("orders")
        await orders.put("1", "an order")
        await users.put("1", "a user")
        await ledger.put("lock", "saved")
        await backups.snapshot(db, tmp_path / "all")
        await db.create_table("later")
        for number in range(6):  # more epochs than the restore takes
            await db.alter_table("later", siblings_max=number + 2)
        later, changes = db.table("later"), orders.watch()
        await changes.begin()
        context = await session.put("1", "lost", (await orders.get("1")).context)
        versions = [await ledger.put(key, "lost") for key in ("lock", "new")]
        await orders.put("1", "lost too", sort_key="b")
        entries = orders.query("1", limit=1)
        await anext(entries)

        await lose_every_disk(cluster)
        await catch_up(cluster, db)
        with pytest.raises(Unavailable):
            await orders.get("1")
        with pytest.raises(CursorTooOld):
            await anext(db.table("cart").watch(changes.cursor))
        await restore(cluster, tmp_path / "all")
        await catch_up(cluster, db)

        assert (await retry(lambda: orders.get("1"))).values == ["an order"]
        assert (await session.get("1")).values == ["an order"]
        await orders.batch_put([("2", "another order")])
        assert sorted([each.value async for each in orders.scan()]) == ["an order", "another order"]
        assert [each.value for each in await users.batch_get(["1"])] == ["a user"]
        with pytest.raises(UnknownTable):
            await later.put("1", "nowhere")
        with pytest.raises(InvalidContext):
            await orders.put("1", "changed", context)
        with pytest.raises(CursorTooOld):
            await anext(changes)
        with pytest.raises(InvalidRequest):
            await anext(orders.query("1", after=entries.cursor))
        for key, lost in zip(("lock", "new"), versions, strict=True):
            assert await ledger.put(key, "another client's") > lost
            with pytest.raises(Conflict):
                await ledger.put(key, "stale", if_version=lost)


async def test_a_change_log_refuses_old_positions_and_a_maintainer_goes_on(tmp_path: Path) -> None:
    async with start() as (cluster, db):
        tx = db.transactions
        info = await tx.create_table("cases", indexes=[Index("state", "state")], change_log=True)
        cases, (log,) = tx.table(info), info.logs
        maintainer = asyncio.create_task(tx.maintain(interval_ms=20))
        await cases.put("a", {"state": "open", "n": 0})
        await tx.flush()
        await backups.snapshot(db, tmp_path / "all")
        for number in range(1, 9):
            await cases.put(f"lost{number}", {"state": "open"})
        await tx.flush()
        positions = [await tx.log_position(log, shard) for shard in range(log.shards)]

        await lose_every_disk(cluster)
        with interrupt_after(record_loader.RecordLoader, "_send"):
            await restore(cluster, tmp_path / "all")
        await catch_up(cluster, db)
        assert await tx.list_tables() == ["cases"]
        await restore(cluster, tmp_path / "all")
        await catch_up(cluster, db)

        keys = [f"new{number}" for number in range(20)]
        for key in keys:
            await retry(lambda key=key: cases.put(key, {"state": "open"}))
        await tx.flush()
        for shard, position in enumerate(positions):
            with pytest.raises(CursorTooOld):
                await tx.read_log(log, shard, after=position)
        expected = sorted(key.encode() for key in ("a", *keys))
        assert sorted(record.key for record in await read_whole_log(tx, log)) == expected
        assert sorted([each.key async for each in cases.query_index("state", "open")]) == expected
        await TableLifecycle(tx._engines.renew_local().engine).alter(
            "cases", lambda spec: spec._replace(indexes=(Index("n", "n"),))
        )
        while (await tx.describe_table("cases")).building:  # only the maintainer backfills it
            await asyncio.sleep(0)
        maintainer.cancel()
        await asyncio.wait([maintainer])


async def test_a_scan_is_not_resumed_in_another_order(tmp_path: Path) -> None:
    async with start() as (cluster, db):
        cases = db.transactions.table(await db.transactions.create_table("cases"))
        for number in range(12):
            await cases.put("same", number, sort_key=f"{number:02}")
        scanned, queried = await anext(cases.scan()), await anext(cases.query("same"))
        await backups.snapshot(db, tmp_path / "all")
        await lose_every_disk(cluster)
        await restore(cluster, tmp_path / "all")
        await catch_up(cluster, db)

        first = await retry(lambda: anext(cases.scan()))
        assert first == scanned == (b"same", b"00", 0)
        for after in scanned, pickle.loads(pickle.dumps(scanned)):
            with pytest.raises(InvalidRequest, match="start the scan again"):
                await anext(cases.scan(after=after))
        for rest in cases.scan(after=first), cases.query("same", after=queried):
            assert [each.value async for each in rest] == [*range(1, 12)]


async def test_writes_to_the_empty_cluster_are_discarded_only_on_request(tmp_path: Path) -> None:
    async with start() as (cluster, db):
        tx, cart = db.transactions, db.table("cart")
        await cart.put("saved", 1)
        await tx.table(await tx.create_table("cases")).put("saved", 1)
        await backups.snapshot(db, tmp_path / "all")
        with pytest.raises(InvalidRequest, match="the snapshot was taken of"):
            await restore(cluster, tmp_path / "all", discard_existing=True)

        await lose_every_disk(cluster)
        await catch_up(cluster, db)
        changes = cart.watch()
        await changes.begin()
        await cart.put("early", 2)
        for name in ("cases", "other"):
            await tx.table(await tx.create_table(name)).put("early", 2)
        epoch = db.ring().epoch
        with pytest.raises(InvalidRequest, match="--discard-existing"):
            await restore(cluster, tmp_path / "all")
        assert cluster.node("n1").core.epoch == epoch
        await restore(cluster, tmp_path / "all", discard_existing=True)
        await catch_up(cluster, db)

        assert [each.key async for each in cart.scan()] == [b"saved"]
        assert [each.key async for each in tx.table("cases").scan()] == [b"saved"]
        assert (await tx.list_tables(), "tx.other" in await db.tables()) == (["cases"], False)
        with pytest.raises(CursorTooOld):
            await anext(cart.watch(changes.cursor))
        with pytest.raises(InvalidRequest, match="already fully restored"):
            await restore(cluster, tmp_path / "all", discard_existing=True)


async def test_one_table_is_closed_until_its_restore_is_finished_or_aborted(tmp_path: Path) -> None:
    async with start() as (_, db):
        tx, snapshot = db.transactions, tmp_path / "all"
        await db.table("cart").put("k", "saved")
        await tx.table(await tx.create_table("cases")).put("k", "saved")
        await backups.snapshot(db, snapshot)
        with interrupt_after(table_shares, "copy_values"):
            await backups.restore_table(db, snapshot, "cart", as_table="copy")
        with interrupt_after(table_shares, "write_items"):
            await backups.restore_table(db, snapshot, "cases", as_table="cases2")

        tx.timeout_ms = 200
        with pytest.raises(Unavailable, match="being restored"):
            await db.table("copy").get("k", timeout_ms=500)
        with pytest.raises(Unavailable, match="being restored"):
            await tx.table("cases2").put("k", "early")
        tx.timeout_ms = 30_000
        assert await tx.table("cases").get("k") == "saved"
        partial = await backups.snapshot(db, tmp_path / "partial")
        assert [t["name"] for t in partial.tables if t.get("restoring")] == ["copy", "tx.cases2"]

        assert (await backups.restore_table(db, snapshot, "cart", as_table="copy")).created
        assert (await db.table("copy").get("k")).values == ["saved"]
        assert [await backups.abort_restore(db, "cases2") for _ in range(2)] == [True, False]
        assert await tx.list_tables() == ["cases"]


async def test_a_restored_transactional_table_keeps_a_raised_n(tmp_path: Path) -> None:
    async with start(4) as (cluster, db):
        tx = db.transactions
        await tx.table(await tx.create_table("cases", indexes=[Index("s", "s")])).put(
            "k", {"s": "x"}
        )
        await db.alter_table("cases", n=4)
        await until(lambda: not cluster.node("n1").core.topology.schema.before, "N is 4")
        await backups.snapshot(db, tmp_path / "all")
        await backups.restore_table(db, tmp_path / "all", "cases", as_table="copy")
        tables = await db.tables()
        assert [tables[name]["n"] for name in ("tx.copy", "tx-index.copy")] == [4, 4]
        assert [each.key async for each in tx.table("copy").query_index("s", "x")] == [b"k"]


async def test_the_shop_forgets_the_lost_part_of_its_event_log(tmp_path: Path) -> None:
    async with start() as (cluster, db):
        port = reserve_port()
        options = ServeOptions([SERVICES["events"]], cluster.seeds, "127.0.0.1", port)
        shop = asyncio.create_task(run_services(options))

        async def publish(id: str) -> None:
            request = PublishRequest(topic="orders", events=[Event(event_id=id, kind="order.new")])
            while not shop.done():
                async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
                    with suppress(grpc.aio.AioRpcError):
                        await EventsServiceStub(channel).Publish(request, timeout=5)
                        return
                await asyncio.sleep(0)
            await shop

        await publish("saved")
        await backups.snapshot(db, tmp_path / "all")
        for id in ("lost", "repeated"):
            await publish(id)
        await lose_every_disk(cluster)
        await restore(cluster, tmp_path / "all")
        await catch_up(cluster, db)
        while len(batches := await list_batches(db)) < 2:  # the old service takes it for a repeat
            await publish("repeated")
        assert batches == [1, 2]
        shop.cancel()
        await asyncio.wait([shop])


async def list_batches(db: Database) -> list[int]:
    return [int(each.sort_key) async for each in db.strong("shop_event").query("orders")]


async def test_a_table_is_not_missing_before_the_restore_has_created_it() -> None:
    async with start() as (_, db):
        assert (await db.change_members("begin restore", "token", "sha", 1)).verdict == "won"
        with pytest.raises(Unavailable, match="being restored"):
            await db.transactions.describe_table("orders")


async def test_a_restoring_node_is_not_ready(tmp_path: Path) -> None:
    async with start() as (cluster, db):
        await db.table("cart").put("k", "saved")
        await backups.snapshot(db, tmp_path / "all")
        await lose_every_disk(cluster)
        with interrupt_after(record_loader.RecordLoader, "_send"):
            await restore(cluster, tmp_path / "all")
        assert not cluster.node("n1").is_serving()
        await restore(cluster, tmp_path / "all")
        assert cluster.node("n1").is_serving()
