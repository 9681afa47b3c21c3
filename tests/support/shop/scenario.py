"""Simulated customers of a simulated shop, and the invariants to check after recovery."""

import asyncio
import re
from collections import Counter
from copy import copy
from typing import Any

from timing.virtual_loop import passing

from dynamo_protos.shop import (
    cart_pb2,
    catalog_pb2,
    checkout_pb2,
    common_pb2,
    events_pb2,
    fraud_pb2,
    inventory_pb2,
    order_pb2,
    payment_pb2,
    shipping_pb2,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.orders import is_paid, is_shipped, payments_of, refunded_total
from dynamo_shop.services.checkout.purchase import order_id_of
from dynamo_shop.services.checkout.saga import FINAL_STAGES, Stage
from dynamo_shop.services.order.logic import from_value
from dynamo_shop.services.order.sales_sums import add_sums, decode_parts, sum_order
from shop.bank import Bank
from shop.payments import FakePayments, Mailbox
from shop.simulation import SimulatedShop

RELEASED_PATH = (
    *("cart", "catalog", "currency", "inventory", "payment"),
    *("checkout", "order", "shipping", "hipstershop"),
)
ORDER_PATH = (*RELEASED_PATH, "events", "pricing", "fraud", "warehouse")
STOCK = 6
POLL_S = 0.05
RECOVERY_S, CLOSED_S, LAST_S = 130.0, 860.0, 30.0
"""Their sum exceeds the longest hold. Time with no process running is free to simulate."""


class ShopScenario:
    """A shop, its customers and the responses they received."""

    def __init__(
        self,
        seed: int,
        faults: float,
        bank: Bank | None = None,
        services: tuple[str, ...] = ORDER_PATH,
    ) -> None:
        """With `bank`, use the real payment service; otherwise a fake one, and no events."""
        if bank is None:
            services = tuple(name for name in services if name != "events")
        self.payments: FakePayments | Bank = bank or FakePayments()
        self.mailbox = Mailbox()
        paid = {"payment": self.payments} if bank is None else {"provider": bank, "vault": bank}
        others = {**paid, "email": self.mailbox}
        self.shop = SimulatedShop(seed, faults=faults, others=others, services=services)
        self.front: Any = self.shop.start()
        self.answers: dict[str, set[bytes]] = {}
        self.cancel_attempts: set[str] = set()
        """Orders for which a cancellation was attempted."""
        self.promised_cancellations: set[str] = set()

    async def ask(self, service: str, method: str, request: Any, timeout: float = 2.0) -> Any:
        """Retry until the call succeeds or fails permanently; return the response or error."""
        for _ in range(200):
            try:
                return await getattr(self.front.stub(service, None), method)(
                    request, timeout=timeout
                )
            except PeerFailed as error:
                if error.code in ("FAILED_PRECONDITION", "INVALID_ARGUMENT"):
                    return error
                await passing(self.shop.rng.random())
        raise AssertionError("no response after 200 attempts")

    async def open(self, stock: int = STOCK) -> None:
        self.stock = stock
        price = common_pb2.Money(currency_code="USD", units=8, nanos=990_000_000)
        mug = catalog_pb2.Product(product_id="mug", name="Mug", price=price)
        await self.ask("catalog", "PutProduct", catalog_pb2.PutProductRequest(product=mug))
        received = inventory_pb2.ReceiveRequest(product_id="mug", quantity=stock, request_id="r")
        await self.ask("inventory", "Receive", received)

    async def buyer(self, name: str) -> None:
        """Fill a cart and buy it, sometimes in two tabs at once."""
        add = cart_pb2.AddItemRequest(cart_id=name, product_id="mug", quantity=1, request_id="a")
        await self.ask("cart", "AddItem", add)
        request = purchase(name, "declined" if self.shop.rng.random() < 0.2 else "good")
        if isinstance(self.payments, Bank) and self.shop.rng.random() < 0.2:
            request.card_token = "asking"
        tabs = self.shop.rng.randint(1, 3)
        await asyncio.gather(*(self.place_order(name, request) for _ in range(tabs)))

    async def place_order(self, name: str, request: checkout_pb2.PlaceOrderRequest) -> None:
        """Buy, answering challenges and deciding reviews at random."""
        request, rng = copy(request), self.shop.rng
        while True:
            answer = await self.ask("checkout", "PlaceOrder", request)
            if isinstance(answer, PeerFailed):
                assert answer.reason == "PROMOTION_REJECTED", answer
                return
            if answer.in_review:
                decision = fraud_pb2.DecideRequest(
                    order_id=answer.order_id, approve=rng.random() < 0.7, decided_by="staff"
                )
                await self.ask("fraud", "Decide", decision)
            elif answer.state == checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
                request.challenge_id = answer.challenge_id
                request.challenge_answer = rng.choice(("yes", "yes", "yes", "no", ""))
                if not request.challenge_answer:
                    return  # the customer abandons the challenge
            elif answer.state != checkout_pb2.CHECKOUT_STATE_PENDING:
                response = answer.SerializeToString(deterministic=True)
                self.answers.setdefault(name, set()).add(response)
                return

    async def cancel_order(self, name: str, buying: asyncio.Future[None]) -> None:
        """Once the order exists, race the saga to cancel the order, payment or shipment."""
        id, orders = order_id_of(name, "buy"), self.shop.store.strong("shop_order")
        while (id.encode(), b"") not in orders.items:
            if buying.done():
                return
            await asyncio.wait([buying], timeout=POLL_S)
        cancelled = order_pb2.ORDER_STATE_CANCELLED
        calls = (
            ("order", "Advance", order_pb2.AdvanceRequest(order_id=id, state=cancelled)),
            ("payment", "Void", payment_pb2.VoidRequest(payment_id=id, request_id="by-hand")),
            ("shipping", "CancelShipment", shipping_pb2.CancelShipmentRequest(shipment_id=id)),
        )
        self.cancel_attempts.add(id)
        await self.ask(*self.shop.rng.choice(calls))

    async def crash_randomly(self) -> None:
        """Kill and start processes at random, until cancelled."""
        while True:
            await passing(self.shop.rng.expovariate(1 / 0.5))
            alive = [process for process in self.shop.processes if process.is_alive]
            if len(alive) > 1 or self.shop.rng.random() < 0.5:
                self.shop.rng.choice(alive or self.shop.processes).kill()
            if len(alive) < 3:
                self.shop.start()

    async def recover(self, closed_s: float = CLOSED_S) -> None:
        """Stop injecting faults and let recovery and expiry finish. Checks the daily sales."""
        self.shop.faults = self.shop.crash_rate = 0.0
        for process in self.shop.processes:
            process.kill()
        recovering = self.shop.start()
        await passing(RECOVERY_S)
        recovering.kill()
        await passing(closed_s)
        self.shop.start()
        await passing(LAST_S)
        if "events" in self.shop.services:
            store = self.shop.store
            _check_sales(store.dump(), self.shop.flags.restore_id or store.get_restore_id())

    def check(self, has_released_orders: bool = False) -> list[Any]:
        """Check stock, money, emails, events and responses; return the uncancelled orders."""
        dump = self.shop.store.dump()
        placed = [from_value(value) for (value,) in dump.get("shop_order", {}).values()]
        orders = [order for order in placed if order.state != order_pb2.ORDER_STATE_CANCELLED]
        cancelled = {order.order_id for order in placed if order not in orders}
        assert self.promised_cancellations <= cancelled <= self.cancel_attempts
        assert all(is_paid(order) and is_shipped(order) for order in orders)
        returns = [each for order in orders for each in order.returns]
        back = [each for each in returns if each.state != order_pb2.RETURN_STATE_REQUESTED]
        assert {each.state for each in back} <= {order_pb2.RETURN_STATE_REFUNDED}
        ((_, on_hand, sold, holds, *_),) = dump["shop_stock"][b"mug", b""]
        assert on_hand == self.stock - _count_units(orders) + _count_units(back) >= 0
        assert (sold, holds) == (_count_units(placed), [])
        sagas = [value[6][0] for (value,) in dump.get("shop_saga", {}).values()]
        assert set(sagas) <= {stage.value for stage in FINAL_STAGES}
        assert sagas.count(Stage.CANCELLED.value) == len(cancelled)
        assert sagas.count(Stage.DONE.value) == len(orders)
        self._check_money(placed, orders)
        # An order that waits for the warehouse is mailed, and may still be cancelled.
        assert set(self.mailbox.mails) - cancelled == {order.order_id for order in orders}
        if (
            "events" in self.shop.services and not has_released_orders
        ):  # their past is not published
            _check_events(dump, placed)
        bought = {order.user_id for order in placed}
        for name, answers in self.answers.items():
            (answer,) = answers
            state = checkout_pb2.Checkout.FromString(answer).state
            assert (state == checkout_pb2.CHECKOUT_STATE_CONFIRMED) == (name in bought)
        return orders

    def _check_money(self, placed: list[Any], orders: list[Any]) -> None:
        """Captures minus refunds at the provider are what the orders say."""
        owed: Counter[str] = Counter()
        for order in filter(is_paid, placed):
            if order.payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED and not order.refunds:
                continue  # release 0.1.0 stored no amounts
            owed.update({each.payment_id: _nanos(each.amount) for each in payments_of(order)})
            owed.subtract({each.payment_id: _nanos(each.amount) for each in order.refunds})
        assert {id: _nanos(kept) for id, kept in self.payments.captured().items()} == +owed
        assert {id.partition(".")[0] for id in +owed} <= {order.order_id for order in orders}
        assert not self.payments.open(), "an authorization leaked"
        for order in orders:
            done = (each for each in order.returns if each.state == order_pb2.RETURN_STATE_REFUNDED)
            assert sum(_nanos(each.refund) for each in done) == refunded_total(order).nanos


def _check_events(dump: dict[str, Any], placed: list[Any]) -> None:
    """The topic has every order's history, in order, and no other order event."""
    published: dict[str, dict[str, str]] = {}
    for (topic, _), (value,) in sorted(dump.get("shop_event", {}).items()):
        for event in events_pb2.PublishRequest.FromString(value[1]).events:
            if topic == b"orders" and event.kind.startswith("order."):
                published.setdefault(event.key, {}).setdefault(event.event_id, event.kind)
    assert {id: list(kinds.items()) for id, kinds in published.items()} == {
        order.order_id: [(f"{order.order_id}/{e.sequence}", e.kind) for e in order.history]
        for order in placed
    }
    assert not dump.get("shop_dead_letter")


def _check_sales(dump: dict[str, Any], restore_id: str) -> None:
    """The stored months add up to the orders."""
    placed = [from_value(value) for (value,) in dump["shop_order"].values()]
    days = [
        day
        for (key, _), (value,) in dump["shop_sales"].items()
        if re.fullmatch(rf"{restore_id}/\d+-\d+", key.decode())
        for day in decode_parts(value).values()
    ]
    assert add_sums(days) == add_sums(sum_order(order, len(order.history)) for order in placed)


def _count_units(holders: list[Any]) -> int:
    return sum(line.quantity for each in holders for line in each.lines)


def _nanos(money: common_pb2.Money) -> int:
    return from_message("amount", money).nanos


def purchase(name: str, card_token: str = "good") -> checkout_pb2.PlaceOrderRequest:
    return checkout_pb2.PlaceOrderRequest(
        idempotency_key="buy",
        user_id=name,
        cart_id=name,
        currency_code="EUR",
        email=f"{name}@example.com",
        card_token=card_token,
    )
