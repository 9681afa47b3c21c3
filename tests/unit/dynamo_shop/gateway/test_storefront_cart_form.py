"""The customer buys the quantities that the cart's page shows."""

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
        for mugs in (3, 1, 3):  # the same page again, as after the browser's Back button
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
