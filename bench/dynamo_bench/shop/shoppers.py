"""Open-loop shoppers who each cycle through ACTIONS at about one action per second.

Latency is measured from an action's scheduled start and includes retries.
"""

import asyncio
import time
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

import grpc.aio

from dynamo_bench.harness.measure import LatencyStats, compute_stats
from dynamo_bench.shop.buyers import VALID_CARD
from dynamo_bench.shop.calls import Retrier, RetryTimeout
from dynamo_bench.shop.stubs import Stubs
from dynamo_protos.shop import (
    cart_pb2,
    catalog_pb2,
    checkout_pb2,
    recommendation_pb2,
    search_pb2,
    vault_pb2,
)

ACTIONS = (
    "home",
    "product",
    "add",
    "search",
    "add",
    "recommendations",
    "add",
    "quote",
    "card",
    "checkout",
)
CURRENCY = "USD"


class Shoppers:
    def __init__(self, shop: Stubs, vault: Any, retrier: Retrier, rate: float, seed: int) -> None:
        self._shop, self._vault, self._retrier = shop, vault, retrier
        self._count = max(1, round(rate))
        self._rng, self._run = Random(seed), uuid.uuid4().hex[:12]
        self._begun = 0
        self._shoppers: dict[int, _Shopper] = {}
        self._products: list[catalog_pb2.Product] = []
        self._latencies_s: dict[str, list[float]] = {action: [] for action in ACTIONS}
        self._errors: dict[str, Counter[str]] = {action: Counter() for action in ACTIONS}
        self.measured_from = float("inf")
        """Actions scheduled before this time are warm-up."""

    async def load_products(self) -> None:
        request = catalog_pb2.ListFeaturedRequest()
        response = await self._retrier.call(self._shop.catalog.ListFeatured, request)
        self._products = list(response.products)

    async def act(self, start_s: float) -> None:
        """Run the next shopper's next action, scheduled at monotonic time `start_s`."""
        index, turn = self._begun % self._count, self._begun // self._count
        self._begun += 1
        turn -= index % len(ACTIONS)  # stagger shoppers across pages
        visit, page = divmod(turn, len(ACTIONS))
        if turn < 0:
            visit, page = 0, 0
        action = ACTIONS[page]
        shopper = self._shoppers.setdefault(index, _Shopper())
        is_measured = start_s >= self.measured_from
        async with shopper.turn:
            try:
                await self._handler_for(action)(f"{self._run}-{index}-{visit}", shopper)
            except (RetryTimeout, grpc.aio.AioRpcError) as error:
                name = error.code().name if isinstance(error, grpc.aio.AioRpcError) else "NO_ANSWER"
                self._errors[action][name] += is_measured
                return
        if is_measured:
            self._latencies_s[action].append(time.monotonic() - start_s)

    def stats(self, seconds: float) -> dict[str, LatencyStats]:
        return {
            action: compute_stats(latencies_s, seconds, +self._errors[action])
            for action, latencies_s in self._latencies_s.items()
        }

    def _handler_for(self, action: str) -> Callable[[str, _Shopper], Awaitable[None]]:
        handler: Callable[[str, _Shopper], Awaitable[None]] = getattr(self, f"_{action}")
        return handler

    async def _home(self, name: str, shopper: _Shopper) -> None:
        request = catalog_pb2.ListFeaturedRequest()
        await self._retrier.call(self._shop.catalog.ListFeatured, request)

    async def _product(self, name: str, shopper: _Shopper) -> None:
        shopper.product_id = self._rng.choice(self._products).product_id
        request = catalog_pb2.GetProductRequest(product_id=shopper.product_id)
        await self._retrier.call(self._shop.catalog.GetProduct, request)

    async def _search(self, name: str, shopper: _Shopper) -> None:
        """Search for a product by its name, ranked for this shopper, and choose the first hit."""
        request = search_pb2.SearchRequest(
            query=self._rng.choice(self._products).name, user_id=name
        )
        if not (hits := (await self._retrier.call(self._shop.search.Search, request)).hits):
            raise RetryTimeout("the search found nothing")
        shopper.product_id = hits[0].product.product_id

    async def _add(self, name: str, shopper: _Shopper) -> None:
        request = cart_pb2.AddItemRequest(
            cart_id=name,
            product_id=shopper.product_id,
            quantity=1,
            request_id=uuid.uuid4().hex,
        )
        await self._retrier.call(self._shop.carts.AddItem, request)

    async def _recommendations(self, name: str, shopper: _Shopper) -> None:
        request = recommendation_pb2.ListRecommendationsRequest(product_ids=[shopper.product_id])
        await self._retrier.call(self._shop.recommendations.ListRecommendations, request)

    async def _quote(self, name: str, shopper: _Shopper) -> None:
        request = checkout_pb2.CreateQuoteRequest(cart_id=name, currency_code=CURRENCY)
        await self._retrier.call(self._shop.checkout.CreateQuote, request)

    async def _card(self, name: str, shopper: _Shopper) -> None:
        request = vault_pb2.TokenizeRequest(
            number=VALID_CARD, security_code="123", expiration_year=2099, expiration_month=12
        )
        shopper.card_token = (await self._retrier.call(self._vault.Tokenize, request)).card_token

    async def _checkout(self, name: str, shopper: _Shopper) -> None:
        """Poll until the order is confirmed."""
        request = checkout_pb2.PlaceOrderRequest(
            idempotency_key="one",
            user_id=name,
            cart_id=name,
            currency_code=CURRENCY,
            email=f"{name}@example.com",
            card_token=shopper.card_token,
        )
        state = checkout_pb2.CHECKOUT_STATE_PENDING
        while state == checkout_pb2.CHECKOUT_STATE_PENDING:
            state = (await self._retrier.call(self._shop.checkout.PlaceOrder, request)).state
        if state != checkout_pb2.CHECKOUT_STATE_CONFIRMED:
            raise RetryTimeout("the checkout was not confirmed")


class _Shopper:
    """One shopper's state; the lock keeps its actions in sequence."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self.product_id = self.card_token = ""
