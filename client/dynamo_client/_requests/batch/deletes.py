"""Delete any number of items as consecutive batches, or beside the puts of a batch."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from dynamo.errors import Code, DynamoError, Failure, Unavailable
from dynamo.messages.batch import BATCH_ITEMS_MAX
from dynamo_client._requests.batch.write import Write
from dynamo_client._requests.handles import REMOVED

_NOT_SENT = Failure(
    Code.NOT_SERVING,
    f"the delete was not sent, because {BATCH_ITEMS_MAX} before it failed; retry it later",
)


async def delete_in_parts[T](
    items: list[tuple[bytes, bytes]],
    delete: Callable[[list[tuple[bytes, bytes]]], Awaitable[Sequence[T | DynamoError]]],
) -> list[T | DynamoError]:
    """Return the result for each (key, sort key). A repeated item is deleted once.

    Each part has its own timeout. The call therefore ends at a part for which the cluster is
    unavailable, or an outage would cost one timeout per part.
    """
    distinct = list(dict.fromkeys(items))
    results: list[T | DynamoError] = []
    for start in range(0, len(distinct), BATCH_ITEMS_MAX):
        part = distinct[start : start + BATCH_ITEMS_MAX]
        try:
            results += await delete(part)
        except Unavailable as error:
            results += [error] * len(part)
        if all(isinstance(each, Unavailable) for each in results[start:]):
            results += [_NOT_SENT.error()] * (len(distinct) - len(results))
            break
    if len(distinct) == len(items):
        return results
    by_item = dict(zip(distinct, results, strict=True))
    return [by_item[item] for item in items]


async def put_and_delete(table: Any, writes: list[Write[Any]], timeout_ms: float) -> list[object]:
    """Apply puts and deletes (REMOVED) of distinct items to a strong or transactional table."""
    puts = [each for each in writes if each.value is not REMOVED]
    keys = [(each.key, each.sort_key) for each in writes if each.value is REMOVED]
    written = iter(await table.batch_put(puts, timeout_ms=timeout_ms) if puts else ())
    deleted = iter(await table.batch_delete(keys, timeout_ms=timeout_ms) if keys else ())
    return [next(deleted if each.value is REMOVED else written) for each in writes]
