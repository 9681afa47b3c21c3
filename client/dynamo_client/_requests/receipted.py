"""Send an increment, a pop or an expire to its proposer, and repeat it until it has a verdict."""

import asyncio
from typing import Any, Final

from dynamo.errors import Code, Failure
from dynamo.messages.strong import StrongResponse
from dynamo.operations.backoff import Backoff
from dynamo.operations.retries import MARGIN_MS, keep_open
from dynamo.records.restamping import may_restamp, restamp
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.coordinated import CoordinatedCall
from dynamo_client._requests.handles import ItemLocation
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.put_retries import write_error
from dynamo_client.caching.own_writes import CACHED_SINCE_S, record_write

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
) -> StrongResponse:
    """Return the verdict. `fields` are those between the sort key and the operation id."""
    router = operations.router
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
    request = kind, (table.id, place.key, place.sort_key, *body), place.partition
    while operations.left_ms(deadline_ms) > backoff.pause_ms + MARGIN_MS:
        if failure.code not in _TRANSIENT:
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
