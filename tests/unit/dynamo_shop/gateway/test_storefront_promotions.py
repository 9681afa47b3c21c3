"""A promotion from the staff's form costs what they meant."""

from collections.abc import AsyncIterator
from datetime import datetime
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import background_work, money, product, put_products
from shop.gateway import ADDRESS, RECIPIENT
from shop.pages import Document, Shopper, enter_card, running_storefront
from timing.polling import eventually

from dynamo_protos.shop import pricing_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.json_messages import format_amount
from dynamo_shop.store.messages import encode_message

pytestmark = pytest.mark.slow
PATH = "/staff/promotions"


@pytest.fixture
async def sam(tmp_path: Path) -> AsyncIterator[Shopper]:
    async with running_storefront(tmp_path) as web:
        await web.stock("vase", "100")
        yield await Shopper(web).register("sam", "staff")


async def create(sam: Shopper, status: int = 200, **typed: str) -> Document:
    await sam.open(PATH)
    return await sam.submit(PATH, status, name="Offer", **typed)


async def edit(sam: Shopper, id: str, **typed: str) -> None:
    await sam.open(f"{PATH}/{id}")
    await sam.submit(f"/{id}", **typed)


async def quote(sam: Shopper, option: str = "standard") -> str:
    """Return the total for a vase to France, where standard costs 8.99 and express 39.99."""
    terms = {"address": ADDRESS, "currency_code": "USD", "shipping_option": option}
    lines = [{"product_id": "vase", "quantity": 1}]
    return format_amount((await sam.web.call("checkout.CreateQuote", lines=lines, **terms)).total)


async def list_stored(sam: Shopper) -> list[Any]:
    return list((await sam.web.call("pricing.ListPromotions")).promotions)


async def test_free_shipping_covers_the_standard_rate_once(sam: Shopper) -> None:
    for key in ("one", "two"):
        await create(sam, key=key, kind="free_shipping")
        assert [await quote(sam), await quote(sam, "express")] == ["100.00", "131.00"]
    table = await sam.web.call("shipping.GetRates")
    rates = [rate for rate in table.rates if rate.zone or rate.option != "standard"]
    await sam.web.call("shipping.PutRates", zones=table.zones, rates=rates)
    assert await quote(sam, "express") == "139.99", "there is no standard rate to waive"
    await edit(sam, "two", covers="any")
    assert await quote(sam, "express") == "100.00"


async def test_dates_options_and_countries(sam: Shopper) -> None:
    await create(sam, key="offer", kind="free_shipping")
    for name, excluding, including in (
        ("countries", "germany, US", "Germany, fr"),
        ("countries", "CH, GB", "CH, EU"),
        ("shipping_options", "Same day", "express, Standard"),
        ("starts_ms", "2999-01-01T00:00", "1990-01-01T00:00"),
        ("ends_ms", "1991-01-01T00:00", "2999-01-01T00:00"),
    ):
        for text, total in ((excluding, "108.99"), (including, "100.00")):
            await edit(sam, "offer", **{name: text})
            assert await quote(sam) == total, (name, text)


async def test_the_total_does_not_depend_on_the_ids(sam: Shopper) -> None:
    offers = ({"percent": "10"}, {"percent": "33.335"}, {"kind": "amount", "amount": "10"})
    for keys in permutations("abc"):
        for key, offer in zip(keys, offers, strict=True):
            await create(sam, key=key, **offer)
        assert await quote(sam) == "58.99"


async def test_an_edit_changes_only_its_own_fields(sam: Shopper) -> None:
    terms = {"promotion_id": "old", "kind": "PROMOTION_KIND_FREE_SHIPPING", "starts_ms": 1234}
    terms |= {"product_ids": ["vase"], "priority": 3, "exclusive": True, "max_redemptions": 5}
    minimum = {"currency_code": "EUR", "units": 5}
    stored = await sam.web.call("pricing.PutPromotion", min_subtotal=minimum, **terms)
    action, form = (await sam.open(f"{PATH}/old")).find_form("/old")
    await sam.post(action, form | {"name": "Mine"})
    assert (await sam.post(action, form | {"name": "Yours"}, 409)).invalid_fields == ["name"]
    await sam.post(action, form | {"min_subtotal": "6"})
    stored.name, stored.min_subtotal.units = "Mine", 6
    assert await list_stored(sam) == [stored]
    assert await quote(sam, "express") == "100.00"
    with pytest.raises(PeerFailed) as refused:
        await sam.web.call("pricing.PutPromotion", expected_sha256="0" * 64, **terms)
    assert refused.value.reason == "VERSION_CHANGED"
    await sam.submit("/old/delete")
    await sam.post(action, form, 404)


