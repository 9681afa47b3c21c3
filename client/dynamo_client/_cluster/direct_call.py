"""The state machine of a request to one specific node, without failover.

Invariant: a request that expires (`dynamo.coordination.deadlines`) fails only once the node would
refuse to start it. The caller's retry and later calls therefore cannot be undone by a late copy.
"""

from typing import Any, Final

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.kv import Failed, ReplicaRefused, RequestExpired, failure_of
from dynamo.messages.registry import SPECS, parse
from dynamo.wire import Link, Message
from dynamo_client._cluster.calls import RECHECK_MS, Calls
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.scheduler import Future

EXPIRY_MS: Final = 1000.0
"""The time within which a request that expires must arrive; it doubles for each resend. Raising it:
a lost connection is reported later; lowering it: more resends to a busy node."""


class DirectCall:
    """Resolves to a response of `response_kind` or a `Failure`."""

    __slots__ = (
        "_body",
        "_calls",
        "_expires_at_ms",
        "_expiry_ms",
        "_holds_slot",
        "_is_long_poll",
        "_kind",
        "_loss",
        "_peer",
        "_response_kind",
        "deadline_ms",
        "future",
        "id",
    )

    def __init__(
        self,
        calls: Calls,
        peer: Peer,
        kind: int,
        response_kind: int,
        deadline_ms: float,
        body: tuple[Any, ...] = (),
        waits: bool = False,
        *,
        is_repeatable: bool = False,
    ) -> None:
        """`body` has the fields after the id. `waits` marks a long poll, which neither counts as
        load nor makes the node suspect. `is_repeatable` says that a late copy of this request is
        harmless, so it need not expire."""
        self.id = 0
        self.future: Future = calls.future()
        self._calls, self._peer, self.deadline_ms = calls, peer, deadline_ms
        self._kind, self._response_kind, self._body = kind, response_kind, body
        self._holds_slot, self._is_long_poll = False, waits
        expires = not is_repeatable and kind in SPECS and SPECS[kind].expires
        self._expiry_ms, self._expires_at_ms = EXPIRY_MS if expires else 0.0, 0.0
        self._loss = ""
        """Why the link was lost, while the call waits for its request to expire."""

    async def fetch(self, *, may_hold: bool = True) -> Any:
        """Run the call ahead of the queue and return its response. Raises DynamoError."""
        response = await self._calls.run(self, self._calls.now_ms(), ahead=True, may_hold=may_hold)
        if isinstance(response, Failure):
            raise response.error()
        return response

    def advance(self, now_ms: float) -> None:
        if self._peer.link is None:
            self._fail(Code.NOT_SERVING, f"{self._peer.node} is not connected")
            return
        self._holds_slot = not self._is_long_poll
        if self._holds_slot:
            self._peer.record_request(now_ms)
        else:
            self._calls.long_polls.add(self.id)
        self._send(self._peer.link, now_ms)
        self._calls.wake(self, self.deadline_ms)

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        parsed = parse(message)
        if isinstance(parsed, Failed):
            self._calls.finish(self, failure_of(parsed))
        elif isinstance(parsed, ReplicaRefused):
            self._fail(Code.NOT_SERVING, f"{peer.node}: {parsed.cause}")
        elif isinstance(parsed, RequestExpired):
            self._expiry_ms *= 2
            if peer.link is not None and now_ms < self.deadline_ms:
                self._send(peer.link, now_ms)
        elif message[0] == self._response_kind:
            self._calls.finish(self, parsed)
        else:
            raise ProtocolViolation(f"unexpected response of kind {message[0]}")

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer is not self._peer or self._loss:
            return
        self._loss = f"the connection to {peer.node} was lost: {reason}"
        if now_ms < self._expires_at_ms:
            self.deadline_ms = min(self._expires_at_ms, self.deadline_ms)
            self._calls.wake(self, self.deadline_ms)
        else:
            self._fail(Code.NOT_SERVING, self._loss)

    def on_timer(self, now_ms: float) -> None:
        if self._loss:
            self._fail(Code.NOT_SERVING, self._loss)
        else:
            self._fail(Code.DEADLINE_EXCEEDED, f"{self._peer.node} did not answer in time")

    def release(self) -> None:
        if self._holds_slot:
            self._peer.release_slot()

    def _send(self, link: Link, now_ms: float) -> None:
        request = (self._kind, self.id, *self._body)
        if self._expiry_ms:
            expiry_ms = max(int(min(self._expiry_ms, self.deadline_ms - now_ms)), 1)
            # The age that a node measures omits the link's shortest transit time.
            self._expires_at_ms = now_ms + expiry_ms + self._peer.rtt_ms
            request = (*request, expiry_ms)
        link.send(request)

    def _fail(self, code: Code, message: str) -> None:
        self._calls.finish(self, Failure(code, message))


class WatchedCall(DirectCall):
    """A `DirectCall` that any node could serve, and whose latency says something about its node."""

    __slots__ = ("_may_leave", "_sent_ms")

    def __init__(
        self,
        calls: Calls,
        peer: Peer,
        kinds: tuple[int, int],
        deadline_ms: float,
        body: tuple[Any, ...],
        *,
        is_repeatable: bool,
    ) -> None:
        """With `is_repeatable` it fails as soon as its node is ejected, to be sent elsewhere."""
        super().__init__(calls, peer, *kinds, deadline_ms, body, is_repeatable=is_repeatable)
        self._may_leave, self._sent_ms = is_repeatable and not peer.is_ejected, 0.0

    def advance(self, now_ms: float) -> None:
        self._sent_ms = now_ms
        self._calls.wake(self, min(now_ms + self._peer.suspect_after_ms, self.deadline_ms))
        super().advance(now_ms)

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        self._calls.record_latency(peer, now_ms - self._sent_ms - peer.rtt_ms)
        super().on_response(peer, message, now_ms)

    def on_timer(self, now_ms: float) -> None:
        if not self._loss:
            self._peer.on_slow(self._peer, now_ms - self._sent_ms)
        if now_ms >= self.deadline_ms or (self._may_leave and self._peer.is_ejected):
            super().on_timer(now_ms)
        else:
            self._calls.wake(self, min(now_ms + RECHECK_MS, self.deadline_ms))
