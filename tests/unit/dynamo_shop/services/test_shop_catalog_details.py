"""Product details, variants, listings, batch writes, the cache and the change feed."""

import asyncio
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
from shop.catalog import background_work, money, product, put_products, refusal
from shop.server import FakeTables, Shop, running_shop
from shop.store import MemoryStore
from timing.polling import eventually

from dynamo_protos.shop import catalog_pb2 as pb
from dynamo_shop.services.catalog import feed, reader
from dynamo_shop.services.catalog.logic import ATTRIBUTES_MAX
from dynamo_shop.services.catalog.merging import NOTHING, merge_siblings
from dynamo_shop.services.catalog.messages import from_proto
from dynamo_shop.services.catalog.schedules import SCHEDULES, PriceSchedules
from dynamo_shop.services.catalog.servicer import PUT_BATCH_MAX
from dynamo_shop.util.deadline import Deadline

DETAILED = product(
    "mug",
    brand="Acme",
    attributes={"color": "red", "size": "L"},
    weight_grams=350,
    group_id="mugs",
    listings=[
        pb.Listing(market="DE", name="Becher", price=money("4.50", "EUR")),
        pb.Listing(market="JP", unavailable=True),
    ],
    media=[pb.MediaReference(media_id="a" * 64, role="spin", alt_text="From the left")],
)


@pytest.fixture
async def shop() -> AsyncIterator[Shop]:
    tables = FakeTables()
    tables.known.clear()
    async with running_shop(names=["catalog"], tables=tables) as shop:
        yield shop


async def get(shop: Shop, id: str = "mug", **fields: Any) -> Any:
    return await shop.catalog.GetProduct(pb.GetProductRequest(product_id=id, **fields))


async def test_details_are_stored_and_listings_apply_per_market(shop: Shop) -> None:
    await shop.catalog.PutProduct(pb.PutProductRequest(product=DETAILED))
    async with running_shop(names=["catalog"], tables=shop.tables) as other:
        german = await get(other, market="de")
        assert (german.name, german.price) == ("Becher", money("4.50", "EUR"))
        assert await get(other) == await get(other, market="FR") == DETAILED
        assert (await refusal(get(other, market="JP"))).code == "NOT_FOUND"
        assert (await refusal(get(other, market="Japan"))).field == "market"
        batch = pb.BatchGetProductsRequest(product_ids=["mug"], market="JP")
        assert (await other.catalog.BatchGetProducts(batch)).missing == ["mug"]


def test_a_product_without_details_keeps_the_released_encoding() -> None:
    released = [1, "mug", "Mug", "", "", ["USD", 5, 0], [], False, False, [7] * 8]
    plain = NOTHING.replace(from_proto(product("mug")), 7)
    assert plain.as_value() == released
    assert merge_siblings([released]) == plain
    detailed = plain.replace(from_proto(DETAILED), 8)
    assert detailed.as_value()[:10] == released
    cleared = detailed.replace(plain.product, 9)
    assert merge_siblings([detailed.as_value(), cleared.as_value()]).product == plain.product


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"weight_grams": -1}, "product.weight_grams"),
        ({"group_id": "a b"}, "product.group_id"),
        ({"attributes": {"": "x"}}, "product.attributes"),
        ({"listings": [{"market": "Germany"}]}, "product.listings.market"),
        ({"listings": [{"market": "DE"}, {"market": "de"}]}, "product.listings"),
        ({"listings": [{"market": "DE", "price": money("-1")}]}, "product.listings.price"),
        ({"media": [{"media_id": "../x"}]}, "product.media.media_id"),
        ({"media": [{"media_id": "a" * 64, "role": "script"}]}, "product.media.role"),
    ],
)
async def test_a_bad_detail_fails_the_whole_batch(shop: Shop, fields: Any, field: str) -> None:
    error = await refusal(put_products(shop, product("good"), product("bad", **fields)))
    assert (error.code, error.field) == ("INVALID_ARGUMENT", field)
    assert not shop.product_table.dump()


async def test_batch_and_attribute_limits(shop: Shop) -> None:
    many = [product(f"p{n}") for n in range(PUT_BATCH_MAX + 1)]
    crowded = product("mug", attributes={str(n): "x" for n in range(ATTRIBUTES_MAX + 1)})
    for products in (many, [crowded]):
        assert (await refusal(put_products(shop, *products))).code == "RESOURCE_EXHAUSTED"


async def test_a_batch_updates_only_the_named_fields(shop: Shop) -> None:
    await put_products(shop, DETAILED, product("pot"))
    batch = (product("mug", price="6"), product("pot"), product("pan", "Pan"))
    counts = await put_products(shop, *batch, only=["price"])
    assert (counts.created, counts.updated, counts.unchanged) == (1, 1, 1)
    assert ((await get(shop)).price, (await get(shop)).brand) == (money("6"), "Acme")
    assert (await get(shop, "pan")).name == "Pan"


