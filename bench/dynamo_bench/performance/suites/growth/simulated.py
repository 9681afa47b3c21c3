"""Counts the messages between simulated nodes, with the default timing and no faults.

The simulator has no frames or link pings, so it counts fewer bytes than a real cluster. Gets are
coordinated by a node, as for gRPC, and must return what the puts wrote.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from dynamo.config import builtin
from dynamo.limits import Timing
from dynamo.messages.gossip import GOSSIP_PULL, GOSSIP_PUSH, PROBE, PROBE_RESPONSE
from dynamo.messages.kv import GET, PUT, Get, GetResponse, Put, PutResponse
from dynamo.messages.membership import PROGRESS_MARK
from dynamo.messages.registry import Message
from dynamo.messages.strong import STRONG_PUT, StrongPut, StrongResponse
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.keys import partition_of_key
from dynamo.model.types import TableId
from dynamo.records.record import operation_id
from dynamo.strong.register import ANY_VERSION, Verdict
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.world import WallClock, World
from dynamo.testing.workloads.batches import LOST, UNREACHABLE
from dynamo.testing.workloads.calls import Calls
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.performance.suites.growth.costs import (
    VALUE_BYTES,
    Costs,
    Usage,
    compute_per_operation,
)

OPERATIONS, IN_FLIGHT = 1000, 16
STEP_MS, START_MS_MAX, TIMEOUT_MS = 1.0, 60_000.0, 5000.0
DIALING_MEMBERS_MAX = 128
"""A larger cluster starts with its links open. Its periodic messages outnumber those of a load and
come in bursts, so they are left out by kind instead of being subtracted."""
PERIODIC_KINDS = PROBE, PROBE_RESPONSE, GOSSIP_PUSH, GOSSIP_PULL, PROGRESS_MARK


class SimulatedRun:
    """One cluster and a client that sends each request to the item's first running owner."""

    def __init__(self, nodes: int, workers: int = 1) -> None:
        """With several `workers` in each node, the idle cost is that of one worker."""
        self._nodes, self._members, self._world = nodes, nodes * workers, World(0, None)
        config = replace(builtin(nodes), timing=Timing())
        if workers > 1:
            servers = [
                replace(at, address=at.name, port=9000, workers=workers) for at in config.nodes
            ]
            config = replace(config, nodes=tuple(servers))
        self._is_large = self._members > DIALING_MEMBERS_MAX
        self.cluster = Cluster(self._world, config, self)
        self._tables = {table.name: table.id for table in config.tables}
        self._calls, self._clock = Calls(self.cluster, "client"), WallClock(self._world)

    def check_reported_outcome(self, *_: object) -> None:
        """Outcomes are not checked in a run without faults."""

    def measure(self, idle_ms: float) -> Costs:
        """Idle, and then run each load. Raises CannotMeasure."""
        self.start()
        self._world.run_until(self._world.now + idle_ms / 2)  # the first comparisons
        before = self._read_usage()
        self._world.run_until(self._world.now + idle_ms)
        idle = self._read_usage().minus(before).times(1000 / (idle_ms * self._members))
        return Costs(self._nodes, True, idle, self.run_loads(idle), busiest_cpu_us={})

    def start(self) -> None:
        """Start the cluster, and wait until it is quiet. Raises CannotMeasure."""
        if self._is_large:
            self.cluster.start_linked()
        else:
            for machine in self.cluster.machines.values():
                machine.start()
        while not self.cluster.is_quiet():
            if self._world.now > START_MS_MAX:
                raise CannotMeasure(f"a simulated cluster of {self._nodes} nodes did not start")
            self._world.run_until(self._world.now + 100.0)

    def run_loads(self, idle: Usage) -> dict[str, Usage]:
        """Return the cost of each kind of operation, beyond `idle`. Raises CannotMeasure."""
        if self._is_large:
            self.cluster.network.uncounted, idle = PERIODIC_KINDS, Usage(0, 0)
        loads = {
            "put": (self._build_put, "cart"),
            "get": (self._build_get, "cart"),
            "strong put": (self._build_strong_put, "ledger"),
        }
        return {
            name: self._run(build, self._tables[table], idle)
            for name, (build, table) in loads.items()
        }

    def _run(
        self, build: Callable[[TableId, bytes], Message], table: TableId, idle: Usage
    ) -> Usage:
        before, began_ms = self._read_usage(), self._world.now
        keys, done = iter([b"k%d" % number for number in range(OPERATIONS)]), 0

        def send_next() -> None:
            if (key := next(keys, None)) is not None:
                partition = partition_of_key(self.cluster.item(table, key))
                owner = next(filter(self.cluster.accepting, self.cluster.ring.owners[partition]))
                self._calls.call(owner, build(table, key), partial(on_response, key), TIMEOUT_MS)

        def on_response(key: bytes, response: Any) -> None:
            nonlocal done
            if response in (LOST, UNREACHABLE) or not _is_correct(key, response):
                raise CannotMeasure(f"a simulated request failed: {response}")
            done += 1
            send_next()

        for _ in range(self._members // 4 if self._is_large else IN_FLIGHT):
            send_next()
        while done < OPERATIONS:
            self._world.run_until(self._world.now + STEP_MS)
        node_seconds = self._members * (self._world.now - began_ms) / 1000
        return compute_per_operation(self._read_usage().minus(before), idle, node_seconds, done)

    def _read_usage(self) -> Usage:
        return Usage(*self.cluster.network.count_traffic(self.cluster.machines))

    def _build_put(self, table: TableId, key: bytes) -> Message:
        id, value = self._calls.next_id(), _build_value(key)
        operation = operation_id(self._clock.wall_ms() << LOGICAL_BITS, 1, id)
        return Put(PUT, id, 0, 0, table, key, b"", None, value, operation, 0)

    def _build_get(self, table: TableId, key: bytes) -> Message:
        return Get(GET, self._calls.next_id(), 0, 0, table, key, b"", 0)

    def _build_strong_put(self, table: TableId, key: bytes) -> Message:
        id, value = self._calls.next_id(), _build_value(key)
        operation = operation_id(self._clock.wall_ms() << LOGICAL_BITS, 1, id)
        return StrongPut(STRONG_PUT, id, 0, 0, table, key, b"", ANY_VERSION, value, operation)


def _build_value(key: bytes) -> bytes:
    return key.ljust(VALUE_BYTES)


def _is_correct(key: bytes, response: Message) -> bool:
    if isinstance(response, GetResponse):
        return response.payloads == (_build_value(key),)
    if isinstance(response, StrongResponse):
        return response.verdict == Verdict.APPLIED
    return isinstance(response, PutResponse)
