"""Pages, files and documents show the dates of the shop's time zone."""

import csv
import io
from pathlib import Path

import pytest
from shop.budget import metered_shop
from shop.pages import Shopper
from shop.regions import RegionalShop
from shop.walk import Walk
from timing.virtual_loop import passing, run_virtually

from dynamo_shop.domain.time_zones import format_document_date
from dynamo_shop.services.order import invoices

WEST = "Pacific/Pago_Pago"
"""The test's clock starts on 15 January 2027 at 08:00 UTC, which is still the 14th there."""


async def set_time_zone(shop: RegionalShop, name: str) -> None:
    rates = await shop.call("shipping.GetRates")
    rates.time_zone = name
    await shop.call("shipping.PutRates", rates=rates.rates, zones=rates.zones, time_zone=name)
    await passing(20)


@pytest.mark.slow
def test_documents_keep_their_dates_while_pages_follow_the_zone(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger", []) as shop:
            sam = await Shopper(shop).register("sam", "staff seller")
            state = Walk(shop, [], sam, sam)
            await state.fill(1)
            await set_time_zone(shop, WEST)
            id = (await state.paid())["order_id"]
            await shop.call("order.IssueInvoice", order_id=id)
            await sam.open(f"/orders/{id}")
            await sam.submit("/cancel")
            await passing(60)
            (note,) = (await sam.open(f"/orders/{id}")).find_links(f"/orders/{id}/credit")
            for zone, day, other in (
                (WEST, "14 Jan", "15 Jan"),
                ("Asia/Tokyo", "15 Jan", "14 Jan"),
            ):
                await set_time_zone(shop, zone)
                for url in (f"/orders/{id}", f"/staff/orders?q={id}"):
                    text = (await sam.open(url)).text
                    assert (day in text, other in text, "UTC" in text) == (True, False, False), url
                for url in ("/orders", "/staff/jobs"):
                    assert day in (await sam.open(url)).text, url
                for url in (f"/orders/{id}/invoice", note):
                    text = (await sam.open(url)).text
                    assert ("14 Jan 2027" in text, "15 Jan 2027" in text) == (True, False), url
                file = (await sam.client.get("/staff/orders.csv")).content.decode("utf-8-sig")
                row = next(csv.DictReader(io.StringIO(file)))
                assert (row["placed_at"][8:10], row["time_zone"]) == (day[:2], zone)
                assert row["placed_at_utc"].startswith("2027-01-15 08:")

    run_virtually(run())


@pytest.mark.slow
def test_a_credit_note_from_a_rollback_keeps_all_its_dates_in_utc(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger", []) as shop:
            sam = await Shopper(shop).register("sam", "staff seller")
            state = Walk(shop, [], sam, sam)
            await state.fill(1)
            await set_time_zone(shop, WEST)
            id = (await state.paid())["order_id"]
            await shop.call("order.IssueInvoice", order_id=id)
            monkeypatch.setattr(invoices, "find_date", lambda *_: "")  # as release 0.9.0
            await sam.open(f"/orders/{id}")
            await sam.submit("/cancel")
            await passing(60)
            (note,) = (await sam.open(f"/orders/{id}")).find_links(f"/orders/{id}/credit")
            text = (await sam.open(note)).text
            assert (text.count("14 Jan 2027"), text.count("15 Jan 2027")) == (0, 3)

    run_virtually(run())


def test_a_document_of_an_earlier_release_keeps_its_date_in_utc() -> None:
    assert format_document_date("", 1_798_761_599_000) == "31 Dec 2026"
