"""Read-your-writes and monotonic reads at any R: session state, tokens and rereads."""

import asyncio
import time
from typing import Any
from zlib import crc32

import msgpack
import pytest

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure, InvalidRequest, QuorumNotReached
from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.types import Actor, ItemKey, PartitionId, TableId
from dynamo.records.codec import encode_context
from dynamo.records.record import CausalContext
from dynamo.records.sessions import (
    NEVER,
    SESSION_AGE_S,
    SESSION_ITEMS_MAX,
    TOKEN_BYTES_MAX,
    TOKEN_ITEMS_MAX,
    SessionState,
)
from dynamo_client._requests.handles import REMOVED, ItemLocation, TableHandle, TimeLimit
from dynamo_client.codecs import RAW
from dynamo_client.item import Item
from dynamo_client.session import SessionOperations

TABLE = TableConfig("cart", TableId(1), 3, 1, 2, "siblings")
HANDLE = TableHandle(TABLE.id, RAW)
TIMEOUT = TimeLimit(1000.0)
KEY = (1, b"alice", b"")
GONE = b"gone"
"""Prefix for a scripted context whose read finds no value."""


def context(counter: int, actor: str = "x") -> bytes:
    """Return a context that covers the actor's dots up to `counter`."""
    history = History({Actor(actor): counter} if counter else {}, NO_GAPS)
    return encode_context(ItemKey(b"alice"), CausalContext(history, 0, ()))


def item(key: int) -> tuple[int, bytes, bytes]:
    return (1, b"%d" % key, b"")


def build_token(*fields: Any) -> bytes:
    """Return a token with a valid checksum and arbitrary fields."""
    body: bytes = msgpack.packb(fields)
    return body + crc32(body).to_bytes(4, "big")


class Replicas:
    """Client operations that return scripted contexts or errors in order."""

    check = check_w = check_keys = is_impossible_key = None
    build_scan = is_wide = poll_changes = current = None

    def __init__(self, *script: Any) -> None:
        self.script = list(script)
        self.quorums: list[Any] = []
        self.left = 1000.0

    def place(self, id: TableId, key: Any, sort_key: Any, *, strict: bool = False) -> ItemLocation:
        return ItemLocation(TABLE, key, sort_key, PartitionId(0), strict)

    def deadline_ms(self, timeout_ms: object) -> float:
        return 1000.0

    def left_ms(self, deadline_ms: float) -> float:
        return self.left

    async def get(
        self, handle: TableHandle, key: Any, sort_key: Any, r: Any, within: TimeLimit
    ) -> Item:
        self.quorums.append(r)
        if len(self.script) == 1:
            self.left = 0.0
        script = self.script.pop(0)
        if isinstance(script, Exception):
            raise script
        return Item([] if script.startswith(GONE) else [b"v"], script.removeprefix(GONE))

    async def put(self, *arguments: Any) -> bytes:
        context: bytes = self.script.pop(0)
        return context

    async def get_and_touch(
        self, handle: TableHandle, key: Any, sort_key: Any, r: Any, w: Any, timeout: TimeLimit
    ) -> Item:
        return await self.get(handle, key, sort_key, r, timeout)

    async def touch(self, *arguments: Any) -> bool:
        return True


def open_session(replicas: Replicas, state: SessionState) -> SessionOperations:
    return SessionOperations(replicas, state)  # type: ignore[arg-type]


async def read(operations: SessionOperations, r: Any = None) -> Item:
    return await operations.get(HANDLE, b"alice", b"", r, TIMEOUT)


async def test_fresh_read_is_not_repeated() -> None:
    replicas = Replicas(context(5), context(5))
    session = open_session(replicas, SessionState(time.time))
    await session.put(HANDLE, b"alice", b"", b"v", None, None, TIMEOUT)
    assert (await read(session)).context == context(5)
    assert replicas.quorums == [None], "at the caller's own R"


async def test_stale_read_escalates_r() -> None:
    replicas = Replicas(context(5), context(4), b"", context(6), context(6))
    session = open_session(replicas, SessionState(time.time))
    await session.put(HANDLE, b"alice", b"", b"v", None, None, TIMEOUT)
    assert (await read(session, 1)).context == context(6)
    assert replicas.quorums == [1, 2, 3]


async def test_write_without_a_context_forces_a_quorum_read() -> None:
    """An increment confirmed by an outcome lookup returns no context."""
    replicas = Replicas(b"", context(5))
    session = open_session(replicas, SessionState(time.time))
    await session.put(HANDLE, b"alice", b"", b"v", None, None, TIMEOUT)
    await read(session, 1)
    assert replicas.quorums == [2]


