"""Simulated customers of a simulated shop, and the invariants to check after recovery."""

import asyncio
from typing import Any

from shop_bank import Bank
from shop_payments import FakePayments, Mailbox
from shop_simulation import SimulatedShop
from virtual_loop import passing

from dynamo_protos.shop import (
    cart_pb2,
    catalog_pb2,
    checkout_pb2,
    common_pb2,
    inventory_pb2,
    order_pb2,
    payment_pb2,
    shipping_pb2,
)
from dynamo_shop.checkout.purchase import order_id_of
from dynamo_shop.checkout.saga import FINAL_STAGES, Stage
from dynamo_shop.domain.errors import PeerFailed

RELEASED_PATH = (
    *("cart", "catalog", "currency", "inventory", "payment"),
    *("checkout", "order", "shipping", "hipstershop"),
)
ORDER_PATH = (*RELEASED_PATH, "events", "pricing", "fraud", "warehouse")
STOCK = 6
POLL_S = 0.05
RECOVERY_S, CLOSED_S, LAST_S = 130.0, 860.0, 10.0
"""Their sum exceeds the longest hold. Time with no process running is free to simulate."""


class ShopScenario:
    """A shop, its customers and the responses they received."""

    def __init__(self, seed: int, faults: float, bank: Bank | None = None) -> None:
        """With `bank`, use the real payment service; otherwise use a fake one."""
        self.payments: FakePayments | Bank = bank or FakePayments()
        self.mailbox = Mailbox()
        paid = {"payment": self.payments} if bank is None else {"provider": bank, "vault": bank}
        others = {**paid, "email": self.mailbox}
        self.shop = SimulatedShop(seed, faults=faults, others=others, services=ORDER_PATH)
        self.front: Any = self.shop.start()
        self.answers: dict[str, set[bytes]] = {}
        self.cancel_attempts: set[str] = set()
        """Orders for which a cancellation was attempted."""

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
        while True:
            answer = await self.ask("checkout", "PlaceOrder", request)
            assert not isinstance(answer, PeerFailed), answer
            if answer.state == checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
                request = purchase(name, request.card_token)
                request.challenge_answer = self.shop.rng.choice(("yes", "yes", "no", ""))
                if not request.challenge_answer:
                    return  # the customer abandons the challenge
            elif answer.state != checkout_pb2.CHECKOUT_STATE_PENDING:
                response = answer.SerializeToString(deterministic=True)
                self.answers.setdefault(name, set()).add(response)
                return

    async def cancel_order(self, name: str, buying: "asyncio.Future[None]") -> None:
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

    async def recover(self) -> None:
        """Stop injecting faults and let recovery and expiry finish."""
        self.shop.faults = self.shop.crash_rate = 0.0
        for process in self.shop.processes:
            process.kill()
        recovering = self.shop.start()
        await passing(RECOVERY_S)
        recovering.kill()
        await passing(CLOSED_S)
        self.shop.start()
        await passing(LAST_S)

    def check(self) -> list[Any]:
        """Check stock, money, emails and responses; return the uncancelled orders."""
        dump = self.shop.store.dump()
        placed = [
            order_pb2.Order.FromString(data) for ((_, data),) in dump.get("shop_order", {}).values()
        ]
        orders = [order for order in placed if order.state != order_pb2.ORDER_STATE_CANCELLED]
        assert {order.order_id for order in placed if order not in orders} <= self.cancel_attempts
        ((_, on_hand, shipped, holds, _),) = dump["shop_stock"][b"mug", b""]
        assert (on_hand, shipped, holds) == (self.stock - len(orders), len(placed), [])
        assert len(orders) <= self.stock
        sagas = [value[6][0] for (value,) in dump.get("shop_saga", {}).values()]
        assert set(sagas) <= {stage.value for stage in FINAL_STAGES}
        assert sagas.count(Stage.CANCELLED.value) == len(placed) - len(orders)
        assert sagas.count(Stage.DONE.value) == len(orders)
        assert self.payments.captured() == {order.payment_id: order.total for order in orders}
        assert not self.payments.open(), "an authorization leaked"
        assert set(self.mailbox.mails) == {order.order_id for order in orders}
        bought = {order.user_id for order in placed}
        for name, answers in self.answers.items():
            (answer,) = answers
            state = checkout_pb2.Checkout.FromString(answer).state
            assert (state == checkout_pb2.CHECKOUT_STATE_CONFIRMED) == (name in bought)
        return orders


def purchase(name: str, card_token: str = "good") -> checkout_pb2.PlaceOrderRequest:
    return checkout_pb2.PlaceOrderRequest(
        idempotency_key="buy",
        user_id=name,
        cart_id=name,
        currency_code="EUR",
        email=f"{name}@example.com",
        card_token=card_token,
    )