async def test_errors_use_the_words_of_the_form(sam: Shopper) -> None:
    for name, text, words in (
        ("percent", "", 'above 0 in "Percent off"'),
        ("percent", "150", "Percent off must"),
        ("amount", "5", 'does not use "Amount off"'),
        ("covers", "any", "does not cover shipping"),
        ("max_redemptions", "10001", "Uses in all must"),
        ("max_per_user", "0", "Uses per customer must"),
        ("countries", "Atlantis", "Unknown country"),
        ("countries", "Eurozone", "Unknown country"),
        ("shipping_options", "drone", "use Standard, Express"),
        ("ends_ms", "1970-01-01T00:00", "end after it starts"),
    ):
        page = await create(sam, 422, **{"percent": "10", name: text})
        assert page.invalid_fields == [name]
        assert words in page.text
    assert await list_stored(sam) == []


@pytest.fixture
async def clothes(sam: Shopper) -> AsyncIterator[None]:
    paths = {"vase": "Home > Gifts", "hoodie": "Clothing > Hoodies", "tie": "Clothing > Gifts"}
    listed = (product(id, id, "100", categories=path.split(" > ")) for id, path in paths.items())
    await put_products(sam.web.shop, *listed)

    async def is_indexed() -> bool:
        return bool((await sam.web.call("search.GetIndexStatus")).products == 4)

    async with background_work(sam.web.shop, "search"):
        await eventually(is_indexed)
        yield


@pytest.mark.usefixtures("clothes")
async def test_a_path_requires_all_levels_and_staff_see_what_matches(sam: Shopper) -> None:
    await create(sam, key="offer", percent="50")
    for text, total, shown in (
        ("Clothing > Gifts", "108.99", "Matches 1 product"),
        ("home>gifts", "58.99", "Matches 1 product"),
        ("Clothing > Hoodies; Gifts", "58.99", "Matches 3 products"),
        ("Home, Gifts", "58.99", "Matches 2 products"),
        ("Hoodies, Gift", "108.99", 'No product is in "Gift". Did you mean "Gifts"?'),
    ):
        await edit(sam, "offer", categories=text)
        assert await quote(sam) == total, text
        assert shown in sam.page.text
        assert "entered as the path" not in sam.page.text
    await edit(sam, "offer", countries="EU, CH")
    assert "Matches 28 countries: Austria, Belgium" in sam.page.text


@pytest.mark.usefixtures("clothes")
async def test_tax_and_shipping_read_conditions_in_the_same_way(sam: Shopper) -> None:
    await sam.open("/staff/tax")
    for category, percent, total in (
        ("Clothing > Gifts", "5", "108.99"),
        ("Gifts", "10", "118.99"),
        ("Home > Gifts", "20", "128.99"),
    ):
        await sam.submit("/tax", country="France", category=category, percent=percent)
        assert await quote(sam) == total
    page = await sam.submit("/tax", country="France", category="Hats", percent="1")
    assert 'No product is in "Hats"' in page.text
    page = await sam.submit("/tax", 422, country="France", category="Home, Gifts", percent="1")
    assert page.invalid_fields == ["category"]
    await sam.submit("/tax", 422, country="EU", category="")
    await sam.open("/staff/shipping")
    await sam.submit("/zones", 422, name="union", countries="UN")
    assert "Matches 27 countries" in (await sam.submit("/zones", name="union", countries="EU")).text
    page = await sam.submit("/zones", name="de", countries="DE", only_own_rates="on")
    assert "Matches 26 countries" in page.text
    assert "No address matches" in (await sam.submit("/zones", name="too", countries="DE")).text
    await sam.submit("/rates", option="standard", zone="union", cost="1")
    assert await quote(sam) == "121.00"


