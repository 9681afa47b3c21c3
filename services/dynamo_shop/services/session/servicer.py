"""gRPC handlers for `shop.v1.SessionService`; see session.proto.

A session id is returned only to its creator or to a caller that has the id or its idempotency key.
"""

import secrets
from collections.abc import Callable

from dynamo_client import OutcomeUnknown, Unavailable
from dynamo_client.commerce.login_records import LoginRecord, encode_login
from dynamo_protos.shop import session_pb2, session_pb2_grpc
from dynamo_protos.shop.session_pb2 import SESSION_STATE_EXPIRED
from dynamo_shop.domain.errors import Indeterminate, InProgress, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.session.cache import WriteThroughCache
from dynamo_shop.services.session.logic import (
    ID_BYTES,
    create_session,
    derive_session_id,
    read_session,
    store_key,
    touch_session,
)
from dynamo_shop.store.coalescer import WriteCoalescer
from dynamo_shop.store.idempotency import choose_once, get_first_call_ms
from dynamo_shop.store.tables import KEYS, TableSpec
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

SESSIONS = TableSpec("shop_session", "siblings", {"ttl": "31d"})
"""The table's TTL exceeds the longest session TTL."""
GENERATIONS = TableSpec("shop_session_era", "siblings")
"""User id -> generation. It is the time of the last RevokeAll rather than a counter, so the later
call wins across a partition."""


class SessionService(session_pb2_grpc.SessionServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._table = host.tables.table(SESSIONS.name)
        sessions = WriteCoalescer(self._table, read_session, encode_login)
        generations = WriteCoalescer[int](
            host.tables.table(GENERATIONS.name), lambda values: max(values, default=0), int
        )
        self._sessions = WriteThroughCache(sessions, LoginRecord.merge)
        self._generations = WriteThroughCache[int](generations, max)
        self._keys = host.tables.strong(KEYS.name)

    @write_rpc
    async def Create(
        self, request: session_pb2.CreateSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        check_id("user_id", request.user_id)
        deadline, key = Deadline(timeout_ms), request.idempotency_key
        session = create_session(request.user_id, request.ttl_ms, self._wall_ms())
        salt = secrets.token_bytes(ID_BYTES)

        async def write_session() -> bytes:
            generation = await self._generations.read(request.user_id, deadline.left_ms())
            item_key = store_key(derive_session_id(key, salt))
            stored = session._replace(generation=generation)
            write = self._table.put(item_key, encode_login(stored), timeout_ms=deadline.left_ms())
            await self._sessions.put(item_key, stored, write)
            return salt

        # Write the session before its key, so that a retry only reads and cannot revive it.
        fingerprint = ["create", session.user_id, session.ttl_ms]
        first = await (
            choose_once(self._keys, key, fingerprint, write_session, deadline)
            if key
            else write_session()
        )
        session_id = derive_session_id(key, first)
        if first != salt:
            try:
                session = await self._read(session_id, deadline)
            except NotFound:
                raise InProgress("the session is still replicating; retry") from None
        return self._to_proto(session_id, session)

    @read_rpc
    async def Get(
        self, request: session_pb2.GetSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        deadline = Deadline(timeout_ms)
        session = await self._read(request.session_id, deadline, request.allow_cached)
        if request.allow_cached and self._find_state(session) == SESSION_STATE_EXPIRED:
            session = await self._read(request.session_id, deadline)  # it may have been touched
        return self._to_proto(request.session_id, session)

    @write_rpc
    async def Touch(
        self, request: session_pb2.TouchSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        now_ms, deadline = self._wall_ms(), Deadline(timeout_ms)
        touch_session(await self._read(request.session_id, deadline), now_ms)
        fingerprint = ["touch", store_key(request.session_id)]
        first_ms = await get_first_call_ms(
            self._keys, request.idempotency_key, fingerprint, now_ms, deadline
        )
        return await self._update(
            request.session_id, lambda session: touch_session(session, first_ms), deadline.left_ms()
        )

    @write_rpc
    async def Revoke(
        self, request: session_pb2.RevokeSessionRequest, timeout_ms: float
    ) -> session_pb2.Session:
        deadline = Deadline(timeout_ms)
        try:
            return await self._update(request.session_id, LoginRecord.revoke, timeout_ms * 0.75)
        except Unavailable as error:
            await self._revoke_on_one_replica(store_key(request.session_id), deadline, error)
            raise Indeterminate("the revocation has not reached a quorum yet") from error

    @write_rpc
    async def RevokeAll(
        self, request: session_pb2.RevokeAllRequest, timeout_ms: float
    ) -> session_pb2.RevokeAllResponse:
        check_id("user_id", request.user_id)
        user_id, now_ms, deadline = request.user_id, self._wall_ms(), Deadline(timeout_ms)

        async def next_generation() -> int:
            return max(await self._generations.read(user_id, deadline.left_ms()) + 1, now_ms)

        if key := request.idempotency_key:
            first = await choose_once(
                self._keys, key, ["revoke all", user_id], next_generation, deadline
            )
            await self._generations.apply_change(
                user_id, lambda generation: max(generation, first), deadline.left_ms()
            )
        else:
            await self._generations.apply_change(
                user_id, lambda generation: max(generation + 1, now_ms), timeout_ms
            )
        return session_pb2.RevokeAllResponse()

    async def _revoke_on_one_replica(
        self, key: bytes, deadline: Deadline, failure: Unavailable
    ) -> None:
        """Repair spreads this write even if the caller never retries. Raises Unavailable."""
        try:
            item = await self._table.get(key, r=1, timeout_ms=deadline.left_ms())
            session = read_session(item.values)
            if not session.revoked:
                value, left_ms = encode_login(session.revoke()), deadline.left_ms()
                await self._table.put(key, value, item.context, w=1, timeout_ms=left_ms)
        except OutcomeUnknown:
            raise
        except Unavailable, NotFound:  # another replica may have the session
            raise failure from None

    async def _read(
        self, session_id: str, deadline: Deadline, allow_cached: bool = False
    ) -> LoginRecord:
        key, left_ms = store_key(session_id), deadline.left_ms()
        reading = self._sessions.read(key, left_ms, allow_cached)
        if not allow_cached and (known := self._sessions.peek(key)):  # its user never changes
            both = await await_both(reading, self._generations.read(known.user_id, left_ms))
            return LoginRecord.apply_generation(*both)
        session = await reading
        generation = await self._generations.read(session.user_id, deadline.left_ms(), allow_cached)
        return session.apply_generation(generation)

    async def _update(
        self, session_id: str, change: Callable[[LoginRecord], LoginRecord], timeout_ms: float
    ) -> session_pb2.Session:
        session = await self._sessions.apply_change(store_key(session_id), change, timeout_ms)
        return self._to_proto(session_id, session)

    def _find_state(self, session: LoginRecord) -> session_pb2.SessionState.ValueType:
        if session.is_active(self._wall_ms()):
            return session_pb2.SESSION_STATE_ACTIVE
        return session_pb2.SESSION_STATE_REVOKED if session.revoked else SESSION_STATE_EXPIRED

    def _to_proto(self, session_id: str, session: LoginRecord) -> session_pb2.Session:
        return session_pb2.Session(
            session_id=session_id,
            user_id=session.user_id,
            state=self._find_state(session),
            created_ms=session.created_ms,
            expires_ms=session.expires_ms,
        )


SERVICE = Service(
    name="session",
    grpc_names=("shop.v1.SessionService",),
    make=SessionService,
    register=session_pb2_grpc.add_SessionServiceServicer_to_server,
    tables=(SESSIONS, GENERATIONS, KEYS),
)
