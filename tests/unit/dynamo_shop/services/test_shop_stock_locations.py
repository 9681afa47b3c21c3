"""Stock per warehouse, channel quotas, listing and stock events."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio
from shop.backoffice import BackOffice, back_office, build_lines
from shop.store import Fault
from timing.polling import eventually

from dynamo_protos.shop import inventory_pb2
from dynamo_shop.domain.errors import LimitExceeded
from dynamo_shop.services.inventory import levels
from dynamo_shop.services.inventory.logic import QUOTAS_MAX, WAREHOUSES_MAX, Stock


@pytest_asyncio.fixture
async def office() -> AsyncIterator[BackOffice]:
    async with back_office("inventory", "events") as office:
        yield office


async def receive(office: BackOffice, id: str, units: int, product_id: str = "mug") -> Any:
    fields = {"product_id": product_id, "quantity": units, "request_id": id}
    return await office.call("inventory.Receive", **fields)


async def reserve(office: BackOffice, id: str, units: int, channel: str = "") -> None:
    fields = {"lines": build_lines(mug=units), "ttl_ms": 60_000, "channel": channel}
    await office.call("inventory.Reserve", reservation_id=id, **fields)


async def test_released_stock_record_is_the_default_warehouses(office: BackOffice) -> None:
    await office.store.strong("shop_stock").put("mug", [1, 7, 3, [["r", 2, 10**13]], {"a": 5}])
    (stock,) = (await office.call("inventory.GetAvailability", product_ids=["mug"])).stocks
    assert (stock.warehouses, stock.available, stock.sold) == ({"default": 7}, 5, 3)
    await receive(office, "b", 1)
    assert office.store.dump()["shop_stock"][b"mug", b""][0][:3] == [1, 8, 3]


async def test_transfer_is_idempotent_and_never_overdraws(office: BackOffice) -> None:
    await receive(office, "a", 10)
    move = {"product_id": "mug", "from_warehouse_id": "default", "to_warehouse_id": "east"}
    for _ in range(2):
        stock = await office.call("inventory.Transfer", **move, quantity=4, request_id="t")
    assert (stock.warehouses, stock.on_hand) == ({"default": 6, "east": 4}, 10)
    refuse = office.refuse
    assert await refuse("inventory.Transfer", **move, quantity=7, request_id="u") == "OUT_OF_STOCK"
    assert await refuse("inventory.Transfer", **move, quantity=-1, request_id="u") == "quantity"
    lose = {"product_id": "mug", "difference": -5, "request_id": "v"}
    assert await refuse("inventory.Adjust", **lose, warehouse_id="east") == "OUT_OF_STOCK"
    assert await refuse("inventory.Adjust", **lose, warehouse_id="a b") == "warehouse_id"
    stock = await office.call("inventory.Adjust", **lose)
    assert stock.warehouses == {"default": 1, "east": 4}


async def test_quota_is_only_for_its_channel_and_limits_it(office: BackOffice) -> None:
    await receive(office, "a", 10)
    quota = {"product_id": "mug", "channel": "app"}
    assert await office.refuse("inventory.SetQuota", **quota, units=11, request_id="q") == "HELD"
    await office.call("inventory.SetQuota", **quota, units=3, request_id="q")
    for id, units, channel in (("w", 8, ""), ("x", 4, "app")):
        fields = {"lines": build_lines(mug=units), "ttl_ms": 60_000, "channel": channel}
        refusal = await office.refuse("inventory.Reserve", reservation_id=id, **fields)
        assert refusal == "OUT_OF_STOCK"
    await reserve(office, "y", 7, "phone")
    await reserve(office, "z", 2, "app")
    assert await office.refuse("inventory.SetQuota", **quota, units=1, request_id="r") == "HELD"
    shrink = {"product_id": "mug", "difference": -1, "request_id": "s"}
    assert await office.refuse("inventory.Adjust", **shrink) == "HELD"
    await office.call("inventory.Commit", reservation_id="z")
    response = await office.call("inventory.GetAvailability", product_ids=["mug"], channel="app")
    assert (response.stocks[0].quotas, response.stocks[0].available) == ({"app": 1}, 1)
    stock = await office.call("inventory.SetQuota", **quota, request_id="t")
    assert (stock.quotas, stock.available) == ({}, 1)


async def test_stock_is_listed_in_pages(office: BackOffice) -> None:
    for product_id, units in (("cup", 5), ("mug", 50), ("pot", 9)):
        await receive(office, "a", units, product_id)
    short = {"limit": 1, "only_short": True}
    first = await office.call("inventory.ListStock", **short)
    last = await office.call("inventory.ListStock", **short, page_token=first.next_page_token)
    assert [stock.product_id for stock in (*first.stocks, *last.stocks)] == ["cup", "pot"]
    assert not last.next_page_token
    assert await office.refuse("inventory.ListStock", limit=201) == "limit"


@pytest.mark.parametrize("limit", [1, 2, 50])
async def test_products_that_never_had_stock_are_listed_as_sold_out(limit: int) -> None:
    async with back_office("inventory", "catalog") as office:
        for id in "abcdef":
            product = {"product_id": id, "name": id, "price": {"currency_code": "USD"}}
            await office.call("catalog.PutProduct", product=product)
        await office.call("catalog.DeleteProduct", product_id="f")
        await receive(office, "r", 50, "b")
        await receive(office, "r", 1, "d")
        for only_short, expected in ((True, "dace"), (False, "bdace")):
            ids, token = "", None
            while token != b"":
                terms = {"limit": limit, "only_short": only_short, "page_token": token}
                page = await office.call("inventory.ListStock", **terms)
                ids += "".join(stock.product_id for stock in page.stocks)
                token = page.next_page_token
                assert len(page.stocks) == limit or not token
            assert ids == expected
            assert page.stocks[-1].level == inventory_pb2.STOCK_LEVEL_SOLD_OUT


@pytest.mark.slow
async def test_level_changes_are_published(office: BackOffice) -> None:
    office.start_work("inventory")

    async def expect(*kinds: str) -> None:
        async def has_all() -> bool:
            return [event.kind for event in await office.read_events("stock")] == list(kinds)

        await eventually(has_all)

    await receive(office, "a", 12)
    await expect("stock.in_stock")
    for id, units in (("x", 1), ("y", 1)):
        await reserve(office, id, units)
        await office.call("inventory.Commit", reservation_id=id)
    await expect("stock.in_stock", "stock.low")
    await office.call("inventory.Adjust", product_id="mug", difference=-10, request_id="b")
    await expect("stock.in_stock", "stock.low", "stock.sold_out")


async def test_timer_publishes_what_a_crash_or_a_full_queue_lost(
    office: BackOffice, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(levels, "PENDING_MAX", 0)
    await receive(office, "a", 5)

    async def lose_acknowledgement(table: str, writes: bool) -> Fault | None:
        return Fault.ACK_LOST if writes and table == "shop_stock" else None

    office.store.fault_hook = lose_acknowledgement
    await office.refuse("inventory.Receive", product_id="cup", quantity=50, request_id="a")
    office.now_ms += levels.RECOVERY_MS
    successor = levels.LevelEvents(office.host, office.store.strong("shop_stock"))  # type: ignore[arg-type]
    await successor.timers.fire_due(successor.on_timer)
    events = {event.key: event for event in await office.read_events("stock")}
    assert (events["cup"].kind, events["mug"].kind) == ("stock.in_stock", "stock.low")
    assert inventory_pb2.StockEvent.FromString(events["cup"].payload).stock.on_hand == 50


def test_warehouses_and_quotas_per_product_limit() -> None:
    remote = {f"w{number}": 1 for number in range(WAREHOUSES_MAX)}
    stock = Stock(10_000, remote=remote, quotas={f"c{number}": 1 for number in range(QUOTAS_MAX)})
    with pytest.raises(LimitExceeded):
        stock.transfer("default", "another", 1, "r", 0)
    with pytest.raises(LimitExceeded):
        stock.with_quota("another", 1, "r", 0)
    assert stock.transfer("default", "w1", 1, "r", 0).warehouses["w1"] == 2


async def test_services_refuse_unknown_products_and_warehouses() -> None:
    services = ("catalog", "inventory", "warehouse", "replenishment", "wishlist")
    async with back_office(*services) as office:
        refuse, typo = office.refuse, {"product_id": "mgu", "request_id": "r"}
        move = {"from_warehouse_id": "default", "to_warehouse_id": "east", "quantity": 1}
        add = {"difference": 5, "require_product": True}
        assert await refuse("inventory.Adjust", **typo, **add) == "NOT_FOUND"
        assert await refuse("inventory.Transfer", **typo, **move) == "NOT_FOUND"
        assert await refuse("inventory.SetQuota", **typo, channel="app", units=0) == "NOT_FOUND"
        assert await refuse("inventory.SetReorderPoint", product_id="mgu", units=1) == "NOT_FOUND"
        assert await refuse("wishlist.AddWish", user_id="ann", product_id="mgu") == "product_id"
        assert not (await office.call("inventory.ListStock")).stocks

        mug = {"product_id": "mug", "request_id": "r"}
        await office.call("inventory.Adjust", product_id="mug", difference=5, request_id="import")
        assert await refuse("inventory.Adjust", **mug, **add, warehouse_id="east") == "warehouse_id"
        assert await refuse("inventory.Transfer", **mug, **move) == "to_warehouse_id"
        delivery = {"product_id": "mug", "number": 1, "state": 4, "warehouse_id": "east"}
        assert await refuse("replenishment.AdvancePurchaseOrder", **delivery) == "warehouse_id"
        await office.call("warehouse.PutWarehouse", warehouse={"warehouse_id": "east"})
        stock = await office.call("inventory.Transfer", **mug, **move)
        assert stock.warehouses == {"default": 4, "east": 1}
