"""Calls of the session service that are repeated under one idempotency key."""

import asyncio
from typing import Any

import pytest
from shop_store import Fault, MemoryStore, calm

from dynamo_client import DynamoError
from dynamo_protos.shop import session_pb2
from dynamo_protos.shop.session_pb2 import SESSION_STATE_ACTIVE, SESSION_STATE_REVOKED
from dynamo_shop.common.errors import Precluded, Refused, Underway
from dynamo_shop.common.service import Host
from dynamo_shop.session.servicer import SessionService

KEY = "6f1c0b0e-52d7-4c3a-9a41-d07be2a85f13"


class Shop(MemoryStore):
    """Each call meets a process that has just started."""

    async def call(self, method: str, request: Any) -> Any:
        host = Host(None, self, None, lambda: 10**12)  # type: ignore[arg-type]
        return await getattr(SessionService, method).__wrapped__(SessionService(host), request, 1e4)

    async def create(self, **other: Any) -> Any:
        fields = {"user_id": "ann", "idempotency_key": KEY, **other}
        return await self.call("Create", session_pb2.CreateSessionRequest(**fields))

    async def end_all(self, key: str) -> None:
        request = session_pb2.RevokeAllRequest(user_id="ann", idempotency_key=key)
        await self.call("RevokeAll", request)


async def test_one_key_fifty_times_at_once_is_one_session() -> None:
    shop = Shop()
    answers = await asyncio.gather(*(shop.create() for _ in range(50)))
    assert answers == [await shop.create()] * 50


@pytest.mark.parametrize("other", [{"user_id": "bob"}, {"ttl_ms": 5000}])
async def test_the_same_key_with_another_request_is_refused(other: dict[str, Any]) -> None:
    await (shop := Shop()).create()
    with pytest.raises(Precluded) as told:
        await shop.create(**other)
    assert told.value.reason == "IDEMPOTENCY_MISMATCH"


async def test_neither_the_key_nor_the_store_alone_tells_the_id() -> None:
    id = (await (shop := Shop()).create()).session_id
    assert id != (await Shop().create()).session_id
    assert not any(secret in repr(shop.told()) for secret in (id, KEY))


async def test_a_short_key_is_refused_without_a_word_of_it() -> None:
    with pytest.raises(Refused) as told:
        await Shop().create(idempotency_key="login-1")
    assert "login-1" not in str(told.value)


async def test_a_repetition_never_brings_a_revoked_session_back() -> None:
    id = (await (shop := Shop()).create()).session_id
    await shop.call("Revoke", session_pb2.RevokeSessionRequest(session_id=id))
    assert (await shop.create()).state == SESSION_STATE_REVOKED
    shop.table("shop_session").items.clear()  # as replicas that have heard nothing
    with pytest.raises(Underway):
        await shop.create()
    shop.strong("shop_session_key").items.clear()  # the key is forgotten
    assert (await shop.create()).session_id != id


async def test_a_repeated_end_of_all_spares_sessions_opened_since() -> None:
    await (shop := Shop()).end_all(KEY + "-1")
    await shop.create()
    await shop.end_all(KEY + "-1")
    assert (await shop.create()).state == SESSION_STATE_ACTIVE
    await shop.end_all(KEY + "-2")
    assert (await shop.create()).state == SESSION_STATE_REVOKED


@pytest.mark.parametrize("fault", Fault)
@pytest.mark.parametrize("where", ["shop_session", "shop_session_key"])
async def test_a_repetition_finishes_what_failed_half_way(where: str, fault: Fault) -> None:
    async def disturb(table: str, writes: bool) -> Fault | None:
        return fault if writes and table == where else None

    shop = Shop(disturb)
    with pytest.raises(DynamoError):
        await shop.create()
    shop.disturb = calm
    session = await shop.create()
    assert (session.state, session) == (SESSION_STATE_ACTIVE, await shop.create())
