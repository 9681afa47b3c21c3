"""Event dispatch for one node during one base epoch. Each entry point returns a list of effects.

    receive ─────────▶ parse each message ─▶ the handler of its type
    complete_writes ─▶ count local copies, acknowledge to peers
    notify ──────────▶ PeerUp, PeerDown: update peer state, tell the components
                       Tick: advance the components whose deadlines have passed

No network behaviour raises an exception. A sender that violates the protocol is disconnected.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from dynamo.component import AllAgree, Component, Decision, Handler, NeedsRepair, OnDurable, Rebuilt
from dynamo.config import ClusterConfig
from dynamo.coordination.batch import can_share_group
from dynamo.coordination.hot_keys import HotKeys
from dynamo.coordination.identity import Identity
from dynamo.coordination.item_requests import BATCHES
from dynamo.coordination.writes.grouped import COALESCED_MIN
from dynamo.errors import ProtocolViolation
from dynamo.kernel.table_descriptions import TableDescriptions
from dynamo.kernel.teardown import Teardown
from dynamo.kernel.wiring import Components, EpochContext
from dynamo.messages import topics  # noqa: F401 (declares every message)
from dynamo.messages.anti_entropy import GcSafetyResponse
from dynamo.messages.batch import REPLICA_GETS, BatchPut, ReplicaRecords
from dynamo.messages.diagnostics import RegionalStatusRequest
from dynamo.messages.events import (
    Ack,
    Broadcast,
    ClientGone,
    Disconnect,
    Effect,
    Event,
    PeerDown,
    PeerUp,
    Reinstate,
    Send,
    Source,
    Tick,
)
from dynamo.messages.kv import (
    REPLICA_GET,
    STATUS_RESPONSE,
    ClusterRequest,
    CompactRequest,
    Failed,
    GetResponse,
    OutcomeResponse,
    Put,
    PutResponse,
    RepairRequest,
    ReplicaGet,
    ReplicaPage,
    ReplicaPut,
    StatusRequest,
    StatusResponse,
)
from dynamo.messages.membership import AdminRequest
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.messages.registry import SPECS, Message, parse
from dynamo.messages.strong import (
    StrongExpire,
    StrongIncrement,
    StrongPop,
    StrongPut,
    StrongPuts,
    StrongResponse,
    StrongTouch,
)
from dynamo.metrics import Metrics
from dynamo.model.keys import (
    is_register_key,
    item_key_bytes_max,
    item_of_register,
    partition_of_key,
    table_of_key,
)
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import BARRIER, RecordStore
from dynamo.records.record import Record
from dynamo.repair.recovery.rebuild import MISSING, encode_partitions
from dynamo.replica.change_reader import POLL_MS
from dynamo.strong.requests import split_puts
from dynamo.util.build import BUILD

DIRECT_READS: Final = (REPLICA_GET, REPLICA_GETS, REGISTER_GETS)
"""The kinds that `answer_read` serves."""


class _EventTime:
    """The time of the latest event. The components read it here, so that none holds the kernel."""

    def __init__(self) -> None:
        self.now = Instant(0.0, 0)

    def read(self) -> Instant:
        return self.now


class Kernel:
    """A node's protocol logic, without clocks, threads, sockets or files. `NodeCore` creates it."""

    def __init__(
        self,
        config: ClusterConfig,
        identity: Identity,
        store: RecordStore,
        metrics: Metrics,
        epoch: EpochContext,
        previous: Kernel | None,
    ) -> None:
        self._effects: list[Effect] = []
        self._time = _EventTime()
        carried = None if previous is None else previous.components
        components = Components(config, identity, store, metrics, epoch, self._time.read, carried)
        self.components: Components = components
        self.state = components.state
        self.hints = components.hints
        self.swim = components.swim
        self._reconfiguration = epoch.reconfiguration
        self._witness_wait = epoch.witness_wait
        # The hot path uses native attributes, because `Components` is not compiled.
        self._me = identity.node
        self._peers = components.state.peers
        self._puts = components.puts
        self._replica = components.replica
        self._readable = components.readable
        self._scheduler = components.scheduler
        self._fence = components.fence
        self._freshness = components.state.freshness
        self._paxos_outbox = components.strong.outbox
        self._pacer = components.shipping.pacer if components.shipping else None
        self._change_reader = components.change_reader
        self._all: list[Component] = [*components.foreground, components.scheduler]
        self._hot_keys = HotKeys(self.state)
        self._descriptions = TableDescriptions()
        self._handlers = self._build_handlers()
        self._peer_handlers = dict(self._handlers)
        for batch in [SPECS[kind].message_type for kind in BATCHES]:
            self._peer_handlers[batch] = partial(self._handle_batch, self._handlers[batch])
        self._client_handlers = self._build_client_handlers()
        self._readers: dict[int, Callable[[int, Any], Message]] = {
            REPLICA_GET: components.replica_service.read,
            REPLICA_GETS: self._read_records,
            REGISTER_GETS: self._read_registers,
        }
        self._teardown: Teardown | None = None

    def receive(
        self, source: Source, messages: Sequence[tuple[Any, ...]], now: Instant
    ) -> list[Effect]:
        """Parse each message of a frame, and pass it to the handler of its type."""
        self._effects = []
        self._time.now = now
        if isinstance(source, int):
            handlers = self._client_handlers
            if self._fence.is_active():
                messages, refusals = self._fence.filter(source, messages)
                self._effects.extend(refusals)
        else:
            handlers = self._peer_handlers
            self._peers.record_message(source, now.monotonic_ms)
            if self._readable.unconfirmed and self.state.can_vouch(source):
                self._witness_wait.record_acceptance(source)
                self._scheduler.request_poll()
        if self._freshness.watchers and now.monotonic_ms >= self._freshness.check_ms:
            self._effects.extend(self._freshness.refresh(now.monotonic_ms))
        count = len(messages)
        try:
            if count >= COALESCED_MIN and isinstance(source, int):
                self._dispatch_coalescing(source, messages, now)
            else:
                for raw in messages:
                    message = parse(raw)
                    if decisions := handlers[type(message)](source, message, now):
                        self._perform(decisions, now)
        except ProtocolViolation as violation:
            self._effects.append(Disconnect(source, str(violation)))
            self._scheduler.request_poll()
            return self._finish(now)
        if not self._scheduler.dirty:
            self._scheduler.note_messages(messages)
        hot_keys = self._hot_keys
        hot_keys.ahead -= count
        if hot_keys.ahead < 0:
            hot_keys.sample(messages, now.monotonic_ms)
        return self._finish(now)

    def complete_writes(self, tokens: list[Any], now: Instant) -> list[Effect]:
        """Handle one group commit. An int token is the id of a put that this node coordinates."""
        self._effects = []
        self._time.now = now
        acks: list[Ack] = []
        for token in tokens:
            if type(token) is int:
                if decisions := self._puts.acknowledge(self._me, token, now.monotonic_ms):
                    self._perform(decisions, now)
            elif type(token) is OnDurable:
                self._perform(token.then(now.monotonic_ms), now)
            elif token is not None:
                acks.append(token)
        if acks:
            self._perform(self._replica.persisted(acks, now.monotonic_ms), now)
        if self._change_reader.interval_ms > POLL_MS:
            self._scheduler.wake(self._change_reader).record_write()
        if not self._scheduler.dirty:
            self._scheduler.request_poll()
        return self._finish(now)

    def notify(self, event: Event, now: Instant) -> list[Effect]:
        """Pass any other event to the components."""
        self._effects = []
        self._time.now = now
        peers, now_ms = self.state.peers, now.monotonic_ms
        if isinstance(event, Tick):
            for component in self.components.foreground:
                if (due_ms := component.deadline()) is not None and due_ms <= now_ms:
                    self._scheduler.request_poll()
                    self._perform(component.advance(peers.up, now_ms), now)
            self._perform(self._scheduler.advance(peers.up, now_ms), now)
            return self._finish(now)
        self._scheduler.request_poll()
        if isinstance(event, PeerUp):
            if self.state.is_cut_off():
                peers.connected_ms = now_ms
            peers.linked(event.node)
            self.state.versions.links[event.node] = event.protocol
            self.state.fenced.begin(now.wall_ms)
            self._perform(self._scheduler.advance_all(peers.up, now_ms), now)
        elif isinstance(event, PeerDown):
            peers.lost(event.node)
            for component in self._all:
                self._perform(component.lost(event.node, event.reason, now_ms), now)
        elif isinstance(event, Reinstate):
            self._perform(self._scheduler.wake(self.components.strong).reinstate(event, now), now)
        else:
            assert isinstance(event, ClientGone), "unknown event"
            for component in self._all:
                component.client_disconnected(event.source)
        return self._finish(now)

    def answer_read(self, client: int, raw: Any, now: Instant) -> Message | None:
        """Return the response to one of the `DIRECT_READS`, or None if it needs `receive`."""
        if self._freshness.watchers and now.monotonic_ms >= self._freshness.check_ms:
            return None  # a notice is due
        if self._fence.is_active():
            return None
        try:
            message = parse(raw)
        except ProtocolViolation:
            return None
        self._time.now = now
        if not self._scheduler.dirty:
            self._scheduler.request_poll()
        response = self._readers[raw[0]](client, message)
        hot_keys = self._hot_keys
        hot_keys.ahead -= 1
        if hot_keys.ahead < 0:
            hot_keys.sample((raw,), now.monotonic_ms)
        while self._replica.damaged:
            self._repair_corrupt(self._replica.damaged.pop(), now.monotonic_ms)
        return response

    def begin(self, now: Instant) -> list[Effect]:
        """Start this epoch's work on the links that the previous kernel left open."""
        effects: list[Effect] = []
        self._effects = effects
        self._time.now = now
        self._perform(self._scheduler.advance_all(self.state.peers.up, now.monotonic_ms), now)
        return effects

    def fail_in_flight(self, now: Instant) -> list[Effect]:
        """Fail all client requests in flight, because the epoch has ended."""
        effects: list[Effect] = []
        self._effects = effects
        for component in self._all:
            self._perform(component.fail_in_flight(now.monotonic_ms), now)
        return effects

    def retire(self, successor: Kernel) -> None:
        """Handle no more messages, and free the components once nothing refers to this kernel."""
        self._handlers.clear()
        self._peer_handlers.clear()
        self._client_handlers.clear()
        self._readers.clear()
        self._teardown = Teardown(self.components, successor.components)
        # Tokens complete in order, and the earlier ones may call this kernel's components.
        self.state.store.put_meta(BARRIER, b"", OnDurable(self._end_last_write))

    def deadline(self) -> float | None:
        """Return the monotonic time in ms at which the next Tick is due, or None.

        The result holds until a Tick, or until an event marks `state.alarm` as outdated.
        """
        deadlines = [due for each in self._all if (due := each.deadline()) is not None]
        due_ms = min(deadlines, default=None)
        self.state.alarm.set(due_ms)
        return due_ms

    def drop_finished_timers(self) -> None:
        """Optional before `deadline`: avoid the Ticks that the timeouts of finished puts cause."""
        self._puts.drop_finished_timers()

    def validate(self) -> None:
        """Assert the invariants of the foreground components and of admission control."""
        for component in self.components.foreground:
            component.validate()
        admitted = sum([each.admitted() for each in self._all])
        assert self.state.admission.inside == admitted, "admission control and components disagree"
        limit = self.state.config.node(self._me).limits.operations_in_flight_max
        assert admitted <= limit, "too many operations are in flight"

    def validate_background(self) -> None:
        """Assert the invariants of the scheduled components."""
        self._scheduler.validate()

    def validate_store(self) -> None:
        """Assert that the Merkle trees and hint counts match the store. Reads every record."""
        self.components.repair.trees.validate()
        self.components.register_trees.validate()
        self.hints.validate()

    def nothing(self, key: ItemKey) -> Record:
        """Return the record that this node assumes for an absent item."""
        return self.state.nothing(key)

    def drain(self) -> None:
        """Stop admitting client operations and tell peers. Operations in flight continue."""
        self.state.admission.shut()
        self._scheduler.wake(self.swim).leave()

    def sample_hot_keys(self, batch: tuple[Any, ...], now_ms: float) -> None:
        """Count a batch of reads that were served outside the kernel."""
        self._hot_keys.sample_items(batch, now_ms)

    def in_flight(self) -> int:
        """Return the number of unanswered client operations."""
        return self.components.in_flight()

    def missing_partitions(self) -> int:
        """Return the number of partitions still being rebuilt."""
        return self.components.rebuild.missing()

    def is_rebuilding(self) -> bool:
        """Return whether partitions are unreadable, or may be again once the vote is restored."""
        unreadable = self.missing_partitions() - self.components.rebuild.count_merged()
        return unreadable > 0 or self._reconfiguration.is_regaining_vote

    def missing(self) -> tuple[PartitionId, ...]:
        """Return the partitions still being rebuilt."""
        return self.components.rebuild.missing_partitions()

    def describe_members(self) -> Any:
        """Return only the `members` of `status`, which is far cheaper."""
        return self.swim.status(self._time.now.monotonic_ms)["members"]

    def status(self) -> dict[str, Any]:
        """Return the node's status as of the latest event."""
        state = self.state
        peers = [node for node in state.rings.members if node != self._me]
        disk, security = state.store.disk_status(), state.config.security
        if security.encryption_key_file:
            disk = {**disk, "has_key_file": True, "plaintext_copies": security.plaintext_copies}
        condition = "full" if disk["full"] else "serving"
        condition = "restoring" if self._fence.closes_cluster() else condition
        return {
            "node": self._me,
            "cluster_name": state.config.name,
            "build": BUILD,
            "metrics_port": state.config.node(self._me).metrics_port,
            "actor": state.identity.actor,
            "epoch": state.identity.boot_count,
            "ring_epoch": state.epoch,
            "state": "rebuilding" if self.is_rebuilding() else condition,
            "disk": disk,
            "partitions": len(self.components.owned),
            "peers": {node: "up" if node in state.peers.up else "down" for node in peers},
            "operations_in_flight": state.admission.inside,
            "repairs_queued": self.components.read_repair.queued(),
            "hottest": self._hot_keys.status(self._time.now.monotonic_ms),
            **self._scheduler.status(self._time.now.monotonic_ms),
        }

    def measure_lags(self) -> dict[str, Any]:
        """Return a part of `status` that includes `disk` and the lags of the background jobs."""
        lags = self._scheduler.measure_lags(self._time.now.monotonic_ms)
        return {"disk": self.state.store.disk_status(), **lags}

    def _end_last_write(self, now_ms: float) -> list[Decision]:
        return []

    def _build_handlers(self) -> dict[type[Any], Handler]:
        components = self.components
        handlers: dict[type[Any], Handler] = {
            RepairRequest: self._request_repair,
            ClusterRequest: self._send_cluster,
            StatusRequest: self._send_status,
            RegionalStatusRequest: self._send_regional_status,
            CompactRequest: self._compact,
            ReplicaPut: components.replica_service.put,
            ReplicaGet: components.replica_service.get,
            ReplicaPage: components.pages.route,
            PutResponse: self._relay_response,
            GetResponse: self._relay_response,
            OutcomeResponse: self._relay_response,
            Failed: self._relay_response,
        }
        handlers.update(components.requests.handlers())
        handlers.update(components.responses.handlers())
        for component in self._all:
            handlers.update(component.handlers())
        expiry, gaps = components.collection.check, components.gap_compaction
        handlers[ReplicaRecords] = expiry.intercept(handlers[ReplicaRecords])
        handlers[GcSafetyResponse] = expiry.intercept(gaps.intercept(handlers[GcSafetyResponse]))
        handlers[AdminRequest] = components.admit_command
        handlers[StrongPut] = components.protect_registers(handlers[StrongPut])
        handlers[StrongPuts] = partial(split_puts, handlers[StrongPut])
        handlers[StrongIncrement] = components.protect_registers(handlers[StrongIncrement])
        handlers[StrongPop] = components.protect_registers(handlers[StrongPop])
        handlers[StrongExpire] = components.protect_registers(handlers[StrongExpire])
        handlers[StrongTouch] = components.protect_registers(handlers[StrongTouch])
        if self.state.ring.regions:
            handlers[StrongResponse] = components.route_strong_responses(handlers[StrongResponse])
            handlers[Failed] = components.route_strong_responses(handlers[Failed])
        for spec in SPECS.values():
            if spec.message_type not in handlers:
                assert not spec.from_clients, f"{spec.message_type.__name__} has no handler"
                handlers[spec.message_type] = self._reject
        return handlers

    def _build_client_handlers(self) -> dict[type[Any], Handler]:
        handlers = dict(self._peer_handlers)
        for spec in SPECS.values():
            if not spec.from_clients:
                handlers[spec.message_type] = self._reject
        if self._pacer is not None:
            handlers[Put] = partial(self._handle_paced, handlers[Put])
            handlers[BatchPut] = partial(self._handle_paced, handlers[BatchPut])
        return handlers

    def _read_records(self, client: int, message: Any) -> Message:
        self._hot_keys.sample_items(message, self._time.now.monotonic_ms)
        return self.components.replica_service.read_many(client, message)

    def _read_registers(self, client: int, message: Any) -> Message:
        self._hot_keys.sample_items(message, self._time.now.monotonic_ms)
        return self.components.direct_reads.read(message)

    def _finish(self, now: Instant) -> list[Effect]:
        """Do the work that an event has left, and return the event's effects in order."""
        while not self._paxos_outbox.is_empty:  # a local vote may start the next phase
            self._perform(self._paxos_outbox.flush(), now)
        while self._replica.damaged:
            self._repair_corrupt(self._replica.damaged.pop(), now.monotonic_ms)
        if self._pacer is not None and self._pacer.paused:
            return self._pacer.hold_responses(self._effects)
        return self._effects

    def _dispatch_coalescing(
        self, client: int, messages: Sequence[tuple[Any, ...]], now: Instant
    ) -> None:
        """Handle a client's messages in order, starting consecutive puts together."""
        puts: list[Put] = []
        try:
            for raw in messages:
                message: Any = parse(raw)
                kind = type(message)
                if puts and not (kind is Put and can_share_group(puts[0], message)):
                    self._start_puts(client, puts, now)
                if kind is not Put:
                    self._perform(self._client_handlers[kind](client, message, now), now)
                    continue
                if self._pacer is not None:
                    self._pace_write(client, message, now)
                puts.append(message)
        except ProtocolViolation:
            self._start_puts(client, puts, now)
            raise
        self._start_puts(client, puts, now)

    def _handle_batch(
        self, handler: Handler, source: Source, batch: Any, now: Instant
    ) -> Sequence[Decision]:
        """Look for hot keys among a batch's items, then pass it to its handler."""
        self._hot_keys.sample_items(batch, now.monotonic_ms)
        return handler(source, batch, now)

    def _handle_paced(
        self, handler: Handler, client: int, write: Any, now: Instant
    ) -> Sequence[Decision]:
        self._pace_write(client, write, now)
        return handler(client, write, now)

    def _pace_write(self, client: int, write: Any, now: Instant) -> None:
        if self._pacer is not None and self._pacer.begin_pause(client, write, now.monotonic_ms):
            self._scheduler.wake(self._pacer)

    def _start_puts(self, source: Source, run: list[Put], now: Instant) -> None:
        """Start consecutive puts of a client, as groups where possible, and empty `run`."""
        puts = run.copy()
        run.clear()
        if len(puts) >= COALESCED_MIN:
            decisions, puts = self.components.batches.coalesce(source, puts, now)
            self._perform(decisions, now)
        for put in puts:
            self._perform(self._handlers[Put](source, put, now), now)

    def _perform(self, decisions: Sequence[Decision], now: Instant) -> None:
        """Carry out the local decisions and collect the rest as effects."""
        for decision in decisions:
            if type(decision) is Send:
                if decision.to == self._me:
                    self._deliver_locally(decision.message, now)
                else:
                    self._effects.append(decision)
            elif type(decision) is Broadcast:
                if (me := self._me) in decision.to:
                    self._deliver_locally(decision.message, now)
                    others = tuple([node for node in decision.to if node != me])
                    decision = Broadcast(others, decision.message)
                if decision.to:
                    self._effects.append(decision)
            elif type(decision) is NeedsRepair:
                self._repair_corrupt(decision.key, now.monotonic_ms)
            elif type(decision) is AllAgree:
                compaction = self._scheduler.wake(self.components.gap_compaction)
                self._perform(
                    compaction.begin(decision.key, decision.record, now.monotonic_ms), now
                )
            elif type(decision) is Rebuilt:
                self.state.metrics.rebuilt_partitions += 1
                self._readable.ready.add(decision.partition)
                self.state.store.put_meta(MISSING, encode_partitions(self.missing()))
            else:
                assert type(decision) is Disconnect, f"unknown decision {decision!r}"
                self._effects.append(decision)

    def _deliver_locally(self, message: Message, now: Instant) -> None:
        self._perform(self._handlers[type(message)](self._me, message, now), now)

    def _repair_corrupt(self, key: ItemKey, now_ms: float) -> None:
        """Queue the repair of an item that is corrupt here, or whose replicas differ."""
        if is_register_key(key):
            self._scheduler.wake(self.components.strong).schedule_repair(
                item_of_register(key), now_ms
            )
        else:
            self.components.read_repair.request(key, now_ms)

    def _request_repair(
        self, source: Source, message: RepairRequest, now: Instant
    ) -> list[Decision]:
        key, limit = message.key, item_key_bytes_max(self.state.limits)
        if len(key) > limit:
            return [Disconnect(source, f"the item key has {len(key)} bytes, at most {limit}")]
        is_known = table_of_key(key) in self.state.tables
        is_owned = partition_of_key(key) in self.components.owned
        return [NeedsRepair(key)] if is_known and is_owned else []

    def _send_cluster(self, source: Source, message: ClusterRequest, now: Instant) -> list[Effect]:
        addresses = self._reconfiguration.addresses()
        shadowed = self._reconfiguration.topology.schema.shadowed
        tables = self._descriptions.describe(self.state.config.tables, shadowed)
        cluster = self.state.describe_cluster(message.id, tables, addresses, now.wall_ms)
        return [Send(source, self._fence.flag_tables(cluster))]

    def _send_status(self, source: Source, message: StatusRequest, now: Instant) -> list[Effect]:
        return [Send(source, StatusResponse(STATUS_RESPONSE, message.id, self.status()))]

    def _send_regional_status(
        self, source: Source, message: RegionalStatusRequest, now: Instant
    ) -> list[Effect]:
        hottest = self._hot_keys.status(now.monotonic_ms, message.region)
        status = {**self.status(), "hottest": hottest}
        return [Send(source, StatusResponse(STATUS_RESPONSE, message.id, status))]

    def _compact(self, source: Source, message: CompactRequest, now: Instant) -> list[Effect]:
        self.state.store.compact()
        return [Send(source, StatusResponse(STATUS_RESPONSE, message.id, self.status()))]

    def _relay_response(self, source: NodeId, message: Any, now: Instant) -> Sequence[Decision]:
        """Route the response to a batch item or to a forwarded request."""
        if source == self._me:
            return self.components.batches.complete_item(message)
        return self.components.forwarder.answer(source, message, now.monotonic_ms)

    def _reject(self, source: Source, message: Message, now: Instant) -> list[Effect]:
        return [Disconnect(source, f"{type(message).__name__} is not allowed on this connection")]
