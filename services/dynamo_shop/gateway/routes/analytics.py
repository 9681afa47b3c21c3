"""Live business figures for staff."""

from dynamo_shop.gateway.route import ALL, Route

GET_KPIS = Route(
    "GET /api/admin/kpis",
    "analytics.GetKpis",
    "administer",
    "Get orders, revenue, conversion, cart abandonment and oversold units.",
    accept=ALL,
)
GET_SALES = Route(
    "GET /api/admin/sales",
    "order.GetDailySales",
    "administer",
    "Get orders, revenue and refunds for each of the last 90 days.",
)
ROUTES = (GET_KPIS, GET_SALES)
