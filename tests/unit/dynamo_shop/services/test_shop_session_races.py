"""RevokeAll on both sides of a partition."""

from typing import Any

from shop.store import MemoryStore

from dynamo_protos.shop import session_pb2
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.session.servicer import SessionService


class Side:
    """A session service and the replicas that it reaches."""

    def __init__(self) -> None:
        self.now_ms = 10**12
        store = MemoryStore()
        self.generations = store.table("shop_session_era")
        host: Any = ServiceHost(None, store, None, lambda: self.now_ms)  # type: ignore[arg-type]
        self._service = SessionService(host)

    async def call(self, method: str, request: Any) -> Any:
        return await getattr(SessionService, method).__wrapped__(self._service, request, 1000)

    async def revoke_all(self) -> None:
        await self.call("RevokeAll", session_pb2.RevokeAllRequest(user_id="ann"))

    async def state(self, session_id: str) -> int:
        request = session_pb2.GetSessionRequest(session_id=session_id)
        session: session_pb2.Session = await self.call("Get", request)
        return session.state

    async def sync_from(self, other: Side) -> None:
        """Add the other side's generations as siblings."""
        for value in (await other.generations.get("ann")).values:
            await self.generations.put("ann", value)


async def test_later_revoke_all_wins() -> None:
    here, there = Side(), Side()
    await here.revoke_all()
    request = session_pb2.CreateSessionRequest(user_id="ann")
    session = await here.call("Create", request)
    there.now_ms = here.now_ms + 60_000
    await there.revoke_all()
    assert await here.state(session.session_id) == session_pb2.SESSION_STATE_ACTIVE
    await here.sync_from(there)
    assert await here.state(session.session_id) == session_pb2.SESSION_STATE_REVOKED
