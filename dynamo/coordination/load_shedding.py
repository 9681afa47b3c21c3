"""Lowers a node's admission limit to what it can finish in time.

See design/requests.md#adaptive-limits.
"""

from math import inf

from dynamo.component import Component, Decision
from dynamo.coordination.state import CoordinatorState
from dynamo.model.types import NodeId
from dynamo.util.concurrency_limit import LIMIT_MIN, SAMPLE_MS, Throughput

TIMEOUT_SHARE = 0.4
"""The share of `request_timeout_ms` that admitted operations may take. Raising it lets more of
them time out in an overload; lowering it rejects bursts sooner."""
WAN_ROUND_TRIPS = 3


class LoadShedder(Component):
    """Samples the throughput on a timer, so that admission itself reads no clock."""

    def __init__(self, state: CoordinatorState) -> None:
        self._state, self._throughput = state, Throughput()
        self._due_ms: float | None = None
        """None while the load is low."""
        state.admission.adaptive_limit = inf

    def deadline(self) -> float | None:
        if self._due_ms is None and self._state.admission.inside > LIMIT_MIN:
            return 0.0
        return self._due_ms

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        state, admission = self._state, self._state.admission
        if (due_ms := self.deadline()) is None or now_ms < due_ms:
            return []
        finished, admission.finished = admission.finished, 0
        if self._due_ms is None:
            self._throughput.restart()
        elif finished:
            self._throughput.record(finished, now_ms)
        target_ms = TIMEOUT_SHARE * state.timing.request_timeout_ms
        target_ms += WAN_ROUND_TRIPS * state.peers.round_trips.longest_ms
        if admission.inside > LIMIT_MIN // 2:
            admission.adaptive_limit = self._throughput.compute_limit(target_ms)
            self._due_ms = now_ms + SAMPLE_MS
        else:
            admission.adaptive_limit, self._due_ms = inf, None
        return []
