"""Operation ids at the API server: generated, packed by the caller, or derived from a key."""

from collections.abc import Callable

from dynamo.errors import Code, Failure, InvalidRequest, KeyTooLarge
from dynamo.model.types import OperationId, TableId
from dynamo.records.idempotency import keyed_operation
from dynamo.records.operation_token import decode_operation, encode_operation
from dynamo.records.record import operation_stamp

IDEMPOTENCY_KEY_BYTES_MAX = 1024
"""Failures echo the key in gRPC trailers, which clients limit to 8 KiB."""

_MALFORMED = (Code.KEY_TOO_LARGE, Code.INVALID_QUORUM, Code.INVALID_CONTEXT)
"""Every node rejects every attempt of such a request."""


def identify_write(
    given: str, item: tuple[TableId, bytes, bytes], new_id: Callable[[], OperationId]
) -> tuple[str, OperationId] | Failure:
    """Return the id to report and the id to store for a request's `operation_id` field."""
    try:
        if not given:
            operation = new_id()
            return encode_operation(*item, operation), operation
        token = decode_operation(given)
    except KeyTooLarge as error:
        return Failure(Code.KEY_TOO_LARGE, str(error))
    except InvalidRequest:
        key = given.encode()
        if len(key) > IDEMPOTENCY_KEY_BYTES_MAX:
            return Failure(
                Code.INVALID_REQUEST,
                f"operation_id has {len(key)} bytes; use at most {IDEMPOTENCY_KEY_BYTES_MAX}",
            )
        return given, keyed_operation(operation_stamp(new_id()), key)
    if (token.table, token.key, token.sort_key) != item:
        return Failure(Code.INVALID_REQUEST, "the operation id names another item")
    return given, token.operation


def allow_for_repeats(failure: Failure, given: str) -> Failure:
    """Return one attempt's failure as the failure of the whole write.

    If the caller chose the id (`given`), another attempt may have succeeded at another node.
    """
    return failure._replace(unknown=True) if given and failure.code not in _MALFORMED else failure
