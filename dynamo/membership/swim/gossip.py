"""Push-pull gossip of member states and the ring epoch, with one random peer per interval.

Each update is retransmitted about 3 x log2(n) times and reaches n members in O(log n) rounds
(Demers et al. 1987; SWIM section 4.1). Updates that exceed `UPDATES_BYTES_MAX` wait for the next
message. If the digests differ and no update is pending, messages carry all states round-robin, so
nodes converge even after lost updates. Nodes that agree exchange about thirty bytes.
"""

from collections.abc import Sequence
from math import inf
from typing import Final, NamedTuple

from dynamo.membership.swim.member_state import MemberState, MemberStates
from dynamo.messages.events import Send
from dynamo.messages.gossip import GOSSIP_PULL, GOSSIP_PUSH, GossipPull, GossipPush, Rumour
from dynamo.model.types import NodeId
from dynamo.util.rng import SeededRng

UPDATES_BYTES_MAX = 1024
"""Bytes of states per message: 13 with the longest names, about 60 with short ones. Raising it
spreads bursts of updates faster; lowering it shrinks messages."""
STATE_BYTES: Final = 14
"""Maximum encoded size of a state without its name: framing, 64-bit incarnation and status."""
RETRANSMIT_MULTIPLIER: Final = 3
"""Transmissions of an update per doubling of the cluster. Raising it leaves fewer members to the
slower digest comparison; lowering it shrinks messages."""


class GossipResult(NamedTuple):
    effects: list[Send]
    changed: list[tuple[NodeId, MemberState]]
    """States that the message changed."""
    took_ms: float | None
    """The round-trip time, if the message was a response."""


class Gossip:
    def __init__(
        self, states: MemberStates, ring_epoch: int, rng: SeededRng, interval_ms: float
    ) -> None:
        self._states, self._rng = states, rng
        self._interval_ms = interval_ms
        self._due_ms = -inf
        self._differs = False
        self._cursor = 0
        self._pushed: dict[NodeId, float] = {}
        self.ring_epoch = ring_epoch
        self.newest_epoch = ring_epoch
        """The highest epoch seen."""

    def advance(self, now_ms: float, peers: Sequence[NodeId]) -> list[Send]:
        """Push to one random peer if the interval has passed."""
        if now_ms < self._due_ms:
            return []
        on_time_ms = self._due_ms + self._interval_ms  # keeps the rate if the calls are late
        self._due_ms = on_time_ms if on_time_ms > now_ms else now_ms + self._interval_ms
        if not peers:
            return []
        return [self._push(self._rng.one_of(peers), now_ms)]

    def is_awaiting(self, peer: NodeId) -> bool:
        """Return whether a push to the peer is unanswered."""
        return peer in self._pushed

    def push_to_all(self, now_ms: float, peers: Sequence[NodeId]) -> list[Send]:
        """Push to every peer, before a graceful shutdown."""
        return [self._push(peer, now_ms) for peer in peers]

    def handle(
        self, source: NodeId, message: GossipPush | GossipPull, now_ms: float, wall_ms: int = 0
    ) -> GossipResult:
        """Merge a peer's states. Answer a push with updates and the local wall clock."""
        changed: list[tuple[NodeId, MemberState]] = []
        stale: list[NodeId] = []
        for name, incarnation, status in message.news:
            node, state = NodeId(name), MemberState(incarnation, status)
            if self._states.merge(node, state):
                changed.append((node, state))
            elif state < self._states.of(node):
                stale.append(node)
        self.newest_epoch = max(self.newest_epoch, message.ring_epoch)
        self._differs = message.digest != self._states.digest
        if type(message) is GossipPull:
            began_ms = self._pushed.pop(source, None)
            return GossipResult([], changed, None if began_ms is None else now_ms - began_ms)
        news = self._select_updates(stale, {node for node, _ in changed})
        pull = GossipPull(GOSSIP_PULL, self.ring_epoch, self._states.digest, news, wall_ms)
        return GossipResult([Send(source, pull)], changed, None)

    def ring_changed(self, ring_epoch: int) -> None:
        """Prune state after a membership change, which may lower the retransmit limit."""
        self.ring_epoch = ring_epoch
        self.newest_epoch = max(self.newest_epoch, ring_epoch)
        news, limit = self._states.news, self.retransmit_limit()
        for node in [node for node, times in news.items() if times >= limit]:
            del news[node]
        for node in [node for node in self._pushed if node not in self._states]:
            del self._pushed[node]

    def lost(self, node: NodeId) -> None:
        self._pushed.pop(node, None)

    def retransmit_limit(self) -> int:
        return RETRANSMIT_MULTIPLIER * len(self._states).bit_length()

    def validate(self) -> None:
        assert len(self._pushed) <= len(self._states), "more answers are awaited than peers"
        limit = self.retransmit_limit()
        assert all(times < limit for times in self._states.news.values()), "retransmitted too often"

    def _push(self, peer: NodeId, now_ms: float) -> Send:
        if peer in self._states:
            self._pushed.setdefault(peer, now_ms)
        news = self._select_updates([], set())
        push = GossipPush(GOSSIP_PUSH, self.ring_epoch, self._states.digest, news)
        return Send(peer, push)

    def _select_updates(self, first: list[NodeId], known: set[NodeId]) -> tuple[Rumour, ...]:
        """Pick the peer's outdated states `first`, then updates: least sent, then newest."""
        news, free_bytes = self._states.news, UPDATES_BYTES_MAX
        latest_first = list(reversed(news))
        fresh = sorted(latest_first, key=news.__getitem__)
        chosen: dict[NodeId, None] = {}
        for node in (*first, *fresh):
            if node in known or node in chosen:
                continue
            free_bytes -= len(node.encode()) + STATE_BYTES
            if free_bytes < 0:
                break
            chosen[node] = None
        for node in chosen:
            self._count_transmission(node)
        if self._differs and not chosen:
            self._fill(chosen, free_bytes)
        return tuple((node, *self._states.of(node)) for node in chosen)

    def _count_transmission(self, node: NodeId) -> None:
        times = self._states.news.get(node)
        if times is None:
            return
        if times + 1 < self.retransmit_limit():
            self._states.news[node] = times + 1
        else:
            del self._states.news[node]

    def _fill(self, chosen: dict[NodeId, None], free_bytes: int) -> None:
        """Add states round-robin, continuing after those of the previous message."""
        members = self._states.members()
        for _ in members:
            node = members[self._cursor % len(members)]
            free_bytes -= len(node.encode()) + STATE_BYTES
            if free_bytes < 0:
                return
            self._cursor = (self._cursor + 1) % len(members)
            chosen[node] = None
