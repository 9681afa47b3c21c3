"""What of a batch one node is asked in one message, and how much is on its way at a time.

    batch ─▶ by node ─▶ at most ITEMS_AT_ONCE_MAX items or about 1 MiB each ─▶ one answer each

A portion whose node is lost, or silent for too long, ends with a failure; its items then go on as
single operations, which know whom else to ask.
"""

import asyncio
from collections import deque
from typing import Any

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.batch import BATCH_PUT, BATCH_RESPONSE, REPLICA_RECORDS
from dynamo.messages.kv import Failed, ReplicaRefused, failure_of
from dynamo.messages.registry import parse
from dynamo.wire import Message
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.peer import Peer
from dynamo_client._requests.coordinated import REFUSALS

IN_FLIGHT_ITEMS_MAX = 1024
"""Items of this client's batches that coordinators work on; more wait. A node refuses more."""


class SubBatch:
    """(kind, id, …) to one node for many items; its answer is of kind `wanted`, or a failure."""

    __slots__ = (
        "_calls",
        "_kind",
        "_patience_ms",
        "_wanted",
        "asked",
        "body",
        "deadline_ms",
        "future",
        "id",
        "items",
        "peer",
    )

    def __init__(
        self,
        calls: Calls,
        peer: Peer,
        kinds: tuple[int, int],
        body: tuple[Any, ...],
        items: list[int],
        deadline_ms: float,
        patience_ms: float,
    ) -> None:
        """`kinds`: of question and answer; `items`: where in the batch its items stand;
        `patience_ms`: how long the node may say nothing at all."""
        self.id = 0
        self.future: asyncio.Future[Any] = calls.future()
        self._calls, self.peer, self.items = calls, peer, items
        self._kind, self._wanted = kinds
        self.body, self.deadline_ms, self._patience_ms = body, deadline_ms, patience_ms
        self.asked = False

    def advance(self, now_ms: float) -> None:
        """Send it."""
        if self.peer.link is None:
            self._fail(Code.NOT_SERVING, "it is not linked")
            return
        self.asked = True
        self.peer.asked(now_ms)
        self.peer.link.send((self._kind, self.id, *self.body))
        self._calls.wake(self, min(self.deadline_ms, now_ms + self._patience_ms))

    def answered(self, peer: Peer, message: Message, now_ms: float) -> None:
        """The answer, checked."""
        parsed = parse(message)
        if isinstance(parsed, Failed):
            self._calls.finish(self, failure_of(parsed))
        elif isinstance(parsed, ReplicaRefused):
            self._calls.finish(self, Failure(Code.NOT_SERVING, parsed.cause))
        elif message[0] == self._wanted and self._fits(len(message[2])):
            self._calls.finish(self, parsed)
        else:
            raise ProtocolViolation(f"an answer of kind {message[0]} was not asked for")
        if self._kind == BATCH_PUT:
            self._note_refusal(
                parse(message[2][-1]) if message[0] == BATCH_RESPONSE else parsed, now_ms
            )

    def _note_refusal(self, answer: object, now_ms: float) -> None:
        """What is said of the last write holds for the next ones: who refuses all is never busy."""
        if isinstance(answer, Failed) and (failure := failure_of(answer)).code in REFUSALS:
            self.peer.refused_write(now_ms, failure.retry_after_ms)

    def _fits(self, answers: int) -> bool:
        """Whether an answer has so many parts: of records those that fit in a message."""
        asked = len(self.items)
        return answers == asked or (self._wanted == REPLICA_RECORDS and 0 < answers < asked)

    def lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        """The node is gone."""
        if peer is self.peer:
            self._fail(Code.NOT_SERVING, reason)

    def due(self, now_ms: float) -> None:
        """It is late; a node that says other things meanwhile may take until the deadline."""
        silent_ms = now_ms - (self.peer.waiting_since_ms or now_ms)
        if now_ms >= self.deadline_ms or silent_ms >= self._patience_ms:
            self._fail(Code.DEADLINE_EXCEEDED, "no answer in time")
        else:
            self._calls.wake(self, min(self.deadline_ms, now_ms + self._patience_ms))

    def release(self) -> None:
        """Not waited for any more."""
        if self.asked:
            self.peer.released()

    def _fail(self, code: Code, cause: str) -> None:
        """What was sent may have been done."""
        causes = ((str(self.peer.node), cause),)
        self._calls.finish(self, Failure(code, "", causes=causes, unknown=self.asked))


class Asker:
    """Asks nodes, and gives out what they answer to one batch in each pass of the event loop.

    To unpack a batch takes as long as nodes take to read one. Were all that have arrived unpacked
    in one pass, the next ones would leave together at its end: nodes and client would wait for each
    other in turn, a third of the time (decision 027).
    """

    __slots__ = ("_calls", "_is_taken", "_waiting")

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._is_taken = False
        """Whether a batch has had this pass."""

    async def answers_to(self, portions: list[SubBatch]) -> list[Any]:
        """Ask for all of them at once, and wait for all answers; a failure is one."""
        calls, now_ms = self._calls, self._calls.now_ms()
        for portion in portions:
            calls.begin(portion, now_ms)
        try:
            answers = [await portion.future for portion in portions]
        except asyncio.CancelledError:
            for portion in portions:
                calls.drop(portion)
            raise
        if self._is_taken:
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._waiting.append(turn)
            await turn
        else:
            self._is_taken = True
            asyncio.get_running_loop().call_soon(self._pass_on)
        return answers

    def _pass_on(self) -> None:
        """Another pass has begun: it is the next one's."""
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():  # else it was cancelled
                turn.set_result(None)
                asyncio.get_running_loop().call_soon(self._pass_on)
                return
        self._is_taken = False


class InFlightLimit:
    """Places for so many items at a time; who finds too few waits, first come first served."""

    __slots__ = ("_left", "_waiting")

    def __init__(self, places: int) -> None:
        self._left = places
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    async def enter(self, items: int, left_s: float) -> None:
        """Take places for all of them. Raises TimeoutError."""
        if not self._waiting and items <= self._left:
            self._left -= items
            return
        place: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((items, place))
        try:
            await asyncio.wait_for(asyncio.shield(place), left_s)
        except (TimeoutError, asyncio.CancelledError):
            if place.done():
                self.leave(items)
            else:
                self._waiting.remove((items, place))
                self._let_in()
            raise

    def leave(self, items: int) -> None:
        """Give them back."""
        self._left += items
        self._let_in()

    def _let_in(self) -> None:
        while self._waiting and self._waiting[0][0] <= self._left:
            items, place = self._waiting.popleft()
            self._left -= items
            place.set_result(None)
