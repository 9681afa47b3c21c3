"""An in-memory cluster whose nodes run the real log engine on simulated disks.

Use it for crashes, stalled disks, clock skew and delayed links. `settle` delivers everything except
on held links, and persists everything except on stopped disks.
"""

from collections import Counter
from dataclasses import replace
from typing import Any

from dynamo.config import PRESETS, ClusterConfig, builtin
from dynamo.coordination.identity import Identity
from dynamo.kernel.kernel import Kernel
from dynamo.messages.kv import (
    GET,
    OUTCOME_REQUEST,
    PUT,
    REPLICA_STORED,
    Get,
    GetResponse,
    OutcomeRequest,
    OutcomeResponse,
    Put,
    PutResponse,
    ReplicaStored,
)
from dynamo.messages.ttl import TOUCH, Touch
from dynamo.metrics import Metrics
from dynamo.model.types import Instant, NodeId, OperationId, TableId
from dynamo.records.codec import decode_record, parse_context
from dynamo.records.record import EMPTY_RECORD, Record, operation_id
from dynamo.repair.recovery.boot import FORGOT, IDENTITY, ROLLED_BACK, Boot, DiskState, boot
from dynamo.repair.recovery.rebuild import MISSING
from dynamo.storage.engine import LogEngine
from dynamo.storage.port import EngineOptions
from dynamo.storage.table.port import MemoryTable
from dynamo.testing.cluster.disk import SimulatedFiles
from dynamo.testing.cluster.in_memory import CART, CLIENT, Envelope, InMemoryCluster
from dynamo.testing.cluster.in_memory import CATALOG as CATALOG
from dynamo.testing.cluster.in_memory import SESSION as SESSION
from dynamo.testing.cluster.in_memory import WALL_MS as WALL_MS

OPTIONS = EngineOptions(segment_bytes=64 << 10, log_bytes_max=48 << 10, disk_reserve_bytes=0)
LONG_WAIT_MS, LONG_WAIT_STEPS = 600_000, 300


def small(nodes: int) -> ClusterConfig:
    """Return the built-in configuration with few partitions and the test timing."""
    config = builtin(nodes)
    tables = tuple(replace(table, sloppy=True) for table in config.tables)
    return replace(
        config, tables=tables, partitions=16 if nodes <= 4 else 32, timing=PRESETS["test"]
    )


class Machine:
    """A node's disk, clock and metrics, which survive restarts."""

    def __init__(self, cluster: InMemoryCluster, name: NodeId) -> None:
        self._cluster, self.name = cluster, name
        self.files, self.table = SimulatedFiles(), MemoryTable()
        self.clock_ahead_ms = 0
        self.disk_stopped = False
        self.engine: LogEngine | None = None
        self.boot: Boot | None = None
        self.metrics = Metrics()

    @property
    def kernel(self) -> Kernel | None:
        core = self._cluster.cores.get(self.name)
        return None if core is None else core.kernel


