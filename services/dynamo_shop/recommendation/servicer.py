"""gRPC handlers for `shop.v1.RecommendationService`; see recommendation.proto.

Reads `shop_related` (product id -> related products, best first), which `dynamo-shop learn` writes.
"""

import asyncio

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    recommendation_pb2,
    recommendation_pb2_grpc,
)
from dynamo_shop.domain.errors import LimitExceeded
from dynamo_shop.domain.ids import check_id
from dynamo_shop.recommendation.logic import (
    INPUT_PRODUCTS_MAX,
    LIMIT_DEFAULT,
    LIMIT_MAX,
    merge_rankings,
    rank_by_category,
)
from dynamo_shop.runtime.calls import read_rpc
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.store.tables import TableSpec

RELATED = TableSpec("shop_related", "lww", {"r": 1})


class RecommendationService(recommendation_pb2_grpc.RecommendationServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls = host.calls
        self._related = host.tables.table(RELATED.name)
        self._catalog = host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)

    @read_rpc
    async def ListRecommendations(
        self, request: recommendation_pb2.ListRecommendationsRequest, timeout_ms: float
    ) -> recommendation_pb2.ListRecommendationsResponse:
        limit, deadline = request.limit or LIMIT_DEFAULT, Deadline(timeout_ms)
        if not 1 <= limit <= LIMIT_MAX:
            raise LimitExceeded(f"limit {limit} is not within 1 to {LIMIT_MAX}")
        inputs = list(dict.fromkeys(request.product_ids))[:INPUT_PRODUCTS_MAX]
        for product_id in inputs:
            check_id("product_ids", product_id)
        items = await asyncio.gather(
            *(self._related.get(id, timeout_ms=deadline.left_ms()) for id in inputs)
        )
        best = merge_rankings(
            [item.values[0] for item in items if item.values], request.product_ids
        )
        candidates = await self._filter_on_sale(best[: 2 * limit], deadline) if best else []
        if len(candidates) < limit:
            candidates += [
                id for id in await self._rank_featured(inputs, deadline) if id not in candidates
            ]
        chosen = [id for id in candidates if id not in request.product_ids][:limit]
        return recommendation_pb2.ListRecommendationsResponse(product_ids=chosen)

    async def _filter_on_sale(self, product_ids: list[str], deadline: Deadline) -> list[str]:
        request = catalog_pb2.BatchGetProductsRequest(product_ids=product_ids[:INPUT_PRODUCTS_MAX])
        response = await call_peer(self._catalog.BatchGetProducts, request, deadline.left_ms())
        return [product.product_id for product in response.products]

    async def _rank_featured(self, inputs: list[str], deadline: Deadline) -> list[str]:
        request = catalog_pb2.ListFeaturedRequest()
        response = await call_peer(self._catalog.ListFeatured, request, deadline.left_ms())
        categories = {each.product_id: each.categories for each in response.products}
        return rank_by_category(categories, inputs)


SERVICE = Service(
    name="recommendation",
    grpc_names=("shop.v1.RecommendationService",),
    needs=("catalog",),
    make=RecommendationService,
    register=recommendation_pb2_grpc.add_RecommendationServiceServicer_to_server,
    tables=(RELATED,),
)
