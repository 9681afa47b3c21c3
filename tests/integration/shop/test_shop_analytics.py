"""The offline commands against a real shop: Parquet totals, training and forecasting."""

import asyncio
import csv
from collections import defaultdict
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from dynamo_bench.shop.process import ShopProcess
from dynamo_shop.cli.commands import app
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.transport.rpcs import find_rpc

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]


class Operator:
    def __init__(self, shop: ShopProcess, peers: Peers, directory: Path) -> None:
        self._facts, self._peers, self._directory = shop.facts, peers, directory
        self.seeds = "--seeds", ",".join(shop.facts["seeds"])

    async def run(self, *words: object) -> str:
        result = await asyncio.to_thread(CliRunner().invoke, app, list(map(str, words)))
        assert result.exit_code == 0, (result.output, result.exception)
        return result.stdout

    async def call(self, rpc: str, **fields: Any) -> Any:
        found = find_rpc(rpc)
        method = getattr(self._peers.stub(found.peer, found.stub), found.method)
        return await call_peer(method, found.request(**fields), 30_000)

    async def buy(self) -> None:
        data = Path(self._facts["run"]).parent
        await self.run("demo", "--json", "--address", self._facts["shop"], "--data", data)

    async def query(self, sql: str) -> list[list[str]]:
        output = await self.run("analytics", "query", sql, "--directory", self._directory)
        return list(csv.reader(output.splitlines()))[1:]

    async def export_until_equal_to_ledger(self) -> None:
        """A capture may still be in flight, but a duplicate or lost row never heals."""
        for _ in range(5):
            await self.run("analytics", "export", "--directory", self._directory, *self.seeds)
            rows = await self.query("SELECT currency, captured, refunded FROM revenue")
            exported = {currency: list(map(Decimal, sums)) for currency, *sums in rows}
            ledger: defaultdict[str, list[Decimal]] = defaultdict(lambda: [Decimal(0)] * 2)
            for each in (await self.call("provider.ListLedger")).entries:
                if each.result == "succeeded" and each.kind in ("capture", "refund"):
                    currency, amount = each.amount.currency_code, from_message("", each.amount)
                    ledger[currency][each.kind == "refund"] += amount.amount
            if exported == ledger:
                break
        assert exported == ledger != {}


async def test_parquet_totals_equal_the_providers_ledger(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = tmp_path / "parquet"
    async with (
        ShopProcess(directory=tmp_path) as shop,
        Peers(shop.facts["shop"], {"provider": shop.facts["provider"]}) as peers,
    ):
        operator = Operator(shop, peers, directory)
        await operator.buy()
        await operator.export_until_equal_to_ledger()
        cursors = {file: file.read_bytes() for file in directory.glob("*.cursor")}
        ((payment_id, currency),) = await operator.query(
            "SELECT payment_id, currency FROM payment_events WHERE kind LIKE 'CAPTURE_S%' LIMIT 1"
        )
        for request_id in ("first", "first", "second"):
            amount = as_message(Money.of(currency, "0.10"))
            await operator.call(
                "payment.Refund", payment_id=payment_id, request_id=request_id, amount=amount
            )
        await operator.buy()
        monkeypatch.delattr("dynamo_client.StrongTable.scan")  # only the change stream remains
        for _ in range(2):
            await operator.export_until_equal_to_ledger()
            assert await operator.query("SELECT sum(refunded) FROM revenue") == [["0.20"]]
            assert await operator.query("SELECT count(*) FROM orders") == [["4"]]
            for file, cursor in cursors.items():  # redeliver the changes
                file.write_bytes(cursor)

        monkeypatch.undo()
        assert (await operator.run("learn", *operator.seeds)).startswith("4 baskets")
        ((product_id,),) = await operator.query("SELECT min(product_id) FROM order_lines")
        sales = tmp_path / "sales.csv"
        lines = [f"{day},{product_id},2026-01-{day:02},3\n" for day in range(1, 9)]
        sales.write_text("InvoiceNo,StockCode,InvoiceDate,Quantity\n" + "".join(lines))
        await operator.run("forecast", sales, "--address", shop.facts["shop"])
        stocks = await operator.call("inventory.GetAvailability", product_ids=[product_id])
        assert stocks.stocks[0].reorder_point == 21
