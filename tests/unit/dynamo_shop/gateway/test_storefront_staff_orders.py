"""The staff's order pages, without JavaScript."""

import csv
import io
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import background_work
from shop.gateway import RECIPIENT, Web
from shop.imports import running_merchant
from shop.pages import PATIENT, Shopper, enter_card, running_storefront, without_services
from timing.polling import eventually

from dynamo_protos.shop import inventory_pb2
from dynamo_shop.domain.order_numbers import derive_order_number
from dynamo_shop.gateway.storefront.pages.staff import order_list
from dynamo_shop.runtime.flags import refresh_config
from dynamo_shop.tools.importer.batching import call_once
from dynamo_shop.tools.importer.exporting import CatalogExport, write_csv
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.loading import ProductLoader
from dynamo_shop.tools.importer.options import ReadOptions

pytestmark = pytest.mark.slow

NAME = '=HYPERLINK("x");<b>'


async def buy_as_guest(web: Web) -> Shopper:
    """Buy two mugs with a discount and tax, for 24.97 in all."""
    rate = {"country": "FR", "percent": "20", "included": True}
    await web.call("pricing.PutTaxTable", rates=[rate])
    off = {"kind": "PROMOTION_KIND_AMOUNT", "amount": {"currency_code": "USD", "units": 2}}
    await web.call("pricing.PutPromotion", promotion_id="two", name="Two off", **off)
    guest = Shopper(web)
    await guest.add_to_cart("mug", "2")
    await guest.open("/checkout")
    await guest.submit("/guest", email="ann@example.com")
    await guest.submit("/checkout", **RECIPIENT | {"name": NAME})
    await guest.submit("/shipping")
    await guest.submit("/payment", **enter_card())
    await guest.reload_until("Payment received")
    return guest


async def test_staff_take_an_order_through_every_state(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "notification"):
        staff = await Shopper(web).register("sam", "staff")
        assert "Demo: a simulated worker" in (await staff.open("/staff/orders")).text
        await staff.open("/staff/shop")
        await staff.submit("/staff/shop", name="Mugs & Co", address="1 Quay", tax_id="FR123")
        assert "Demo:" not in (await staff.open("/staff/orders")).text
        ann = await buy_as_guest(web)
        assert not [form for form, _ in ann.page.forms if form.startswith("/staff")]
        await staff.open(ann.url)
        page = await staff.submit("/ship", 422, carrier="DHL", parcel="JJD1", url="http://x")
        assert (page.invalid_fields, page.find_form("/ship")[1]["parcel"]) == (["url"], "JJD1")
        page = await staff.submit("/ship", 422, parcel="1" * 65, url="")
        assert page.invalid_fields == ["parcel"]
        await staff.submit("/ship", parcel="JJD1", url="https://dhl.example/JJD1")
        assert "Sent with DHL, tracking number JJD1" in (await ann.open(ann.url)).text

        assert (await staff.submit("/refund", 422, amount="25")).invalid_fields == ["amount"]
        action, form = staff.page.find_form("/refund")
        for _ in range(2):
            assert "Refunded $3.00" in (await staff.post(action, form | {"amount": "3"})).text
        await staff.post(action, form | {"amount": "3", "key": "another-tab"}, 409)
        token = ann.page.find_form("/returns")[1]["csrf_token"]
        await ann.post(action, form | {"amount": "3", "csrf_token": token}, 403)
        await staff.submit("/deliver")
        assert "Completed" in (await staff.submit("/complete")).text

        await staff.submit("/returns", units_0="1")
        assert (await staff.submit("/reject", 422, note=" ")).invalid_fields == ["note"]
        await staff.submit("/reject", note="It is chipped")
        assert "accept this return: It is chipped" in (await ann.open(staff.url)).text
        await ann.submit("/returns", units_0="1")
        await staff.open("/staff/returns")
        await staff.open(staff.page.find_links("/orders/")[0])
        receive = staff.page.find_form("/reject")[0].removesuffix("/reject")
        assert "Refund all $13.98" in (await staff.submit(receive)).text
        assert "Refunded $24.97" in (await staff.submit("/refund", whole="13.98")).text

        async def is_mailed() -> bool:
            mails = b"".join(web.shop.mails)
            return b"Carrier: DHL. Tracking: JJD1" in mails and b"It is chipped" in mails

        await eventually(is_mailed)


