"""Collects the final state of every service after a shop chaos run."""

import asyncio
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import grpc.aio

from dynamo_bench.shop.buyers import ABANDONED_PRODUCT, PRODUCT, Purchase, Sales
from dynamo_bench.shop.calls import Retrier
from dynamo_bench.shop.stubs import Stubs
from dynamo_protos.shop import (
    checkout_pb2,
    inventory_pb2,
    order_pb2,
    pricing_pb2,
    provider_pb2,
)

FINAL = ("done", "failed", "cancelled")
POLL_S = 0.5
CONCURRENCY = 32


class ShopState(NamedTuple):
    orders: Sequence[order_pb2.Order]
    stock: inventory_pb2.Stock
    abandoned_released: bool
    """Whether all abandoned reservations have been released."""
    stages: Counter[str]
    """Purchases by saga stage."""
    captured: dict[str, int]
    """Amount net of refunds, in nanos, by payment id."""
    open_authorizations: set[str]
    """Payments with an authorization that was neither captured nor voided."""
    mails: dict[str, int]
    """Deliveries by order id."""
    changed: int
    """Purchases whose response changed when the request was repeated."""
    redemptions: int = 0
    """Of the capped promotion."""


class Inspector:
    def __init__(self, shop: Stubs, provider: Any, mails: Path, retrier: Retrier) -> None:
        self._shop, self._provider, self._mails = shop, provider, mails
        self._retrier, self._slots = retrier, asyncio.Semaphore(CONCURRENCY)

    async def seen(
        self,
        sales: Sales,
        names: Iterable[str],
        is_idempotent: Callable[[Purchase], Awaitable[bool]] | None = None,
    ) -> ShopState:
        """Wait for all sagas to finish and return the shop's state. Raises RetryTimeout.

        `is_idempotent` repeats a purchase; the default does so over gRPC.
        """
        purchases = sales.purchases
        stages = Counter(await asyncio.gather(*(self._stage(each) for each in purchases)))
        abandoned_released = await self._is_free(ABANDONED_PRODUCT)
        request = inventory_pb2.GetAvailabilityRequest(product_ids=[PRODUCT])
        stock = (await self._call(self._shop.inventory.GetAvailability, request)).stocks[0]
        orders = await asyncio.gather(*(self._orders(name) for name in names))
        captured, open_authorizations = await self._ledger()
        again = await asyncio.gather(*map(is_idempotent or self._is_idempotent, purchases))
        listed = await self._call(
            self._shop.pricing.ListPromotions, pricing_pb2.ListPromotionsRequest()
        )
        return ShopState(
            [order for each in orders for order in each],
            stock,
            abandoned_released,
            stages,
            captured,
            open_authorizations,
            count_mails(self._mails),
            again.count(False),
            sum(each.redemptions for each in listed.promotions),
        )

    async def _stage(self, purchase: Purchase) -> str:
        """Return the final saga stage, or the current one at the deadline."""
        request = checkout_pb2.GetSagaRequest(order_id=purchase.checkout.order_id)
        while True:
            stage = str((await self._call(self._shop.checkout.GetSaga, request)).stage)
            if stage in FINAL or self._retrier.is_near_deadline:
                return stage
            await asyncio.sleep(POLL_S)

    async def _is_free(self, product_id: str) -> bool:
        """Try to remove all stock; any reservation, even an expired one, prevents that."""
        while True:
            query = inventory_pb2.GetAvailabilityRequest(product_ids=[product_id])
            stock = (await self._call(self._shop.inventory.GetAvailability, query)).stocks[0]
            if not stock.on_hand:
                return True
            take = inventory_pb2.AdjustRequest(
                product_id=product_id, difference=-stock.on_hand, request_id=secrets.token_hex(16)
            )
            try:
                await self._call(self._shop.inventory.Adjust, take)
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
                    raise
            if self._retrier.is_near_deadline:
                return False
            await asyncio.sleep(POLL_S)

    async def _orders(self, user_id: str) -> Sequence[order_pb2.Order]:
        request = order_pb2.ListOrdersRequest(user_id=user_id, limit=100)
        orders: list[order_pb2.Order] = []
        while True:
            response = await self._call(self._shop.orders.ListOrders, request)
            orders += response.orders
            if not response.next_page_token:
                return orders
            request.page_token = response.next_page_token

    async def _is_idempotent(self, purchase: Purchase) -> bool:
        again = await self._call(self._shop.checkout.PlaceOrder, purchase.request)
        return bool(again == purchase.checkout)

    async def _ledger(self) -> tuple[dict[str, int], set[str]]:
        captured, open_authorizations, last = Counter[str](), Counter[str](), 0
        while True:
            request = provider_pb2.ListLedgerRequest(after=last)
            entries = (await self._call(self._provider.ListLedger, request)).entries
            if not entries:
                return dict(captured), {id for id, nanos in open_authorizations.items() if nanos}
            for entry in entries:
                last = entry.entry
                if entry.result == "succeeded":
                    _apply_entry(entry, captured, open_authorizations)

    async def _call(self, method: Any, request: Any) -> Any:
        async with self._slots:
            return await self._retrier.call(method, request)


def _apply_entry(
    entry: provider_pb2.LedgerEntry, captured: Counter[str], open_authorizations: Counter[str]
) -> None:
    nanos, id = _nanos(entry.amount), entry.payment_id
    match entry.kind:
        case "authorize" | "confirm":
            open_authorizations[id] += nanos
        case "capture":
            open_authorizations[id] -= nanos
            captured[id] += nanos
        case "void":
            open_authorizations[id] = 0
        case "refund":
            captured[id] -= nanos


def count_mails(directory: Path) -> dict[str, int]:
    """Count deliveries of confirmations, whose file names start with their order id."""
    deliveries = {}
    for file in directory.glob(f"o{'[0-9a-f]' * 24}@*.eml"):
        with file.open("rb") as mail:
            deliveries[file.name.partition("@")[0]] = int(mail.readline().split()[1])
    return deliveries


def _nanos(money: Any) -> int:
    return int(money.units) * 10**9 + int(money.nanos)
