"""A simulated node process: the production core and storage engine, driven in virtual time.

    connection ─ messages ─▶ core.handle ─▶ effects ─▶ connections
                                ▲ │
                      Persisted │ ▼ writes
                               store

As in the daemon, the node's identity is durable before it sends anything.
"""

from collections.abc import Callable
from itertools import count
from math import inf
from typing import Any, Protocol

from dynamo.coordination.identity import Identity
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.outcomes import APPLIED, NOT_APPLIED
from dynamo.errors import StorageFailed
from dynamo.kernel.cold_reads import ColdReadGate
from dynamo.kernel.handshake import Handshake
from dynamo.kernel.kernel import DIRECT_READS, Kernel
from dynamo.kernel.node_core import NodeCore, RejoinRequired, load_membership
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE
from dynamo.membership.topology import Topology
from dynamo.messages.batch import BATCH_PUT, BatchResponse
from dynamo.messages.events import (
    MESSAGES_AT_ONCE_MAX,
    Broadcast,
    Disconnect,
    Effect,
    Event,
    Persisted,
    Received,
    Send,
    Source,
    Tick,
)
from dynamo.messages.kv import (
    FAILED,
    OUTCOME_REQUEST,
    OUTCOME_RESPONSE,
    PUT,
    PUT_RESPONSE,
    OutcomeRequest,
    Put,
)
from dynamo.metrics import Metrics
from dynamo.model.keys import is_register_key
from dynamo.model.load import Caller
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.records.codec import decode_record
from dynamo.records.record import is_stripped, supersedes
from dynamo.repair.recovery.boot import Boot, boot, read_disk_state
from dynamo.ring.ring import Ring
from dynamo.storage.files import DiskFull
from dynamo.strong.acceptor import Acceptor
from dynamo.testing.cluster.links import LinkEnvironment, Links
from dynamo.testing.cluster.network import Connection, Messages
from dynamo.testing.cluster.store import Disk, Store, Violation
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.workloads.batches import split_batch_put
from dynamo.transactions.dynamodb import catalog_rules

TICK_MS = 5.0
POLL_MS = 1.0
SLICE_COST_MS = 0.25
"""What a background job's work costs between two readings of the governor's clock."""
VALIDATED_EVERY, BACKGROUND_VALIDATED_EVERY = 6, 24
"""Events between invariant checks. Violations persist, and checking every event would cost 10%."""
REJOIN_REQUIRED = "must rejoin"
"""Exit reason: the disk belongs to a membership that has ended."""
OUTCOME_KINDS = frozenset((PUT_RESPONSE, OUTCOME_RESPONSE, FAILED))
FORMER_MEMBER_GRACE_MS = 2000.0
"""How long links to former members stay open."""


def stub_runtime(core: NodeCore) -> None:
    """Set the callbacks that only a real node has a use for."""
    reports, load = core.diagnostics, core.kernel.state.load
    reports.describe, reports.configure_log = lambda _: {}, lambda _: {}
    reports.describe_load = lambda *_: {}
    core.on_epoch = core.on_adopted = core.policies.on_change = lambda: None
    core.audit.on_entry, load.on_slow = lambda *_: None, lambda _: None
    load.find_caller = lambda *_: Caller()
    core.reconfiguration.draw_id_gap = lambda: 0


class OutcomeChecker(Protocol):
    """Observes every write outcome that a node reports."""

    def check_reported_outcome(
        self, state: CoordinatorState, request: Put | OutcomeRequest, applied: bool
    ) -> None:
        """Raise Violation unless the disks support the outcome under the node's `state`."""


class ProcessEnvironment(LinkEnvironment, Protocol):
    """The part of the cluster that a process needs."""

    ring: Ring
    first: Topology
    outcome_checker: OutcomeChecker

    def adopted(self, topology: Topology) -> None:
        """Raise Violation if another node adopted a different topology for this epoch."""