async def test_reads_never_go_backwards() -> None:
    replicas = Replicas(context(7), context(6), context(7), context(7))
    session = open_session(replicas, SessionState(time.time))
    await read(session)
    assert (await read(session)).context == context(7)
    assert replicas.quorums == [None, None, 2]


async def test_contexts_of_two_writers_are_merged() -> None:
    state = SessionState(time.time)
    state.note(KEY, context(3, "x"))
    state.note(KEY, context(4, "y"))
    seen = state.seen(KEY)
    assert seen is not None
    assert seen.history == History({Actor("x"): 3, Actor("y"): 4}, NO_GAPS)


async def test_stale_read_fails_at_the_deadline() -> None:
    replicas = Replicas(context(5), context(4), context(4))
    session = open_session(replicas, SessionState(time.time))
    await session.put(HANDLE, b"alice", b"", b"v", None, None, TIMEOUT)
    with pytest.raises(QuorumNotReached, match="caught up with this session"):
        await asyncio.wait_for(read(session), 5)


def test_corrupt_token_is_rejected() -> None:
    state = SessionState(time.time)
    state.note(KEY, context(5))
    token = state.token()
    for place in range(len(token)):
        with pytest.raises(InvalidRequest):
            SessionState(time.time, token[:place] + bytes([token[place] ^ 1]) + token[place + 1 :])


async def test_token_restores_the_session() -> None:
    state = SessionState(time.time)
    state.note(KEY, context(5))
    replicas = Replicas(context(4), context(5), context(5))
    session = open_session(replicas, SessionState(time.time, state.token()))
    assert (await read(session)).context == context(5)
    assert replicas.quorums == [None, 2]


@pytest.mark.parametrize(
    "token",
    [
        b"\xc1",
        b"abc",
        b"\x93\x02\xc2\x90",
        b"x" * (TOKEN_BYTES_MAX + 1),
        build_token(2, False, []),
        build_token(1, 0, []),
        build_token(1, False, [((1, 1 << 40, b""), context(1), False, 0.0)]),
        build_token(1, False, [((1, b"a", b""), context(1), False, 0.0)] * 65),
    ],
)
def test_malformed_token_is_rejected(token: bytes) -> None:
    with pytest.raises(InvalidRequest, match="invalid session token"):
        SessionState(time.time, token)


async def test_beyond_the_bound_the_oldest_is_forgotten_and_read_at_a_quorum() -> None:
    state = SessionState(time.time)
    state.note(KEY, context(5))
    for number in range(SESSION_ITEMS_MAX):
        state.note(item(number), context(1))
    assert state.seen(KEY) is None
    assert state.seen(item(0)) is not None
    replicas = Replicas(context(5), context(5))
    await read(open_session(replicas, state))
    assert replicas.quorums == [2]


def test_token_keeps_the_latest_items_and_records_the_eviction() -> None:
    state = SessionState(time.time)
    for number in range(TOKEN_ITEMS_MAX + 1):
        state.note(item(number), context(1))
    restored = SessionState(time.time, state.token())
    assert restored.seen(item(0)) is None
    assert restored.seen(item(TOKEN_ITEMS_MAX)) is not None


def test_a_token_is_bounded_in_bytes_too() -> None:
    state = SessionState(time.time)
    for number in range(TOKEN_ITEMS_MAX):
        state.note((1, b"k" * 1024, b"%d" % number), context(1, "a" * 1000))
    token = state.token()
    assert len(token) <= TOKEN_BYTES_MAX
    assert (
        SessionState(time.time, token).seen((1, b"k" * 1024, b"%d" % (TOKEN_ITEMS_MAX - 1)))
        is not None
    )


def test_old_entries_expire() -> None:
    clock = [0.0]
    state = SessionState(clock=lambda: clock[0])
    state.note(KEY, context(5))
    clock[0] = SESSION_AGE_S / 2
    state.note(item(1), context(1))
    clock[0] = SESSION_AGE_S
    assert state.seen(KEY) is None
    assert state.seen(item(1)) is not None


def test_unseen_item_has_no_requirement() -> None:
    assert SessionState(time.time).seen(KEY) is NEVER


