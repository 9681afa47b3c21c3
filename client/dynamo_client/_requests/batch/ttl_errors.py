"""Fail only the writes of a batch whose TTL is out of range.

A TTL is often computed from an item's own end, so its range depends on the data and on the moment.
Any other invalid argument is a mistake in the program, and fails the whole call.
"""

from collections.abc import Iterable, Mapping
from datetime import timedelta
from operator import attrgetter
from types import NoneType

from dynamo.errors import DynamoError, InvalidRequest
from dynamo.util.builtin_types import is_number
from dynamo_client._requests.ttl import parse_ttl_ms


def find_ttl_errors(writes: Iterable[object]) -> dict[int, InvalidRequest]:
    """Return the errors by position, in ascending order."""
    ttls = [*map(attrgetter("ttl"), writes)]
    errors: dict[int, InvalidRequest] = {}
    if {*map(type, ttls)} <= {NoneType, str}:  # the usual cases need no loop
        return errors
    for position, ttl in enumerate(ttls):
        if ttl is not None and (isinstance(ttl, timedelta) or is_number(ttl)):
            try:
                parse_ttl_ms(ttl)
            except InvalidRequest as error:
                errors[position] = error
    return errors


def omit_failed[T](writes: list[T], errors: Mapping[int, DynamoError]) -> list[T]:
    """Return the writes that have no error."""
    if not errors:
        return writes
    return [write for position, write in enumerate(writes) if position not in errors]


def insert_errors[T](
    results: list[T | DynamoError], errors: Mapping[int, DynamoError]
) -> list[T | DynamoError]:
    """Put the errors of the omitted writes in their places among the others' results."""
    for position, error in errors.items():
        results.insert(position, error)
    return results
