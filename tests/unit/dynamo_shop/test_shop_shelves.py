"""What a visitor is shown: featured products, pages of all, and what goes with what he looks at."""

import csv
import gzip
from collections import Counter
from collections.abc import AsyncIterator
from importlib.resources import files
from typing import Any

import pytest
import pytest_asyncio
from shop_store import MemoryStore
from shop_world import FakeTables, Shop, running_shop

from dynamo_protos.shop import (
    catalog_pb2,
    common_pb2,
    recommendation_pb2,
    recommendation_pb2_grpc,
)
from dynamo_shop.catalog.servicer import FEATURED_MAX, PAGE_MAX
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.recommendation.learning import RELATED_MAX, related_products
from dynamo_shop.recommendation.logic import ASKED_MAX, LIMIT_MAX
from dynamo_shop.runtime.peers import asked

PRICE = common_pb2.Money(currency_code="USD", units=8)


class Shelves:
    """A catalog, and recommendations beside it."""

    def __init__(self, shop: Shop) -> None:
        self.catalog, self.tables = shop.catalog, shop.tables
        self._recommend: Any = recommendation_pb2_grpc.RecommendationServiceStub(shop.channel)

    async def put(self, id: str, category: str = "", featured: bool = True) -> None:
        product = catalog_pb2.Product(
            product_id=id, name=id, price=PRICE, categories=[category], featured=featured
        )
        await self.catalog.PutProduct(catalog_pb2.PutProductRequest(product=product))

    async def featured(self) -> list[str]:
        found = await self.catalog.ListFeatured(catalog_pb2.ListFeaturedRequest())
        return [product.product_id for product in found.products]

    async def beside(self, *ids: str, limit: int = 0) -> list[str]:
        request = recommendation_pb2.ListRecommendationsRequest(product_ids=ids, limit=limit)
        found = await asked(self._recommend.ListRecommendations, request, 2000)
        return list(found.product_ids)


@pytest_asyncio.fixture
async def shelves() -> AsyncIterator[Shelves]:
    tables = FakeTables()
    tables.known["shop_product"] = MemoryStore().table("shop_product")  # type: ignore[assignment]
    async with running_shop(names=["catalog", "recommendation"], tables=tables) as shop:
        yield Shelves(shop)


async def test_featured_products_are_those_that_say_so_now(shelves: Shelves) -> None:
    for id in ("pot", "mug", "cup"):
        await shelves.put(id)
    await shelves.put("cup", featured=False)
    assert await shelves.featured() == ["mug", "pot"]
    await shelves.catalog.DeleteProduct(catalog_pb2.DeleteProductRequest(product_id="pot"))
    assert await shelves.featured() == ["mug"]
    places = [entry async for entry in shelves.tables.table("shop_featured").query("featured")]
    assert [place.sort_key for place in places] == [b"mug"], "others may have the places"
    kept = catalog_pb2.GetProductRequest(product_id="pot", even_removed=True)
    assert (await shelves.catalog.GetProduct(kept)).removed, "a cart may still show it"
    with pytest.raises(PeerFailed, match="there is no product"):
        await asked(
            shelves.catalog.GetProduct, catalog_pb2.GetProductRequest(product_id="pot"), 1000
        )


async def test_all_products_come_in_pages(shelves: Shelves) -> None:
    ids = [f"p{number:02}" for number in range(FEATURED_MAX + 1)]
    for id in ids:
        await shelves.put(id)
    assert await shelves.featured() == ids[:FEATURED_MAX]
    seen, token = [], b""
    while True:
        request = catalog_pb2.ListProductsRequest(limit=20, page_token=token)
        page = await shelves.catalog.ListProducts(request)
        seen += [product.product_id for product in page.products]
        token = page.next_page_token
        if not token:
            break
    assert seen == ids
    request = catalog_pb2.ListProductsRequest(limit=PAGE_MAX + 1)
    with pytest.raises(PeerFailed) as failed:
        await asked(shelves.catalog.ListProducts, request, 1000)
    assert failed.value.code == "RESOURCE_EXHAUSTED"


async def test_what_was_bought_together_comes_first_then_what_is_alike(shelves: Shelves) -> None:
    for id, category in (("pot", "tea"), ("cup", "tea"), ("hat", "wool"), ("mug", "tea")):
        await shelves.put(id, category)
    assert await shelves.beside("mug") == ["cup", "pot", "hat"]
    related = shelves.tables.table("shop_related")
    await related.put("mug", ["gone", "hat", "mug"])
    assert await shelves.beside("mug") == ["hat", "cup", "pot"]
    assert await shelves.beside("mug", "hat", limit=1) == ["cup"]


async def test_recommendations_are_bounded(shelves: Shelves) -> None:
    await shelves.put("mug")
    assert await shelves.beside(*(f"p{number}" for number in range(2 * ASKED_MAX))) == ["mug"]
    with pytest.raises(PeerFailed):
        await shelves.beside(limit=LIMIT_MAX + 1)
    basket = {f"p{number}" for number in range(2 * RELATED_MAX)}
    assert {len(others) for _, others in related_products([basket, basket])} == {RELATED_MAX}


@pytest.mark.slow
def test_what_was_learned_beats_what_is_popular() -> None:
    """Of each later basket one product is hidden and looked for among ten."""
    baskets: dict[str, set[str]] = {}
    path = files("dynamo_bench").joinpath("data/online_retail_20000.csv.gz")
    with path.open("rb") as packed, gzip.open(packed, "rt", encoding="utf-8") as text:
        for row in csv.DictReader(text):
            baskets.setdefault(row["InvoiceNo"], set()).add(row["StockCode"])
    known = [basket for basket in baskets.values() if len(basket) > 1]
    early, late = known[: len(known) * 4 // 5], known[len(known) * 4 // 5 :]
    related = dict(related_products(early))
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
