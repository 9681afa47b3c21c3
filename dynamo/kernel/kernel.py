"""The kernel: one node's whole brain behind one door, `handle(event, now) -> effects`.

    Received ──▶ parse ──▶ puts · gets · outcomes · forwards     (client requests)
                      └──▶ replica                              (peers, reading clients)
                      └──▶ puts · gets · outcomes · repairs · rebuild   (peers' answers, by id)
                                                              (`dynamo.kernel.responses`)
    Persisted ─▶ own copy counted · peers acknowledged
    PeerUp/Down ▶ who can be asked · what will not be answered
    Tick ──────▶ deadlines, hedges, repairs, background parts (`dynamo.component`)

The machines meet only here. No event is refused for what a network may do; a peer that breaks the
protocol is disconnected and nothing else happens.
"""

from typing import Any, NamedTuple

from dynamo.component import OnDurable
from dynamo.config import ClusterConfig
from dynamo.coordination.batch import BatchCoordinator
from dynamo.coordination.batch_part import BatchPart
from dynamo.coordination.decisions import (
    DURABLE_GETS,
    HANDOFF,
    OUTCOMES,
    REPAIRS,
    STRAYS,
    TAG_MASK,
    WANT_MORE,
    AllAgree,
    Decision,
    NeedsRepair,
)
from dynamo.coordination.forwarding import Forwarder
from dynamo.coordination.hot_keys import HotKeys
from dynamo.coordination.identity import Identity
from dynamo.coordination.reads.get import GetCoordinator
from dynamo.coordination.reads.read_repair import ReadRepair
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.keyed_puts import KeyedPuts
from dynamo.coordination.writes.outcomes import OutcomeCoordinator
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.errors import ProtocolViolation
from dynamo.kernel.pages import PageRouter
from dynamo.kernel.requests import ReadablePartitions, RequestRouter
from dynamo.kernel.responses import ResponseRouter
from dynamo.kernel.wiring import governed, hints_of, parts_of, strong_of, vouching
from dynamo.membership.reconfiguration.manager import ReconfigurationManager
from dynamo.membership.swim.service import SwimService
from dynamo.messages.events import (
    Ack,
    Broadcast,
    ClientGone,
    Disconnect,
    Effect,
    Event,
    PeerDown,
    PeerUp,
    Persisted,
    Received,
    Send,
    Source,
    Tick,
)
from dynamo.messages.factories import send
from dynamo.messages.kv import (
    REPLICA_REFUSED,
    STATUS_RESPONSE,
    ClusterRequest,
    CompactRequest,
    Failed,
    GetResponse,
    OutcomeResponse,
    PutResponse,
    RepairRequest,
    ReplicaGet,
    ReplicaPage,
    ReplicaPut,
    ReplicaRefused,
    ReplicaScan,
    StatusRequest,
    StatusResponse,
)
from dynamo.messages.membership import ClientEpoch
from dynamo.messages.registry import SPECS, Message, parse
from dynamo.metrics import Metrics
from dynamo.model.keys import (
    is_register_key,
    item_key_bytes_max,
    item_of_register,
    partition_of_key,
    table_of_key,
)
from dynamo.model.schema import NO_SCHEMA, Schema
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import RecordStore
from dynamo.protocol import PROTOCOL_MIN
from dynamo.records.record import Record
from dynamo.repair.backup.snapshot import BEGINNING
from dynamo.repair.gc.dropped_tables import DroppedTableCleanup
from dynamo.repair.gc.tombstones import Damaged
from dynamo.repair.handoff.transfers import Transfers
from dynamo.repair.recovery.rebuild import MISSING, Rebuilt, encode_partitions
from dynamo.repair.state import RepairState, knowledge
from dynamo.replica.replica import Replica
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Ring


class EpochContext(NamedTuple):
    """What outlives the kernels of a node's epochs (`dynamo.kernel.node_core`), and what a change adds."""

    reconfiguration: ReconfigurationManager
    rings: Rings
    """In force, and what a change under way leads to."""
    transfers: Transfers | None
    """What this node gains by it."""
    schema: Schema
    """The tables, and which are gone."""
    before: "Kernel | None"
    """Whose links, gate, lookout and settled vectors are taken over."""


