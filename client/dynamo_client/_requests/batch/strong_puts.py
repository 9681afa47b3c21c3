"""The first attempt at a batch of strong writes, as one request per coordinator.

Invariant: each write goes to the node that a single put would choose, and ends as that put's first
attempt could have. One without a verdict continues as a `CoordinatedCall` with the same operation
id, so the retry policy exists only once.

See design/strong-tables.md#batches.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.errors import Code, DynamoError, Failure, ProtocolViolation
from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.kv import FAILED, failure_of
from dynamo.messages.registry import parse
from dynamo.messages.strong import (
    BATCHED_VALUE_BYTES_MAX,
    ITEM_ID_SHIFT,
    STRONG_PUTS,
    STRONG_RESPONSE,
    StrongResponse,
)
from dynamo.model.types import OperationId
from dynamo.operations.bulk_pacer import weigh
from dynamo.operations.retries import MARGIN_MS
from dynamo.strong.register import Verdict
from dynamo.wire import Link, Message
from dynamo_client._cluster.attempt import Attempt
from dynamo_client._cluster.failover_timer import (
    ITEM_ALLOWANCE_MS,
    FailoverTerms,
    is_early_retry_safe,
    may_wait_for_rounds,
)
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.router import Router, pick_available
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.batch.fan_out import CONCURRENCY, check_count, gather_results
from dynamo_client._requests.coordinated import FirstAttempt
from dynamo_client._requests.handles import ItemLocation

WRITES_MIN: Final = 3
"""Fewer writes are cheaper one by one, unless their tasks would cost a thread switch."""

_CONFLICT: Final = int(Verdict.CONFLICT)
NOT_SENT: Final = Failure(Code.NOT_SERVING, "the node cannot take the batch")
_STALLED: Final = Failure(Code.NOT_SERVING, "no answer in time", unknown=True)
"""A failover is no timeout, which admission control would take for an overload."""

FirstOutcome: TypeAlias = StrongResponse | FirstAttempt | None
"""A write's verdict, its attempt that has none, or None if the node has not begun it."""

Finish = Callable[[int, FirstOutcome], Awaitable[int]]
"""Takes a write's position, and its conflict or failed attempt, if any. Returns the new version."""


class RegisterWrite(NamedTuple):
    """The fields of a `StrongPut`."""

    place: ItemLocation
    expected: int
    payload: bytes | None
    ttl_ms: int


class _Progress:
    """Its future is True once every batch is wholly applied, or False once one ends otherwise."""

    def __init__(self, future: Future, batches: int) -> None:
        self.future, self._left = future, batches

    def record_end(self, is_applied: bool) -> None:
        self._left -= 1
        if not (self.future.done() or (is_applied and self._left)):
            self.future.set_result(is_applied)


