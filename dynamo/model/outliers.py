"""Finds the nodes that work much worse than the others, for clients and coordinators.

    trusted ──a slow or failed request──▶ watched ──two failed probes──▶ ejected
       ▲                                     │                              │
       └────────── a run of good probes ─────┴──────────────────────────────┘

Requests differ in size and contention, so a slow one only starts the probing. A probe that is late
is repeated at a reference node, and fails only if that node does much better. Load that slows every
node, and a pause of the caller, therefore eject nobody.

Invariants: an ejection leaves fewer than half of the members ejected, or only workers of one node.
It only orders the members, so no guarantee depends on it. A trusted member is not probed.

The client stops avoiding a slow node once the node has passed 40 probes, or up to 160 if it has
been slow several times. That takes 2 to 32 s, because a busy client probes more often.

See design/requests.md#slow-nodes.
"""

from collections.abc import Callable, Collection
from math import inf
from typing import Final, NamedTuple, Protocol

from dynamo.model.types import NodeId
from dynamo.model.workers import node_of

SLOW_MS_MIN: Final = 15.0
SLOW_FACTOR: Final = 2.0
"""A response is slow after SLOW_FACTOR times the usual latency plus SLOW_MS_MIN. Raising them
leaves a slightly slow node in use; lowering them ejects nodes for scheduling noise."""
PROBE_INTERVAL_MS: Final = 50.0
"""The pause between probes of one node, including the round trip to its region. Raising it lets
short stalls fall between them."""
FAILED_PAUSE_MS: Final = 500.0
"""The pause after a failed probe of an ejected node. It limits the traffic during a long fault."""
SPARSE_INTERVAL_MS: Final = 1000.0
SPARSE_PASSES: Final = 5
"""The pause after a good probe that exceeds the caller's budget, and how many good probes the next
one counts for. Lowering the pause lets many idle clients load the nodes."""
PROBE_TIMEOUT_MS: Final = 1000.0
FAILURES_TO_EJECT: Final = 2
FAILURES_TO_CONFIRM: Final = 4
"""Consecutive failed probes that show a lasting fault. They take longer than FAILED_PAUSE_MS."""
PASSES_TO_TRUST: Final = 20
"""Consecutive good probes that end the watch of a node that was not ejected. One failure after so
many could not eject a node, so it does not keep one ejected either."""
PASSES_TO_RETURN_MIN: Final = 40
PASSES_TO_RETURN_MAX: Final = 160
"""Good probes that end an ejection. The number doubles with each relapse. Raising them
leaves a recovered node idle longer; lowering them lets a lossy one return by chance."""
RELAPSE_MS: Final = 60_000.0
"""An ejection within this time of the node's last return is a relapse."""
PASSES_TO_YIELD: Final = 10
"""After so many good probes, an ejected node returns early if another one must take its place.
One is enough if the other node has a lasting fault."""
WATCHED_MAX: Final = 16
"""Nodes that are watched but not ejected. Further ones wait for their next slow request."""


class Candidates(Protocol):
    """The nodes among which a client or coordinator chooses."""

    def list_members(self) -> Collection[NodeId]:
        """Return the nodes, connected or not."""

    def is_linked(self, node: NodeId) -> bool: ...

    def choose_reference(self, node: NodeId) -> NodeId | None:
        """Return a connected, responsive node with which to compare `node`."""

    def get_round_trip_ms(self, node: NodeId) -> float:
        """Return the round trip to the node's region; 0 for a nearby one."""

    def get_usual_ms(self) -> float:
        """Return the latency of an ordinary request, without the distance."""


class Probe(NamedTuple):
    """A probe for the caller to send. Its result goes to `OutlierDetector.record_probe`."""

    node: NodeId
    id: int


