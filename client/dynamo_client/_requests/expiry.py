"""Read a strong item's time of writing from its replicas (design/records.md#expiry)."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

from dynamo.errors import Code, DynamoError, Failure, Unavailable
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    ACCEPTOR_STATE_RESPONSE,
    AcceptorStateResponse,
)
from dynamo.model.keys import partition_of_key
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, NodeId
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.register import Register, decode_register
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router


async def read_register(
    router: Router,
    table: TableConfig,
    key: ItemKey,
    version: int,
    expiry_ms: int,
    deadline_ms: float,
) -> Register | None:
    """Return the register from the first owner that has the write of this version and expiry.

    Return None if the item has a later version. Raises Unavailable.
    """
    async with aclosing(_read_states(router, table, key, deadline_ms)) as states:
        async for _, state in states:
            register = decode_register(state.value or b"")
            if register.changes > version:
                return None
            # After a rewind, the stored version is below the reported one until the next write.
            if register.version == version or register.expires_ms == expiry_ms:
                return register
    raise build_unread_error()


async def _read_states(
    router: Router, table: TableConfig, key: ItemKey, deadline_ms: float
) -> AsyncGenerator[tuple[NodeId, AcceptorStateResponse]]:
    """Ask all owners at once, so that a silent one delays nothing, and yield their answers."""

    async def ask(peer: Peer) -> tuple[NodeId, AcceptorStateResponse | None]:
        with suppress(Unavailable):
            return peer.node, await _read_state(router, peer, key, deadline_ms)
        return peer.node, None

    owners = router.owners(partition_of_key(key), table.serving)
    requests = [asyncio.create_task(ask(peer)) for peer in owners]
    try:
        for request in asyncio.as_completed(requests):
            node, state = await request
            if state is not None:
                yield node, state
    finally:
        for task in requests:
            task.cancel()
        await asyncio.gather(*requests, return_exceptions=True)


async def _read_state(
    router: Router, peer: Peer, key: ItemKey, deadline_ms: float
) -> AcceptorStateResponse | None:
    if peer.link is None:
        return None
    calls, body = router.calls, (key, router.view.ring.epoch, tuple(NO_BALLOT))
    kinds = ACCEPTOR_STATE_REQUEST, ACCEPTOR_STATE_RESPONSE
    state: AcceptorStateResponse = await DirectCall(calls, peer, *kinds, deadline_ms, body).fetch()
    return state


def build_unread_error() -> DynamoError:
    reason = "the item's expiry could not be read from its owners; check the links to them"
    return Failure(Code.QUORUM_NOT_REACHED, reason).error()
