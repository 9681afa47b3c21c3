"""Combines the failure detector and gossip, which share one table of member states."""

from collections.abc import Container, Sequence
from math import inf
from typing import Any

from dynamo.component import Component, Handler
from dynamo.limits import Timing
from dynamo.membership.swim.detector import FailureDetector
from dynamo.membership.swim.gossip import Gossip
from dynamo.membership.swim.member_state import ALIVE, MemberState, MemberStates, first_incarnation
from dynamo.membership.swim.peer_health import PeerSignals, PeerView
from dynamo.messages.events import Effect, Send
from dynamo.messages.gossip import (
    CLOCK_HOLD,
    CLOCK_REQUEST,
    CLOCK_RESPONSE,
    ClockHold,
    ClockRequest,
    ClockResponse,
    GossipPull,
    GossipPush,
    Probe,
    ProbedFor,
    ProbeFor,
    ProbeResponse,
)
from dynamo.metrics import Metrics
from dynamo.model.clock_hold import HoldPeriod
from dynamo.model.cluster_time import ClockReading, ClusterTime
from dynamo.model.round_trips import RoundTrips
from dynamo.model.types import Instant, NodeId
from dynamo.util.rng import SeededRng

MS_PER_S = 1000


class SwimService(Component):
    """Tracks peer liveness, so that coordinators try unresponsive peers last."""

    is_self_contained = True

    def __init__(
        self,
        me: NodeId,
        members: Sequence[NodeId],
        ring_epoch: int,
        boot_count: int,
        seed: int,
        signals: PeerSignals,
        timing: Timing,
        metrics: Metrics,
        clocks: ClusterTime | None = None,
        round_trips: RoundTrips | None = None,
        linked: Container[NodeId] = (),
    ) -> None:
        """`seed` determines random choices and probe ids. `clocks` receives the peers'
        wall-clock samples, and `round_trips` those of the distance. The peers in `linked` are asked
        for their clocks."""
        self._round_trips = round_trips or RoundTrips()
        self._clocks = clocks or ClusterTime()
        self._linked = linked
        states, rng = MemberStates(members), SeededRng(seed)
        states.merge(me, MemberState(first_incarnation(boot_count), ALIVE))
        interval_ms = float(timing.probe_interval_ms)
        self._states = states
        self._detector = FailureDetector(
            me, states, signals, timing, rng, metrics, seed, self._round_trips
        )
        self._gossip = Gossip(states, ring_epoch, rng, interval_ms)
        self._up: set[NodeId] = set()
        self._asked_back_ms: dict[NodeId, int] = {}
        """When each unanswered clock request was sent in reply to a peer's. A second one would
        learn nothing, and two nodes that each see the other behind would pile them up."""
        self._now_ms = 0.0
        self._leaving = False

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            Probe: lambda source, message, _: self._detector.on_probe(source, message),
            ProbeFor: lambda source, message, _: self._detector.on_relay_request(source, message),
            ProbeResponse: self._on_probe_response,
            ProbedFor: self._on_relay_response,
            GossipPush: self._on_gossip,
            GossipPull: self._on_gossip,
            ClockRequest: self._on_clock_request,
            ClockResponse: self._on_clock_response,
            ClockHold: self._on_clock_hold,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Register new links, then run the checks and gossip that are due."""
        self._now_ms = now_ms
        effects: list[Effect] = []
        for node in self._states.members():
            if node in up and node not in self._up:
                self._up.add(node)
                self._detector.linked(node, now_ms)
        effects += self._detector.advance(now_ms)
        peers = self._detector.reachable()
        if self._leaving:
            self._leaving = False
            return effects + self._gossip.push_to_all(now_ms, peers)
        if remote := self._round_trips.remote:  # a response could be matched with a later push
            peers = [n for n in peers if n not in remote or not self._gossip.is_awaiting(n)]
        for push in self._gossip.advance(now_ms, peers):
            effects.append(push)
            if push.to in self._linked:
                effects.append(Send(push.to, ClockRequest(CLOCK_REQUEST, int(now_ms))))
        return effects

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._up.discard(node)
        self._detector.lost(node, now_ms)
        self._gossip.lost(node)
        self._clocks.forget(node)
        self._asked_back_ms.pop(node, None)
        return []

    def compare_clocks(self, now: Instant) -> list[Effect]:
        """Ask every peer for its clock at once, because all may have been stepped together."""
        effects: list[Effect] = []
        for peer in sorted(node for node in self._up if node in self._linked):
            request = ClockRequest(CLOCK_REQUEST, int(now.monotonic_ms))
            effects += [*self._share_hold(peer, now), Send(peer, request)]
        return effects

    def leave(self) -> None:
        """Announce a graceful shutdown at the next tick."""
        self._detector.leave()
        self._leaving = True

    def ring_changed(self, members: Sequence[NodeId], ring_epoch: int) -> None:
        self._states.keep(members)
        self._gossip.ring_changed(ring_epoch)

    def deadline(self) -> float | None:
        """Gossip has no wake-up of its own, and is sent with the next check."""
        check_ms = self._detector.deadline()
        return self._now_ms if self._leaving and check_ms is not None else check_ms

    def validate(self) -> None:
        self._detector.validate()
        self._gossip.validate()

    def views(self) -> dict[NodeId, PeerView]:
        return self._detector.views()

    def list_reachable(self) -> list[NodeId]:
        """Return the linked, responsive peers."""
        return self._detector.reachable()

    def find_resumed_ms(self, now_ms: float) -> float:
        return self._detector.find_resumed_ms(now_ms)

    def status(self, now_ms: float) -> dict[str, Any]:
        members = {
            node: {
                "state": view.state,
                "for_s": round(max(now_ms - view.since_ms, 0.0) / MS_PER_S, 1),
                "answers": view.reached,
                "clock_ahead_ms": self._clocks.measure_ahead_ms(node),
            }
            for node, view in self._detector.views().items()
        }
        return {
            "members": members,
            "ring_epoch_newest": self._gossip.newest_epoch,
            "clock": self._clocks.status(),
        }

    def _on_clock_request(self, source: NodeId, message: ClockRequest, now: Instant) -> list[Send]:
        reading = self._clocks.report(now)
        response = ClockResponse(CLOCK_RESPONSE, message.sent_ms, *reading)
        sends = [*self._share_hold(source, now), Send(source, response)]
        # A peer that is behind delays expiry, and may just have caught up.
        if self._clocks.is_behind(source) and source not in self._asked_back_ms:
            self._asked_back_ms[source] = sent_ms = int(now.monotonic_ms)
            sends.append(Send(source, ClockRequest(CLOCK_REQUEST, sent_ms)))
        return sends

    def _share_hold(self, peer: NodeId, now: Instant) -> list[Send]:
        if not self._clocks.hold or peer not in self._linked:
            return []
        periods = tuple((each.until_ms, each.behind_ms) for each in self._clocks.hold)
        return [Send(peer, ClockHold(CLOCK_HOLD, self._clocks.report(now).clock_ms, periods))]

    def _on_clock_hold(self, source: NodeId, message: ClockHold, now: Instant) -> list[Send]:
        hold = tuple(map(HoldPeriod._make, message.periods))
        self._clocks.learn_hold(hold, message.clock_ms, now.monotonic_ms)
        return []

    def _on_clock_response(
        self, source: NodeId, message: ClockResponse, now: Instant
    ) -> list[Send]:
        if message.sent_ms >= self._asked_back_ms.get(source, inf):
            del self._asked_back_ms[source]
        if (took_ms := now.monotonic_ms - message.sent_ms) >= 0:
            reading = ClockReading(message.clock_ms, message.time_ms, message.is_confirmed)
            self._clocks.learn(source, reading, took_ms, now.monotonic_ms)
        return []

    def _on_probe_response(
        self, source: NodeId, message: ProbeResponse, now: Instant
    ) -> list[Send]:
        return self._detector.on_probe_response(source, message, now.monotonic_ms)

    def _on_relay_response(self, source: NodeId, message: ProbedFor, now: Instant) -> list[Send]:
        self._detector.on_relay_response(message, now.monotonic_ms)
        return []

    def _on_gossip(
        self, source: NodeId, message: GossipPush | GossipPull, now: Instant
    ) -> list[Send]:
        result = self._gossip.handle(source, message, *now)
        if result.took_ms is not None and type(message) is GossipPull:
            self._detector.learn(source, result.took_ms)
        for node, state in result.changed:
            self._detector.on_gossip(node, state, now.monotonic_ms)
        return result.effects
