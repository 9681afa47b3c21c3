"""Routing, pick jobs, the simulated worker and returns."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

import pytest
import pytest_asyncio
from shop.backoffice import BackOffice, back_office, build_lines

from dynamo_protos.shop.common_pb2 import Address
from dynamo_protos.shop.warehouse_pb2 import (
    JOB_STATE_CANCELLED,
    JOB_STATE_PACKED,
    JOB_STATE_PICKING,
    JOB_STATE_QUEUED,
    Warehouse,
)
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.orders import count_units
from dynamo_shop.services.warehouse import jobs, servicer
from dynamo_shop.services.warehouse.locations import measure_distance_km, rank_warehouses

LEIPZIG = Warehouse(warehouse_id="leipzig", latitude=51.3, longitude=12.4)
RENO = Warehouse(warehouse_id="reno", latitude=39.5, longitude=-119.8, regions=["US/9"])
OHIO = Warehouse(warehouse_id="ohio", latitude=40.0, longitude=-83.0)


@pytest_asyncio.fixture
async def office() -> AsyncIterator[BackOffice]:
    async with back_office("inventory", "warehouse", "events") as office:
        yield office


async def stock(office: BackOffice, warehouse: Warehouse, **units: int) -> None:
    await office.call("warehouse.PutWarehouse", warehouse=warehouse)
    id = warehouse.warehouse_id
    for product_id, quantity in units.items():
        fields = {"product_id": product_id, "quantity": quantity, "request_id": id}
        await office.call("inventory.Receive", warehouse_id=id, **fields)


async def order(office: BackOffice, id: str, country: str, **units: int) -> Any:
    lines = build_lines(**units)
    await office.call("inventory.Reserve", reservation_id=id, lines=lines, ttl_ms=60_000)
    await office.call("inventory.Commit", reservation_id=id)
    return await office.call(
        "warehouse.CreateJob", job_id=id, address={"country": country}, lines=lines
    )


async def create(office: BackOffice, id: str = "o") -> Any:
    return await office.call("warehouse.CreateJob", job_id=id, lines=build_lines(mug=2))


async def read_levels(office: BackOffice) -> dict[str, int]:
    response = await office.call("inventory.GetAvailability", product_ids=["mug"])
    return dict(response.stocks[0].warehouses)


async def pass_time(office: BackOffice, seconds: int) -> None:
    office.now_ms += seconds * 1000
    board = office.servicers["warehouse"].board
    await board.timers.fire_due(board.on_timer)


def summarize(job: Any) -> dict[str, dict[str, int]]:
    return {pick.warehouse_id: count_units(pick.lines) for pick in job.picks}


@pytest.mark.parametrize(
    ("country", "postal_code", "expected"),
    [
        ("France", "", ["leipzig", "ohio", "reno"]),
        ("USA", "10001", ["ohio", "reno", "leipzig"]),
        ("us", "94105", ["reno", "ohio", "leipzig"]),
        ("New Zealand", "", ["reno", "ohio", "leipzig"]),
        ("Atlantis", "", ["ohio", "leipzig", "reno"]),
    ],
)
def test_warehouses_are_ranked_by_distance(
    country: str, postal_code: str, expected: list[str]
) -> None:
    address = Address(country=country, postal_code=postal_code)
    assert rank_warehouses([OHIO, LEIPZIG, RENO], address) == expected


def test_distance_from_london_to_new_york() -> None:
    assert measure_distance_km((51.507, -0.128), (40.713, -74.006)) == pytest.approx(5570, abs=5)


async def test_order_goes_to_the_nearest_warehouse_that_has_all_of_it(office: BackOffice) -> None:
    await stock(office, LEIPZIG, mug=5)
    await stock(office, OHIO, mug=5, cup=1)
    assert summarize(await order(office, "a", "France", mug=1)) == {"leipzig": {"mug": 1}}
    whole = await order(office, "b", "France", mug=1, cup=1)
    assert summarize(whole) == {"ohio": {"cup": 1, "mug": 1}}
    split = await order(office, "c", "France", mug=6)
    assert summarize(split) == {"leipzig": {"mug": 4}, "ohio": {"mug": 2}}
    assert await order(office, "c", "Canada", mug=6) == split
    assert await read_levels(office) == {"ohio": 2}
    back = {"product_id": "mug", "quantity": 6, "request_id": "c:restock", "reservation_id": "c"}
    await office.call("inventory.Receive", **back)
    assert await read_levels(office) == {"leipzig": 4, "ohio": 4}


async def test_default_pace_packs_at_once_with_one_write(office: BackOffice) -> None:
    writes = []

    async def record(table: str, is_write: bool) -> None:
        writes.extend([table] * is_write)

    office.store.fault_hook = record
    assert (await create(office)).state == JOB_STATE_PACKED
    assert writes == ["shop_pick_job"]
    assert await office.refuse("warehouse.CancelJob", job_id="o") == "ALREADY_PACKED"
    other = build_lines(mug=3)
    refusal = await office.refuse("warehouse.CreateJob", job_id="o", lines=other)
    assert refusal == "IDEMPOTENCY_MISMATCH"


async def test_cancel_window_delays_packing_by_a_minute(office: BackOffice) -> None:
    lines = build_lines(mug=2)
    for id in ("kept", "cancelled"):
        await office.call("warehouse.CreateJob", job_id=id, lines=lines, has_cancel_window=True)
    await pass_time(office, 58)
    await office.call("warehouse.CancelJob", job_id="cancelled")
    await pass_time(office, 3)
    assert [event.key for event in await office.read_events("orders")] == ["kept"]


@pytest.mark.parametrize(
    ("is_demo", "settings", "packed"),
    [
        (False, {}, ["boutique"]),
        (False, {"warehouse.pick_delay_s": 1}, ["boutique", "gateway"]),
        (True, {}, ["boutique", "gateway"]),
        (True, {"demo.fulfilment": False, "warehouse.pick_delay_s": 1}, []),
    ],
)
async def test_the_worker_packs_only_in_the_demo(
    is_demo: bool, settings: dict[str, object], packed: list[str]
) -> None:
    service = replace(servicer.SERVICE, make=partial(servicer.WarehouseService, is_demo=is_demo))
    async with back_office("inventory", service, "events") as office:
        office.host.flags.apply(settings)
        for id in ("boutique", "gateway"):
            job = {"lines": build_lines(mug=1), "has_cancel_window": id == "gateway"}
            await office.call("warehouse.CreateJob", job_id=id, **job)
        await pass_time(office, 100)
        waiting = [job.job_id for job in (await office.call("warehouse.ListJobs")).jobs]
        assert sorted({"boutique", "gateway"} - set(waiting)) == packed
        listed = await office.call("warehouse.ListWarehouses")
        assert listed.has_simulated_worker == ("gateway" in packed)


async def test_simulated_worker_follows_the_delay(office: BackOffice) -> None:
    office.host.flags.apply({"warehouse.pick_delay_s": 60})
    states = [(await create(office)).state]
    for seconds in (29, 2, 28, 2):
        assert not await office.read_events("orders")
        await pass_time(office, seconds)
        states.append((await office.call("warehouse.GetJob", job_id="o")).state)
    assert states == [JOB_STATE_QUEUED] * 2 + [JOB_STATE_PICKING] * 2 + [JOB_STATE_PACKED]
    assert [(e.kind, e.key) for e in await office.read_events("orders")] == [
        ("warehouse.packed", "o")
    ]
    assert not office.store.dump()["shop_open_job"]


async def test_staff_pack_a_split_job_and_the_first_parcel_ends_cancellation(
    office: BackOffice,
) -> None:
    office.host.flags.apply({"warehouse.manual_picking": True})
    await stock(office, LEIPZIG, mug=1)
    await stock(office, OHIO, mug=1)
    await order(office, "a", "France", mug=2)
    await create(office, "b")
    await pass_time(office, 100)
    first = await office.call("warehouse.ListJobs", limit=1)
    rest = await office.call("warehouse.ListJobs", page_token=first.next_page_token)
    assert [job.job_id for job in (*first.jobs, *rest.jobs)] == ["a", "b"]
    filtered = await office.call("warehouse.ListJobs", limit=1, warehouse_id="default")
    assert [job.job_id for job in filtered.jobs] == ["b"]
    pack = {"job_id": "a", "state": JOB_STATE_PACKED}
    job = await office.call("warehouse.AdvanceJob", **pack, warehouse_id="ohio")
    assert job.state == JOB_STATE_PICKING
    assert await office.refuse("warehouse.CancelJob", job_id="a") == "ALREADY_PACKED"
    assert not await office.read_events("orders")
    await office.call("warehouse.AdvanceJob", **pack, warehouse_id="leipzig")
    assert len(await office.read_events("orders")) == 1
    assert not (await office.call("warehouse.ListJobs", warehouse_id="ohio")).jobs


async def test_early_cancel_blocks_a_late_create(office: BackOffice) -> None:
    for _ in range(2):
        assert (await office.call("warehouse.CancelJob", job_id="o")).state == JOB_STATE_CANCELLED
    assert (await create(office)).state == JOB_STATE_CANCELLED


@pytest.mark.slow
async def test_exactly_one_of_cancel_and_pack_wins(office: BackOffice) -> None:
    office.host.flags.apply({"warehouse.manual_picking": True})
    rng, winners = Random(1), set()

    async def jitter(table: str, writes: bool) -> None:
        for _ in range(rng.randrange(8)):
            await asyncio.sleep(0)

    async def race(id: str) -> None:
        await create(office, id)
        cancelled, packed = await asyncio.gather(
            office.call("warehouse.CancelJob", job_id=id),
            office.call("warehouse.AdvanceJob", job_id=id, state=JOB_STATE_PACKED),
            return_exceptions=True,
        )
        won, lost = (
            (packed, cancelled) if isinstance(cancelled, PeerFailed) else (cancelled, packed)
        )
        assert isinstance(lost, PeerFailed)
        assert lost.reason in ("ALREADY_PACKED", "JOB_CANCELLED")
        assert won == await office.call("warehouse.GetJob", job_id=id)
        winners.add(lost.reason)

    office.store.fault_hook = jitter
    await asyncio.gather(*(race(f"o{number}") for number in range(30)))
    assert len(winners) == 2


async def test_return_is_restocked_once_and_within_the_quantity_sent(office: BackOffice) -> None:
    await stock(office, OHIO, mug=3)
    await order(office, "o", "US", mug=3)
    one = {"job_id": "o", "lines": build_lines(mug=1)}
    for id in "xy":  # each receipt makes the inventory forget older request ids
        assert (await office.call("warehouse.ReceiveReturn", return_id="a", **one)).restocked
        office.now_ms += 2 * 86_400_000
        await office.call("inventory.Receive", product_id="mug", quantity=1, request_id=id)
    await office.call("warehouse.ReceiveReturn", return_id="b", damaged=True, **one)
    assert await read_levels(office) == {"ohio": 1, "default": 2}
    two = {"job_id": "o", "lines": build_lines(mug=2)}
    refusals = [await office.refuse("warehouse.ReceiveReturn", return_id=id, **two) for id in "ac"]
    assert refusals == ["IDEMPOTENCY_MISMATCH", "QUANTITY_EXCEEDED"]


async def test_returns_per_job_limit(office: BackOffice) -> None:
    one = {"job_id": "shipped-without-a-job", "lines": build_lines(mug=1)}
    for number in range(jobs.RETURNS_MAX):
        await office.call("warehouse.ReceiveReturn", return_id=f"r{number}", **one)
    assert await office.refuse("warehouse.ReceiveReturn", return_id="more", **one) == "FULL"
    assert await read_levels(office) == {"default": jobs.RETURNS_MAX}


async def test_warehouse_limit(office: BackOffice, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servicer, "WAREHOUSES_MAX", 2)
    for _ in range(2):
        await stock(office, OHIO)
    assert await office.refuse("warehouse.PutWarehouse", warehouse=RENO) == "FULL"


@pytest.mark.parametrize(
    ("field", "value"),
    [("latitude", float("nan")), ("longitude", 181), ("regions", ["Narnia"]), ("name", "a\nb")],
)
async def test_invalid_warehouse_is_rejected(office: BackOffice, field: str, value: Any) -> None:
    warehouse = {"warehouse_id": "w", field: value}
    refusal = await office.refuse("warehouse.PutWarehouse", warehouse=warehouse)
    assert refusal == f"warehouse.{field}"
    assert len((await office.call("warehouse.ListWarehouses")).warehouses) == 1
