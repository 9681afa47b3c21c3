"""A cluster of real `NodeCore`s in one thread, stepped explicitly by a test or benchmark.

Unlike the simulator it has no randomness and no latency: messages are delivered in the order they
were sent, writes become durable in `persist`, and time moves only when the caller moves it.
Subclasses override `send`, `receive`, `respond` and `persist_node` to observe or inject faults.
"""

from dataclasses import replace
from itertools import combinations, count
from typing import Any, NamedTuple

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.coordination.identity import Identity
from dynamo.errors import Code
from dynamo.kernel.node_core import NodeCore, build_initial_topology, load_membership
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE
from dynamo.membership.topology import Topology
from dynamo.messages.events import (
    Broadcast,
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
from dynamo.metrics import Metrics
from dynamo.model.cluster_time import ClockReading
from dynamo.model.keys import item_key
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.model.workers import node_of
from dynamo.protocol import PROTOCOL_MAX
from dynamo.ring.hashing import partition_of, token_of
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.storage.port import Engine
from dynamo.testing.cluster.cluster import build_first_ring
from dynamo.testing.cluster.node import stub_runtime

WALL_MS = 1_700_000_000_000
"""The default wall-clock time at monotonic time zero."""
CLIENT = 7
"""The connection number of the default client, on every node."""
CART, SESSION, CATALOG = TableId(1), TableId(2), TableId(3)
"""Ids of built-in tables."""


class Envelope(NamedTuple):
    """A message in transit."""

    source: NodeId
    to: Source
    message: Any


class InMemoryCluster:
    """Nodes, their stores and the messages between them. No node runs until it is started."""

    def __init__(self, config: ClusterConfig, *, validate: bool = False) -> None:
        """With `validate`, a node's invariants are asserted after every event."""
        self.config = config
        self.ring = build_first_ring(config, len(config.nodes))
        self.first = build_initial_topology(self.ring, config)
        """The topology of epoch 1, which has `ring`."""
        self.cores: dict[NodeId, NodeCore] = {}
        """The running nodes."""
        self.stores: dict[NodeId, Engine] = {}
        self.links: set[tuple[NodeId, NodeId]] = set()
        """The open links, once in each direction."""
        self.wires: list[Envelope] = []
        """Messages in transit, oldest first."""
        self.answers: dict[int, Any] = {}
        """Responses to clients, by request id."""
        self.now_ms = 1000.0
        self.wall_origin_ms = WALL_MS
        self._validate = validate
        self._request_ids = count(1)

    # Nodes and links

    def start_all(self, incarnation: str = "0mwp3ecrt") -> None:
        """Bootstrap every configured node on an empty memory engine, without links."""
        for node in self.config.members:
            identity = Identity(node.name, incarnation, 1, 0, self.ring.partitions)
            self.start_node(identity, MemoryEngine())

    def start_node(
        self,
        identity: Identity,
        store: Engine,
        *,
        founder: bool = True,
        first: Topology | None = None,
        missing: frozenset[PartitionId] = frozenset(),
        metrics: Metrics | None = None,
        lost_state: bool = False,
    ) -> None:
        """Start a node, which must rebuild the `missing` partitions before it serves them.

        `founder` and `first` apply only if the store holds no membership yet. `lost_state` means
        that the store was damaged or rolled back, so the node loses its vote.
        """
        name, config = identity.node, self.config
        if node_of(name) not in config.addresses():
            config = replace(
                config,
                nodes=(*config.nodes, NodeConfig(node_of(name), address_of(node_of(name))[1])),
            )
        membership = load_membership(store.get_meta, first or self.first, founder)
        if lost_state:
            membership = membership.for_new_incarnation()
        store.put_meta(EPOCH_STATE, membership.state.encoded())
        metrics = metrics or Metrics()
        self.stores[name] = store
        self.cores[name] = NodeCore(config, identity, store, metrics, membership, missing)
        stub_runtime(self.cores[name])

    def stop_node(self, name: NodeId, reason: str) -> None:
        """Stop a node and close its links. Its store remains."""
        self.cores.pop(name, None)
        for other in self.stores:
            self.unlink(name, other, reason)

    def link(self, one: NodeId, other: NodeId, protocol: int = PROTOCOL_MAX) -> None:
        """Open a link and notify both ends."""
        self.links |= {(one, other), (other, one)}
        ours, theirs = map(self._report_clock, (one, other))
        for name, peer, clock in (one, other, theirs), (other, one, ours):
            incarnation = self.cores[peer].kernel.state.identity.incarnation
            self.feed(name, PeerUp(peer, protocol, clock, incarnation))

    def exchange_clocks(self) -> None:
        """Give each node a current reading of its linked peers' clocks, as gossip would soon."""
        for name, peer in sorted(self.links) * 2:  # the second round carries the settled times
            reading, clock = self._report_clock(peer), self.cores[name].clock
            clock.learn(peer, reading, 0.0, clock.convert(self.now(name)).monotonic_ms)

    def _report_clock(self, name: NodeId) -> ClockReading:
        clock = self.cores[name].clock
        return clock.report(clock.convert(self.now(name)))

    def link_all(self) -> None:
        """Open every missing link between running nodes."""
        for one, other in combinations(sorted(self.cores), 2):
            if (one, other) not in self.links:
                self.link(one, other)

    def unlink(self, one: NodeId, other: NodeId, reason: str) -> None:
        """Close a link, if it is open, and notify the ends that are running."""
        if (one, other) not in self.links:
            return
        self.links -= {(one, other), (other, one)}
        for name, peer in ((one, other), (other, one)):
            if name in self.cores:
                self.feed(name, PeerDown(peer, reason))

    # Events and effects

    def now(self, name: NodeId) -> Instant:
        """Read a node's clocks."""
        return Instant(self.now_ms, self.wall_origin_ms + int(self.now_ms))

    def handle(self, name: NodeId, event: Event) -> list[Effect]:
        """Pass an event to a node and return its effects without performing them."""
        core = self.cores[name]
        effects = core.handle(event, self.now(name))
        if self._validate:
            core.kernel.validate()
            core.kernel.validate_background()
        return effects

    def feed(self, name: NodeId, event: Event) -> None:
        """Pass an event to a node and perform its effects."""
        for effect in self.handle(name, event):
            if isinstance(effect, Send):
                self.send(name, effect.to, effect.message)
            elif isinstance(effect, Broadcast):
                for to in effect.to:
                    self.send(name, to, effect.message)
            else:
                self.disconnect(name, effect)

    def send(self, source: NodeId, to: Source, message: Any) -> None:
        """Respond to a client or queue a message for a peer. Without a link it is dropped."""
        if isinstance(to, int):
            self.respond(source, to, message)
        elif (source, to) in self.links:
            self.wires.append(Envelope(source, to, message))

    def respond(self, source: NodeId, client: int, message: Any) -> None:
        """Record a response to a client."""
        self.answers[message.id] = message

    def disconnect(self, source: NodeId, effect: Disconnect) -> None:
        """Raise AssertionError: by default, a protocol violation fails the test."""
        raise AssertionError(f"{source} reported a protocol violation: {effect}")

    def feed_message(self, at: str, message: Any, source: Source = CLIENT) -> None:
        """Pass one message to a node as a plain tuple, as a decoded frame would."""
        fields = tuple(message)
        if Code in map(type, fields):
            fields = tuple(int(field) if type(field) is Code else field for field in fields)
        self.feed(NodeId(at), Received(source, (fields,)))

    # Stepping

    def receive(self, envelope: Envelope) -> bool:
        """Deliver one message; return whether a node handled it."""
        source, to, message = envelope
        if to not in self.cores:
            return False
        self.feed_message(str(to), message, source)
        return True

    def deliver_round(self) -> bool:
        """Deliver the queued messages, but not their replies; return whether any was handled."""
        queued, self.wires = self.wires, []
        handled = False
        for envelope in queued:
            handled |= self.receive(envelope)
        return handled

    def deliver(self) -> None:
        """Deliver messages until none is left, without persisting anything."""
        while self.deliver_round():
            pass

    def persist_node(self, name: NodeId) -> bool:
        """Make a node's pending writes durable; return whether it had any."""
        store, persisted = self.stores[name], False
        while (group := store.take_group()) is not None:
            group.run()
            self.feed(name, Persisted(store.synced(group)))
            persisted = True
        return persisted

    def persist(self) -> bool:
        """Make all pending writes durable; return whether there were any."""
        persisted = False
        for name in list(self.cores):
            persisted |= self.persist_node(name)
        return persisted

    def settle(self) -> None:
        """Deliver and persist until the cluster is idle."""
        self.deliver()
        while self.persist():
            self.deliver()

    def fire_timers(self) -> None:
        """Send a Tick to each node whose deadline has passed."""
        for name in sorted(self.cores):
            deadline_ms = self.cores[name].kernel.deadline()
            if deadline_ms is not None and deadline_ms <= self.now(name).monotonic_ms:
                self.feed(name, Tick())

    # Clients

    def ask(self, at: str, request: Any) -> Any:
        """Send a client request and settle; return the response, or None if it is pending."""
        self.feed_message(at, request)
        self.settle()
        return self.answers.get(request.id)

    def next_id(self) -> int:
        """Return an unused request id."""
        return next(self._request_ids)

    def place(self, key: bytes, table: TableId = CART) -> tuple[PartitionId, ItemKey]:
        """Return the partition and storage key of an item without a sort key."""
        partition = partition_of(token_of(table, key), self.ring.partitions)
        return partition, item_key(partition, table, key, b"")


def address_of(name: NodeId) -> tuple[str, int]:
    """Return the nominal address of node n1, n2, ... Nothing listens there."""
    return "127.0.0.1", 7399 + int(name[1:])
