"""Operation ids derived from a caller's idempotency key (design/retries.md#idempotency-keys).

    keyed id = attempt stamp (8 bytes) + increment flag (1) + hash of the key (5) + check (2)
               + marker (4)

Invariant: two ids on one item name the same write if and only if `write_identity` is equal for
both. A key carries no time, so each attempt has the stamp of the node that received it.

The check is a hash of the request. Two requests under one key are therefore two writes: the second
is refused if it meets the first, and applied beside it otherwise.
"""

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from typing import Final

from dynamo.errors import Code, Failure
from dynamo.model.types import OperationId

KEY_IS_USED: Final = Failure(
    Code.INVALID_REQUEST,
    "the idempotency key was used for another request to this item; give each write its own key, "
    "and send the same fields with each attempt",
)

_STAMP_BYTES: Final = 8
_HASH_START: Final = 9
_CHECK_START: Final = 14
_MARKER: Final = b"\xffKEY"
"""Occupies the sequence number. A packed id that reaches this number is still unique."""


def keyed_operation(stamp: int, key: bytes) -> OperationId:
    """Return the id of an attempt, made at `stamp`, of the write named `key`."""
    digest = blake2b(key, digest_size=7).digest()
    return OperationId(stamp.to_bytes(_STAMP_BYTES, "big") + b"\0" + digest + _MARKER)


def bind_request(operation: OperationId, request: bytes) -> OperationId:
    """Return a keyed id whose check identifies the request. An outcome lookup has no request."""
    check = blake2b(request, digest_size=2, salt=extract_key_hash(operation)).digest()
    return OperationId(operation[:_CHECK_START] + check + _MARKER)


def extract_key_hash(operation: bytes) -> bytes:
    """Return the part of a keyed id that all requests under its key share."""
    return operation[_HASH_START:_CHECK_START]


def list_same_key(known: Iterable[OperationId], operation: OperationId) -> list[OperationId]:
    """Return the known ids that have a keyed id's key, beginning with the attempts of its write."""
    key_hash = extract_key_hash(operation)
    found = [each for each in known if each.startswith(key_hash, _HASH_START) and is_keyed(each)]
    return sorted(found, key=lambda each: not is_same_write(each, operation))


def is_same_write(one: bytes, other: bytes) -> bool:
    return write_identity(one) == write_identity(other)


def is_keyed(operation: bytes) -> bool:
    """Return whether the id was derived from an idempotency key."""
    return operation.endswith(_MARKER)


def list_unkeyed(operations: list[OperationId]) -> list[OperationId]:
    """Return the ids that are not keyed, which may be the same list."""
    if _MARKER not in b"".join(operations):  # one search instead of a test for each
        return operations
    return [operation for operation in operations if not is_keyed(operation)]


def flag_increment(operation: OperationId) -> OperationId:
    """Flag a keyed id as a counter increment's, so that merges need not decode its payload."""
    if not is_keyed(operation):
        return operation
    return OperationId(operation[:_STAMP_BYTES] + b"\1" + write_identity(operation))


def is_increment(operation: bytes) -> bool:
    """Return whether `flag_increment` flagged this id."""
    return is_keyed(operation) and operation[_STAMP_BYTES] == 1


def write_identity(operation: bytes) -> bytes:
    """Return the part of an id that all attempts of its write share."""
    return operation[_HASH_START:] if operation.endswith(_MARKER) else operation


def are_distinct_writes(operations: Sequence[OperationId]) -> bool:
    """Return whether no two of these ids name the same write."""
    has_keys = _MARKER in b"".join(operations)  # one search instead of a test for each
    return len(set(map(write_identity, operations) if has_keys else operations)) == len(operations)
