"""`PlaceOrder` of the demo's API has no name for a purchase: one is made of what is asked for.

user, currency, address, email, card, and what is in the cart ─▶ idempotency key

So a caller that asks twice, because an answer was lost or a button was pressed twice, buys once. If
the cart was emptied by then, by the purchase itself, its newest order is the answer. If nothing
could be bought, that is told again for a while; then the next key is tried, for the goods may be
there by now, or the bank.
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
from dynamo_shop.domain.errors import PeerFailed, Precluded, Unsettled
from dynamo_shop.hipstershop import translated
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import asked
from dynamo_shop.runtime.service import Host

JUST_NOW_MS = 120_000
"""So long after an order the same request with an empty cart means that order, and so long after a
failure the same request is told of it."""


class Purchases:
    """Buys what is in a user's cart."""

    def __init__(self, host: Host) -> None:
        peers, self._wall_ms = host.peers, host.wall_ms
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._vault = peers.stub("vault", vault_pb2_grpc.VaultServiceStub)
        self._checkout = peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)

    async def placed(self, request: demo.PlaceOrderRequest, until: Deadline) -> demo.OrderResult:
        """The order. Raises Precluded, PeerFailed, Unsettled."""
        user_id = translated.id_of(request.user_id)
        cart = await asked(
            self._carts.GetCart, cart_pb2.GetCartRequest(cart_id=user_id), until.left_ms()
        )
        if not cart.lines:
            order = await self._just_bought(user_id, request, until)
        else:
            card = translated.native_card(request.credit_card)
            token = (await asked(self._vault.Tokenize, card, until.left_ms())).card_token
            wanted = checkout_pb2.PlaceOrderRequest(
                user_id=user_id,
                cart_id=user_id,
                currency_code=request.user_currency,
                address=translated.native_address(request.address),
                email=request.email,
                card_token=token,
            )
            named = wanted.SerializeToString(deterministic=True) + cart.context
            wanted.idempotency_key = hashlib.sha256(named).hexdigest()
            order = await self._bought(wanted, until)
        return translated.order(order, request.address, await self._tracking_id(order, until))

    async def _bought(
        self, wanted: checkout_pb2.PlaceOrderRequest, until: Deadline
    ) -> order_pb2.Order:
        while True:
            answer = await asked(self._checkout.PlaceOrder, wanted, until.left_ms())
            match answer.state:
                case checkout_pb2.CHECKOUT_STATE_CONFIRMED:
                    return answer.order
                case checkout_pb2.CHECKOUT_STATE_FAILED:
                    if await self._is_new(answer.order_id, until):
                        raise Precluded(answer.reason, f"nothing was bought: {answer.reason}")
                    last = wanted.idempotency_key.encode()
                    wanted.idempotency_key = hashlib.sha256(last).hexdigest()
                    continue
                case checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
                    told = "the card's holder has to confirm, which this API cannot ask for"
                    raise Precluded("CHALLENGE_REQUIRED", told)
            if until.is_over(100):
                raise Unsettled("the purchase is underway; repeat the call to learn how it ends")

    async def _is_new(self, order_id: str, until: Deadline) -> bool:
        """Whether a purchase has ended just now."""
        request = checkout_pb2.GetSagaRequest(order_id=order_id)
        saga = await asked(self._checkout.GetSaga, request, until.left_ms())
        return saga.steps[-1].at_ms > self._wall_ms() - JUST_NOW_MS

    async def _just_bought(
        self, user_id: str, request: demo.PlaceOrderRequest, until: Deadline
    ) -> order_pb2.Order:
        """The newest order, if this request may have made it. Raises Precluded."""
        newest = order_pb2.ListOrdersRequest(user_id=user_id, limit=1)
        answer = await asked(self._orders.ListOrders, newest, until.left_ms())
        for order in answer.orders:
            is_new = order.placed_ms > self._wall_ms() - JUST_NOW_MS
            asked_for = (
                request.email,
                request.user_currency,
                translated.native_address(request.address),
            )
            if is_new and asked_for == (order.email, order.total.currency_code, order.address):
                return order
        raise Precluded("CART_EMPTY", f"there is nothing in the cart of {request.user_id!r}")

    async def _tracking_id(self, order: order_pb2.Order, until: Deadline) -> str:
        """The parcel's, which the purchase makes as well, under the same id."""
        parcel = shipping_pb2.CreateShipmentRequest(
            shipment_id=order.order_id,
            address=order.address,
            lines=[
                common_pb2.Line(product_id=line.product_id, quantity=line.quantity)
                for line in order.lines
            ],
        )
        try:
            sent = await asked(self._shipping.CreateShipment, parcel, until.left_ms())
        except PeerFailed:
            return ""  # it is bought all the same, and sent later
        return sent.tracking_id
