"""The methods of `shop.v1.SessionService`: parse, read or change the item, render. No rule is here.

A session's id leaves this file only in answers to whoever has it, its idempotency key, or has just
made it.
"""

import secrets
from collections.abc import Callable

from dynamo_protos.shop import session_pb2, session_pb2_grpc
from dynamo_shop.domain.errors import NotThere, Underway
from dynamo_shop.domain.ids import check_id
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.session.logic import (
    ID_BYTES,
    Session,
    State,
    as_of,
    as_value,
    created,
    from_value,
    merged,
    revoked,
    session_id_of,
    store_key,
    touched,
)
from dynamo_shop.store.coalescer import Joined
from dynamo_shop.store.idempotency import first_choice, first_time
from dynamo_shop.store.tables import KEYS, TableSpec

SESSIONS = TableSpec("shop_session", "siblings", {"ttl": "31d"})
"""What is left of a session goes after the longest life that one may have."""
ERAS = TableSpec("shop_session_era", "siblings")
"""User id -> when all of his sessions were last ended, so that of two such orders the later one
counts also where neither side had heard of the other's."""

_STATES = {
    State.ACTIVE: session_pb2.SESSION_STATE_ACTIVE,
    State.EXPIRED: session_pb2.SESSION_STATE_EXPIRED,
    State.REVOKED: session_pb2.SESSION_STATE_REVOKED,
}


class SessionService(session_pb2_grpc.SessionServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._table = host.tables.table(SESSIONS.name)
        self._sessions = Joined(
            self._table, lambda values: merged(map(from_value, values)), as_value
        )
        eras = host.tables.table(ERAS.name)
        self._eras = Joined[int](eras, lambda values: max(values, default=0), int)
        self._keys = host.tables.strong(KEYS.name)

    @changes
    async def Create(
        self, request: session_pb2.CreateSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        """A session with a new id, or the one that its key has made."""
        check_id("user_id", request.user_id)
        until, key = Deadline(timeout_ms), request.idempotency_key
        session = created(request.user_id, request.ttl_ms, self._wall_ms())
        salt = secrets.token_bytes(ID_BYTES)

        async def opened() -> bytes:
            era = await self._eras.read(request.user_id, until.left_ms())
            place, value = store_key(session_id_of(key, salt)), as_value(session._replace(era=era))
            await self._table.put(place, value, timeout_ms=until.left_ms())
            return salt

        # The session is written before its key: a repetition only reads it, and revives nothing.
        asked = ["create", session.user_id, session.ttl_ms]
        first = await (first_choice(self._keys, key, asked, opened, until) if key else opened())
        session_id = session_id_of(key, first)
        if first != salt:
            try:
                session = await self._read(session_id, until)
            except NotThere:
                raise Underway("the session of this key has not reached all replicas") from None
        return self._rendered(session_id, session)

    @reads
    async def Get(
        self, request: session_pb2.GetSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        """What all siblings know."""
        session = await self._read(request.session_id, Deadline(timeout_ms))
        return self._rendered(request.session_id, session)

    @changes
    async def Touch(
        self, request: session_pb2.TouchSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        """A longer life."""
        now_ms, until = self._wall_ms(), Deadline(timeout_ms)
        touched(await self._read(request.session_id, until), now_ms)
        asked = ["touch", store_key(request.session_id)]
        first_ms = await first_time(self._keys, request.idempotency_key, asked, now_ms, until)
        return await self._changed(
            request.session_id, lambda session: touched(session, first_ms), until.left_ms()
        )

    @changes
    async def Revoke(
        self, request: session_pb2.RevokeSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        """The end."""
        return await self._changed(request.session_id, revoked, timeout_ms)

    @changes
    async def RevokeAll(
        self, request: session_pb2.RevokeAllRequest, timeout_ms: float
    ) -> session_pb2.RevokeAllResponse:
        """A new era for a user."""
        check_id("user_id", request.user_id)
        user_id, now_ms, until = request.user_id, self._wall_ms(), Deadline(timeout_ms)

        async def next_era() -> int:
            return max(await self._eras.read(user_id, until.left_ms()) + 1, now_ms)

        if key := request.idempotency_key:
            first = await first_choice(self._keys, key, ["revoke all", user_id], next_era, until)
            await self._eras.changed(user_id, lambda era: max(era, first), until.left_ms())
        else:
            await self._eras.changed(user_id, lambda era: max(era + 1, now_ms), timeout_ms)
        return session_pb2.RevokeAllResponse()

    async def _read(self, session_id: str, until: Deadline) -> Session:
        session = await self._sessions.read(store_key(session_id), until.left_ms())
        return as_of(session, await self._eras.read(session.user_id, until.left_ms()))

    async def _changed(
        self, session_id: str, change: Callable[[Session], Session], timeout_ms: float
    ) -> session_pb2.Session:
        session = await self._sessions.changed(store_key(session_id), change, timeout_ms)
        return self._rendered(session_id, session)

    def _rendered(self, session_id: str, session: Session) -> session_pb2.Session:
        return session_pb2.Session(
            session_id=session_id,
            user_id=session.user_id,
            state=_STATES[session.state(self._wall_ms())],
            created_ms=session.created_ms,
            expires_ms=session.expires_ms,
        )


SERVICE = Service(
    name="session",
    grpc_names=("shop.v1.SessionService",),
    make=SessionService,
    register=session_pb2_grpc.add_SessionServiceServicer_to_server,
    tables=(SESSIONS, ERAS, KEYS),
)
