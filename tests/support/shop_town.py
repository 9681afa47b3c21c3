"""A whole shop, its customers, and what must hold once all is calm again."""

import asyncio
from typing import Any

from shop_bank import Bank
from shop_in_one import ShopInOne
from shop_payments import Mailbox, Payments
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
from dynamo_shop.checkout.saga import ENDS, Stage
from dynamo_shop.domain.errors import PeerFailed

STOCK = 6
LOOK_S = 0.05
RECOVERY_S, CLOSED_S, LAST_S = 130.0, 860.0, 10.0
"""Together longer than anything is held. A shop that is closed costs nothing to simulate."""


class Town:
    """A shop, its customers, and what they were told."""

    def __init__(self, seed: int, faults: float, bank: Bank | None = None) -> None:
        """`bank`: behind the shop's own payment service, in whose place else a simple one is."""
        self.payments: Payments | Bank = bank or Payments()
        self.mailbox = Mailbox()
        paid = {"payment": self.payments} if bank is None else {"provider": bank, "vault": bank}
        others = {**paid, "email": self.mailbox}
        self.shop = ShopInOne(seed, faults=faults, others=others)
        self.front: Any = self.shop.start()
        self.answers: dict[str, set[bytes]] = {}
        self.called_off: set[str] = set()
        """Orders of which somebody tried it."""

    async def ask(self, service: str, method: str, request: Any, timeout: float = 2.0) -> Any:
        """Repeat until there is an answer or a refusal."""
        for _ in range(200):
            try:
                return await getattr(self.front.stub(service, None), method)(
                    request, timeout=timeout
                )
            except PeerFailed as error:
                if error.code in ("FAILED_PRECONDITION", "INVALID_ARGUMENT"):
                    return error
                await passing(self.shop.chance.random())
        raise AssertionError("nobody answers for minutes")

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
        request = purchase(name, "declined" if self.shop.chance.random() < 0.2 else "good")
        if isinstance(self.payments, Bank) and self.shop.chance.random() < 0.2:
            request.card_token = "asking"
        tabs = self.shop.chance.randint(1, 3)
        await asyncio.gather(*(self.tab(name, request) for _ in range(tabs)))

    async def tab(self, name: str, request: checkout_pb2.PlaceOrderRequest) -> None:
        while True:
            answer = await self.ask("checkout", "PlaceOrder", request)
            assert not isinstance(answer, PeerFailed), answer
            if answer.state == checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
                request = purchase(name, request.card_token)
                request.challenge_answer = self.shop.chance.choice(("yes", "yes", "no", ""))
                if not request.challenge_answer:
                    return  # he never comes back
            elif answer.state != checkout_pb2.CHECKOUT_STATE_PENDING:
                said = answer.SerializeToString(deterministic=True)
                self.answers.setdefault(name, set()).add(said)
                return

    async def call_off(self, name: str, buying: "asyncio.Future[None]") -> None:
        """Once somebody's order is there, race his purchase for order, payment or parcel."""
        id, orders = order_id_of(name, "buy"), self.shop.store.strong("shop_order")
        while (id.encode(), b"") not in orders.items:
            if buying.done():
                return
            await asyncio.wait([buying], timeout=LOOK_S)
        cancelled = order_pb2.ORDER_STATE_CANCELLED
        calls = (
            ("order", "Advance", order_pb2.AdvanceRequest(order_id=id, state=cancelled)),
            ("payment", "Void", payment_pb2.VoidRequest(payment_id=id, request_id="by-hand")),
            ("shipping", "CancelShipment", shipping_pb2.CancelShipmentRequest(shipment_id=id)),
        )
        self.called_off.add(id)
        await self.ask(*self.shop.chance.choice(calls))

    async def disasters(self) -> None:
        """Processes die and others are started."""
        while True:
            await passing(self.shop.chance.expovariate(1 / 0.5))
            alive = [process for process in self.shop.processes if process.is_alive]
            if len(alive) > 1 or self.shop.chance.random() < 0.5:
                self.shop.chance.choice(alive or self.shop.processes).kill()
            if len(alive) < 3:
                self.shop.start()

    async def calm(self) -> None:
        """One process is left, and everything works again."""
        self.shop.faults = self.shop.deaths = 0.0
        for process in self.shop.processes:
            process.kill()
        recovering = self.shop.start()
        await passing(RECOVERY_S)
        recovering.kill()
        await passing(CLOSED_S)
        self.shop.start()
        await passing(LAST_S)

    def check(self) -> list[Any]:
        """What holds in the end; the orders that stand."""
        told = self.shop.store.told()
        placed = [
            order_pb2.Order.FromString(data) for ((_, data),) in told.get("shop_order", {}).values()
        ]
        orders = [order for order in placed if order.state != order_pb2.ORDER_STATE_CANCELLED]
        assert {order.order_id for order in placed if order not in orders} <= self.called_off
        ((_, on_hand, shipped, holds, _),) = told["shop_stock"][b"mug", b""]
        assert (on_hand, shipped, holds) == (self.stock - len(orders), len(placed), [])
        assert len(orders) <= self.stock
        sagas = [value[6][0] for (value,) in told.get("shop_saga", {}).values()]
        assert set(sagas) <= {stage.value for stage in ENDS}
        assert sagas.count(Stage.CANCELLED.value) == len(placed) - len(orders)
        assert sagas.count(Stage.DONE.value) == len(orders)
        assert self.payments.captured() == {order.payment_id: order.total for order in orders}
        assert not self.payments.open(), "nothing is set aside for nothing"
        assert set(self.mailbox.mails) == {order.order_id for order in orders}
        bought = {order.user_id for order in placed}
        for name, answers in self.answers.items():
            (answer,) = answers
            state = checkout_pb2.Checkout.FromString(answer).state
            assert (state == checkout_pb2.CHECKOUT_STATE_CONFIRMED) == (name in bought)
        return orders


def purchase(name: str, card_token: str = "good") -> checkout_pb2.PlaceOrderRequest:
    """What a customer of that name buys."""
    return checkout_pb2.PlaceOrderRequest(
        idempotency_key="buy",
        user_id=name,
        cart_id=name,
        currency_code="EUR",
        email=f"{name}@example.com",
        card_token=card_token,
    )
