"""A customer: the calls that a front end makes for one, repeated where an answer is missing."""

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
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import Peers, patiently

CURRENCY = "EUR"
ADDRESS = common_pb2.Address(
    street_address="Keizersgracht 1", postal_code="1015 CC", city="Amsterdam", country="NL"
)
GOOD, ASKS_FIRST, WITHOUT_MONEY = "4242424242424242", "4000002500003155", "4000000000009995"
"""Test cards, as payment providers publish them: no bank has issued these numbers."""
TIME_MS = 30_000
"""For one thing that the customer does."""


class Customer:
    """Somebody new, with an empty cart."""

    def __init__(self, peers: Peers) -> None:
        self.user_id = f"demo-{secrets.token_hex(4)}"
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._checkout = peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        self._vault = peers.stub("vault", vault_pb2_grpc.VaultServiceStub)

    async def add(self, product_id: str, quantity: int, times: int = 1) -> cart_pb2.Cart:
        """Put something into the cart; the same request, sent so many times."""
        request = cart_pb2.AddItemRequest(
            cart_id=self.user_id,
            product_id=product_id,
            quantity=quantity,
            request_id=secrets.token_hex(16),
        )
        until = Deadline(TIME_MS)
        carts = [await patiently(self._carts.AddItem, request, until) for _ in range(times)]
        return carts[-1]

    async def quote(self) -> checkout_pb2.Quote:
        """What the cart would cost."""
        request = checkout_pb2.CreateQuoteRequest(
            cart_id=self.user_id, address=ADDRESS, currency_code=CURRENCY
        )
        return await patiently(self._checkout.CreateQuote, request, Deadline(TIME_MS))

    async def order_form(self, card_number: str) -> checkout_pb2.PlaceOrderRequest:
        """What a press on `buy` sends; the card itself goes to the vault only."""
        card = vault_pb2.TokenizeRequest(
            number=card_number, security_code="123", expiration_year=2099, expiration_month=12
        )
        token = (await patiently(self._vault.Tokenize, card, Deadline(TIME_MS))).card_token
        return checkout_pb2.PlaceOrderRequest(
            idempotency_key=secrets.token_hex(16),
            user_id=self.user_id,
            cart_id=self.user_id,
            currency_code=CURRENCY,
            address=ADDRESS,
            email=f"{self.user_id}@example.com",
            card_token=token,
        )

    async def buy(
        self, form: checkout_pb2.PlaceOrderRequest, answer: str = ""
    ) -> checkout_pb2.Checkout:
        """How the purchase ends, or what the card's holder is asked."""
        request, until = checkout_pb2.PlaceOrderRequest(), Deadline(TIME_MS)
        request.CopyFrom(form)
        request.challenge_answer = answer
        while True:
            checkout = await patiently(self._checkout.PlaceOrder, request, until)
            if checkout.state != checkout_pb2.CHECKOUT_STATE_PENDING or until.is_over():
                return checkout
