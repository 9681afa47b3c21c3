"""Send an increment to its item's proposer, and repeat it until its outcome is known."""

import asyncio
from typing import Any, Final

from dynamo.codecs.values import CODECS, Codec
from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.messages.strong import (
    AS_MSGPACK,
    INTEGER_LIMIT,
    STRONG_INCREMENT,
    STRONG_PUT,
    Increment,
    StrongResponse,
)
from dynamo.model.types import OperationId
from dynamo.operations.backoff import Backoff
from dynamo.operations.retries import MARGIN_MS, keep_open
from dynamo.protocol import PROTOCOL_14
from dynamo.reasons import Reason
from dynamo.records.restamping import may_restamp, restamp
from dynamo.strong.increments import ID_IS_SPENT, NEEDS_UPGRADE, validate_increment
from dynamo.strong.integers import ENCODINGS, describe_non_integer, is_int64
from dynamo.strong.register import NEVER, Verdict
from dynamo.util.tuples import new_tuple
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.codec_checks import find_converter
from dynamo_client._requests.coordinated import CoordinatedCall
from dynamo_client._requests.operations import ItemLocation, Operations, write_error
from dynamo_client.caching.own_writes import CACHED_SINCE_S, record_write
from dynamo_client.errors import NotAnInteger, NotFound, OutOfBounds

BY_CODEC: Final = -1
"""In place of an encoding: only the client's codec can read or validate the value."""
UPGRADE_CHECK_MS: Final = 5000.0
"""How long a client sends no increments after a node's refusal. Raising it uses a finalized upgrade
later; lowering it wastes more requests until then."""
RESOLVE_PAUSES_MS: Final = 20.0, 200.0
"""Bounds of the backoff between the rounds of an increment whose outcome is unknown."""

_TRANSIENT: Final = (
    Code.QUORUM_NOT_REACHED,
    Code.DEADLINE_EXCEEDED,
    Code.WRONG_RING,
    Code.NOT_SERVING,
)


def choose_encoding(codec: Codec) -> int:
    """Return how a codec writes integers, or BY_CODEC."""
    if CODECS.get(codec.name) == codec:
        return ENCODINGS[codec.name]
    converter = find_converter(codec)
    return AS_MSGPACK if converter is not None and converter.value_type is int else BY_CODEC


def parse_increment(
    amount: object, minimum: object, maximum: object, create: object, encoding: int
) -> Increment:
    """Check the arguments of an increment. Raises InvalidRequest."""
    if type(create) is not bool:
        raise InvalidRequest(f"create must be True or False, not {create!r}")
    lowest = -INTEGER_LIMIT if minimum is None else _as_int64("minimum", minimum)
    highest = INTEGER_LIMIT - 1 if maximum is None else _as_int64("maximum", maximum)
    fields = _as_int64("amount", amount), lowest, highest, create, encoding, 0, b""
    increment = new_tuple(Increment, fields)
    if (failure := validate_increment(increment)) is not None:
        raise failure.error()
    return increment


def build_refusal(verdict: int, number: int, increment: Increment, codec: Codec) -> DynamoError:
    """Return the error for any verdict but APPLIED."""
    if verdict == Verdict.OUT_OF_BOUNDS:
        return OutOfBounds(number, increment.amount, increment.minimum, increment.maximum)
    if verdict == Verdict.MISSING:
        return NotFound("the item has no value to increment; put one first, or let it be created")
    if verdict == Verdict.NOT_AN_INTEGER:
        return NotAnInteger(describe_non_integer(codec.name))
    return ID_IS_SPENT.error()


async def send_increment(
    operations: Operations,
    place: ItemLocation,
    increment: Increment,
    ttl_ms: int,
    deadline_ms: float,
) -> StrongResponse | None:
    """Return the verdict; None if the nodes are too old for increments, and nothing has changed."""
    router = operations.router
    if router.increments_resume_ms and router.calls.now_ms() < router.increments_resume_ms:
        return None
    for peer in router.owners(place.partition, place.table.serving):
        if peer.link is not None and peer.link.version < PROTOCOL_14:
            return None
    operations.reject_if_overloaded(deadline_ms)
    operation = router.slots.take(operations.new_operation(0))
    try:
        while True:
            body = (*increment, ttl_ms, operation)
            response = await operations.call_coordinator(
                STRONG_INCREMENT, place, body, deadline_ms, is_write=True
            )
            if type(response) is Failure and response.unknown:
                response = await _resolve(operations, place, body, operation, response, deadline_ms)
            if type(response) is StrongResponse:
                router.slots.release(operation)
                return response
            if response.reason is Reason.NO_INCREMENTS and not response.unknown:
                router.increments_resume_ms = router.calls.now_ms() + UPGRADE_CHECK_MS
                return None
            if not may_restamp(response):
                raise write_error(response, place, operation)
            operation = restamp(operations.new_operation(0), response.required_stamp)
    finally:
        if CACHED_SINCE_S:
            record_write(place.table.name, place.key, place.sort_key)


async def _resolve(
    operations: Operations,
    place: ItemLocation,
    body: tuple[Any, ...],
    operation: OperationId,
    failure: Failure,
    deadline_ms: float,
) -> StrongResponse | Failure:
    """Use the remaining time to get a verdict: unlike a put, the caller cannot repeat the call."""
    router, table, backoff = operations.router, place.table, Backoff(*RESOLVE_PAUSES_MS)
    request = STRONG_INCREMENT, (table.id, place.key, place.sort_key, *body), place.partition
    while operations.left_ms(deadline_ms) > backoff.pause_ms + MARGIN_MS:
        if failure.reason is Reason.NO_INCREMENTS:  # an earlier attempt's node may have had them
            fence = NEVER, None, operation, True, 0
            found = await operations.call_coordinator(STRONG_PUT, place, fence, deadline_ms)
            if type(found) is StrongResponse and found.verdict == Verdict.CONFLICT:
                return NEEDS_UPGRADE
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


def _as_int64(name: str, value: object) -> int:
    if isinstance(value, int) and type(value) is not bool and is_int64(number := int(value)):
        return number
    is_long = isinstance(value, int) and value.bit_length() > 128
    shown = "a longer one" if is_long else repr(value)
    raise InvalidRequest(f"{name} must be an int from -2**63 to 2**63 - 1, not {shown}")
