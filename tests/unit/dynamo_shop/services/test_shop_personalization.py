"""Recommendations, click events, consent and experiments, through the gateway."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from shop.gateway import Client, Web, running_gateway
from shop.store import Fault

from dynamo_protos.shop import catalog_pb2, common_pb2
from dynamo_shop.cli.learn import store_model
from dynamo_shop.domain.products.listings import NOT_FOR_SALE
from dynamo_shop.domain.purchases import Purchase
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services.clickstream.logic import BATCH_MAX, HISTORY_MAX, QUERY_CHARS_MAX

pytestmark = pytest.mark.slow

NAMES = {
    "mug": "Spotty mug",
    "bowl": "Spotty bowl",
    "pot": "Teapot",
    "hat": "Wool hat",
    "scarf": "Silk scarf",
    "bag": "Paper bag",
    "fee": "Postage",
}
BASKETS = ["mug pot fee"] * 2 + ["hat scarf"] * 3 + ["bag fee"] * 5


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[Web]:
    async with running_gateway(tmp_path) as web:
        for id, name in NAMES.items():
            product = catalog_pb2.Product(
                product_id=id,
                name=name,
                price=common_pb2.Money(currency_code="USD", units=5),
                categories=[NOT_FOR_SALE] * (id == "fee"),
                featured=id == "bowl",
            )
            await web.call("catalog.PutProduct", product=product)
        yield web


async def learn(web: Web, baskets: list[str] = BASKETS, *more: Purchase) -> str:
    purchases = [Purchase(Counter(basket.split())) for basket in baskets]
    tables: Any = web.shop.tables
    version = (await store_model(tables, [*purchases, *more])).version
    await web.call("recommendation.ActivateModel", version=version)  # skips the registry's cache
    return version


async def list_ids(client: Client, path: str = "/api/recommendations?limit=1") -> list[str]:
    return [each["product_id"] for each in (await client.ok("GET", path))["products"]]


async def view(client: Client, *products: str) -> dict[str, int]:
    events = [{"event_id": id, "kind": "product_view", "product_id": id} for id in products]
    receipt = await client.ok("POST", "/api/events", events=events)
    return {name: count for name, count in receipt.items() if count}


async def read_topic(web: Web) -> list[Any]:
    request = {"topic": "clicks", "group": "test", "member": "test"}
    first = await web.call("events.ReadGroup", **request)
    return list(first.events or (await web.call("events.ReadGroup", **request)).events)


async def test_each_method_and_its_fallback(web: Web) -> None:
    guest = web.guest()
    assert await list_ids(guest) == ["bowl"]
    await learn(web)
    assert await list_ids(guest, "/api/products/mug/bought-together?limit=2") == ["pot", "bag"]
    assert await list_ids(guest, "/api/products/mug/similar?limit=1") == ["bowl"]
    assert await list_ids(guest, "/api/top-sellers?limit=3") == ["bag", "hat", "scarf"]
    assert await list_ids(guest, "/api/recommendations?product_ids=hat&limit=1") == ["scarf"]
    unknown = await guest.ok("GET", "/api/products/nothing/similar")
    assert (unknown["method"], unknown["degraded"]) == ("top_sellers", False)
    assert (await guest.get("/api/top-sellers?limit=51")).status_code == 422


async def test_the_next_request_reflects_a_click(web: Web) -> None:
    await learn(web)
    guest = web.guest()
    assert await list_ids(guest) == ["bag"]
    await view(guest, "mug")
    assert await list_ids(guest) == ["pot"]
    await view(guest, "hat")
    assert await list_ids(guest) == ["scarf"]
    assert await list_ids(web.guest()) == ["bag"]


async def test_staff_roll_a_model_back(web: Web) -> None:
    first, staff = await learn(web), await web.sign_up("sam", "staff")
    path, active = (
        "/api/products/mug/bought-together?limit=1",
        "/api/admin/recommendations/active-model",
    )
    assert await list_ids(staff, path) == ["pot"]
    await learn(web, ["mug hat"] * 2)
    assert await list_ids(staff, path) == ["hat"]
    assert await list_ids(staff, "/api/products/hat/bought-together?limit=1") == ["mug"]
    assert await list_ids(staff, "/api/products/scarf/bought-together?limit=1") == ["hat"]
    assert (await staff.ok("PUT", active, version=first))["active"] == first
    assert await list_ids(staff, path) == ["pot"]
    assert (await staff.put(active, json={"version": "none"})).status_code == 404


async def test_repeated_requests_do_not_read_the_model(web: Web) -> None:
    await learn(web)
    await web.call("recommendation.ListRecommendations", product_ids=["mug"])
    reads: list[str] = []

    async def record(table: str, writes: bool) -> None:
        reads.append(table)

    web.shop.tables.fault_hook = record
    found = await web.call("recommendation.ListRecommendations", product_ids=["mug"])
    assert (found.product_ids, found.degraded) == (["pot", "bowl"], False)
    assert not {"shop_model", "shop_related"} & set(reads)


@pytest.mark.parametrize("cause", ["flag", "store"])
async def test_degraded_recommendations_are_the_top_sellers(web: Web, cause: str) -> None:
    await learn(web)
    await list_ids(web.guest())

    async def refuse(table: str, writes: bool) -> Fault:
        return Fault.REFUSED

    healthy = web.shop.tables.fault_hook
    if cause == "flag":
        web.shop.flags.apply({"feature.recommendations": False})
    else:
        web.shop.tables.fault_hook = refuse
    found = await web.call("recommendation.ListRecommendations", product_ids=["hat"], limit=2)
    assert (found.product_ids, found.degraded) == (["bag", "scarf"], True)
    assert (await web.guest().ok("GET", "/api/recommendations"))["degraded"]
    web.shop.flags.apply({})
    web.shop.tables.fault_hook = healthy
    assert not (await web.guest().ok("GET", "/api/recommendations"))["degraded"]


async def test_the_gateway_shows_featured_products_without_the_service(web: Web) -> None:
    async with Peers() as peers:
        peers.register_local(f"127.0.0.1:{web.shop.server.port}", ["catalog"])
        found = await Web(web.shop, Gateway(peers)).guest().ok("GET", "/api/top-sellers")
    assert (found["products"][0]["product_id"], found["degraded"]) == ("bowl", True)


async def test_every_click_is_accounted_for(web: Web) -> None:
    guest = web.guest()
    assert await view(guest, "mug", "mug", "pot") == {"recorded": 2, "duplicates": 1}
    receipts = await asyncio.gather(*(view(guest, "pot", "hat") for _ in range(5)))
    assert sum(map(Counter, receipts), Counter()) == {"recorded": 1, "duplicates": 9}
    web.shop.flags.apply({"feature.click_events": False})
    assert await view(guest, "bag") == {"dropped": 1}
    ids = {event.event_id.partition("/")[2] for event in await read_topic(web)}
    assert ids == {"mug", "pot", "hat"}


@pytest.mark.parametrize(
    "bad",
    [
        {"kind": "product_view"},
        {"kind": "sneeze"},
        {"kind": "unspecified"},
        {"event_id": ""},
        {"query": "x" * (QUERY_CHARS_MAX + 1)},
        {"duration_ms": -1},
    ],
)
async def test_one_invalid_click_rejects_its_batch(web: Web, bad: dict[str, Any]) -> None:
    good = {"event_id": "a", "kind": "page_view"}
    response = await web.guest().post("/api/events", json={"events": [good, good | bad]})
    assert response.status_code == 422
    assert not web.shop.tables.dump()["shop_click"]


async def test_click_limits(web: Web) -> None:
    def build(start: int, count: int) -> list[dict[str, Any]]:
        return [{"event_id": f"e{start + n}", "kind": 1} for n in range(count)]

    for start in range(0, HISTORY_MAX + 1, BATCH_MAX):
        await web.call("clickstream.RecordClicks", visitor_id="v", events=build(start, BATCH_MAX))
    kept = (await web.call("clickstream.ListClicks", visitor_id="v")).events
    assert (len(kept), kept[-1].event_id) == (HISTORY_MAX, f"e{BATCH_MAX}")
    events = [{"event_id": "a", "kind": "page_view"}] * (BATCH_MAX + 1)
    assert (await web.guest().post("/api/events", json={"events": events})).status_code == 422


async def start_experiment(web: Web, *names: str) -> None:
    variants = [{"name": name, "weight": 1} for name in names]
    await web.call(
        "experiment.PutExperiment", experiment_id="recommendations", variants=variants, running=True
    )


async def test_opting_out_produces_no_events_and_no_personalization(web: Web) -> None:
    ann, private = await web.sign_up("ann"), web.guest()
    private.headers["sec-gpc"] = "1"
    await ann.ok("PATCH", "/api/me", do_not_sell=True)
    await learn(web, BASKETS, Purchase({"mug": 1}, ann.user_id), Purchase({"mug": 1}, "bob"))
    await start_experiment(web, "user", "blend")
    for client in (ann, private):
        assert await view(client, "mug") == {"opted_out": 1}
        assert await list_ids(client) == ["bag"]
        assert not (await client.ok("POST", "/api/experiments/recommendations/exposure"))["variant"]
    stored = web.shop.tables.dump()
    assert not [*stored["shop_click"], *stored["shop_exposure"], *await read_topic(web)]
    assert ann.user_id not in str(stored["shop_model"])


async def test_export_and_erasure(web: Web) -> None:
    ann = await web.sign_up("ann")
    bought = Purchase({"hat": 1}, ann.user_id), Purchase({"hat": 1, "bowl": 1}, "bob")
    await learn(web, BASKETS, *bought)
    await start_experiment(web, "user", "blend")
    assert await list_ids(ann) == ["bowl"]
    search = {"event_id": "s", "kind": "search", "query": "secret wish"}
    await ann.ok("POST", "/api/events", events=[search])
    assert not any(b"secret" in event.payload for event in await read_topic(web))
    exported = []
    for service in ("clickstream", "experiment", "recommendation"):
        (record,) = (await web.call(f"{service}.ExportUserData", user_id=ann.user_id)).records
        exported.append(json.loads(record.json))
    assert exported[0]["query"] == "secret wish"
    await web.call("user.EraseUser", user_id=ann.user_id)
    await learn(web, BASKETS, *bought)
    stored = web.shop.tables.dump()
    assert ann.user_id not in str([stored[f"shop_{n}"] for n in ("click", "exposure", "model")])


async def test_an_experiment_chooses_the_method(web: Web) -> None:
    await learn(web)
    await start_experiment(web, "item", "content")
    seen: Counter[str] = Counter()
    for number in [*range(20)] * 2:
        found = await web.call(
            "recommendation.Recommend", visitor_id=f"v{number}", product_ids=["mug"], limit=1
        )
        seen[found.products[0].product_id] += 1
    results = await web.call("experiment.GetResults", experiment_id="recommendations")
    assert [2 * each.visitors for each in results.variants] == [seen["pot"], seen["bowl"]]
    assert len(seen) == 2
    assert [event.kind for event in await read_topic(web)] == ["experiment.exposed"] * 20
