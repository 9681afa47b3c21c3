"""The state machine of a request to one specific node, without failover."""

from typing import Any

from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.kv import Failed, ReplicaRefused, failure_of
from dynamo.messages.registry import parse
from dynamo.wire import Message
from dynamo_client._cluster.calls import Calls
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.scheduler import Future


class DirectCall:
    """Resolves to a response of `response_kind` or a `Failure`."""

    __slots__ = (
        "_body",
        "_calls",
        "_holds_slot",
        "_is_long_poll",
        "_kind",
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
    ) -> None:
        """`body` has the fields after the id. `waits` marks a long poll, which neither counts as
        load nor makes the node suspect."""
        self.id = 0
        self.future: Future = calls.future()
        self._calls, self._peer, self.deadline_ms = calls, peer, deadline_ms
        self._kind, self._response_kind, self._body = kind, response_kind, body
        self._holds_slot, self._is_long_poll = False, waits

    def advance(self, now_ms: float) -> None:
        if self._peer.link is None:
            self._fail(Code.NOT_SERVING, f"{self._peer.node} is not connected")
            return
        self._holds_slot = not self._is_long_poll
        if self._holds_slot:
            self._peer.record_request(now_ms)
        self._peer.link.send((self._kind, self.id, *self._body))
        self._calls.wake(self, self.deadline_ms)

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        parsed = parse(message)
        if isinstance(parsed, Failed):
            self._calls.finish(self, failure_of(parsed))
        elif isinstance(parsed, ReplicaRefused):
            self._fail(Code.NOT_SERVING, f"{peer.node}: {parsed.cause}")
        elif message[0] == self._response_kind:
            self._calls.finish(self, parsed)
        else:
            raise ProtocolViolation(f"unexpected response of kind {message[0]}")

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer is self._peer:
            self._fail(Code.NOT_SERVING, f"the connection to {peer.node} was lost: {reason}")

    def on_timer(self, now_ms: float) -> None:
        self._fail(Code.DEADLINE_EXCEEDED, f"{self._peer.node} did not answer in time")

    def release(self) -> None:
        if self._holds_slot:
            self._peer.release_slot()

    def _fail(self, code: Code, message: str) -> None:
        self._calls.finish(self, Failure(code, message))
