"""Replicas reduced to a store, Merkle trees and the anti-entropy service.

Messages arrive instantly and their encoded size is counted. Time advances in ticks.
"""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from types import SimpleNamespace
from typing import Any

from fakes.fixed_governor import CountedJob
from fakes.lone_replica import build_replica
from samples.records import item, record

from dynamo.config import PRESETS, TableConfig
from dynamo.messages.events import Broadcast, Disconnect, Send, Source
from dynamo.messages.kv import ReplicaPut
from dynamo.messages.registry import Message, parse
from dynamo.metrics import Metrics
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.records.record import RetryWindow
from dynamo.repair.anti_entropy.service import AntiEntropy
from dynamo.repair.passes.backlog import LocalBacklog
from dynamo.repair.passes.records import RecordPasses
from dynamo.repair.state import build_repair_state
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member, Ring
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.wire.frames import pack_message

TICK_MS = 5.0
TIMING = replace(PRESETS["test"], exchange_interval_ms=3000)
WINDOW = RetryWindow(64, 10_000)


class IdleWriter:
    """An identity that issues no dots, because tests build the records."""

    def __init__(self, node: NodeId) -> None:
        self.node, self.actor = node, Actor(f"{node}/a")

    def forget(self, partition) -> None:
        """It has issued no dots."""

    def issued(self, partition: PartitionId) -> int:
        return 0


class Owner:
    """One replica."""

    def __init__(
        self,
        name: NodeId,
        ring: Ring,
        tables: tuple[TableConfig, ...],
        first: int,
        now: Callable[[], Instant],
    ) -> None:
        self.name, self.engine, self.metrics = name, MemoryEngine(), Metrics()
        self.ready = {PartitionId(partition) for partition in range(ring.partitions)}
        state = build_repair_state(self.engine, ring, IdleWriter(name), tables)
        self.trees = state.trees
        by_id = {table.id: table for table in tables}
        replica = build_replica(
            self.trees,
            state.stable_vectors,
            self.ready,
            tables=by_id,
            window=WINDOW,
            metrics=self.metrics,
        )
        self.replica = replica
        ids = count(first)
        node = SimpleNamespace(me=name, ring=ring, epoch=1, timing=TIMING, metrics=self.metrics)
        self.passes = RecordPasses(
            node,
            state,
            self.ready,
            replica.repair,
            ids.__next__,
            now,
            lambda _: 0,
            backlog=LocalBacklog(),
        )
        self.passes.is_backlog_arriving = lambda: False
        self.trees.swept = lambda partition: None
        self.exchange = AntiEntropy(state, self.passes)
        self.handlers = self.exchange.handlers() | self.passes.handlers()
        self.up: set[NodeId] = set()
        self.passes.job = CountedJob()
        self.slices_per_tick, self.build_pause_ms, self.build_ms = 8, 0.0, 0.0
        """They stand in for the scheduler's steps and pauses."""


