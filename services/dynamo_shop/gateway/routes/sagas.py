"""Saga administration."""

from dynamo_shop.gateway.route import Route

LIST_STUCK = Route(
    "GET /api/admin/sagas",
    "checkout.ListStuckSagas",
    "administer",
    "List the purchases that keep failing, are parked or have stopped.",
    accept=("page_token",),
)
GET_SAGA = Route(
    "GET /api/admin/sagas/{order_id}", "checkout.GetSaga", "administer", "Get a purchase's steps."
)
RETRY = Route(
    "POST /api/admin/sagas/{order_id}/retry",
    "checkout.RetrySaga",
    "administer",
    "Unpark a purchase and retry its step now.",
    lane="checkout",
)
PARK = Route(
    "POST /api/admin/sagas/{order_id}/park",
    "checkout.ParkSaga",
    "administer",
    "Stop a purchase's automatic retries.",
    accept=("note",),
    lane="checkout",
)
CLOSE = Route(
    "POST /api/admin/sagas/{order_id}/close",
    "checkout.CloseSaga",
    "administer",
    "End a stopped cancellation that was resolved by hand, such as a refund by bank transfer.",
    accept=("note",),
    lane="checkout",
)
ROUTES = (LIST_STUCK, GET_SAGA, RETRY, PARK, CLOSE)
