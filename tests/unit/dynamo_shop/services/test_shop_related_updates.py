"""Updates of the related products between full trainings."""

from collections import Counter
from random import Random
from typing import Any

import pytest
from shop.catalog import background_work, product, put_products
from shop.server import FakeTables, running_shop
from timing.polling import eventually

from dynamo_protos.shop import order_pb2, recommendation_pb2_grpc
from dynamo_protos.shop import recommendation_pb2 as pb
from dynamo_shop.domain.purchases import Purchase
from dynamo_shop.runtime.events import build_event, publish
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services.recommendation import pairs, servicer
from dynamo_shop.services.recommendation.learning import count_pairs, train
from dynamo_shop.services.recommendation.models import ModelStore
from dynamo_shop.services.recommendation.pairs import PairCounts, add_baskets

TRAINED_MS = 1_000
TRAINING = [Purchase(Counter(["mug", "pot"]))] * 2 + [Purchase(Counter(["pot"]))] * 6


def confirm(ids: str, placed_ms: int = TRAINED_MS + 1) -> Any:
    order = order_pb2.Order(lines=[{"product_id": id} for id in ids.split()], placed_ms=placed_ms)
    return build_event("order.confirmed", "order", order_pb2.OrderChange(order=order))


def test_updates_equal_a_full_training_and_are_idempotent() -> None:
    rng, ids = Random(1), list("abcdefgh")
    early = [ids, ids, *(rng.sample(ids, 3) for _ in range(20))]
    late = {offset: rng.sample([*ids, "new"], rng.randint(1, 4)) for offset in range(60)}
    counts = dict(count_pairs(early)) | {"new": PairCounts()}
    for start in (0, 10, 10, 30):  # overlapping batches
        counts = add_baskets(counts, {at: late[at] for at in range(start, start + 30)})
    for id, trained in count_pairs([*early, *late.values()]):
        assert counts[id].baskets == trained.baskets
        assert {other: counts[id].partners[other] for other in trained.partners} == trained.partners
        assert counts[id].list_related() == list(trained.partners)


def test_a_full_list_still_admits_a_new_pair(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pairs, "RELATED_MAX", 1)
    monkeypatch.setattr(pairs, "CONTENDERS_MAX", 2)
    mug = PairCounts(9, {"pot": [2, 100]})
    for offset, id in enumerate(["a", "b", "c", "d", "c"]):
        counts = {"mug": mug, id: PairCounts(int(id in mug.partners))}
        mug = add_baskets(counts, {offset: ["mug", id]})["mug"]
        assert len(mug.partners) <= 3
    assert mug.list_related() == ["c"]


@pytest.mark.slow
async def test_order_events_update_the_active_model(monkeypatch: pytest.MonkeyPatch) -> None:
    async def list_related() -> list[str]:
        request = pb.ListRecommendationsRequest(product_ids=["mug"])
        return list((await stub.ListRecommendations(request)).product_ids)

    async def is_updated() -> bool:
        return await list_related() == ["lid", "pot"]

    monkeypatch.setattr(servicer, "ORDERS_PACE_S", 0.01)
    tables: Any = FakeTables()
    tables.known.clear()
    await ModelStore(tables).publish(train(TRAINING, {}), TRAINED_MS)
    async with (
        running_shop(names=["catalog", "events", "recommendation"], tables=tables) as shop,
        background_work(shop, "recommendation"),
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        stub: Any = recommendation_pb2_grpc.RecommendationServiceStub(shop.channel)
        await put_products(shop, *map(product, ["mug", "pot", "lid"]))
        assert await list_related() == ["pot"]
        await publish(peers, "orders", [confirm("mug lid"), confirm("lid mug")], 30_000)
        await eventually(is_updated)


@pytest.mark.parametrize(
    ("until_ms", "event"),
    [
        (0, confirm("mug lid", placed_ms=TRAINED_MS)),
        (0, confirm("offer:sam:1 offer:sam:2")),
        (0, confirm(" ".join(f"p{n}" for n in range(pairs.BASKET_PRODUCTS_MAX + 1)))),
        (TRAINED_MS, confirm("mug lid")),
    ],
    ids=["seen in training", "offers", "large basket", "point-in-time model"],
)
async def test_orders_that_leave_the_model_unchanged(until_ms: int, event: Any) -> None:
    tables: Any = FakeTables()
    await ModelStore(tables).publish(train(TRAINING, {}, until_ms), TRAINED_MS)
    before = tables.dump()["shop_model"]
    async with running_shop(names=["recommendation"], tables=tables) as shop:
        await shop.server.running[-1].servicer.record_orders([event])
    assert tables.dump()["shop_model"] == before
