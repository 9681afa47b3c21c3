"""What imports and stock pages cost, in store operations, and that their results are complete."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

import pytest
from shop.backoffice import BackOffice, back_office, build_lines
from shop.catalog import product
from shop.store import Fault, no_faults
from timing.polling import eventually

from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.services.inventory import indexer, levels
from dynamo_shop.services.inventory.servicer import SET_BATCH_MAX
from dynamo_shop.services.inventory.shortages import ShortageIndex, _build_key
from dynamo_shop.services.pricing import updates
from dynamo_shop.tools.importer import limits, progress
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.loading import BATCH, ProductLoader
from dynamo_shop.tools.importer.options import ReadOptions
from dynamo_shop.util.deadline import Deadline

pytestmark = pytest.mark.slow


@pytest.fixture
async def office(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[BackOffice]:
    for module in (indexer, updates):
        monkeypatch.setattr(module, "FEED_PAUSE_S", 0.01)
    async with back_office("catalog", "inventory", "events", "pricing") as office:
        yield office


def count_requests(office: BackOffice, writes: bool) -> Counter[str]:
    counts = Counter[str]()

    async def count(table: str, is_write: bool) -> None:
        counts.update([table] * (is_write == writes))
        await asyncio.sleep(0)

    office.store.fault_hook = count
    return counts


async def load(office: BackOffice, folder: Path, rows: int, sale: str = ",") -> Counter[str]:
    """The first three products have 0, 1 and 2 units."""
    lines = [f"p{n},Mug {n},9,{n if n < 3 else 50},g{n // 2},{sale}\n" for n in range(rows)]
    header = "sku,name,price,stock,group id,sale price,date sale price ends\n"
    (file := folder / "products.csv").write_text(header + "".join(lines))
    loader = ProductLoader(office.host.peers, default_stock=None, reset_stock=False)
    await loader.load(read_product_file(file, None, None))
    return +loader.counts


async def build_index(office: BackOffice) -> None:
    """Leave no background work running."""
    stocks: Any = office.store.strong("shop_stock")
    builder = indexer.ShortageIndexer(office.host, levels.LevelEvents(office.host, stocks))
    task = asyncio.create_task(builder.follow_catalog())
    await eventually(lambda: builder.is_complete(Deadline(30_000)))
    task.cancel()
    await asyncio.wait([task])


async def list_ids(office: BackOffice, only_short: bool = True, limit: int = 50) -> list[str]:
    ids, token = list[str](), None
    while token != b"":
        terms = {"only_short": only_short, "limit": limit, "page_token": token}
        page = await office.call("inventory.ListStock", **terms)
        ids, token = ids + [each.product_id for each in page.stocks], page.next_page_token
        assert len(page.stocks) == limit or not token
    return sorted(ids)


async def test_an_import_writes_in_batches(office: BackOffice, tmp_path: Path) -> None:
    writes = count_requests(office, writes=True)
    assert await load(office, tmp_path, 2 * BATCH) == {
        "created": 2 * BATCH,
        "stocked": 2 * BATCH - 1,
    }
    tables = ("shop_product", "shop_variant", "shop_stock", "shop_stock_index")
    assert writes == dict.fromkeys([*tables, "shop_price_schedule"], 2)  # it has import records


async def test_unchanged_rows_cause_no_write(office: BackOffice, tmp_path: Path) -> None:
    writes = count_requests(office, writes=True)
    await load(office, tmp_path, 40, "5,2999-01-01")
    assert (writes["shop_price_schedule"], writes["shop_alarm"]) == (2, 3)
    writes.clear()
    assert await load(office, tmp_path, 40, "5,2999-01-01") == {"unchanged": 40}
    assert not writes


@pytest.mark.parametrize("fault", [Fault.LOST, Fault.ACK_LOST])
@pytest.mark.parametrize("table", ["shop_stock_index", "shop_stock"])
async def test_an_interrupted_batch_can_be_repeated(
    office: BackOffice, table: str, fault: Fault
) -> None:
    async def fail(name: str, is_write: bool) -> Fault | None:
        return fault if is_write and name == table else None

    await build_index(office)
    units = {"cup": 2, "mug": 50}
    office.store.fault_hook = fail
    await office.refuse("inventory.BatchSetStock", units=units)
    office.store.fault_hook = no_faults
    await office.call("inventory.BatchSetStock", units=units)
    found = await office.call("inventory.GetAvailability", product_ids=list(units))
    assert {each.product_id: each.on_hand for each in found.stocks} == units
    assert await list_ids(office) == ["cup"]


async def test_an_interrupted_reset_is_indexed_and_published(office: BackOffice) -> None:
    async def fail(name: str, is_write: bool) -> Fault | None:
        return Fault.ACK_LOST if is_write and name == "shop_stock" else None

    await build_index(office)
    await office.call("inventory.BatchSetStock", units={"mug": 50})
    await office.call(
        "inventory.Reserve", reservation_id="r", lines=build_lines(mug=3), ttl_ms=9000
    )
    office.store.fault_hook = fail
    await office.refuse("inventory.BatchSetStock", units={"mug": 0}, reset_id="r")
    office.now_ms += levels.RECOVERY_MS
    stocks: Any = office.store.strong("shop_stock")
    await levels.LevelEvents(office.host, stocks).recover_announced()
    assert [event.kind for event in await office.read_events("stock")] == ["stock.low"]
    (mug,) = (await office.call("inventory.ListStock", only_short=True)).stocks
    assert mug.on_hand == 3, "held units stay"


async def test_bad_batches_are_refused(office: BackOffice) -> None:
    many = {f"p{number}": 1 for number in range(SET_BATCH_MAX + 1)}
    for units in ({}, many, {"a": 1, "b": -1}, {"a b": 1}):
        await office.refuse("inventory.BatchSetStock", units=units)
    await build_index(office)
    assert await office.refuse("inventory.ListStock", page_token=b"index/x") == "page_token"
    assert not await list_ids(office, only_short=False)


async def test_the_short_list_costs_the_same_at_any_size(
    office: BackOffice, tmp_path: Path
) -> None:
    costs = []
    for rows in (10, 1200):
        await load(office, tmp_path, rows)
        office.store.strong("shop_stock_index").items.clear()  # as in an earlier release's data
        await build_index(office)
        reads = count_requests(office, writes=False)
        assert await list_ids(office) == ["p0", "p1", "p2"]
        costs.append(dict(reads))
    assert costs[0] == costs[1]
    assert "shop_product" not in costs[0]


@pytest.mark.parametrize("buckets", [1, 70])
async def test_the_index_follows_every_kind_of_change(
    office: BackOffice, monkeypatch: pytest.MonkeyPatch, buckets: int
) -> None:
    monkeypatch.setattr("dynamo_shop.services.inventory.shortages.BUCKETS", buckets)
    await build_index(office)
    office.start_work("inventory")
    rng, sold, stocks = Random(buckets), set[str](), dict[str, int]()

    async def change(id: str, name: str) -> None:
        units, kind = rng.choice((0, 3, 50)), rng.randrange(4)
        if kind == 0:
            await office.call("catalog.PutProduct", product=product(id))
            sold.add(id)
        elif kind == 1:
            await office.call("catalog.DeleteProduct", product_id=id)
            sold.discard(id)
        elif more := units - stocks.get(id, 0):
            stocks[id] = units
            if kind == 2:
                await office.call("inventory.BatchSetStock", units={id: units}, reset_id=name)
            else:
                await office.call(
                    "inventory.Adjust", product_id=id, difference=more, request_id=name
                )

    async def is_listed() -> bool:
        known = sorted({*sold, *stocks})
        short = [id for id in known if stocks.get(id, 0) < 50]
        return [await list_ids(office, each, 3) for each in (True, False)] == [short, known]

    for step in range(6):
        await asyncio.gather(*(change(f"p{number}", f"r{step}") for number in range(20)))
        await eventually(is_listed)


async def test_the_short_list_is_rebuilt_when_a_restore_ends_the_feed(office: BackOffice) -> None:
    await office.call("inventory.BatchSetStock", units={"mug": 1})
    await build_index(office)
    index = office.store.strong("shop_stock_index")
    await index.delete(_build_key("short", "mug"))
    assert await list_ids(office) == []
    await office.call("catalog.PutProduct", product=product("mug"))
    log = office.store.table("shop_product").log
    log.oldest = len(log.keys)
    office.start_work("inventory")

    async def is_listed() -> bool:
        return await list_ids(office) == ["mug"]

    await eventually(is_listed)


async def test_a_late_removal_does_not_hide_a_new_shortage(office: BackOffice) -> None:
    await build_index(office)
    await office.call("inventory.BatchSetStock", units={"mug": 1})
    await office.call("inventory.Adjust", product_id="mug", difference=50, request_id="a")

    async def sell_out_first(table: str, is_write: bool) -> None:
        if is_write:
            office.store.fault_hook = no_faults
            await office.call("inventory.BatchSetStock", units={"mug": 0}, reset_id="b")

    office.store.fault_hook = sell_out_first
    index, deadline = ShortageIndex(office.host.tables), Deadline(30_000)
    await index.update(["mug"], deadline, is_changed=True)
    assert [id async for ids in index.list_ids("short", "", (), deadline) for id in ids] == ["mug"]


async def test_a_price_history_begins_without_a_write(office: BackOffice, tmp_path: Path) -> None:
    async def has_history(*expected: tuple[int, int]) -> bool:
        history = await office.call("pricing.GetPriceHistory", product_id="p1")
        return tuple((each.price.units, each.at_ms) for each in history.changes) == expected

    await load(office, tmp_path, 5)
    office.start_work("pricing")
    first = 9, office.now_ms
    assert await has_history(first)
    office.now_ms += 1000
    await office.call("catalog.BatchPutProducts", products=[product("p1", price="7")])
    await eventually(lambda: has_history((7, office.now_ms), first))
    assert {key for key, _ in office.store.dump()["shop_price_history"]} <= {b"p1", b"feed cursor"}


def test_only_one_family_of_rows_is_held(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HELD_ROWS_MAX", 3)
    monkeypatch.setattr(progress, "INTERVAL_S", 0)
    rows = [f",variation,a{n},,5,id:{n}" for n in range(9)]
    rows += [f"{n},variable,g{n},Tee {n},," for n in range(9)]
    rows += [f",variation,b{n},,5,g{n}" for n in range(9)]
    text, file = "\n".join(["ID,Type,SKU,Name,Price,Parent", *rows]), tmp_path / "products.csv"
    file.write_text(text)
    shown: list[str] = []
    options = ReadOptions(progress=progress.Progress(shown.append))
    products = read_product_file(file, None, None, options).products
    assert [(each.product_id, each.name, each.group_id) for each, _ in products] == [
        (f"{kind}{n}", f"Tee {n}", f"g{n}") for kind in "ab" for n in range(9)
    ]
    assert {"27 rows read", "18 products checked"} < {*shown}
    file.write_text(text + "\n,variation,c,,5,g1")
    with pytest.raises(InvalidArgument, match="group of variants"):
        read_product_file(file, None, None)
