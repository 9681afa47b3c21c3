"""Recommendations and their model versions."""

from typing import Any

from dynamo_protos.shop import recommendation_pb2
from dynamo_protos.shop.recommendation_pb2 import Recommendations, RecommendRequest
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.experiments import METHODS
from dynamo_shop.gateway.route import Route
from dynamo_shop.gateway.routes.clickstream import refuses_tracking
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.runtime.failures import PERMANENT_CODES

FALLBACK_LIMIT = 5


async def _recommend(visit: Visit, request: RecommendRequest) -> Recommendations:
    """Show the featured products while the service is unreachable."""
    try:
        found: Recommendations = await visit.call("recommendation.Recommend", request)
    except PeerFailed as error:
        if error.code in PERMANENT_CODES:
            raise
        featured = (await visit.call("catalog.ListFeatured")).products
        products = [each for each in featured if each.product_id not in request.product_ids]
        limit, method = request.limit or FALLBACK_LIMIT, METHODS["top_sellers"]
        return Recommendations(products=products[:limit], method=method, degraded=True)
    return found


def _build_route(path: str, method: str, summary: str) -> Route:
    async def recommend(visit: Visit, request: Any) -> Recommendations:
        inputs = [request.product_id] if "{product_id}" in path else []
        forwarded = RecommendRequest(
            method=METHODS[method], product_ids=inputs, limit=request.limit
        )
        return await _recommend(visit, forwarded)

    return Route(
        f"GET {path}",
        "",
        "browse",
        summary,
        accept=("limit",),
        handler=recommend,
        request=recommendation_pb2.ProductListRequest,
        response=Recommendations,
    )


FOR_YOU = Route(
    "GET /api/recommendations",
    "recommendation.Recommend",
    "browse",
    "Recommend products from the caller's clicks and purchases, or from the given products.",
    accept=("product_ids", "limit"),
    bind={"visitor_id": lambda visit: "" if refuses_tracking(visit) else visit.visitor_id},
    handler=_recommend,
)
BOUGHT_TOGETHER = _build_route(
    "/api/products/{product_id}/bought-together", "item", "List products bought with this one."
)
SIMILAR = _build_route(
    "/api/products/{product_id}/similar", "content", "List products described like this one."
)
TOP_SELLERS = _build_route("/api/top-sellers", "top_sellers", "List the top sellers.")
ROUTES = (
    FOR_YOU,
    BOUGHT_TOGETHER,
    SIMILAR,
    TOP_SELLERS,
    Route(
        "GET /api/admin/recommendations/models",
        "recommendation.ListModels",
        "administer",
        "List the model versions.",
    ),
    Route(
        "PUT /api/admin/recommendations/active-model",
        "recommendation.ActivateModel",
        "administer",
        "Serve another model version.",
        accept=("version",),
    ),
)
