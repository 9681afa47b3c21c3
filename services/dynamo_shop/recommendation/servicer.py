"""The method of `shop.v1.RecommendationService`: read what was learned, ask what is still sold.

shop_related    product id  -> products that are bought with it, best first

`dynamo-shop learn` writes it.
"""

import asyncio

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    recommendation_pb2,
    recommendation_pb2_grpc,
)
from dynamo_shop.domain.errors import Full
from dynamo_shop.domain.ids import check_id
from dynamo_shop.recommendation.logic import ASKED_MAX, LIMIT_DEFAULT, LIMIT_MAX, alike, voted
from dynamo_shop.runtime.calls import reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import asked
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.tables import TableSpec

RELATED = TableSpec("shop_related", "lww", {"r": 1})


class RecommendationService(recommendation_pb2_grpc.RecommendationServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls = host.calls
        self._related = host.tables.table(RELATED.name)
        self._catalog = host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)

    @reads
    async def ListRecommendations(
        self, request: recommendation_pb2.ListRecommendationsRequest, timeout_ms: float
    ) -> recommendation_pb2.ListRecommendationsResponse:
        """What goes with some products."""
        limit, until = request.limit or LIMIT_DEFAULT, Deadline(timeout_ms)
        if not 1 <= limit <= LIMIT_MAX:
            raise Full(f"limit {limit} is not within 1 to {LIMIT_MAX}")
        wanted = list(dict.fromkeys(request.product_ids))[:ASKED_MAX]
        for product_id in wanted:
            check_id("product_ids", product_id)
        items = await asyncio.gather(
            *(self._related.get(id, timeout_ms=until.left_ms()) for id in wanted)
        )
        best = voted([item.values[0] for item in items if item.values], request.product_ids)
        found = await self._sold(best[: 2 * limit], until) if best else []
        if len(found) < limit:
            found += [id for id in await self._featured(wanted, until) if id not in found]
        chosen = [id for id in found if id not in request.product_ids][:limit]
        return recommendation_pb2.ListRecommendationsResponse(product_ids=chosen)

    async def _sold(self, product_ids: list[str], until: Deadline) -> list[str]:
        """Those that the catalog has."""
        request = catalog_pb2.BatchGetProductsRequest(product_ids=product_ids[:ASKED_MAX])
        answer = await asked(self._catalog.BatchGetProducts, request, until.left_ms())
        return [product.product_id for product in answer.products]

    async def _featured(self, wanted: list[str], until: Deadline) -> list[str]:
        """What is featured, the likest first."""
        request = catalog_pb2.ListFeaturedRequest()
        answer = await asked(self._catalog.ListFeatured, request, until.left_ms())
        categories = {each.product_id: each.categories for each in answer.products}
        return alike(categories, wanted)


SERVICE = Service(
    name="recommendation",
    grpc_names=("shop.v1.RecommendationService",),
    needs=("catalog",),
    make=RecommendationService,
    register=recommendation_pb2_grpc.add_RecommendationServiceServicer_to_server,
    tables=(RELATED,),
)
