"""More customers than goods: each buys one, and tries again until all is sold.

cart ─▶ card ─▶ PlaceOrder, with the same key until it has ended ─┬─▶ bought: done
   ▲                                                              └─▶ declined, or nothing left now
   └────────────────── while any are on the shelves ──────────────────────────────┘

Some have a card without money first; so goods come back, and others get them. Some only hold goods
and never come again.
"""

import asyncio
from collections.abc import Sequence
from itertools import count
from random import Random
from typing import Any, NamedTuple

import grpc.aio

from dynamo_bench.shop.calls import GaveUp, Patience
from dynamo_bench.shop.stubs import Stubs
from dynamo_protos.shop import (
    cart_pb2,
    checkout_pb2,
    common_pb2,
    inventory_pb2,
    vault_pb2,
)

PRODUCT, LEFT_LYING = "6E92ZMYYFZ", "L9ECAV7KIM"
"""What is bought, and what is held and never fetched; both are in the catalog of a new shop."""
GOOD, DECLINED = "4242424242424242", "4000000000000002"
DECLINED_EVERY = 5
"""One customer of so many has such a card first."""
AGAIN_S = 1.0
"""On average, before somebody looks again whether anything came back."""
HOLD_MS = 10_000
"""For so long goods are held that nobody fetches."""
DECLINES = ("CARD_DECLINED", "OUT_OF_STOCK", "TIMED_OUT")
"""What a customer may be told; the last if those who take part were dead for a minute."""


class Purchase(NamedTuple):
    """One key, and how its purchase ended for the customer."""

    request: checkout_pb2.PlaceOrderRequest
    checkout: checkout_pb2.Checkout


class Buyers:
    """All customers, and what they were told."""

    def __init__(self, shops: Sequence[Stubs], vault: Any, patience: Patience, seed: int) -> None:
        """`shops`: processes that serve the same; customers go to any."""
        self._shops, self._vault, self._patience = shops, vault, patience
        self._chance = Random(seed)
        self.is_closing = False
        """Whether nobody begins another purchase."""
        self.purchases: list[Purchase] = []
        self.unanswered = 0
        """Purchases whose end nobody was told in time."""
        self.refusals: list[str] = []
        """What no customer should ever hear."""

    async def buy(self, number: int) -> None:
        """One customer."""
        name = f"buyer-{number}"
        try:
            await self._fill_cart(name)
            card = DECLINED if number % DECLINED_EVERY == 0 else GOOD
            for attempt in count():
                reason = await self._purchase(name, f"{name}-{attempt}", card)
                if not reason or self.is_closing or not await self._any_left():
                    return
                if reason not in DECLINES:
                    self.refusals.append(reason)
                card = GOOD
                await asyncio.sleep(self._chance.uniform(0, 2 * AGAIN_S))
                if self.is_closing:
                    return
        except GaveUp:
            self.unanswered += 1
        except grpc.aio.AioRpcError as error:
            self.refusals.append(f"{error.code().name}: {error.details()}")

    async def leave_lying(self, number: int) -> None:
        """Hold one, and never come again."""
        request = inventory_pb2.ReserveRequest(
            reservation_id=f"forgotten-{number}",
            lines=[common_pb2.Line(product_id=LEFT_LYING, quantity=1)],
            ttl_ms=HOLD_MS,
        )
        try:
            await self._patience.asked(self._shop().inventory.Reserve, request)
        except GaveUp:
            self.unanswered += 1
        except grpc.aio.AioRpcError as error:
            # An answer that was lost for longer than the hold lasts.
            if error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
                self.refusals.append(f"{error.code().name}: {error.details()}")

    async def _fill_cart(self, name: str) -> None:
        request = cart_pb2.AddItemRequest(
            cart_id=name, product_id=PRODUCT, quantity=1, request_id="first"
        )
        for _ in range(self._chance.randint(1, 2)):  # a nervous finger
            await self._patience.asked(self._shop().carts.AddItem, request)

    async def _purchase(self, name: str, key: str, card: str) -> str:
        """Why nothing was bought; empty: it was. Raises GaveUp, AioRpcError."""
        wanted = vault_pb2.TokenizeRequest(
            number=card, security_code="123", expiration_year=2099, expiration_month=12
        )
        token = (await self._patience.asked(self._vault.Tokenize, wanted)).card_token
        request = checkout_pb2.PlaceOrderRequest(
            idempotency_key=key,
            user_id=name,
            cart_id=name,
            currency_code="USD",
            email=f"{name}@example.com",
            card_token=token,
        )
        while True:
            checkout = await self._patience.asked(self._shop().checkout.PlaceOrder, request)
            if checkout.state != checkout_pb2.CHECKOUT_STATE_PENDING:
                self.purchases.append(Purchase(request, checkout))
                return str(checkout.reason)

    async def _any_left(self) -> bool:
        """Whether any are on the shelves, held or not."""
        request = inventory_pb2.GetAvailabilityRequest(product_ids=[PRODUCT])
        answer = await self._patience.asked(self._shop().inventory.GetAvailability, request)
        return bool(answer.stocks[0].on_hand)

    def _shop(self) -> Stubs:
        return self._chance.choice(self._shops)