class DiskCluster(InMemoryCluster):
    """Running, linked nodes n1, n2, ... and one client."""

    def __init__(
        self, nodes: int = 3, config: ClusterConfig | None = None, *, later_ms: int = 0
    ) -> None:
        """`later_ms` moves the wall-clock time at which the cluster is bootstrapped."""
        super().__init__(config or small(nodes))
        self.wall_origin_ms += later_ms
        self.machines = {node.name: Machine(self, node.name) for node in self.config.nodes}
        self.held: set[tuple[str, str]] = set()
        """(sender, receiver) pairs whose messages stay in `wires`."""
        self.sent: Counter[str] = Counter()
        """Delivered peer messages, by class name."""
        self.rounds = 0
        """Delivery rounds so far: the number of hops on the longest path."""
        for name in self.machines:
            self._boot(name, bootstrap=True)
        self.link_all()
        self.settle()
        self.sent.clear()

    # Client requests

    def put(self, *arguments: Any, **options: Any) -> Any:
        """Call `begin_put` and settle; return the response, or None if it is pending."""
        return self.answers.get(self.begin_put(*arguments, **options, settle=True))

    def begin_put(
        self,
        at: str,
        key: bytes,
        value: bytes | None,
        context: bytes | None = None,
        operation: OperationId | None = None,
        *,
        table: TableId = CART,
        w: int = 0,
        strict: bool = False,
        ttl_ms: int = 0,
        retried: bool = False,
        settle: bool = False,
    ) -> int:
        """Send a put and return its request id."""
        id = self.next_id()
        operation = operation or self.operation()
        put = Put(
            PUT, id, 0, 0, table, key, b"", context, value, operation, w, strict, retried, ttl_ms
        )
        self.feed_message(at, put)
        if settle:
            self.settle()
        return id

    def touch(
        self, at: str, key: bytes, ttl_ms: int = 0, *, table: TableId = CART, settle: bool = True
    ) -> Any:
        """Extend a TTL; return the response, or the request id if `settle` is false."""
        request = Touch(TOUCH, self.next_id(), 0, 0, table, key, b"", ttl_ms, 0)
        if settle:
            return self.ask(at, request)
        self.feed_message(at, request)
        return request.id

    def get(self, at: str, key: bytes, r: int = 0, *, table: TableId = CART) -> GetResponse:
        """Run a get that must succeed."""
        response = self.answers[self.begin_get(at, key, r, table=table)]
        assert isinstance(response, GetResponse), response
        return response

    def begin_get(
        self,
        at: str,
        key: bytes,
        r: int = 0,
        *,
        table: TableId = CART,
        blocking_repair: bool = False,
    ) -> int:
        """Send a get, settle, and return its request id."""
        id = self.next_id()
        self.ask(at, Get(GET, id, 0, 0, table, key, b"", r, blocking_repair=blocking_repair))
        return id

    def values(self, at: str, key: bytes, r: int = 0, *, table: TableId = CART) -> list[bytes]:
        """Read a key and return its siblings, sorted."""
        return sorted(self.get(at, key, r, table=table).payloads)

    def outcome(self, at: str, key: bytes, operation: OperationId, table: TableId = CART) -> str:
        """Query whether a write was applied."""
        request = OutcomeRequest(OUTCOME_REQUEST, self.next_id(), 0, 0, table, key, b"", operation)
        response = self.ask(at, request)
        assert isinstance(response, OutcomeResponse), response
        return response.state

    def operation(self, ahead_ms: int = 0) -> OperationId:
        """Advance the clock by 1 ms and return a new operation id."""
        self.now_ms += 1
        stamp = (self.wall_origin_ms + int(self.now_ms) + ahead_ms) << 16
        return operation_id(stamp, 1, self.next_id())

    # Inspection

    def record(self, at: str, key: bytes, table: TableId = CART) -> Record:
        """Return the record that one node stores."""
        assert at in self.cores, f"{at} is down"
        data = self.stores[NodeId(at)].get(self.place(key, table)[1])
        return EMPTY_RECORD if data is None else decode_record(data)

    def kernel(self, at: str) -> Kernel:
        return self.cores[NodeId(at)].kernel

    # Time and faults

    def pass_ms(self, ms: float) -> None:
        """Advance time from deadline to deadline, in steps of at least 10 ms.

        A long wait fires the timers late, so that idle polling does not dominate the test.
        """
        until_ms, step_ms = self.now_ms + ms, ms / LONG_WAIT_STEPS if ms >= LONG_WAIT_MS else 10
        while self.now_ms < until_ms:
            deadlines = [core.kernel.deadline() for core in self.cores.values()]
            next_ms = min((due for due in deadlines if due is not None), default=until_ms)
            self.now_ms = min(until_ms, max(self.now_ms + step_ms, next_ms))
            self.fire_timers()
            self.settle()

    def set_clocks(self, ahead_ms: int) -> None:
        """Step every clock, and with them the cluster time."""
        for machine in self.machines.values():
            machine.clock_ahead_ms = ahead_ms
        self.exchange_clocks()

    def hold(self, sender: str, receiver: str) -> None:
        """Delay messages in one direction until `release`."""
        self.held.add((sender, receiver))

    def release(self) -> None:
        self.held.clear()
        self.settle()

    def show_alive(self, sender: str, receiver: str) -> None:
        """Deliver an empty acknowledgement, which only shows that the sender is alive."""
        self.feed_message(receiver, ReplicaStored(REPLICA_STORED, (), True), NodeId(sender))

    def crash(self, at: str) -> None:
        """Kill a node, losing its unwritten log entries and its messages in transit."""
        machine = self.machines[NodeId(at)]
        machine.disk_stopped = False
        machine.files.process_crash()
        self._end_process(machine)

    def stop(self, at: str) -> None:
        """Shut a node down cleanly."""
        machine = self.machines[NodeId(at)]
        assert machine.engine is not None, f"{at} is down"
        machine.engine.close_clean()
        self._end_process(machine)

    def start(self, at: str) -> None:
        """Restart a node and link it to the running nodes."""
        self._boot(NodeId(at), bootstrap=False)
        self.link_all()
        self.settle()

    def lose_disk(self, at: str) -> None:
        """Crash a node and replace its disk with an empty one."""
        self.crash(at)
        machine = self.machines[NodeId(at)]
        machine.files, machine.table = SimulatedFiles(), MemoryTable()

    def _end_process(self, machine: Machine) -> None:
        machine.engine = None
        self.wires = [wire for wire in self.wires if machine.name not in (wire.source, wire.to)]
        self.stop_node(machine.name, "link lost")

    def _boot(self, name: NodeId, *, bootstrap: bool) -> None:
        machine = self.machines[name]
        engine = machine.engine = LogEngine(machine.files, machine.table, OPTIONS)
        recovery = engine.open()
        disk = DiskState(
            fresh=recovery.fresh,
            clean=recovery.clean and not engine.get_meta(FORGOT),
            damaged=recovery.damaged,
            identity=engine.get_meta(IDENTITY),
            missing=engine.get_meta(MISSING),
            rolled_back=bool(engine.get_meta(ROLLED_BACK)),
        )
        owned = self.ring.primaries_of(name, self.ring.n_max)
        machine.boot = start = boot(disk, owned, bootstrap, self.wall_origin_ms + int(self.now_ms))
        for meta_name, value in start.meta().items():
            engine.put_meta(meta_name, value)
        identity = Identity(
            name, start.incarnation, start.boot_count, start.unclean_boot, self.ring.partitions
        )
        self.start_node(
            identity,
            engine,
            founder=bootstrap,
            missing=start.missing,
            metrics=machine.metrics,
            lost_state=disk.damaged or disk.rolled_back,
        )

    # InMemoryCluster overrides

    def now(self, name: NodeId) -> Instant:
        monotonic_ms, wall_ms = super().now(name)
        return Instant(monotonic_ms, wall_ms + self.machines[name].clock_ahead_ms)

    def settle(self) -> None:
        """Persist before every hop, so that `rounds` counts network delays only."""
        while self.persist() | self.deliver_round():
            pass
        for core in self.cores.values():
            core.kernel.validate()
            core.kernel.validate_background()

    def respond(self, source: NodeId, client: int, message: Any) -> None:
        """Queue responses too, so that they can be held or lost in a crash."""
        self.wires.append(Envelope(source, client, message))

    def deliver_round(self) -> bool:
        self.rounds += bool(self.wires)
        return super().deliver_round()

    def receive(self, envelope: Envelope) -> bool:
        source, to, message = envelope
        if (source, str(to)) in self.held:
            self.wires.append(envelope)
            return False
        if to == CLIENT:
            self.answers[message.id] = message
            return False
        self.sent[type(message).__name__] += 1
        return super().receive(envelope)

    def persist_node(self, name: NodeId) -> bool:
        if self.machines[name].disk_stopped:
            return False
        persisted = super().persist_node(name)
        engine = self.stores[name]
        if engine.checkpoint_due() and (checkpoint := engine.begin_checkpoint()) is not None:
            for step in checkpoint.slices():
                step()
            engine.checkpointed(checkpoint)
        return persisted


def done(response: Any) -> bytes:
    """Assert that a put succeeded and return its context."""
    assert isinstance(response, PutResponse), response
    return response.context


def gaps_in(context: bytes) -> int:
    """Count the gaps in a context's causal history."""
    return sum(map(len, parse_context(context).history.gaps.values()))
