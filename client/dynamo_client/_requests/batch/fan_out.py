"""Run a batch as concurrent single operations."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from dynamo.errors import DynamoError, InvalidRequest, ValueTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX, BATCH_ITEMS_MAX

CONCURRENCY = 128
"""Items of one batch in flight. Raising it helps on slow links; lowering it leaves more capacity
for the client's other calls."""


def check_size(size: int) -> None:
    """Raise ValueTooLarge if a batch's values exceed the byte limit."""
    if size > BATCH_BYTES_MAX:
        raise ValueTooLarge(f"the batch has {size} bytes, at most {BATCH_BYTES_MAX}; split it")


def check_count(items: int) -> None:
    """Raise InvalidRequest if a batch exceeds the item limit."""
    if items > BATCH_ITEMS_MAX:
        raise InvalidRequest(f"the batch has {items} items, at most {BATCH_ITEMS_MAX}; split it")


async def gather_results[T](
    operations: Sequence[Callable[[], Awaitable[T]]], concurrency: int = CONCURRENCY
) -> list[T | DynamoError]:
    """Return each operation's result or error. Raises InvalidRequest if there are too many."""
    check_count(len(operations))
    slots = asyncio.Semaphore(concurrency)

    async def run_one(operation: Callable[[], Awaitable[T]]) -> T | DynamoError:
        async with slots:
            try:
                return await operation()
            except DynamoError as error:
                return error

    return await asyncio.gather(*map(run_one, operations))
