"""Each option uses the most specific zone that has it, and keeps the name that staff typed."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import money
from shop.gateway import Web
from shop.pages import Shopper, enter_card, running_storefront

from dynamo_protos.shop.common_pb2 import Address
from dynamo_protos.shop.shipping_pb2 import ShippingRates
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.ids import hash_message
from dynamo_shop.domain.templates import load_text_templates
from dynamo_shop.services.shipping.rates import parse_rates
from dynamo_shop.store.messages import encode_message

pytestmark = pytest.mark.slow

PATH = "/staff/shipping"
BONN = Address(country="DE", postal_code="53111")
TABLE: dict[str, Any] = {
    "zones": [
        {"name": "Germany", "countries": ["DE"]},
        {"name": "Bonn", "countries": ["DE"], "postal_prefixes": ["531"]},
    ],
    "rates": [
        {"option": "standard", "cost": money("0"), "members_only": True},
        {"option": "standard", "zone": "Germany", "cost": money("8")},
        {"option": "standard", "cost": money("30")},
        {"option": "express", "zone": "Germany", "cost": money("20")},
        {"option": "express", "zone": "Bonn", "cost": money("12"), "max_weight_grams": 1000},
        {"option": "courier", "zone": "Bonn", "cost": money("15")},
    ],
}


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_storefront(tmp_path) as web:
        yield web


async def price_bonn(web: Web, **parcel: Any) -> dict[str, int]:
    lines = [{"product_id": "mug", "quantity": 1}]
    found = await web.call("shipping.ListOptions", address=BONN, lines=lines, **parcel)
    return {each.option: each.cost.units for each in found.options}


async def test_each_option_uses_its_most_specific_zone(web: Web) -> None:
    table = await web.call("shipping.PutRates", **TABLE)
    assert await price_bonn(web) == {"standard": 8, "express": 12, "courier": 15}
    heavy = await price_bonn(web, weight_grams=1001, member=True)
    assert heavy == {"standard": 0, "express": 20, "courier": 15}
    table.routes.add(zone="Germany", carrier="post")
    table.routes.add(zone="Bonn", option="courier", carrier="bike")
    carriers = [parse_rates(table).choose_carrier(each, BONN) for each in ("standard", "courier")]
    assert carriers == ["post", "bike"]


async def test_a_stored_table_keeps_its_prices_until_staff_change_the_zone(web: Web) -> None:
    stored = encode_message(ShippingRates(**TABLE))
    await web.shop.tables.strong("shop_shipping_rate").put("shipping rates", stored)
    sam = await Shopper(web).register("sam", "staff")
    assert "The rates for Germany do not apply here" in (await sam.open(PATH)).text
    await sam.submit("/time-zone", time_zone="Europe/Berlin")
    table = await web.call("shipping.PutRates", **TABLE)
    await sam.open(f"{PATH}?edit={hash_message(table.zones[1])}")
    await sam.submit("/zones", postal_prefixes="531, 532")
    assert await price_bonn(web, weight_grams=1001) == {"standard": 30, "courier": 15}

    table = await web.call("shipping.GetRates")
    await sam.open(f"{PATH}?edit={hash_message(table.zones[1])}")
    assert "do not apply here" not in (await sam.submit("/zones", only_own_rates="")).text
    assert await price_bonn(web, weight_grams=1001) == {"standard": 8, "express": 20, "courier": 15}


async def test_the_editor_keeps_names_as_typed(web: Web) -> None:
    sam = await Shopper(web).register("sam", "staff")
    await sam.open(PATH)
    await sam.submit("/flat", cost="5")
    await sam.submit("/zones", name="Zürich & Zug", countries="CH")
    for name in ("NZ Post Express", "Click & collect", "Click / collect", "宅急便", "ゆうパック"):
        assert f"{name} to everywhere" in (await sam.submit("/rates", option=name, cost="1")).text
    page = await sam.submit("/rates", option="nz post express", zone="Zurich_Zug", cost="2")
    assert "NZ Post Express to Zürich & Zug" in page.text
    rates = (await web.call("shipping.GetRates")).rates
    assert len({rate.option for rate in rates}) == 6

    rate = next(each for each in rates if each.zone)
    await sam.open(f"{PATH}?edit={hash_message(rate)}")
    page = await sam.submit("/rates", option="NZ POST Express")
    assert "NZ POST Express to everywhere else" in page.text
    for name in ("", "x" * 65):
        assert (await sam.submit("/rates", 422, option=name, cost="1")).invalid_fields == ["option"]
    two_lines = {"option": "standard", "option_name": "a\nb", "cost": money("1")}
    with pytest.raises(PeerFailed) as caught:
        await web.call("shipping.PutRates", rates=[two_lines])
    assert caught.value.field == "rates.option_name"


async def test_an_order_keeps_the_name_of_its_option(web: Web) -> None:
    name = "Click & collect"
    sam = await Shopper(web).register("sam", "staff")
    await sam.open(PATH)
    await sam.submit("/rates", option=name, cost="1")
    await sam.open("/staff/promotions")
    terms = {"kind": "percentage", "percent": "5", "shipping_options": name}
    assert f"Shipping options: {name}" in (await sam.submit("/promotions", name="P", **terms)).text
    await sam.add_to_cart("mug")
    assert f"{name} Arrives by" in (await sam.reach_payment(shipping="click_collect")).text
    await sam.submit("/payment", **enter_card())
    url = sam.url
    await sam.open(PATH)
    await sam.submit("/flat", cost="5")
    assert f"Shipping option {name}" in (await sam.open(url)).text
    order = await web.call("order.GetOrder", order_id=url.rpartition("/")[2])
    describe = load_text_templates("services/notification/templates").filters["destination"]
    assert name in describe(order)


async def test_the_checklist_asks_for_the_time_zone(web: Web) -> None:
    sam = await Shopper(web).register("sam", "staff")
    assert "use UTC To do" in (await sam.open("/staff/setup")).text
    await sam.open(PATH)
    await sam.submit("/time-zone", time_zone="Pacific/Auckland")
    assert "Set the time zone Pacific/Auckland Take" in (await sam.open("/staff/setup")).text


async def test_the_checklist_asks_to_replace_the_sample_rates(web: Web) -> None:
    sam = await Shopper(web).register("sam", "staff")
    await sam.open(PATH)
    await sam.submit("/time-zone", time_zone="Pacific/Auckland")
    assert "pay sample shipping rates To do" in (await sam.open("/staff/setup")).text
    table = await web.call("shipping.GetRates")
    await web.call("shipping.PutRates", zones=table.zones, rates=table.rates[:2])
    assert "Check shipping 2 rates in USD Set the" in (await sam.open("/staff/setup")).text