async def test_variants_follow_their_group(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    async def list_ids(group_id: str) -> list[str]:
        response = await shop.catalog.ListVariants(pb.ListVariantsRequest(group_id=group_id))
        return [each.product_id for each in response.products]

    monkeypatch.setattr("dynamo_shop.services.catalog.servicer.VARIANTS_MAX", 2)
    await put_products(shop, *(product(id, group_id="shirt") for id in "sml"))
    assert await list_ids("shirt") == ["l", "m"]
    await shop.catalog.DeleteProduct(pb.DeleteProductRequest(product_id="l"))
    move = pb.PutProductRequest(product=product("m", group_id="top"), only=["group_id"])
    await shop.catalog.PutProduct(move)
    assert (await list_ids("shirt"), await list_ids("top")) == (["s"], ["m"])


def build_reader(store: MemoryStore) -> reader.ProductReader:
    host: Any = SimpleNamespace(tables=store, wall_ms=lambda: 0)
    return reader.ProductReader(store.table("p"), 2, PriceSchedules(host, 10, 60), store.isolation)


async def test_a_stampede_reads_the_store_once_and_the_cache_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def count_reads(table: str, writes: bool) -> None:
        reads.append(table)
        await asyncio.sleep(0)

    reads: list[str] = []
    store = MemoryStore()
    for id in "abc":
        await store.table("p").put(id, NOTHING.replace(from_proto(product(id)), 1).as_value())
    store.fault_hook = count_reads
    monkeypatch.setattr(reader, "CACHED_PRODUCTS_MAX", 2)
    products, deadline = build_reader(store), Deadline(60_000)
    results = await asyncio.gather(*(products.read(["a", "b"], deadline) for _ in range(50)))
    assert results == [[product("a"), product("b")]] * 50
    assert sorted(reads) == ["p", SCHEDULES.name]
    for id in "ca":
        await products.read([id], deadline)
    assert reads.count("p") == 3


async def test_a_late_report_does_not_undo_a_local_write() -> None:
    products = build_reader(MemoryStore())
    old = NOTHING.replace(from_proto(product("mug")), 1)
    products.remember("mug", old.replace(from_proto(product("mug", "Cup")), 2))
    products.remember("mug", old)
    assert await products.read(["mug"], Deadline(60_000)) == [product("mug", "Cup")]


@pytest.mark.parametrize("has_stream", [True, False])
async def test_other_processes_see_a_write_by_stream_or_expiry(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, has_stream: bool
) -> None:
    async def is_renamed() -> bool:
        featured = await other.catalog.ListFeatured(pb.ListFeaturedRequest())
        return [each.name for each in featured.products] == ["Cup", "Pot"]

    monkeypatch.setattr(reader, "CACHE_TTL_S", 3600 if has_stream else 0.05)
    await put_products(shop, product("mug", featured=True))
    async with (
        running_shop(names=["catalog"], tables=shop.tables) as other,
        background_work(other, "catalog" if has_stream else ""),
    ):
        assert not await is_renamed()
        await put_products(
            shop, product("mug", "Cup", featured=True), product("pot", "Pot", featured=True)
        )
        assert (await get(shop)).name == "Cup"
        await eventually(is_renamed)


async def test_the_cache_recovers_when_the_stream_falls_too_far_behind(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_current() -> bool:
        return bool((await get(other)).name == (await get(shop)).name)

    monkeypatch.setattr(reader, "CACHE_TTL_S", 3600)
    await put_products(shop, product("mug"))
    log = shop.product_table.log
    async with (
        running_shop(names=["catalog"], tables=shop.tables) as other,
        background_work(other, "catalog"),
    ):
        assert await is_current()
        # Hide a write from the waiting stream, then discard the log up to it.
        log.grown, waiting = asyncio.Event(), log.grown
        await put_products(shop, product("mug", "Cup"))
        log.oldest = len(log.keys)
        waiting.set()
        await eventually(is_current)
        await put_products(shop, product("mug", "Beaker"))
        await eventually(is_current)


async def test_the_feed_delivers_everything_in_bounded_responses(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read(cursor: bytes) -> Any:
        response = await shop.catalog.ListChanges(pb.ListChangesRequest(cursor=cursor), timeout=30)
        assert len(response.products) == 1
        copy[response.products[0].product_id] = response.products[0].name
        return response

    copy: dict[str, str] = {}
    monkeypatch.setattr(feed, "RESPONSE_BYTES_MAX", 1)
    monkeypatch.setattr(feed, "SCAN_ITEMS", 2)
    await put_products(shop, *map(product, "abc"))
    response = await read(b"")
    assert response.restarted
    await put_products(shop, product("a", "Changed"), product("0", "Behind the scan"))
    while response.backfilling:
        response = await read(response.cursor)
    assert copy == dict.fromkeys("abc", "Mug")
    response = await read((await read(response.cursor)).cursor)
    assert (copy["a"], copy["0"], response.restarted) == ("Changed", "Behind the scan", False)
    shop.product_table.log.oldest = 1_000
    assert (await read(response.cursor)).restarted
    assert (await refusal(read(b"nonsense"))).field == "cursor"
