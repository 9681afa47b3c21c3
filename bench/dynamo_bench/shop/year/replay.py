"""Replays purchases and returns against a running shop, then verifies orders, payments and stock.

Request ids derive from the invoice, so every call can be retried. A permanent failure is recorded
as a difference and stops only that customer.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from decimal import Decimal
from itertools import batched
from typing import Any, NamedTuple

import grpc
import grpc.aio

from dynamo_bench.shop.year.plan import Purchase, Return, YearPlan, price_of
from dynamo_protos.shop import (
    cart_pb2,
    cart_pb2_grpc,
    catalog_pb2,
    catalog_pb2_grpc,
    checkout_pb2,
    checkout_pb2_grpc,
    common_pb2,
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    order_pb2_grpc,
    payment_pb2,
    payment_pb2_grpc,
)

STOCK = 10_000_000
TIMEOUT_S, ATTEMPTS, PAUSE_S = 10.0, 120, 0.5
OFFERS_AT_ONCE = 64
CURRENCY = "GBP"
SAMPLE_PRODUCTS = {
    *("OLJCESPC7Z", "66VCHSJNUP", "1YMWWN1N4O", "L9ECAV7KIM", "2ZYFJ3GM2N"),
    *("0PUK6V6EV0", "LS4PSXUNUM", "9SIQT8TOJO", "6E92ZMYYFZ"),
}
"""What `dynamo-shop up` adds to a new shop."""
_RETRYABLE = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "ABORTED")


class StepFailed(Exception):
    """The shop rejected or did not complete a step."""


class YearResult(NamedTuple):
    purchases: int
    returns: int
    seconds: float
    checkout_ms: list[float]
    differences: list[str]


class YearReplayer:
    def __init__(self, channel: grpc.aio.Channel, card_token: str) -> None:
        self._card_token = card_token
        self._carts: Any = cart_pb2_grpc.CartServiceStub(channel)
        self._catalog: Any = catalog_pb2_grpc.CatalogServiceStub(channel)
        self._checkout: Any = checkout_pb2_grpc.CheckoutServiceStub(channel)
        self._stock: Any = inventory_pb2_grpc.InventoryServiceStub(channel)
        self._orders: Any = order_pb2_grpc.OrderServiceStub(channel)
        self._payments: Any = payment_pb2_grpc.PaymentServiceStub(channel)
        self._products: dict[str, asyncio.Task[None]] = {}
        self._offering = asyncio.Semaphore(OFFERS_AT_ONCE)
        self._order_ids: dict[str, str] = {}
        self._checkout_ms: list[float] = []
        self._mismatches: list[str] = []

    async def replay(
        self, plan: YearPlan, at_once: int, report: Callable[[int], None] = lambda done: None
    ) -> YearResult:
        """Replay `at_once` customers at a time, then verify. Raises AioRpcError."""
        waiting: dict[str, list[Purchase | Return]] = {}
        for step in plan.steps:
            waiting.setdefault(step.customer, []).append(step)
        done: Counter[type] = Counter()
        began = time.perf_counter()

        async def serve(customer: str) -> None:
            for step in waiting[customer]:
                await (self._buy(step) if isinstance(step, Purchase) else self._return(step))
                done[type(step)] += 1
                report(done.total())

        # Start the busiest customers first, so that they do not prolong the run.
        busiest = sorted(waiting, key=lambda customer: -len(waiting[customer]))
        await self._for_each(busiest, serve, at_once)
        seconds = time.perf_counter() - began
        await self._verify_totals(plan, waiting, at_once)
        return YearResult(
            done[Purchase], done[Return], seconds, self._checkout_ms, self._mismatches
        )

    async def _for_each(
        self, customers: Iterable[str], act: Callable[[str], Awaitable[None]], at_once: int
    ) -> None:
        """Raises AioRpcError if the shop stays unreachable."""
        waiting = iter(customers)

        async def work() -> None:
            for customer in waiting:
                try:
                    await act(customer)
                except StepFailed as error:
                    self._mismatches.append(f"customer {customer}: {error}")

        await asyncio.gather(*(work() for _ in range(at_once)))

    async def _buy(self, purchase: Purchase) -> None:
        await asyncio.gather(*(self._ensure_product(product) for product in purchase.pieces))
        lines = [common_pb2.Line(product_id=id, quantity=n) for id, n in purchase.pieces.items()]
        add = cart_pb2.AddItemsRequest(
            cart_id=purchase.customer, lines=lines, request_id=f"add.{purchase.name}"
        )
        request = checkout_pb2.PlaceOrderRequest(
            idempotency_key=purchase.name,
            user_id=purchase.customer,
            cart_id=purchase.customer,
            currency_code=CURRENCY,
            email=f"{purchase.customer}@example.com",
            card_token=self._card_token,
        )
        await _call_with_retries(self._carts.AddItems, add)
        began = time.perf_counter()
        while True:
            response = await _call_with_retries(self._checkout.PlaceOrder, request)
            if response.state != checkout_pb2.CHECKOUT_STATE_PENDING:
                break
        self._checkout_ms.append((time.perf_counter() - began) * 1000)
        if response.state != checkout_pb2.CHECKOUT_STATE_CONFIRMED:
            raise StepFailed(f"invoice {purchase.name} was not bought: {response.reason}")
        self._order_ids[purchase.name] = response.order_id

    async def _return(self, returned: Return) -> None:
        amount = sum((price_of(id) * count for id, count in returned.pieces.items()), Decimal())
        refund = payment_pb2.RefundRequest(
            payment_id=self._order_ids[returned.purchase],
            amount=_money(amount),
            request_id=returned.name,
        )
        advance = order_pb2.AdvanceRequest(  # always partial: shipping is not refunded
            order_id=refund.payment_id,
            payment_state=order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED,
        )
        await self._wait_shipped(advance.order_id)
        await _call_with_retries(self._payments.Refund, refund)
        await _call_with_retries(self._orders.Advance, advance)
        for id, count in returned.pieces.items():
            goods = inventory_pb2.ReceiveRequest(
                product_id=id, quantity=count, request_id=returned.name
            )
            await _call_with_retries(self._stock.Receive, goods)

    async def _wait_shipped(self, order_id: str) -> None:
        """Poll until the order ships, which happens after checkout. Raises StepFailed."""
        get = order_pb2.GetOrderRequest(order_id=order_id)
        for _ in range(ATTEMPTS):
            if (await _call_with_retries(self._orders.GetOrder, get)).tracking_id:
                return
            await asyncio.sleep(PAUSE_S)
        raise StepFailed(f"order {order_id} was not shipped in time")

    def _ensure_product(self, product: str) -> Awaitable[None]:
        """Create and stock the product on first use."""
        if product not in self._products:
            self._products[product] = asyncio.ensure_future(self._create_product(product))
        return self._products[product]

    async def _create_product(self, product: str) -> None:
        listing = catalog_pb2.Product(
            product_id=product, name=product, price=_money(price_of(product))
        )
        received = inventory_pb2.ReceiveRequest(
            product_id=product, quantity=STOCK, request_id="first"
        )
        async with self._offering:
            await _call_with_retries(
                self._catalog.PutProduct, catalog_pb2.PutProductRequest(product=listing)
            )
            await _call_with_retries(self._stock.Receive, received)

    async def _verify_totals(
        self, plan: YearPlan, steps: dict[str, list[Purchase | Return]], at_once: int
    ) -> None:

        async def compare(customer: str) -> None:
            spent, ordered = await self._account(customer)
            self._compare(f"customer {customer}", plan.spent[customer], spent)
            expected: Counter[str] = Counter()
            for step in steps[customer]:
                expected.update(step.pieces if isinstance(step, Purchase) else {})
            for id in sorted(expected | ordered):
                self._compare(f"customer {customer}, {id}", expected[id], ordered[id])

        await self._for_each(steps, compare, at_once)
        for products in batched(sorted(plan.sold), 50, strict=False):
            request = inventory_pb2.GetAvailabilityRequest(product_ids=products)
            for stock in (await _call_with_retries(self._stock.GetAvailability, request)).stocks:
                self._compare(stock.product_id, plan.sold[stock.product_id], STOCK - stock.on_hand)
                self._compare(f"{stock.product_id}, held", 0, stock.held)

    def _compare(self, what: str, expected: object, actual: object) -> None:
        if actual != expected:
            self._mismatches.append(f"{what}: {expected} in the file, {actual} in the shop")

    async def _account(self, customer: str) -> tuple[Decimal, Counter[str]]:
        """Return the net amount paid for goods and the quantities ordered."""
        total, token, ordered = Decimal(), "", Counter[str]()
        while True:
            request = order_pb2.ListOrdersRequest(user_id=customer, limit=100, page_token=token)
            page = await _call_with_retries(self._orders.ListOrders, request)
            for order in page.orders:
                if not order.tracking_id:
                    await self._wait_shipped(order.order_id)
                get = payment_pb2.GetPaymentRequest(payment_id=order.payment_id)
                payment = await _call_with_retries(self._payments.GetPayment, get)
                total += _amount(payment.captured) - _amount(payment.refunded)
                total -= _amount(order.shipping_cost)
                ordered.update({line.product_id: line.quantity for line in order.lines})
            token = page.next_page_token
            if not token:
                return total, ordered


async def find_real_product(channel: grpc.aio.Channel) -> str | None:
    """Return a product that is neither a sample nor from a replay. Raises AioRpcError."""
    catalog: Any = catalog_pb2_grpc.CatalogServiceStub(channel)
    token = b""
    while True:
        request = catalog_pb2.ListProductsRequest(limit=100, page_token=token)
        page = await catalog.ListProducts(request, timeout=TIMEOUT_S)
        for each in page.products:
            is_replayed = "@" in each.product_id and each.name == each.product_id
            if not (is_replayed or each.product_id in SAMPLE_PRODUCTS):
                return str(each.product_id)
        if not (token := page.next_page_token):
            return None


async def _call_with_retries(method: Any, request: Any) -> Any:
    for attempt in range(ATTEMPTS):
        try:
            return await method(request, timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            code, is_last = error.code().name, attempt == ATTEMPTS - 1
            if is_last and code == "UNAVAILABLE":
                raise
            if is_last or code not in _RETRYABLE:
                raise StepFailed(f"{type(request).__name__}: {code}: {error.details()}") from None
        await asyncio.sleep(PAUSE_S)
    raise AssertionError("the last attempt returns or raises")


def _money(amount: Decimal) -> common_pb2.Money:
    units = int(amount)
    return common_pb2.Money(
        currency_code=CURRENCY, units=units, nanos=int((amount - units) * 1_000_000_000)
    )


def _amount(money: common_pb2.Money) -> Decimal:
    return money.units + Decimal(money.nanos) / 1_000_000_000
