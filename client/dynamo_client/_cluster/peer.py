"""The client's state for one node: connection, latency and load.

    score = (requests in flight + 1) x mean latency

Reads prefer the lowest score. The mean decays without new samples, so a node that was slow is
eventually tried again. A node that `slow_nodes` has ejected is tried last for every request.
"""

from collections.abc import Callable
from math import inf
from typing import Any, Final

from dynamo.messages.catch_up import CATCH_UP_WATCH
from dynamo.model.outliers import SLOW_MS_MIN
from dynamo.model.types import NodeId, PartitionId, TableId
from dynamo.wire import Link

IN_FLIGHT_MAX = 1024
"""Requests in flight on one link; more wait for a slot. A node refuses more than that."""

SUSPECT_AFTER_MS: Final = 150.0
"""A node that leaves requests unanswered for this long, plus its round trip, is tried last."""

LATENCY_WEIGHT: Final = 0.1
"""The newest sample's weight in the moving average."""

REJECTION_PENALTY_MS: Final = 100.0
"""The minimum time a node is tried last after it rejects a write. Raising it leaves a recovered
node idle longer; lowering it costs more round trips and prolongs an overload."""

FIT_FOR_MS: Final = 5.0
"""How long a passed probe or an unrepeatable write's success spares the next such write a probe.
Raising it lets more of them follow a fault into the node; lowering it causes more probes."""

LATENCY_DECAY: Final = 0.9
LATENCY_MS_MIN: Final = 0.05
"""Keeps the mean above zero, so that in-flight requests always affect the score."""


