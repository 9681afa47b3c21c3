"""gRPC handlers for `shop.v1.CheckoutService`; see checkout.proto."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from dynamo_client import DynamoError
from dynamo_protos.shop import checkout_pb2, checkout_pb2_grpc, common_pb2, fraud_pb2, order_pb2
from dynamo_protos.shop.events_pb2 import Event
from dynamo_shop.domain.addresses import accept_address, normalize_address
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, ShopError, UnshownLines
from dynamo_shop.domain.ids import check_answer, check_id
from dynamo_shop.domain.order_numbers import derive_order_number
from dynamo_shop.domain.orders import count_units, is_paid, is_shipped
from dynamo_shop.domain.recipients import check_address_lengths, check_email
from dynamo_shop.runtime import events, tracing
from dynamo_shop.runtime.calls import read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import missing_peers_error
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.checkout.cards import read_card_tokens, split_total
from dynamo_shop.services.checkout.claims import CLAIMS
from dynamo_shop.services.checkout.orchestrator import Orchestrator
from dynamo_shop.services.checkout.purchase import (
    Purchase,
    hash_request,
    is_in_review,
    is_settled,
    is_waiting,
    order_id_of,
)
from dynamo_shop.services.checkout.quote import (
    CATALOG_BATCH_SIZE,
    QuoteBuilder,
    Terms,
    check_quote,
    issue_token,
)
from dynamo_shop.services.checkout.records import SAGAS
from dynamo_shop.services.checkout.saga import (
    SLOWEST_PACKING_CHECK_MS,
    Fulfilled,
    Paid,
    SagaEvent,
    SagaStep,
    Stage,
    TimePassed,
    has_stopped,
    start_log,
)
from dynamo_shop.services.checkout.stuck import STUCK
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.concurrency import run_together
from dynamo_shop.util.deadline import Deadline

TIMER_POLL_S, WAKE_TIMEOUT_MS = 2.0, 10_000
TEXT_CHARS_MAX = 200
"""Length of a fraud signal or an operator's note."""
WAKING_KINDS = (
    *("order.paid", "order.shipped", "order.cancelled", "order.voided"),
    *("payment.failed", "fraud.decided"),
)


