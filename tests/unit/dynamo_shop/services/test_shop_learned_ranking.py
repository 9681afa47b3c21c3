"""Training of the search ranking. All clicks here are synthetic, drawn from known weights."""

import json
import math
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest
from shop.catalog import background_work, product
from shop.pages import Shopper, running_storefront
from timing.polling import eventually

from dynamo_protos.shop import clickstream_pb2 as pb
from dynamo_shop.cli.learn import store_ranking_weights
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.products.results import FEATURES_MAX, RESULTS_SHOWN_MAX
from dynamo_shop.domain.settings import LEARNED_RANKING
from dynamo_shop.services.clickstream.logic import SEARCHES_WITH_RESULTS_MAX, check_clicks, trim
from dynamo_shop.services.search.ranking import WEIGHTS, Factors
from dynamo_shop.tools.batch import ranking, sources
from dynamo_shop.tools.batch.ranking import (
    CHOICE_WINDOW_MS,
    SEARCHES_MIN,
    WEIGHT_MAX,
    Search,
    extract_searches,
    learn_weights,
)

TASTE = Factors(relevance=1, sales=0.8, stock=0.4, history=0.05, conversion=0.5)


def simulate(taste: Factors, count: int, constant: str = "") -> list[Search]:
    """Show results in the default order to visitors who favour the top and choose by `taste`."""

    def weigh(weights: Factors, row: Sequence[float]) -> float:
        return sum(weight * each for weight, each in zip(weights, row, strict=True))

    rng, searches = Random(1), []
    for at_ms in range(count):
        rows = [
            [1 if name == constant else rng.random() for name in taste._fields] for _ in range(8)
        ]
        rows.sort(key=lambda row: -weigh(WEIGHTS, row))
        odds = [math.exp(4 * weigh(taste, row)) / (1 + at) for at, row in enumerate(rows)]
        searches.append(Search(at_ms, rows, set(rng.choices(range(8), odds))))
    return searches


def search(at_ms: int, *ids: str, features: Sequence[float] = (1, 0, 1, 0, 0.5)) -> pb.Click:
    results = [pb.ShownResult(product_id=id, features=features) for id in ids]
    return pb.Click(event_id="e", kind=pb.CLICK_KIND_SEARCH, results=results, at_ms=at_ms)


def view(at_ms: int, id: str) -> pb.Click:
    return pb.Click(kind=pb.CLICK_KIND_PRODUCT_VIEW, product_id=id, at_ms=at_ms)


@pytest.mark.slow
def test_training_recovers_the_visitors_weights_despite_position_bias() -> None:
    learned = learn_weights(simulate(TASTE, 1_500))
    assert learned is not None
    assert learned.weights == pytest.approx(TASTE, abs=0.15)


@pytest.mark.slow
def test_weights_stay_in_range_and_need_evidence() -> None:
    learned = learn_weights(simulate(TASTE._replace(sales=4, history=-1), 500, constant="stock"))
    assert learned is not None
    assert learned.weights[1:4] == (WEIGHT_MAX, WEIGHTS.stock, 0)
    assert learn_weights(simulate(TASTE, SEARCHES_MIN - 1)) is None
    assert learn_weights(simulate(TASTE, 300, constant="relevance")) is None


@pytest.mark.slow
def test_weights_that_predict_later_searches_worse_are_rejected() -> None:
    later = [each._replace(at_ms=10**6) for each in simulate(WEIGHTS, 100)]
    assert learn_weights(later + simulate(TASTE._replace(sales=2), 400)) is None


def test_a_choice_belongs_to_the_search_before_it() -> None:
    history = [
        view(0, "a"),
        search(1, "a", "b"),
        search(2, "a", "b", "c"),
        view(3, "b"),
        view(4, "unlisted"),
        view(5, "c"),
        view(2 + CHOICE_WINDOW_MS, "a"),
    ][::-1]
    assert [(each.at_ms, each.chosen) for each in extract_searches(history)] == [(2, {1, 2})]
    assert [each.chosen for each in extract_searches(history, until_ms=5)] == [{1}]
    assert not extract_searches([view(2, "a"), search(1, "a")])
    assert not extract_searches([view(2, "a"), search(1, "a", "b", features=[1])])


def test_recorded_results_are_validated_and_bounded() -> None:
    check_clicks([search(0, *"a" * RESULTS_SHOWN_MAX)])
    for click in (
        search(0, *"a" * (RESULTS_SHOWN_MAX + 1)),
        search(0, "not an id"),
        search(0, "a", features=[0] * (FEATURES_MAX + 1)),
        *(search(0, "a", features=[bad]) for bad in (-1, 2, math.nan)),
        pb.Click(event_id="e", kind=pb.CLICK_KIND_PAGE_VIEW, results=search(0, "a").results),
    ):
        with pytest.raises(InvalidArgument) as caught:
            check_clicks([click])
        assert caught.value.field.startswith("events.results")
    kept = trim([search(1, "a") for _ in range(SEARCHES_WITH_RESULTS_MAX + 1)], 1)
    assert [len(each.results) for each in kept] == [1] * SEARCHES_WITH_RESULTS_MAX + [0]


@pytest.mark.slow
async def test_clicks_on_the_results_page_train_the_ranking(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def get_stock_factor() -> Any:
        hits = (await web.guest().get("/api/search?query=mug")).json().get("hits", [])
        return len(hits) == 2 and hits[0]["factors"]["stock"]

    async def is_learned() -> bool:
        return bool(await get_stock_factor() == 1.5)

    async with running_storefront(tmp_path) as web, background_work(web.shop, "search"):
        tables: Any = web.shop.tables
        await web.call("catalog.PutProduct", product=product("pot", description="mug", name="Pot"))
        await eventually(get_stock_factor)
        page = await Shopper(web).open("/search?q=mug")
        results = json.loads(dict(page.tags)["body"]["data-results"])
        events = [
            {"event_id": "s", "kind": "search", "query": "mug", "results": results},
            {"event_id": "v", "kind": "product_view", "product_id": "pot"},
        ]
        ann, bob = await web.sign_up("ann"), await web.sign_up("bob")
        for client in (ann, bob):
            await client.ok("POST", "/api/events", events=events)
        await bob.ok("PATCH", "/api/me", do_not_sell=True)
        (recorded,) = await sources.read_searches(tables, await sources.read_opted_out(tables), 0)
        assert (recorded.features[0], recorded.chosen) == ((1, 0, 1, 0, 0.5), {1})
        assert (await store_ranking_weights(tables)).startswith("default weights; 1 searches")

        learned = ranking.LearnedWeights(WEIGHTS._replace(stock=1.5), 0, 1)
        monkeypatch.setattr("dynamo_shop.cli.learn.learn_weights", lambda _: learned)
        await store_ranking_weights(tables)
        await eventually(is_learned)
        web.shop.flags.apply({LEARNED_RANKING.name: False})
        assert await get_stock_factor() == WEIGHTS.stock
