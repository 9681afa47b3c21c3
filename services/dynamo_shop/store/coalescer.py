"""Write coalescing: a process has at most one write per item in flight.

Changes that arrive during a write are batched into the next. Otherwise fifty concurrent calls would
leave fifty siblings of a session, or read and write one cart fifty times.

Changes must be idempotent. A failed write fails only the call that led the batch; the other changes
are retried in the next batch until their deadlines. No state outlives the calls.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Protocol

from dynamo_client import Item, OutcomeUnknown, Unavailable
from dynamo_shop.domain.errors import DeadlineExpired, Indeterminate, ShopError
from dynamo_shop.util.deadline import loop_time_s

CHANGES_PER_WRITE_MAX = 64
"""Raising it means fewer writes to a hot item but blocks the event loop for longer (about 0.3 ms
per change to a full cart)."""


class UpdatableTable(Protocol):
    async def update(
        self, key: str | bytes, fn: Callable[[list[Any]], Any], *, timeout_ms: float
    ) -> object:
        """Replace the values with `fn(values)`."""


class SiblingTable(UpdatableTable, Protocol):
    """A table whose items can have several values."""

    async def get(self, key: str | bytes, *, timeout_ms: float) -> Item:
        """Read all values of an item."""


class ChangeBatcher[State]:
    """Coalesces writes to one table. `join` merges siblings; `as_value` encodes the result."""

    def __init__(
        self,
        table: UpdatableTable,
        join: Callable[[list[Any]], State],
        as_value: Callable[[State], Any],
    ) -> None:
        self._table, self._join, self._as_value = table, join, as_value
        self._queues: dict[str | bytes, _ItemQueue[State]] = {}

    async def apply_change(
        self, key: str | bytes, change: Callable[[State], State], timeout_ms: float
    ) -> State:
        """Apply `change` and return the state right after it. Raises ShopError or DynamoError.

        Writes even if the read already shows the change, since only one replica may have it.
        """
        deadline_s = loop_time_s() + timeout_ms / 1000
        pending = _PendingChange(change)
        queue = self._queues.setdefault(key, _ItemQueue())
        queue.add(pending)
        try:
            async with queue.lock(deadline_s) as acquired:
                if pending.outcome is None:
                    if not acquired:
                        raise queue.time_out(pending)
                    await self._write(key, queue.take_batch(pending), queue, deadline_s)
        finally:
            queue.remove(pending)
            if not queue.calls:
                del self._queues[key]
        return pending.result()

    async def _write(
        self,
        key: str | bytes,
        batch: list[_PendingChange[State]],
        queue: _ItemQueue[State],
        deadline_s: float,
    ) -> None:
        """Write a batch under the first change's deadline, raising only that change's error."""
        outcomes: list[State | ShopError] = []

        def apply_batch(values: list[Any]) -> Any:
            state, outcomes[:] = self._join(values), []
            for pending in batch:
                pending.in_flight = True
                try:
                    state = pending.change(state)
                except ShopError as error:
                    outcomes.append(error)
                else:
                    outcomes.append(state)
            if all(isinstance(outcome, ShopError) for outcome in outcomes):
                raise _AllRefused
            return self._as_value(state)

        left_ms = max(1.0, (deadline_s - loop_time_s()) * 1000)
        try:
            await self._table.update(key, apply_batch, timeout_ms=left_ms)
        except _AllRefused:
            pass
        except BaseException as error:
            queue.requeue(batch[1:], error)
            raise batch[0].choose_error(error) from None
        for pending, outcome in zip(batch, outcomes, strict=True):
            pending.outcome = outcome


class WriteCoalescer[State](ChangeBatcher[State]):
    """A batcher that also reads."""

    _table: SiblingTable

    async def read(self, key: str | bytes, timeout_ms: float) -> State:
        """Read and merge an item's siblings. Raises ShopError or DynamoError."""
        return self._join((await self._table.get(key, timeout_ms=timeout_ms)).values)


class _PendingChange[State]:
    """One call's change and its outcome so far."""

    def __init__(self, change: Callable[[State], State]) -> None:
        self.change = change
        self.is_abandoned = False
        """Whether the caller has stopped waiting."""
        self.in_flight = False
        """Whether a batch has read the item and may be writing this change."""
        self.outcome: State | ShopError | None = None
        self._failure: Exception | None = None

    def record_failure(self, error: BaseException) -> None:
        """Record a failed or abandoned write. An unknown outcome is never downgraded."""
        if not isinstance(error, Exception) and self.in_flight:
            error = Indeterminate("the write was interrupted; whether it was applied is unknown")
        self.in_flight = False
        if isinstance(error, Unavailable | Indeterminate) and not self._may_be_applied:
            self._failure = error

    def choose_error(self, error: BaseException) -> BaseException:
        """Choose between `error` and an earlier, more informative failure."""
        if self._failure is None or not isinstance(error, Exception):
            return error
        return (
            self._failure if self._may_be_applied or isinstance(error, DeadlineExpired) else error
        )

    def result(self) -> State:
        """Return the resulting state, or raise the error that rejected the change."""
        assert self.outcome is not None, "no batch has completed this change"
        if isinstance(self.outcome, ShopError):
            raise self.choose_error(self.outcome)
        return self.outcome

    @property
    def _may_be_applied(self) -> bool:
        """Whether a failed write may have applied the change."""
        return isinstance(self._failure, OutcomeUnknown | Indeterminate)


class _ItemQueue[State]:
    """The pending changes to one item."""

    def __init__(self) -> None:
        self.calls = 0
        self._waiting: list[_PendingChange[State]] = []
        self._lock = asyncio.Lock()

    def add(self, pending: _PendingChange[State]) -> None:
        self.calls += 1
        self._waiting.append(pending)

    def remove(self, pending: _PendingChange[State]) -> None:
        self.calls -= 1
        pending.is_abandoned = True
        if pending in self._waiting:
            self._waiting.remove(pending)

    @asynccontextmanager
    async def lock(self, deadline_s: float) -> AsyncIterator[bool]:
        """Acquire the item's lock; yield False, without the lock, on timeout."""
        try:
            async with asyncio.timeout_at(deadline_s):
                await self._lock.acquire()
        except TimeoutError:
            yield False
            return
        try:
            yield True
        finally:
            self._lock.release()

    def time_out(self, pending: _PendingChange[State]) -> BaseException:
        """Return the error for a call that timed out waiting for the lock."""
        pending.record_failure(asyncio.CancelledError())
        return pending.choose_error(
            DeadlineExpired("timed out behind earlier writes to the item; retry")
        )

    def take_batch(self, first: _PendingChange[State]) -> list[_PendingChange[State]]:
        """Dequeue a batch led by `first`."""
        self._waiting.remove(first)
        others = self._waiting[: CHANGES_PER_WRITE_MAX - 1]
        del self._waiting[: CHANGES_PER_WRITE_MAX - 1]
        return [first, *others]

    def requeue(self, batch: list[_PendingChange[State]], error: BaseException) -> None:
        """Return the changes of a failed batch to the front of the queue."""
        for pending in batch:
            pending.record_failure(error)
        self._waiting[:0] = [pending for pending in batch if not pending.is_abandoned]


class _AllRefused(Exception):
    """Every change in the batch was rejected, so there is nothing to write."""
