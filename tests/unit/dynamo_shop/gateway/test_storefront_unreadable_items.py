"""One item without a quorum spoils no page, and sold-out tiles still know sellers' offers."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from shop.budget import metered_shop, stock_shirts
from shop.catalog import money
from shop.pages import Shopper
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.domain.products.offers import build_offer_id
from dynamo_shop.runtime.calls import read_rpc
from dynamo_shop.services.search.index import ProductIndex
from dynamo_shop.services.search.servicer import SearchService
from dynamo_shop.services.shipping.servicer import ShippingService

pytestmark = pytest.mark.slow


def make_unreadable(shop: Any, table: str, *keys: str) -> None:
    shop.tables.strong(table).unreadable.update(keys)


async def sell_out(shop: Any, *ids: str) -> None:
    for id in ids:
        await shop.call("inventory.Adjust", product_id=id, difference=-999, request_id="gone")


@read_rpc
async def hang(service: Any, request: Any, timeout_ms: float) -> Any:
    await asyncio.Event().wait()


def test_a_product_is_sold_out_whatever_becomes_of_the_others(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=3, variants=3, categories=1)
            await sell_out(shop, "tee0-0", "tee0-1", "tee2-0", "tee2-1", "tee2-2")
            await passing(70)
            make_unreadable(shop, "shop_stock", "tee0-2", "tee1-0")
            page = await Shopper(shop).open("/product/tee0-0")
            assert "/product/tee0-0/cart" not in dict(page.forms)
            assert "Size 0 sold out 1 sold out 2 Save" in page.text
            assert "Tee 2 $5.00 Sold out" in page.text
            assert "Tee 1 $5.00 Sold out" not in page.text

    run_virtually(run())


def test_a_product_stays_sold_out_while_its_own_stock_cannot_be_read(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=1, variants=3, categories=1)
            await sell_out(shop, "tee0-0", "tee0-1")
            await passing(70)
            make_unreadable(shop, "shop_stock", "tee0-0", "tee0-1", "tee0-2")
            page = await Shopper(shop).open("/product/tee0-0")
            assert "/product/tee0-0/cart" not in dict(page.forms)
            assert "Size 0 sold out 1 sold out 2 Save" in page.text
            page = await Shopper(shop).open("/product/tee0-2")
            assert "/product/tee0-2/cart" in dict(page.forms)
            assert "We cannot check the stock" in page.text

    run_virtually(run())


def test_variants_are_sold_out_while_search_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=1, variants=3, categories=1)
            await sell_out(shop, "tee0-1")
            assert "Size 0 1 sold out 2" in (await Shopper(shop).open("/product/tee0-0")).text

    monkeypatch.setattr(SearchService, "ListAlternatives", hang)
    run_virtually(run())


def test_staff_download_orders_while_the_time_zone_cannot_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            sam = await Shopper(shop).register("sam", "staff")
            await passing(70)
            assert (await sam.client.get("/staff/orders.csv")).status_code == 200

    monkeypatch.setattr(ShippingService, "GetRates", hang)
    run_virtually(run())


def test_a_list_keeps_the_ratings_that_can_be_read(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=2, variants=2, categories=1)
            for id, users in (("tee0-0", "abc"), ("tee1-1", "ab")):
                for user in users:
                    review = {"product_id": id, "user_id": user, "stars": 3}
                    await shop.call("review.PutReview", review=review)
            await passing(70)
            make_unreadable(shop, "shop_review", "group tee0", "groups are counted")
            ann = Shopper(shop)
            text = (await ann.open("/search?q=tee")).text
            assert ("(2)" in text, "(3)" in text) == (True, False)
            assert "2 reviews" in (await ann.open("/product/tee1-0")).text

    run_virtually(run())


def test_staff_see_the_promotions_whose_uses_cannot_be_read(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            for id in "ab":
                fields = {"kind": "PROMOTION_KIND_PERCENTAGE", "percent": "5"}
                await shop.call("pricing.PutPromotion", promotion_id=id, **fields)
            make_unreadable(shop, "shop_redemption", "a")
            sam = await Shopper(shop).register("sam", "staff")
            text = (await sam.open("/staff/promotions")).text
            assert (text.count("Uses: unknown"), text.count("Uses: 0")) == (1, 1)

    run_virtually(run())


def test_a_tile_is_not_sold_out_while_a_seller_has_the_product(tmp_path: Path) -> None:
    async def run() -> None:
        async with metered_shop(tmp_path / "ledger") as shop:
            await stock_shirts(shop, groups=1, variants=1, categories=1)
            await sell_out(shop, "tee0-0")
            await shop.call("seller.PutSeller", seller={"seller_id": "sue", "name": "Sue"})
            offer = {"seller_id": "sue", "product_id": "tee0-0"}
            await shop.call("seller.PutOffer", **offer, price=money("4"))
            for units in (1, -1):
                change = {"difference": units, "request_id": f"r{units}"}
                await shop.call("seller.AdjustOfferStock", **offer, **change)
                await passing(70)
                assert ("Sold out" in (await Shopper(shop).open("/search")).text) == (units < 0)

    run_virtually(run())


def test_the_index_keeps_its_offers_across_a_restart(tmp_path: Path) -> None:
    kept, withdrawn = (build_offer_id(seller, "mug") for seller in ("sue", "tom"))
    index = ProductIndex(tmp_path)
    index.offers.apply([Product(product_id=kept), Product(product_id=withdrawn)])
    index.offers.apply([Product(product_id=withdrawn, removed=True)])
    index.commit(b"cursor")
    del index
    assert ProductIndex(tmp_path).offers.find("mug") == {kept}
