"""A promotion from the staff's form costs what they meant."""

from collections.abc import AsyncIterator
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
from shop_gateway import ADDRESS
from shop_pages import Document, Shopper, running_storefront

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.json_messages import format_amount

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
        ("shipping_options", "drone", "use standard, express"),
        ("ends_ms", "1970-01-01T00:00", "end after it starts"),
    ):
        page = await create(sam, 422, **{"percent": "10", name: text})
        assert page.invalid_fields == [name]
        assert words in page.text
    assert await list_stored(sam) == []
