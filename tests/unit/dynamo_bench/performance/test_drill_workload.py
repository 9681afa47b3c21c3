"""The drill's comparisons find planted losses."""

import pytest

from dynamo_bench.harness.retail.dataset import SAMPLE, group_invoices, read_rows
from dynamo_bench.performance.retail.expiry.visits import CARTS, Visit
from dynamo_bench.performance.suites.large.cluster import Dataset
from dynamo_bench.performance.suites.large.drill.workload import TABLE, Documents, Visitors
from dynamo_client import RAW, connect
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


async def test_missing_wrong_and_extra_values_are_counted() -> None:
    documents = Documents(dataset := Dataset(100, 50, True))
    async with LocalCluster(1) as cluster, connect(cluster.seeds, codec=RAW) as db:
        await db.create_table(TABLE, conflict_rule="lww")
        await documents.load(db)
        await documents.change_some(db)
        assert await documents.count_lost(db) == 0
        assert await Documents(dataset).count_lost(db) == 1, "a change gives another value"
        await db.table(TABLE).delete(dataset.key(0))
        for number in (1, 100):
            await db.table(TABLE).put(dataset.key(number), b"wrong")
        assert await documents.count_lost(db) == 3


async def test_a_lost_cart_or_session_is_counted_by_another_client() -> None:
    visits = [Visit(each, "strong", 3600) for each in group_invoices(read_rows(SAMPLE, 100))[:3]]
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        writer, reader = Visitors(db, print).client, Visitors(db, print)
        await writer.create_tables()
        for visit in visits:
            await writer.write(visit)
        await db.table(CARTS).delete(visits[0].invoice.number)
        await db.strong("strong").delete(visits[1].invoice.number)
        await reader.verify(visits)
        assert reader.lost == 2
