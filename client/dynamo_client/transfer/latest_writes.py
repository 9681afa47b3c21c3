"""Write one batch of an import or of a `BatchWriter`: each item's last write, with retries."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias

from dynamo.errors import DynamoError, OutcomeUnknown
from dynamo_client._requests.batch.fan_out import gather_results
from dynamo_client.transfer.progress import TRANSIENT, retry_transient

Failures: TypeAlias = dict[tuple[bytes, bytes], DynamoError]
"""By key and sort key."""


async def write_latest(
    writes: Iterable[Any],
    send: Callable[[list[Any]], Awaitable[Sequence[object]]],
    timeout_ms: float | None = None,
) -> Failures:
    """Return the errors that remain after `timeout_ms`. Each write has a `key` and a `sort_key`.

    `send` returns a result or an error for each write. It must replace whatever is stored, so that
    it is safe to repeat.
    """
    pending = {(each.key, each.sort_key): each for each in writes}
    failures: Failures = {}

    async def attempt() -> None:
        try:
            results = await send([*pending.values()])
        except DynamoError as error:
            results = [error] * len(pending)
        for item, result in zip([*pending], results, strict=True):
            if not isinstance(result, DynamoError):
                failures.pop(item, None)
            elif not isinstance(failures.get(item), OutcomeUnknown):  # it may still take effect
                failures[item] = result
            if not isinstance(result, TRANSIENT):
                del pending[item]
        if pending:
            raise failures[next(iter(pending))]

    if pending:
        with suppress(*TRANSIENT):
            await retry_transient(attempt, timeout_ms)
    return failures


async def write_each[T](writes: Iterable[T], write: Callable[[T], Awaitable[None]]) -> None:
    """Like `write_latest`, with concurrent single writes. Raises the first error that remains."""

    def send(batch: list[T]) -> Awaitable[Sequence[object]]:
        return gather_results([partial(write, each) for each in batch])

    for error in (await write_latest(writes, send)).values():
        raise error
