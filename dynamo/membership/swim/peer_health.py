"""The failure detector's per-peer state."""

from math import inf
from typing import NamedTuple

from dynamo.membership.swim.adaptive_timeout import AdaptiveTimeout
from dynamo.membership.swim.member_state import ALIVE, STATUS_NAMES
from dynamo.model.types import NodeId

FLAP_HALF_LIFE_MS = 60_000.0
"""Half-life of a peer's flap score. Raising it keeps a flapping peer suspect longer; lowering it
trusts the peer sooner."""


class PeerSignals(NamedTuple):
    """What both the detector and the coordinators read and update."""

    recent_senders: dict[NodeId, float]
    """The time of each peer's latest message since the last check."""
    silent: set[NodeId]
    """Peers with an overdue response. Any message removes a peer at once."""
    held: set[NodeId]
    """Peers to avoid even if they respond, because they have left or are flapping."""


class PeerView(NamedTuple):
    """A peer's state, for status reports."""

    state: str
    since_ms: float
    reached: bool
    """Whether it responds to this node. A live peer may be reachable only by others."""


class PeerHealth:
    __slots__ = (
        "_score",
        "_scored_ms",
        "awaited_ms",
        "heard_ms",
        "held_until_ms",
        "linked",
        "probe_id",
        "probe_ms",
        "probed_ms",
        "reached",
        "relayed_ms",
        "since_ms",
        "status",
        "suspected_ms",
        "timeout",
    )

    def __init__(self, timeout: AdaptiveTimeout, now_ms: float, linked: bool) -> None:
        self.timeout, self.linked = timeout, linked
        self.status, self.since_ms = ALIVE, now_ms
        self.reached = True
        self.heard_ms = now_ms
        self.awaited_ms: float | None = None if linked else now_ms
        """Since when a response is outstanding. A missing link counts as one."""
        self.probe_id, self.probe_ms = 0, 0.0
        """Id and send time of the oldest unanswered probe."""
        self.probed_ms = self.suspected_ms = self.relayed_ms = -inf
        """Times of the last probe, the start of suspicion, and the last relayed response."""
        self._score, self._scored_ms = 0.0, now_ms
        self.held_until_ms = 0.0

    def set_status(self, status: int, now_ms: float) -> None:
        if self.status != status:
            self.status, self.since_ms = status, now_ms

    def view(self) -> PeerView:
        return PeerView(STATUS_NAMES[self.status], self.since_ms, self.reached)

    def count_suspicion(self, now_ms: float) -> None:
        self._score, self._scored_ms = self.score(now_ms) + 1, now_ms

    def score(self, now_ms: float) -> float:
        """Return the exponentially decayed number of suspicions."""
        decay: float = 0.5 ** ((now_ms - self._scored_ms) / FLAP_HALF_LIFE_MS)
        return self._score * decay

    def discount_pause(self, ms: float) -> None:
        """Shift all timers by the time for which this node was paused."""
        self.heard_ms += ms
        self.probe_ms += ms
        self.probed_ms += ms
        self.suspected_ms += ms
        self.relayed_ms += ms
        if self.awaited_ms is not None:
            self.awaited_ms += ms