class Kernel:
    """One node, without its clocks, threads, sockets and files."""

    def __init__(
        self,
        config: ClusterConfig,
        ring: Ring,
        identity: Identity,
        store: RecordStore,
        metrics: Metrics,
        missing: frozenset[PartitionId] = frozenset(),
        tenure: EpochContext | None = None,
    ) -> None:
        """`missing`: partitions that a lost disk took along; they are rebuilt before they count.
        Without `tenure` the ring never changes."""
        before = tenure.before if tenure else None
        self._tenure = tenure and tenure._replace(before=None)
        rings = tenure.rings if tenure else Rings(ring)
        former = None if before is None else before._known.settled
        known = knowledge(store, ring, identity, config.tables, missing, former)
        self._known: RepairState = known
        self.regroup = known.settled.regroup
        self._scope = scope = CoordinatorState(
            config,
            rings,
            identity,
            known.trees,
            metrics,
            known.settled,
            None if before is None else before.scope,
        )
        if tenure is not None:
            scope.versions = tenure.reconfiguration.upgrades.versions
        self._me = identity.node
        self._mine = rings.of(identity.node, ring.n_max)
        waits = identity.epoch > 1 and before is None and len(ring.members) > 1
        self._counting = ReadablePartitions(self._mine - missing, waits)
        self._narrow = frozenset(table.id for table in config.tables if table.n < ring.n_max)
        """Tables of which this node owns fewer partitions than it holds."""
        self._repairs, self._forwards = ReadRepair(scope), Forwarder(scope)
        self._hottest = HotKeys(scope)
        self._replica = Replica(
            known.trees,
            scope.tables,
            scope.window,
            self._counting.ready,
            metrics,
            identity.forgetting,
            known.settled,
            vouching(scope, tenure and tenure.reconfiguration),
        )
        self._plug_in(store, missing, None if before is None else before.swim)
        self._effects: list[Effect] = []
        self._now = Instant(0.0, 0)
        self._handlers = self._table_of_handlers()
        asked = {spec.message_type for spec in SPECS.values() if spec.from_clients}
        self._client_handlers = {
            kind: handler if kind in asked else self._unasked
            for kind, handler in self._handlers.items()
        }
        self._item_key_bytes_max = item_key_bytes_max(config.limits)

    def _plug_in(
        self, store: RecordStore, missing: frozenset[PartitionId], swim: SwimService | None
    ) -> None:
        """Hints and who must know of them, background work, and who takes replicas' answers."""
        scope, known, tenure = self._scope, self._known, self._tenure
        self.hints = hints_of(scope, store)
        self._puts, self._gets = (
            PutCoordinator(scope, self.hints),
            GetCoordinator(scope, self.hints),
        )
        holds = tenure.reconfiguration.holds if tenure else scope.rings.members.__contains__
        self._outcomes = OutcomeCoordinator(scope, self.hints.everything, holds)
        reconfiguration = tenure.reconfiguration if tenure else None
        acceptors, self._strong, others = strong_of(
            scope,
            store,
            self._counting.ready,
            lambda: self._now.wall_ms,
            reconfiguration is None or reconfiguration.is_voter,
            self._replica.damaged,
        )
        parts = parts_of(
            scope,
            known,
            self.hints,
            self._replica,
            self._counting.ready,
            missing,
            lambda: self._now.wall_ms,
            swim,
            holds,
            acceptors,
        )
        self._rebuild, self._closing = parts.rebuild, parts.closing
        self._snapshots = parts.snapshots
        keyed_puts = KeyedPuts(scope, self._puts, self._replica, lambda: self._now)
        machines = (self._puts, self._gets, self._outcomes, self._forwards, keyed_puts)
        self._requests = RequestRouter(scope, self._counting, parts.rebuild, *machines)
        self.swim: SwimService = parts.swim
        self.in_sync_since = parts.exchange.in_sync_since
        transfers = tenure.transfers if tenure else None
        schema = tenure.schema if tenure else NO_SCHEMA
        dropped = DroppedTableCleanup(known.trees, self.hints, schema, scope.ring.partitions)
        # The council first: by which epoch a node asks is its first word on a link.
        self._batches = BatchCoordinator(scope, self._copy, self._replica.get_many)
        batches = BatchPart(self._batches, self._replica.put_many, self._requests.is_recovering)
        serving = (acceptors, self._strong, *others, batches, keyed_puts, dropped)
        membership = () if reconfiguration is None else (reconfiguration, reconfiguration.upgrades)
        every = [part for part in (*membership, *parts, *serving, transfers) if part is not None]
        self._background = governed(scope, every, self.in_flight)
        self._pages = PageRouter(
            scope,
            known.settled,
            self._replica,
            acceptors,
            self._background,
            parts.exchange,
            parts.rebuild,
            transfers,
            dropped,
        )
        answered = (self._puts, self._gets, self._outcomes, self._repairs)
        self._answers = ResponseRouter(*answered, self._background, reconfiguration)

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Take in what happened; answer what is to be done about it, in order."""
        effects: list[Effect] = []
        self._effects, self._now = effects, now
        if isinstance(event, Received):
            self._received(event, now)
        elif isinstance(event, Persisted):
            self._persisted(event.tokens, now)
        elif isinstance(event, Tick):
            self._tick(now)
        elif isinstance(event, PeerUp):
            self._scope.peers.linked(event.node)
            self._scope.versions.links[event.node] = event.protocol
            self._scope.denied.begin(now.wall_ms)
            self._perform(self._background.advance(self._scope.peers.up, now.monotonic_ms), now)
        elif isinstance(event, PeerDown):
            self._lost(event.node, event.reason, now)
        else:
            assert isinstance(event, ClientGone), "an unknown event"
            self._background.gone(event.source)
        while self._replica.damaged:
            self._mend(self._replica.damaged.pop(), now.monotonic_ms)
        if effects:
            self._background.stirred = True
        return effects

    def begin(self, now: Instant) -> list[Effect]:
        """Take over from the kernel of the epoch before, with the links that are open."""
        effects: list[Effect] = []
        self._effects, self._now = effects, now
        self._perform(self._background.advance(self._scope.peers.up, now.monotonic_ms), now)
        return effects

    def give_up(self, now: Instant) -> list[Effect]:
        """Another ring is in force: answer all operations under way; who asked asks again."""
        effects: list[Effect] = []
        self._effects = effects
        for part in (self._puts, self._gets, self._outcomes):
            self._perform(part.give_up(now.monotonic_ms), now)
        self._perform(self._forwards.give_up(), now)
        self._perform(self._background.give_up(now.monotonic_ms), now)
        return effects

    def deadline(self) -> float | None:
        """When a Tick is wanted."""
        serving = (self._puts, self._gets, self._outcomes, self._repairs, self._forwards)
        parts = (*serving, self._background)
        return min([due for part in parts if (due := part.deadline()) is not None], default=None)

    def validate(self) -> None:
        """Assert the invariants of the machines that serve operations."""
        for part in (self._puts, self._gets, self._repairs, self._forwards):
            part.validate()
        gate, open_ = self._scope.gate, self._puts.in_flight() + self._gets.in_flight()
        open_ += self._outcomes.in_flight() + self._background.admitted()
        assert gate.inside == open_, "the gate lost count"
        most = self._scope.config.node(self._me).limits.operations_in_flight_max
        assert gate.inside <= most, "too many operations are in flight"

    def validate_background(self) -> None:
        """Assert those of the parts that work in the background."""
        self._background.validate()

    def validate_store(self) -> None:
        """Assert that hash trees and counts of hints are those of the store; reads everything."""
        self._known.trees.validate()
        self.hints.validate()

    def nothing(self, key: ItemKey) -> Record:
        """What this node takes an item for of which it holds nothing."""
        return self._scope.nothing(key)

    def drain(self) -> None:
        """Begin no client operation any more, and say so to the peers; those in flight go on."""
        self._scope.gate.shut()
        self._background.telling(self.swim).leave()

    def in_flight(self) -> int:
        """Client operations not yet answered (for draining)."""
        return self._scope.gate.inside + self._forwards.in_flight()

    def missing_partitions(self) -> int:
        """Partitions that are being rebuilt and do not count yet."""
        return self._rebuild.missing()

    def missing(self) -> tuple[PartitionId, ...]:
        """The same, by number."""
        return self._rebuild.missing_partitions()

    @property
    def scope(self) -> CoordinatorState:
        """What the next epoch's kernel takes over."""
        return self._scope

    def status(self) -> dict[str, Any]:
        """This node in plain words and numbers, as of the newest event."""
        peers = self._scope.peers
        others = [node for node in self._scope.rings.members if node != self._me]
        disk = self._scope.store.disk_status()
        state = "full" if disk["full"] else "serving"
        return {
            "node": self._me,
            "metrics_port": self._scope.config.node(self._me).metrics_port,
            "actor": self._scope.identity.actor,
            "epoch": self._scope.identity.epoch,
            "ring_epoch": self._scope.ring.epoch,
            "state": "rebuilding" if self._rebuild.missing() else state,
            "disk": disk,
            "partitions": len(self._mine),
            "peers": {node: "up" if node in peers.up else "down" for node in others},
            "operations_in_flight": self._scope.gate.inside,
            "repairs_queued": self._repairs.queued(),
            "hottest": self._hottest.status(self._now.monotonic_ms),
            **self._background.status(self._now.monotonic_ms),
        }

    def _received(self, event: Received, now: Instant) -> None:
        """One frame: parse each message and hand it to whom it concerns."""
        source, handlers = event.source, self._client_handlers
        if not isinstance(source, int):
            handlers = self._handlers
            self._scope.peers.heard(source)
            if self._counting.unconfirmed:
                self._counting.confirm()
        try:
            for raw in event.messages:
                message = parse(raw)
                decisions = handlers[type(message)](source, message, now)
                if decisions:
                    self._perform(decisions, now)
            self._hottest.ahead -= len(event.messages)
            if self._hottest.ahead < 0:
                self._hottest.look(event.messages, now.monotonic_ms)
        except ProtocolViolation as violation:
            self._effects.append(Disconnect(source, str(violation)))

    def _table_of_handlers(self) -> dict[type[Any], Any]:
        """Who takes which message: (source, message, now) -> decisions."""
        links = self._scope.versions.links
        return {
            **{spec.message_type: self._unasked for spec in SPECS.values()},
            **self._requests.handlers(),
            RepairRequest: self._ask_repair,
            ClusterRequest: self._ask_cluster,
            StatusRequest: lambda s, m, _: [
                Send(s, StatusResponse(STATUS_RESPONSE, m.id, self.status()))
            ],
            CompactRequest: self._compact,
            ReplicaPut: self._replica_put,
            ReplicaGet: self._replica_get,
            ReplicaScan: lambda s, m, _: [self._replica.scan(s, m, links.get(s, PROTOCOL_MIN))],
            ReplicaPage: self._pages.take,
            **dict.fromkeys((PutResponse, GetResponse, OutcomeResponse, Failed), self._forwarded),
            **self._answers.handlers(),
            ClientEpoch: lambda s, m, _: [],
            **self._background.handlers(),
        }

    def _perform(self, decisions: list[Any], now: Instant) -> None:
        """Sort what machines decided into effects and what this node does itself."""
        me = self._me
        for decision in decisions:
            kind = type(decision)
            if kind is Send:
                if decision.to == me:
                    self._to_myself(decision.message, now)
                else:
                    self._effects.append(decision)
            elif kind is Broadcast:
                if me in decision.to:
                    self._to_myself(decision.message, now)
                    others = tuple(node for node in decision.to if node != me)
                    decision = Broadcast(others, decision.message)
                if decision.to:
                    self._effects.append(decision)
            elif kind is NeedsRepair or kind is Damaged:
                self._repairs.request(decision.key, now.monotonic_ms)
            elif kind is AllAgree:
                self._perform(self._closing.begin(decision.key, decision.record), now)
            elif kind is Rebuilt:
                self._scope.metrics.rebuilt_partitions += 1
                self._counting.ready.add(decision.partition)
                missing = self._rebuild.missing_partitions()
                self._scope.store.put_meta(MISSING, encode_partitions(missing))
            else:
                assert kind is Disconnect, f"an unknown decision {kind}"
                self._effects.append(decision)

    def _to_myself(self, message: Message, now: Instant) -> None:
        """This node is one of its own peers, at no distance."""
        decisions = self._handlers[type(message)](self._me, message, now)
        self._perform(decisions, now)

    def _mend(self, key: ItemKey, now_ms: float) -> None:
        """What is damaged here comes back from the other owners."""
        if is_register_key(key):
            self._background.telling(self._strong).mend(item_of_register(key), now_ms)
        else:
            self._repairs.request(key, now_ms)

    def _ask_repair(self, source: Source, message: RepairRequest, now: Instant) -> list[Decision]:
        if len(message.key) > self._item_key_bytes_max:
            return [Disconnect(source, f"no item key has {len(message.key)} bytes")]
        known = table_of_key(message.key) in self._scope.tables
        if known and partition_of_key(message.key) in self._mine:
            self._repairs.request(message.key, now.monotonic_ms)
        return []

    def _compact(self, source: Source, message: CompactRequest, now: Instant) -> list[Decision]:
        self._scope.store.compact()
        return [Send(source, StatusResponse(STATUS_RESPONSE, message.id, self.status()))]

    def _ask_cluster(self, source: Source, message: ClusterRequest, now: Instant) -> list[Decision]:
        tenure = self._tenure
        addresses = tenure.reconfiguration.addresses() if tenure else self._scope.config.addresses()
        return [Send(source, self._scope.cluster(message.id, addresses, now.wall_ms))]

    def _replica_put(self, source: Source, message: ReplicaPut, now: Instant) -> list[Effect]:
        tag, now_ms = message.id & TAG_MASK, now.monotonic_ms
        if self._snapshots.is_beginning and tag in (HANDOFF, STRAYS):
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, message.id, BEGINNING))]
        own_repair, late = source == self._me and tag == REPAIRS, tag == STRAYS
        return self._replica.put(source, message, now_ms, complete=own_repair, late=late)

    def _replica_get(self, source: Source, message: ReplicaGet, now: Instant) -> list[Effect]:
        """The commonest question of all: its answer takes no detour through decisions."""
        if message.id & TAG_MASK in WANT_MORE and not isinstance(source, int):
            answer = send(source, self._replica.get(message))
            if message.id & TAG_MASK == DURABLE_GETS:
                return self._replica.once_durable(message.key, answer)
            answer = self.hints.get_all(source, message, answer)
            if message.id & TAG_MASK == OUTCOMES:
                self._scope.denied.note(message.key, now.wall_ms)
        else:
            answer = send(source, self._copy(source, message))
        self._effects.append(answer)
        return []

    def _copy(self, source: Source, message: ReplicaGet) -> Message:
        """What a reader is told of this node's copy, or of a hint where it is no owner."""
        answer, narrow = self._replica.get(message), self._narrow
        if (narrow and table_of_key(message.key) in narrow) or type(answer) is ReplicaRefused:
            return (self.hints.get(source, message) or send(source, answer)).message
        return answer

    def _forwarded(self, source: NodeId, message: Any, now: Instant) -> list[Any]:
        """An answer to what this node has asked: for a client, or for the items of its batch."""
        if source == self._me:
            return self._batches.settled(message)
        return self._forwards.answer(source, message)

    def _unasked(self, source: Source, message: Message, now: Instant) -> list[Effect]:
        return [Disconnect(source, f"{type(message).__name__} is not for you to send here")]

    def _persisted(self, tokens: list[Any], now: Instant) -> None:
        """One durable log group: count own copies, acknowledge to peers."""
        acks: list[Ack] = []
        for token in tokens:
            if type(token) is int:
                self._perform(self._puts.acknowledge(self._me, token, now.monotonic_ms), now)
            elif type(token) is OnDurable:
                self._perform(token.then(now.monotonic_ms), now)
            elif token is not None:
                acks.append(token)
        self._perform(self._replica.persisted(acks, now.monotonic_ms), now)

    def _lost(self, node: NodeId, reason: str, now: Instant) -> None:
        """A peer's link is gone."""
        now_ms = now.monotonic_ms
        self._scope.peers.lost(node)
        self._perform(self._puts.lost(node, reason, now_ms), now)
        self._perform(self._gets.lost(node, reason, now_ms), now)
        self._perform(self._outcomes.lost(node, now_ms), now)
        self._perform(self._repairs.lost(node), now)
        self._perform(self._forwards.lost(node), now)
        self._perform(self._background.lost(node, reason, now_ms), now)

    def _tick(self, now: Instant) -> None:
        """Everything whose time has come."""
        now_ms = now.monotonic_ms
        for part in (self._puts, self._gets, self._outcomes, self._repairs, self._forwards):
            self._perform(part.expire(now_ms), now)
        self._perform(self._background.expire(self._scope.peers.up, now_ms), now)
