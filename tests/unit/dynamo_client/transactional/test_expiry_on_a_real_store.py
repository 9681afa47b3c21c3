"""Transactional expiry with the real log, table and due index of an embedded store."""

import time

import pytest

from dynamo_client import Field, Index, connect
from dynamo_client.transactions.cluster_store import ClusterStore
from dynamo_node import Embedded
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
                tx._engine.indexes.discard = lambda rows: None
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
