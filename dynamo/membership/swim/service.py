"""Combines the failure detector and gossip, which share one table of member states."""

from collections.abc import Sequence
from typing import Any

from dynamo.component import Component, Handler
from dynamo.limits import Timing
from dynamo.membership.swim.detector import FailureDetector
from dynamo.membership.swim.gossip import Gossip
from dynamo.membership.swim.member_state import ALIVE, MemberState, MemberStates, first_incarnation
from dynamo.membership.swim.peer_health import PeerSignals, PeerView
from dynamo.messages.events import Effect, Send
from dynamo.messages.gossip import (
    GossipPull,
    GossipPush,
    Probe,
    ProbedFor,
    ProbeFor,
    ProbeResponse,
)
from dynamo.metrics import Metrics
from dynamo.model.types import Instant, NodeId
from dynamo.util.clock_skew import ClockSkew
from dynamo.util.rng import SeededRng
from dynamo.util.round_trips import RoundTrips

MS_PER_S = 1000
CLOCK_DELAY_MS_MAX = 100.0
"""A response from another region that is later than this, beyond the round trip, does not replace
the estimate of that peer's clock: half of the delay would count as skew."""


class SwimService(Component):
    """Tracks peer liveness, so that coordinators try unresponsive peers last."""

    def __init__(
        self,
        me: NodeId,
        members: Sequence[NodeId],
        ring_epoch: int,
        start: int,
        seed: int,
        signs: PeerSignals,
        timing: Timing,
        metrics: Metrics,
        clocks: ClockSkew | None = None,
        round_trips: RoundTrips | None = None,
    ) -> None:
        """`start` is the boot count. `seed` determines random choices and probe ids. `clocks`
        receives the peers' wall-clock samples, and `round_trips` those of the distance."""
        self._round_trips = round_trips or RoundTrips()
        self._me, self._clocks = me, clocks or ClockSkew()
        states, rng = MemberStates(members), SeededRng(seed)
        states.merge(me, MemberState(first_incarnation(start), ALIVE))
        interval_ms = float(timing.probe_interval_ms)
        self._states = states
        self._detector = FailureDetector(
            me, states, signs, timing, rng, metrics, seed, self._round_trips
        )
        self._gossip = Gossip(me, states, ring_epoch, rng, interval_ms)
        self._up: set[NodeId] = set()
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
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """Register new links, then run the checks and gossip that are due."""
        self._now_ms = now_ms
        for node in self._states.members():
            if node in up and node not in self._up:
                self._up.add(node)
                self._detector.linked(node, now_ms)
        effects: list[Effect] = list(self._detector.advance(now_ms))
        peers = self._detector.reachable()
        if self._leaving:
            self._leaving = False
            return effects + self._gossip.push_to_all(now_ms, peers)
        if remote := self._round_trips.remote:  # a response could be matched with a later push
            peers = [n for n in peers if n not in remote or not self._gossip.is_awaiting(n)]
        return effects + self._gossip.advance(now_ms, peers)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._up.discard(node)
        self._detector.lost(node, now_ms)
        self._gossip.lost(node)
        return []

    def leave(self) -> None:
        """Announce a graceful shutdown at the next tick."""
        self._detector.leave()
        self._leaving = True

    def ring_changed(self, members: Sequence[NodeId], ring_epoch: int) -> None:
        self._states.keep(members)
        self._clocks.keep(members)
        self._gossip.ring_changed(ring_epoch)

    def deadline(self) -> float | None:
        check_ms, gossip_ms = self._detector.deadline(), self._gossip.deadline()
        if check_ms is None or gossip_ms is None:
            return None
        return self._now_ms if self._leaving else min(check_ms, gossip_ms)

    def validate(self) -> None:
        self._detector.validate()
        self._gossip.validate()

    def views(self) -> dict[NodeId, PeerView]:
        return self._detector.views()

    def newest_ring(self) -> tuple[int, NodeId]:
        """Return the highest gossiped ring epoch and a node that has it."""
        return self._gossip.newest

    def status(self, now_ms: float) -> dict[str, Any]:
        members = {
            node: {
                "state": view.state,
                "for_s": round(max(now_ms - view.since_ms, 0.0) / MS_PER_S, 1),
                "answers": view.reached,
                "clock_ahead_ms": self._clocks.ahead_ms.get(node, 0),
            }
            for node, view in self._detector.views().items()
        }
        return {"members": members, "ring_epoch_newest": self._gossip.newest[0]}

    def _is_delayed(self, node: NodeId, took_ms: float) -> bool:
        trips = self._round_trips
        return node in trips.remote and took_ms > trips.to_node_ms(node) + CLOCK_DELAY_MS_MAX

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
            if not self._is_delayed(source, result.took_ms) or source not in self._clocks.ahead_ms:
                self._clocks.learn(source, message.wall_ms, result.took_ms, now.wall_ms)
        for node, state in result.changed:
            self._detector.on_gossip(node, state, now.monotonic_ms)
        return result.effects
