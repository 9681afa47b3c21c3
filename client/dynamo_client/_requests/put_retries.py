"""Decides whether a put is made again after `CoordinatedCall` has ended.

That call has already tried the other owners with the same operation id. The cases here are rarer,
and need a different request: a later timestamp, a higher sibling limit, or a new id.

Invariant: a put gets a new operation id only if the previous one certainly had no effect, or if it
was acknowledged but lost to a value with a future timestamp.
"""

from typing import Any, Final, NamedTuple

from dynamo.errors import Code, DynamoError, Failure, Unavailable
from dynamo.messages.kv import MERGEABLE_PUT, PUT
from dynamo.model.keys import item_key
from dynamo.model.types import OperationId
from dynamo.operations.refusals import is_transient_overload
from dynamo.operations.retries import keep_open
from dynamo.records.operation_token import encode_operation
from dynamo.records.restamping import compute_value_stamp, may_restamp, raise_stamp, restamp
from dynamo_client._cluster.router import Router
from dynamo_client._requests.base import Requests
from dynamo_client._requests.handles import ItemLocation, TableHandle
from dynamo_client.errors import OutcomeUnknown

AHEAD_MS_MAX: Final = 128
"""How far a write's timestamp is advanced, doubling from 1 ms, after WRITE_TOO_OLD."""

PAUSE_MS: Final = 20.0
"""The pause between polls for a write's outcome."""
_MERGE_REMEDY: Final = "store their merge with `update(key, lambda value: value)`, and put again"


class PutAttempt(NamedTuple):
    """A validated put, as it is sent next."""

    payload: bytes | None
    context: bytes | None
    w: int
    """0 selects the table's."""
    ttl_ms: int
    deadline_ms: float
    operation: OperationId | None = None
    """None asks for a new id."""
    is_open: bool = False
    """Whether an earlier attempt with this id may have been applied."""
    ahead_ms: int = 0
    """How far the timestamp of a new id is advanced."""
    is_rewrite: bool = False
    """Whether it repeats an acknowledged write that lost to a future timestamp."""
    kind: int = PUT


async def plan_retry(
    requests: Requests,
    place: ItemLocation,
    put: PutAttempt,
    operation: OperationId,
    response: Any,
    handle: TableHandle,
) -> PutAttempt | None:
    """Return the next attempt, or None if the put has taken effect. Raises the put's error."""
    router, calls, clock = requests.router, requests.router.calls, requests.router.clock
    anew = put._replace(operation=None, is_open=False)
    if type(response) is not Failure:
        is_lost = not put.is_rewrite and has_lost_to_future(router, place, operation, put.context)
        return anew._replace(is_rewrite=True) if is_lost else None
    if response.code == Code.TOO_MANY_SIBLINGS and handle.has_merge:
        if put.kind == PUT:
            return put._replace(kind=MERGEABLE_PUT, operation=operation, is_open=response.unknown)
        problem = response.message.partition(";")[0]
        response = response._replace(message=f"{problem}; {_MERGE_REMEDY}")
    if handle.once and response.unknown:
        is_applied = await _poll_outcome(requests, place, operation, response, put.deadline_ms)
        return None if is_applied else anew
    if handle.once and (is_transient_overload(response) or response.code == Code.DEADLINE_EXCEEDED):
        # Nothing was applied, so the time reserved for learning the outcome is free.
        pause_ms = max(float(response.retry_after_ms), PAUSE_MS)
        if requests.left_ms(put.deadline_ms) > 2 * pause_ms:
            await calls.sleep(pause_ms)
            return put
    if may_restamp(response) and put.ahead_ms <= AHEAD_MS_MAX:
        # A hot record keeps only recent operation ids, and ours is below its low watermark.
        # Nothing was applied, so retry with a later timestamp.
        ahead_ms, item = 2 * put.ahead_ms or 1, (place.table.id, place.key, place.sort_key)
        later = restamp(clock.operation(calls.now_ms(), ahead_ms, item), response.required_stamp)
        return anew._replace(operation=later, ahead_ms=ahead_ms)
    # Readers may have seen the acknowledged write that a rewrite repeats.
    raise write_error(keep_open(response, put.is_rewrite), place, operation)


def order_after_future(router: Router, place: ItemLocation, put: PutAttempt) -> PutAttempt:
    """Change a put's context so that it follows the item's future stamp, if it has one."""
    stamp = _find_future_stamp(router, place)
    if not stamp:
        return put
    key = item_key(place.partition, place.table.id, place.key, place.sort_key)
    return put._replace(context=raise_stamp(key, put.context, stamp))


def has_lost_to_future(
    router: Router, place: ItemLocation, operation: OperationId, context: bytes | None
) -> bool:
    """Return whether an acknowledged `lww` write lost to a value with a future stamp."""
    if place.table.conflict_rule != "lww":
        return False
    stamp = _find_future_stamp(router, place)
    return stamp > 0 and stamp > compute_value_stamp(operation, context)


def write_error(failure: Failure, place: ItemLocation, operation: OperationId) -> DynamoError:
    """Return a failed write's error: OutcomeUnknown if it may have been applied."""
    if not failure.unknown:
        return failure.error()
    token = encode_operation(place.table.id, place.key, place.sort_key, operation)
    return OutcomeUnknown(failure, token)


def _find_future_stamp(router: Router, place: ItemLocation) -> int:
    item = place.table.id, place.key, place.sort_key
    return router.clock.future_stamp(item, router.calls.now_ms())


async def _poll_outcome(
    requests: Requests,
    place: ItemLocation,
    operation: OperationId,
    failure: Failure,
    deadline_ms: float,
) -> bool:
    """Return whether a write was applied, once that is final. Raises OutcomeUnknown."""
    deadline_ms = requests.extend_deadline(deadline_ms)
    while requests.left_ms(deadline_ms) > PAUSE_MS:
        try:
            state = await requests.outcome(place, operation, deadline_ms)
        except Unavailable:
            state = "unknown"
        except DynamoError:  # a refused lookup says nothing about the write
            raise write_error(failure, place, operation) from None
        if state != "unknown":
            return state == "applied"
        await requests.router.calls.sleep(PAUSE_MS)
    raise write_error(failure, place, operation)
