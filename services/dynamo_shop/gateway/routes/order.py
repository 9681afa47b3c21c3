"""A customer's orders, and what staff do with them."""

from dynamo_shop.gateway.route import IDEMPOTENCY_KEY, REQUEST_ID, USER_ID, Owner, Route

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
CANCEL = Route(
    "POST /api/orders/{order_id}/cancel",
    "order.Cancel",
    "change_own",
    "Cancel an order that is not packed. The refund follows.",
    owner=ORDER,
    lane="checkout",
)
REQUEST_RETURN = Route(
    "POST /api/orders/{order_id}/returns",
    "order.RequestReturn",
    "change_own",
    "Announce a return of some lines, or without `lines` of everything.",
    accept=("lines", "reason"),
    bind={"request_id": REQUEST_ID},
    owner=ORDER,
    lane="checkout",
)
ISSUE_INVOICE = Route(
    "POST /api/orders/{order_id}/invoice",
    "order.IssueInvoice",
    "change_own",
    "Get a paid order's invoice, issuing it if it has none.",
    owner=ORDER,
)
GET_INVOICE = Route(
    "GET /api/orders/{order_id}/invoice",
    "order.GetInvoice",
    "read_own",
    "Get an issued invoice.",
    owner=ORDER,
)
COMPLETE_RETURN = Route(
    "POST /api/admin/orders/{order_id}/returns/{return_id}/complete",
    "order.CompleteReturn",
    "administer",
    "Receive, restock and refund a return.",
    accept=("damaged", "force"),
    lane="checkout",
)
REJECT_RETURN = Route(
    "POST /api/admin/orders/{order_id}/returns/{return_id}/reject",
    "order.RejectReturn",
    "administer",
    "Close a return without a refund.",
    accept=("note",),
    lane="checkout",
)
SEARCH_ORDERS = Route(
    "GET /api/admin/orders",
    "order.SearchOrders",
    "administer",
    "List or search all orders, newest first.",
    accept=("query", "status", "from_date", "to_date", "limit", "page_token"),
)
SHIP = Route(
    "POST /api/admin/orders/{order_id}/ship",
    "order.ShipOrder",
    "administer",
    "Ship an order with a carrier and tracking number, or correct them.",
    accept=("tracking.carrier", "tracking.number", "tracking.url", "force"),
    lane="checkout",
)
COMPLETE = Route(
    "POST /api/admin/orders/{order_id}/complete",
    "order.CompleteOrder",
    "administer",
    "Mark a delivered order as completed.",
)
REFUND = Route(
    "POST /api/admin/orders/{order_id}/refunds",
    "order.RefundOrder",
    "administer",
    "Refund an amount, or some lines, without a return.",
    accept=("amount", "lines", "force", "reason", "expected_refunds"),
    bind={"request_id": IDEMPOTENCY_KEY},
    lane="checkout",
)
RETRY_REFUND = Route(
    "POST /api/admin/orders/{order_id}/returns/{return_id}/retry-refund",
    "order.RetryRefund",
    "administer",
    "Ask the provider again for a refund that it declined.",
    accept=("force",),
    lane="checkout",
)
SETTLE_REFUND = Route(
    "POST /api/admin/orders/{order_id}/returns/{return_id}/settle-refund",
    "order.SettleRefund",
    "administer",
    "Record that a declined refund was paid in another way.",
    accept=("note",),
    lane="checkout",
)
LIST_OPEN_RETURNS = Route(
    "GET /api/admin/returns",
    "order.ListOpenReturns",
    "administer",
    "List the orders whose returns await their parcel or their refund.",
    accept=("page_token",),
)
ROUTES = (
    *(LIST_ORDERS, GET_ORDER, LIST_USER_ORDERS, CANCEL),
    *(REQUEST_RETURN, COMPLETE_RETURN, RETRY_REFUND, SETTLE_REFUND, LIST_OPEN_RETURNS),
    *(REJECT_RETURN, SEARCH_ORDERS, SHIP, COMPLETE, REFUND, ISSUE_INVOICE, GET_INVOICE),
)
