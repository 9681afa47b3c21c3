"""SWIM failure detector (paper, section 4.8.3; design/membership.md#failure-detection).

    idle for an interval ─▶ probe ─▶ timeout ─▶ SUSPECT ─▶ indirect probes
        a relay reaches the peer ─▶ ALIVE, but this node still routes around it
        no relay does ────────────▶ the suspicion is gossiped ─▶ DEAD after suspicion_ms

The verdict is local: it steers requests and never moves data. Any message counts as a heartbeat, so
busy peers are not probed. Only an unanswered probe raises suspicion, and time during which this
node was paused is discounted. A probe carries the sender's view of the target, which can refute it
in the response. A flapping peer stays suspect twice as long after each return, up to a limit.

A probe of another region waits longer by the round trip, and has a budget of its own, so it never
delays a probe within this region. Relays are in the target's region if possible.

Invariants: an unresponsive peer is in `silent` until it sends a message; a node never considers
itself suspect or dead; between checks, a message costs one dict entry. A check is left out only if
it would neither probe nor change a verdict, and never two in a row.
"""

from math import inf

from dynamo.limits import Timing
from dynamo.membership.swim.adaptive_timeout import AdaptiveTimeout
from dynamo.membership.swim.member_state import (
    ALIVE,
    DEAD,
    LEFT,
    SUSPECT,
    MemberState,
    MemberStates,
    is_valid_state,
)
from dynamo.membership.swim.peer_health import PeerHealth, PeerSignals, PeerView
from dynamo.messages.events import Send
from dynamo.messages.gossip import (
    PROBE,
    PROBE_FOR,
    PROBE_RESPONSE,
    PROBED_FOR,
    Probe,
    ProbedFor,
    ProbeFor,
    ProbeResponse,
)
from dynamo.metrics import Metrics
from dynamo.model.round_trips import RoundTrips
from dynamo.model.types import NodeId
from dynamo.util.rng import SeededRng

CHECKS_PER_INTERVAL = 5
"""Raising it detects failures sooner; lowering it wakes an idle node less often."""
PROBES_PER_CHECK, PROBES_BURST = 2, 8
"""Idle peers probed per check, longest idle first: on average, and at most. In a large idle
cluster, raising them probes each peer more often; lowering them sends fewer messages."""
RELAYS = 3
"""Peers used for an indirect probe. Raising it gives fewer false suspicions on a lossy network;
lowering it sends fewer messages."""
RELAYED_PROBES_MAX = 256
"""Outstanding probes on behalf of other nodes. At the limit the oldest is dropped."""
FLAPS_TOLERATED = 2.5
"""Suspicions within about a minute before a peer counts as flapping. Raising it keeps routing to a
flapping peer longer; lowering it penalizes a healthy peer for brief stalls."""
PAUSE_CHECKS = 3.0
"""A check that is this many periods late means that this node was paused."""


