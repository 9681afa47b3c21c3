"""Fraud scores, velocity, engine failures, reviews and the model."""

import json
from collections.abc import AsyncIterator
from random import Random
from typing import Any

import pytest
from google.protobuf import json_format
from shop.server import Shop, running_shop
from typer.testing import CliRunner

from dynamo_protos.shop import common_pb2, fraud_pb2, fraud_pb2_grpc
from dynamo_protos.shop.fraud_pb2 import FRAUD_ACTION_APPROVE as APPROVE
from dynamo_protos.shop.fraud_pb2 import FRAUD_ACTION_BLOCK as BLOCK
from dynamo_protos.shop.fraud_pb2 import FRAUD_ACTION_REVIEW as REVIEW
from dynamo_protos.shop.fraud_pb2 import FRAUD_ACTION_VERIFY as VERIFY
from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.fraud import reviews, rules, velocity
from dynamo_shop.services.fraud.servicer import NOTE_CHARS_MAX, load_default_models


def order(order_id: str, user_id: str = "ann", usd: int = 30, **fields: Any) -> Any:
    defaults: dict[str, Any] = {
        "total": common_pb2.Money(currency_code="USD", units=usd),
        "email": "ann@example.com",
        "address": common_pb2.Address(street_address="1 Main St", city="Bath", country="UK"),
        "card_fingerprint": "card-1",
        "ip_address": "192.0.2.1",
    }
    return fraud_pb2.EvaluateRequest(order_id=order_id, user_id=user_id, **defaults | fields)


def rule(points: float, feature: str = "amount_usd", **fields: Any) -> fraud_pb2.FraudRule:
    condition = fraud_pb2.FraudCondition(feature=feature, at_least=1)
    return fraud_pb2.FraudRule(rule_id="r", points=points, conditions=[condition], **fields)


@pytest.fixture
async def shop() -> AsyncIterator[Shop]:
    async with running_shop(names=["fraud", "currency"]) as running:
        yield running


@pytest.fixture
def fraud(shop: Shop) -> Any:
    return fraud_pb2_grpc.FraudServiceStub(shop.channel)


async def test_thresholds(fraud: Any) -> None:
    scores = {49.9: APPROVE, 50: VERIFY, 69.9: VERIFY, 70: REVIEW, 89.9: REVIEW, 90: BLOCK}
    for points, action in scores.items():
        await fraud.PutRules(fraud_pb2.FraudRules(rules=[rule(points, description="why")]))
        assessment = await fraud.Evaluate(order(f"o{points}"))
        assert (assessment.score, assessment.action) == (points, action)
        assert [reason.description for reason in assessment.reasons] == ["why"]
    assert (await fraud.Evaluate(order("o49.9"))).score == 49.9, "a repeat is not scored again"


async def test_volume_alone_is_approved(shop: Shop, fraud: Any) -> None:
    assert (await fraud.Evaluate(order("first"))).score < 1
    for n in range(velocity.SIGHTINGS_MAX + 3):
        shared_card = order(f"a{n}", f"user-{n}", 500_000)
        many_cards = order(f"b{n}", "trader", 500_000, card_fingerprint=f"card-{n}")
        for request in (shared_card, many_cards):
            assessment = await fraud.Evaluate(request)
            assert assessment.action == APPROVE
    assert {reason.rule_id for reason in assessment.reasons} >= {"many-cards", "very-large-order"}
    stored = shop.tables.dump()["shop_fraud"]
    windows = [values[0] for (key, _), values in stored.items() if not key.startswith(b"order/")]
    assert max(map(len, windows)) == velocity.SIGHTINGS_MAX
    assert not any(text in repr(stored) for text in ("192.0.2.1", "Main", "example.com"))


async def test_card_testing_escalates(fraud: Any) -> None:
    actions = []
    for n in range(7):
        request = order(f"o{n}", usd=2, card_fingerprint=f"card-{n}")
        actions.append((await fraud.Evaluate(request)).action)
        for _ in range(2):
            await fraud.RecordDecline(request)
    assert actions[:5] == [APPROVE] * 4 + [VERIFY]
    assert actions[-1] == BLOCK
    assert (await fraud.Evaluate(order("other", "bob"))).action == APPROVE


async def test_amounts_are_compared_in_dollars(fraud: Any) -> None:
    yen = common_pb2.Money(currency_code="JPY", units=9_000)
    assert not (await fraud.Evaluate(order("yen", total=yen))).score > 1
    young = order("young", "bob", 9_000, account_created_ms=2**60, email="x@Mailinator.com")
    assert (await fraud.Evaluate(young)).action in (REVIEW, BLOCK)


