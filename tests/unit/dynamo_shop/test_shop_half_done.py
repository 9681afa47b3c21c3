"""A change of several writes that fails between them does not say that it was not applied, and what
is long over is not begun anew by whoever looks late."""

from typing import Any

import pytest
from shop_store import Fault, MemoryStore

from dynamo_client import DynamoError
from dynamo_protos.shop import cart_pb2, common_pb2, inventory_pb2
from dynamo_shop.cart.servicer import CartService
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.inventory.reservations import KEPT_MS
from dynamo_shop.inventory.servicer import InventoryService
from dynamo_shop.runtime.service import Host

MINUTE_MS = 60_000


class World:
    """Services on a store whose n-th write of a table is refused."""

    def __init__(self) -> None:
        self.store, self.now_ms = MemoryStore(self._disturb), 10**12
        self.left: dict[str, int] = {}
        self.stays_so = False
        """Whether all later ones are refused as well."""
        host: Any = Host(None, self.store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self.servicers = {"cart": CartService(host), "inventory": InventoryService(host)}

    async def ask(self, service: str, method: str, request: Any, timeout_ms: float = 1000) -> Any:
        servicer = self.servicers[service]
        return await getattr(type(servicer), method).__wrapped__(servicer, request, timeout_ms)

    async def _disturb(self, table: str, writes: bool) -> Fault | None:
        if not writes or table not in self.left:
            return None
        self.left[table] -= 1
        left = self.left[table]
        return Fault.REFUSED if left == 0 or (self.stays_so and left < 0) else None


def reserve(**lines: int) -> inventory_pb2.ReserveRequest:
    said = [common_pb2.Line(product_id=name, quantity=count) for name, count in lines.items()]
    return inventory_pb2.ReserveRequest(reservation_id="r", lines=said, ttl_ms=MINUTE_MS)


async def outcome_is_open(call: Any) -> bool:
    with pytest.raises((ShopError, DynamoError)) as failed:
        await call
    return bool(getattr(failed.value, "unknown", False))


async def test_goods_may_be_held_after_a_reservation_failed() -> None:
    world = World()
    for name in ("cup", "mug"):
        request = inventory_pb2.ReceiveRequest(product_id=name, quantity=5, request_id="r")
        await world.ask("inventory", "Receive", request)
    world.left = {"shop_reservation": 1}
    assert not await outcome_is_open(world.ask("inventory", "Reserve", reserve(cup=1, mug=1)))
    world.left = {"shop_stock": 2}
    assert await outcome_is_open(world.ask("inventory", "Reserve", reserve(cup=1, mug=1)))
    await world.ask("inventory", "Reserve", reserve(cup=1, mug=1))
    world.left = {"shop_stock": 1}
    commit = inventory_pb2.CommitRequest(reservation_id="r")
    assert await outcome_is_open(world.ask("inventory", "Commit", commit))


async def test_a_guests_cart_may_be_joined_after_the_merge_failed() -> None:
    world = World()
    add = cart_pb2.AddItemRequest(cart_id="guest", product_id="mug", quantity=1, request_id="a")
    await world.ask("cart", "AddItem", add)
    merge = cart_pb2.MergeCartsRequest(source_cart_id="guest", cart_id="ann")
    world.left, world.stays_so = {"shop_cart": 2}, True
    assert await outcome_is_open(world.ask("cart", "MergeCarts", merge, timeout_ms=40))
    world.left.clear()
    assert (await world.ask("cart", "MergeCarts", merge)).lines[0].quantity == 1


async def test_a_reservation_that_was_forgotten_stays_so() -> None:
    """Two processes ask for the same alarms; the second looks after the first forgot it."""
    world = World()
    inventory: Any = world.servicers["inventory"]
    reservations, since_ms = inventory._reservations, world.now_ms
    await world.ask("inventory", "Release", inventory_pb2.ReleaseRequest(reservation_id="r"))
    world.now_ms += KEPT_MS
    assert [await reservations.look("r", since_ms) for _ in range(2)] == [None, None]
    assert not world.store.strong("shop_reservation").told()
