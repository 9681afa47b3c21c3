"""Forecasts and purchase orders, all for staff."""

from dynamo_shop.gateway.route import ALL, Route

LIST_PURCHASE_ORDERS = Route(
    "GET /api/admin/purchase-orders",
    "replenishment.ListPurchaseOrders",
    "administer",
    "List each product's latest purchase order.",
    accept=ALL,
)
ADVANCE_PURCHASE_ORDER = Route(
    "POST /api/admin/purchase-orders/{product_id}",
    "replenishment.AdvancePurchaseOrder",
    "administer",
    "Place, receive or cancel a purchase order.",
    accept=("number", "state", "warehouse_id"),
)
ROUTES = (
    LIST_PURCHASE_ORDERS,
    ADVANCE_PURCHASE_ORDER,
    Route(
        "GET /api/admin/forecasts/{product_id}",
        "replenishment.GetForecast",
        "administer",
        "Get a product's demand forecast and reorder point.",
    ),
    Route(
        "PUT /api/admin/forecasts",
        "replenishment.PutForecasts",
        "administer",
        "Store forecasts and set their reorder points.",
        accept=ALL,
    ),
)
