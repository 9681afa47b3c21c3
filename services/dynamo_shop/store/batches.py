"""Read and write many items of a table.

The items of a batch have different owners, so each can fail alone. A caller that shows or uses them
separately takes a result for each. One that adds them up or writes after reading needs them all.
"""

from collections.abc import Mapping, Sequence
from typing import Any, cast

from dynamo_client import DynamoError, Item, StrongItem, StrongTable, Table, Write
from dynamo_shop.util.concurrency import split_batches
from dynamo_shop.util.deadline import Deadline

BATCH_ITEMS, TIMEOUT_MS = 500, 5_000


class ItemBatch:
    """LWW items with one sort key and one writer. A write supersedes the version that was read."""

    def __init__(self, table: Table, sort_key: str) -> None:
        self._table, self._sort_key = table, sort_key
        self._contexts: dict[str, bytes] = {}

    async def read(self, keys: Sequence[str]) -> dict[str, Any]:
        """Return the values of the items that exist. Raises DynamoError."""
        values = {}
        for part in split_batches(keys, BATCH_ITEMS):
            pairs = [(key, self._sort_key) for key in part]
            items = await self._table.batch_get(pairs, timeout_ms=TIMEOUT_MS)
            for key, item in zip(part, items, strict=True):
                if isinstance(item, DynamoError):
                    raise item
                self._contexts[key] = item.context
                if item.values:
                    values[key] = item.values[0]
        return values

    async def write(self, values: Mapping[str, Any]) -> None:
        """Raises DynamoError, after which any of the items may have been written."""
        writes = [Write(key, values[key], self._contexts[key], self._sort_key) for key in values]
        for part in split_batches(writes, BATCH_ITEMS):
            await write_batch(self._table, part, Deadline(TIMEOUT_MS))


async def read_each(
    table: Table, ids: Sequence[str], r: int | None, deadline: Deadline
) -> dict[str, Item | DynamoError]:
    """Return each item, or the error of reading it, by id."""
    results = await table.batch_get(ids, r=r, timeout_ms=deadline.left_ms())
    return dict(zip(ids, results, strict=True))


async def read_each_strong(
    table: StrongTable, ids: Sequence[str], deadline: Deadline
) -> dict[str, StrongItem | DynamoError]:
    """Like `read_each`, for any number of strong items."""
    items: dict[str, StrongItem | DynamoError] = {}
    for part in split_batches(ids, BATCH_ITEMS):
        results = await table.batch_get(part, timeout_ms=deadline.left_ms())
        items.update(zip(part, results, strict=True))
    return items


async def read_batch(
    table: Table, ids: Sequence[str], r: int | None, deadline: Deadline
) -> dict[str, Item]:
    """Like `read_each`, for a caller that needs every item. Raises the first DynamoError."""
    return require_all(await read_each(table, ids, r, deadline))


async def read_strong_batch(
    table: StrongTable, ids: Sequence[str], deadline: Deadline
) -> dict[str, StrongItem]:
    """Like `read_batch`, for any number of strong items."""
    return require_all(await read_each_strong(table, ids, deadline))


async def write_batch(table: Table, writes: Sequence[Write], deadline: Deadline) -> None:
    """Raises DynamoError, after which any of the items may have been written."""
    for part in split_batches(writes, BATCH_ITEMS):
        require_success(await table.batch_put(part, timeout_ms=deadline.left_ms()))


def require_success[T](results: Sequence[T | DynamoError]) -> Sequence[T]:
    """Return a batch's results, or raise the first error among them."""
    for result in results:
        if isinstance(result, DynamoError):
            raise result
    return cast("Sequence[T]", results)


def require_all[T](results: Mapping[str, T | DynamoError]) -> dict[str, T]:
    """Like `require_success`, for results by id."""
    return dict(zip(results, require_success(list(results.values())), strict=True))


def drop_errors[T](results: Mapping[str, T | DynamoError]) -> dict[str, T]:
    """Return the results of the items that could be read."""
    return {id: each for id, each in results.items() if not isinstance(each, DynamoError)}
