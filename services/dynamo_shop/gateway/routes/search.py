"""Search, browsing and autocomplete."""

from dynamo_shop.gateway.route import ALL, Route
from dynamo_shop.gateway.routes.clickstream import refuses_tracking

SEARCH = Route(
    "GET /api/search",
    "search.Search",
    "browse",
    "Search the products, or browse them with an empty query.",
    accept=ALL,
    bind={"user_id": lambda visit: "" if refuses_tracking(visit) else visit.user_id},
    lane="search",
)
SUGGEST = Route(
    "GET /api/search/suggestions",
    "search.Suggest",
    "browse",
    "Complete a query.",
    accept=("prefix",),
    lane="search",
    cache_s=5,
)

ROUTES = (
    SEARCH,
    SUGGEST,
    Route(
        "GET /api/admin/search-index",
        "search.GetIndexStatus",
        "administer",
        "Describe one process's search index.",
    ),
    Route(
        "POST /api/admin/search-index/rebuild",
        "search.RebuildIndex",
        "administer",
        "Rebuild one process's search index.",
    ),
)
