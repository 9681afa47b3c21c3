"""gRPC handlers for `shop.v1.CheckoutService`; see checkout.proto."""

from dynamo_protos.shop import checkout_pb2, checkout_pb2_grpc, order_pb2
from dynamo_shop.checkout.claims import CLAIMS
from dynamo_shop.checkout.orchestrator import SAGAS, Orchestrator, is_settled
from dynamo_shop.checkout.purchase import Purchase, hash_request, is_waiting, order_id_of
from dynamo_shop.checkout.quote import QuoteBuilder
from dynamo_shop.checkout.saga import Stage, start_log
from dynamo_shop.domain.errors import FailedPrecondition, NotFound
from dynamo_shop.domain.ids import check_answer, check_card_token, check_id
from dynamo_shop.domain.recipients import check_address_lengths, check_deliverable, check_email
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import missing_peers_error
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.store.timers import declare_timers

TIMER_POLL_S = 2.0


class CheckoutService(checkout_pb2_grpc.CheckoutServiceServicer):
    def __init__(self, host: ServiceHost, require_address: bool = False) -> None:
        self._require_address = require_address
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._quotes, self._orchestrator = QuoteBuilder(host.peers), Orchestrator(host)
        self._missing = host.peers.missing(*SERVICE.needs)

    @read_rpc
    async def CreateQuote(
        self, request: checkout_pb2.CreateQuoteRequest, timeout_ms: float
    ) -> checkout_pb2.Quote:
        check_id("cart_id", request.cart_id)
        quote = await self._quotes.price_cart(
            request.cart_id, request.address, request.currency_code, Deadline(timeout_ms)
        )
        return checkout_pb2.Quote(
            lines=quote.lines, shipping_cost=quote.shipping_cost, total=quote.total
        )

    @write_rpc
    async def PlaceOrder(
        self, request: checkout_pb2.PlaceOrderRequest, timeout_ms: float
    ) -> checkout_pb2.Checkout:
        """With a peer missing, neither start nor resume a purchase: it could not finish."""
        if self._missing:
            raise missing_peers_error(self._missing)
        for name in ("idempotency_key", "user_id", "cart_id"):
            check_id(name, getattr(request, name))
        check_card_token(request.card_token)
        check_answer("challenge_answer", request.challenge_answer)
        check_address_lengths(request.email, request.address)
        deadline = Deadline(timeout_ms)
        order_id = order_id_of(request.user_id, request.idempotency_key)
        purchase = await self._orchestrator.find(order_id, deadline)
        if purchase is None:
            # Not for a retry: an earlier version may have accepted the address.
            check_email("email", request.email)
            # Released callers may omit the address altogether.
            if self._require_address or request.HasField("address"):
                check_deliverable(request.address)
            purchase = await self._start_purchase(order_id, request, deadline)
        if purchase.digest != hash_request(request):
            message = "idempotency_key was used for another purchase; use a new key"
            raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
        with after_first_write():
            if request.challenge_answer and is_waiting(purchase):
                await self._orchestrator.answer_challenge(
                    order_id, request.challenge_answer, deadline
                )
            return _to_proto(await self._orchestrator.wait_for_result(order_id, deadline))

    @read_rpc
    async def GetStatus(
        self, request: checkout_pb2.GetStatusRequest, timeout_ms: float
    ) -> checkout_pb2.Checkout:
        return _to_proto(await self._load(request.order_id, timeout_ms))

    @read_rpc
    async def GetSaga(
        self, request: checkout_pb2.GetSagaRequest, timeout_ms: float
    ) -> checkout_pb2.Saga:
        log = (await self._load(request.order_id, timeout_ms)).log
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
        """Resume abandoned purchases."""
        try:
            await self._orchestrator.timers.watch(self._orchestrator.on_timer, TIMER_POLL_S)
        finally:
            await self._orchestrator.stop()

    async def _load(self, order_id: str, timeout_ms: float) -> Purchase:
        check_id("order_id", order_id)
        purchase = await self._orchestrator.find(order_id, Deadline(timeout_ms))
        if purchase is None:
            raise NotFound(f"there is no purchase {order_id!r}")
        return purchase

    async def _start_purchase(
        self, order_id: str, request: checkout_pb2.PlaceOrderRequest, deadline: Deadline
    ) -> Purchase:
        """Start the purchase, or return it if a concurrent retry has already emptied the cart."""
        try:
            new_purchase = await self._build_purchase(order_id, request, deadline)
        except FailedPrecondition:
            purchase = await self._orchestrator.find(order_id, deadline)
            if purchase is None:
                raise
            return purchase
        return await self._orchestrator.begin(new_purchase, deadline)

    async def _build_purchase(
        self, order_id: str, request: checkout_pb2.PlaceOrderRequest, deadline: Deadline
    ) -> Purchase:
        """Build the purchase at current prices. Raises FailedPrecondition."""
        quote = await self._quotes.price_cart(
            request.cart_id, request.address, request.currency_code, deadline
        )
        if request.HasField("expected_total") and request.expected_total != quote.total:
            raise FailedPrecondition(
                "PRICE_CHANGED", "the total differs from expected_total; request a new quote"
            )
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
            hash_request(request),
            order,
            request.card_token,
            request.cart_id,
            quote.cart_context,
            start_log(now_ms),
        )


def _to_proto(purchase: Purchase) -> checkout_pb2.Checkout:
    """Build the response from the saga alone, so that retries get the same one."""
    log, order = purchase.log, purchase.order
    response = checkout_pb2.Checkout(order_id=order.order_id)
    if log.stage is Stage.FAILED:
        response.state, response.reason = checkout_pb2.CHECKOUT_STATE_FAILED, log.reason
    elif not is_settled(purchase):
        response.state = checkout_pb2.CHECKOUT_STATE_PENDING
    elif log.stage is Stage.BUYING:
        response.state = checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION
        response.challenge = log.challenge
    else:
        response.state = checkout_pb2.CHECKOUT_STATE_CONFIRMED
        response.order.CopyFrom(order)
        response.order.state = order_pb2.ORDER_STATE_CONFIRMED
        response.order.payment_state = order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED
        response.order.fulfilment_state = order_pb2.FULFILMENT_STATE_UNFULFILLED
    return response


SERVICE = Service(
    name="checkout",
    grpc_names=("shop.v1.CheckoutService",),
    needs=("cart", "catalog", "currency", "email", "inventory", "order", "payment", "shipping"),
    uses=("pricing",),
    make=CheckoutService,
    register=checkout_pb2_grpc.add_CheckoutServiceServicer_to_server,
    tables=(SAGAS, CLAIMS, declare_timers("saga")),
    work=CheckoutService.work,
)
