"""Customers who compete for limited stock, each retrying until they buy one unit or it sells out.

Some first use a declined card, which releases their stock to others. Some reserve stock and abandon
it. Some use a capped promotion or two cards, and some cancel or return what they bought.
"""

import asyncio
import time
from collections.abc import Sequence
from itertools import count
from random import Random
from typing import Any, NamedTuple

import grpc.aio

from dynamo_bench.shop.calls import Retrier, RetryTimeout
from dynamo_bench.shop.stubs import Stubs
from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    common_pb2,
    config_pb2,
    fraud_pb2,
    inventory_pb2,
    order_pb2,
    pricing_pb2,
    vault_pb2,
)

PRODUCT, ABANDONED_PRODUCT = "6E92ZMYYFZ", "L9ECAV7KIM"
"""Both are in a new shop's catalog."""
VALID_CARD, DECLINED_CARD = "4242424242424242", "4000000000000002"
DECLINED_EVERY, CODE_EVERY, SPLIT_EVERY = 5, 2, 3
CANCELS, RETURNS, HABITS = 1, 2, 7
"""A customer's number modulo HABITS says whether it cancels or returns its order."""
CODE, CODE_CAP = "CHAOS", 3
PICK_DELAY_S = 1
"""Lets cancellations race with packing."""
RETRY_PAUSE_S = 1.0
"""Mean pause before another purchase attempt."""
HOLD_MS = 10_000
"""TTL of an abandoned reservation."""
DECLINES = ("CARD_DECLINED", "OUT_OF_STOCK", "TIMED_OUT", "PROMOTION_EXHAUSTED", "FRAUD_BLOCKED")
"""Legitimate failure reasons. TIMED_OUT needs a saga participant to be down for a minute."""


class Purchase(NamedTuple):
    """A checkout request and its final response."""

    request: checkout_pb2.PlaceOrderRequest
    checkout: checkout_pb2.Checkout


class Wait(NamedTuple):
    """A purchase's first call and final response, in seconds since the sale opened."""

    started_s: float
    ended_s: float
    is_confirmed: bool


class Sales:
    """What the customers were told."""

    def __init__(self) -> None:
        self.purchases: list[Purchase] = []
        self.unanswered = 0
        """Purchases without a final response by the deadline."""
        self.unexpected_errors: list[str] = []
        self.cancelled: set[str] = set()
        """Orders whose cancellation was acknowledged."""


