"""Staff edit products, tax and shipping, and open a shop."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from shop.gateway import Web
from shop.pages import Shopper, draw_png, enter_card, running_storefront

from dynamo_shop.cli.catalog import import_products
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.ids import hash_message
from dynamo_shop.tools.local.seed_data import seed_products

pytestmark = pytest.mark.slow

MUG, NEW = "/staff/products/mug/edit", "/staff/products/new"


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_storefront(tmp_path) as web:
        yield web


@pytest.fixture
async def sam(web: Web) -> Shopper:
    return await Shopper(web).register("sam", "staff")


async def read_product(web: Web, id: str = "mug") -> tuple[Any, int]:
    """Return the stored product and its units on hand."""
    stocks = (await web.call("inventory.GetAvailability", product_ids=[id])).stocks
    return await web.call("catalog.GetStoredProduct", product_id=id), stocks[0].on_hand


async def expect_refusal(staff: Shopper, ending: str, field: str, **typed: str) -> None:
    page = await staff.submit(ending, 422, **typed)
    assert page.invalid_fields == [field], page.text
    assert typed.items() <= page.find_form(ending)[1].items()


async def test_a_merchant_opens_a_shop_in_euros(web: Web, sam: Shopper) -> None:
    await seed_products(web.gateway.peers, None)
    assert "9 sample products" in (await sam.open("/staff/setup")).text
    assert "sample product" not in (await sam.submit("/samples/delete")).text
    await sam.open("/staff/currencies")
    await sam.submit("/staff/currencies", shop_currency_code="EUR")
    await sam.open("/staff/shipping")
    await sam.submit("/flat", cost="4.50")
    await sam.open("/staff/tax")
    await sam.submit("/staff/tax", country="France", percent="20")
    await sam.open(NEW)
    typed = {"name": "<b>Bol</b> bleu", "price": "30", "sale_price": "25", "stock": "3"}
    action, values = sam.page.find_form("/new")
    await sam.upload("/new", {"photo": draw_png()}, **typed)
    id = sam.url.split("/")[3]
    await sam.client.post(action, data=values | typed, files={"photo": draw_png()})
    listed = await sam.open("/staff/products")
    assert listed.find_links("/staff/products/b-bol") == [f"/staff/products/{id}/edit"]
    assert "<b>Bol</b> bleu" in listed.text

    buyer = await Shopper(web).register("ann")
    for url in ("/", f"/product/{id}"):
        page = await buyer.open(url)
        assert "€25.00 Regular price €30.00" in page.text
        assert 'src="/media/' in page.html
    assert "€25.00 Regular price €30.00 each" in (await buyer.add_to_cart(id)).text
    await buyer.reach_payment()
    assert "Total €34.50" in (await buyer.submit("/payment", **enter_card())).text
    assert (await read_product(web, id))[1] == 2


async def test_bad_product_input_is_kept_and_changes_nothing(web: Web, sam: Shopper) -> None:
    before = await read_product(web)
    for field, typed in (
        ("name", {"name": ""}),
        ("price", {"price": "1,200"}),
        ("price", {"price": ""}),
        ("stock", {"stock": "-1"}),
        ("sale_price", {"sale_price": "9"}),
        ("sale_price", {"sale_end": "2999-01-01T00:00"}),
        ("sale_end", {"sale_price": "5", "sale_end": "2001-01-01T00:00"}),
        ("sale_start", {"sale_price": "5", "sale_start": "soon"}),
        ("attributes", {"attributes": "blue"}),
        ("description", {"description": "x" * 70_000}),
    ):
        await sam.open(MUG)
        await expect_refusal(sam, "/edit", field, **{"brand": "B", "stock": "7"} | typed)
    for sku in ("mug", "a b", "..", "offer:x:y"):
        await sam.open(NEW)
        await expect_refusal(sam, "/new", "product_id", product_id=sku, name="N", price="1")
    assert await read_product(web) == before
    assert dict(sam.page.tags)["body"]["data-form-url"] == NEW  # for Back and reload


async def test_photos_outlast_an_error_and_can_be_ordered(web: Web, sam: Shopper) -> None:
    await sam.open(MUG)
    await sam.upload("/edit", {"photo": draw_png(2)}, 422, price="x")
    await sam.upload("/edit", {"photo": draw_png(3)}, price="9")
    first, second = (each.media_id for each in (await read_product(web))[0].product.media)
    page = await sam.submit("/edit", first_photo=second)
    assert page.find_form("/edit")[1]["media"] == f"{second} {first}"
    page = await sam.submit("/edit", **{f"remove_{second}": "on"})
    assert page.find_form("/edit")[1]["media"] == first


async def test_a_scheduled_sale_survives_other_edits(web: Web, sam: Shopper) -> None:
    sale = {"sale_price": "5.00", "sale_start": "2998-01-01T09:30", "sale_end": "2999-01-01T00:00"}
    await sam.open(MUG)
    await sam.submit("/edit", **sale)
    await sam.submit("/edit", brand="Clay")
    assert "removed from the shop" in (await sam.submit("/delete")).text
    assert sale.items() <= (await sam.submit("/edit")).find_form("/edit")[1].items()
    assert "Regular price" not in (await Shopper(web).open("/product/mug")).text
    await sam.submit("/edit", **dict.fromkeys(sale, ""))
    stored, _ = await read_product(web)
    assert not stored.scheduled_prices
    assert not stored.product.HasField("regular_price")


async def test_variants_need_an_option_that_differs(web: Web, sam: Shopper) -> None:
    await sam.open(MUG)
    (link,) = (await sam.submit("/edit", attributes="SIZE: S")).find_links(NEW)
    await sam.open(link)
    await expect_refusal(sam, "/new", "attributes", product_id="big", stock="2")
    assert not (await read_product(web))[0].product.group_id
    await sam.submit("/new", attributes="Size: L", price="9,50")
    await expect_refusal(sam, "/edit", "attributes", attributes="size: S")
    page = await Shopper(web).open("/product/big")
    assert "Mug (L) $9.50" in page.text
    assert "Size S L" in page.text
    assert dict((await read_product(web, "big"))[0].product.attributes) == {"size": "L"}
    await sam.open("/staff/products/big/edit")
    await sam.submit("/edit", attributes="size: XL", featured="on")
    names = [(await read_product(web, id))[0].product.name for id in ("mug", "big")]
    assert names == ["Mug (S)", "Mug (XL)"]
    assert "Featured Mug $9.50" in (await Shopper(web).open("/")).text


async def test_concurrent_product_edits(web: Web, sam: Shopper) -> None:
    kim = await Shopper(web).register("kim", "staff")
    await sam.open(MUG)
    await kim.open(MUG)
    await web.call("inventory.Adjust", product_id="mug", difference=-1, request_id="sold")
    await sam.submit("/edit", price="10", brand="Clay")
    page = await kim.submit("/edit", 409, price="11", name="Cup", stock="150")
    assert page.invalid_fields == ["price", "stock"]
    await kim.submit("/edit")
    stored, units = await read_product(web)
    product = stored.product
    assert (product.name, product.brand, product.price.units, units) == ("Cup", "Clay", 11, 150)
    await sam.submit("/delete")
    await kim.submit("/edit", 409, brand="Stone")
    assert (await read_product(web))[0].product.removed


async def test_tax_editor(web: Web, sam: Shopper) -> None:
    await sam.open("/staff/tax")
    await sam.submit("/staff/tax", country="France", percent="20")
    for field, typed in (
        ("percent", {"country": "Spain", "percent": "120"}),
        ("country", {"country": "France", "percent": "19"}),
        ("state", {"country": "United States", "state": "Narnia", "percent": "4"}),
        ("included", {"country": "France", "category": "books", "percent": "5", "included": "on"}),
    ):
        await sam.open("/staff/tax")
        await expect_refusal(sam, "/staff/tax", field, **typed)
    read = await web.call("pricing.GetTaxTable")
    assert len(read.rates) == 1
    await sam.open("/staff/tax")
    await sam.submit("/staff/tax", country="France", category="books", percent="5,5")
    with pytest.raises(PeerFailed, match="has changed"):
        await web.call("pricing.PutTaxTable", expected_sha256=hash_message(read))

    stale = await sam.open(f"/staff/tax?edit={hash_message(read.rates[0])}")
    await sam.submit("/staff/tax", included="on")
    sam.page = stale
    await sam.submit("/staff/tax", 409, percent="21")
    rates = (await web.call("pricing.GetTaxTable")).rates
    assert [(rate.percent, rate.included) for rate in rates] == [("20", True), ("5.5", True)]
    await sam.open(f"/staff/tax?edit={hash_message(rates[1])}")
    page = await sam.post("/staff/tax/delete", sam.page.find_form("/staff/tax")[1])
    assert "books" not in page.text


async def test_shipping_editor_puts_specific_rates_first(web: Web, sam: Shopper) -> None:
    stale = await sam.open("/staff/shipping")
    await sam.submit("/flat", cost="10")
    await sam.submit("/zones", name="Near home", countries="France, BE")
    await sam.submit("/rates", option="Standard", zone="Near_home", cost="5")
    await sam.submit(
        "/rates", option="Standard", zone="Near_home", cost="3", max_weight_grams="500"
    )
    table = await web.call("shipping.GetRates")
    assert [rate.cost.units for rate in table.rates] == [3, 5, 10]
    for ending, field, typed in (
        ("/rates", "option", {"option": "standard", "cost": "1"}),
        ("/rates", "max_days", {"option": "Fast", "cost": "1", "max_days": "1"}),
        ("/rates", "cost", {"option": "Fast", "cost": "-1"}),
        ("/zones", "countries", {"name": "Far", "countries": "Atlantis"}),
        ("/time-zone", "time_zone", {"time_zone": "Mars/Base"}),
    ):
        await sam.open("/staff/shipping")
        await expect_refusal(sam, ending, field, **typed)
    sam.page = stale
    await sam.submit("/flat", 409, cost="1")
    await sam.open(f"/staff/shipping?edit={hash_message(table.zones[0])}")
    await sam.post("/staff/shipping/zones/delete", sam.page.find_form("/zones")[1], 422)
    assert await web.call("shipping.GetRates") == table
    await sam.submit("/zones", name="EU")
    assert [rate.zone for rate in (await web.call("shipping.GetRates")).rates] == ["EU", "EU", ""]


async def test_an_import_uses_the_shops_currency(web: Web, tmp_path: Path) -> None:
    await web.call("currency.PutCurrencySettings", shop_currency_code="CAD")
    (file := tmp_path / "products.csv").write_text("sku,name,price\ncup,Cup,5\npot,Pot,$6")
    address = f"127.0.0.1:{web.shop.server.port}"
    await asyncio.to_thread(import_products, file, address=address)
    for id in ("cup", "pot"):
        assert (await read_product(web, id))[0].product.price.currency_code == "CAD"


async def test_a_stale_form_does_not_undo_an_exchange_rate(web: Web, sam: Shopper) -> None:
    rates = [{"currency_code": "GBP", "rate": "0.8"}]
    await web.call("currency.PutCurrencySettings", shop_currency_code="USD", rates=rates)
    stale = await sam.open("/staff/currencies")
    await sam.submit("/GBP", rate="0.9")
    sam.page = stale
    assert (await sam.submit("/GBP", 409, offered="on")).invalid_fields == ["rate"]
    assert (await web.call("currency.GetCurrencySettings")).rates[0].rate == "0.9"


async def test_an_offer_shows_its_products_photo(web: Web, sam: Shopper) -> None:
    offer = {"product_id": "offer:s:1", "name": "Mug", "attributes": {"offer_of": "mug"}}
    await web.call("catalog.PutProduct", product=offer | {"price": {"currency_code": "USD"}})
    await sam.open(MUG)
    await sam.upload("/edit", {"photo": draw_png()})
    assert 'src="/media/' in (await sam.open("/product/offer:s:1")).html


async def test_staff_give_and_remove_access(web: Web, sam: Shopper) -> None:
    ann = await Shopper(web).register("ann")
    await ann.open(NEW, 403)
    await sam.open("/staff/setup")
    await expect_refusal(sam, "/setup/staff", "email", email="nobody@example.com")
    await sam.submit("/setup/staff", 422, email="sam@example.com", revoke="on")
    for typed, is_staff in (({}, True), ({"revoke": "on"}, False)):
        await sam.submit("/setup/staff", email="ann@example.com", **typed)
        roles = (await web.call("user.GetUser", user_id=ann.user_id)).roles
        assert (roles == (await web.call("user.GetUser", user_id=sam.user_id)).roles) == is_staff


async def test_simultaneous_saves_are_detected(web: Web, sam: Shopper) -> None:
    kim = await Shopper(web).register("kim", "staff")

    async def save_both(url: str, ending: str, *edits: dict[str, str]) -> list[int]:
        forms = [(await each.open(url)).find_form(ending) for each in (sam, kim)]
        sent = (
            each.client.post(action, data=values | typed)
            for each, (action, values), typed in zip((sam, kim), forms, edits, strict=True)
        )
        return [response.status_code for response in await asyncio.gather(*sent)]

    assert await save_both(MUG, "/edit", {"stock": "500"}, {"stock": "500"}) == [200, 200]
    assert (await read_product(web))[1] == 500
    statuses = await save_both(MUG, "/edit", {"stock": "7"}, {"stock": "8"})
    assert (sorted(statuses), (await read_product(web))[1]) == ([200, 409], 7 + statuses.index(200))
    statuses = await save_both(MUG, "/edit", {"price": "20"}, {"price": "21"})
    assert sorted(statuses) == [200, 409]
    assert (await read_product(web))[0].product.price.units == 20 + statuses.index(200)
    assert await save_both(MUG, "/edit", {"brand": "Acme"}, {"name": "Cup"}) == [200, 200]
    values = {"value": "11"}, {"value": "12,0"}
    assert sorted(await save_both("/staff/settings", "cancel_window_s", *values)) == [200, 409]


async def test_an_item_without_an_exchange_rate_is_named(web: Web, sam: Shopper) -> None:
    await sam.add_to_cart("mug")
    await sam.open("/staff/currencies")
    await sam.submit("/staff/currencies", shop_currency_code="EUR")
    await sam.open("/cart")
    await sam.reload_until("(mug) cannot be bought now")
    assert "Check out" not in sam.page.text


async def test_only_programs_may_set_a_price_before_its_exchange_rate(
    web: Web, sam: Shopper
) -> None:
    await sam.open("/staff/currencies")
    await sam.submit("/staff/currencies", shop_currency_code="EUR")
    await sam.open(MUG)
    await expect_refusal(sam, "/edit", "price", price="3", currency_code="USD")
    mug = (await read_product(web))[0].product
    mug.listings.add(market="GB", price={"currency_code": "GBP", "units": 3})
    for rpc, fields in (
        ("PutProduct", {"product": mug}),
        ("BatchPutProducts", {"products": [mug]}),
    ):
        mug.price.units += 1
        await web.call(f"catalog.{rpc}", **fields)
        assert (await read_product(web))[0].product == mug


async def test_the_standard_shipping_rate_cannot_be_removed(web: Web, sam: Shopper) -> None:
    await sam.open("/staff/shipping")
    await sam.submit("/flat", cost="4")
    (rate,) = (await web.call("shipping.GetRates")).rates
    await sam.open(f"/staff/shipping?edit={hash_message(rate)}")
    assert "Keep at least one rate" in (await sam.submit("/rates", 422, option="Fast")).text


async def test_removing_too_many_units_says_how_many_there_are(web: Web, sam: Shopper) -> None:
    _, units = await read_product(web)
    await sam.open("/staff/stock")
    await expect_refusal(sam, "/stock/mug", "difference", difference=str(-units - 10))
    assert f"there are only {units} in stock" in sam.page.text


async def test_a_count_that_the_inventory_refuses_saves_nothing(web: Web, sam: Shopper) -> None:
    before = await read_product(web)
    quota = {"product_id": "mug", "channel": "market", "units": 5, "request_id": "q"}
    await web.call("inventory.SetQuota", **quota)
    await sam.open(MUG)
    await expect_refusal(sam, "/edit", "stock", brand="B", stock="4")
    assert "quota" in sam.page.text
    await web.call(
        "inventory.Adjust", product_id="mug", difference=1, request_id="r", validate_only=True
    )
    assert await read_product(web) == before
