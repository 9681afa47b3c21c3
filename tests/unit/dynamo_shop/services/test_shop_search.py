"""Search over the real catalog feed and tantivy."""

import asyncio
import math
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import background_work, confirm_order, money, product, put_products, refusal
from shop.server import FakeTables, running_shop
from timing.polling import eventually

from dynamo_protos.shop import (
    catalog_pb2,
    clickstream_pb2,
    inventory_pb2,
    order_pb2,
    order_pb2_grpc,
    search_pb2_grpc,
)
from dynamo_protos.shop import search_pb2 as pb
from dynamo_shop.domain.products.listings import NOT_FOR_SALE
from dynamo_shop.domain.settings import Feature
from dynamo_shop.runtime.events import build_event, publish
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.services.search import facets, indexer, queries, servicer, signals, windows
from dynamo_shop.services.search.index import ProductIndex
from dynamo_shop.services.search.ranking import (
    HALF_LIFE_MS,
    WEIGHTS,
    Candidates,
    Factors,
    History,
    RecentCount,
    Signals,
    rank,
)
from dynamo_shop.services.search.schema import hash_key, split_words

pytestmark = pytest.mark.slow

KITCHEN: dict[str, Any] = {"categories": ["kitchen"]}
PRODUCTS = [
    product("red", "Red Mug", "8", brand="Acme", attributes={"color": "red"}, **KITCHEN),
    product("blue", "Blue Mug", "6", brand="Bolt", attributes={"color": "blue"}, **KITCHEN),
    product("pot", "Teapot", "30", brand="Acme", description="Fills four mugs.", **KITCHEN),
    product("lamp", "Café Lantern", "20", brand="Bolt", categories=["garden"]),
    product("shirt-s", "Shirt", "9", group_id="shirt", attributes={"size": "S"}),
    product("shirt-l", "Shirt", "11", group_id="shirt", attributes={"size": "L"}),
    product("offer:sam:1", "Red Mug"),
    product("fee", "Bank Charges", categories=[NOT_FOR_SALE]),
]


