"""The cart's page changes only the units that it showed, and the customer buys what it shows."""

from pathlib import Path

import pytest
from shop.pages import Shopper, enter_quantities, running_storefront

pytestmark = pytest.mark.slow


async def read_cart(shopper: Shopper) -> dict[str, int]:
    lines = (await shopper.client.ok("GET", "/api/cart"))["lines"]
    return {line["product_id"]: int(line["quantity"]) for line in lines}


async def test_every_button_saves_the_typed_quantities(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        await web.stock("hat")
        ann = await Shopper(web).register("ann")
        await ann.add_to_cart("hat")
        action, form = (await ann.add_to_cart("mug")).find_form("/cart")
        checkout = form | {"checkout": "yes"}
        await ann.post(action, checkout | enter_quantities(hat="2", mug="many"), 422)
        assert await read_cart(ann) == {"hat": 1, "mug": 1}
        for mugs in (3, 2, 3):  # the same page again, as after the browser's Back button
            await ann.post(action, checkout | enter_quantities(hat="2", mug=str(mugs)))
            assert (ann.url, await read_cart(ann)) == ("/checkout", {"hat": 2, "mug": mugs})
        await ann.post(action, form | enter_quantities(hat="4"))
        assert await read_cart(ann) == {"hat": 4, "mug": 3}, "an old tab undoes no other change"
        await ann.submit("/cart", remove="hat", **enter_quantities(mug="5"))
        assert await read_cart(ann) == {"mug": 5}
        await ann.post("/cart/mug", form | {"quantity": "6"})
        assert await read_cart(ann) == {"mug": 6}


async def test_a_domestic_shop_shows_the_subtotal_and_shortages(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        table = await web.call("shipping.GetRates")
        domestic = [rate for rate in table.rates if rate.zone]
        await web.call("shipping.PutRates", zones=table.zones, rates=domestic)
        await web.stock("hat", "7")
        ann = Shopper(web)
        await ann.add_to_cart("hat", "100")
        page = await ann.add_to_cart("mug", "101")
        assert "Subtotal $1,607.99" in page.text
        assert page.text.count("not enough in stock") == 1


@pytest.mark.parametrize("signs_in", [False, True], ids=["guest", "merged since"])
@pytest.mark.parametrize(("typed", "left"), [("5", 9), ("2", 6), ("7", 11), ("0", 4)])
async def test_additions_from_another_device_stay(
    tmp_path: Path, typed: str, left: int, signs_in: bool
) -> None:
    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        await ann.add_to_cart("mug", "5")
        page = await ann.open("/cart")
        if signs_in:
            await ann.register("ann")
        await ann.add_to_cart("mug", "4")
        for _ in range(2):  # a double click
            ann.page = page
            shown = await ann.submit("/cart", checkout="yes", **enter_quantities(mug=typed))
            assert await read_cart(ann) == {"mug": left}
            assert ("Your cart has changed" in shown.text) == (typed != "0")


async def test_a_lower_quantity_restores_no_removed_line(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        ann = Shopper(web)
        await ann.add_to_cart("mug", "5")
        await ann.client.ok("DELETE", "/api/cart/items/mug")
        await ann.submit("/cart", **enter_quantities(mug="2"))
        assert await read_cart(ann) == {}


@pytest.mark.parametrize("mugs", ["5", "2"], ids=["left alone", "typed"])
async def test_a_refused_form_deletes_no_addition(tmp_path: Path, mugs: str) -> None:
    async with running_storefront(tmp_path) as web:
        await web.stock("hat")
        await web.stock("cap")
        ann = Shopper(web)
        for id, units in (("mug", "5"), ("hat", "1"), ("cap", "1")):
            await ann.add_to_cart(id, units)
        await ann.client.ok("POST", "/api/cart/items", product_id="mug", quantity=4)
        await ann.submit("/cart", 422, **enter_quantities(mug=mugs, hat="many", cap="3"))
        await ann.submit("/cart", **enter_quantities(hat="2"))
        assert await read_cart(ann) == {"mug": 9, "hat": 2, "cap": 3}


async def test_a_page_from_before_the_upgrade_changes_the_cart(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        await web.stock("hat")
        ann = Shopper(web)
        await ann.add_to_cart("hat")
        action, form = (await ann.add_to_cart("mug", "5")).find_form("/cart")
        del form["cart"], form["context"]
        await ann.post(action, form | {"remove": "hat"} | enter_quantities(mug="2"))
        assert await read_cart(ann) == {"mug": 2}