async def test_a_guest_finds_the_order_by_number_and_gets_its_invoice(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        await web.call("config.PutShopProfile", name="Mugs", address="1 Quay", tax_id="FR123")
        url = (await buy_as_guest(web)).url
        number, ann = derive_order_number(url.rpartition("/")[2]), Shopper(web)
        await ann.open("/find-order")
        await ann.submit("/find-order", 422, order_id=number, email="bob@example.com")
        await ann.submit("/find-order", order_id=number.lower(), email="ann@example.com")
        assert ann.url == url
        text = (await ann.submit("/invoice")).text
        for part in ("INV-000001", "Tax ID: FR123", NAME, "Two off −$2.00", "Total $24.97"):
            assert part in text
        assert "Tax at 20%: $2.66 on a net amount of $13.32" in text
        await (await Shopper(web).register("bob")).open(ann.url, 404)


async def test_list_and_download(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_storefront(tmp_path) as web:
        staff, ann = await Shopper(web).register("sam", "staff"), await buy_as_guest(web)
        number = derive_order_number(ann.url.rpartition("/")[2])
        for query in ("", f"q={number}", "q=ANN@example.com&status=to_ship&from_date=2000-01-01"):
            page = await staff.open(f"/staff/orders?{query}")
            assert (page.find_links("/orders/"), NAME in page.text) == ([ann.url], True)
        assert "No orders match" in (await staff.open("/staff/orders?status=shipped")).text
        for name, bad in (("to_date", "May"), ("status", "lost"), ("q", "x" * 400)):
            assert (await staff.open(f"/staff/orders?{name}={bad}", 422)).invalid_fields == [name]

        response = await staff.client.get(page.find_links("/staff/orders.csv")[0])
        (row,) = csv.DictReader(io.StringIO(response.content.decode("utf-8-sig")))
        cells = [row[name] for name in ("number", "name", "items", "discount", "tax", "total")]
        assert cells == [number, f"'{NAME}", "17.98", "2.00", "2.66", "24.97"]
        await ann.open("/staff/orders.csv", 403)
        await buy_as_guest(web)
        monkeypatch.setattr(order_list, "DOWNLOAD_PAGE_ORDERS", 1)
        monkeypatch.setattr(order_list, "DOWNLOAD_PAGES_MAX", 1)
        assert "choose fewer days" in (await staff.open("/staff/orders.csv", 422)).text


async def open_named_shop(web: Web) -> Shopper:
    await web.call("config.PutShopProfile", name="Mugs & Co", address="1 Quay")
    return await Shopper(web).register("sam", "staff")


async def count_on_hand(web: Web, id: str = "mug") -> int:
    return int((await web.call("inventory.GetAvailability", product_ids=[id])).stocks[0].on_hand)


async def test_shelf_count_includes_the_units_that_await_packing(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        staff, before = await open_named_shop(web), await count_on_hand(web)
        await buy_as_guest(web)
        page = await staff.open("/staff/products/mug/edit")
        assert page.find_form("/edit")[1]["stock"] == str(before)
        assert "2 sold units not yet packed" in page.text
        assert (await staff.submit("/edit", 422, stock="1")).invalid_fields == ["stock"]
        await staff.submit("/edit", stock="5")
        assert await count_on_hand(web) == 3
        (file := tmp_path / "count.csv").write_text("sku,name,price,stock\nmug,Mug,5,9")
        loader = ProductLoader(web.gateway.peers, default_stock=None, reset_stock=True)
        await loader.load(read_product_file(file, None, None, ReadOptions()))
        assert await count_on_hand(web) == 7
        async with without_services(web, "warehouse") as cut_off:
            other = await Shopper(cut_off).register("sue", "staff")
            await other.open("/staff/products/mug/edit")
            await other.submit("/edit", name="Cup")
            assert (await other.submit("/edit", 422, stock="5")).invalid_fields == ["stock"]


async def test_an_export_offers_unpacked_units_in_no_shop(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, running_merchant(tmp_path) as other:
        unsold = await count_on_hand(web) - 2
        await buy_as_guest(web)
        await (export := CatalogExport(web.gateway.peers)).read()
        with (file := tmp_path / "export.csv").open("wb") as output:
            write_csv(export.list_rows(), output)
        for reset in (False, True):
            await other.load_file(file, reset=reset)
            loader = ProductLoader(web.gateway.peers, default_stock=None, reset_stock=reset)
            await loader.load(read_product_file(file, None, None, ReadOptions()))
            assert (await other.read())["mug"].units == await count_on_hand(web) == unsold


async def test_refunded_item_is_not_picked_returned_or_restocked(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        staff, before = await open_named_shop(web), await count_on_hand(web)
        for ending in ("cancel", "ship"):
            url = (await buy_as_guest(web)).url
            await staff.open(url)
            await staff.submit("/items", 422)
            assert "Refunded $7.99" in (await staff.submit("/items", units_0="1")).text
            await staff.submit("/items", 409, units_0="2")
            (job,) = (await web.call("warehouse.ListJobs")).jobs
            assert [line.quantity for line in job.picks[0].lines] == [1]
            assert (await web.call("warehouse.CountUnpacked")).units == {"mug": 1}
            await staff.submit(f"/{ending}", carrier="DHL")
            if ending == "cancel":
                await staff.reload_until("Refunded $24.97")
                assert await count_on_hand(web) == before - 1
        await staff.submit("/returns", 409, units_0="2")
        assert "Refund: $16.98" in (await staff.submit("/returns", units_0="1")).text


async def test_only_a_free_order_needs_no_card(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.add_to_cart("mug")
        await ann.reach_payment()
        url = ann.url
        await ann.submit("/payment", 422, is_free="on")
        for id, terms in {"PERCENTAGE": {"percent": "100"}, "FREE_SHIPPING": {}}.items():
            await web.call(
                "pricing.PutPromotion",
                promotion_id=id,
                name=id,
                kind=f"PROMOTION_KIND_{id}",
                **terms,
            )
        assert "number" not in (await ann.open(url)).find_form("/payment")[1]
        assert "Order confirmed" in (await ann.submit("/payment")).text
        await ann.reload_until("Nothing to pay")
        assert "Payment received" not in ann.page.text
        assert "Payment Not needed" in ann.page.text


async def test_only_a_free_one_click_order_needs_no_card(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = await Shopper(web).register("ann")
        await ann.open("/account/wallet")
        await ann.submit("/addresses", **RECIPIENT)
        values = (await ann.open("/product/mug")).find_form("/cart")[1]
        for shown in ({}, {"total": "17.98", "currency_code": "USD", "quoted_quantity": "1"}):
            refusal = await ann.post("/product/mug/buy", values | shown, 409)
            assert "default address and card" in refusal.text
        for id, terms in {"PERCENTAGE": {"percent": "100"}, "FREE_SHIPPING": {}}.items():
            kind = f"PROMOTION_KIND_{id}"
            await web.call("pricing.PutPromotion", promotion_id=id, name=id, kind=kind, **terms)
        values = (await ann.open("/product/mug")).find_form("/cart")[1]
        assert "is confirmed" in (await ann.post("/product/mug/buy", values)).text


async def test_gateway_forgets_the_former_store_and_tells_staff(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        staff, gateway = await Shopper(web).register("sam", "staff"), web.gateway
        assert "restored" not in (await staff.open("/staff")).text
        await web.call("config.PutShopProfile", name="Earlier Name")
        web.shop.tables.restores += 1
        await refresh_config(gateway.flags, gateway.peers)
        gateway.flags.apply(PATIENT)
        assert gateway.verifiers.peek(None) is None
        page = await staff.open("/staff")
        assert "Earlier Name" in page.text
        assert "restored from a backup" in page.text
        assert "still being compared" in (await staff.open("/staff/stuck")).text


async def test_an_imported_count_excludes_a_purchase_during_the_import(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def buy_before_the_write(method: Any, request: Any, service: str) -> Any:
        if isinstance(request, inventory_pb2.BatchSetStockRequest):
            await buy_as_guest(web)
        return await call_once(method, request, service)

    monkeypatch.setattr(f"{ProductLoader.__module__}.call_once", buy_before_the_write)
    async with running_storefront(tmp_path) as web:
        await open_named_shop(web)
        await buy_as_guest(web)
        (file := tmp_path / "count.csv").write_text("sku,name,price,stock\nmug,Mug,5,9")
        loader = ProductLoader(web.gateway.peers, default_stock=None, reset_stock=True)
        await loader.load(read_product_file(file, None, None, ReadOptions()))
        assert await count_on_hand(web) == 9 - 2 - 2
