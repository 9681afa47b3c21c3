"""The methods of `shop.v1.CheckoutService`: parse, call, render. No rule is here."""

from dynamo_protos.shop import checkout_pb2, checkout_pb2_grpc, order_pb2
from dynamo_shop.checkout.claims import CLAIMS
from dynamo_shop.checkout.orchestrator import SAGAS, Orchestrator, is_settled
from dynamo_shop.checkout.purchase import Purchase, digest_of, is_waiting, order_id_of
from dynamo_shop.checkout.quote import Quotes
from dynamo_shop.checkout.saga import Stage, begun
from dynamo_shop.domain.errors import NotThere, Precluded
from dynamo_shop.domain.ids import check_answer, check_card_token, check_id
from dynamo_shop.domain.recipients import check_email, check_texts
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import once_begun
from dynamo_shop.runtime.peers import nowhere
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.timers import ALARMS

RING_INTERVAL_S = 2.0
"""Between two looks for purchases that nobody works on."""


class CheckoutService(checkout_pb2_grpc.CheckoutServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._quotes, self._orchestrator = Quotes(host.peers), Orchestrator(host)
        self._missing = host.peers.missing(*SERVICE.needs)

    @reads
    async def CreateQuote(
        self, request: checkout_pb2.CreateQuoteRequest, timeout_ms: float
    ) -> checkout_pb2.Quote:
        """What it would cost."""
        check_id("cart_id", request.cart_id)
        quote = await self._quotes.of_cart(
            request.cart_id, request.address, request.currency_code, Deadline(timeout_ms)
        )
        return checkout_pb2.Quote(
            lines=quote.lines, shipping_cost=quote.shipping_cost, total=quote.total
        )

    @changes
    async def PlaceOrder(
        self, request: checkout_pb2.PlaceOrderRequest, timeout_ms: float
    ) -> checkout_pb2.Checkout:
        """One purchase for one key; none is begun or taken up that could not be finished."""
        if self._missing:
            raise nowhere(self._missing)
        for name in ("idempotency_key", "user_id", "cart_id"):
            check_id(name, getattr(request, name))
        check_card_token(request.card_token)
        check_answer("challenge_answer", request.challenge_answer)
        check_texts(request.email, request.address)
        until, order_id = (
            Deadline(timeout_ms),
            order_id_of(request.user_id, request.idempotency_key),
        )
        purchase = await self._orchestrator.find(order_id, until)
        if purchase is None:
            # Not for a retry: an earlier version may have accepted the address.
            check_email("email", request.email)
            purchase = await self._begun(order_id, request, until)
        if purchase.digest != digest_of(request):
            told = f"idempotency_key {request.idempotency_key!r} stands for another purchase"
            raise Precluded("IDEMPOTENCY_MISMATCH", told)
        with once_begun():
            if request.challenge_answer and is_waiting(purchase):
                await self._orchestrator.answered(order_id, request.challenge_answer, until)
            return _rendered(await self._orchestrator.settled(order_id, until))

    @reads
    async def GetStatus(
        self, request: checkout_pb2.GetStatusRequest, timeout_ms: float
    ) -> checkout_pb2.Checkout:
        """How far it is."""
        return _rendered(await self._existing(request.order_id, timeout_ms))

    @reads
    async def GetSaga(
        self, request: checkout_pb2.GetSagaRequest, timeout_ms: float
    ) -> checkout_pb2.Saga:
        """What it did."""
        log = (await self._existing(request.order_id, timeout_ms)).log
        steps = [
            checkout_pb2.SagaStep(
                name=entry.step.value,
                state=entry.state,
                attempts=entry.attempts,
                at_ms=entry.at_ms,
                remark=entry.remark,
            )
            for entry in log.entries
        ]
        return checkout_pb2.Saga(order_id=request.order_id, stage=log.stage.value, steps=steps)

    async def work(self) -> None:
        """Take up what others left."""
        try:
            await self._orchestrator.alarms.watch(self._orchestrator.look, RING_INTERVAL_S)
        finally:
            await self._orchestrator.stop()

    async def _existing(self, order_id: str, timeout_ms: float) -> Purchase:
        check_id("order_id", order_id)
        purchase = await self._orchestrator.find(order_id, Deadline(timeout_ms))
        if purchase is None:
            raise NotThere(f"there is no purchase {order_id!r}")
        return purchase

    async def _begun(
        self, order_id: str, request: checkout_pb2.PlaceOrderRequest, until: Deadline
    ) -> Purchase:
        """The purchase of this id. Raises Precluded, but not for a cart that the purchase itself
        has emptied: another call with the same key may have been quicker."""
        try:
            wanted = await self._purchase(order_id, request, until)
        except Precluded:
            purchase = await self._orchestrator.find(order_id, until)
            if purchase is None:
                raise
            return purchase
        return await self._orchestrator.begin(wanted, until)

    async def _purchase(
        self, order_id: str, request: checkout_pb2.PlaceOrderRequest, until: Deadline
    ) -> Purchase:
        """What is asked for, at today's prices. Raises Precluded."""
        quote = await self._quotes.of_cart(
            request.cart_id, request.address, request.currency_code, until
        )
        if request.HasField("expected_total") and request.expected_total != quote.total:
            raise Precluded("PRICE_CHANGED", "the cart costs something else than was shown")
        now_ms = self._wall_ms()
        order = order_pb2.Order(
            order_id=order_id,
            user_id=request.user_id,
            email=request.email,
            lines=quote.lines,
            shipping_cost=quote.shipping_cost,
            total=quote.total,
            address=request.address,
            payment_id=order_id,
            placed_ms=now_ms,
        )
        return Purchase(
            digest_of(request),
            order,
            request.card_token,
            request.cart_id,
            quote.cart_context,
            begun(now_ms),
        )


def _rendered(purchase: Purchase) -> checkout_pb2.Checkout:
    """What a customer is told, the same whenever he asks again."""
    log, order = purchase.log, purchase.order
    answer = checkout_pb2.Checkout(order_id=order.order_id)
    if log.stage is Stage.FAILED:
        answer.state, answer.reason = checkout_pb2.CHECKOUT_STATE_FAILED, log.reason
    elif not is_settled(purchase):
        answer.state = checkout_pb2.CHECKOUT_STATE_PENDING
    elif log.stage is Stage.BUYING:
        answer.state = checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION
        answer.challenge = log.challenge
    else:
        answer.state = checkout_pb2.CHECKOUT_STATE_CONFIRMED
        answer.order.CopyFrom(order)
        answer.order.state = order_pb2.ORDER_STATE_CONFIRMED
        answer.order.payment_state = order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED
        answer.order.fulfilment_state = order_pb2.FULFILMENT_STATE_UNFULFILLED
    return answer


SERVICE = Service(
    name="checkout",
    grpc_names=("shop.v1.CheckoutService",),
    needs=("cart", "catalog", "currency", "email", "inventory", "order", "payment", "shipping"),
    make=CheckoutService,
    register=checkout_pb2_grpc.add_CheckoutServiceServicer_to_server,
    tables=(SAGAS, CLAIMS, ALARMS),
    work=CheckoutService.work,
)
