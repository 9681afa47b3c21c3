"""Sub-batches: the items of a batch that go to one coordinator in one message.

Each has at most ITEMS_AT_ONCE_MAX items or about 1 MiB. A sub-batch does not fail over: if its node
disconnects, is ejected or stalls it fails, and the batch retries its items.
"""

import asyncio
from collections import deque
from typing import Any

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.batch import BATCH_PUT, BATCH_RESPONSE
from dynamo.messages.kv import Failed, ReplicaRefused, failure_of
from dynamo.messages.registry import parse
from dynamo.wire import Message
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.failover_timer import (
    BYTE_ALLOWANCE_MS,
    ITEM_ALLOWANCE_MS,
    FailoverTimer,
    could_outlive_ttl,
    is_early_retry_safe,
)
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.coordinated import REJECTION_CODES

IN_FLIGHT_ITEMS_MAX = 1024
"""Batch items that one client may have in flight at coordinators, matching the nodes' limit."""


class SubBatch:
    """Resolves to the node's response or a `Failure`."""

    __slots__ = (
        "_calls",
        "_distance_ms",
        "_failover",
        "_kind",
        "_router",
        "_sent_ms",
        "_was_ejected",
        "body",
        "deadline_ms",
        "future",
        "id",
        "items",
        "peer",
        "was_sent",
    )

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
        self._failover: FailoverTimer | None = None
        self._calls, self.peer, self.items = router.calls, peer, items
        self._kind = kind
        self.body, self.deadline_ms = body, deadline_ms
        self._distance_ms = distance_ms
        self.was_sent = self._was_ejected = False
        self._sent_ms = 0.0

    def advance(self, now_ms: float) -> None:
        if self.peer.link is None:
            self._fail(Code.NOT_SERVING, "not connected")
            return
        if now_ms >= self.deadline_ms:
            self._fail(Code.DEADLINE_EXCEEDED, "timed out before it was sent")
            return
        self.was_sent, self._was_ejected, self._sent_ms = True, self.peer.is_ejected, now_ms
        self.peer.record_request(now_ms)
        self.peer.link.send((self._kind, self.id, *self.body))
        left_ms = self.deadline_ms - now_ms
        self._calls.wake(self, now_ms + min(self._calls.compute_probe_delay_ms(left_ms), left_ms))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        parsed = parse(message)
        if isinstance(parsed, Failed):
            self._calls.finish(self, failure_of(parsed))
        elif isinstance(parsed, ReplicaRefused):
            self._calls.finish(self, Failure(Code.NOT_SERVING, parsed.cause))
        elif message[0] == BATCH_RESPONSE and len(message[2]) == len(self.items):
            if self._kind == BATCH_PUT:
                peer.record_progress(now_ms, now_ms - self._sent_ms - self._distance_ms)
            peer.answered_batch_ms = now_ms
            peer.on_slow(peer, now_ms - self._sent_ms)
            self._calls.update_median(now_ms - self._sent_ms - peer.rtt_ms)
            self._calls.finish(self, parsed)
        else:
            raise ProtocolViolation(f"unexpected response of kind {message[0]}")
        if self._kind == BATCH_PUT:
            self._note_refusal(
                parse(message[2][-1]) if message[0] == BATCH_RESPONSE else parsed, now_ms
            )

    def _note_refusal(self, response: object, now_ms: float) -> None:
        """Avoid a node that rejected the last write; it would otherwise look the least busy."""
        if (
            isinstance(response, Failed)
            and (failure := failure_of(response)).code in REJECTION_CODES
        ):
            self.peer.record_write_rejection(now_ms, failure.retry_after_ms)

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer is self.peer:
            self._fail(Code.NOT_SERVING, reason)

    def on_timer(self, now_ms: float) -> None:
        """Leave a stalled or newly ejected node. Each batch that it answers restarts the timer."""
        peer, router = self.peer, self._router
        timer = self._failover
        if timer is None or timer.sent_ms < peer.answered_batch_ms:
            timer = self._failover = self._start_failover_timer()
        if (
            now_ms >= self.deadline_ms
            or (peer.is_ejected and not self._was_ejected)
            or timer.should_fail_over(router.slow_nodes.choose_alternative(peer), now_ms)
        ):
            self._fail(Code.DEADLINE_EXCEEDED, "no answer in time")
        else:
            self._calls.wake(self, min(self.deadline_ms, timer.due_ms))

    def _start_failover_timer(self) -> FailoverTimer:
        """A node that was chosen despite its ejection has no better replacement."""
        router = self._router
        size_ms = ITEM_ALLOWANCE_MS * len(self.items)
        is_safe = True
        if self._kind == BATCH_PUT:
            _, _, _, writes, *_ = self.body
            size_ms += BYTE_ALLOWANCE_MS * sum([len(write[3] or b"") for write in writes])
            is_safe = self._is_early_retry_safe()
        return FailoverTimer(
            router,
            self.peer,
            max(self._sent_ms, self.peer.answered_batch_ms),
            self.deadline_ms,
            allowance_ms=2 * self._distance_ms,
            size_ms=size_ms,
            may_leave_early=is_safe and not self._was_ejected,
            abandons=True,
        )

    def _is_early_retry_safe(self) -> bool:
        router = self._router
        _, epoch, table_id, writes, *_ = self.body
        table = router.view.tables.get(table_id)
        if table is None or epoch != router.view.ring.epoch:
            return False
        left_ms = self.deadline_ms - self._sent_ms
        if any(could_outlive_ttl(table, ttl_ms, left_ms) for _, _, _, _, _, _, ttl_ms in writes):
            return False
        return is_early_retry_safe(router, router.links.peers.values())

    def release(self) -> None:
        if self.was_sent:
            self.peer.release_slot()

    def _fail(self, code: Code, cause: str) -> None:
        causes = ((str(self.peer.node), cause),)
        self._calls.finish(self, Failure(code, "", causes=causes, unknown=self.was_sent))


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

    async def send_all(self, sub_batches: list[SubBatch]) -> list[Any]:
        """Send all sub-batches and return their responses or failures."""
        calls, now_ms = self._calls, self._calls.now_ms()
        for sub_batch in sub_batches:
            calls.begin(sub_batch, now_ms)
        try:
            responses = [await sub_batch.future for sub_batch in sub_batches]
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
