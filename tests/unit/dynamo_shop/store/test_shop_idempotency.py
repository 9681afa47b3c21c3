"""Retries with an idempotency key."""

import asyncio
from typing import Any

import pytest
from shop.store import Fault, MemoryStore, no_faults

from dynamo_client import DynamoError
from dynamo_protos.shop import catalog_pb2, common_pb2, inventory_pb2, session_pb2
from dynamo_protos.shop.session_pb2 import SESSION_STATE_ACTIVE, SESSION_STATE_REVOKED
from dynamo_shop.domain.errors import FailedPrecondition, InProgress, InvalidArgument
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.catalog.servicer import CatalogService
from dynamo_shop.services.inventory.servicer import InventoryService
from dynamo_shop.services.session.servicer import SessionService

KEY = "6f1c0b0e-52d7-4c3a-9a41-d07be2a85f13"


class Shop(MemoryStore):
    """Serves each call from a new servicer, as after a restart."""

    now_ms = 10**12

    async def call(self, method: str, request: Any, service: Any = SessionService) -> Any:
        host = ServiceHost(None, self, None, lambda: self.now_ms)  # type: ignore[arg-type]
        return await getattr(service, method).__wrapped__(service(host), request, 1e4)

    async def create(self, **other: Any) -> Any:
        fields = {"user_id": "ann", "idempotency_key": KEY, **other}
        return await self.call("Create", session_pb2.CreateSessionRequest(**fields))

    async def revoke_all(self, key: str) -> None:
        request = session_pb2.RevokeAllRequest(user_id="ann", idempotency_key=key)
        await self.call("RevokeAll", request)


async def test_concurrent_creates_with_one_key_yield_one_session() -> None:
    shop = Shop()
    answers = await asyncio.gather(*(shop.create() for _ in range(50)))
    assert answers == [await shop.create()] * 50


@pytest.mark.parametrize("other", [{"user_id": "bob"}, {"ttl_ms": 5000}])
async def test_the_same_key_with_another_request_is_refused(other: dict[str, Any]) -> None:
    await (shop := Shop()).create()
    with pytest.raises(FailedPrecondition) as caught:
        await shop.create(**other)
    assert caught.value.reason == "IDEMPOTENCY_MISMATCH"


async def test_neither_key_nor_store_reveals_the_session_id() -> None:
    id = (await (shop := Shop()).create()).session_id
    assert id != (await Shop().create()).session_id
    assert not any(secret in repr(shop.dump()) for secret in (id, KEY))


async def test_short_key_is_rejected_without_echoing_it() -> None:
    with pytest.raises(InvalidArgument) as caught:
        await Shop().create(idempotency_key="login-1")
    assert "login-1" not in str(caught.value)


async def test_retry_does_not_revive_a_revoked_session() -> None:
    id = (await (shop := Shop()).create()).session_id
    await shop.call("Revoke", session_pb2.RevokeSessionRequest(session_id=id))
    assert (await shop.create()).state == SESSION_STATE_REVOKED
    shop.table("shop_session").items.clear()  # simulate stale replicas
    with pytest.raises(InProgress):
        await shop.create()
    shop.strong("shop_key").items.clear()  # simulate key expiry
    assert (await shop.create()).session_id != id


async def test_retried_revoke_all_keeps_newer_sessions() -> None:
    await (shop := Shop()).revoke_all(KEY + "-1")
    await shop.create()
    await shop.revoke_all(KEY + "-1")
    assert (await shop.create()).state == SESSION_STATE_ACTIVE
    await shop.revoke_all(KEY + "-2")
    assert (await shop.create()).state == SESSION_STATE_REVOKED


@pytest.mark.parametrize("fault", Fault)
@pytest.mark.parametrize("where", ["shop_session", "shop_key"])
async def test_retry_completes_a_partial_create(where: str, fault: Fault) -> None:
    async def fault_hook(table: str, writes: bool) -> Fault | None:
        return fault if writes and table == where else None

    shop = Shop(fault_hook)
    with pytest.raises(DynamoError):
        await shop.create()
    shop.fault_hook = no_faults
    session = await shop.create()
    assert (session.state, session) == (SESSION_STATE_ACTIVE, await shop.create())


async def test_a_repeated_touch_counts_from_the_first() -> None:
    session = await (shop := Shop()).create(idempotency_key="")
    request = session_pb2.TouchSessionRequest(session_id=session.session_id, idempotency_key=KEY)
    for _ in range(2):
        shop.now_ms += 1000
        assert (await shop.call("Touch", request)).expires_ms == session.expires_ms + 1000
    assert session.session_id not in repr(shop.dump())


async def test_a_repeated_extension_counts_from_the_first() -> None:
    shop, lines = Shop(), [common_pb2.Line(product_id="mug", quantity=1)]
    receive = inventory_pb2.ReceiveRequest(product_id="mug", quantity=1, request_id="in")
    await shop.call("Receive", receive, InventoryService)
    reserve = inventory_pb2.ReserveRequest(reservation_id="r", lines=lines, ttl_ms=60_000)
    held = await shop.call("Reserve", reserve, InventoryService)
    request = inventory_pb2.ExtendRequest(reservation_id="r", ttl_ms=60_000, idempotency_key=KEY)
    for _ in range(2):
        shop.now_ms += 1000
        extended = await shop.call("Extend", request, InventoryService)
        assert extended.expires_ms == held.expires_ms + 1000


async def put_mug(shop: Shop, dollars: int, key: str = "") -> int:
    """Put the product and return its resulting price."""
    price = common_pb2.Money(currency_code="USD", units=dollars)
    mug = catalog_pb2.Product(product_id="mug", name="Mug", price=price)
    request = catalog_pb2.PutProductRequest(product=mug, idempotency_key=key)
    return int((await shop.call("PutProduct", request, CatalogService)).price.units)


async def test_a_repeated_put_replaces_no_newer_price() -> None:
    shop = Shop()
    assert [await put_mug(shop, *each) for each in ((9, KEY), (7, ""), (9, KEY))] == [9, 7, 7]
    with pytest.raises(FailedPrecondition, match="another request"):
        await put_mug(shop, 8, KEY)


async def test_retried_delete_keeps_a_recreated_product() -> None:
    shop, get = Shop(), catalog_pb2.GetProductRequest(product_id="mug", even_removed=True)
    delete = catalog_pb2.DeleteProductRequest(product_id="mug", idempotency_key=KEY)
    for is_removed in (True, False):
        await put_mug(shop, 9)
        await shop.call("DeleteProduct", delete, CatalogService)
        assert (await shop.call("GetProduct", get, CatalogService)).removed == is_removed
