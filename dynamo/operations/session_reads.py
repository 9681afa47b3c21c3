"""Session catch-up: repeat a read until it covers what the session has seen.

Invariant: a result is returned only after its `SessionReadCheck` has accepted it. The check also
chooses the R of each attempt.

See design/requests.md#sessions.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Protocol

from dynamo.errors import DynamoError, QuorumNotReached
from dynamo.operations.scheduler import Scheduler
from dynamo.records.sessions import BEHIND_REGION, PAUSE_MS_MAX, PAUSE_MS_MIN, SessionReadCheck

REREADS_MAX = 16
"""Stale items of one batch that are reread concurrently. Raising it: more values in flight;
lowering it: a batch that met a stale replica takes longer."""


class ReadResult(Protocol):
    """The part of a read's result that a session inspects."""

    @property
    def context(self) -> bytes:
        """The item's causal context."""

    @property
    def found(self) -> bool:
        """Whether the item has a live value."""

    @property
    def partial(self) -> bool:
        """Whether fewer than R owners answered."""


async def catch_up[T: ReadResult](
    scheduler: Scheduler,
    result: T,
    check: SessionReadCheck,
    reread: Callable[[int], Awaitable[T]],
    left_ms: Callable[[], float],
) -> T:
    """Return `result` if it is fresh enough, or else the first `reread(r)` that is.

    `reread` must count only owners and their hints, whatever the PR of the first read was.
    Raises QuorumNotReached if time runs out, and what `reread` raises.
    """
    pause_ms = 0.0  # the first reread asks more replicas, so it need not wait
    is_partial = result.partial
    while not check.takes(result.context, found=result.found, is_partial=is_partial):
        is_partial = False
        if left_ms() <= 2 * pause_ms:
            raise check.failure.error()
        await scheduler.back_off(pause_ms)
        pause_ms = min(2 * pause_ms or PAUSE_MS_MIN, PAUSE_MS_MAX)
        try:
            result = await reread(check.r)
        except QuorumNotReached:
            if left_ms() <= pause_ms or not check.lower_quorum():
                raise
            result = await reread(check.r)
    return result


async def wait_for_writes(
    scheduler: Scheduler, have_arrived: Callable[[], bool], left_ms: Callable[[], float]
) -> None:
    """Wait for a session's writes from other regions. Raises QuorumNotReached if time runs out."""
    while not have_arrived():
        if left_ms() <= 2 * PAUSE_MS_MAX:
            raise BEHIND_REGION.error()
        await scheduler.back_off(PAUSE_MS_MAX)


async def catch_up_batch[T: ReadResult](
    scheduler: Scheduler,
    results: list[T | DynamoError],
    checks: Sequence[SessionReadCheck],
    reread: Callable[[int, int], Awaitable[T]],
    left_ms: Callable[[], float],
) -> None:
    """Replace each stale result in place, by a fresh `reread(index, r)` or by its error."""
    queue = enumerate(results)

    async def work() -> None:
        for index, result in queue:
            if isinstance(result, DynamoError):
                continue
            try:
                results[index] = await catch_up(
                    scheduler, result, checks[index], partial(reread, index), left_ms
                )
            except DynamoError as error:
                results[index] = error.with_traceback(None)  # its frames would retain the values

    await scheduler.gather(work() for _ in range(min(REREADS_MAX, len(results))))
