"""Assignment, conversions and statistics of experiments."""

from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import pytest
from scipy.stats import chi2_contingency, chisquare
from shop.backoffice import BackOffice, back_office
from timing.polling import eventually

from dynamo_protos.shop.experiment_pb2 import Experiment
from dynamo_protos.shop.order_pb2 import Order, OrderChange
from dynamo_shop.runtime.events import ORDERS, build_event
from dynamo_shop.services.experiment.logic import EXPERIMENTS_MAX, VARIANTS_MAX, assign, summarize
from dynamo_shop.services.experiment.servicer import SHARDS

VARIANTS: Any = [{"name": "a", "weight": 1}, {"name": "b", "weight": 3}]
TEST = Experiment(experiment_id="test", variants=VARIANTS)


@pytest.fixture
async def office() -> AsyncIterator[BackOffice]:
    async with back_office("experiment", "user", "events") as office:
        await put(office)
        yield office


async def put(office: BackOffice, id: str = "test", running: bool = True) -> None:
    await office.call(
        "experiment.PutExperiment", experiment_id=id, variants=VARIANTS, running=running
    )


async def expose(office: BackOffice, visitor_id: str) -> Any:
    return await office.call("experiment.Expose", experiment_id="test", visitor_id=visitor_id)


async def count(office: BackOffice, field: str) -> int:
    results = await office.call("experiment.GetResults", experiment_id="test")
    return sum(getattr(variant, field) for variant in results.variants)


def test_assignment_follows_the_weights_independently_per_experiment() -> None:
    other = Experiment(experiment_id="other", variants=VARIANTS)
    pairs = Counter(assign(TEST, f"v{n}") + assign(other, f"v{n}") for n in range(8000))
    observed = [pairs[pair] for pair in ("aa", "ab", "ba", "bb")]
    assert chisquare(observed, [500, 1500, 1500, 4500]).pvalue > 0.01


def test_statistics_match_scipy() -> None:
    results = summarize(TEST, Counter(a=1000, b=3100), Counter(a=100, b=380))
    expected = chi2_contingency([[100, 900], [380, 2720]], correction=False).pvalue
    assert results.variants[1].p_value == pytest.approx(expected)
    assert results.sample_ratio_p_value == pytest.approx(chisquare([1000, 3100], [1025, 3075])[1])
    assert not results.sample_ratio_mismatch
    assert summarize(TEST, Counter(a=800, b=3000), Counter()).sample_ratio_mismatch
    empty = summarize(TEST, Counter(), Counter())
    assert not empty.sample_ratio_mismatch
    assert not empty.variants[1].HasField("p_value")


@pytest.mark.slow
async def test_only_an_order_after_the_exposure_converts_and_only_once(office: BackOffice) -> None:
    for visitor_id in ("early", "twice", "last", "twice"):
        await expose(office, visitor_id)
    orders = [("early", -1), ("unseen", 1), ("twice", 1), ("twice", 2), ("last", 1)]
    changes = [
        OrderChange(order=Order(user_id=id, placed_ms=office.now_ms + ms)) for id, ms in orders
    ]
    events = [build_event("order.confirmed", "one-key", change) for change in changes]
    await office.call("events.Publish", topic=ORDERS, events=events)
    office.start_work("experiment")

    async def has_converted() -> bool:
        return bool((await expose(office, "last")).converted)

    await eventually(has_converted)
    assert (await count(office, "visitors"), await count(office, "conversions")) == (3, 2)


async def test_stopping_keeps_results_and_deleting_discards_them(office: BackOffice) -> None:
    assert (await expose(office, "ann")).variant == assign(TEST, "ann")
    await put(office, running=False)
    assert not (await expose(office, "bob")).variant
    assert await count(office, "visitors") == 1
    await office.call("experiment.DeleteExperiment", experiment_id="test")
    assert await office.refuse("experiment.GetResults", experiment_id="test") == "NOT_FOUND"
    assert not office.store.dump()["shop_exposure"]
    await put(office)
    assert await count(office, "visitors") == 0


async def test_invalid_experiments_and_limits(
    office: BackOffice, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(id: str, variants: Any) -> str:
        return await office.refuse("experiment.PutExperiment", experiment_id=id, variants=variants)

    many = [{"name": f"v{n}", "weight": 1} for n in range(VARIANTS_MAX + 1)]
    for variants in (VARIANTS[:1], VARIANTS * 2, many):
        assert await refuse("new", variants) == "variants"
    assert await refuse("new", [*VARIANTS, {"name": "c"}]) == "variants.weight"
    assert await refuse("recommendations", VARIANTS) == "variants.name"
    assert await refuse("test", VARIANTS[::-1]) == "VARIANTS_FIXED"
    for number in range(1, EXPERIMENTS_MAX):
        await put(office, f"e{number}")
    assert await refuse("new", VARIANTS) == "FULL"
    await expose(office, "ann")
    monkeypatch.setattr("dynamo_shop.services.experiment.servicer.COUNTED_MAX", SHARDS)
    assert (await office.call("experiment.GetResults", experiment_id="test")).truncated