async def test_invalid_quorum_is_passed_on_for_validation() -> None:
    state = SessionState(time.time)
    for number in range(SESSION_ITEMS_MAX + 1):
        state.note(item(number), context(1))
    replicas = Replicas(b"", b"", b"")
    for wrong in ("2", 0, -1):
        await read(open_session(replicas, state), wrong)
    assert replicas.quorums == ["2", 0, -1]


async def test_stale_replica_does_not_undo_a_seen_deletion() -> None:
    replicas = Replicas(context(6), context(5), GONE + context(6), context(6))
    session = open_session(replicas, SessionState(time.time))
    await session.put(HANDLE, b"alice", b"", REMOVED, None, None, TIMEOUT)
    assert not (await read(session)).found
    assert replicas.quorums == [None, 2]


async def test_collected_tombstone_still_counts_as_a_deletion() -> None:
    state = SessionState(time.time)
    state.note(KEY, context(6), gone=True)
    replicas = Replicas(GONE, context(1, "y"), context(1, "y"), context(1, "y"), context(1, "y"))
    session = open_session(replicas, state)
    assert not (await read(session)).found
    assert (await read(session)).found, "a later write is accepted once all owners respond"
    assert replicas.quorums == [None, None, 2, 3]
    seen = state.seen(KEY)
    assert seen is not None
    assert seen.history == History({Actor("y"): 1}, NO_GAPS), "the collected history is dropped"


@pytest.mark.parametrize("was_read", [True, False])
async def test_touched_item_is_found_despite_a_stale_replica(
    was_read: bool,
) -> None:
    replicas = Replicas(context(5), GONE + context(5), context(5), context(5))
    session = open_session(replicas, SessionState(time.time))
    if was_read:
        await read(session)
    else:
        replicas.script.pop(0)
    assert await session.touch(HANDLE, b"alice", b"", None, TIMEOUT)
    assert (await read(session)).found
    assert replicas.quorums[-2:] == [None, 2]


async def test_get_and_touch_is_repeated_until_it_is_fresh() -> None:
    replicas = Replicas(context(5), context(4), context(4), context(5))
    session = open_session(replicas, SessionState(time.time))
    await read(session)
    item = await session.get_and_touch(HANDLE, b"alice", b"", None, None, TIMEOUT)
    assert (item.context, replicas.quorums) == (context(5), [None, None, 2, 3])


async def test_expiry_is_accepted_from_a_quorum() -> None:
    replicas = Replicas(context(5), *[GONE + context(5)] * 4)
    session = open_session(replicas, SessionState(time.time))
    assert (await read(session)).found
    assert not (await read(session)).found
    assert not (await read(session)).found
    assert replicas.quorums == [None, None, 2, None]


async def test_r_falls_back_when_an_owner_is_unreachable() -> None:
    state = SessionState(time.time)
    state.note(KEY, context(6))
    no_quorum = Failure(Code.QUORUM_NOT_REACHED).error()
    replicas = Replicas(context(5), context(5), no_quorum, context(6), context(6))
    assert (await read(open_session(replicas, state))).context == context(6)
    assert replicas.quorums == [None, 2, 3, 2]


def test_token_keeps_entry_ages() -> None:
    state = SessionState(clock=lambda: 1000.0)
    state.note(KEY, context(5), gone=True)
    later = SessionState(token=state.token(), clock=lambda: 1000.0 + SESSION_AGE_S - 1)
    assert later.seen(KEY) == state.seen(KEY)
    assert SessionState(token=later.token(), clock=lambda: 1000.0 + SESSION_AGE_S).seen(KEY) is None


def test_oversized_context_evicts_the_item() -> None:
    state = SessionState(time.time)
    state.note(KEY, b"longer than any" * 10_000)
    assert state.seen(KEY) is None, "read at a quorum"


async def test_value_that_survives_a_stale_delete_is_required() -> None:
    state = SessionState(time.time)
    state.wrote(KEY, context(6))
    state.wrote(KEY, context(5), gone=True)
    assert (await read(open_session(Replicas(GONE, context(6)), state))).found


async def test_write_after_a_collected_tombstone_is_read() -> None:
    state = SessionState(time.time)
    state.note(KEY, context(6), gone=True)
    state.wrote(KEY, context(2, "y"))
    replicas = Replicas(GONE, context(2, "y"), context(1, "y"), *[context(2, "y")] * 3)
    session = open_session(replicas, SessionState(time.time, state.token()))
    assert (await read(session)).context == context(2, "y")
    assert replicas.quorums == [None, 2, 3, 2, 3], "once all owners show it, and nothing older"
