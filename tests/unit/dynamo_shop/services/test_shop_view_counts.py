"""The write-behind counters of product views."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import pytest
from shop.catalog import background_work
from shop.server import FakeTables, running_shop
from shop.store import Fault, no_faults
from timing.polling import eventually

from dynamo_protos.shop import clickstream_pb2 as pb
from dynamo_protos.shop import clickstream_pb2_grpc, events_pb2, events_pb2_grpc
from dynamo_shop.services.clickstream import servicer, views

NAMES = ["events", "user", "clickstream"]


@pytest.fixture
async def shop(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    monkeypatch.setattr(views, "FLUSH_S", 3600)
    async with running_shop(names=NAMES) as shop:
        yield shop


async def view(shop: Any, visitor_id: str, *ids: str, event: str = "e", **fields: Any) -> None:
    kind = pb.CLICK_KIND_PRODUCT_VIEW
    events = [pb.Click(event_id=event + id, kind=kind, product_id=id) for id in ids]
    stub: Any = clickstream_pb2_grpc.ClickstreamServiceStub(shop.channel)
    await stub.RecordClicks(pb.RecordClicksRequest(visitor_id=visitor_id, events=events, **fields))


async def flush(shop: Any) -> None:
    await shop.server.running[-1].servicer.views.flush()


async def read_batches(shop: Any) -> list[dict[str, int]]:
    stub: Any = events_pb2_grpc.EventsServiceStub(shop.channel)
    request = events_pb2.ReadGroupRequest(topic="views", group="test", member="test")
    events = (await stub.ReadGroup(request)).events or (await stub.ReadGroup(request)).events
    return [dict(pb.ViewCounts.FromString(event.payload).views) for event in events]


async def test_views_are_written_in_one_batch_at_shutdown(shop: Any) -> None:
    async with background_work(shop, "clickstream"):
        await view(shop, "ann", "mug", "pot")
        await view(shop, "bob", "mug")
        await view(shop, "bob", "mug")
        await view(shop, "bob", "mug", event="reload")
        assert not await read_batches(shop)
    assert await read_batches(shop) == [{"mug": 2, "pot": 1}]


async def test_views_are_flushed_periodically(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(views, "FLUSH_S", 0.01)
    async with background_work(shop, "clickstream"):
        await view(shop, "ann", "mug")
        await eventually(lambda: read_batches(shop))


async def test_a_crash_loses_only_the_counts_since_the_last_flush() -> None:
    tables = FakeTables()
    async with running_shop(names=NAMES, tables=tables) as crashing:  # ends without a flush
        await view(crashing, "ann", "mug")
        await flush(crashing)
        await view(crashing, "bob", "mug", "pot")
    async with running_shop(names=NAMES, tables=tables) as restarted:
        await view(restarted, "cy", "lid")
        await flush(restarted)
        assert await read_batches(restarted) == [{"mug": 1}, {"lid": 1}]
    assert (b"bob", b"") in tables.dump()["shop_click"], "the click events are durable"


async def test_views_without_consent_are_not_counted(
    shop: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def has_opted_out(peers: object, visitor_id: str, deadline: object) -> bool:
        return visitor_id == "ann"

    monkeypatch.setattr(servicer, "has_opted_out", has_opted_out)
    await view(shop, "ann", "mug")
    await view(shop, "bob", "mug", opted_out=True)
    await view(shop, "cy", "pot")
    await flush(shop)
    assert await read_batches(shop) == [{"pot": 1}]


async def test_the_counters_are_bounded(shop: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(views, "PRODUCTS_MAX", 1)
    await view(shop, "ann", "mug")
    await view(shop, "bob", "mug", "pot")
    await flush(shop)
    assert await read_batches(shop) == [{"mug": 2}]


@pytest.mark.parametrize("fault", [Fault.REFUSED, Fault.ACK_LOST])
async def test_a_failed_flush_is_repeated_and_counts_once(shop: Any, fault: Fault) -> None:
    async def fail(table: str, writes: bool) -> Fault | None:
        await asyncio.sleep(0)
        return fault if writes else None

    await view(shop, "ann", "mug")
    shop.tables.fault_hook = fail
    await flush(shop)
    shop.tables.fault_hook = no_faults
    await view(shop, "bob", "mug")
    await flush(shop)
    assert sum(map(Counter, await read_batches(shop)), Counter()) == {"mug": 2}
