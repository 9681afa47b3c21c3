"""Peer health as seen from a coordinator's own traffic (Dynamo paper, section 4.8.3).

This local view only routes requests; it never moves data. A peer that has sent nothing for
`SUSPECT_AFTER_MS` with a request outstanding is *suspect*: reads prefer other replicas. After
`SILENT_AFTER_MS`, or when it misses SWIM probes, it is *silent* until its next message: writes
still go to it, and on sloppy tables to a fallback as well. For a peer in another region, both
thresholds are longer by the round trip.

A peer that answers, but late, is probed, and stays suspect for as long as `outliers` ejects it.
"""

from collections.abc import Collection
from typing import Final

from dynamo.model.cluster_time import ClusterTime
from dynamo.model.outliers import SLOW_MS_MIN, OutlierDetector, compute_slow_ms
from dynamo.model.round_trips import RoundTrips
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of

SUSPECT_AFTER_MS: Final = 150.0
"""Raising it: a stalled peer delays reads longer; lowering it: brief pauses look like failures."""
SILENT_AFTER_MS: Final = 300.0
"""Raising it: writes wait longer before using a fallback; lowering it: more hints."""
NOTICED_AFTER_MS: Final = 100.0
"""Interval between checks for slow writes. Raising it: silent peers are found later; lowering it:
more timer work."""
LATENCY_WEIGHT: Final = 0.1
"""Weight of the latest sample in a peer's moving average latency."""
QUANTILE: Final = 0.95
HEDGE_BURST: Final = 32.0
"""Capacity of the token bucket for hedged reads."""


