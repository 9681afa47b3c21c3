"""What the demo does, scene by scene, and what the services say afterwards.

A purchase whose card's bank asks first: so that one sees the goods held. Then a card without money,
and a button pressed twice.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from google.protobuf.message import Message

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    checkout_pb2,
    checkout_pb2_grpc,
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    order_pb2_grpc,
    payment_pb2,
    payment_pb2_grpc,
)
from dynamo_shop.demo.customer import ASKS_FIRST, GOOD, TIME_MS, WITHOUT_MONEY, Customer
from dynamo_shop.domain.errors import PeerFailed, Precluded
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.peers import PASSING, Peers, asked, patiently
from dynamo_shop.simulated.sink.mailbox import file_name

LOOK_S = 0.1
"""Between two looks whether a purchase has ended."""
FIRST_LOOK_MS = 3_000
OPENING_MS = 30_000
"""How long a shop may take to open: three times what it does. Raising it: who has started none
waits longer in vain; lowering it: a shop on a slow machine is given up."""


class Scene(NamedTuple):
    """Something that happened, and what was seen of it."""

    name: str
    sentence: str
    facts: Sequence[Message] = ()
    text: str = ""


class Story:
    """The whole of it, in one shop."""

    def __init__(self, peers: Peers, mails: Path, say: Callable[[str], None]) -> None:
        """`say`: tells what is waited for."""
        self._peers, self._mails, self._say = peers, mails, say
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._stock = peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._checkout = peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._orders = peers.stub("order", order_pb2_grpc.OrderServiceStub)

    async def told(self) -> AsyncIterator[Scene]:
        """Every scene as it is over. Raises PeerFailed, Precluded."""
        products = await self._products()
        yield Scene("products", "The shop shows what it has", products)
        ids = [product.product_id for product in products[:2]]
        async for scene in self._purchase(ids):
            yield scene
        async for scene in self._declined(ids[0]):
            yield scene
        async for scene in self._pressed_twice(ids[1]):
            yield scene

    async def _purchase(self, ids: Sequence[str]) -> AsyncIterator[Scene]:
        customer = Customer(self._peers)
        await customer.add(ids[0], 2)
        cart = await customer.add(ids[1], 1, times=2)
        said = "A customer fills a cart; one of the requests comes twice, and counts once"
        yield Scene("cart", said, [cart])
        yield Scene("quote", "What it costs, delivered", [await customer.quote()])
        form = await customer.order_form(ASKS_FIRST)
        checkout = await customer.buy(form)
        if checkout.state != checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
            raise Precluded(checkout.reason, f"nothing was bought: {checkout.reason}")
        said = "The bank asks the card's holder; meanwhile the goods are held"
        yield Scene("held", said, await self._stocks(ids))
        checkout = await customer.buy(form, answer="yes")
        saga = await self._ended(checkout.order_id)
        if saga.stage == "cancelled":
            yield Scene("saga", "The answer is yes, but somebody has called it off", [saga])
            return
        said = "The answer is yes, and it is bought. This is what the purchase did"
        yield Scene("saga", said, [saga])
        events = await self._events(checkout.order_id)
        yield Scene("payment", "The payment is its events, and nothing else", events)
        yield Scene("order", "The order, paid and sent", [await self._order(checkout.order_id)])
        yield self._mail(saga)

    async def _declined(self, product_id: str) -> AsyncIterator[Scene]:
        customer = Customer(self._peers)
        await customer.add(product_id, 1)
        checkout = await customer.buy(await customer.order_form(WITHOUT_MONEY))
        saga = await self._ended(checkout.order_id)
        said = f"Another card is declined ({checkout.reason}): what was begun is undone"
        yield Scene("declined", said, [saga, *await self._stocks([product_id])])

    async def _pressed_twice(self, product_id: str) -> AsyncIterator[Scene]:
        customer = Customer(self._peers)
        await customer.add(product_id, 1)
        form = await customer.order_form(GOOD)
        answers = await asyncio.gather(customer.buy(form), customer.buy(form))
        await self._ended(answers[0].order_id)
        request = order_pb2.ListOrdersRequest(user_id=customer.user_id)
        orders = (await patiently(self._orders.ListOrders, request, Deadline(TIME_MS))).orders
        alike = "the same answer twice" if answers[0] == answers[1] else "two answers"
        said = f"`Buy` is pressed twice at once: {alike}, and {len(orders)} order"
        yield Scene("pressed_twice", said, orders)

    async def _products(self) -> Sequence[catalog_pb2.Product]:
        """What is featured. Raises Precluded if there is no shop, or nothing in it, also after the
        time that one takes to open."""
        until, told = Deadline(OPENING_MS), False
        while True:
            try:
                request = catalog_pb2.ListFeaturedRequest()
                found = (await asked(self._catalog.ListFeatured, request, FIRST_LOOK_MS)).products
                if len(found) >= 2:
                    return found
                missing = "the catalog features no two products to buy"
                why = Precluded("NOTHING_TO_BUY", missing)
            except PeerFailed as error:
                address = self._peers.address("catalog")
                missing = f"no shop answers at {address}; `dynamo-shop up` opens one"
                why = Precluded(error.reason, missing)
                if error.code not in PASSING:
                    raise why from None
            if until.is_over(LOOK_S * 1000):
                raise why
            if not told:
                self._say(f"{missing}; waiting {OPENING_MS / 1000:g} s, should it be opening")
                told = True
            await asyncio.sleep(LOOK_S)

    async def _stocks(self, ids: Sequence[str]) -> Sequence[inventory_pb2.Stock]:
        request = inventory_pb2.GetAvailabilityRequest(product_ids=ids)
        return (await patiently(self._stock.GetAvailability, request, Deadline(TIME_MS))).stocks

    async def _events(self, payment_id: str) -> Sequence[payment_pb2.PaymentEvent]:
        request = payment_pb2.ListEventsRequest(payment_id=payment_id)
        return (await patiently(self._payments.ListEvents, request, Deadline(TIME_MS))).events

    async def _order(self, order_id: str) -> order_pb2.Order:
        request = order_pb2.GetOrderRequest(order_id=order_id)
        return await patiently(self._orders.GetOrder, request, Deadline(TIME_MS))

    async def _ended(self, order_id: str) -> checkout_pb2.Saga:
        """What a purchase did, once it has nothing left to do, or the time is over."""
        request, until = checkout_pb2.GetSagaRequest(order_id=order_id), Deadline(TIME_MS)
        while True:
            saga = await patiently(self._checkout.GetSaga, request, until)
            if saga.stage in ("done", "failed", "cancelled") or until.is_over(1000):
                return saga
            await asyncio.sleep(LOOK_S)

    def _mail(self, saga: checkout_pb2.Saga) -> Scene:
        """The confirmation as it went out, if the sink's directory is here."""
        message_id = next((step.remark for step in saga.steps if step.name == "mail"), "")
        file = self._mails / file_name(message_id, b"")
        if not file.exists():
            return Scene("mail", f"A mail went out: {message_id}")
        return Scene("mail", f"A mail went out: {file}", text=file.read_text(encoding="utf-8"))
