"""Deliver writes after they were reported as not applied (P8).

A proxy or a stalled sender can deliver an attempt at any later time, on a new connection. Every
node must reject it, including one that lost its fences with a disk or has just become an owner.
"""

from collections import Counter, deque
from functools import partial

from dynamo.config import TableConfig
from dynamo.coordination.writes.outcomes import NOT_APPLIED
from dynamo.messages.kv import (
    OUTCOME_REQUEST,
    PUT,
    OutcomeRequest,
    OutcomeResponse,
    Put,
    PutResponse,
)
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import NodeId
from dynamo.records.record import operation_id
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.workloads.calls import Calls

INTERVAL_MS = 50.0
RECENT_WRITES = 8
SESSION = 9999
REPLAYED = "replayed after not applied"


class Replays:
    """A client that asks for the outcome of writes it has not sent yet, and then sends them."""

    def __init__(
        self, cluster: Cluster, tables: tuple[TableConfig, ...], counts: Counter[str]
    ) -> None:
        self._cluster, self._tables, self._counts = cluster, tables, counts
        self._calls = Calls(cluster, "replayer")
        self._clock = WallClock(cluster.world)
        self._rng = cluster.world.rng("replays")
        self._timeout_ms = cluster.config.timing.request_timeout_ms
        self._fenced: deque[Put] = deque(maxlen=RECENT_WRITES)
        self._stopped = False

    def run(self) -> None:
        """Fence one write and replay another in every interval, until stopped."""
        if self._stopped:
            return
        self._ask_outcome()
        if self._fenced:
            self._replay(self._rng.choice(self._fenced))
        self._cluster.world.at(INTERVAL_MS, self.run)

    def stop(self) -> None:
        """Send no further requests."""
        self._stopped = True

    def _ask_outcome(self) -> None:
        id = self._calls.next_id()
        table, key = self._rng.choice(self._tables).id, b"late-%d" % id
        operation = operation_id(self._clock.wall_ms() << LOGICAL_BITS, SESSION, id)

        def on_response(response: object) -> None:
            if isinstance(response, OutcomeResponse) and response.state == NOT_APPLIED:
                self._fenced.append(Put(PUT, 0, 0, 0, table, key, b"", None, b"late", operation, 0))

        request = OutcomeRequest(OUTCOME_REQUEST, id, 0, 0, table, key, b"", operation)
        node = self._rng.choice(self._cluster.topology.members)
        self._calls.call(node, request, on_response, self._timeout_ms)

    def _replay(self, put: Put) -> None:
        self._counts[REPLAYED] += 1
        for node in self._cluster.topology.members:
            request = put._replace(id=self._calls.next_id())
            self._calls.call(node, request, partial(_check_rejected, node, put), self._timeout_ms)


def _check_rejected(node: NodeId, put: Put, response: object) -> None:
    if isinstance(response, PutResponse):
        raise Violation(f"{node} applied {put.key!r} after it was reported as not applied")
