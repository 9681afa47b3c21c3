"""Read expiry times from the replicas, for coordinators before protocol 12 (decision 028)."""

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
from dynamo.model.types import ItemKey
from dynamo.protocol import PROTOCOL_10
from dynamo.records.expiry_times import NEVER
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.register import decode_register
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router
from dynamo_client._requests.single import DirectCall


async def read_register_expiry(
    router: Router, table: TableConfig, key: ItemKey, version: int, deadline_ms: float
) -> int | None:
    """Return when this version of a strong item expires, or NEVER.

    Return None if it was replaced, or if no majority of the owners can report it.
    """
    owners, calls = router.owners(partition_of_key(key), table.serving), router.calls
    body = (key, router.view.ring.epoch, tuple(NO_BALLOT))

    async def ask(peer: Peer) -> AcceptorStateResponse | None:
        if peer.link is None or peer.link.version < PROTOCOL_10:
            return None
        kinds = ACCEPTOR_STATE_REQUEST, ACCEPTOR_STATE_RESPONSE
        call = DirectCall(calls, peer, *kinds, deadline_ms, body)
        response = await calls.run(call, calls.now_ms(), ahead=True)
        if isinstance(response, Failure):
            raise response.error()
        state: AcceptorStateResponse = response
        return state

    requests = [asyncio.create_task(ask(peer)) for peer in owners]
    answers: list[AcceptorStateResponse] = []
    try:
        for request in asyncio.as_completed(requests):
            with suppress(Unavailable):
                answers += filter(None, [await request])
            if len(answers) > len(owners) // 2:
                newest = max(answers, key=lambda answer: answer.ballot)
                register = decode_register(newest.value or b"")
                return (register.expires_ms or NEVER) if register.version == version else None
        return None
    finally:
        for task in requests:
            task.cancel()
        await asyncio.gather(*requests, return_exceptions=True)


def build_unread_error() -> DynamoError:
    reason = "the item's expiry could not be read from its owners; check the links to them"
    return Failure(Code.QUORUM_NOT_REACHED, reason).error()
