"""Answers fitness probes, and sends those of this node's outlier detector.

    from a peer ───▶ a sync of the log ─────────────────────────────────────▶ FitnessReport
    from a client ─▶ that sync, and a report from any one peer in the region ▶ FitnessReport

A node with a slow disk or without its peers answers a ping at once, but not this probe.

Invariant: however many callers probe, one sync is pending at most, and a check of each of the two
kinds starts at most every SHARED_MS.

See design/requests.md#slow-nodes.
"""

from typing import Any

from dynamo.component import Component, Decision, Handler, OnDurable
from dynamo.coordination.forwarding import Forwarder
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.events import Send, Source
from dynamo.messages.fitness import FITNESS_PROBE, FITNESS_REPORT, FitnessProbe, FitnessReport
from dynamo.model.outliers import PROBE_TIMEOUT_MS, Probe
from dynamo.model.types import Instant, NodeId
from dynamo.model.workers import node_of
from dynamo.ports import BARRIER

SHARED_MS = 25.0
"""How long after its start a check answers further probes. Raising it hides short stalls; lowering
it lets many clients cause more syncs."""
PEERS_ASKED = 3
WAITING_MAX = 4096
"""Probes that wait for one check. Further ones get no report, and time out."""


class _Check:
    def __init__(self, now_ms: float) -> None:
        self.started_ms = now_ms
        self.waiting: list[tuple[Source, int]] = []
        self.is_synced = False
        self.id = 0
        self.asked: list[NodeId] = []
        """The peers of which one must still report that it is fit."""
        self.is_fit: bool | None = None


class FitnessService(Component):
    def __init__(self, state: CoordinatorState, forwarder: Forwarder) -> None:
        self._state, self._forwarder = state, forwarder
        self._checks: dict[bool, _Check] = {}
        """The latest check, by whether it is for clients."""
        self._is_syncing = False

    def handlers(self) -> dict[type[Any], Handler]:
        return {FitnessProbe: self._on_probe, FitnessReport: self._on_report}

    def deadline(self) -> float | None:
        due = [each.started_ms + PROBE_TIMEOUT_MS for each in self._list_open()]
        if (probe_ms := self._state.peers.outliers.deadline()) is not None:
            due.append(max(probe_ms, 0.0))
        return min(due, default=None)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        decisions: list[Decision] = []
        for check in self._list_open():
            if now_ms >= check.started_ms + PROBE_TIMEOUT_MS:
                decisions += self._finish(check, is_fit=False)
        outliers = self._state.peers.outliers
        for probe in outliers.advance(now_ms):
            if probe.node in up:
                # Negative, so that it differs from the ids of checks.
                decisions.append(Send(probe.node, FitnessProbe(FITNESS_PROBE, -probe.id)))
            else:
                outliers.record_probe(probe, now_ms, is_healthy=True)
        return decisions

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        """A new epoch is no fault, and the next kernel would not get the peers' reports."""
        return [each for check in self._list_open() for each in self._finish(check, is_fit=True)]

    def status(self, now_ms: float) -> dict[str, Any]:
        return {"slow_peers": sorted(self._state.peers.outliers.ejected)}

    def _list_open(self) -> list[_Check]:
        return [check for check in self._checks.values() if check.is_fit is None]

    def _on_probe(self, source: Source, probe: FitnessProbe, now: Instant) -> list[Decision]:
        is_client, now_ms = isinstance(source, int), now.monotonic_ms
        check, decisions = self._checks.get(is_client), list[Decision]()
        if check is None or (check.is_fit is not None and now_ms >= check.started_ms + SHARED_MS):
            check = self._checks[is_client] = _Check(now_ms)
            decisions = self._start(check, is_client)
        if check.is_fit is not None:
            return [self._report(source, probe.id, check.is_fit)]
        if len(check.waiting) < WAITING_MAX:
            check.waiting.append((source, probe.id))
        return decisions

    def _start(self, check: _Check, is_client: bool) -> list[Decision]:
        state, peers = self._state, self._state.peers
        others = [
            node
            for node in (state.rings.members if is_client else ())
            if node not in peers.remote and node_of(node) != node_of(state.me)
        ]
        linked = peers.by_preference(others, check.started_ms)
        if state.store.refusal() is not None or (others and not linked):
            return self._finish(check, is_fit=False)
        if not self._is_syncing:
            self._is_syncing = True
            state.store.put_meta(BARRIER, b"", OnDurable(self._on_synced))
        check.id = state.shared_ids.next()
        check.asked = linked[:PEERS_ASKED]
        return [Send(node, FitnessProbe(FITNESS_PROBE, check.id)) for node in check.asked]

    def _on_synced(self, now_ms: float) -> list[Decision]:
        self._is_syncing, decisions = False, list[Decision]()
        for check in self._list_open():
            check.is_synced = True
            if not check.asked:
                decisions += self._finish(check, is_fit=True)
        return decisions

    def _on_report(self, node: NodeId, report: FitnessReport, now: Instant) -> list[Decision]:
        if report.id < 0:
            probe, outliers = Probe(node, -report.id), self._state.peers.outliers
            outliers.record_probe(probe, now.monotonic_ms, is_healthy=report.is_fit)
            return []
        forwarded = self._forwarder.take_report(node, report, now.monotonic_ms)
        return [*forwarded, *self._continue_check(node, report)]

    def _continue_check(self, node: NodeId, report: FitnessReport) -> list[Decision]:
        check = self._checks.get(True)
        if check is None or check.is_fit is not None:
            return []
        if report.id != check.id or node not in check.asked:
            return []
        if report.is_fit:
            check.asked.clear()
            return self._finish(check, is_fit=True) if check.is_synced else []
        check.asked.remove(node)
        return [] if check.asked else self._finish(check, is_fit=False)

    def _finish(self, check: _Check, *, is_fit: bool) -> list[Decision]:
        waiting, check.waiting, check.is_fit = check.waiting, [], is_fit
        return [self._report(source, id, is_fit) for source, id in waiting]

    def _report(self, source: Source, id: int, is_fit: bool) -> Send:
        return Send(source, FitnessReport(FITNESS_REPORT, id, self._state.epoch, is_fit))