def test_windows_slide_and_merge() -> None:
    minute = velocity.MINUTE_MS
    first, second, third = (
        velocity.build_sighting(order(f"o{at}"), at * minute, False) for at in (0, 55, 59)
    )
    siblings = [[first, second], [second._replace(at_ms=56 * minute), third]]
    for now, expected in ((59, (3, 4)), (61, (3, 3)), (66, (2, 3)), (120, (1, 1))):
        window = velocity.merge_window(siblings, now * minute)
        new = velocity.build_sighting(order("new"), now * minute, False)
        counts = velocity.count_features({"ip": window}, new)
        assert (counts["ip_orders_10m"], counts["ip_orders_1h"]) == expected


@pytest.mark.parametrize("seed", range(3))
def test_replaying_a_stream_rebuilds_the_windows(seed: int) -> None:
    """Replay orders and declines with repeats, on two replicas that merge only at the end."""
    rng, stream, now_ms = Random(seed), [], 0
    for number in range(40):
        now_ms += rng.randrange(8 * velocity.MINUTE_MS)
        request = order(f"o{number}", rng.choice("ab"), card_fingerprint=rng.choice("xyz"))
        stream += [(request, now_ms, declined) for declined in (False, True)[: rng.randint(1, 2)]]
    replicas: list[dict[str, list[velocity.Sighting]]] = [{}, {}]
    for request, at_ms, declined in stream:
        for windows in rng.choices(replicas, k=rng.randint(1, 3)):
            for key in velocity.build_keys(request).values():
                window = velocity.merge_window([windows.get(key, [])], at_ms)
                sighting = velocity.build_sighting(request, at_ms, declined)
                windows[key] = velocity.add_sighting(window, sighting, 1) or window

    new = order("new", "a", card_fingerprint="x")
    keys = velocity.build_keys(new)
    rebuilt = {
        subject: velocity.merge_window([each.get(key, []) for each in replicas], now_ms)
        for subject, key in keys.items()
    }
    counts = velocity.count_features(rebuilt, velocity.build_sighting(new, now_ms, False))
    for subject, key in keys.items():
        recent = [
            (request, now_ms - at_ms, declined)
            for request, at_ms, declined in [*stream, (new, now_ms, False)]
            if velocity.build_keys(request)[subject] == key and now_ms - at_ms < velocity.LONG_MS
        ]
        orders = [(request, age_ms) for request, age_ms, declined in recent if not declined]
        expected = {
            "orders_10m": sum(age_ms < velocity.SHORT_MS for _, age_ms in orders),
            "orders_1h": len(orders),
            "declines_1h": len(recent) - len(orders),
            "cards_1h": len({request.card_fingerprint for request, _ in orders}),
            "users_1h": len({request.user_id for request, _ in orders}),
        }
        assert {name: counts[f"{subject}_{name}"] for name in expected} == expected


def test_a_full_window_is_rewritten_only_to_merge_or_refresh_it() -> None:
    *window, new = (
        velocity.build_sighting(order(f"o{n}"), 0, False) for n in range(velocity.SIGHTINGS_MAX + 1)
    )
    assert velocity.add_sighting(window, new, 1) is None
    assert velocity.add_sighting(window, new, velocity.MERGE_AT_SIBLINGS)
    assert velocity.add_sighting(window, new._replace(at_ms=velocity.MINUTE_MS), 1)
    assert velocity.add_sighting(window, new._replace(declined=True), 1)


async def test_an_evaluation_takes_one_read_and_one_write(shop: Shop, fraud: Any) -> None:
    operations = []

    async def record(table: str, writes: bool) -> None:
        if table != "shop_fraud_policy":
            operations.append((table, writes))

    shop.tables.fault_hook = record
    await fraud.Evaluate(order("o"))
    assert operations == [("shop_fraud", False), ("shop_fraud", True)]


@pytest.mark.parametrize("engine", ["rules", "model", "velocity"])
async def test_a_failed_engine_adds_points(shop: Shop, fraud: Any, engine: str) -> None:
    if engine == "velocity":
        await shop.tables.table("shop_fraud").put(velocity.build_keys(order("o"))["card"], 7)
    else:
        key = {"rules": "fraud rules", "model": "fraud models"}[engine]
        await shop.tables.strong("shop_fraud_policy").put(key, "damaged")
    assessment = await fraud.Evaluate(order("o"))
    assert (list(assessment.failed_engines), assessment.action) == ([engine], APPROVE)
    assert 10 <= assessment.score < 11


