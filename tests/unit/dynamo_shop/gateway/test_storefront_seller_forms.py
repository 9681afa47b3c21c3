"""A seller's refused form changes nothing, and the ledger shows goods and balances."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from shop.catalog import background_work
from shop.pages import Shopper, enter_card, running_storefront

pytestmark = pytest.mark.slow


@pytest.fixture
async def bob(tmp_path: Path) -> AsyncIterator[Shopper]:
    async with running_storefront(tmp_path) as web:
        bob = await Shopper(web).register("bob", "seller")
        await bob.open("/seller")
        await bob.submit("/seller", name="Mug World")
        yield bob


async def test_a_refused_save_changes_nothing(bob: Shopper) -> None:
    page = await bob.submit("/offers", 422, product_id="mug", price="6", difference="-1")
    assert page.invalid_fields == ["difference"]
    assert "Withdraw" not in page.text
    await bob.submit("/offers", product_id="mug", price="6", difference="50")
    page = await bob.submit("/offers", 422, product_id="mug", price="7", difference="-60")
    assert page.invalid_fields == ["difference"]
    assert "there are only 50" in page.text
    page = await bob.submit("/offers", 422, product_id="mug", price="0.00", difference="1")
    assert page.invalid_fields == ["price"]
    assert "Mug $6.00 50" in page.text


async def test_a_withdrawn_offer_starts_again_without_units(bob: Shopper) -> None:
    for _ in range(2):
        action, values = bob.page.find_form("/offers")
        values |= {"product_id": "mug", "price": "6", "difference": "3"}
        for _ in range(2):
            assert "Mug $6.00 3 " in (await bob.post(action, values)).text
        await bob.submit("/withdraw")


async def test_the_ledger_names_the_goods_and_adds_up(bob: Shopper) -> None:
    async with background_work(bob.web.shop, "seller"):
        await bob.submit("/offers", product_id="mug", price="6", difference="3")
        ann = await Shopper(bob.web).register("ann")
        await ann.buy("mug")
        await bob.reload_until("$5.10 Pay out")
        await ann.add_to_cart("mug", "2")
        await ann.open("/checkout")
        await ann.submit("/checkout")
        await ann.submit("/shipping")
        await ann.submit("/payment", **enter_card())
        await bob.reload_until("$15.30 Pay out")
        text = (await bob.submit("/USD")).text
    for row in ("-$15.30 $0.00", "$10.20 $15.30", "Sale 2 \N{MULTIPLICATION SIGN} Mug"):
        assert row in text
