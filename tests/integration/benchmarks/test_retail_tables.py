"""The retail load is resumable and matches its file."""

from pathlib import Path

import pytest

from dynamo_bench.harness.retail.accounts import OrderTotals, parse_orders
from dynamo_bench.harness.retail.dataset import SAMPLE, read_rows
from dynamo_bench.performance.retail import tables as tables_module
from dynamo_bench.performance.retail.tables import RetailTables
from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.config.loader import load

CONFIG = Path(__file__).parents[3] / "docs/internals/retail.yml"


@pytest.mark.long
@pytest.mark.slow
async def test_resumed_and_repeated_loads_match_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables_module, "LINES", 700)
    some, more = (list(read_rows(SAMPLE, lines)) for lines in (1500, 3000))
    totals = OrderTotals(parse_orders(more))
    async with LocalCluster(config=load(CONFIG)) as cluster, connect(cluster.seeds) as db:
        tables = RetailTables(db)
        await tables.load(parse_orders(some))  # interrupted in the middle of an invoice
        await tables.fill_carts(OrderTotals(parse_orders(some)))
        assert list(totals.differences(await tables.read_totals()))
        for _ in range(2):
            await tables.load(parse_orders(more))
            await tables.fill_carts(totals)
            assert not list(totals.differences(await tables.read_totals()))

        december = await tables.query_month("17850", "2010-12")
        assert [order.invoice for order in december][:2] == ["536365", "536366"]
        assert sum(order.total for order in december) == totals.totals["17850"]
        assert await tables.query_month("17850", "2011-01") == []
        assert (await tables.stock.get("85123A")).value[0] == totals.sold["85123A"]
