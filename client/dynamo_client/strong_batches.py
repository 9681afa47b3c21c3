"""Many strong items at once. Each is decided by a round of its own, so a batch is its single
operations, side by side under one deadline; those for one node share its frames."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, TypeVar

from dynamo.errors import DynamoError, InvalidRequest, ValueTooLarge
from dynamo.messages_batches import BATCH_BYTES_MAX, BATCH_ITEMS_MAX

AT_ONCE = 128
"""Items of one batch that are under way. Raising it: faster from afar; lowering it: less is taken
from the client's other calls."""

T = TypeVar("T")


class StrongWrite(NamedTuple):
    """One put of a batch; the fields are those of `StrongTable.put`."""

    key: Any
    value: Any
    if_version: int | None = None
    """0: only if there is no value."""
    sort_key: Any = b""
    ttl: Any = None


def write_of(given: object) -> StrongWrite:
    """Of a tuple like it. Raises InvalidRequest."""
    if not isinstance(given, tuple) or not 2 <= len(given) <= 5:
        raise InvalidRequest("a write of a batch is (key, value[, if_version[, sort key[, ttl]]])")
    return StrongWrite(*given)


def check_size(size: int) -> None:
    """Raise ValueTooLarge if a batch cannot hold so many bytes of values."""
    if size > BATCH_BYTES_MAX:
        raise ValueTooLarge(f"the values have {size} bytes, a batch at most {BATCH_BYTES_MAX}")


async def fates(operations: Sequence[Callable[[], Awaitable[T]]]) -> list[T | DynamoError]:
    """What each returns or raises. Raises InvalidRequest for too many, and begins none then."""
    if len(operations) > BATCH_ITEMS_MAX:
        raise InvalidRequest(f"the batch has {len(operations)} items, at most {BATCH_ITEMS_MAX}")
    turns = asyncio.Semaphore(AT_ONCE)

    async def fate(operation: Callable[[], Awaitable[T]]) -> T | DynamoError:
        async with turns:
            try:
                return await operation()
            except DynamoError as error:
                return error

    return await asyncio.gather(*map(fate, operations))