class Process:
    """One run of the node daemon, from start to exit."""

    def __init__(
        self,
        environment: ProcessEnvironment,
        name: NodeId,
        disk: Disk,
        clock: WallClock,
        on_exit: Callable[[Process, str], None],
    ) -> None:
        self.environment, self.name, self.disk, self.clock = environment, name, disk, clock
        self.world = environment.world
        self._on_exit = on_exit
        self.alive = True
        self.draining = False
        self.paused = False
        self._backlog: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self.store = Store(disk, self.post, self._persisted, self._storage_failed)
        self.core: NodeCore | None = None
        """None until the node has started."""
        self._epoch = 0
        self._state: CoordinatorState | None = None
        """The coordinator state under which the current responses were decided."""
        self.boot: Boot | None = None
        self.handshake: Handshake
        self.links = Links(environment, self, self.world.rng(f"links {name} {self.world.now}"))
        self._requests: dict[tuple[Source, int, int], Put | OutcomeRequest] = {}
        """Unanswered requests by (source, request id, index in the batch)."""
        self._ticking = False
        self._alarm_ms: float | None = None
        self._events = 0
        self.validation_spacing = 1
        """A factor on the events between invariant checks, which visit every peer."""
        self._gate: ColdReadGate | None = None
        self._is_polling = False

    @property
    def kernel(self) -> Kernel | None:
        """The current epoch's kernel."""
        return None if self.core is None else self.core.kernel

    def knows(self, name: NodeId) -> bool:
        """Return whether `name` is a member in this node's topology."""
        return self.core is not None and name in self.core.topology.members

    # lifecycle

    def start(self, bootstrap: bool) -> None:
        """Recover the store, persist the identity for this boot, and start serving."""
        environment, engine = self.environment, self.store.engine
        recovery = self.store.open()
        self._check_recovery()
        disk_state = read_disk_state(
            engine.get_meta, fresh=recovery.fresh, clean=recovery.clean, damaged=recovery.damaged
        )
        lost = disk_state.damaged or disk_state.rolled_back
        membership = load_membership(
            engine.get_meta, environment.first, bootstrap or not (disk_state.fresh or lost)
        )
        ring = membership.state.topology.ring
        partitions = ring.primaries_of(self.name, ring.widest)
        self.boot = decided = boot(disk_state, partitions, bootstrap, self.clock.wall_ms())
        if lost:
            membership = membership.for_new_incarnation()
        for name, value in {**decided.meta(), EPOCH_STATE: membership.state.encoded()}.items():
            engine.put_meta(name, value)
        self.store.write_through()
        self.disk.is_rolled_back &= not disk_state.rolled_back
        identity = Identity(
            self.name,
            decided.incarnation,
            decided.boot_count,
            decided.unclean_boot,
            environment.ring.partitions,
            decided.wall_ms,
        )
        metrics = Metrics()
        self.core = core = NodeCore(
            environment.config, identity, engine, metrics, membership, decided.missing
        )
        stub_runtime(core)
        core.governor.read_clock_ms = count(0.0, SLICE_COST_MS).__next__
        core.archive.identify_store("", (*decided.history, decided.number))
        core.guard_against_rollback(decided)
        self.handshake = Handshake(core, engine, decided, find_link=self.links.find_link)
        core.transactions.rules = catalog_rules
        if engine.prefetcher.is_active:
            self._gate = ColdReadGate(engine.prefetcher, lambda: core.kernel.state, metrics)
        self._adopt_epoch()

    def post(self, call: Callable[..., None], *arguments: Any) -> None:
        """Run a call in this process's loop: later if it is paused, never if it is gone."""
        if self.paused:
            self._backlog.append((call, arguments))
        elif self.alive:
            call(*arguments)

    def resume(self) -> None:
        """End a pause and run the queued calls."""
        self.paused = False
        backlog, self._backlog = self._backlog, []
        for call, arguments in backlog:
            self.post(call, *arguments)

    def drain(self) -> None:
        """SIGTERM: take no new connections, finish what runs, then stop cleanly."""
        self.draining = True
        self._poll_drain(self.world.now + self.environment.config.timing.drain_timeout_ms)

    def _poll_drain(self, latest_ms: float) -> None:
        busy = self.kernel is not None and self.kernel.in_flight() > 0
        if busy and self.world.now < latest_ms:
            self.world.at(TICK_MS, self.post, self._poll_drain, latest_ms)
            return
        self.links.close(f"{self.name} is stopping")
        self._close_store()

    def _close_store(self) -> None:
        """Wait for running storage jobs, then write a final checkpoint."""
        if not self.store.idle():
            self.world.at(TICK_MS, self.post, self._close_store)
            return
        try:
            self.store.write_through()
            self.store.engine.real.close_clean()
        except DiskFull:
            self._on_exit(self, "stopped with a full disk")
            return
        except StorageFailed as error:
            self._storage_failed(str(error))
            return
        self._on_exit(self, "stopped")

    def _storage_failed(self, reason: str) -> None:
        self._on_exit(self, f"failed sync: {reason}")

    def _check_recovery(self) -> None:
        """Check that every durable record was recovered; treat other survivors as durable too."""
        engine, durable = self.store.engine, self.disk.durable
        for key, record in durable.items():
            if isinstance(key, str) or record is None:
                continue
            recovered = engine.get(ItemKey(key))
            if recovered == record or key in self.disk.dropping:
                continue
            if recovered is None and self.disk.removing.get(key) == record:
                continue
            if recovered is None or not _covers(ItemKey(key), recovered, record):
                raise Violation(f"{self.name}: a durable record of {key!r} was lost in a crash")
        for key in self.disk.dropping:
            durable[key] = engine.get(key)
        self.disk.dropping.clear()
        for key, record in engine.scan(ItemKey(b"\x00"), ItemKey(b"\xff" * 9), 1 << 20):
            durable[key] = record
        for key, record in self.disk.removing.items():
            if engine.get(key) is None:
                durable[key], self.disk.removed[key] = None, record
        self.disk.removing.clear()

    # links

    def accepts(self) -> bool:
        """Whether new connections are answered now."""
        return self.alive and not self.paused and not self.draining and self.kernel is not None

    def received(self, connection: Connection, messages: Messages, sent_ms: float) -> None:
        if self.alive and not self.paused:
            self._received(connection, messages, sent_ms)
        else:
            self.post(self._received, connection, messages, sent_ms)

    def lost(self, connection: Connection, reason: str) -> None:
        self.post(self.links.lost, connection, reason)

    def _received(self, connection: Connection, messages: Messages, sent_ms: float) -> None:
        source = self.links.source(connection)
        if source is None:
            self.links.finish_handshake(connection, messages)
            return
        self.links.count_frame(source)
        for message in messages:
            if message[0] == PUT:
                self._requests[source, message[1], 0] = Put._make(message)
            elif message[0] == OUTCOME_REQUEST:
                self._requests[source, message[1], 0] = OutcomeRequest._make(message)
            elif message[0] == BATCH_PUT:
                for index, put in enumerate(split_batch_put(message)):
                    self._requests[source, message[1], index] = put
        for first in range(0, len(messages), MESSAGES_AT_ONCE_MAX):
            if self.alive:
                part = messages[first : first + MESSAGES_AT_ONCE_MAX]
                self.feed(Received(source, part, self.world.now - sent_ms))

    # events and effects

    def feed(self, event: Event) -> None:
        """Pass an event to the core, unless it has to wait for the disk."""
        if self._gate is None:
            self._process(event)
            return
        self._process(self._gate.admit(event, self.world.now))
        if self._gate.parked and not self._is_polling:
            self._is_polling = True
            self.world.at(POLL_MS, self.post, self._poll, self._gate)

    def _poll(self, gate: ColdReadGate) -> None:
        for event in gate.release(self.world.now):
            if self.alive:
                self._process(event)
        self._is_polling = bool(gate.parked)
        if self._is_polling:
            self.world.at(POLL_MS, self.post, self._poll, gate)

    def _process(self, event: Event) -> None:
        """Pass an event to the core and perform its effects."""
        core = self.core
        assert core is not None, "events come to started nodes"
        self.world.note(self.name, "<-", event)
        try:
            effects = self.world.run_step(
                self.name, event, _handle, core, event, self.clock.instant()
            )
        except RejoinRequired:
            self._on_exit(self, REJOIN_REQUIRED)
            return
        if effects:
            self._perform(effects)
        if self.world.counts_load and isinstance(event, Received) and type(event.source) is int:
            state, now_ms = core.kernel.state, self.clock.instant().monotonic_ms
            state.load.count(Caller(), event.messages, state.tables, 0.0, now_ms, event.source)
        if core.epoch != self._epoch:
            self._adopt_epoch()
            self.world.at(FORMER_MEMBER_GRACE_MS, self.post, self.links.close_former_members)
        if self.disk.is_checked:
            self._validate(core.kernel)
        self.store.kick()
        if not self._ticking:
            self._ticking = True
            self.world.at(TICK_MS, self.post, self._tick)

    def _validate(self, kernel: Kernel) -> None:
        self._events += 1
        if self._events % (VALIDATED_EVERY * self.validation_spacing) == 0:
            kernel.validate()
        if self._events % (BACKGROUND_VALIDATED_EVERY * self.validation_spacing) == 0:
            kernel.validate_background()

    def _adopt_epoch(self) -> None:
        assert self.core is not None, "a started node"
        self._epoch, self._state = self.core.topology.epoch, self.core.kernel.state
        self.world.note(f"{self.name} holds epoch {self._epoch}: {self.core.topology.change}")
        self.environment.adopted(self.core.topology)
        self.links.connect_all()

    def _persisted(self, tokens: list[Any]) -> None:
        self.feed(Persisted(tokens))

    def _tick(self) -> None:
        """Send a Tick if a deadline is due, or sleep until the next one."""
        assert self.kernel is not None, "ticks come to started nodes"
        self._ticking = False
        alarm = self.kernel.state.alarm
        promised_ms = -inf if alarm.is_outdated else alarm.due_ms
        deadline = self.kernel.deadline()
        if deadline is None:
            return
        assert deadline >= promised_ms, "a real node would sleep through a new timer"
        if deadline <= self.world.now:
            self.feed(Tick())
        elif self._alarm_ms is None or deadline < self._alarm_ms:
            self._alarm_ms = deadline
            self.world.at(max(TICK_MS, deadline - self.world.now), self.post, self._on_alarm)

    def _on_alarm(self) -> None:
        self._alarm_ms = None
        if not self._ticking:
            self._tick()

    def _perform(self, effects: list[Effect]) -> None:
        """Send the effects, grouping the messages for each link."""
        outbox: dict[Source, list[Any]] = {}
        for effect in effects:
            if type(effect) is Send:
                message = effect.message
                if message[0] in OUTCOME_KINDS:
                    self._check_response(effect.to, message, message[1])
                elif isinstance(message, BatchResponse):
                    for index, response in enumerate(message.answers):
                        self._check_response(effect.to, response, message.id, index)
                if effect.to in outbox:
                    outbox[effect.to].append(message)
                else:
                    outbox[effect.to] = [message]
            elif type(effect) is Broadcast:
                for peer in effect.to:
                    outbox.setdefault(peer, []).append(effect.message)
            else:
                assert type(effect) is Disconnect, f"an unknown effect {effect}"
                raise RuntimeError(f"{self.name} disconnected {effect.to}: {effect.reason}")
        for to, messages in outbox.items():
            self.links.send(to, tuple(messages))

    def _check_response(self, to: Source, response: Any, id: Any, index: int = 0) -> None:
        request = self._requests.pop((to, id, index), None)
        if request is None or response.kind == FAILED:
            return
        applied = response.kind == PUT_RESPONSE or response.state == APPLIED
        if applied or response.state == NOT_APPLIED:
            assert self._state is not None, "only a started node answers"
            self.environment.outcome_checker.check_reported_outcome(self._state, request, applied)


def _covers(key: ItemKey, recovered: bytes, durable: bytes) -> bool:
    """Return whether the recovered record is at least as new as the durable one."""
    if is_register_key(key):
        return Acceptor.decoded(recovered)[:2] >= Acceptor.decoded(durable)[:2]
    newer, older = decode_record(recovered), decode_record(durable)
    stripped = {value[:2]: value for value in newer.values if is_stripped(newer, value)}
    values = tuple([stripped.get(value[:2], value) for value in older.values])
    return supersedes(newer, older._replace(values=values))


def _handle(core: NodeCore, event: Event, now: Instant) -> list[Effect]:
    """Try the short path for a direct read first, as the daemon does."""
    if isinstance(event, Received) and type(event.source) is int and len(event.messages) == 1:
        raw = event.messages[0]
        if raw[0] in DIRECT_READS and (
            response := core.answer_read(event.source, raw, event.age_ms, now)
        ):
            return [Send(event.source, response)]
    return core.handle(event, now)