@pytest.fixture(autouse=True)
def quick_loops(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(indexer, "COMMIT_INTERVAL_S", 0)
    monkeypatch.setattr(signals, "SALES_PACE_S", 0.01)
    monkeypatch.setattr(signals, "HISTORY_WAIT_S", 60)


@asynccontextmanager
async def searching_shop(
    tables: FakeTables | None = None, directory: Path | None = None
) -> AsyncIterator[Any]:
    async def is_built() -> bool:
        return not (await get_status(shop)).building

    service, is_new, tables = SERVICES["search"], tables is None, tables or FakeTables()
    service = replace(service, make=partial(service.make, index_directory=directory))
    names = ["catalog", "currency", "order", "events", "user"]
    tables.known.clear()
    shop: Any
    async with running_shop(names=names, tables=tables, more=[service]) as shop:
        shop.search = search_pb2_grpc.SearchServiceStub(shop.channel)
        if is_new:
            await put_products(shop, *PRODUCTS)
            assert (await refusal(search(shop))).reason == "INDEXING"
        async with background_work(shop, "search", "events"):
            await eventually(is_built)
            yield shop


@pytest.fixture
async def shop() -> AsyncIterator[Any]:
    async with searching_shop() as shop:
        yield shop


async def search(shop: Any, query: str = "", **fields: Any) -> Any:
    return await shop.search.Search(pb.SearchRequest(query=query, **fields), timeout=30)


async def find(shop: Any, query: str = "", **fields: Any) -> list[str]:
    return [hit.product.product_id for hit in (await search(shop, query, **fields)).hits]


async def until_found(shop: Any, query: str, ids: list[str]) -> None:
    async def is_found() -> bool:
        return await find(shop, query) == ids

    await eventually(is_found)


async def get_status(shop: Any, verify: bool = False) -> Any:
    return await shop.search.GetIndexStatus(pb.GetIndexStatusRequest(verify=verify), timeout=30)


async def send(shop: Any, topic: str, *events: Any) -> None:
    async with Peers(f"127.0.0.1:{shop.server.port}") as peers:
        await publish(peers, topic, events, 30_000)


async def sell(shop: Any, product_id: str) -> None:
    order = order_pb2.Order(lines=[{"product_id": product_id}], placed_ms=2**50)
    change = order_pb2.OrderChange(order=order)
    await send(shop, "orders", build_event("order.confirmed", key="order", payload=change))


async def test_golden_queries_have_an_ndcg_of_one(shop: Any) -> None:
    judgements = {
        "mug": {"red": 2, "blue": 2, "pot": 1},
        "RED mugs": {"red": 2},
        "acme mug": {"red": 2, "pot": 1},
        "cafe": {"lamp": 2},
        "cafe\u0301": {"lamp": 2},
        "lantren": {"lamp": 2},
        "lntrn lantern": {"lamp": 2},
        "tepot": {"pot": 2},
        "lant": {"lamp": 2},
        "garden": {"lamp": 2},
    }

    def gain(grades: list[int]) -> float:
        return sum(grade / math.log2(at + 2) for at, grade in enumerate(grades))

    for query, grades in judgements.items():
        ids = await find(shop, query)
        assert set(ids) == set(grades), query
        assert gain([grades[id] for id in ids]) == gain(sorted(grades.values())[::-1]), query
    assert (await search(shop, "blue mgu")).corrected_query == "blue mug"
    assert not (await search(shop, "blue mug")).corrected_query


async def test_query_syntax_is_only_text(shop: Any) -> None:
    for query in ('"teapot', "-teapot", "name:teapot", "(teapot^9", "teapot~2*", "NOT teapot\0"):
        assert await find(shop, query) == ["pot"], query
    for query in ("*", "/.*/", "[a TO z]", "x" * 200, "😀"):
        assert await find(shop, query) == [], query


async def test_filters_facets_and_sorting(shop: Any) -> None:
    cheapest = {"sort": pb.SEARCH_SORT_PRICE_ASCENDING}
    assert await find(shop, **cheapest) == ["blue", "red", "shirt-s", "lamp", "pot"]
    assert (await find(shop, sort=pb.SEARCH_SORT_PRICE_DESCENDING))[1:3] == ["lamp", "shirt-l"]
    assert await find(shop, min_price=money("8"), max_price=money("8")) == ["red"]
    assert await find(shop, "mug", max_price=money("1000", "JPY"), **cheapest) == ["blue", "red"]
    assert await find(shop, attributes=["size:L"]) == ["shirt-l"]
    assert await find(shop, attributes=["color:red", "color:blue"], **cheapest) == ["blue", "red"]
    assert await find(shop, attributes=["color:red", "size:L"]) == []
    response = await search(shop, categories=["kitchen"], brands=["Bolt"])
    assert response.total == 1
    assert [(each.value, each.count) for each in response.brands] == [("Acme", 2), ("Bolt", 1)]
    assert [each.value for each in response.categories] == ["garden", "kitchen"]
    for field, value in [("limit", 51), ("page_token", "x"), ("sort", 9), ("query", "x" * 201)]:
        assert (await refusal(search(shop, **{field: value}))).field == field


async def test_a_chosen_attribute_keeps_its_other_values(shop: Any) -> None:
    async def count(*attributes: str) -> dict[str, int]:
        response = await search(shop, attributes=attributes)
        return {each.value: each.count for each in response.attributes}

    assert await count("color:red") == {"color:blue": 1, "color:red": 1}
    await put_products(shop, product("cap", "Cap", attributes={"color": "green", "size": "L"}))
    await until_found(shop, "cap", ["cap"])
    assert await count("color:red", "size:L") == {"color:green": 1}


async def test_products_that_are_not_for_sale_leave_the_index(shop: Any) -> None:
    await put_products(shop, product("pot", "Teapot", categories=[NOT_FOR_SALE]))
    await until_found(shop, "teapot", [])
    assert NOT_FOR_SALE not in [each.value for each in (await search(shop)).categories]


async def test_markets_hide_and_translate(shop: Any) -> None:
    listings = [{"market": "DE", "name": "Kanne"}, {"market": "JP", "unavailable": True}]
    await put_products(shop, product("pot", "Teapot", listings=listings))
    await until_found(shop, "kanne", ["pot"])
    assert (await search(shop, "teapot", market="DE")).hits[0].product.name == "Kanne"
    assert (await search(shop, "teapot", market="JP")).total == 0


async def test_suggestions_can_be_switched_off(shop: Any) -> None:
    async def suggest(prefix: str) -> Any:
        return await shop.search.Suggest(pb.SuggestRequest(prefix=prefix), timeout=30)

    assert (await suggest("B")).suggestions == ["bolt", "blue"]
    assert (await suggest("lantern b")).suggestions == ["lantern bolt"]
    assert (await suggest("tepot")).suggestions == ["teapot"]
    assert (await suggest("zzz")).suggestions == (await suggest("")).suggestions == []
    shop.flags.apply({Feature.SUGGESTIONS.value.name: False})
    assert await suggest("b") == pb.SuggestResponse(degraded=True)
    assert await find(shop, "teapot") == ["pot"]
    shop.flags.apply({})
    assert (await suggest("tea")).suggestions == ["teapot"]


async def test_pages_neither_repeat_nor_skip(shop: Any) -> None:
    everything, token = await find(shop), (await search(shop, limit=2)).next_page_token
    async with searching_shop(shop.tables) as other:
        assert await find(other, page_token=token) == everything[2:]
    assert (await refusal(search(shop, "mug", page_token=token))).field == "page_token"
    await sell(shop, everything[-1])
    await put_products(shop, product("new", "Novelty"))
    await until_found(shop, "novelty", ["new"])

    async def is_lifted() -> bool:
        return (await find(shop))[0] == everything[-1]

    await eventually(is_lifted)
    assert await find(shop, page_token=token) == everything[2:]


async def test_a_deep_page_needs_its_ranking(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(windows, "WINDOW_MATCHES", 1)
    monkeypatch.setattr(servicer, "PAGE_WINDOWS_MAX", 3)
    monkeypatch.setattr(servicer, "LONG_RANKING_HITS", 2)
    pages = [await search(shop, limit=1)]
    while token := pages[-1].next_page_token:
        pages.append(await search(shop, limit=1, page_token=token))
    assert len({page.hits[0].product.product_id for page in pages}) == len(pages) == 5
    async with searching_shop(shop.tables) as other:
        second = await search(other, limit=1, page_token=pages[0].next_page_token)
        assert second.hits == pages[1].hits
    async with searching_shop(shop.tables) as other:
        last = search(other, limit=1, page_token=pages[-2].next_page_token)
        assert (await refusal(last)).field == "page_token"


async def test_the_index_follows_resumes_and_rebuilds(tmp_path: Path) -> None:
    async with searching_shop(directory=tmp_path / "first") as shop:
        await put_products(shop, product("pot", "Kettle"))
        await until_found(shop, "kettle", ["pot"])
        assert await find(shop, "teapot") == []
    shutil.copytree(tmp_path / "first", tmp_path / "second")  # the first is still locked
    scan, shop.product_table.scan = shop.product_table.scan, None
    await shop.product_table.delete("lamp")
    async with searching_shop(shop.tables, tmp_path / "second") as shop:
        await shop.catalog.DeleteProduct(catalog_pb2.DeleteProductRequest(product_id="blue"))
        await until_found(shop, "mug", ["red"])
        shop.product_table.scan = scan
        status = await get_status(shop, verify=True)
        assert (status.products, status.index_digest) == (4, status.catalog_digest)
        del shop.product_table.items[b"red", b""]  # behind the stream's back
        status = await get_status(shop, verify=True)
        assert status.index_digest != status.catalog_digest
        await shop.search.RebuildIndex(pb.RebuildIndexRequest())
        await until_found(shop, "mug", [])
        assert (await get_status(shop, verify=True)).index_digest == status.catalog_digest


async def test_sales_and_stock_events_change_the_ranking(shop: Any) -> None:
    first, second, _ = await find(shop, "mug")
    await sell(shop, second)
    await until_found(shop, "mug", [second, first, "pot"])
    for kind, version in [("stock.sold_out", 2), ("stock.in_stock", 1)]:
        payload = inventory_pb2.StockEvent(version=version)
        await send(shop, "stock", build_event(kind, key=second, payload=payload))
    await sell(shop, "pot")

    async def has_sunk() -> bool:
        return any(hit.sold_out for hit in (await search(shop, "mug")).hits[1:])

    await eventually(has_sunk)
    hits = {hit.product.product_id: hit for hit in (await search(shop, "mug")).hits}
    expected = {"relevance": 1.0, "sales": 0.05, "stock": 0.0, "history": 0.0}
    expected["conversion"] = 0.2 * 2.5 / (2.5 + 0.03 * 51)
    assert dict(hits[second].factors) == pytest.approx(expected)
    assert hits[second].score == pytest.approx(sum(expected.values()))


async def test_a_repeated_order_event_counts_once(shop: Any) -> None:
    order = order_pb2.Order(lines=[{"product_id": "pot"}], placed_ms=7)
    event = build_event("order.confirmed", key="o", payload=order_pb2.OrderChange(order=order))
    event.offset = 3
    for _ in range(2):
        await shop.server.running[-1].servicer._signals.record_sales([event])
    assert shop.tables.dump()["shop_search_signal"] == {(b"pot", b"sales"): [[3, 1.0, 7]]}


async def test_a_cancelled_order_counts_as_neither_a_sale_nor_history(shop: Any) -> None:
    async def has_sales(expected: bool) -> bool:
        return bool((await search(shop, "lantern")).hits[0].factors["sales"]) == expected

    await confirm_order(shop, "o1", "ann", "lamp")
    await eventually(lambda: has_sales(True))
    orders: Any = order_pb2_grpc.OrderServiceStub(shop.channel)
    await orders.Cancel(order_pb2.CancelOrderRequest(order_id="o1"), timeout=30)
    await eventually(lambda: has_sales(False))
    response = await search(shop, "lantern", user_id="ann")
    assert (response.degraded, response.hits[0].factors["history"]) == (False, 0)


async def test_a_best_seller_beyond_the_first_window_is_ranked(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_counted() -> bool:
        return (await find(shop))[0] == "pot"

    await sell(shop, "pot")
    await eventually(is_counted)
    monkeypatch.setattr(windows, "WINDOW_MATCHES", 1)
    response = await search(shop, "mug", sort=pb.SEARCH_SORT_BEST_SELLING)
    assert (response.total, len(response.hits)) == (3, 3)
    assert response.hits[0].product.product_id == "pot"


async def test_history_affects_only_its_own_user(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for user_id in ("ann", "private"):
        await confirm_order(shop, user_id, user_id, "lamp")
    hits = (await search(shop, "mug", user_id="ann")).hits
    assert (hits[0].product.brand, hits[0].factors["history"]) == ("Bolt", pytest.approx(0.06))

    async def has_opted_out(peers: Peers, user_id: str, deadline: object) -> bool:
        return user_id == "private"

    monkeypatch.setattr(signals, "has_opted_out", has_opted_out)
    for user_id in ("", "bob", "private"):
        hits = (await search(shop, "mug", user_id=user_id)).hits
        assert [hit.factors["history"] for hit in hits] == [0, 0, 0]


async def test_late_history_falls_back_to_bm25(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async def stall(table: str, writes: bool) -> None:
        if table == "shop_order_of_user":
            await released.wait()

    async def has_recovered() -> bool:
        return not (await search(shop, "mug", user_id="ann")).degraded

    released, shop.tables.fault_hook = asyncio.Event(), stall
    monkeypatch.setattr(signals, "HISTORY_WAIT_S", 0.01)
    response = await search(shop, "mug", user_id="ann")
    assert response.degraded
    assert [hit.score == hit.factors["relevance"] for hit in response.hits] == [True] * 3
    assert not any(hit.features for hit in response.hits)
    released.set()
    await eventually(has_recovered)


def score(
    bm25: float = 1, orders: float = 0, views: float = 0, now_ms: int = 0, **fields: Any
) -> Factors:
    given = Signals({1: RecentCount(orders)}, {1: RecentCount(views)}, set(), History(), now_ms)
    candidates = Candidates([1, 9], [1, 9], [2, 0], [3, 0], [0, 0], [bm25 / 9, 1])
    ranking = rank(candidates, given._replace(**fields), pb.SEARCH_SORT_UNSPECIFIED)
    return ranking.weigh(ranking.keys.index(1))


def test_each_factor_is_monotonic() -> None:
    histories = [History(), History(brands={2}), History(categories={3}), History(groups={1})]
    for rising in (
        [score(sold_out={1}), score(), score(bm25=2)],
        [score(orders=orders) for orders in (0, 1, 1_000, 1_001)],
        [score(history=history) for history in histories],
    ):
        assert list(map(sum, rising)) == sorted(set(map(sum, rising)))
    assert score(orders=2, views=8, now_ms=HALF_LIFE_MS) == score(orders=1, views=4)


def test_conversion_is_monotonic_and_smoothed() -> None:
    def convert(orders: float, views: float) -> float:
        return score(orders=orders, views=views).conversion / WEIGHTS.conversion

    counts = [0, 0.5, 1, 10, 11, 1_000, 10**6]
    for other in counts:
        for few, many in pairwise(counts):
            assert 0 < convert(few, other) < convert(many, other) < 1
            assert convert(other, many) < convert(other, few) or many <= other
    assert convert(0, 0) == pytest.approx(0.5)
    assert convert(1, 1) < convert(100, 1_000), "one lucky view is weak evidence"


async def test_views_of_indexed_products_lower_their_conversion(shop: Any) -> None:
    first, second, _ = await find(shop, "mug")
    counts = clickstream_pb2.ViewCounts(views={first: 50, "unknown": 1})
    await send(shop, "views", build_event("views.counted", "", counts))
    await until_found(shop, "mug", [second, first, "pot"])
    conversions = [hit.features[-1] for hit in (await search(shop, "mug")).hits]
    assert conversions == pytest.approx([1 / 2, 1 / 3, 1 / 2], abs=0.001)
    assert list(shop.tables.dump()["shop_search_signal"]) == [(first.encode(), b"views")]


@pytest.mark.parametrize("categories", [(), ("common",)])
def test_a_broad_search_counts_products_exactly_and_samples_only_common_groups(
    monkeypatch: pytest.MonkeyPatch, categories: tuple[str, ...]
) -> None:
    monkeypatch.setattr(facets, "SAMPLE_PRODUCTS", 1_000)
    monkeypatch.setattr(facets, "EXACT_VARIANTS", 1_000)
    index, products = ProductIndex(None), []
    for number in range(3_000):
        name, group_id = "rare" if number < 8 else "common", f"g{number // 4}" * (number < 2_000)
        products.append(product(f"p{number}", categories=[name], brand=name, group_id=group_id))
    index.apply(products, set())
    index.commit(b"")
    products[-1].removed = True
    index.apply(products[-1:], set())
    index.commit(b"")
    criteria = queries.Criteria(None, (categories, (), ()), (), "", pb.SEARCH_SORT_UNSPECIFIED)
    summary = index.reader.search(criteria, []).summary
    common, rare = summary.categories
    assert (common.count, rare.count, rare.grouped_count) == (2_991, 8, 2)
    assert [each.count for each in summary.brands] == [2_991, 8][: 2 - len(categories)]
    for estimate in (summary.grouped_total, common.grouped_count):
        assert estimate == pytest.approx(1_498, rel=0.1)
    assert (summary.estimated, common.estimated, rare.estimated) == (True, True, False)


async def test_omitting_facets_changes_neither_the_hits_nor_later_searches(shop: Any) -> None:
    bare, full = await search(shop, "mug", omit_facets=True), await search(shop, "mug")
    assert (bare.hits, bare.total) == (full.hits, 3)
    assert (len(bare.brands), len(full.brands)) == (0, 2)
    both = search(shop, omit_facets=True, all_facet_values=True)
    assert (await refusal(both)).code == "INVALID_ARGUMENT"


async def test_a_broad_filter_counts_the_other_values_of_its_attribute(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(facets, "SAMPLE_PRODUCTS", 1)
    await put_products(shop, product("cap", "Cap", attributes={"color": "red"}))
    await eventually(lambda: find(shop, "cap"))
    found = await search(shop, attributes=["color:red"])
    counts = [(each.value, each.count, each.grouped_count) for each in found.attributes]
    assert counts == [("color:red", 2, 2), ("color:blue", 1, 1)]


def test_words_are_found_in_scripts_without_spaces() -> None:
    names = [
        "景德镇陶瓷茶杯500ml",
        "有机绿茶" * 9,
        "ステンレスマグカップ",
        "유기농녹차",
        "แก้วกาแฟเซรามิก",
    ]
    index = ProductIndex(None)
    index.apply([product(str(at), name) for at, name in enumerate(names)], set())
    index.commit(b"")
    expected = {"茶杯": "0", "陶瓷茶杯": "0", "陶瓷杯子": "0", "500ml": "0", "茶": "01", "红茶": ""}
    expected |= {names[1]: "1", "マグ": "2", "녹차": "3", "กาแฟ": "4"}
    for query, ids in expected.items():
        words = tuple(split_words(query))
        criteria = queries.Criteria(words, ((), (), ()), (), "", pb.SEARCH_SORT_UNSPECIFIED)
        found = index.reader.search(criteria, [])
        assert set(found.candidates.group_keys) == set(map(hash_key, ids)), query
        assert not found.summary.corrected_query
