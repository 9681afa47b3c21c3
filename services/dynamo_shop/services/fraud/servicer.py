"""gRPC handlers for `shop.v1.FraudService`; see fraud.proto.

An order's assessment and its velocity windows share a table, so an evaluation takes one batched
read and one batched write.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib.resources import files

from google.protobuf import json_format

from dynamo_client import DynamoError, Item, Write
from dynamo_protos.shop import currency_pb2, currency_pb2_grpc, fraud_pb2, fraud_pb2_grpc
from dynamo_shop.domain.errors import InvalidArgument, NotFound, UnreadableValue
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import from_message
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.events import ORDERS, build_event, publish
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.fraud.model import ScoringModels, parse_models
from dynamo_shop.services.fraud.reviews import CASES, ReviewQueue
from dynamo_shop.services.fraud.rules import RuleSet, describe_order, parse_rules
from dynamo_shop.services.fraud.scoring import assess
from dynamo_shop.services.fraud.velocity import (
    WINDOW_TTL,
    Sighting,
    add_sighting,
    build_keys,
    build_sighting,
    count_features,
    merge_window,
)
from dynamo_shop.store.batches import require_success
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.policies import Policy, PolicyTable
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

SIGNALS = TableSpec("shop_fraud", "siblings", {"ttl": "30d"})
"""`order/ID` holds an assessment; `SUBJECT/HASH` a velocity window, which expires in an hour."""
POLICIES = TableSpec("shop_fraud_policy", "strong")
NOTE_CHARS_MAX = 1_000
PREPARED_ORDERS, PREPARED_S = 256, 1.0
"""Raising the time lets an order miss more of those that are checked just before it."""


class FraudService(fraud_pb2_grpc.FraudServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._host = host.calls, host
        self._signals = host.tables.table(SIGNALS.name)
        self._reviews = ReviewQueue(host.tables.strong(CASES.name))
        table = PolicyTable(host.tables.strong(POLICIES.name))
        self._rules = Policy(table, "fraud rules", load_default_rules(), parse_rules)
        self._models = Policy(table, "fraud models", load_default_models(), parse_models)
        self._ahead = Cache[tuple[str, ...], Sequence[Item | DynamoError]](
            PREPARED_ORDERS, PREPARED_S
        )

    @read_rpc
    async def PrepareEvaluation(
        self, request: fraud_pb2.EvaluateRequest, timeout_ms: float
    ) -> fraud_pb2.PrepareEvaluationResponse:
        _check_request(request)
        await await_both(
            self._read_signals(request, timeout_ms), self._load_engines(Deadline(timeout_ms))
        )
        return fraud_pb2.PrepareEvaluationResponse()

    @write_rpc
    async def Evaluate(
        self, request: fraud_pb2.EvaluateRequest, timeout_ms: float
    ) -> fraud_pb2.Assessment:
        _check_request(request)
        deadline, keys = Deadline(timeout_ms), build_keys(request)
        stored, *items = await self._read_signals(request, timeout_ms)
        self._ahead.invalidate(_list_keys(request))
        if isinstance(stored, DynamoError):
            raise stored
        assessment = _choose_first(stored)
        if assessment is None:
            windows = dict(zip(keys, items, strict=True))
            assessment = await self._assess_new(request, keys, windows, deadline)
        if assessment.action != fraud_pb2.FRAUD_ACTION_REVIEW:
            return assessment
        with after_first_write():
            return await self._reviews.open(assessment, deadline)

    @write_rpc
    async def RecordDecline(
        self, request: fraud_pb2.EvaluateRequest, timeout_ms: float
    ) -> fraud_pb2.RecordDeclineResponse:
        _check_request(request)
        deadline, keys = Deadline(timeout_ms), list(build_keys(request).values())
        sighting, writes = build_sighting(request, self._host.wall_ms(), declined=True), []
        items = await self._signals.batch_get(keys, timeout_ms=timeout_ms)
        for key, item in zip(keys, require_success(items), strict=True):
            writes += _plan_write(key, item, merge_window(item.values, sighting.at_ms), sighting)
        if writes:
            with after_first_write():
                require_success(
                    await self._signals.batch_put(writes, timeout_ms=deadline.left_ms())
                )
        return fraud_pb2.RecordDeclineResponse()

    @read_rpc
    async def GetAssessment(
        self, request: fraud_pb2.GetAssessmentRequest, timeout_ms: float
    ) -> fraud_pb2.Assessment:
        check_id("order_id", request.order_id)
        deadline = Deadline(timeout_ms)
        assessment = await self._reviews.find(request.order_id, deadline) or _choose_first(
            await self._signals.get(_order_key(request.order_id), timeout_ms=deadline.left_ms())
        )
        if assessment is None:
            raise NotFound(f"order {request.order_id!r} has no assessment")
        return assessment

    @read_rpc
    async def ListReviews(
        self, request: fraud_pb2.ListReviewsRequest, timeout_ms: float
    ) -> fraud_pb2.ListReviewsResponse:
        cases, token = await self._reviews.list_open(request.page_token, Deadline(timeout_ms))
        return fraud_pb2.ListReviewsResponse(assessments=cases, next_page_token=token)

    @write_rpc
    async def Decide(
        self, request: fraud_pb2.DecideRequest, timeout_ms: float
    ) -> fraud_pb2.Assessment:
        check_id("order_id", request.order_id)
        check_id("decided_by", request.decided_by)
        if len(request.note) > NOTE_CHARS_MAX:
            raise InvalidArgument("note", f"note may have {NOTE_CHARS_MAX:,} characters")
        deadline = Deadline(timeout_ms)
        case = await self._reviews.decide(request, deadline)
        with after_first_write():
            await self._reviews.dequeue(case, deadline)
            event = build_event("fraud.decided", case.order_id, event_id=f"{case.order_id}/fraud")
            await publish(self._host.peers, ORDERS, [event], deadline.left_ms())
        return case

    @read_rpc
    async def GetRules(
        self, request: fraud_pb2.GetFraudRulesRequest, timeout_ms: float
    ) -> fraud_pb2.FraudRules:
        return await self._rules.read(timeout_ms)

    @write_rpc
    async def PutRules(
        self, request: fraud_pb2.FraudRules, timeout_ms: float
    ) -> fraud_pb2.FraudRules:
        return await self._rules.replace(request, timeout_ms)

    @read_rpc
    async def GetModels(
        self, request: fraud_pb2.GetFraudModelsRequest, timeout_ms: float
    ) -> fraud_pb2.FraudModels:
        return await self._models.read(timeout_ms)

    @write_rpc
    async def PutModels(
        self, request: fraud_pb2.FraudModels, timeout_ms: float
    ) -> fraud_pb2.FraudModels:
        return await self._models.replace(request, timeout_ms)

    async def _read_signals(
        self, request: fraud_pb2.EvaluateRequest, timeout_ms: float
    ) -> Sequence[Item | DynamoError]:
        """Return the order's assessment and windows. PrepareEvaluation may have read them."""
        keys = _list_keys(request)
        items = await self._ahead.get(
            keys, lambda: self._signals.batch_get(keys, timeout_ms=timeout_ms)
        )
        if any(isinstance(each, DynamoError) for each in items):
            self._ahead.invalidate(keys)
        return items

    async def _assess_new(
        self,
        request: fraud_pb2.EvaluateRequest,
        keys: Mapping[str, str],
        items: Mapping[str, Item | DynamoError],
        deadline: Deadline,
    ) -> fraud_pb2.Assessment:
        """Score and store an order. Only the assessment must be written for this to succeed."""
        rules, models, failed = await self._load_engines(deadline)
        now_ms = self._host.wall_ms()
        sighting, windows, writes = build_sighting(request, now_ms, declined=False), {}, []
        for subject, item in items.items():
            if not isinstance(item, DynamoError):
                with suppress(UnreadableValue):
                    windows[subject] = merge_window(item.values, now_ms)
                    writes += _plan_write(keys[subject], item, windows[subject], sighting)
        if len(windows) < len(items):
            failed.append("velocity")
        amount_usd = await self._convert_to_usd(request, deadline)
        features = describe_order(request, amount_usd, rules, now_ms)
        assessment = assess(features | count_features(windows, sighting), rules, models, failed)
        assessment.order_id, assessment.user_id = request.order_id, request.user_id
        assessment.assessed_ms = now_ms
        assessment.total.CopyFrom(request.total)
        record = Write(_order_key(request.order_id), encode_message(assessment))
        result, *_ = await self._signals.batch_put([record, *writes], timeout_ms=deadline.left_ms())
        if isinstance(result, DynamoError):
            raise result
        return assessment

    async def _load_engines(self, deadline: Deadline) -> tuple[RuleSet, ScoringModels, list[str]]:
        """Fall back to the default rules, or to no model, and name the engines that failed."""
        failed = []
        try:
            rules = await self._rules.get(deadline.left_ms() / 3)
        except DynamoError, UnreadableValue:
            rules = parse_rules(load_default_rules())
            failed.append("rules")
        try:
            models = await self._models.get(deadline.left_ms() / 3)
        except DynamoError, UnreadableValue:
            models = ScoringModels()
            failed.append("model")
        return rules, models, failed

    async def _convert_to_usd(
        self, request: fraud_pb2.EvaluateRequest, deadline: Deadline
    ) -> float:
        total = request.total
        if total.currency_code != "USD":
            currencies = self._host.peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
            convert = currency_pb2.ConvertRequest(
                amount=total, to_currency_code="USD", estimate=True
            )
            total = await call_peer(currencies.Convert, convert, deadline.left_ms())
        return float(from_message("total", total).amount)


