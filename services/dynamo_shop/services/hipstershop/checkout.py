"""Idempotent `PlaceOrder` for the Online Boutique API, which has no idempotency key.

The key is a hash of the user, currency, address, email, card and cart context, so a retry or double
click buys once. If the purchase has already emptied the cart, the newest order is returned. A
failure is replayed for a while; then a derived key is tried, since its cause may be gone.
"""

import hashlib

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    checkout_pb2,
    checkout_pb2_grpc,
    common_pb2,
    order_pb2,
    order_pb2_grpc,
    shipping_pb2,
    shipping_pb2_grpc,
    vault_pb2_grpc,
)
from dynamo_shop.domain.errors import FailedPrecondition, Indeterminate, PeerFailed
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.hipstershop import translated
from dynamo_shop.util.deadline import Deadline

RETRY_WINDOW_MS = 120_000
"""How long after a purchase an identical request counts as a retry."""


class CheckoutAdapter:
    def __init__(self, host: ServiceHost) -> None:
        peers, self._wall_ms = host.peers, host.wall_ms
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._vault = peers.stub("vault", vault_pb2_grpc.VaultServiceStub)
        self._checkout = peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)

    async def place_order(
        self, request: demo.PlaceOrderRequest, deadline: Deadline
    ) -> demo.OrderResult:
        """Buy the user's cart. Raises FailedPrecondition, PeerFailed or Indeterminate."""
        user_id = translated.to_native_id(request.user_id)
        cart = await call_peer(
            self._carts.GetCart,
            cart_pb2.GetCartRequest(
                cart_id=user_id, require_replica=True, display=cart_pb2.CART_DISPLAY_NONE
            ),
            deadline.left_ms(),
        )
        if not cart.lines:
            order = await self._find_recent_order(user_id, request, deadline)
        else:
            card = translated.to_native_card(request.credit_card)
            token = (await call_peer(self._vault.Tokenize, card, deadline.left_ms())).card_token
            purchase = checkout_pb2.PlaceOrderRequest(
                user_id=user_id,
                cart_id=user_id,
                currency_code=request.user_currency,
                address=translated.to_native_address(request.address),
                email=request.email,
                card_token=token,
            )
            fingerprint = purchase.SerializeToString(deterministic=True) + cart.context
            purchase.idempotency_key = hashlib.sha256(fingerprint).hexdigest()
            order = await self._buy(purchase, deadline)
        return translated.to_demo_order(
            order, request.address, await self._tracking_id(order, deadline)
        )

    async def _buy(
        self, purchase: checkout_pb2.PlaceOrderRequest, deadline: Deadline
    ) -> order_pb2.Order:
        while True:
            response = await call_peer(self._checkout.PlaceOrder, purchase, deadline.left_ms())
            match response.state:
                case checkout_pb2.CHECKOUT_STATE_CONFIRMED:
                    return response.order
                case checkout_pb2.CHECKOUT_STATE_FAILED:
                    if await self._is_recent(response.order_id, deadline):
                        raise FailedPrecondition(
                            response.reason, f"the purchase failed: {response.reason}"
                        )
                    last = purchase.idempotency_key.encode()
                    purchase.idempotency_key = hashlib.sha256(last).hexdigest()
                    continue
                case checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
                    message = "this API does not support card challenges; use another card"
                    raise FailedPrecondition("CHALLENGE_REQUIRED", message)
            if response.in_review:
                raise Indeterminate("the purchase awaits a manual review")
            if deadline.is_over(100):
                raise Indeterminate("the purchase is still in progress")

    async def _is_recent(self, order_id: str, deadline: Deadline) -> bool:
        """Return whether the purchase finished within the retry window."""
        request = checkout_pb2.GetSagaRequest(order_id=order_id)
        saga = await call_peer(self._checkout.GetSaga, request, deadline.left_ms())
        return saga.steps[-1].at_ms > self._wall_ms() - RETRY_WINDOW_MS

    async def _find_recent_order(
        self, user_id: str, request: demo.PlaceOrderRequest, deadline: Deadline
    ) -> order_pb2.Order:
        """Return the newest order if this request could be a retry of it."""
        newest = order_pb2.ListOrdersRequest(user_id=user_id, limit=1)
        response = await call_peer(self._orders.ListOrders, newest, deadline.left_ms())
        for order in response.orders:
            is_new = order.placed_ms > self._wall_ms() - RETRY_WINDOW_MS
            requested = (
                request.email,
                request.user_currency,
                translated.to_native_address(request.address),
            )
            if is_new and requested == (order.email, order.total.currency_code, order.address):
                return order
        raise FailedPrecondition(
            "CART_EMPTY", f"the cart of {request.user_id!r} is empty; add an item first"
        )

    async def _tracking_id(self, order: order_pb2.Order, deadline: Deadline) -> str:
        """Create the shipment for its tracking id. The saga uses the same shipment id."""
        parcel = shipping_pb2.CreateShipmentRequest(
            shipment_id=order.order_id,
            address=order.address,
            lines=[
                common_pb2.Line(product_id=line.product_id, quantity=line.quantity)
                for line in order.lines
            ],
        )
        try:
            sent = await call_peer(self._shipping.CreateShipment, parcel, deadline.left_ms())
        except PeerFailed, Indeterminate:
            return ""  # the order stands; the saga will ship it
        return sent.tracking_id
