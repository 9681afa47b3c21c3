"""A demo customer: the calls a front end would make, with retries."""

import secrets

from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    checkout_pb2,
    checkout_pb2_grpc,
    common_pb2,
    vault_pb2,
    vault_pb2_grpc,
)
from dynamo_shop.runtime.clients.currencies import list_currencies
from dynamo_shop.runtime.peers import Peers, call_with_retries
from dynamo_shop.util.deadline import Deadline

PREFERRED_CURRENCY = "EUR"
ADDRESS = common_pb2.Address(
    street_address="Keizersgracht 1", postal_code="1015 CC", city="Amsterdam", country="NL"
)
GOOD_CARD, CHALLENGED_CARD, DECLINED_CARD = (
    "4242424242424242",
    "4000002500003155",
    "4000000000009995",
)
"""Test card numbers published by payment providers; no bank has issued them."""
TIMEOUT_MS = 30_000
"""Timeout of one customer action, including retries."""


class Customer:
    """A new user with an empty cart."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self.user_id = f"demo-{secrets.token_hex(4)}"
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._checkout = peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        self._vault = peers.stub("vault", vault_pb2_grpc.VaultServiceStub)

    async def add(self, product_id: str, quantity: int, times: int = 1) -> cart_pb2.Cart:
        """Add an item, sending the same request `times` times."""
        request = cart_pb2.AddItemRequest(
            cart_id=self.user_id,
            product_id=product_id,
            quantity=quantity,
            request_id=secrets.token_hex(16),
        )
        deadline = Deadline(TIMEOUT_MS)
        carts = [
            await call_with_retries(self._carts.AddItem, request, deadline) for _ in range(times)
        ]
        return carts[-1]

    async def choose_currency(self) -> str:
        """Return the customer's own currency if the shop sells in it, and otherwise the shop's."""
        listed = await list_currencies(self._peers, TIMEOUT_MS)
        is_on_sale = PREFERRED_CURRENCY in listed.currency_codes
        return PREFERRED_CURRENCY if is_on_sale else listed.shop_currency_code

    async def quote(self) -> checkout_pb2.Quote:
        request = checkout_pb2.CreateQuoteRequest(
            cart_id=self.user_id, address=ADDRESS, currency_code=await self.choose_currency()
        )
        return await call_with_retries(self._checkout.CreateQuote, request, Deadline(TIMEOUT_MS))

    async def build_order(self, card_number: str) -> checkout_pb2.PlaceOrderRequest:
        """Tokenize the card and build a PlaceOrder request."""
        card = vault_pb2.TokenizeRequest(
            number=card_number,
            security_code="123",
            expiration_year=2099,
            expiration_month=12,
            user_id=self.user_id,
        )
        token = (
            await call_with_retries(self._vault.Tokenize, card, Deadline(TIMEOUT_MS))
        ).card_token
        return checkout_pb2.PlaceOrderRequest(
            idempotency_key=secrets.token_hex(16),
            user_id=self.user_id,
            cart_id=self.user_id,
            currency_code=await self.choose_currency(),
            address=ADDRESS,
            email=f"{self.user_id}@example.com",
            card_token=token,
        )

    async def buy(
        self, form: checkout_pb2.PlaceOrderRequest, answer: str = ""
    ) -> checkout_pb2.Checkout:
        """Place the order and wait for a result or a challenge."""
        request, deadline = checkout_pb2.PlaceOrderRequest(), Deadline(TIMEOUT_MS)
        request.CopyFrom(form)
        request.challenge_answer = answer
        while True:
            checkout = await call_with_retries(self._checkout.PlaceOrder, request, deadline)
            if checkout.state != checkout_pb2.CHECKOUT_STATE_PENDING or deadline.is_over():
                return checkout
