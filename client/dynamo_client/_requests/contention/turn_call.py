"""The state machine of one place in a node's queue for an item."""

from dynamo.errors import ProtocolViolation
from dynamo.messages.kv import Failed
from dynamo.messages.registry import parse
from dynamo.messages.turns import HEARTBEAT_MS, QUEUED, TURN_REQUEST, TURN_UPDATE, TurnResponse
from dynamo.model.types import PartitionId, TableId
from dynamo.wire import Message
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.scheduler import Future

FIRST_HEARTBEAT_MS = 125.0
"""Raising it: a hung node is left later; lowering it: short waits cost more messages."""


class TurnCall:
    """A long poll. It resolves to the state of its grant, or to None if there will be none."""

    def __init__(
        self,
        router: Router,
        peer: Peer,
        item: tuple[TableId, bytes, bytes],
        *,
        partition: PartitionId,
        hold_ms: int,
        deadline_ms: float,
        expected_ms: float,
    ) -> None:
        """The first heartbeat is delayed by `expected_ms`, the likely length of the wait."""
        assert peer.link is not None, "only linked nodes are chosen"
        self.id, self.deadline_ms, self.hold_ms = 0, deadline_ms, hold_ms
        self.future: Future = router.calls.future()
        self._router, self._calls, self._peer, self._link = router, router.calls, peer, peer.link
        self._item, self._interval_ms = item, FIRST_HEARTBEAT_MS + peer.rtt_ms
        self._awaits_heartbeat, self._expected_ms = False, expected_ms
        self._partition = partition

    def advance(self, now_ms: float) -> None:
        self._calls.long_polls.add(self.id)
        self._link.send((TURN_REQUEST, self.id, *self._item, self.hold_ms))
        due_ms, self._expected_ms = now_ms + self._interval_ms + self._expected_ms, 0.0
        self._calls.wake(self, min(due_ms, self.deadline_ms))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        response = parse(message)
        if isinstance(response, Failed):
            self._calls.finish(self, None)
        elif not isinstance(response, TurnResponse):
            raise ProtocolViolation(f"unexpected response of kind {message[0]}")
        elif response.state == QUEUED:
            self._awaits_heartbeat = False
            self._interval_ms = min(1.25 * self._interval_ms, HEARTBEAT_MS)
        else:
            peer.turns[self.id] = self._partition, now_ms + self.hold_ms
            self._calls.finish(self, response.state)

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer is self._peer:
            self._calls.finish(self, None)

    def on_timer(self, now_ms: float) -> None:
        if now_ms >= self.deadline_ms:
            self._calls.finish(self, None)
        elif self._awaits_heartbeat:
            self._peer.stalled_turns += 1
            self._router.slow_nodes.watch(self._peer)
            self._calls.finish(self, None)
        else:
            self._awaits_heartbeat = True
            self.advance(now_ms)

    def release(self) -> None:
        """A long poll holds no slot."""

    def limit_turn(self, hold_ms: int) -> None:
        """Let the turn end this long from now. With 0, leave the queue."""
        if (turn := self._peer.turns.pop(self.id, None)) is not None:
            now_ms, (partition, ends_ms) = self._calls.now_ms(), turn
            self._peer.stalled_turns += now_ms > ends_ms
            if hold_ms:
                self._peer.turns[self.id] = partition, now_ms + hold_ms
        if self._link.is_open:
            self._link.send((TURN_UPDATE, self.id, hold_ms))