@cache
def load_default_rules() -> fraud_pb2.FraudRules:
    return json_format.Parse(_read_data("fraud-rules.json"), fraud_pb2.FraudRules())


@cache
def load_default_models() -> fraud_pb2.FraudModels:
    """The bundled model was trained on synthetic orders."""
    model = json_format.Parse(_read_data("fraud-model.json"), fraud_pb2.FraudModel())
    return fraud_pb2.FraudModels(active=model)


def _read_data(name: str) -> str:
    return files("dynamo_shop").joinpath(f"data/{name}").read_text(encoding="utf-8")


def _check_request(request: fraud_pb2.EvaluateRequest) -> None:
    check_id("order_id", request.order_id)
    check_id("user_id", request.user_id)
    if from_message("total", request.total).nanos < 0:
        raise InvalidArgument("total", "total must not be negative")


def _plan_write(key: str, item: Item, window: list[Sighting], new: Sighting) -> list[Write]:
    updated = add_sighting(window, new, len(item.values))
    if updated is None:
        return []
    return [Write(key, [list(each) for each in updated], item.context, ttl=WINDOW_TTL)]


def _choose_first(item: Item) -> fraud_pb2.Assessment | None:
    """Concurrent evaluations leave siblings; every reader picks the same one."""
    assessments = [decode_message(fraud_pb2.Assessment, value) for value in item.values]
    return min(assessments, key=lambda each: (each.assessed_ms, -each.score), default=None)


def _list_keys(request: fraud_pb2.EvaluateRequest) -> tuple[str, ...]:
    return _order_key(request.order_id), *build_keys(request).values()


def _order_key(order_id: str) -> str:
    return f"order/{order_id}"


SERVICE = Service(
    name="fraud",
    grpc_names=("shop.v1.FraudService",),
    needs=("currency",),
    uses=("events",),
    make=FraudService,
    register=fraud_pb2_grpc.add_FraudServiceServicer_to_server,
    tables=(SIGNALS, CASES, POLICIES),
)
