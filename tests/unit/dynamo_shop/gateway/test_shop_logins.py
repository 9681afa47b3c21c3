"""Cart merges and session expiry across several processes."""

import asyncio
from typing import Any

import pytest
from shop.scenario import ShopScenario
from shop.store import MemoryStore
from timing.virtual_loop import passing, run_virtually

from dynamo_protos.shop import cart_pb2, session_pb2
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.session.servicer import SessionService

HOUR_MS = 3_600_000


@pytest.mark.parametrize("seed", range(5))
def test_concurrent_logins_merge_the_guest_cart_once(seed: int) -> None:
    async def run() -> None:
        scenario = ShopScenario(seed, faults=0.05)
        scenario.shop.start()
        for cart, id, count in (("ann", "mug", 2), ("guest", "mug", 1), ("guest", "pot", 4)):
            add = cart_pb2.AddItemRequest(
                cart_id=cart, product_id=id, quantity=count, request_id=id
            )
            await scenario.ask("cart", "AddItem", add)
        merge = cart_pb2.MergeCartsRequest(source_cart_id="guest", cart_id="ann")
        responses = await asyncio.gather(
            *(scenario.ask("cart", "MergeCarts", merge) for _ in range(8))
        )
        await passing(5)
        last = await scenario.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="ann"))
        for each in (*responses, last):
            assert {line.product_id: line.quantity for line in each.lines} == {"mug": 3, "pot": 4}
        guest = await scenario.ask("cart", "GetCart", cart_pb2.GetCartRequest(cart_id="guest"))
        assert not guest.lines

    run_virtually(run())


async def test_session_expires_everywhere_24_hours_after_its_last_touch() -> None:
    store, now_ms = MemoryStore(), 0
    host: Any = ServiceHost(None, store, None, lambda: now_ms)  # type: ignore[arg-type]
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
