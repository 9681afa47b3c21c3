"""The write-through caches of sessions and prices."""

from pathlib import Path
from typing import Any

import pytest
from shop.catalog import money, product, put_products
from shop.gateway import running_gateway
from shop.server import FakeTables, running_shop
from shop.store import MemoryStore

from dynamo_protos.shop import catalog_pb2
from dynamo_protos.shop import session_pb2 as pb
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.session import cache
from dynamo_shop.services.session.servicer import SessionService

ACTIVE, REVOKED = pb.SESSION_STATE_ACTIVE, pb.SESSION_STATE_REVOKED


class Clock:
    now_s = 1e9


class Process:
    def __init__(self, store: Any, clock: Clock) -> None:
        nothing: Any = None
        host = ServiceHost(nothing, store, nothing, lambda: int(clock.now_s * 1000))
        self._service = SessionService(host)

    async def call(self, method: str, request: Any) -> Any:
        return await getattr(SessionService, method).__wrapped__(self._service, request, 30_000)

    async def create(self, ttl_ms: int = 0) -> Any:
        request = pb.CreateSessionRequest(user_id="ann", ttl_ms=ttl_ms)
        return (await self.call("Create", request)).session_id

    async def get(self, id: str, allow_cached: bool = True) -> Any:
        request = pb.GetSessionRequest(session_id=id, allow_cached=allow_cached)
        return await self.call("Get", request)

    async def revoke(self, id: str, method: str = "Revoke") -> None:
        one, every = pb.RevokeSessionRequest(session_id=id), pb.RevokeAllRequest(user_id="ann")
        await self.call(method, one if method == "Revoke" else every)


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(cache, "loop_time_s", lambda: clock.now_s)
    return clock


def record_reads(store: MemoryStore) -> list[str]:
    async def record(table: str, writes: bool) -> None:
        if not writes:
            reads.append(table)

    reads: list[str] = []
    store.fault_hook = record
    return reads


@pytest.mark.parametrize("method", ["Revoke", "RevokeAll"])
async def test_a_process_reads_its_own_session_writes_from_the_cache(
    clock: Clock, method: str
) -> None:
    async def get_without_reading() -> Any:
        reads = record_reads(store)
        session = await here.get(id)
        assert not reads
        return session

    store = MemoryStore()
    here = Process(store, clock)
    id = await here.create()
    created = await get_without_reading()
    clock.now_s += 1
    await here.call("Touch", pb.TouchSessionRequest(session_id=id))
    assert (await get_without_reading()).expires_ms == created.expires_ms + 1000
    await here.revoke(id, method)
    assert (created.state, (await get_without_reading()).state) == (ACTIVE, REVOKED)


@pytest.mark.parametrize("method", ["Revoke", "RevokeAll"])
async def test_other_processes_see_a_revocation_within_the_bound(clock: Clock, method: str) -> None:
    store = MemoryStore()
    here, there, strict = (Process(store, clock) for _ in range(3))
    id = await here.create()
    await there.get(id)
    await strict.get(id)
    await here.revoke(id, method)
    assert (await strict.get(id, allow_cached=False)).state == REVOKED
    assert (await strict.get(id)).state == REVOKED
    clock.now_s += cache.MAX_AGE_S / 2
    assert (await there.get(id)).state == ACTIVE
    clock.now_s += cache.MAX_AGE_S / 2
    assert (await there.get(id)).state == REVOKED


@pytest.mark.parametrize("is_local", [True, False])
async def test_a_late_read_does_not_revive_a_session(clock: Clock, is_local: bool) -> None:
    async def get_late(*args: Any, **options: Any) -> Any:
        del table.get
        item = await table.get(*args, **options)
        await (here if is_local else Process(store, clock)).revoke(id)
        clock.now_s += 0 if is_local else cache.MAX_AGE_S
        return item

    store = MemoryStore()
    here, table = Process(store, clock), store.table("shop_session")
    id = await here.create()
    table.get = get_late
    await here.get(id, allow_cached=False)
    assert (await here.get(id)).state == REVOKED


async def test_a_session_touched_elsewhere_is_not_reported_as_expired(clock: Clock) -> None:
    store = MemoryStore()
    here, there = Process(store, clock), Process(store, clock)
    id = await here.create(ttl_ms=1000)
    clock.now_s += 0.75
    await there.call("Touch", pb.TouchSessionRequest(session_id=id))
    clock.now_s += 0.75
    assert (await here.get(id)).state == ACTIVE


@pytest.mark.slow
async def test_only_a_customers_reads_accept_a_cached_session(tmp_path: Path, clock: Clock) -> None:
    async with running_gateway(tmp_path) as web:
        ann, sam = await web.sign_up("ann"), await web.sign_up("sam", "staff")
        elsewhere = Process(web.shop.tables, clock)
        for client in (ann, sam):
            await elsewhere.revoke(client.refresh_token.partition(".")[0])
        assert (await sam.get("/api/me")).status_code == 401
        assert (await ann.get("/api/me")).status_code == 200
        assert (await ann.patch("/api/me", json={"do_not_sell": True})).status_code == 401
        assert (await ann.get("/api/me")).status_code == 401


async def test_a_process_reads_its_own_price_from_the_cache() -> None:
    tables = FakeTables()
    tables.known.clear()
    async with running_shop(names=["catalog"], tables=tables) as shop:
        for price in ("5", "7"):
            await put_products(shop, product("mug", price=price))
            reads = record_reads(tables)
            found = await shop.catalog.GetProduct(catalog_pb2.GetProductRequest(product_id="mug"))
            assert (found.price, reads) == (money(price), ["shop_price_schedule"])
