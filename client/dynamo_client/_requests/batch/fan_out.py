"""Batches that are their single operations, side by side under one deadline; those for one node
share its frames. So are strong items, each decided by a round of its own, and reads of documents.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from dynamo.errors import DynamoError, InvalidRequest, ValueTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX, BATCH_ITEMS_MAX

AT_ONCE = 128
"""Items of one batch that are under way. Raising it: faster from afar; lowering it: less is taken
from the client's other calls."""

T = TypeVar("T")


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
