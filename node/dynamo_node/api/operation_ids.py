"""Operation ids at the API server: generated, packed by the caller, or derived from a key."""

from collections.abc import Callable
from typing import NamedTuple

from dynamo.errors import Code, DynamoError, InvalidRequest, KeyTooLarge
from dynamo.model.hlc import HybridClock, stamp_ms
from dynamo.model.types import OperationId, TableId
from dynamo.records.idempotency import is_keyed, keyed_operation
from dynamo.records.operation_token import decode_operation, encode_operation
from dynamo.records.record import operation_id, operation_stamp
from dynamo.records.restamping import may_restamp, restamp
from dynamo_node.api.errors import RequestFailed, to_failure

IDEMPOTENCY_KEY_BYTES_MAX = 1024
"""Failures echo the key in gRPC trailers, which clients limit to 8 KiB."""

_MALFORMED = (Code.KEY_TOO_LARGE, Code.INVALID_QUORUM, Code.INVALID_CONTEXT)
"""Every node rejects every attempt of such a request."""


class WriteId(NamedTuple):
    """A write's id as the caller sees it (`text`) and as it is stored (`operation`)."""

    text: str
    operation: OperationId
    is_repeatable: bool
    """The caller chose the id, so another attempt may have succeeded at another node."""
    has_key: bool = False
    """The text is an idempotency key, not a packed id."""

    def restamp_after(self, error: DynamoError) -> WriteId | None:
        """Return the id with the stamp that `error` asks for, or None if no retry is safe."""
        failure = to_failure(error)
        is_derived = is_keyed(self.operation)
        if not may_restamp(failure, is_keyed=is_derived, is_repeatable=self.is_repeatable):
            return None
        operation = restamp(self.operation, failure.required_stamp)
        if operation == self.operation:
            return None
        if is_derived:
            return self._replace(operation=operation)
        token = decode_operation(self.text)._replace(operation=operation)
        return self._replace(text=encode_operation(*token), operation=operation)

    def wrap_error(self, error: DynamoError) -> RequestFailed:
        """Return this attempt's error as the error of the whole write."""
        failure = to_failure(error)
        if self.is_repeatable and failure.code not in _MALFORMED:
            failure = failure._replace(unknown=True)
        return RequestFailed(failure, self.text)


class OperationIds:
    """Issues the operation ids of one API server."""

    def __init__(self, session: int, skew_ms_max: int, wall_ms: Callable[[], int]) -> None:
        self._session = session
        self.wall_ms = wall_ms
        """Returns the cluster time."""
        self._skew_ms_max = skew_ms_max
        self._clock = HybridClock(skew_ms_max)
        self._sequence = 0

    def generate(self) -> OperationId:
        """Return a new, globally unique id."""
        self._sequence = (self._sequence + 1) & 0xFFFFFFFF
        return operation_id(self._clock.next(self.wall_ms()), self._session, self._sequence)

    def observe(self, stamp: int) -> None:
        """Keep later ids above a timestamp that the node has returned."""
        self._clock.observe(stamp, self.wall_ms())

    def observe_all(self, stamps: list[int]) -> None:
        """Keep later ids above the timestamps of a batch."""
        self._clock.observe_all(stamps, self.wall_ms())

    def is_future(self, stamp: int) -> bool:
        """Return whether a timestamp is further ahead than clock skew explains."""
        return stamp_ms(stamp) > self.wall_ms() + self._skew_ms_max

    def identify(self, text: str, item: tuple[TableId, bytes, bytes]) -> WriteId:
        """Return the id for a request's `operation_id` field. Raises InvalidRequest."""
        if not text:
            operation = self.generate()
            return WriteId(encode_operation(*item, operation), operation, is_repeatable=False)
        try:
            token = decode_operation(text)
        except KeyTooLarge:
            raise
        except InvalidRequest:
            return WriteId(text, self._derive(text.encode()), is_repeatable=True, has_key=True)
        if (token.table, token.key, token.sort_key) != item:
            raise InvalidRequest("operation_id was packed for another item; use a new id")
        return WriteId(text, token.operation, is_repeatable=True)

    def identify_keyed(self, text: str, item: tuple[TableId, bytes, bytes]) -> WriteId:
        """Like `identify`, for a delete whose context the node reads anew in each attempt.

        Only a keyed id makes the coordinator ask the other owners for an earlier attempt. With
        another id, a coordinator that missed that attempt would delete the values written since.
        """
        if not text:
            operation = self._derive(self.generate())
            return WriteId(encode_operation(*item, operation), operation, is_repeatable=False)
        write_id = self.identify(text, item)
        if not is_keyed(write_id.operation):
            raise InvalidRequest(
                "a delete with this packed operation_id needs a context; "
                "pass one from a Get, or use an idempotency key such as a UUID"
            )
        return write_id

    def _derive(self, key: bytes) -> OperationId:
        if len(key) > IDEMPOTENCY_KEY_BYTES_MAX:
            raise InvalidRequest(
                f"operation_id has {len(key)} bytes; use at most {IDEMPOTENCY_KEY_BYTES_MAX}"
            )
        return keyed_operation(operation_stamp(self.generate()), key)