class Buyers(Sales):
    def __init__(self, shops: Sequence[Stubs], vault: Any, retrier: Retrier, seed: int) -> None:
        """`shops` are equivalent endpoints; each call picks one at random."""
        super().__init__()
        self._shops, self._vault, self._retrier = shops, vault, retrier
        self._rng = Random(seed)
        self.is_closing = False
        """Set to stop new purchase attempts."""
        self.waits: list[Wait] = []
        self.opened_s = time.monotonic()

    async def prepare_shop(self) -> None:
        promotion = pricing_pb2.Promotion(
            promotion_id=CODE,
            name=CODE,
            code=CODE,
            kind=pricing_pb2.PROMOTION_KIND_PERCENTAGE,
            percent="15",
            max_redemptions=CODE_CAP,
        )
        await self._retrier.call(self._shop().pricing.PutPromotion, promotion)
        delay = config_pb2.SetSettingRequest(name="warehouse.pick_delay_s", value=str(PICK_DELAY_S))
        await self._retrier.call(self._shop().config.SetSetting, delay)

    async def buy(self, number: int) -> None:
        name = f"buyer-{number}"
        try:
            await self._fill_cart(name)
            card = DECLINED_CARD if number % DECLINED_EVERY == 0 else VALID_CARD
            for attempt in count():
                started_s = time.monotonic() - self.opened_s
                checkout = await self._purchase(number, f"{name}-{attempt}", card)
                ended_s = time.monotonic() - self.opened_s
                self.waits.append(Wait(started_s, ended_s, not checkout.reason))
                if not (reason := checkout.reason):
                    await self._follow_up(number, checkout.order_id)
                if not reason or self.is_closing or not await self._any_left():
                    return
                if reason not in DECLINES:
                    self.unexpected_errors.append(reason)
                card = VALID_CARD
                await asyncio.sleep(self._rng.uniform(0, 2 * RETRY_PAUSE_S))
                if self.is_closing:
                    return
        except RetryTimeout:
            self.unanswered += 1
        except grpc.aio.AioRpcError as error:
            self.unexpected_errors.append(f"{error.code().name}: {error.details()}")

    async def abandon_reservation(self, number: int) -> None:
        request = inventory_pb2.ReserveRequest(
            reservation_id=f"forgotten-{number}",
            lines=[common_pb2.Line(product_id=ABANDONED_PRODUCT, quantity=1)],
            ttl_ms=HOLD_MS,
        )
        try:
            await self._retrier.call(self._shop().inventory.Reserve, request)
        except RetryTimeout:
            self.unanswered += 1
        except grpc.aio.AioRpcError as error:
            # FAILED_PRECONDITION is expected if the reservation expired before a retry.
            if error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
                self.unexpected_errors.append(f"{error.code().name}: {error.details()}")

    async def _fill_cart(self, name: str) -> None:
        request = cart_pb2.AddItemRequest(
            cart_id=name, product_id=PRODUCT, quantity=1, request_id="first"
        )
        for _ in range(self._rng.randint(1, 2)):  # sometimes duplicate the request
            await self._retrier.call(self._shop().carts.AddItem, request)

    async def _purchase(self, number: int, key: str, card: str) -> checkout_pb2.Checkout:
        """Return the final response, after passing any challenge or review."""
        name = f"buyer-{number}"
        tokenize = vault_pb2.TokenizeRequest(
            number=card, security_code="123", expiration_year=2099, expiration_month=12
        )
        token = (await self._retrier.call(self._vault.Tokenize, tokenize)).card_token
        request = checkout_pb2.PlaceOrderRequest(
            idempotency_key=key,
            user_id=name,
            cart_id=name,
            currency_code="USD",
            email=f"{name}@example.com",
            promotion_codes=[] if number % CODE_EVERY else [CODE],
        )
        if number % SPLIT_EVERY == 0:
            request.cards.add(
                card_token=token, amount=common_pb2.Money(currency_code="USD", units=5)
            )
        request.cards.add(card_token=token)
        while True:
            try:
                checkout: checkout_pb2.Checkout = await self._retrier.call(
                    self._shop().checkout.PlaceOrder, request
                )
            except grpc.aio.AioRpcError as error:
                if not (request.promotion_codes and _is_refusal(error)):
                    raise
                del request.promotion_codes[:]  # the code is used up
                request.idempotency_key += "-full"
                continue
            if checkout.in_review:
                approval = fraud_pb2.DecideRequest(
                    order_id=checkout.order_id, approve=True, decided_by="chaos"
                )
                await self._retrier.call(self._shop().fraud.Decide, approval)
            elif checkout.state == checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
                request.challenge_id, request.challenge_answer = checkout.challenge_id, "yes"
            elif checkout.state != checkout_pb2.CHECKOUT_STATE_PENDING:
                self.purchases.append(Purchase(request, checkout))
                return checkout

    async def _follow_up(self, number: int, id: str) -> None:
        """Cancel or return the order. One that is too late to cancel is returned."""
        call, orders = self._retrier.call, self._shop().orders
        if number % HABITS == CANCELS:
            await asyncio.sleep(self._rng.uniform(0, 2 * PICK_DELAY_S))
            try:
                await call(orders.Cancel, order_pb2.CancelOrderRequest(order_id=id))
                self.cancelled.add(id)
                return
            except grpc.aio.AioRpcError as error:
                if not _is_refusal(error):
                    raise
        if number % HABITS in (CANCELS, RETURNS):
            watch = order_pb2.WatchOrderRequest(order_id=id, wait_ms=2000)
            while not (order := (await call(orders.WatchOrder, watch)).order).tracking_id:
                watch.after_sequence = len(order.history)
            await call(
                orders.RequestReturn, order_pb2.RequestReturnRequest(order_id=id, request_id="r")
            )
            await call(
                orders.CompleteReturn, order_pb2.CompleteReturnRequest(order_id=id, return_id="r")
            )

    async def _any_left(self) -> bool:
        """Return whether any stock is on hand, reserved or not."""
        request = inventory_pb2.GetAvailabilityRequest(product_ids=[PRODUCT])
        response = await self._retrier.call(self._shop().inventory.GetAvailability, request)
        return bool(response.stocks[0].on_hand)

    def _shop(self) -> Stubs:
        return self._rng.choice(self._shops)


def _is_refusal(error: grpc.aio.AioRpcError) -> bool:
    return error.code() is grpc.StatusCode.FAILED_PRECONDITION
