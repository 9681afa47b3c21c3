"""Read and write many items of a table."""

from collections.abc import Mapping, Sequence
from typing import Any, TypeVar, cast

from dynamo_client import DynamoError, Item, StrongItem, StrongTable, Table, Write
from dynamo_shop.util.concurrency import split_batches
from dynamo_shop.util.deadline import Deadline

T = TypeVar("T")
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


async def read_batch(
    table: Table, ids: Sequence[str], r: int | None, deadline: Deadline
) -> dict[str, Item]:
    """Read items by id. Raises the first item's DynamoError."""
    results = await table.batch_get(ids, r=r, timeout_ms=deadline.left_ms())
    return dict(zip(ids, require_success(results), strict=True))


async def read_strong_batch(
    table: StrongTable, ids: Sequence[str], deadline: Deadline
) -> dict[str, StrongItem]:
    """Read any number of strong items by id. Raises the first item's DynamoError."""
    items: dict[str, StrongItem] = {}
    for part in split_batches(ids, BATCH_ITEMS):
        results = await table.batch_get(part, timeout_ms=deadline.left_ms())
        items.update(zip(part, require_success(results), strict=True))
    return items


async def write_batch(table: Table, writes: Sequence[Write], deadline: Deadline) -> None:
    """Raises DynamoError, after which any of the items may have been written."""
    for part in split_batches(writes, BATCH_ITEMS):
        require_success(await table.batch_put(part, timeout_ms=deadline.left_ms()))


def require_success(results: Sequence[T | DynamoError]) -> Sequence[T]:
    """Return a batch's results, or raise the first error among them."""
    for result in results:
        if isinstance(result, DynamoError):
            raise result
    return cast("Sequence[T]", results)