class Peer:
    """One node, mutable; kept for as long as the node is a member."""

    __slots__ = (
        "address",
        "answered_batch_ms",
        "behind",
        "behind_since",
        "fit_until_ms",
        "has_new_sample",
        "in_flight",
        "is_awaited",
        "is_ejected",
        "latency_ms",
        "link",
        "linked_since_s",
        "node",
        "on_slow",
        "overtaken_wait_ms",
        "progress_ms",
        "progress_took_ms",
        "reason",
        "refusal_ms",
        "refuses_until_ms",
        "route",
        "rtt_ms",
        "score",
        "stalled_turns",
        "suspect_after_ms",
        "turns",
        "waiting_since_ms",
        "watched_link",
    )

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.address: tuple[str, int] | None = None
        """The address that the cluster advertises for it."""
        self.route: tuple[str, int] | None = None
        """The address that last led to it, which may be a seed such as a port forward."""
        self.link: Link | None = None
        self.linked_since_s = 0.0
        self.reason = ""
        """Why there is no link; empty while a dial is pending."""
        self.is_awaited = False
        """Whether requests wait for a link even after a failed dial, as for a shared store."""
        self.in_flight = 0
        self.latency_ms = self.score = LATENCY_MS_MIN
        self.has_new_sample = False
        self.waiting_since_ms = 0.0
        self.overtaken_wait_ms = 0.0
        """The `waiting_since_ms` of the last silence in which a request left the node."""
        self.progress_ms = -inf
        """When it last passed a probe or acknowledged a call's write."""
        self.progress_took_ms = 0.0
        """The latency of that probe or write, without the distance."""
        self.answered_batch_ms = -inf
        self.refusal_ms = self.refuses_until_ms = 0.0
        self.rtt_ms = 0.0
        """The round trip to its region; 0 for a nearby one, and without regions."""
        self.suspect_after_ms = SUSPECT_AFTER_MS
        self.is_ejected = False
        self.behind: frozenset[TableId] = frozenset()
        """The tables in which the node has said, on `watched_link`, that it is catching up."""
        self.behind_since = 0
        """`Calls.changes` when it began to catch up, which orders the nodes."""
        self.watched_link: Link | None = None
        self.fit_until_ms = -inf
        """Until when it may get a write that cannot be repeated, without a probe."""
        self.turns: dict[int, tuple[PartitionId, float]] = {}
        """By call id, the partition and the end of each turn that this client has at the node."""
        self.stalled_turns = 0
        """Since its ejection: the turns that ran out, and the heartbeats that it missed."""
        self.on_slow: Callable[[Peer, float], None] = lambda peer, took_ms: None
        """Called with the latency of each read that took more than SLOW_MS_MIN."""

    def set_round_trip(self, rtt_ms: float) -> None:
        """Allow for the distance to the node, in its timeouts and as its lowest latency."""
        self.rtt_ms, self.suspect_after_ms = rtt_ms, SUSPECT_AFTER_MS + rtt_ms
        self.latency_ms = max(self.latency_ms, rtt_ms)
        self.score = (self.in_flight + 1) * self.latency_ms

    def check_current(self, table: TableId) -> bool:
        """Return whether the node is not catching up in a table, and subscribe to changes.

        Check again when the response arrives: a notice may have preceded it.
        """
        link = self.link
        if link is not self.watched_link:
            self.watched_link, self.behind = link, frozenset()
            if link is not None:
                link.send((CATCH_UP_WATCH, 0))
        return table not in self.behind

    def send_read(self, request: tuple[Any, ...], deadline_ms: float, now_ms: float) -> None:
        """Send a direct read, with its timeout."""
        link = self.link
        assert link is not None, "only linked nodes are asked"
        request += (int(deadline_ms - now_ms) + 1 if deadline_ms > now_ms else 1,)
        link.send(request)

    def record_request(self, now_ms: float) -> None:
        self.in_flight = in_flight = self.in_flight + 1
        self.score = (in_flight + 1) * self.latency_ms
        if not self.waiting_since_ms:
            self.waiting_since_ms = now_ms

    def record_response(self, took_ms: float) -> None:
        self.in_flight = in_flight = self.in_flight - 1
        self.latency_ms += LATENCY_WEIGHT * (max(took_ms, LATENCY_MS_MIN) - self.latency_ms)
        self.score = (in_flight + 1) * self.latency_ms
        self.has_new_sample = True
        if took_ms > SLOW_MS_MIN:
            self.on_slow(self, took_ms)

    def release_slot(self, took_ms: float = 0.0) -> None:
        """Free a request's slot. `took_ms` is a lower bound on its latency."""
        self.in_flight -= 1
        if took_ms > self.latency_ms:
            self.latency_ms += LATENCY_WEIGHT * (took_ms - self.latency_ms)
            self.has_new_sample = True
        self.score = (self.in_flight + 1) * self.latency_ms
        if took_ms > SLOW_MS_MIN:
            self.on_slow(self, took_ms)

    def record_write_rejection(self, now_ms: float, retry_after_ms: float) -> None:
        """Avoid this node for writes for a while, because it is overloaded or stopping."""
        self.refusal_ms = max(retry_after_ms, REJECTION_PENALTY_MS)
        self.refuses_until_ms = now_ms + self.refusal_ms

    def record_write_attempt(self, now_ms: float) -> None:
        """After a rejection, treat this write as a probe and send others elsewhere meanwhile."""
        if self.refusal_ms:
            self.refuses_until_ms = now_ms + self.refusal_ms

    def record_write_success(self) -> None:
        self.refusal_ms = self.refuses_until_ms = 0.0

    def record_progress(self, now_ms: float, took_ms: float) -> None:
        self.progress_ms = now_ms
        self.progress_took_ms = took_ms

    def record_stall(self, now_ms: float) -> None:
        """Treat the node as silent until its next message."""
        self.overtaken_wait_ms = self.waiting_since_ms = self.waiting_since_ms or now_ms

    def record_fitness(self, now_ms: float) -> None:
        """Note that the node has just shown that it can complete a write."""
        self.fit_until_ms = now_ms + FIT_FOR_MS

    def rejects_writes(self, now_ms: float) -> bool:
        """Return whether the node rejected a write recently."""
        return now_ms < self.refuses_until_ms

    def decay_latency(self) -> None:
        """Decay the mean latency if there was no sample since the last call."""
        if not self.has_new_sample:
            self.latency_ms = max(self.latency_ms * LATENCY_DECAY, LATENCY_MS_MIN, self.rtt_ms)
            self.score = (self.in_flight + 1) * self.latency_ms
        self.has_new_sample = False

    def has_turn(self, partition: PartitionId | None, now_ms: float) -> bool:
        """Return whether a partition's writes must come here even if the node is ejected."""
        return any(at == partition and now_ms < ends_ms for at, ends_ms in self.turns.values())

    def is_suspect(self, now_ms: float) -> bool:
        """Return whether to try the node last, because it is ejected or silent."""
        return self.is_ejected or self.is_silent(now_ms)

    def is_silent(self, now_ms: float) -> bool:
        """Return whether the node has been silent too long with requests pending."""
        since = self.waiting_since_ms
        return since > 0 and (
            now_ms - since > self.suspect_after_ms or since == self.overtaken_wait_ms
        )

    @property
    def is_undecided(self) -> bool:
        """Whether the peer has no link yet, but may connect at any moment."""
        return self.link is None and (self.is_awaited or not self.reason)


def get_round_trip_ms(peer: Peer) -> float:
    """The first sort key across regions, where requests in flight mean distance and not load."""
    return peer.rtt_ms