async def test_review_is_decided_once(fraud: Any) -> None:
    await fraud.PutRules(fraud_pb2.FraudRules(rules=[rule(75)]))
    queued = [await fraud.Evaluate(order(id)) for id in ("a", "b", "a")]
    assert list((await fraud.ListReviews(fraud_pb2.ListReviewsRequest())).assessments) == queued[:2]
    for id, approve, action in (("a", True, APPROVE), ("b", False, BLOCK), ("a", True, APPROVE)):
        await fraud.Decide(fraud_pb2.DecideRequest(order_id=id, approve=approve, decided_by="sam"))
        found = await fraud.GetAssessment(fraud_pb2.GetAssessmentRequest(order_id=id))
        assert found == await fraud.Evaluate(order(id))
        assert (found.action, found.decided_by) == (action, "sam")
    assert not (await fraud.ListReviews(fraud_pb2.ListReviewsRequest())).assessments
    for id, reason in (("a", "ALREADY_DECIDED"), ("c", "NOT_FOUND")):
        with pytest.raises(PeerFailed) as caught:
            await call_peer(
                fraud.Decide, fraud_pb2.DecideRequest(order_id=id, decided_by="sam"), 30_000
            )
        assert caught.value.reason == reason


async def test_review_page_limit(fraud: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reviews, "PAGE_MAX", 2)
    await fraud.PutRules(fraud_pb2.FraudRules(rules=[rule(75)]))
    for id in "abc":
        await fraud.Evaluate(order(id))
    page = await fraud.ListReviews(fraud_pb2.ListReviewsRequest())
    assert [each.order_id for each in page.assessments] == ["a", "b"]


async def test_a_shadow_model_decides_nothing(fraud: Any) -> None:
    await fraud.PutRules(fraud_pb2.FraudRules(model_points=100))
    models = await fraud.GetModels(fraud_pb2.GetFraudModelsRequest())
    models.shadow.CopyFrom(fraud_pb2.FraudModel(version="v2", trained_on="nothing", intercept=50))
    await fraud.PutModels(models)
    shadowed = await fraud.Evaluate(order("a"))
    assert (shadowed.action, shadowed.shadow_version, shadowed.shadow_score) == (APPROVE, "v2", 100)
    await fraud.PutModels(fraud_pb2.FraudModels(active=models.shadow))
    promoted = await fraud.Evaluate(order("b"))
    assert (promoted.action, promoted.model_version) == (BLOCK, "v2")


async def test_invalid_fraud_input_changes_nothing(shop: Shop, fraud: Any) -> None:
    nan, long = float("nan"), "x" * (rules.DESCRIPTION_CHARS_MAX + 1)
    model = fraud_pb2.FraudModel(version="v", trained_on="x", coefficients={"units": nan})
    note = "x" * (NOTE_CHARS_MAX + 1)
    for field, method, request in (
        ("rules.points", fraud.PutRules, fraud_pb2.FraudRules(rules=[rule(nan)])),
        ("rules.conditions.feature", fraud.PutRules, fraud_pb2.FraudRules(rules=[rule(1, "x")])),
        ("rules.rule_id", fraud.PutRules, fraud_pb2.FraudRules(rules=[rule(1), rule(2)])),
        (
            "rules.description",
            fraud.PutRules,
            fraud_pb2.FraudRules(rules=[rule(1, description=long)]),
        ),
        ("", fraud.PutRules, fraud_pb2.FraudRules(rules=[rule(1)] * (rules.RULES_MAX + 1))),
        ("active.coefficients", fraud.PutModels, fraud_pb2.FraudModels(active=model)),
        ("total", fraud.Evaluate, order("o", usd=-1)),
        ("note", fraud.Decide, fraud_pb2.DecideRequest(order_id="o", decided_by="s", note=note)),
    ):
        with pytest.raises(PeerFailed) as caught:
            await call_peer(method, request, 30_000)
        code = "INVALID_ARGUMENT" if field else "RESOURCE_EXHAUSTED"
        assert (caught.value.code, caught.value.field) == (code, field)
    assert not any(shop.tables.dump().values())


@pytest.mark.slow
def test_training_on_synthetic_orders_reproduces_the_bundled_model() -> None:
    result = CliRunner().invoke(app, ["train-fraud"])
    trained = json_format.ParseDict(json.loads(result.stdout), fraud_pb2.FraudModel())
    bundled = load_default_models().active
    assert dict(trained.coefficients) == pytest.approx(dict(bundled.coefficients), abs=0.05)
    assert 0.8 < trained.auc < 0.95, "a fifth of the synthetic fraud is indistinguishable"
    assert all("synthetic" in text for text in (result.stderr, bundled.version, bundled.trained_on))