@pytest.mark.usefixtures("clothes")
async def test_stored_conditions_that_the_form_misread_are_pointed_out(sam: Shopper) -> None:
    stored = pricing_pb2.PromotionList()
    terms: Any = {"kind": "PROMOTION_KIND_PERCENTAGE", "percent": "50"}
    stored.promotions.add(promotion_id="path", categories=["Clothing", "Hoodies"], **terms)
    stored.promotions.add(promotion_id="list", categories=["Home", "Hoodies"], code="L", **terms)
    stored.promotions.add(promotion_id="region", countries=["EZ"], **terms)
    await sam.web.shop.tables.strong("shop_pricing").put("promotions", encode_message(stored))
    await edit(sam, "path", name="Hoodies")
    assert sam.page.text.count("entered as the path") == 1
    assert 'the path "Clothing > Hoodies"' in sam.page.text
    assert "No address matches" in sam.page.text
    assert await quote(sam) == "108.99"
    await edit(sam, "path", categories_confirmed="on")
    assert "entered as the path" not in sam.page.text


async def test_dates_are_in_the_time_zone_of_the_shop_and_keep_their_instants(sam: Shopper) -> None:
    def parse_ms(text: str) -> int:
        return round(datetime.fromisoformat(text).timestamp() * 1000)

    repeated = {
        "starts_ms": parse_ms("2030-10-27T00:45Z"),
        "ends_ms": parse_ms("2030-10-27T01:15Z"),
    }
    terms = {"promotion_id": "old", "kind": "PROMOTION_KIND_FREE_SHIPPING"}
    await sam.web.call("pricing.PutPromotion", **terms, **repeated)
    await sam.open("/staff/shipping")
    await sam.submit("/time-zone", time_zone="Europe/Berlin")
    await edit(sam, "old", name="Renamed")
    assert "Ends: 2030-10-27 02:15 Europe/Berlin" in sam.page.text
    (stored,) = await list_stored(sam)
    assert [stored.starts_ms, stored.ends_ms] == [*repeated.values()]
    await edit(sam, "old", starts_ms="2030-01-01T00:00", ends_ms="2030-07-01T00:00")
    (stored,) = await list_stored(sam)
    assert stored.starts_ms == parse_ms("2029-12-31T23:00Z")
    assert stored.ends_ms == parse_ms("2030-06-30T22:00Z")
    page = await create(sam, 422, percent="5", starts_ms="2030-03-31T02:30")
    assert "skip this time in 'Europe/Berlin'" in page.text


@pytest.mark.parametrize("limit", ["max_redemptions", "max_per_user"])
async def test_a_new_limit_counts_earlier_uses(sam: Shopper, limit: str) -> None:
    async def apply_code(status: int) -> None:
        await sam.add_to_cart("mug")
        await sam.open("/checkout")
        await sam.submit("/checkout", **RECIPIENT)
        await sam.submit("/shipping", status, code="TEN")

    async def buy() -> str:
        await apply_code(200)
        await sam.submit("/payment", **enter_card())
        return sam.url.rpartition("/")[2]

    async def wait_for_uses(text: str) -> None:
        await sam.open(PATH)
        await sam.reload_until(f"Uses: {text}")

    await create(sam, key="ten", code="TEN", percent="10")
    await buy()
    async with background_work(sam.web.shop, "pricing"):
        await wait_for_uses("1")
        order_id = await buy()
        await wait_for_uses("2")
        await edit(sam, "ten", **{limit: "2"})
        await apply_code(422)
        await sam.web.call("order.Cancel", order_id=order_id)
        await wait_for_uses("1")
        await eventually(lambda: is_usable(sam))


async def is_usable(sam: Shopper) -> bool:
    lines = [{"product_id": "vase", "quantity": 1}]
    terms = {"currency_code": "USD", "user_id": sam.user_id, "promotion_codes": ["TEN"]}
    quoted = await sam.web.call("checkout.CreateQuote", lines=lines, **terms)
    return not quoted.breakdown.rejected_codes


async def test_customers_see_prices_as_they_are_charged(sam: Shopper) -> None:
    odd = product("urn", "Urn", "9.999", regular_price=money("12.3449"), featured=True)
    await sam.web.call("catalog.PutProduct", product=odd)
    await sam.web.call("inventory.Adjust", product_id="urn", difference=1, request_id="new")
    async with background_work(sam.web.shop, "search"):
        await sam.open("/")
        sam.url = "/search?q=urn"
        await sam.reload_until("Urn $10.00")
        paths = ("/api/products/urn", "/api/products/urn/price", "/api/featured")
        paths += ("/api/products/urn/price-history", "/api/search?query=urn")
        await sam.add_to_cart("urn")
        for path in (*paths, "/", "/product/urn", "/cart"):
            text = (await sam.client.get(path)).text
            assert "10.00" in text, path
            assert "9.999" not in text, path
            assert "12.3449" not in text, path
    assert "Total $18.99" in (await sam.reach_payment()).text
