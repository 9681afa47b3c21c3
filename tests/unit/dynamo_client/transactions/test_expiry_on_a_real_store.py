"""Transactional expiry with the real log, table and due index of an embedded store."""

import time

import pytest
from drivers.doctor_checks import Doctor
from plugins.compiled_build import patches_core

from dynamo.transactions.storage import layout
from dynamo.transactions.storage.port import Segment
from dynamo.transactions.upkeep import dropped_rows, node_upkeep
from dynamo.transactions.upkeep.pacing import FULL_SPEED, Pacer
from dynamo.transactions.upkeep.sweep import _read_pages
from dynamo_client import Field, Index, connect
from dynamo_client.transactions.cluster_store import ClusterStore
from dynamo_node import Embedded, LocalCluster
from dynamo_node.runtime import node
from dynamo_node.runtime.directory import identify_host_boot
from dynamo_node.transactions.kernel_replicas import KernelReplicas
from dynamo_node.transactions.store import NodeStore

pytestmark = pytest.mark.slow


def record_calls(monkeypatch, owner, name, calls):
    original = getattr(owner, name)

    async def record(*arguments):
        calls.append(await original(*arguments))
        return calls[-1]

    monkeypatch.setattr(owner, name, record)


async def test_short_runs_delete_expired_items_and_scan_the_table_once(tmp_path, monkeypatch):
    scanned = []
    record_calls(monkeypatch, KernelReplicas, "read_rows", scanned)
    async with connect(Embedded(tmp_path), timeout_ms=60_000) as db:
        info = await db.transactions.create_table("t", expiry=Field("until", "number"))
        await db.transactions.table(info).batch_put([(f"kept {at}", {}) for at in range(500)])
    for run in range(40):
        async with connect(Embedded(tmp_path), timeout_ms=60_000) as db:
            table = db.transactions.table(info)._show_expired()
            if run < 4:
                await table.batch_put(
                    [("k", {"until": time.time() - 5}, None, f"{run} {at}") for at in range(50)]
                )
            elif not await table.query("k", limit=1).more():
                assert len([each async for each in table.scan()]) == 500
                break
    else:
        pytest.fail("expired items are still stored")
    assert 0 < sum(map(len, scanned)) < 1000


async def test_the_first_item_behind_deleted_ones_takes_few_requests(tmp_path, monkeypatch):
    pages = []
    for store in (ClusterStore, NodeStore):
        record_calls(monkeypatch, store, "_read_span", pages)
    async with connect(Embedded(tmp_path), timeout_ms=60_000) as db:
        tx = db.transactions
        table = tx.table(await tx.create_table("t", indexes=[Index("i", None, "name")]))
        names = [f"{at:03}" for at in range(300)]
        await table.batch_put([("k", {"name": name}, None, name) for name in names])
        for name in names[:-1]:
            if name == "150":  # from here on, the index rows stay, as after a client's crash
                tx._engines.renew_local().engine.indexes.discard = lambda rows: None
            await table.delete("k", sort_key=name)
        await tx.flush()
        for _ in ("in the client", "on the node"):
            for records in (
                table.query("k", limit=1),
                table.scan(limit=1),
                table.query_index("i", "k", limit=1),
                table.scan(index="i", limit=1),
            ):
                pages.clear()
                assert [each.sort_key async for each in records] == [b"299"]
                assert len(pages) < 30
            tx.use_nodes()


async def test_short_runs_remove_the_rows_of_a_dropped_index_a_page_at_a_time(
    tmp_path, monkeypatch
):
    async def remove_one_page(engine, tables, _):
        await dropped_rows.remove_dropped_rows(engine, tables, 0)

    monkeypatch.setattr(node_upkeep, "remove_dropped_rows", remove_one_page)
    monkeypatch.setattr(dropped_rows, "PAGE_ROWS", 15)
    async with connect(Embedded(tmp_path), timeout_ms=60_000) as db:
        tx, indexes = db.transactions, [Index("dropped", "name"), Index("kept", "name")]
        table = tx.table(await tx.create_table("t", indexes=indexes))
        await table.batch_put([(f"{at}", {"name": "same"}) for at in range(30)])
        await tx.drop_index("t", "dropped")
    for _ in range(10):
        async with connect(Embedded(tmp_path), timeout_ms=60_000) as db:
            assert len([each async for each in db.transactions.table("t").scan(index="kept")]) == 30
            store = db.transactions._engines.renew_local().engine.store
            rows = await store.find_table(layout.name_rows("t"))
            pages = _read_pages(
                db.transactions._engines.renew_local().engine,
                rows,
                Segment(),
                Pacer(store, FULL_SPEED),
            )
            if sum([len(page.entries) async for page in pages]) == 30:
                return
    pytest.fail("the dropped index still has rows")


@pytest.mark.skipif(not identify_host_boot(), reason="needs the id of the machine's boot")
@patches_core
async def test_a_clock_that_went_wrong_between_runs_hides_items_and_deletes_none(
    tmp_path, monkeypatch
):
    def read_wrong_clocks(read=node._read_clocks):
        now = read()
        return now._replace(wall_ms=now.wall_ms + 86_400_000)

    async with LocalCluster(1, tmp_path) as cluster, connect(cluster.seeds) as db:
        await db.transactions.create_table("t", expiry=Field("until", "number"))
        await db.transactions.table("t").put("k", {"until": time.time() + 3600})
    with monkeypatch.context() as patch:
        patch.setattr(node, "_read_clocks", read_wrong_clocks)
        async with LocalCluster(1, tmp_path) as cluster, connect(cluster.seeds) as db:
            assert await db.transactions.table("t").get("k") is None
            engine = cluster.node("n1").transactions
            await Doctor(cluster.seeds).until(
                lambda report: engine.upkeep and "stepped ahead" in str(report["findings"])
            )
            await engine.upkeep.catch_up()
    async with LocalCluster(1, tmp_path) as cluster, connect(cluster.seeds) as db:
        assert await db.transactions.table("t").get("k")
