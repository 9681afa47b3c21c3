"""Real invoices become tables, loaded in any number of tries, and nothing of the file is lost."""

from pathlib import Path

import pytest

from dynamo_bench.retail import tables as retail_tables
from dynamo_bench.retail.accounts import Books, orders
from dynamo_bench.retail.dataset import SAMPLE, read_rows
from dynamo_bench.retail.tables import RetailTables
from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.config.loader import load

CONFIG = Path(__file__).parents[2] / "docs/guide/retail.yml"


@pytest.mark.long
@pytest.mark.slow
async def test_the_store_has_what_the_file_has(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retail_tables, "LINES", 700)
    some, more = (list(read_rows(SAMPLE, lines)) for lines in (1500, 3000))
    books = Books(orders(more))
    async with LocalCluster(config=load(CONFIG)) as cluster, connect(cluster.seeds) as db:
        tables = RetailTables(db)
        await tables.load(orders(some))  # as if it had been stopped in the midst of an invoice
        await tables.fill_carts(Books(orders(some)))
        assert list(books.differences(await tables.books()))
        for _ in range(2):
            await tables.load(orders(more))
            await tables.fill_carts(books)
            assert not list(books.differences(await tables.books()))

        december = await tables.of_month("17850", "2010-12")
        assert [order.invoice for order in december][:2] == ["536365", "536366"]
        assert sum(order.total for order in december) == books.totals["17850"]
        assert await tables.of_month("17850", "2011-01") == []
        assert (await tables.stock.get("85123A")).value[0] == books.sold["85123A"]
