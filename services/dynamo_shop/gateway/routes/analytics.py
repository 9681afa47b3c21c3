"""Live business figures for staff."""

from dynamo_shop.gateway.route import ALL, Route

GET_KPIS = Route(
    "GET /api/admin/kpis",
    "analytics.GetKpis",
    "administer",
    "Get orders, revenue, conversion, cart abandonment and oversold units.",
    accept=ALL,
)
ROUTES = (GET_KPIS,)
