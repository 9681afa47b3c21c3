"""The cart load, against a fake service."""

import asyncio
from collections import Counter
from typing import Any

import grpc
import grpc.aio
import pytest

from dynamo_bench.shop.carts import ADDITIONS, ADDITIONS_HOT, CartLoad, CartWorkload, open_cart_load
from dynamo_protos.shop import cart_pb2_grpc

pytestmark = pytest.mark.usefixtures("counted_time")


class FakeCartService:
    def __init__(self, error: grpc.aio.AioRpcError | None = None) -> None:
        self.added: Counter[str] = Counter()
        self.read: Counter[str] = Counter()
        self.request_ids: list[str] = []
        self.error = error

    async def AddItem(self, request: Any, *, timeout: float) -> None:
        await asyncio.sleep(0)
        if self.error:
            raise self.error
        self.added[request.cart_id] += 1
        self.request_ids.append(request.request_id)

    async def EraseUserData(self, request: Any, *, timeout: float) -> None:
        del self.added[request.user_id]

    async def GetCart(self, request: Any, *, timeout: float) -> None:
        await asyncio.sleep(0)
        self.read[request.cart_id] += 1


async def run(carts: FakeCartService, workload: CartWorkload) -> Any:
    return await CartLoad(carts).measure(workload, concurrency=3, seconds=0.05)


async def test_add_uses_small_private_carts() -> None:
    carts = FakeCartService()
    stats = await run(carts, "add")
    assert stats.operations == carts.added.total() == len(set(carts.request_ids))
    assert max(carts.added.values()) == ADDITIONS
    assert len([cart for cart in carts.added if cart.endswith("-0")]) == 3


async def test_hot_shares_one_cart_at_a_time() -> None:
    carts = FakeCartService()
    await run(carts, "hot")
    *full, last = carts.added.values()
    assert set(full) <= {ADDITIONS_HOT}
    assert last <= ADDITIONS_HOT


async def test_get_reads_filled_carts() -> None:
    carts = FakeCartService()
    stats = await run(carts, "get")
    assert stats.operations == carts.read.total()
    assert {carts.added[cart] for cart in carts.read} == {ADDITIONS}
    assert len(carts.read) == 3


async def test_two_loads_share_no_cart() -> None:
    first, second = FakeCartService(), FakeCartService()
    await run(first, "add")
    await run(second, "add")
    assert not set(first.added) & set(second.added)


async def test_a_failure_counts_under_its_code() -> None:
    nothing = grpc.aio.Metadata()
    error = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, nothing, nothing)
    stats = await run(FakeCartService(error), "add")
    assert stats.operations == 0
    assert list(stats.errors) == ["UNAVAILABLE"]


async def test_a_cancelled_load_erases_its_carts_and_no_others(
    monkeypatch: pytest.MonkeyPatch, closed_address: str
) -> None:
    carts = FakeCartService()
    carts.added["alice"] = 1
    monkeypatch.setattr(cart_pb2_grpc, "CartServiceStub", lambda _: carts)

    async def measure() -> None:
        async with open_cart_load(closed_address) as load:
            await load.measure("add", concurrency=3, seconds=1000)

    task = asyncio.create_task(measure())
    while len(carts.added) < 10:
        await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert carts.added == {"alice": 1}
