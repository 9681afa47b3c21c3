"""An operation that fails between its writes reports an unknown outcome."""

from typing import Any

import pytest
from shop.store import Fault, MemoryStore
from timing.virtual_loop import run_virtually

from dynamo_client import DynamoError
from dynamo_protos.shop import cart_pb2, common_pb2, inventory_pb2
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.cart.servicer import CartService
from dynamo_shop.services.inventory.reservations import RETENTION_MS
from dynamo_shop.services.inventory.servicer import InventoryService

MINUTE_MS = 60_000


class FaultyServices:
    """Services on a store whose n-th write of a table is refused."""

    def __init__(self) -> None:
        self.store, self.now_ms = MemoryStore(self._inject_fault), 10**12
        self.left: dict[str, int] = {}
        self.keeps_failing = False
        """Whether all later ones are refused as well."""
        host: Any = ServiceHost(Calls(), self.store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self.servicers = {"cart": CartService(host), "inventory": InventoryService(host)}

    async def ask(self, service: str, method: str, request: Any, timeout_ms: float = 1000) -> Any:
        servicer = self.servicers[service]
        return await getattr(type(servicer), method).__wrapped__(servicer, request, timeout_ms)

    async def _inject_fault(self, table: str, writes: bool) -> Fault | None:
        if not writes or table not in self.left:
            return None
        self.left[table] -= 1
        left = self.left[table]
        return Fault.REFUSED if left == 0 or (self.keeps_failing and left < 0) else None


def reserve(**lines: int) -> inventory_pb2.ReserveRequest:
    items = [common_pb2.Line(product_id=name, quantity=count) for name, count in lines.items()]
    return inventory_pb2.ReserveRequest(reservation_id="r", lines=items, ttl_ms=MINUTE_MS)


async def fails_with_unknown_outcome(call: Any) -> bool:
    with pytest.raises((ShopError, DynamoError)) as failed:
        await call
    return bool(getattr(failed.value, "unknown", False))


async def test_partial_reserve_and_commit_have_unknown_outcomes() -> None:
    services = FaultyServices()
    for name in ("cup", "mug"):
        request = inventory_pb2.ReceiveRequest(product_id=name, quantity=5, request_id="r")
        await services.ask("inventory", "Receive", request)
    services.left = {"shop_reservation": 1}
    assert not await fails_with_unknown_outcome(
        services.ask("inventory", "Reserve", reserve(cup=1, mug=1))
    )
    services.left = {"shop_stock": 2}
    assert await fails_with_unknown_outcome(
        services.ask("inventory", "Reserve", reserve(cup=1, mug=1))
    )
    await services.ask("inventory", "Reserve", reserve(cup=1, mug=1))
    services.left = {"shop_stock": 1}
    commit = inventory_pb2.CommitRequest(reservation_id="r")
    assert await fails_with_unknown_outcome(services.ask("inventory", "Commit", commit))


def test_partial_cart_merge_has_an_unknown_outcome() -> None:
    run_virtually(merge_with_a_failing_store())


async def merge_with_a_failing_store() -> None:
    services = FaultyServices()
    add = cart_pb2.AddItemRequest(cart_id="guest", product_id="mug", quantity=1, request_id="a")
    await services.ask("cart", "AddItem", add)
    merge = cart_pb2.MergeCartsRequest(source_cart_id="guest", cart_id="ann")
    services.left, services.keeps_failing = {"shop_cart": 2}, True
    assert await fails_with_unknown_outcome(
        services.ask("cart", "MergeCarts", merge, timeout_ms=40)
    )
    services.left.clear()
    assert (await services.ask("cart", "MergeCarts", merge)).lines[0].quantity == 1


async def test_late_timer_does_not_recreate_a_deleted_reservation() -> None:
    """Two processes fire the same timer, the second after the first deleted the record."""
    services = FaultyServices()
    inventory: Any = services.servicers["inventory"]
    reservations, since_ms = inventory._reservations, services.now_ms
    await services.ask("inventory", "Release", inventory_pb2.ReleaseRequest(reservation_id="r"))
    services.now_ms += RETENTION_MS
    assert [await reservations.on_timer("r", since_ms) for _ in range(2)] == [None, None]
    assert not services.store.strong("shop_reservation").dump()