class CheckoutService(checkout_pb2_grpc.CheckoutServiceServicer):
    def __init__(self, host: ServiceHost, require_address: bool = False) -> None:
        self._host, self._require_address = host, require_address
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._orchestrator = Orchestrator(host)
        self._quotes = QuoteBuilder(host.peers, self._orchestrator.challenges.list_orders)
        self._missing = host.peers.missing(*SERVICE.needs)

    @read_rpc
    async def CreateQuote(
        self, request: checkout_pb2.CreateQuoteRequest, timeout_ms: float
    ) -> checkout_pb2.Quote:
        deadline, address = Deadline(timeout_ms), request.address
        if request.verify_address or address.name:
            check_address_lengths("", address)
            address = normalize_address(address)
        terms = (address, request.currency_code, deadline, _read_terms(request))
        if request.lines:
            _check_lines(request.lines)
            quote = await self._quotes.price_lines(request.lines, *terms)
        else:
            check_id("cart_id", request.cart_id)
            cart = await self._quotes.read_cart(request.cart_id, deadline, allow_missing=True)
            quote = await self._quotes.price_cart(cart, *terms)
        token, expires_ms = issue_token(quote, self._wall_ms())
        short: list[str] = []
        if not request.ignore_stock:
            short = await self._quotes.find_short_products(quote, request.user_id, deadline)
        return checkout_pb2.Quote(
            lines=quote.lines,
            shipping_cost=quote.shipping_cost,
            total=quote.total,
            breakdown=quote.breakdown,
            quote_token=token,
            expires_ms=expires_ms,
            delivery=quote.delivery,
            short_product_ids=short,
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
        read_card_tokens(request)
        check_answer("challenge_answer", request.challenge_answer)
        check_address_lengths(request.email, request.address)
        deadline = Deadline(timeout_ms)
        order_id = order_id_of(request.user_id, request.idempotency_key)
        with self.calls.foreground.running():
            return await self._place_order(order_id, request, deadline)

    @write_rpc
    async def PreparePurchase(
        self, request: checkout_pb2.PreparePurchaseRequest, timeout_ms: float
    ) -> checkout_pb2.PreparePurchaseResponse:
        if self._missing:
            raise missing_peers_error(self._missing)
        for name in ("idempotency_key", "user_id", "cart_id"):
            check_id(name, getattr(request, name))
        order_id = order_id_of(request.user_id, request.idempotency_key)
        if not self._orchestrator.is_known(order_id):
            self._orchestrator.run_ahead(self._quotes.refresh_rates)
            if request.is_cart_final:
                self._orchestrator.run_ahead(
                    partial(self._quotes.prepare_cart, order_id, request.cart_id)
                )
            await self._orchestrator.prepare(order_id, request.cart_id, Deadline(timeout_ms))
        return checkout_pb2.PreparePurchaseResponse()

    @read_rpc
    async def GetStatus(
        self, request: checkout_pb2.GetStatusRequest, timeout_ms: float
    ) -> checkout_pb2.Checkout:
        check_id("order_id", request.order_id)
        return _to_proto(await self._orchestrator.describe(request.order_id, Deadline(timeout_ms)))

    @read_rpc
    async def GetSaga(
        self, request: checkout_pb2.GetSagaRequest, timeout_ms: float
    ) -> checkout_pb2.Saga:
        check_id("order_id", request.order_id)
        return _to_saga(await self._orchestrator.describe(request.order_id, Deadline(timeout_ms)))

    @read_rpc
    async def ListStuckSagas(
        self, request: checkout_pb2.ListStuckSagasRequest, timeout_ms: float
    ) -> checkout_pb2.ListStuckSagasResponse:
        deadline = Deadline(timeout_ms)
        stuck, token = await self._orchestrator.stuck.list_page(request.page_token, deadline)
        sagas = map(_to_saga, stuck)
        return checkout_pb2.ListStuckSagasResponse(sagas=sagas, next_page_token=token)

    @read_rpc
    async def ListOpenSagas(
        self, request: checkout_pb2.ListOpenSagasRequest, timeout_ms: float
    ) -> checkout_pb2.ListOpenSagasResponse:
        timers = self._orchestrator.timers
        ids = await timers.list_ids(SLOWEST_PACKING_CHECK_MS, Deadline(timeout_ms))
        return checkout_pb2.ListOpenSagasResponse(order_ids=ids)

    @write_rpc
    async def RetrySaga(
        self, request: checkout_pb2.RetrySagaRequest, timeout_ms: float
    ) -> checkout_pb2.Saga:
        if self._missing:
            raise missing_peers_error(self._missing)
        check_id("order_id", request.order_id)
        deadline = Deadline(timeout_ms)
        with after_first_write():
            await self._orchestrator.retry(request.order_id, deadline)
            return _to_saga(await self._orchestrator.describe(request.order_id, deadline))

    @write_rpc
    async def ParkSaga(
        self, request: checkout_pb2.ParkSagaRequest, timeout_ms: float
    ) -> checkout_pb2.Saga:
        _check_note(request)
        deadline = Deadline(timeout_ms)
        with after_first_write():
            await self._orchestrator.park(request.order_id, request.note, deadline)
            return _to_saga(await self._orchestrator.describe(request.order_id, deadline))

    @slow_write_rpc
    async def CloseSaga(
        self, request: checkout_pb2.ParkSagaRequest, timeout_ms: float
    ) -> checkout_pb2.Saga:
        _check_note(request)
        deadline = Deadline(timeout_ms)
        with after_first_write():
            await self._orchestrator.close(request.order_id, request.note, deadline)
            return _to_saga(await self._orchestrator.describe(request.order_id, deadline))

    async def work(self) -> None:
        """Resume purchases on their events and timers, and count those that are stuck."""
        orchestrator = self._orchestrator
        try:
            await run_together(
                orchestrator.timers.watch(orchestrator.on_timer, TIMER_POLL_S),
                events.consume(
                    self._host,
                    events.ORDERS,
                    "checkout",
                    self._on_event,
                    WAKING_KINDS,
                    events.PROMPT_PACE_S,
                ),
                orchestrator.stuck.count(),
            )
        finally:
            await orchestrator.stop()

    async def _on_event(self, event: Event) -> None:
        news: SagaEvent = TimePassed()
        if event.kind.startswith("order."):
            order = events.read_order_change(event).order
            if is_paid(order) and is_shipped(order) and order.tracking_id:
                news = Fulfilled(order.tracking_id)
            elif event.kind == "order.paid":
                news = Paid()
        with suppress(ShopError, DynamoError):  # the saga's timer retries, if there is a saga
            await self._orchestrator.wake(event.key, news, Deadline(WAKE_TIMEOUT_MS))

    async def _place_order(
        self, order_id: str, request: checkout_pb2.PlaceOrderRequest, deadline: Deadline
    ) -> checkout_pb2.Checkout:
        purchase = await self._find_or_start(order_id, request, deadline)
        if purchase.digest != hash_request(request):
            message = "idempotency_key was used for another purchase; use a new key"
            raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
        with after_first_write():
            if request.challenge_answer and is_waiting(purchase):
                challenge_id = request.challenge_id or purchase.log.challenge_id
                await self._orchestrator.answer_challenge(
                    order_id, challenge_id, request.challenge_answer, deadline
                )
            return _to_proto(await self._orchestrator.wait_for_result(order_id, deadline))

    async def _find_or_start(
        self, order_id: str, request: checkout_pb2.PlaceOrderRequest, deadline: Deadline
    ) -> Purchase:
        """Most calls are first attempts, so look for the purchase only on a sign of a retry."""
        is_retry = request.challenge_answer or self._orchestrator.is_known(order_id)
        if is_retry and (purchase := await self._orchestrator.find(order_id, deadline)):
            return purchase
        try:
            # Keep some time, so that a retry gets its answer although a peer does not respond.
            new = await self._build_purchase(order_id, request, Deadline(deadline.left_ms() * 0.8))
            return await self._orchestrator.begin(new, deadline)
        except ShopError:  # the first attempt may have emptied the cart or used up a promotion
            purchase = await self._orchestrator.find(order_id, deadline)
            if purchase is None:
                raise
            return purchase

    async def _build_purchase(
        self, order_id: str, request: checkout_pb2.PlaceOrderRequest, deadline: Deadline
    ) -> Purchase:
        """Build the purchase at current prices. Raises InvalidArgument or FailedPrecondition."""
        check_email("email", request.email)
        # Released callers may omit the address altogether.
        address = request.address
        if self._require_address or request.HasField("address"):
            address = accept_address(address, request.verify_address)
            address.name = address.name or " ".join(request.account_name.split())
            check_address_lengths("", address)
        signals = _read_signals(request)
        is_bound = request.quote_token or request.HasField("expected_total")
        if is_bound:
            cart = await self._quotes.read_cart(request.cart_id, deadline, order_id=order_id)
        else:
            cart = await self._quotes.read_cart_views(
                request.cart_id, request.guest_cart_id, deadline
            )
        quote = await self._quotes.price_cart(
            cart, address, request.currency_code, deadline, _read_terms(request)
        )
        now_ms = self._wall_ms()
        check_quote(quote, request.quote_token, now_ms)
        if request.HasField("expected_total") and request.expected_total != quote.total:
            raise FailedPrecondition(
                "PRICE_CHANGED", "the total differs from expected_total; request a new quote"
            )
        if cart.has_unshown_lines and not is_bound:
            raise UnshownLines
        order = order_pb2.Order(
            order_id=order_id,
            number=derive_order_number(order_id),
            user_id=request.user_id,
            email=request.email,
            lines=quote.lines,
            shipping_cost=quote.shipping_cost,
            total=quote.total,
            address=address,
            payment_id=order_id,
            placed_ms=now_ms,
            breakdown=quote.breakdown,
            shipping_option=request.shipping_option,
            shipping_option_name=quote.delivery.option_name,
            payments=split_total(request, order_id, quote.total),
            choreographed=not self._host.peers.missing(events.PEER),
        )
        log = start_log(now_ms)._replace(
            has_promotions=bool(quote.capped_promotion_ids),
            is_split=bool(order.payments),
            is_choreographed=order.choreographed,
        )
        return Purchase(
            hash_request(request),
            order,
            read_card_tokens(request),
            request.cart_id,
            quote.cart_context,
            log,
            signals,
            tracing.current_parent(),
        )


def _check_lines(lines: Sequence[common_pb2.Line]) -> None:
    if len(lines) > CATALOG_BATCH_SIZE or len(count_units(lines)) < len(lines):
        raise InvalidArgument("lines", f"give up to {CATALOG_BATCH_SIZE} products, each once")
    for line in lines:
        if line.quantity < 1:
            raise InvalidArgument("quantity", f"quantity must be positive, got {line.quantity}")


def _check_note(request: checkout_pb2.ParkSagaRequest) -> None:
    check_id("order_id", request.order_id)
    if not 1 <= len(request.note) <= TEXT_CHARS_MAX:
        raise InvalidArgument("note", f"note must have 1 to {TEXT_CHARS_MAX} characters")


def _read_terms(request: checkout_pb2.CreateQuoteRequest | checkout_pb2.PlaceOrderRequest) -> Terms:
    if request.user_id:
        check_id("user_id", request.user_id)
    return Terms(request.user_id, request.promotion_codes, request.shipping_option, request.member)


def _read_signals(request: checkout_pb2.PlaceOrderRequest) -> fraud_pb2.EvaluateRequest:
    for name in ("ip_address", "billing_country", "card_fingerprint"):
        if len(getattr(request, name)) > TEXT_CHARS_MAX:
            raise InvalidArgument(name, f"{name} must have at most {TEXT_CHARS_MAX} characters")
    return fraud_pb2.EvaluateRequest(
        ip_address=request.ip_address,
        account_created_ms=request.account_created_ms,
        billing_country=request.billing_country,
        card_fingerprint=request.card_fingerprint,
    )


def _to_saga(purchase: Purchase) -> checkout_pb2.Saga:
    log = purchase.log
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
    owes_refund = has_stopped(log) and log.entries[-1].step is SagaStep.REPAY
    return checkout_pb2.Saga(
        order_id=purchase.order.order_id,
        stage=log.stage.value,
        steps=steps,
        parked=log.parked,
        refund_owed=purchase.order.total if owes_refund else None,
    )


def _to_proto(purchase: Purchase) -> checkout_pb2.Checkout:
    """Build the response from the saga alone, so that retries get the same one."""
    log, order = purchase.log, purchase.order
    response = checkout_pb2.Checkout(order_id=order.order_id)
    if log.stage is Stage.FAILED:
        response.state, response.reason = checkout_pb2.CHECKOUT_STATE_FAILED, log.reason
    elif not is_settled(purchase):
        response.state = checkout_pb2.CHECKOUT_STATE_PENDING
        response.in_review = is_in_review(purchase)
    elif log.stage is Stage.BUYING:
        response.state = checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION
        response.challenge, response.challenge_id = log.challenge, log.challenge_id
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
    uses=("events", "fraud", "pricing", "warehouse"),
    make=CheckoutService,
    register=checkout_pb2_grpc.add_CheckoutServiceServicer_to_server,
    tables=(SAGAS, CLAIMS, STUCK, declare_timers("saga")),
    work=CheckoutService.work,
)
