"""Sessions that are ended on two sides of a partition, each with a service and a store."""

from typing import Any

from shop_store import MemoryStore

from dynamo_protos.shop import session_pb2
from dynamo_shop.runtime.service import Host
from dynamo_shop.session.servicer import SessionService


class Side:
    """A session service and the replicas that it reaches."""

    def __init__(self) -> None:
        self.now_ms = 10**12
        store = MemoryStore()
        self.eras = store.table("shop_session_era")
        host: Any = Host(None, store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self._service = SessionService(host)

    async def call(self, method: str, request: Any) -> Any:
        return await getattr(SessionService, method).__wrapped__(self._service, request, 1000)

    async def end_all(self) -> None:
        await self.call("RevokeAll", session_pb2.RevokeAllRequest(user_id="ann"))

    async def state(self, session_id: str) -> int:
        request = session_pb2.GetSessionRequest(session_id=session_id)
        session: session_pb2.Session = await self.call("Get", request)
        return session.state

    async def hear(self, other: "Side") -> None:
        """Of orders: what the other side has stands beside what is here."""
        for value in (await other.eras.get("ann")).values:
            await self.eras.put("ann", value)


async def test_of_two_orders_to_end_all_sessions_the_later_one_counts() -> None:
    here, there = Side(), Side()
    await here.end_all()
    request = session_pb2.CreateSessionRequest(user_id="ann")
    session = await here.call("Create", request)
    there.now_ms = here.now_ms + 60_000
    await there.end_all()
    assert await here.state(session.session_id) == session_pb2.SESSION_STATE_ACTIVE
    await here.hear(there)
    assert await here.state(session.session_id) == session_pb2.SESSION_STATE_REVOKED
