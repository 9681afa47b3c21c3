"""Shipping options, tracking, the carrier's webhook and the staff's rate table."""

from starlette.requests import Request

from dynamo_protos.shop import shipping_pb2
from dynamo_shop.domain.addresses import review_address
from dynamo_shop.domain.crypto.webhooks import HEADERS
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.route import ALL, Route
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.util.concurrency import split_batches

CATALOG_BATCH_SIZE = 50
_PRIVATE = ("shipment_id", "lines")
"""A tracking id reveals neither the order nor its content."""


async def _list_options(
    visit: Visit, parcel: shipping_pb2.GetQuoteRequest
) -> shipping_pb2.ListOptionsResponse:
    parcel.address.CopyFrom(review_address(parcel.address).address)  # as a quote does
    cart = await visit.read_cart()
    quantities = {line.product_id: line.quantity for line in cart.lines}
    ids, grams = list(quantities), 0
    for batch in split_batches(ids, CATALOG_BATCH_SIZE):
        found = await visit.call("catalog.BatchGetProducts", product_ids=batch)
        grams += sum(each.weight_grams * quantities[each.product_id] for each in found.products)
    parcel.lines.extend(cart.lines)
    parcel.weight_grams, parcel.member = min(grams, 2**63 - 1), "member" in visit.claims.roles
    options: shipping_pb2.ListOptionsResponse = await visit.call("shipping.ListOptions", parcel)
    return options


async def _forward_webhook(visit: Visit, _: shipping_pb2.ReportRequest) -> shipping_pb2.Shipment:
    """Pass on the exact bytes; only the shipping service has the secret."""
    request = visit.connection
    assert isinstance(request, Request), "webhooks arrive over HTTP"
    headers = {name: request.headers.get(name, "") for name in HEADERS}
    try:
        shipment: shipping_pb2.Shipment = await visit.call(
            "shipping.ReceiveWebhook", headers=headers, body=await request.body()
        )
    except PeerFailed as error:
        if error.reason == "BAD_SIGNATURE":
            raise HttpError(401, error.reason, str(error)) from None
        raise
    return shipment


LIST_OPTIONS = Route(
    "POST /api/shipping/options",
    "shipping.ListOptions",
    "use_cart",
    "List the cart's shipping options for an address.",
    accept=("address",),
    handler=_list_options,
    lane="checkout",
)
TRACK = Route(
    "GET /api/shipments/{tracking_id}",
    "shipping.Track",
    "browse",
    "Track a shipment.",
    hide=_PRIVATE,
)
ROUTES = (
    LIST_OPTIONS,
    TRACK,
    Route(
        "POST /api/webhooks/carrier",
        "shipping.Report",
        "browse",
        "Receive a carrier's report, signed in the Standard Webhooks format.",
        accept=ALL,
        handler=_forward_webhook,
        hide=_PRIVATE,
        lane="checkout",
    ),
    Route(
        "POST /api/admin/shipments/{tracking_id}/reports",
        "shipping.Report",
        "administer",
        "Mark a shipment as in transit or delivered.",
        accept=("state",),
    ),
    Route(
        "GET /api/admin/shipping/rates", "shipping.GetRates", "administer", "Get the rate table."
    ),
    Route(
        "PUT /api/admin/shipping/rates",
        "shipping.PutRates",
        "administer",
        "Replace the rate table.",
        accept=ALL,
    ),
)
