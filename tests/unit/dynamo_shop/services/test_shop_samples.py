"""A shop that has a name or uses Stripe sells no sample product, and at no sample rate."""

from pathlib import Path

import pytest
from shop.catalog import background_work
from shop.gateway import ADDRESS, Web, running_gateway
from timing.polling import eventually

from dynamo_shop.domain.stripe_settings import PUBLISHABLE_KEY
from dynamo_shop.tools.local.seed_data import load_sample_products, seed_demo

pytestmark = pytest.mark.slow

SAMPLE_IDS = [each.product_id for each in load_sample_products()]


@pytest.fixture(params=["name", "stripe"])
def ending(request: pytest.FixtureRequest) -> str:
    return str(request.param)


async def end_demo(web: Web, ending: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if ending == "name":
        await web.call("config.PutShopProfile", name="Mugs")
    else:
        monkeypatch.setenv(PUBLISHABLE_KEY, "pk_test_dummy")


async def list_samples(web: Web) -> list[str]:
    found = await web.call("catalog.BatchGetProducts", product_ids=SAMPLE_IDS)
    return [each.product_id for each in found.products]


async def test_only_entered_rates_apply(
    tmp_path: Path, ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_gateway(tmp_path) as web:
        await end_demo(web, ending, monkeypatch)
        listed = await web.call("currency.ListCurrencies")
        assert listed.currency_codes == listed.known_currency_codes == ["USD"]
        assert (listed.uses_sample_rates, listed.version) == (False, 0)
        sam, ann = await web.sign_up("sam", "staff"), await web.sign_up("ann")
        await web.stock("mug", "10")
        await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
        body = {"address": ADDRESS, "currency_code": "TRY"}
        assert (await ann.post("/api/checkout/quote", json=body)).status_code == 422

        settings = await sam.ok("GET", "/api/admin/currencies")
        settings["rates"] = [{"currency_code": "TRY", "rate": "100"}]
        settings["offered_currency_codes"] = ["TRY"]
        await sam.ok("PUT", "/api/admin/currencies", **settings)
        quote = await ann.ok("POST", "/api/checkout/quote", **body)
        assert quote["total"] == {"currency_code": "TRY", "amount": "1899.00"}


async def test_the_samples_are_withdrawn_unless_renamed(
    tmp_path: Path, ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_gateway(tmp_path) as web:
        await seed_demo(web.gateway.peers, None)
        own = await web.call("catalog.GetProduct", product_id=SAMPLE_IDS[0])
        own.name = "Our sunglasses"
        await web.call("catalog.PutProduct", product=own)

        async def are_withdrawn() -> bool:
            return await list_samples(web) == [own.product_id]

        async with background_work(web.shop, "config"):
            await web.call("config.PutShopProfile", legal_pages={"terms": "Pay first."})
            assert await list_samples(web) == SAMPLE_IDS
            await end_demo(web, ending, monkeypatch)
            if ending == "name":
                await eventually(are_withdrawn)
        async with background_work(web.shop, "config"):  # Stripe is turned on by a restart
            await eventually(are_withdrawn)


async def test_only_a_demo_gets_samples(
    tmp_path: Path, ending: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_gateway(tmp_path) as web:
        await end_demo(web, ending, monkeypatch)
        await seed_demo(web.gateway.peers, None)
        assert not await list_samples(web)
