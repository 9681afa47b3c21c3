"""Featured products, catalog pagination and recommendations."""

import csv
import gzip
from collections import Counter
from collections.abc import AsyncIterator
from importlib.resources import files
from typing import Any

import pytest
import pytest_asyncio
from shop.server import FakeTables, Shop, running_shop
from shop.store import MemoryStore

from dynamo_protos.shop import (
    catalog_pb2,
    common_pb2,
    recommendation_pb2,
    recommendation_pb2_grpc,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.catalog.servicer import FEATURED_MAX, PAGE_MAX
from dynamo_shop.services.recommendation.learning import count_pairs
from dynamo_shop.services.recommendation.logic import INPUT_PRODUCTS_MAX, LIMIT_MAX
from dynamo_shop.services.recommendation.pairs import RELATED_MAX

PRICE = common_pb2.Money(currency_code="USD", units=8)


class Storefront:
    """A client for the catalog and recommendation services."""

    def __init__(self, shop: Shop) -> None:
        self.catalog, self.tables = shop.catalog, shop.tables
        self._recommend: Any = recommendation_pb2_grpc.RecommendationServiceStub(shop.channel)

    async def put(self, id: str, category: str = "", featured: bool = True) -> None:
        product = catalog_pb2.Product(
            product_id=id, name=id, price=PRICE, categories=[category], featured=featured
        )
        await self.catalog.PutProduct(catalog_pb2.PutProductRequest(product=product))

    async def featured(self) -> list[str]:
        response = await self.catalog.ListFeatured(catalog_pb2.ListFeaturedRequest())
        return [product.product_id for product in response.products]

    async def recommend(self, *ids: str, limit: int = 0) -> list[str]:
        request = recommendation_pb2.ListRecommendationsRequest(product_ids=ids, limit=limit)
        response = await call_peer(self._recommend.ListRecommendations, request, 2000)
        return list(response.product_ids)


@pytest_asyncio.fixture
async def storefront() -> AsyncIterator[Storefront]:
    tables = FakeTables()
    tables.known["shop_product"] = MemoryStore().table("shop_product")  # type: ignore[assignment]
    async with running_shop(names=["catalog", "recommendation"], tables=tables) as shop:
        yield Storefront(shop)


async def test_featured_list_follows_updates(storefront: Storefront) -> None:
    for id in ("pot", "mug", "cup"):
        await storefront.put(id)
    await storefront.put("cup", featured=False)
    assert await storefront.featured() == ["mug", "pot"]
    await storefront.catalog.DeleteProduct(catalog_pb2.DeleteProductRequest(product_id="pot"))
    assert await storefront.featured() == ["mug"]
    places = [entry async for entry in storefront.tables.table("shop_featured").query("featured")]
    assert [place.sort_key for place in places] == [b"mug"], "unfeatured products leave the index"
    kept = catalog_pb2.GetProductRequest(product_id="pot", even_removed=True)
    assert (await storefront.catalog.GetProduct(kept)).removed, "a cart may still show it"
    with pytest.raises(PeerFailed, match="there is no product"):
        await call_peer(
            storefront.catalog.GetProduct, catalog_pb2.GetProductRequest(product_id="pot"), 1000
        )


async def test_products_are_paginated(storefront: Storefront) -> None:
    ids = [f"p{number:02}" for number in range(FEATURED_MAX + 1)]
    for id in ids:
        await storefront.put(id)
    assert await storefront.featured() == ids[:FEATURED_MAX]
    seen, token = [], b""
    while True:
        request = catalog_pb2.ListProductsRequest(limit=20, page_token=token)
        page = await storefront.catalog.ListProducts(request)
        seen += [product.product_id for product in page.products]
        token = page.next_page_token
        if not token:
            break
    assert seen == ids
    request = catalog_pb2.ListProductsRequest(limit=PAGE_MAX + 1)
    with pytest.raises(PeerFailed) as failed:
        await call_peer(storefront.catalog.ListProducts, request, 1000)
    assert failed.value.code == "RESOURCE_EXHAUSTED"


async def test_co_purchases_rank_above_category_matches(storefront: Storefront) -> None:
    for id, category in (("pot", "tea"), ("cup", "tea"), ("hat", "wool"), ("mug", "tea")):
        await storefront.put(id, category)
    assert await storefront.recommend("mug") == ["cup", "pot", "hat"]
    related = storefront.tables.table("shop_related")
    await related.put("mug", ["gone", "hat", "mug"])
    assert await storefront.recommend("mug") == ["hat", "cup", "pot"]
    assert await storefront.recommend("mug", "hat", limit=1) == ["cup"]


async def test_recommendations_are_bounded(storefront: Storefront) -> None:
    await storefront.put("mug")
    assert await storefront.recommend(
        *(f"p{number}" for number in range(2 * INPUT_PRODUCTS_MAX))
    ) == ["mug"]
    with pytest.raises(PeerFailed):
        await storefront.recommend(limit=LIMIT_MAX + 1)
    basket = {f"p{number}" for number in range(2 * RELATED_MAX)}
    assert {len(each.partners) for _, each in count_pairs([basket, basket])} == {RELATED_MAX}


@pytest.mark.slow
def test_learned_recommendations_beat_popularity() -> None:
    """Hold out one product of each later basket and count hits in the top ten."""
    baskets: dict[str, set[str]] = {}
    path = files("dynamo_bench").joinpath("data/online_retail_20000.csv.gz")
    with path.open("rb") as packed, gzip.open(packed, "rt", encoding="utf-8") as text:
        for row in csv.DictReader(text):
            baskets.setdefault(row["InvoiceNo"], set()).add(row["StockCode"])
    known = [basket for basket in baskets.values() if len(basket) > 1]
    early, late = known[: len(known) * 4 // 5], known[len(known) * 4 // 5 :]
    related = {id: list(each.partners) for id, each in count_pairs(early)}
    popular = [name for name, _ in Counter(id for basket in early for id in basket).most_common(99)]
    hits, popular_hits = 0, 0
    for basket in late:
        hidden, *shown = sorted(basket)
        votes: Counter[str] = Counter()
        for id in shown:
            for place, other in enumerate(related.get(id, [])):
                votes[other] += 1000 // (1 + place)
        best = [id for id, _ in votes.most_common() if id not in shown][:10]
        hits += hidden in best
        popular_hits += hidden in [id for id in popular if id not in shown][:10]
    assert hits > 2 * popular_hits > 0
