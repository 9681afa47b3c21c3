"""The inventory service over gRPC, and its limits."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio
from shop.server import Shop, running_shop

from dynamo_protos.shop import common_pb2, inventory_pb2, inventory_pb2_grpc
from dynamo_shop.domain.errors import (
    Busy,
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    PeerFailed,
)
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.inventory import logic
from dynamo_shop.services.inventory.logic import Hold, OutOfStock, Stock, build_reservation
from dynamo_shop.services.inventory.servicer import PRODUCTS_MAX

MINUTE_MS = 60_000


class Client:
    def __init__(self, shop: Shop) -> None:
        self._stub: Any = inventory_pb2_grpc.InventoryServiceStub(shop.channel)

    async def receive(self, product_id: str, quantity: int, request_id: str = "r1") -> int:
        request = inventory_pb2.ReceiveRequest(
            product_id=product_id, quantity=quantity, request_id=request_id
        )
        return int((await call_peer(self._stub.Receive, request, 1000)).on_hand)

    async def reserve(self, id: str, ttl_ms: int = MINUTE_MS, **lines: int) -> int:
        items = [common_pb2.Line(product_id=name, quantity=count) for name, count in lines.items()]
        request = inventory_pb2.ReserveRequest(reservation_id=id, lines=items, ttl_ms=ttl_ms)
        return int((await call_peer(self._stub.Reserve, request, 1000)).state)

    async def end(self, method: str, id: str) -> int:
        request = getattr(inventory_pb2, f"{method}Request")(reservation_id=id)
        return int((await call_peer(getattr(self._stub, method), request, 1000)).state)

    async def availability(self, *product_ids: str) -> list[tuple[int, int, int]]:
        request = inventory_pb2.GetAvailabilityRequest(product_ids=product_ids)
        stocks = (await call_peer(self._stub.GetAvailability, request, 1000)).stocks
        return [(stock.on_hand, stock.held, stock.available) for stock in stocks]


@pytest_asyncio.fixture
async def client() -> AsyncIterator[Client]:
    async with running_shop(names=["inventory"]) as shop:
        yield Client(shop)


async def refusal(call: Any) -> tuple[str, str]:
    with pytest.raises(PeerFailed) as failed:
        await call
    return failed.value.code, failed.value.reason


async def test_reserve_and_commit_are_idempotent(client: Client) -> None:
    assert await client.receive("mug", 5) == 5
    assert await client.receive("mug", 5) == 5, "the same delivery"
    for _ in range(2):
        assert await client.reserve("a", mug=3) == inventory_pb2.RESERVATION_STATE_HELD
    assert await client.availability("mug", "cup") == [(5, 3, 2), (0, 0, 0)]
    assert await refusal(client.reserve("b", mug=3)) == ("FAILED_PRECONDITION", "OUT_OF_STOCK")
    for _ in range(2):
        assert await client.end("Commit", "a") == inventory_pb2.RESERVATION_STATE_COMMITTED
    assert await client.availability("mug") == [(2, 0, 2)]
    assert await refusal(client.end("Release", "a")) == ("FAILED_PRECONDITION", "COMMITTED")


async def test_out_of_stock_releases_the_other_lines(client: Client) -> None:
    await client.receive("cup", 1)
    await client.receive("mug", 1)
    assert await refusal(client.reserve("a", cup=1, mug=2)) == (
        "FAILED_PRECONDITION",
        "OUT_OF_STOCK",
    )
    await client.receive("mug", 9, "r2")
    assert (await refusal(client.reserve("a", cup=1, mug=2)))[1] == "OUT_OF_STOCK", (
        "a retry gets the same result"
    )
    assert await client.availability("cup", "mug") == [(1, 0, 1), (10, 0, 10)]


async def test_early_release_blocks_a_late_reserve(client: Client) -> None:
    await client.receive("mug", 5)
    assert await client.end("Release", "a") == inventory_pb2.RESERVATION_STATE_RELEASED
    assert (await refusal(client.reserve("a", mug=1)))[1] == "RESERVATION_OVER"
    assert (await refusal(client.end("Commit", "a")))[1] == "RESERVATION_OVER"
    assert await client.availability("mug") == [(5, 0, 5)]


async def test_reused_reservation_id_is_rejected(client: Client) -> None:
    await client.receive("mug", 5)
    await client.reserve("a", mug=1)
    assert (await refusal(client.reserve("a", mug=2)))[0] == "INVALID_ARGUMENT"
    assert (await refusal(client.end("Commit", "unknown")))[1] == "NOT_HELD"


async def test_invalid_inventory_requests_are_rejected(client: Client) -> None:
    assert (await refusal(client.reserve("a", mug=0)))[0] == "INVALID_ARGUMENT"
    assert (await refusal(client.reserve("a", ttl_ms=1, mug=1)))[0] == "INVALID_ARGUMENT"
    assert (await refusal(client.receive("mug", -1)))[0] == "INVALID_ARGUMENT"
    ids = [f"p{number}" for number in range(PRODUCTS_MAX + 1)]
    assert (await refusal(client.availability(*ids)))[0] == "RESOURCE_EXHAUSTED"


def test_adjustment_cannot_remove_held_units() -> None:
    stock = Stock(on_hand=5).with_hold("a", Hold(4, MINUTE_MS))
    with pytest.raises(FailedPrecondition, match="4 of 5 units are held"):
        stock.apply_change(-2, "r", 0)
    assert stock.apply_change(-1, "r", 0).on_hand == 4
    with pytest.raises(OutOfStock):
        stock.with_hold("b", Hold(2, MINUTE_MS))


def test_holds_per_product_limit() -> None:
    holds = {f"r{number}": Hold(1, MINUTE_MS) for number in range(logic.HOLDS_MAX)}
    stock = Stock(on_hand=10**6, holds=holds)
    with pytest.raises(Busy):
        stock.with_hold("another", Hold(1, MINUTE_MS))
    assert stock.without_hold("r0", is_sold=True).with_hold("another", Hold(1, MINUTE_MS))


def test_stock_adjustment_limit() -> None:
    stock = Stock(changes={f"r{number}": 1 for number in range(logic.CHANGES_MAX)})
    with pytest.raises(LimitExceeded):
        stock.apply_change(1, "another", 2)
    assert len(stock.apply_change(1, "another", logic.DEDUP_WINDOW_MS + 2).changes) == 1


def test_reservation_line_limit() -> None:
    lines = {f"p{number}": 1 for number in range(logic.LINES_MAX + 1)}
    with pytest.raises(LimitExceeded):
        build_reservation(lines, MINUTE_MS, 0)
    with pytest.raises(InvalidArgument):
        build_reservation({}, MINUTE_MS, 0)