class StrongPutBatch:
    """The writes of one coordinator. Its future is done when no more responses are awaited."""

    def __init__(
        self,
        router: Router,
        peer: Peer,
        place: ItemLocation,
        deadline_ms: float,
        future: Future | None = None,
        waiters: list[Future] | None = None,
    ) -> None:
        """`place` is that of any write, for its table.

        `waiters` has a future for each write, which gets its outcome if the node answers it.
        """
        self.id, self.deadline_ms = 0, deadline_ms
        self.future: Future = router.calls.future() if future is None else future
        self._waiters, self._view = waiters, router.view
        self._router, self._calls, self._peer, self._table = router, router.calls, peer, place.table
        self._indexes: list[int] = []
        """Each write's position in the caller's batch."""
        self._responses: list[Any] = []
        """Each write's StrongResponse or Failure, or None."""
        self._rows: list[tuple[bytes, bytes, int, bytes | None, OperationId, int]] = []
        self._applied = 0
        self.progress: _Progress | None = None
        self._attempt: Attempt | None = None
        self._link: Link | None = None

    def add(self, index: int, write: RegisterWrite, operation: OperationId) -> int:
        """Add a write, and return their number."""
        place, expected, payload, ttl_ms = write
        self._rows.append((place.key, place.sort_key, expected, payload, operation, ttl_ms))
        self._indexes.append(index)
        self._responses.append(None)
        return len(self._rows)

    def count_answered(self) -> int:
        return len(self._responses) - self._responses.count(None)

    def take_versions(self, ending: Any, results: list[Any]) -> dict[int, Any]:
        """Store the applied writes' versions, and return the arguments of `Finish` for the others.

        `ending` is the future's result, which is a Failure if a response is missing.
        """
        left: dict[int, Any] = {}
        for at, index in enumerate(self._indexes):
            response = self._responses[at]
            if type(response) is StrongResponse and response.verdict != _CONFLICT:
                results[index] = response.version
                self._router.slots.release(self._rows[at][4])
            else:
                left[index] = self.find_outcome(at, ending)
        return left

    def find_outcome(self, at: int, ending: Any) -> Any:
        """Return the `FirstOutcome` of the write that was added as number `at`, counted from 0."""
        response = self._responses[at]
        if response is None:
            first = FirstAttempt(self._rows[at][4], self._peer, ending, False, self._view)
            if ending is _STALLED:
                return first._replace(pending=(self.id | (at + 1) << ITEM_ID_SHIFT, self._link))
            return first if ending.unknown else None
        if type(response) is Failure:
            return FirstAttempt(self._rows[at][4], self._peer, response, True, self._view)
        return response

    def advance(self, now_ms: float) -> None:
        router, peer, count = self._router, self._peer, len(self._rows)
        link = self._link = peer.link
        may_send = now_ms < self.deadline_ms and peer.in_flight + count <= IN_FLIGHT_MAX
        if link is None or not may_send:
            self._calls.finish(self, NOT_SENT)
            return
        self._attempt = Attempt(peer, now_ms, router.allow_for_wan_ms(self._table), True)
        self._attempt.add_slots(count - 1)  # the node's limit counts writes
        left_ms = self.deadline_ms - now_ms
        head = STRONG_PUTS, self.id, max(1, int(left_ms - MARGIN_MS)), router.view.ring.epoch
        link.send((*head, self._table.id, tuple(self._rows)))
        self._calls.wake(self, now_ms + min(self._calls.compute_probe_delay_ms(left_ms), left_ms))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        response: Any = parse(message)
        at: int = (message[1] >> ITEM_ID_SHIFT) - 1
        if message[0] == FAILED:
            response = failure_of(response)
        elif message[0] != STRONG_RESPONSE or at < 0:
            raise ProtocolViolation(f"unexpected response of kind {message[0]}")
        if at < 0:  # a refusal of the whole, which may be about only one of the writes
            self._calls.finish(self, response)
            return
        attempt = self._attempt
        if attempt is None or self._responses[at] is not None:
            return
        self._responses[at] = response
        is_served = message[0] == STRONG_RESPONSE
        if is_served and response.verdict != _CONFLICT:
            self._applied += 1
        if attempt.slots > 1 or not is_served:
            attempt.record_part(is_served, now_ms)
        else:
            attempt.record_success(self._calls, now_ms)
        if self._waiters is not None:
            self._calls.grouped -= 1
            if not self._waiters[at].done():
                self._waiters[at].set_result(self.find_outcome(at, None))
        if not attempt.slots:
            self._calls.finish(self, True)

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer is self._peer:
            is_sent = self._attempt is not None
            self._calls.finish(self, Failure(Code.NOT_SERVING, reason, unknown=is_sent))

    def on_timer(self, now_ms: float) -> None:
        """Leave a node that has stopped answering the writes, as a single put would."""
        router, attempt = self._router, self._attempt
        alternative = router.slow_nodes.choose_alternative(self._peer)
        if attempt is None or now_ms >= self.deadline_ms:
            late = Failure(Code.DEADLINE_EXCEEDED, _STALLED.message, unknown=attempt is not None)
            self._calls.finish(self, late)
        elif attempt.should_fail_over(router, alternative, self._get_terms, now_ms):
            self._calls.finish(self, _STALLED)
        else:
            self._calls.wake(self, min(attempt.due_ms, self.deadline_ms))

    def _get_terms(self, attempt: Attempt) -> FailoverTerms:
        return FailoverTerms(
            self.deadline_ms,
            attempt.distance_ms,
            ITEM_ALLOWANCE_MS * attempt.slots,
            may_leave_early=is_early_retry_safe(self._router),
            may_be_queued=may_wait_for_rounds(self._table, attempt.peer),
            requests=1 if self._waiters is None else attempt.slots,
        )

    def release(self) -> None:
        if self._attempt is not None:
            self._attempt.release()
        if self.progress is not None:
            self.progress.record_end(self._applied == len(self._rows))


