"""Sub-batches: the items of a batch that go to one coordinator in one message.

Each has at most ITEMS_AT_ONCE_MAX items or about 1 MiB. A sub-batch does not fail over: if its node
disconnects, is ejected or stalls it fails, and the batch retries its items. A busy item may refuse
that retry as too old, so a sub-batch of puts can go on listening for its own response.
"""

import asyncio
from collections import deque
from typing import Any

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.batch import BATCH_PUT, BATCH_RESPONSE
from dynamo.messages.kv import Failed, ReplicaRefused, failure_of
from dynamo.messages.registry import parse
from dynamo.wire import Message
from dynamo_client._cluster.attempt import Attempt, record_refusal
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.failover_timer import (
    ITEM_ALLOWANCE_MS,
    FailoverTerms,
    compute_write_allowance_ms,
    could_outlive_ttl,
    is_early_retry_safe,
)
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.scheduler import Future

IN_FLIGHT_ITEMS_MAX = 1024
"""Batch items that one client may have in flight at coordinators, matching the nodes' limit."""


class SubBatch:
    """Resolves to the node's response or a `Failure`."""

    may_listen: bool = False
    is_listening: bool = False
    """Whether it has failed but stays open, with a new future, until its sender drops it."""
    _attempt: Attempt | None = None
    _was_ejected: bool = False

    def __init__(
        self,
        router: Router,
        peer: Peer,
        kind: int,
        body: tuple[Any, ...],
        items: list[int],
        deadline_ms: float,
        distance_ms: float,
    ) -> None:
        """`items` has indexes into the batch, and `distance_ms` is what other regions add."""
        self.id = 0
        self.future: Future = router.calls.future()
        self._router = router
        self._calls, self.peer, self.items = router.calls, peer, items
        self._kind = kind
        self.body, self.deadline_ms = body, deadline_ms
        self._distance_ms = distance_ms

    def advance(self, now_ms: float) -> None:
        if self.peer.link is None:
            self._fail(Code.NOT_SERVING, "not connected")
            return
        if now_ms >= self.deadline_ms:
            self._fail(Code.DEADLINE_EXCEEDED, "timed out before it was sent")
            return
        self._was_ejected = self.peer.is_ejected
        self._attempt = Attempt(self.peer, now_ms, self._distance_ms, self._kind == BATCH_PUT)
        self.peer.link.send((self._kind, self.id, *self.body))
        left_ms = self.deadline_ms - now_ms
        self._calls.wake(self, now_ms + min(self._calls.compute_probe_delay_ms(left_ms), left_ms))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        last = parsed = parse(message)
        if isinstance(parsed, Failed):
            self._calls.finish(self, failure_of(parsed))
        elif isinstance(parsed, ReplicaRefused):
            self._calls.finish(self, Failure(Code.NOT_SERVING, parsed.cause))
        elif self._attempt and message[0] == BATCH_RESPONSE and len(message[2]) == len(self.items):
            self._attempt.record_success(self._calls, now_ms)
            peer.answered_batch_ms = now_ms
            self._calls.finish(self, parsed)
            last = parse(message[2][-1]) if self._kind == BATCH_PUT else parsed
        else:
            raise ProtocolViolation(f"unexpected response of kind {message[0]}")
        if isinstance(last, Failed):  # A node that refuses writes would look the least busy.
            record_refusal(self._router, peer, failure_of(last), self._kind == BATCH_PUT, now_ms)

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer is self.peer:
            self._fail(Code.NOT_SERVING, reason)

    def on_timer(self, now_ms: float) -> None:
        """Leave a stalled or newly ejected node. Each batch that it answers restarts the timer."""
        peer, router, attempt = self.peer, self._router, self._attempt
        if self.is_listening and now_ms < self.deadline_ms:
            return
        if attempt is not None and attempt.timed_from_ms < peer.answered_batch_ms:
            attempt.restart_timer(peer.answered_batch_ms)
        alternative = router.slow_nodes.choose_alternative(peer)
        if attempt is None or now_ms >= self.deadline_ms:
            self._fail(Code.DEADLINE_EXCEEDED, "no answer in time")
        elif (peer.is_ejected and not self._was_ejected) or attempt.should_fail_over(
            router, alternative, self._get_terms, now_ms
        ):
            self._leave()
        else:
            self._calls.wake(self, min(self.deadline_ms, attempt.due_ms))

    def _leave(self) -> None:
        failure = self._describe(Code.DEADLINE_EXCEEDED, "no answer in time")
        if not self.may_listen or self.future.done():
            self._calls.finish(self, failure)
            return
        self.future.set_result(failure)
        self.future, self.is_listening = self._calls.future(), True
        self._calls.wake(self, self.deadline_ms)

    def _get_terms(self, attempt: Attempt) -> FailoverTerms:
        """A node that was chosen despite its ejection has no better replacement."""
        size_ms, is_safe = ITEM_ALLOWANCE_MS * len(self.items), not self._was_ejected
        if self._kind == BATCH_PUT:
            router, left_ms = self._router, self.deadline_ms - attempt.sent_ms
            _, epoch, table_id, writes, *_ = self.body
            table = router.view.tables.get(table_id)
            is_safe &= table is not None and epoch == router.view.ring.epoch
            is_safe &= is_early_retry_safe(router)
            for _, _, _, payload, _, _, ttl_ms in writes:
                if table is not None:
                    size_ms += compute_write_allowance_ms(table, payload)
                    is_safe &= not could_outlive_ttl(table, ttl_ms, left_ms)
        return FailoverTerms(
            self.deadline_ms,
            2 * self._distance_ms,
            size_ms,
            may_leave_early=is_safe,
            may_be_queued=True,
        )

    def release(self) -> None:
        if self._attempt is not None:
            self._attempt.release()

    def _fail(self, code: Code, cause: str) -> None:
        self._calls.finish(self, self._describe(code, cause))

    def _describe(self, code: Code, cause: str) -> Failure:
        causes = ((str(self.peer.node), cause),)
        return Failure(code, "", causes=causes, unknown=self._attempt is not None)


class SubBatchSender:
    """Sends sub-batches, and resumes only one completed batch per event loop iteration.

    Decoding a batch takes as long as the nodes take to read one. Decoding all of them in one
    iteration would delay every next request until its end, leaving client and nodes idle in turn
    for a third of the time.
    """

    __slots__ = ("_calls", "_is_taken", "_waiting")

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._is_taken = False
        """Whether a batch has been resumed in this iteration."""

    async def send_all(self, sub_batches: list[SubBatch], ahead: bool = False) -> list[Any]:
        """Send all sub-batches and return their responses or failures.

        Retries go `ahead`, because their first attempts may still hold the slots.
        """
        calls, now_ms = self._calls, self._calls.now_ms()
        for sub_batch in sub_batches:
            calls.begin(sub_batch, now_ms, ahead=ahead)
        try:
            responses = [await future for future in [each.future for each in sub_batches]]
        except asyncio.CancelledError:
            for sub_batch in sub_batches:
                calls.drop(sub_batch)
            raise
        await self.wait_for_turn()
        return responses

    async def wait_for_turn(self) -> None:
        """Return in the first iteration in which no other batch has been resumed."""
        if self._is_taken:
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append(turn)
            await turn
        elif not self._calls.is_caller_blocked:
            asyncio.get_running_loop().call_soon(self._resume_next)
            self._is_taken = True  # last, or an interrupt could leave it set for ever

    def _resume_next(self) -> None:
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():  # else it was cancelled
                turn.set_result(None)
                asyncio.get_running_loop().call_soon(self._resume_next)
                return
        self._is_taken = False