class Peers:
    """Links, latencies and the hedge budget."""

    def __init__(self, hedge_ms_min: float, hedge_ms_max: float, hedge_share: float) -> None:
        self.up: set[NodeId] = set()
        self.connected_ms: float | None = None
        """When this node last went from no link with another node to one."""
        self.clocks = ClusterTime()
        self.round_trips = RoundTrips()
        self.remote: set[NodeId] = set()
        """The members in other regions."""
        self.recent_senders: dict[NodeId, float] = {}
        """When each peer was last heard from, since the failure detector last checked."""
        self.silent: set[NodeId] = set()
        """Usually empty; see the module docstring."""
        self.held: set[NodeId] = set()
        """Flapping peers, which the failure detector suspects even while they respond."""
        self.members: Collection[NodeId] = ()
        self.outliers = OutlierDetector(self)
        self._latency: dict[NodeId, float] = {}
        self._waiting_since: dict[NodeId, float] = {}
        self._hedge_min, self._hedge_max = hedge_ms_min, hedge_ms_max
        self._share = hedge_share
        self._tokens = HEDGE_BURST if hedge_share else 0.0
        self._quantile = hedge_ms_min

    def locate(self, remote: dict[NodeId, str]) -> None:
        """Set the members in other regions, each with its region's name."""
        self.remote = set(remote)
        self.round_trips.locate(remote)

    def linked(self, node: NodeId) -> None:
        """Mark the peer as connected."""
        self.up.add(node)
        self._waiting_since.pop(node, None)
        self._latency.setdefault(node, 0.0)

    def lost(self, node: NodeId) -> None:
        """Mark the peer as disconnected."""
        self.up.discard(node)
        self._waiting_since.pop(node, None)

    def measure_connected_ms(self, now_ms: float) -> float:
        """Return how long the peers have had to dial this node, since it started or was cut off."""
        if self.connected_ms is None:
            self.connected_ms = now_ms
        return now_ms - self.connected_ms

    def record_request(self, node: NodeId, now_ms: float) -> None:
        """Record that a read was sent to the peer."""
        self._waiting_since.setdefault(node, now_ms)

    def record_message(self, node: NodeId, now_ms: float) -> None:
        """Record that a message arrived from the peer."""
        self.recent_senders[node] = now_ms
        if node in self._waiting_since:
            took_ms = now_ms - self._waiting_since.pop(node)
            if took_ms > SLOW_MS_MIN:
                self.note_latency(node, took_ms)
        if self.silent:
            self.silent.discard(node)

    def note_latency(self, node: NodeId, took_ms: float) -> None:
        """Have the peer probed if a request has taken, or has waited, much longer than usual."""
        if took_ms > compute_slow_ms(self.get_usual_ms(), self.round_trips.to_node_ms(node)):
            self.outliers.watch(node)

    def answered(self, node: NodeId, took_ms: float) -> None:
        """Update the peer's mean read latency and the quantile estimate across local peers."""
        mean = self._latency.get(node, 0.0)
        if node in self.remote:  # its mean is the time beyond the round trip
            took_ms = max(took_ms - self.round_trips.to_node_ms(node), 0.0)
            self._latency[node] = mean + LATENCY_WEIGHT * (took_ms - mean)
            return
        self._latency[node] = mean + LATENCY_WEIGHT * (took_ms - mean)
        step = 0.05 * max(self._quantile, 0.1)
        self._quantile += step * (QUANTILE if took_ms > self._quantile else QUANTILE - 1)

    def is_suspect(self, node: NodeId, now_ms: float) -> bool:
        """Return whether the peer is overdue, flapping or slow."""
        return node in self.held or node in self.outliers.ejected or self.is_overdue(node, now_ms)

    def list_unresponsive(self) -> set[NodeId]:
        """Return the peers for which a request should not wait if it has an alternative."""
        return self.silent | self.outliers.ejected

    def is_overdue(self, node: NodeId, now_ms: float) -> bool:
        """Return whether the peer is silent or has left a request unanswered for too long."""
        if node in self.silent:
            return True
        since = self._waiting_since.get(node)
        if since is None or now_ms - since <= SUSPECT_AFTER_MS:
            return False
        return now_ms - since > SUSPECT_AFTER_MS + self.round_trips.to_node_ms(node)

    def note_slow_write(self, node: NodeId, now_ms: float) -> None:
        """Record that a write has waited at least `NOTICED_AFTER_MS` for the peer."""
        since = self._waiting_since.setdefault(node, now_ms - NOTICED_AFTER_MS)
        self.note_latency(node, now_ms - since)
        if now_ms - since >= SILENT_AFTER_MS + self.round_trips.to_node_ms(node):
            self.silent.add(node)

    def by_preference(self, nodes: list[NodeId], now_ms: float) -> list[NodeId]:
        """Return the connected nodes, fastest first and suspects last."""
        linked = [node for node in nodes if node in self.up]
        if len(linked) > 1:
            latency = self._latency
            if self.remote and not self.remote.isdisjoint(linked):
                latency = {n: latency[n] + self.round_trips.to_node_ms(n) for n in linked}
            linked.sort(key=lambda node: (self.is_suspect(node, now_ms), latency[node]))
        return linked

    def hedge_delay_ms(self) -> float:
        """Return how long a read waits before trying another replica."""
        return min(max(self._quantile, self._hedge_min), self._hedge_max)

    def earn_hedge(self) -> None:
        """Add one read's share to the hedge budget."""
        if self._tokens < HEDGE_BURST:
            self._tokens += self._share

    def may_hedge(self) -> bool:
        """Spend a hedge token if one is available."""
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True

    # The outlier detector's `Candidates`

    def list_members(self) -> Collection[NodeId]:
        return self.members

    def is_linked(self, node: NodeId) -> bool:
        return node in self.up

    def choose_reference(self, node: NodeId) -> NodeId | None:
        """Prefer another machine, since workers share a disk, and then the fastest peer."""
        usable = [
            (node_of(each) == node_of(node), each in self.remote, self._latency[each], each)
            for each in self.up - self.list_unresponsive()
            if each != node
        ]
        return min(usable)[-1] if usable else None

    def get_round_trip_ms(self, node: NodeId) -> float:
        return self.round_trips.to_node_ms(node)

    def get_usual_ms(self) -> float:
        """Return the second-highest mean read latency, which one slow peer cannot raise."""
        means = sorted([self._latency[node] for node in self.up])
        return means[-2] if len(means) > 1 else 0.0
