"""A cluster that runs only the SWIM failure detector, in virtual time.

Links are FIFO. As in TCP, a lost segment is retransmitted with exponential backoff and delays
everything behind it. `story` logs every change in a node's view of another.
"""

from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any

from dynamo.limits import PRESETS, Timing
from dynamo.membership.swim.peer_health import PeerSignals
from dynamo.membership.swim.service import SwimService
from dynamo.messages.events import Send
from dynamo.metrics import Metrics
from dynamo.model.types import Instant, NodeId

RESEND_MS = 200.0
"""TCP's minimum retransmission timeout."""


class SwimNode:
    def __init__(self, name: NodeId, members: list[NodeId], timing: Timing, start: int) -> None:
        self.name = name
        self.signs = PeerSignals({}, set(), set())
        self.metrics = Metrics()
        self.up: set[NodeId] = set()
        seed = int.from_bytes(name.encode(), "big") << 20 | start << 12
        self.swim = SwimService(name, members, 1, start, seed, self.signs, timing, self.metrics)
        self.handlers = self.swim.handlers()
        self.paused = False
        self.backlog: list[Callable[[], None]] = []
        self.logged_states: dict[NodeId, str] = {}


class SwimCluster:
    """Fully connected SWIM nodes."""

    def __init__(
        self,
        nodes: int,
        timing: Timing = PRESETS["lan"],
        *,
        seed: int = 0,
        loss: float = 0.0,
        latency_ms: float = 0.3,
    ) -> None:
        self.names = [NodeId(f"n{number + 1}") for number in range(nodes)]
        self.timing, self.loss, self.latency_ms = timing, loss, latency_ms
        self.now_ms = 0.0
        self.story: list[str] = []
        self.cut: set[tuple[NodeId, NodeId]] = set()
        """(sender, receiver) pairs whose messages are dropped while the link stays open."""
        self._rng = Random(seed)
        self._numbers = count()
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._arrived: dict[tuple[NodeId, NodeId], float] = {}
        self.nodes = {name: SwimNode(name, self.names, timing, 1) for name in self.names}
        for node in self.nodes.values():
            node.up.update(name for name in self.names if name != node.name)
            self.at(self._rng.random() * timing.probe_interval_ms, node, self._wake)

    def run(self, ms: float) -> None:
        """Advance virtual time by `ms`."""
        until = self.now_ms + ms
        while self._events and self._events[0][0] <= until:
            self.now_ms, _, call = heappop(self._events)
            call()
        self.now_ms = until

    def views(self, name: str) -> dict[NodeId, str]:
        """Return each peer's state as seen by `name`."""
        views = self.nodes[NodeId(name)].swim.views()
        return {node: view.state for node, view in views.items()}

    def suspects(self, name: str) -> set[NodeId]:
        """Return the peers that `name` tries last."""
        signs = self.nodes[NodeId(name)].signs
        return signs.silent | signs.held

    def pause(self, name: str) -> None:
        """SIGSTOP."""
        self._log(f"{name} is stopped")
        self.nodes[NodeId(name)].paused = True

    def resume(self, name: str) -> None:
        """SIGCONT: run all queued events."""
        self._log(f"{name} resumes")
        node = self.nodes[NodeId(name)]
        node.paused = False
        backlog, node.backlog = node.backlog, []
        for call in backlog:
            call()

    def unlink(self, one: str, other: str) -> None:
        """Close a link at both ends."""
        for mine, theirs in ((one, other), (other, one)):
            node = self.nodes[NodeId(mine)]
            node.up.discard(NodeId(theirs))
            node.swim.lost(NodeId(theirs), "lost", self.now_ms)

    def link(self, one: str, other: str) -> None:
        """Open a link at both ends."""
        for mine, theirs in ((one, other), (other, one)):
            node = self.nodes[NodeId(mine)]
            node.up.add(NodeId(theirs))
            self._advance(node)

    def leave(self, name: str) -> None:
        """Stop a node gracefully: announce its departure, then close its links."""
        self._log(f"{name} leaves")
        node = self.nodes[NodeId(name)]
        node.swim.leave()
        self._advance(node)
        self.run(2 * self.latency_ms)
        for other in self.names:
            if other != name:
                self.unlink(name, other)
        node.paused = True

    def start(self, name: str, start: int) -> None:
        """Start a node again, and link it to all."""
        self._log(f"{name} starts")
        node = self.nodes[NodeId(name)] = SwimNode(NodeId(name), self.names, self.timing, start)
        self._wake(node)
        for other in self.names:
            if other != name:
                self.link(name, other)

    def at(self, delay_ms: float, node: SwimNode, call: Callable[[SwimNode], None]) -> None:
        """Schedule a call on a node. A pause defers it, and a restart discards it."""

        def do() -> None:
            if node.paused:
                node.backlog.append(do)
            elif self.nodes[node.name] is node:
                call(node)

        heappush(self._events, (self.now_ms + delay_ms, next(self._numbers), do))

    def _wake(self, node: SwimNode) -> None:
        self._advance(node)
        due_ms = node.swim.deadline()
        assert due_ms is not None, "a node with peers always has a probe scheduled"
        self.at(max(due_ms - self.now_ms, 1.0), node, self._wake)

    def _advance(self, node: SwimNode) -> None:
        effects = node.swim.advance(node.up, self.now_ms)
        node.swim.validate()
        self._perform(node, effects)

    def _perform(self, node: SwimNode, effects: Sequence[object]) -> None:
        for effect in effects:
            assert isinstance(effect, Send)
            to = NodeId(str(effect.to))
            if to in node.up and (node.name, to) not in self.cut:
                self._send(node.name, to, effect.message)
        self._log_view_changes(node)

    def _send(self, source: NodeId, to: NodeId, message: Any) -> None:
        delay_ms, resend_ms = self.latency_ms * (0.5 + self._rng.random()), RESEND_MS
        while self._rng.random() < self.loss:
            delay_ms, resend_ms = delay_ms + resend_ms, resend_ms * 2
        due_ms = max(self.now_ms + delay_ms, self._arrived.get((source, to), 0.0))
        self._arrived[source, to] = due_ms
        receiver = self.nodes[to]
        self.at(due_ms - self.now_ms, receiver, lambda node: self._arrive(source, node, message))

    def _arrive(self, source: NodeId, node: SwimNode, message: Any) -> None:
        if source not in node.up:
            return
        node.signs.recent_senders[source] = self.now_ms
        node.signs.silent.discard(source)
        handler = node.handlers[type(message)]
        self._perform(node, handler(source, message, Instant(self.now_ms, 0)))
        node.swim.validate()

    def _log_view_changes(self, node: SwimNode) -> None:
        for other, view in node.swim.views().items():
            state = view.state
            if view.state == "alive" and not view.reached:
                state = "alive, by hearsay"
            elif view.state == "suspect" and view.reached:
                state = "not trusted, for it comes and goes"
            if node.logged_states.get(other, "alive") != state:
                node.logged_states[other] = state
                self._log(f"{node.name}: {other} is {state}")

    def _log(self, line: str) -> None:
        self.story.append(f"{self.now_ms:7.0f} {line}")
