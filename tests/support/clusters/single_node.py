"""A single in-memory node. The test plays its peers and clients and inspects its effects."""

from collections.abc import Iterable
from dataclasses import replace
from itertools import count
from typing import Any

from dynamo.config import ClusterConfig, builtin
from dynamo.coordination.identity import Identity
from dynamo.kernel.kernel import Kernel
from dynamo.messages.events import (
    Broadcast,
    Effect,
    Event,
    PeerUp,
    Persisted,
    Received,
    Send,
    Source,
    Tick,
)
from dynamo.messages.gossip import CLOCK_RESPONSE
from dynamo.messages.kv import GET, PUT, REPLICA_REFUSED, Get, GetResponse, Put, ReplicaGet
from dynamo.messages.membership import EpochMessage, ProtocolState
from dynamo.messages.registry import Message
from dynamo.metrics import Metrics
from dynamo.model.types import NodeId, TableId
from dynamo.records.record import operation_id
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.storage.port import EngineOptions
from dynamo.testing.cluster.in_memory import CART, WALL_MS, InMemoryCluster
from dynamo.testing.cluster.in_memory import SESSION as SESSION


def with_limits(config: ClusterConfig, **limits: int) -> ClusterConfig:
    """Override `NodeLimits` fields on every node."""
    nodes = tuple(replace(node, limits=replace(node.limits, **limits)) for node in config.nodes)
    return replace(config, nodes=nodes)


class SingleNode:
    """Node n1 of a small cluster. Effects are returned, never delivered."""

    def __init__(
        self,
        nodes: int = 3,
        config: ClusterConfig | None = None,
        *,
        rebuilding: bool = False,
        memory_bytes_max: int = 0,
        epoch: int = 1,
    ) -> None:
        self.config = config or builtin(nodes)
        self._cluster = InMemoryCluster(self.config, validate=True)
        self.ring, self.place = self._cluster.ring, self._cluster.place
        self.me = NodeId("n1")
        options = EngineOptions(durability="memory", memory_bytes_max=memory_bytes_max)
        self.store = MemoryEngine(options)
        self.identity = Identity(self.me, "a", epoch, 0, self.ring.partitions)
        self.metrics = Metrics()
        missing = frozenset(self.ring.primaries_of(self.me, self.ring.n_max) if rebuilding else ())
        self._cluster.start_node(self.identity, self.store, missing=missing, metrics=self.metrics)
        self.now_ms = self._cluster.now_ms
        self.persist()

    @property
    def kernel(self) -> Kernel:
        return self._cluster.cores[self.me].kernel

    @property
    def peers(self) -> list[NodeId]:
        return [node.name for node in self.config.nodes if node.name != self.me]

    def link(self, peer: NodeId) -> list[Effect]:
        """Open a link to a peer that announces the same epoch and protocol as n1."""
        effects = self.feed(PeerUp(peer))
        greetings = sent(effects, EpochMessage, peer) + sent(effects, ProtocolState, peer)
        effects += self.feed_message(peer, *greetings)
        # A repeated PeerUp starts the work that waited for the epoch, without advancing time.
        return effects + self.feed(PeerUp(peer))

    def link_all(self) -> None:
        for peer in self.peers:
            self.link(peer)
        self.persist()

    def feed(self, event: Event) -> list[Effect]:
        self._cluster.now_ms = self.now_ms
        return self._cluster.handle(self.me, event)

    def feed_message(self, source: Source, *messages: Any) -> list[Effect]:
        """Deliver one frame. The messages may be malformed."""
        return self.feed(Received(source, tuple(tuple(message) for message in messages)))

    def persist(self) -> list[Effect]:
        """Make all pending writes durable."""
        effects: list[Effect] = []
        while (group := self.store.take_group()) is not None:
            effects += self.feed(Persisted(self.store.synced(group)))
        return effects

    def report_clock(self, peer: NodeId) -> None:
        """Let a peer report a correct clock, as it does in each gossip round."""
        wall_ms = self._cluster.wall_origin_ms + int(self.now_ms)
        self.feed_message(peer, (CLOCK_RESPONSE, int(self.now_ms), wall_ms, wall_ms, True))

    def pass_ms(self, ms: float) -> list[Effect]:
        """Advance time, then tick once."""
        self.now_ms += ms
        return self.feed(Tick())

    def put(
        self,
        key: bytes,
        value: bytes | None = b"value",
        *,
        table: TableId = CART,
        context: bytes | None = None,
        w: int = 0,
        deadline_ms: int = 0,
        id: int | None = None,
    ) -> Put:
        """Build a put with a new operation id."""
        number = self._cluster.next_id()
        operation = operation_id((WALL_MS + int(self.now_ms)) << 16, 1, number)
        sort_key, id = b"", number if id is None else id
        return Put(PUT, id, deadline_ms, 0, table, key, sort_key, context, value, operation, w)

    def read_alone(self, key: bytes, client: int = 7) -> GetResponse:
        """Get at R=1. If n1 asks its peers because it may be behind, they refuse."""
        effects = self.feed_message(client, self.get(key, r=1))
        for effect in effects:
            if isinstance(effect, Send) and isinstance(effect.message, ReplicaGet):
                effects += self.feed_message(
                    effect.to, (REPLICA_REFUSED, effect.message.id, "busy")
                )
        (response,) = sent(effects, GetResponse, client)
        return response

    def get(self, key: bytes, *, table: TableId = CART, r: int = 0, deadline_ms: int = 0) -> Get:
        return Get(GET, self._cluster.next_id(), deadline_ms, 0, table, key, b"", r)

    def some_keys(self, *, owned: bool = True, table: TableId = CART) -> Iterable[bytes]:
        """Yield keys that n1 owns, or does not own."""
        for number in count():
            key = b"key-%d" % number
            owners = self.ring.preference_list(self.place(key, table)[0], self.ring.n_max)
            if (self.me in owners) == owned:
                yield key


def sent(effects: Iterable[Effect], kind: type[Any], to: Source | None = None) -> list[Any]:
    """Return the messages of one type in `effects`, once per receiver."""
    messages: list[Message] = []
    for effect in effects:
        if isinstance(effect, Broadcast):
            messages += [effect.message for node in effect.to if to in (None, node)]
        elif isinstance(effect, Send) and to in (None, effect.to):
            messages.append(effect.message)
    return [message for message in messages if isinstance(message, kind)]