class FailureDetector:
    """One node's view of the liveness of its peers."""

    def __init__(
        self,
        me: NodeId,
        states: MemberStates,
        signals: PeerSignals,
        timing: Timing,
        rng: SeededRng,
        metrics: Metrics,
        first_id: int = 0,
        round_trips: RoundTrips | None = None,
    ) -> None:
        self._round_trips = round_trips or RoundTrips()
        self._me, self._states, self._signals = me, states, signals
        self._timing, self._rng, self._metrics = timing, rng, metrics
        self._interval_ms = float(timing.probe_interval_ms)
        self._check_ms = self._interval_ms / CHECKS_PER_INTERVAL
        self._members: list[NodeId] = []
        self._peers: dict[NodeId, PeerHealth] = {}
        self._linked: set[NodeId] = set()
        self._relayed: dict[int, tuple[NodeId, int]] = {}
        self._last_id = first_id
        self._due_ms = self._resumed_ms = -inf
        self._may_skip = False
        """Whether the check at `_due_ms` can be left out."""
        self._local_budget = self._remote_budget = PROBES_BURST
        self._leaving = False

    def linked(self, node: NodeId, now_ms: float) -> None:
        """Count a handshake as a heartbeat, even from a peer that had left."""
        self._linked.add(node)
        self._signals.recent_senders[node] = now_ms
        self._may_skip = False
        peer = self._peers.get(node)
        if peer is not None:
            peer.linked = True
            self._mark_rejoined(node, peer, now_ms)

    def lost(self, node: NodeId, now_ms: float) -> None:
        """Treat a lost link as a probe timeout."""
        self._linked.discard(node)
        self._signals.recent_senders.pop(node, None)
        self._may_skip = False
        peer = self._peers.get(node)
        if peer is not None:
            peer.linked = False
            peer.probe_id = 0
            if peer.reached:
                peer.awaited_ms = -inf
            elif peer.status != LEFT:
                self._signals.silent.add(node)

    def on_probe(self, source: NodeId, message: Probe) -> list[Send]:
        """Answer a probe, first refuting the state that it carries if necessary."""
        self.refute(MemberState(message.incarnation, message.status))
        own = self._states.of(self._me).incarnation
        return [Send(source, ProbeResponse(PROBE_RESPONSE, message.id, own))]

    def on_probe_response(
        self, source: NodeId, message: ProbeResponse, now_ms: float
    ) -> list[Send]:
        """Sample the round-trip time, and forward the result of a relayed probe."""
        self._states.merge(source, MemberState(message.incarnation, ALIVE))
        peer = self._peers.get(source)
        if peer is not None and peer.probe_id and peer.probe_id == message.id:
            self.learn(source, now_ms - peer.probe_ms)
            peer.probe_id = 0
        relayed = self._relayed.pop(message.id, None)
        if relayed is None:
            return []
        requester, id = relayed
        return [Send(requester, ProbedFor(PROBED_FOR, id, source, message.incarnation))]

    def on_relay_request(self, source: NodeId, message: ProbeFor) -> list[Send]:
        """Probe a target on behalf of a peer that cannot reach it."""
        if message.target not in self._linked or message.target == source:
            return []
        if len(self._relayed) >= RELAYED_PROBES_MAX:
            del self._relayed[next(iter(self._relayed))]
        id = self._next_id()
        self._relayed[id] = (source, message.id)
        state = self._states.of(message.target)
        return [Send(message.target, Probe(PROBE, id, *state))]

    def on_relay_response(self, message: ProbedFor, now_ms: float) -> None:
        """Record that a relay reached the target."""
        self._states.merge(message.target, MemberState(message.incarnation, ALIVE))
        peer = self._peers.get(message.target)
        if peer is not None:
            self._mark_indirectly_alive(message.target, peer, now_ms)

    def on_gossip(self, node: NodeId, state: MemberState, now_ms: float) -> None:
        """Apply a gossiped state. LEFT and ALIVE are trusted; SUSPECT and DEAD trigger a probe."""
        self._may_skip = False
        if node == self._me:
            self.refute(state)
            return
        peer = self._peers.get(node)
        if peer is None:
            return
        if state.status == LEFT:
            self._mark_left(node, peer, now_ms)
        elif state.status == ALIVE:
            self._mark_rejoined(node, peer, now_ms)
            self._mark_indirectly_alive(node, peer, now_ms)
        elif peer.reached and peer.awaited_ms is None:
            peer.heard_ms = -inf

    def refute(self, state: MemberState) -> None:
        """Override a false state of this node with a higher incarnation. Ignore outdated ones."""
        own = self._states.of(self._me)
        if state < own or self._leaving:
            return
        if state.status == ALIVE:
            self._states.merge(self._me, state)
        elif is_valid_state(*state.refuted()):
            self._states.merge(self._me, state.refuted())
            self._metrics.refutations += 1

    def leave(self) -> None:
        """Mark this node as shutting down gracefully."""
        self._leaving = True
        self._states.merge(self._me, MemberState(self._states.of(self._me).incarnation, LEFT))

    def learn(self, node: NodeId, rtt_ms: float) -> None:
        """Add a round-trip sample. The adaptive timeout covers the part beyond the distance."""
        peer = self._peers.get(node)
        if peer is not None:
            self._round_trips.learn(node, rtt_ms)
            peer.timeout.learn(max(rtt_ms - self._round_trips.to_node_ms(node), 0.0))

    def advance(self, now_ms: float) -> list[Send]:
        """Check every peer if a check is due."""
        if now_ms < self._due_ms:
            return []
        self._sync_members(now_ms)
        late_ms = now_ms - self._due_ms
        self._resumed_ms = self.find_resumed_ms(now_ms)
        if self._resumed_ms == now_ms:
            for peer in self._peers.values():
                peer.discount_pause(late_ms)
        missed_ms, self._due_ms = self._due_ms, now_ms + self._check_ms
        has_skipped = self._may_skip and late_ms >= self._check_ms
        effects: list[Send] = []
        idle: list[tuple[float, NodeId]] = []
        for node, peer in self._peers.items():
            if (sent_ms := self._signals.recent_senders.get(node)) is not None:
                is_earlier = has_skipped and sent_ms <= missed_ms and self._resumed_ms != now_ms
                self._mark_responsive(node, peer, missed_ms if is_earlier else now_ms)
            if peer.status != LEFT:
                self._check_peer(node, peer, now_ms, idle, effects)
        self._signals.recent_senders.clear()
        refill = PROBES_PER_CHECK * (2 if has_skipped else 1)
        self._local_budget = min(self._local_budget + refill, PROBES_BURST)
        self._remote_budget = min(self._remote_budget + refill, PROBES_BURST)
        if remote := self._round_trips.remote:
            distant = [each for each in idle if each[1] in remote]
            idle = [each for each in idle if each[1] not in remote]
            self._remote_budget = self._probe_idle(distant, self._remote_budget, now_ms, effects)
        self._local_budget = self._probe_idle(idle, self._local_budget, now_ms, effects)
        self._may_skip = all(map(self._is_settled, self._peers))
        return effects

    def deadline(self) -> float | None:
        if len(self._states) <= 1:
            return None
        return self._due_ms + self._check_ms if self._may_skip else self._due_ms

    def find_resumed_ms(self, now_ms: float) -> float:
        """Return when this node's last pause ended, even if no check has run since."""
        is_late = self._due_ms > 0 and now_ms - self._due_ms > PAUSE_CHECKS * self._check_ms
        return now_ms if is_late and self._peers else self._resumed_ms

    def views(self) -> dict[NodeId, PeerView]:
        return {node: peer.view() for node, peer in self._peers.items()}

    def reachable(self) -> list[NodeId]:
        """Return the linked, responsive peers in member order."""
        return [n for n, peer in self._peers.items() if peer.linked and peer.reached]

    def validate(self) -> None:
        self._states.validate()
        recent_senders, silent, held = self._signals
        assert held <= self._peers.keys(), "a non-member is held"
        assert len(self._relayed) <= RELAYED_PROBES_MAX, "too many relayed probes"
        for node, peer in self._peers.items():
            assert peer.reached or peer.awaited_ms is not None, "suspected without a probe"
            if peer.status == LEFT:
                assert node in held, "a peer that left is not held"
                assert not peer.reached, "a peer that left is responsive"
            elif not peer.reached:
                assert node in silent or node in recent_senders, (
                    "an unresponsive peer is not silent"
                )
            else:
                assert peer.status == ALIVE or node in held, "a responsive peer is suspect"
        own = self._states.of(self._me).status
        assert own == (LEFT if self._leaving else ALIVE), "wrong local status"

    def _sync_members(self, now_ms: float) -> None:
        members = self._states.members()
        if members == self._members:
            return
        old, self._peers, self._members = self._peers, {}, members
        for node in members:
            if node != self._me:
                self._peers[node] = old.get(node) or self._new_peer(node, now_ms)
        for node in old.keys() - self._peers.keys():
            self._signals.silent.discard(node)
            self._signals.held.discard(node)

    def _probe_idle(
        self, idle: list[tuple[float, NodeId]], budget: int, now_ms: float, effects: list[Send]
    ) -> int:
        """Spend a budget on the peers that are idle longest, and return the rest."""
        for _, node in sorted(idle)[:budget]:
            budget -= 1
            self._peers[node].awaited_ms = now_ms
            self._probe(node, self._peers[node], now_ms, effects)
        return budget

    def _is_settled(self, node: NodeId) -> bool:
        """Return whether the next check would leave this peer alone, even if it stays silent."""
        peer = self._peers[node]
        if not peer.reached or peer.status != ALIVE or self._states.of(node).status != ALIVE:
            return False
        if peer.awaited_ms is None:
            return self._due_ms - peer.heard_ms < self._interval_ms
        return self._due_ms - peer.awaited_ms <= self._compute_timeout_ms(node, peer)

    def _compute_timeout_ms(self, node: NodeId, peer: PeerHealth) -> float:
        return peer.timeout.ms() + self._round_trips.to_node_ms(node)

    def _choose_relays(self, target: NodeId) -> list[NodeId]:
        others = [other for other in self.reachable() if other != target]
        region_of = self._round_trips.remote.get
        near = [other for other in others if region_of(other) == region_of(target)]
        relays = self._rng.sample(near, RELAYS)
        far = [other for other in others if region_of(other) != region_of(target)]
        return relays + self._rng.sample(far, RELAYS - len(relays))

    def _new_peer(self, node: NodeId, now_ms: float) -> PeerHealth:
        timing = self._timing
        timeout = AdaptiveTimeout(timing.patience_ms_min, timing.patience_ms_max)
        return PeerHealth(timeout, now_ms, node in self._linked)

    def _mark_responsive(self, node: NodeId, peer: PeerHealth, now_ms: float) -> None:
        """Handle a peer that has sent a message since the last check."""
        if peer.status == LEFT:
            return
        peer.heard_ms, peer.awaited_ms = now_ms, None
        if peer.reached:
            return
        peer.reached = True
        self._signals.silent.discard(node)
        hold_ms = self._hold_ms(peer, now_ms)
        if hold_ms:
            self._metrics.flaps += 1
            self._signals.held.add(node)
            peer.held_until_ms = max(peer.held_until_ms, now_ms + hold_ms)
        peer.set_status(SUSPECT if now_ms < peer.held_until_ms else ALIVE, now_ms)

    def _check_peer(
        self,
        node: NodeId,
        peer: PeerHealth,
        now_ms: float,
        idle: list[tuple[float, NodeId]],
        effects: list[Send],
    ) -> None:
        """Update one peer. If it needs a probe, append (idle since, node) to `idle`."""
        if peer.reached and now_ms >= peer.held_until_ms:
            self._signals.held.discard(node)
            peer.set_status(ALIVE, now_ms)
        if peer.awaited_ms is None:
            suspected = self._states.of(node).status != ALIVE
            if suspected or now_ms - peer.heard_ms >= self._interval_ms:
                idle.append((-inf if suspected else peer.heard_ms, node))
        elif not peer.reached:
            self._escalate(node, peer, now_ms, effects)
        elif now_ms - peer.awaited_ms > self._compute_timeout_ms(node, peer):
            self._suspect(node, peer, now_ms, effects)

    def _suspect(self, node: NodeId, peer: PeerHealth, now_ms: float, effects: list[Send]) -> None:
        self._metrics.suspicions += 1
        self._signals.silent.add(node)
        peer.reached = False
        peer.suspected_ms = now_ms
        peer.count_suspicion(now_ms)
        peer.set_status(SUSPECT, now_ms)
        self._probe(node, peer, now_ms, effects)

    def _escalate(self, node: NodeId, peer: PeerHealth, now_ms: float, effects: list[Send]) -> None:
        """Keep probing an unresponsive peer, and move it toward DEAD."""
        if now_ms - peer.probed_ms >= self._interval_ms:
            self._probe(node, peer, now_ms, effects)
        timeout_ms = 2 * self._compute_timeout_ms(node, peer)
        incarnation = self._states.of(node).incarnation
        if peer.status == ALIVE:
            if now_ms - peer.relayed_ms > timeout_ms + self._interval_ms:
                peer.suspected_ms = now_ms
                peer.set_status(SUSPECT, now_ms)
        elif now_ms - peer.suspected_ms > timeout_ms + self._timing.suspicion_ms:
            self._states.merge(node, MemberState(incarnation, DEAD))
            peer.set_status(DEAD, now_ms)
        elif now_ms - peer.suspected_ms > timeout_ms:
            self._states.merge(node, MemberState(incarnation, SUSPECT))

    def _probe(self, node: NodeId, peer: PeerHealth, now_ms: float, effects: list[Send]) -> None:
        """Probe a peer directly and, if it is suspect, through relays."""
        peer.probed_ms = now_ms
        if peer.linked:
            if not peer.probe_id:
                peer.probe_id, peer.probe_ms = self._next_id(), now_ms
            self._metrics.probes += 1
            effects.append(Send(node, Probe(PROBE, peer.probe_id, *self._states.of(node))))
        if peer.reached or peer.status == DEAD:
            return
        for other in self._choose_relays(node):
            self._metrics.probes += 1
            effects.append(Send(other, ProbeFor(PROBE_FOR, self._next_id(), node)))

    def _mark_left(self, node: NodeId, peer: PeerHealth, now_ms: float) -> None:
        peer.set_status(LEFT, now_ms)
        peer.reached = False
        peer.awaited_ms = now_ms
        self._signals.held.add(node)

    def _mark_rejoined(self, node: NodeId, peer: PeerHealth, now_ms: float) -> None:
        """Revive a peer that had left and has restarted."""
        if peer.status == LEFT:
            peer.set_status(ALIVE, now_ms)
            peer.reached = node in self._signals.recent_senders
            peer.awaited_ms = peer.relayed_ms = now_ms
            self._signals.held.discard(node)
            if not peer.reached:
                self._signals.silent.add(node)

    def _mark_indirectly_alive(self, node: NodeId, peer: PeerHealth, now_ms: float) -> None:
        """Accept second-hand evidence unless there is a message from the peer itself."""
        if not peer.reached and peer.status != LEFT and node not in self._signals.recent_senders:
            peer.relayed_ms = now_ms
            peer.set_status(ALIVE, now_ms)

    def _hold_ms(self, peer: PeerHealth, now_ms: float) -> float:
        """Return how long a returning peer stays suspect; 0 unless it is flapping."""
        score = peer.score(now_ms)
        if score <= FLAPS_TOLERATED:
            return 0.0
        doubled: float = self._interval_ms * 2.0 ** min(score, 16.0)
        return min(doubled, float(self._timing.hold_ms_max))

    def _next_id(self) -> int:
        self._last_id += 1
        return self._last_id
