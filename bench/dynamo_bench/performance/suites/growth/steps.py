"""Finds the longest step of any node's event loop while an operator changes a simulated cluster.

A step is one event of the core, the start of a checkpoint, or a status report, in CPU time. The
nodes share one process: only the first that decodes a ring pays for it, and Python's garbage
collector must be off, because it would visit the objects of all.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import batched
from typing import Any, NamedTuple

from dynamo.config import ClusterConfig, TableConfig, builtin
from dynamo.limits import Limits, Timing
from dynamo.membership.reconfiguration.manager import StillPlanning
from dynamo.messages.events import MESSAGES_AT_ONCE_MAX, Received, Source
from dynamo.messages.kv import PUT, Put
from dynamo.messages.membership import CLIENT_EPOCH, AdminRequest, ClientEpoch
from dynamo.messages.registry import SPECS
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.record import operation_id
from dynamo.repair.handoff.hints import Hint
from dynamo.ring.placement import Plan, plan
from dynamo.ring.ring import Member, Ring
from dynamo.storage.port import EngineOptions
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.world import World
from dynamo.testing.faults.membership import OPERATOR, MemberFaults
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.performance.suites.growth.costs import VALUE_BYTES
from dynamo_bench.performance.suites.growth.sizes import Sizes

POLL_MS = 100.0
EVENT_MS_MAX = 120_000.0
"""The simulated time after which an event has failed."""
READDRESSING_MS = 3000.0
"""How long the removal of the hints' owner is followed. All its later steps are alike."""
TABLE = TableId(1)
DELETES = 600
EXCHANGE_MS = 2000
OPTIONS = EngineOptions(segment_bytes=1 << 20, disk_reserve_bytes=1 << 20)
"""A real node's, but for the small simulated disks."""


class Step(NamedTuple):
    cpu_ms: float
    node: str
    kind: str


class TimedWorld(World):
    def __init__(self) -> None:
        super().__init__(0)
        self.longest = Step(0.0, "", "")

    def run_step[T](self, node: str, cause: object, step: Callable[..., T], *arguments: Any) -> T:
        began_s = time.thread_time()
        result = step(*arguments)
        cpu_ms = 1000 * (time.thread_time() - began_s)
        if cpu_ms > self.longest.cpu_ms:
            self.longest = Step(cpu_ms, node, _describe(cause))
        return result


