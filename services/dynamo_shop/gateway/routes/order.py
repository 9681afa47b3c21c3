"""A customer's orders."""

from dynamo_shop.gateway.route import USER_ID, Owner, Route

ORDER = Owner("order.GetOrder")

LIST_ORDERS = Route(
    "GET /api/orders",
    "order.ListOrders",
    "use_account",
    "List your orders, newest first.",
    accept=("limit", "page_token"),
    bind={"user_id": USER_ID},
)
GET_ORDER = Route(
    "GET /api/orders/{order_id}", "order.GetOrder", "read_own", "Get an order.", owner=ORDER
)
LIST_USER_ORDERS = Route(
    "GET /api/admin/users/{user_id}/orders",
    "order.ListOrders",
    "administer",
    "List a user's orders, newest first.",
    accept=("limit", "page_token"),
)
ROUTES = (LIST_ORDERS, GET_ORDER, LIST_USER_ORDERS)
