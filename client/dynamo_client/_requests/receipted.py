"""Send an increment, a pop or an expire to its proposer, and repeat it until it has a verdict."""

import asyncio
from typing import Any, Final

from dynamo.errors import Code, Failure
from dynamo.messages.strong import STRONG_PUT, StrongResponse
from dynamo.operations.backoff import Backoff
from dynamo.operations.retries import MARGIN_MS, keep_open
from dynamo.records.restamping import may_restamp, restamp
from dynamo.strong.register import NEVER, Verdict
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.coordinated import GATES, CoordinatedCall
from dynamo_client._requests.handles import ItemLocation
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.put_retries import write_error
from dynamo_client.caching.own_writes import CACHED_SINCE_S, record_write

UPGRADE_CHECK_MS: Final = 5000.0
"""How long a client sends no such request after a node's refusal. Raising it uses a finalized
upgrade later; lowering it wastes more requests until then."""
RESOLVE_PAUSES_MS: Final = 20.0, 200.0
"""Bounds of the backoff between the rounds of a request whose outcome is unknown."""

_TRANSIENT: Final = (
    Code.QUORUM_NOT_REACHED,
    Code.DEADLINE_EXCEEDED,
    Code.WRONG_RING,
    Code.NOT_SERVING,
)


async def send_receipted(
    operations: Operations,
    place: ItemLocation,
    kind: int,
    fields: tuple[object, ...],
    deadline_ms: float,
) -> StrongResponse | None:
    """Return the verdict; None if the nodes are too old for `kind`, and nothing has changed.

    `fields` are those between the sort key and the operation id.
    """
    router, (protocol, too_old) = operations.router, GATES[kind]
    if (until_ms := router.inactive_until_ms.get(protocol)) and router.calls.now_ms() < until_ms:
        return None
    for peer in router.owners(place.partition, place.table.serving):
        if peer.link is not None and peer.link.version < protocol:
            return None
    operations.reject_if_overloaded(deadline_ms)
    item = place.table.id, place.key, place.sort_key
    if not router.slots.enter(item):
        await router.slots.wait(item, deadline_ms)
    try:
        operation = router.slots.take(operations.new_operation(0))
        while True:
            body = (*fields, operation)
            response = await operations.call_coordinator(
                kind, place, body, deadline_ms, is_write=True
            )
            if type(response) is Failure and response.unknown:
                response = await _resolve(operations, place, kind, body, response, deadline_ms)
            if type(response) is StrongResponse:
                router.slots.release(operation)
                return response
            if response.reason is too_old.reason and not response.unknown:
                router.inactive_until_ms[protocol] = router.calls.now_ms() + UPGRADE_CHECK_MS
                return None
            if not may_restamp(response):
                raise write_error(response, place, operation)
            fresh = restamp(operations.new_operation(0), response.required_stamp)
            operation = router.slots.take(fresh)
    finally:
        router.slots.leave(item)
        if CACHED_SINCE_S:
            record_write(place.table.name, place.key, place.sort_key)


async def _resolve(
    operations: Operations,
    place: ItemLocation,
    kind: int,
    body: tuple[Any, ...],
    failure: Failure,
    deadline_ms: float,
) -> StrongResponse | Failure:
    """Use the remaining time to get a verdict: unlike a put, the caller cannot repeat the call."""
    router, table, backoff = operations.router, place.table, Backoff(*RESOLVE_PAUSES_MS)
    operation, too_old = body[-1], GATES[kind].refusal
    request = kind, (table.id, place.key, place.sort_key, *body), place.partition
    while operations.left_ms(deadline_ms) > backoff.pause_ms + MARGIN_MS:
        if failure.reason is too_old.reason:  # an earlier attempt's node may have been new enough
            fence = NEVER, None, operation, True, 0
            found = await operations.call_coordinator(STRONG_PUT, place, fence, deadline_ms)
            if type(found) is StrongResponse and found.verdict == Verdict.CONFLICT:
                return too_old
        elif failure.code not in _TRANSIENT:
            break
        if router.calls.failure is not None:  # the client was closed
            break
        await asyncio.sleep(backoff.draw_s(JITTER))
        call = CoordinatedCall(
            router, *request, table, deadline_ms, table.w, is_write=True, is_open=True
        )
        response = await router.calls.run(call, router.calls.now_ms(), ahead=True)
        if type(response) is StrongResponse:
            return response
        failure = keep_open(response, True)
    return failure
