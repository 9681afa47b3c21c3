"""Logins at several processes at once: one cart, and one end of a session."""

import asyncio
from typing import Any

import pytest
from shop_store import MemoryStore
from shop_town import Town
from virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, session_pb2
from dynamo_shop.runtime.service import Host
from dynamo_shop.session.servicer import SessionService

HOUR_MS = 3_600_000


@pytest.mark.parametrize("seed", range(5))
def test_eight_logins_at_once_merge_a_guests_cart_once(seed: int) -> None:
    async def run() -> None:
        town = Town(seed, faults=0.05)
        town.shop.start()
        for cart, id, count in (("ann", "mug", 2), ("guest", "mug", 1), ("guest", "pot", 4)):
            add = cart_pb2.AddItemRequest(
                cart_id=cart, product_id=id, quantity=count, request_id=id
            )
            await town.ask("cart", "AddItem", add)
        merge = cart_pb2.MergeCartsRequest(source_cart_id="guest", cart_id="ann")
        told = await asyncio.gather(*(town.ask("cart", "MergeCarts", merge) for _ in range(8)))
        await passing(5)
        last = await town.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="ann"))
        for each in (*told, last):
            assert {line.product_id: line.quantity for line in each.lines} == {"mug": 3, "pot": 4}
        guest = await town.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="guest"))
        assert not guest.lines

    run_virtually(run())


async def test_a_session_ends_at_all_processes_24_hours_after_its_last_touch() -> None:
    store, now_ms = MemoryStore(), 0
    host: Any = Host(None, store, None, lambda: now_ms)  # type: ignore[arg-type]
    processes = [SessionService(host) for _ in range(3)]

    async def ask(process: int, method: str, request: Any) -> Any:
        return await getattr(SessionService, method).__wrapped__(processes[process], request, 1000)

    id = (await ask(0, "Create", session_pb2.CreateSessionRequest(user_id="ann"))).session_id
    now_ms = 23 * HOUR_MS
    await ask(1, "Touch", session_pb2.TouchSessionRequest(session_id=id))
    now_ms += 24 * HOUR_MS - 1
    for state in (session_pb2.SESSION_STATE_ACTIVE, session_pb2.SESSION_STATE_EXPIRED):
        for process in range(3):
            seen = await ask(process, "Get", session_pb2.GetSessionRequest(session_id=id))
            assert (seen.state, seen.expires_ms) == (state, 47 * HOUR_MS)
        now_ms += 1