class OperatorRun:
    """One cluster, with a spare node that joins it."""

    def __init__(self, sizes: Sizes, world: TimedWorld | None = None) -> None:
        self._sizes, self._world = sizes, world or TimedWorld()
        self._cluster = Cluster(self._world, _build_config(sizes), self, OPTIONS, spares=1)
        for machine in self._cluster.machines.values():
            machine.disk.files.capacity_bytes = 1 << 40
            machine.disk.is_checked = False
        *self._founders, self._spare = self._cluster.machines
        self._operator = MemberFaults(self._cluster)
        self._plans: dict[object, Plan] = {}
        self._requests = 0

    def check_reported_outcome(self, *_: object) -> None:
        """Outcomes are not checked."""

    def measure(self) -> Iterator[tuple[str, Step]]:
        """Yield each event with its longest step. Raises CannotMeasure."""
        events: dict[str, Callable[[], None]] = {
            "start": self._start,
            "join": self._join,
            "deletes and tombstone GC": self._delete,
            "node fails": self._fail_node,
            "create table": partial(self._command, "create table", "extra", {}),
            "drop table": partial(self._command, "drop table", "extra"),
            "alter table": partial(self._command, "alter table", "t1", {"r": 3}),
            "remove dead node": self._remove_dead_node,
        }
        for name, run in events.items():
            self._world.longest = Step(0.0, "", "")
            run()
            yield name, self._world.longest

    def _start(self) -> None:
        for name in self._founders:
            self._cluster.machines[name].start()
        self._wait_until(self._cluster.is_quiet)
        self._wait(2 * EXCHANGE_MS)

    def _join(self) -> None:
        self._cluster.machines[self._spare].start()
        self._command("join", *self._operator.describe_joiner(self._spare))
        self._wait_until(self._cluster.is_quiet)
        self._wait(EXCHANGE_MS)

    def _delete(self) -> None:
        def count_removed() -> int:
            return sum(at.kernel.state.metrics.tombstones_removed for at in self._list_running())

        for value in bytes(VALUE_BYTES), None:
            for numbers in batched(range(DELETES), MESSAGES_AT_ONCE_MAX, strict=False):
                for number in numbers:
                    self._put(b"k%d" % number, value)
                self._world.run_until(self._world.now + 10)
            self._checkpoint()
        self._wait_until(lambda: count_removed() >= DELETES)

    def _fail_node(self) -> None:
        """Kill a founder, and leave the hints for it with one fallback node."""
        dead, holder = self._founders[-1], self._find_process(self._founders[0])
        key = self._put(b"hinted", bytes(VALUE_BYTES))
        self._wait(POLL_MS)
        record = self._find_process(self._list_owners(key)[0]).store.engine.get(key)
        assert record is not None, "the put was not stored"
        self._cluster.machines[dead].kill()
        self._wait(POLL_MS)
        hints, number = holder.core.kernel.hints, 0
        while hints.bytes_held() + 2 * len(record) < self._sizes.hints_bytes:
            number += 1
            key = self._cluster.item(TABLE, b"h%d" % number)
            hints.take(Hint(dead, key, record), b"", None)
            if not number % 1000:
                holder.store.kick()
                self._world.run_until(self._world.now + 10)
        holder.store.kick()
        self._wait(EXCHANGE_MS)

    def _remove_dead_node(self) -> None:
        self._command("leave", self._founders[-1])
        self._wait_until(lambda: not self._cluster.topology.is_joint)
        self._wait(READDRESSING_MS)

    def _command(self, action: str, *fields: Any) -> None:
        """Have the first node decide a command, and wait until all nodes have its epoch."""
        process, epoch = self._find_process(self._founders[0]), self._cluster.topology.epoch
        process.core.reconfiguration.find_planner = lambda *command: partial(
            self._find_plan, process, *command
        )
        self._operator.send_command(process, action, *fields)
        self._wait_until(lambda: all(at.core.epoch > epoch for at in self._list_running()))

    def _find_plan(
        self,
        process: Process,
        source: Source,
        command: AdminRequest,
        members: Sequence[Member],
        partitions: int,
        n: int,
        previous: Ring | None,
    ) -> Plan:
        """Plan between two steps, as a real node does in a thread."""
        inputs = tuple(members), partitions, n, previous
        if inputs in self._plans:
            return self._plans[inputs]

        def deliver_again() -> None:
            self._plans[inputs] = plan(*inputs)
            process.feed(Received(source, (tuple(command),)))

        self._world.at(0.0, deliver_again)
        raise StillPlanning

    def _put(self, name: bytes, value: bytes | None) -> ItemKey:
        key = self._cluster.item(TABLE, name)
        process = self._find_process(self._list_owners(key)[0])
        self._requests += 1
        operation = operation_id(process.clock.wall_ms() << LOGICAL_BITS, 1, self._requests)
        put = Put(PUT, self._requests, 0, 0, TABLE, name, b"", None, value, operation, 0)
        epoch = ClientEpoch(CLIENT_EPOCH, process.core.epoch)
        for message in epoch, put:
            process.feed(Received(OPERATOR, (tuple(message),)))
        return key

    def _checkpoint(self) -> None:
        for process in self._list_running():
            process.store.engine.forest.wants_snapshot = True
        self._wait(2 * POLL_MS)

    def _list_owners(self, key: ItemKey) -> tuple[NodeId, ...]:
        return self._cluster.topology.ring.owners[partition_of_key(key)]

    def _find_process(self, name: NodeId) -> Any:
        return self._cluster.accepting(name)

    def _list_running(self) -> list[Any]:
        return [*filter(None, map(self._cluster.accepting, self._cluster.topology.members))]

    def _wait(self, duration_ms: float) -> None:
        until_ms = self._world.now + duration_ms
        self._wait_until(lambda: self._world.now >= until_ms)

    def _wait_until(self, is_done: Callable[[], bool]) -> None:
        """Meanwhile, ask the first and the newest member for their status."""
        latest_ms = self._world.now + EVENT_MS_MAX
        while True:
            for name in self._founders[0], self._spare:
                if process := self._find_process(name):
                    self._world.run_step(name, "status", process.kernel.status)
            self._world.run_until(self._world.now + POLL_MS)
            if is_done():
                return
            if self._world.now > latest_ms:
                raise CannotMeasure(f"an event did not end within {EVENT_MS_MAX / 1000:.0f} s")


def _build_config(sizes: Sizes) -> ClusterConfig:
    """Every tenth table is strong, and as many have another N, and so other Merkle trees."""
    tables = tuple(
        TableConfig(f"t{id}", TableId(id), 3 - (id % 10 == 2), 2, 2, "lww" if id % 10 else "strong")
        for id in range(1, sizes.tables + 1)
    )
    return replace(
        builtin(sizes.nodes),
        tables=tables,
        partitions=sizes.partitions,
        timing=Timing(tombstone_age_ms=EXCHANGE_MS, exchange_interval_ms=EXCHANGE_MS),
        limits=Limits(retry_window_ms=EXCHANGE_MS // 2),
    )


def _describe(cause: object) -> str:
    if isinstance(cause, Received) and cause.messages:
        return SPECS[cause.messages[0][0]].message_type.__name__
    return cause if isinstance(cause, str) else type(cause).__name__