class _Watch:
    """The probing of one node. An id is 0 unless that probe is awaited."""

    def __init__(self) -> None:
        self.due_ms = -inf
        self.earliest_ms = inf
        """During a sparse interval, from when a slow request may end it."""
        self.passes = self.consecutive_passes = self.failures = self.consecutive_failures = 0
        self.passes_needed = PASSES_TO_TRUST
        self.is_probing = self.has_reference_passed = False
        self.id = self.reference_id = 0
        self.reference: NodeId | None = None
        self.sent_ms = self.reference_sent_ms = 0.0


def compute_slow_ms(usual_ms: float, round_trip_ms: float) -> float:
    """Return the latency above which a response counts as slow."""
    return SLOW_FACTOR * (usual_ms + round_trip_ms) + SLOW_MS_MIN


class OutlierDetector:
    """Decides which nodes to probe and which to eject. It does no I/O."""

    def __init__(
        self, candidates: Candidates, *, spend_budget: Callable[[], bool] = lambda: True
    ) -> None:
        """`spend_budget` returns whether a node that has passed may be probed again soon."""
        self.ejected: set[NodeId] = set()
        """The nodes to try last."""
        self._candidates, self._spend_budget = candidates, spend_budget
        self._watches: dict[NodeId, _Watch] = {}
        self._returns: dict[NodeId, tuple[float, int]] = {}
        """When each member last returned, and after how many good probes."""
        self._last_id = 0

    def watch(self, node: NodeId) -> bool:
        """Probe a node whose request was slow or failed; return whether `deadline` has changed."""
        if (watch := self._watches.get(node)) is not None:
            if watch.is_probing or watch.earliest_ms == inf:
                return False
            watch.due_ms, watch.earliest_ms = watch.earliest_ms, inf
            return True
        if len(self._watches) - len(self.ejected) >= WATCHED_MAX:
            return False
        self._watches[node] = _Watch()
        return True

    def deadline(self) -> float | None:
        """Return when to call `advance`, or None if every node is trusted."""
        return min([watch.due_ms for watch in self._watches.values()], default=None)

    def advance(self, now_ms: float) -> list[Probe]:
        """Judge the probes that are late, and return those to send."""
        probes: list[Probe] = []
        for node, watch in list(self._watches.items()):
            if watch.due_ms > now_ms or node not in self._watches:
                continue
            if not watch.is_probing:
                probes += self._start_probe(node, watch, now_ms)
            elif watch.reference is None:
                probes += self._ask_reference(node, watch, now_ms)
            else:
                self._judge(node, watch, now_ms, has_passed=not watch.has_reference_passed)
        return probes

    def keeps_failing(self, node: NodeId) -> bool:
        """Return whether a node has passed no probe for longer than a burst lasts."""
        watch = self._watches.get(node)
        return watch is not None and watch.consecutive_failures >= FAILURES_TO_CONFIRM

    def is_awaited(self, probe: Probe) -> bool:
        """Return whether a probe's result can still affect a verdict."""
        return any(
            probe in ((node, watch.id), (watch.reference, watch.reference_id))
            for node, watch in self._watches.items()
        )

    def record_probe(self, probe: Probe, now_ms: float, *, is_healthy: bool) -> None:
        """Count a probe's result. One that comes after its verdict is ignored."""
        for node, watch in self._watches.items():
            if probe == (node, watch.id):
                watch.id = 0
                if is_healthy:
                    self._judge(node, watch, now_ms, has_passed=True)
                elif watch.reference is None or watch.has_reference_passed:
                    watch.due_ms = now_ms
                return
            if probe == (watch.reference, watch.reference_id):
                watch.reference_id, watch.has_reference_passed = 0, is_healthy
                watch.due_ms = now_ms
                if is_healthy and watch.id:
                    took_ms = now_ms - watch.reference_sent_ms
                    took_ms -= self._candidates.get_round_trip_ms(probe.node)
                    watch.due_ms = watch.sent_ms + self._compute_limit_ms(node, took_ms)
                return

    def _compute_limit_ms(self, node: NodeId, reference_ms: float) -> float:
        usual_ms = max(self._candidates.get_usual_ms(), reference_ms)
        return compute_slow_ms(usual_ms, self._candidates.get_round_trip_ms(node))

    def _start_probe(self, node: NodeId, watch: _Watch, now_ms: float) -> list[Probe]:
        if not self._candidates.is_linked(node):
            watch.passes = watch.consecutive_passes = 0
            watch.due_ms = now_ms + FAILED_PAUSE_MS
            if node not in self.ejected or node not in self._candidates.list_members():
                self._forget(node)
            return []
        self._last_id += 1
        watch.is_probing, watch.id, watch.sent_ms = True, self._last_id, now_ms
        watch.due_ms = now_ms + self._compute_limit_ms(node, 0.0)
        return [Probe(node, watch.id)]

    def _ask_reference(self, node: NodeId, watch: _Watch, now_ms: float) -> list[Probe]:
        watch.reference = self._candidates.choose_reference(node)
        if watch.reference is None:
            self._judge(node, watch, now_ms, has_passed=True)
            return []
        self._last_id += 1
        watch.reference_id, watch.reference_sent_ms = self._last_id, now_ms
        watch.due_ms = now_ms + PROBE_TIMEOUT_MS
        return [Probe(watch.reference, watch.reference_id)]

    def _judge(self, node: NodeId, watch: _Watch, now_ms: float, *, has_passed: bool) -> None:
        """A node passes unless the reference did better, even if both failed."""
        watch.is_probing = watch.has_reference_passed = False
        watch.id, watch.reference, watch.reference_id = 0, None, 0
        round_trip_ms = self._candidates.get_round_trip_ms(node)
        watch.due_ms = now_ms + max(PROBE_INTERVAL_MS - round_trip_ms, 0.0)
        was_sparse, watch.earliest_ms = watch.earliest_ms < inf, inf
        watch.consecutive_failures = 0 if has_passed else watch.consecutive_failures + 1
        if has_passed:
            watch.passes += SPARSE_PASSES if was_sparse else 1
            watch.consecutive_passes += 1
            if watch.passes >= watch.passes_needed:
                self._trust(node, now_ms)
            elif not self._spend_budget():
                watch.earliest_ms, watch.due_ms = watch.due_ms, now_ms + SPARSE_INTERVAL_MS
            return
        is_isolated, watch.consecutive_passes = watch.consecutive_passes >= PASSES_TO_TRUST, 0
        if is_isolated:
            return
        watch.passes, watch.failures = 0, watch.failures + 1
        if node in self.ejected:
            watch.due_ms = now_ms + FAILED_PAUSE_MS
        elif watch.failures >= FAILURES_TO_EJECT and self._make_room(node, now_ms):
            returned_ms, passes = self._returns.pop(node, (-inf, 0))
            watch.passes_needed = PASSES_TO_RETURN_MIN
            if now_ms - returned_ms < RELAPSE_MS:
                watch.passes_needed = min(2 * passes, PASSES_TO_RETURN_MAX)
            self.ejected.add(node)

    def _make_room(self, slow: NodeId, now_ms: float) -> bool:
        """Return whether one more node may be ejected, perhaps in place of a recovering one."""
        members = self._candidates.list_members()
        if len(self.ejected) < max((len(members) - 1) // 2, 1):
            return True
        # Workers share a disk, and one node may run most of the cluster's.
        others = {each for each in members if node_of(each) != node_of(slow)}
        if others and others.isdisjoint(self.ejected):
            return True
        passes_min = 1 if self.keeps_failing(slow) else PASSES_TO_YIELD
        for node, watch in self._watches.items():
            is_recovering = watch.passes >= passes_min
            if node in self.ejected and (is_recovering or not self._candidates.is_linked(node)):
                self._trust(node, now_ms)
                return True
        return False

    def _trust(self, node: NodeId, now_ms: float) -> None:
        if node in self.ejected:
            members = self._candidates.list_members()
            self._returns = {each: last for each, last in self._returns.items() if each in members}
            self._returns[node] = now_ms, self._watches[node].passes_needed
        self._forget(node)

    def _forget(self, node: NodeId) -> None:
        del self._watches[node]
        self.ejected.discard(node)
