"""Read a strong item's expiry or time of writing from its replicas (design/records.md#expiry)."""

import asyncio
from contextlib import suppress

from dynamo.errors import Code, DynamoError, Failure, Unavailable
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    ACCEPTOR_STATE_RESPONSE,
    AcceptorStateResponse,
)
from dynamo.model.keys import partition_of_key
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, NodeId
from dynamo.protocol import V_REGISTER_QUERIES
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import operation_stamp
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.register import EMPTY, decode_register, list_puts
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router, pick_available


async def read_register_expiry(
    router: Router, table: TableConfig, key: ItemKey, version: int, deadline_ms: float
) -> int | None:
    """Return when this version of a strong item expires, or NEVER.

    Return None if it was replaced, or if no quorum of the owners can report it.
    """
    table, partition = router.view.table_by_id(table.id), partition_of_key(key)
    quorum = router.view.rings.quorum(partition, table, table.serving, table.r)
    answers: dict[NodeId, AcceptorStateResponse] = {}

    async def ask(peer: Peer) -> None:
        with suppress(Unavailable):
            if state := await _read_state(router, peer, key, deadline_ms):
                answers[peer.node] = state

    requests = [asyncio.create_task(ask(peer)) for peer in router.owners(partition, table.serving)]
    try:
        for request in asyncio.as_completed(requests):
            await request
            if quorum.is_met(answers):
                newest = max(answers.values(), key=lambda answer: answer.ballot)
                register = decode_register(newest.value or b"")
                is_same = 0 < register.version <= version  # a rewind raises the reported one
                return (register.expires_ms or NEVER) if is_same else None
        return None
    finally:
        for task in requests:
            task.cancel()
        await asyncio.gather(*requests, return_exceptions=True)


async def read_register_stamp(
    router: Router, table: TableConfig, key: ItemKey, version: int, left_ms: float
) -> int | None:
    """Return the stamp of the last put up to this version, or 0 if there is none.

    Return None if the item has a later version. Raises Unavailable.
    """
    owners = [*router.coordinators(table, partition_of_key(key))]
    step_ms = left_ms / (2 * len(owners) or 1)  # silent owners must leave time for the write
    while owners:
        now_ms = router.calls.now_ms()
        peer = pick_available(owners, (), now_ms, to_write=True) or owners[0]
        owners.remove(peer)
        with suppress(DynamoError):
            state = await _read_state(router, peer, key, now_ms + step_ms)
            register = decode_register(state.value or b"") if state else EMPTY
            known = max(register.changes, router.view.rewinds.find_floor(key))
            if known > version:
                return None
            if known == version and register.payload is not None:
                puts = [(made, operation_stamp(id)) for id, made in list_puts(register)]
                return max(puts, default=(0, 0))[1]
    raise build_unread_error()


async def _read_state(
    router: Router, peer: Peer, key: ItemKey, deadline_ms: float
) -> AcceptorStateResponse | None:
    if peer.link is None or peer.link.version < V_REGISTER_QUERIES:
        return None
    calls, body = router.calls, (key, router.view.ring.epoch, tuple(NO_BALLOT))
    kinds = ACCEPTOR_STATE_REQUEST, ACCEPTOR_STATE_RESPONSE
    state: AcceptorStateResponse = await DirectCall(calls, peer, *kinds, deadline_ms, body).fetch()
    return state


def build_unread_error() -> DynamoError:
    reason = "the item's expiry could not be read from its owners; check the links to them"
    return Failure(Code.QUORUM_NOT_REACHED, reason).error()
