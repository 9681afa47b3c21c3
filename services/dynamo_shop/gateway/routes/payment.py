"""Stripe's cards, webhook and failed refunds, and the comparison that follows a restore."""

from starlette.requests import Request

from dynamo_protos.shop import payment_pb2, vault_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.route import USER_ID, Route
from dynamo_shop.gateway.visit import Visit


async def _add_card(visit: Visit, request: payment_pb2.AddStripeCardRequest) -> vault_pb2.Card:
    card: vault_pb2.Card = await visit.call("payment.AddStripeCard", request)
    if request.save:
        await visit.call("user.SaveCard", user_id=visit.user_id, card_token=card.card_token)
    return card


async def _forward_event(
    visit: Visit, event: payment_pb2.StripeEvent
) -> payment_pb2.NotifyResponse:
    """Pass on the exact bytes; only the payment service has the secret."""
    request = visit.connection
    assert isinstance(request, Request), "webhooks arrive over HTTP"
    event.body, event.signature = await request.body(), request.headers.get("stripe-signature", "")
    try:
        await visit.call("payment.ReceiveStripeEvent", event)
    except PeerFailed as error:
        if error.reason == "BAD_SIGNATURE":
            raise HttpError(401, error.reason, str(error)) from None
        raise
    return payment_pb2.NotifyResponse()


ADD_STRIPE_CARD = Route(
    "POST /api/me/stripe-cards",
    "payment.AddStripeCard",
    "use_account",
    "Exchange a Stripe.js token for a card token, and optionally save the card.",
    accept=("stripe_token", "save"),
    bind={"user_id": USER_ID},
    hide=("fingerprint", "provider_card"),
    handler=_add_card,
    lane="checkout",
)
RECEIVE_EVENT = Route(
    "POST /api/webhooks/stripe",
    "payment.ReceiveStripeEvent",
    "browse",
    "Receive an event that Stripe has signed.",
    handler=_forward_event,
    has_raw_body=True,
    lane="checkout",
)
LIST_FAILED_REFUNDS = Route(
    "GET /api/admin/failed-refunds",
    "payment.ListFailedRefunds",
    "administer",
    "List the refunds that Stripe accepted but could not deliver.",
    accept=("page_token",),
)
RETRY_FAILED_REFUND = Route(
    "POST /api/admin/failed-refunds/{refund_id}/retry",
    "payment.RetryFailedRefund",
    "administer",
    "Send a failed refund to the card again.",
    lane="checkout",
)
SETTLE_FAILED_REFUND = Route(
    "POST /api/admin/failed-refunds/{refund_id}/settle",
    "payment.SettleFailedRefund",
    "administer",
    "Record that a failed refund was paid in another way.",
    accept=("note",),
    lane="checkout",
)
GET_RECONCILIATION = Route(
    "GET /api/admin/reconciliation",
    "payment.GetReconciliation",
    "administer",
    "List what the payment provider has and a restored store lacked.",
    accept=("page_token",),
)
CLOSE_DISCREPANCY = Route(
    "POST /api/admin/reconciliation/{reference}/close",
    "payment.CloseDiscrepancy",
    "administer",
    "Take a discrepancy off that list.",
)
ROUTES = (
    *(ADD_STRIPE_CARD, RECEIVE_EVENT, GET_RECONCILIATION, CLOSE_DISCREPANCY),
    *(LIST_FAILED_REFUNDS, RETRY_FAILED_REFUND, SETTLE_FAILED_REFUND),
)