async def put_in_batches(
    router: Router, writes: Sequence[RegisterWrite], deadline_ms: float, finish: Finish
) -> list[int | DynamoError]:
    """Return a version or an error for each write of one table. Raises InvalidRequest.

    The writes go in parts, each after the first attempts of the one before. Even a small write
    makes the nodes exchange the item's old value, and too many would overflow their links.
    """
    check_count(len(writes))
    in_turn = partial(_finish_in_turn, asyncio.Semaphore(CONCURRENCY), finish)
    bulk, weights = router.calls.bulk, [weigh(len(write.payload or b"")) for write in writes]
    send = partial(_put_slice, router, writes, deadline_ms, in_turn)
    return await bulk.run(bulk.strong_writes, weights, deadline_ms, send)


async def _put_slice(
    router: Router,
    writes: Sequence[RegisterWrite],
    deadline_ms: float,
    finish: Finish,
    start: int,
    end: int,
) -> list[Any]:
    results: list[Any] = [None] * end
    await _put_from(router, writes[:end], start, [], deadline_ms, finish, results)
    return results[start:]


async def _put_from(
    router: Router,
    writes: Sequence[RegisterWrite],
    start: int,
    earlier: list[StrongPutBatch],
    deadline_ms: float,
    finish: Finish,
    results: list[Any],
) -> None:
    if earlier:
        futures: list[Any] = [batch.future for batch in earlier]
        await asyncio.wait(futures)
    end = min(start + CONCURRENCY, len(writes))
    batches, alone = _plan_batches(router, writes, start, end, deadline_ms)
    calls = router.calls
    try:
        progress = _Progress(calls.future(), len(batches))
        for batch in batches:
            batch.progress = progress
            calls.begin(batch, calls.now_ms())
        # Tasks would move a blocking call to the loop's thread, so only further work gets them.
        is_all_sent = bool(batches) and not alone and end == len(writes) and calls.failure is None
        if is_all_sent and await progress.future:
            for batch in batches:
                batch.take_versions(True, results)
            return
        work = [_finish_batch(batch, finish, results) for batch in batches]
        work.append(_finish_singly(dict.fromkeys(alone), finish, results))
        if end < len(writes):
            work.append(_put_from(router, writes, end, batches, deadline_ms, finish, results))
        await asyncio.gather(*work)
    except asyncio.CancelledError:
        for batch in batches:
            calls.drop(batch)
        raise


async def _finish_in_turn(
    slots: asyncio.Semaphore, finish: Finish, at: int, first: FirstOutcome
) -> int:
    await slots.acquire()
    try:
        return await finish(at, first)
    finally:
        slots.release()


async def _finish_batch(batch: StrongPutBatch, finish: Finish, results: list[Any]) -> None:
    ending = await batch.future
    await _finish_singly(batch.take_versions(ending, results), finish, results)


async def _finish_singly(left: dict[int, Any], finish: Finish, results: list[Any]) -> None:
    if left:
        found = await gather_results([partial(finish, at, first) for at, first in left.items()])
        for at, result in zip(left, found, strict=True):
            results[at] = result


def _plan_batches(
    router: Router, writes: Sequence[RegisterWrite], start: int, end: int, deadline_ms: float
) -> tuple[list[StrongPutBatch], list[int]]:
    """Return the batches of a part of the writes, and the positions of those to send singly.

    A span belongs to one write, so a client that traces makes no batches.
    """
    is_few = end - start < WRITES_MIN and not router.calls.is_caller_blocked
    if is_few or router.calls.tracer is not None:
        return [], [*range(start, end)]
    now_ms, clock = router.calls.now_ms(), router.clock
    batches: list[StrongPutBatch] = []
    alone: list[int] = []
    filling: dict[Peer, StrongPutBatch] = {}
    chosen: dict[tuple[Peer, ...], Peer | None] = {}
    for index in range(start, end):
        write = writes[index]
        place = write.place
        owners = router.coordinators(place.table, place.partition)
        if owners not in chosen:
            chosen[owners] = pick_available(owners, (), now_ms, to_write=True)
        peer = chosen[owners]
        if peer is None or len(write.payload or b"") > BATCHED_VALUE_BYTES_MAX:
            alone.append(index)
            continue
        batch = filling.get(peer)
        if batch is None:
            batch = filling[peer] = StrongPutBatch(router, peer, place, deadline_ms)
            batches.append(batch)
        if batch.add(index, write, router.slots.take(clock.operation(now_ms))) == ITEMS_AT_ONCE_MAX:
            del filling[peer]
    return batches, alone