class AntiEntropyReplicas:
    """A few replicas on a small ring, initially unlinked."""

    def __init__(self, nodes: int = 2, partitions: int = 16, n: int = 0) -> None:
        names = [NodeId(f"n{i + 1}") for i in range(nodes)]
        self.partitions = partitions
        members = tuple(Member(name, name, "", 1.0) for name in names)
        copies = n or min(3, nodes)
        self.ring = plan(members, partitions, copies).ring
        tables = (TableConfig("cart", TableId(1), copies, 1, 1),)
        self.owners = {
            name: Owner(name, self.ring, tables, 1000 * i, lambda: Instant(self.now_ms, 0))
            for i, name in enumerate(names, 1)
        }
        self.now_ms = 1000.0
        self.bytes = 0
        self.sent: Counter[str] = Counter()
        self.seen_messages: list[tuple[NodeId, Source, Message]] = []
        self.disconnected: list[str] = []
        self.silent: set[NodeId] = set()
        """Nodes whose outgoing messages are dropped."""
        self._wires: deque[tuple[NodeId, Source, Message]] = deque()

    def __getitem__(self, name: str) -> Owner:
        return self.owners[NodeId(name)]

    def key(self, key: bytes) -> ItemKey:
        return item(self.partitions, key)

    def put(self, name: str, key: bytes, counter: int = 1, payload: bytes = b"value") -> None:
        """Store a record directly on one node."""
        self[name].trees.put(self.key(key), record(counter, payload), None)

    def put_everywhere(
        self, keys: list[bytes], counter: int = 1, payload: bytes = b"value"
    ) -> None:
        for key in keys:
            for name in self.ring.preference_list(*self.tree_of(key)):
                self.put(name, key, counter, payload)

    def tree_of(self, key: bytes) -> tuple[PartitionId, int]:
        return PartitionId(int.from_bytes(self.key(key)[:2], "big")), self.ring.n_max

    def held(self, name: str) -> dict[ItemKey, bytes]:
        """Return all records of a node."""
        return dict(self[name].engine.scan(ItemKey(b""), ItemKey(b"\xff" * 9), 1 << 30))

    def link(self) -> None:
        for one in self.owners:
            for other in self.owners:
                if one != other:
                    self.owners[one].up.add(other)

    def cut(self, one: str, other: str) -> None:
        """Close a link and drop its messages in transit."""
        for a, b in ((NodeId(one), NodeId(other)), (NodeId(other), NodeId(one))):
            self.owners[a].up.discard(b)
            self.owners[a].passes.lost(b, "cut", self.now_ms)
        self._wires = deque(w for w in self._wires if {w[0], w[1]} != {one, other})

    def grow(self) -> None:
        """Build all Merkle trees."""
        for owner in self.owners.values():
            while owner.trees.unbuilt_count():
                owner.trees.grow()

    def ask(self, name: str, message: Any, source: Source = 7) -> list[Any]:
        """Pass a message to a node and return its effects without delivering them."""
        owner = self[name]
        raw = parse(tuple(message))
        return owner.handlers[type(raw)](source, raw, Instant(self.now_ms, 0))

    def pass_ms(self, ms: float) -> None:
        until = self.now_ms + ms
        while self.now_ms < until:
            self.now_ms = min(until, self.now_ms + TICK_MS)
            for owner in self.owners.values():
                owner.passes.job.checks = owner.slices_per_tick
                if self.now_ms >= owner.build_ms:
                    owner.build_ms = self.now_ms + owner.build_pause_ms
                    self._perform(owner.name, owner.exchange.advance(owner.up, self.now_ms))
                self._perform(owner.name, owner.passes.advance(owner.up, self.now_ms))
            while self._wires:
                self._deliver(*self._wires.popleft())

    def pass_until_in_sync(self, most_ms: float = 60_000) -> None:
        """Advance time until every replica reports all its trees in sync."""
        until = self.now_ms + most_ms
        while not all(map(self.in_sync, self.owners)):
            assert self.now_ms < until, "the replicas did not converge"
            self.pass_ms(100)

    def in_sync(self, name: str) -> bool:
        peers = self[name].exchange.status(self.now_ms)["in_sync"].values()
        return all(peer["in_sync"] == peer["trees"] for peer in peers)

    def _perform(self, name: NodeId, effects: list[Any]) -> None:
        for effect in effects:
            if isinstance(effect, Disconnect):
                self.disconnected.append(effect.reason)
                self.cut(name, str(effect.to))
                continue
            assert isinstance(effect, Send | Broadcast)
            for to in (effect.to,) if isinstance(effect, Send) else effect.to:
                if to in self.owners[name].up and name not in self.silent:
                    self.bytes += len(pack_message(effect.message))
                    self.sent[type(effect.message).__name__] += 1
                    self._wires.append((name, to, effect.message))

    def _deliver(self, source: NodeId, to: Source, message: Message) -> None:
        owner = self.owners[NodeId(str(to))]
        now = Instant(self.now_ms, 0)
        message = parse(tuple(message))
        self.seen_messages.append((source, to, message))
        if isinstance(message, ReplicaPut):
            owner.replica.put(source, message)
            return
        self._perform(owner.name, owner.handlers[type(message)](source, message, now))
