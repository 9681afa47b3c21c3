"""The store's own code, as cached functions from one node's state to the next."""

from dataclasses import replace
from functools import cache
from typing import NamedTuple

from fakes.lone_replica import build_replica

from dynamo.config import TableConfig, builtin
from dynamo.coordination.identity import Identity
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes import touch
from dynamo.coordination.writes.record_builder import build_record
from dynamo.crdt.entries import Entry, Kind, Removal, decode_entry, encode_change
from dynamo.errors import Failure
from dynamo.messages.kv import PUT, Put
from dynamo.metrics import Metrics
from dynamo.model.causal_history import Dot
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records import codec, expiry, reaping, touch_scope
from dynamo.records import record as records
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.ring.joint import Rings
from dynamo.testing.cluster.in_memory import InMemoryCluster

SKEW_MS, TTL_MS, KEY = 10, 40, b"item"
ENTRY_KINDS = {"set": Kind.SET, "counter": Kind.COUNTER, "register": Kind.REGISTER}


class Node(NamedTuple):
    """What one node stores for the item."""

    name: str
    data: bytes | None = None
    issued: int = 0
    confirmed: int = 0
    """The dot up to which its increments may be folded."""
    floor: int = 0
    seen: tuple = ()
    """The vector that allowed a tombstone's collection."""


class Store(NamedTuple):
    data: bytes | None

    def get(self, key):
        return self.data

    def get_meta(self, name):
        return None

    def put_meta(self, name, value, token):
        token.then(0.0)


class Nodes:
    """The operations on one table. `kind` is a conflict rule, or a key of ENTRY_KINDS."""

    def __init__(self, kind, operations_max):
        self.kind, self.rule = kind, "crdt" if kind in ENTRY_KINDS else kind
        config, table = builtin(4), TableConfig("items", 1, conflict_rule=self.rule)
        timing = replace(config.timing, skew_ms_max=SKEW_MS)
        self._config = replace(config, partitions=16, tables=(table,), timing=timing)
        cluster = InMemoryCluster(self._config)
        self._rings, self._metrics = Rings(cluster.ring), Metrics()
        self._partition, self._key = cluster.place(KEY, table.id)
        self._tree = self._partition, table.placement
        self.window = records.RetryWindow(operations_max, 10_000)
        self.decode = cache(
            lambda data: codec.decode_record(data) if data else records.EMPTY_RECORD
        )
        for name in ("put", "receive", "merge", "touch", "strip", "reap", "read", "read_context"):
            setattr(self, name, cache(getattr(self, name)))

    def encode_payload(self, action, number):
        if action == "delete":
            return None
        if self.rule != "crdt":
            return b"%d" % number
        kind = ENTRY_KINDS[self.kind]
        content = 10**number if kind is Kind.COUNTER else b"%d" % number
        return encode_change(Entry(("f",), kind, content) if action == "put" else Removal(("f",)))

    def read(self, data, now_ms):
        """Return the numbers of the writes that a reader sees."""
        payloads = codec.live_payloads(self.decode(data), self.rule, now_ms)
        if self.rule == "crdt":
            payloads = [decode_entry(codec.decode_document_value(p).payload)[2] for p in payloads]
        if self.kind == "counter":
            digits = reversed(str(sum(payloads)))
            return [number for number, digit in enumerate(digits) for _ in range(int(digit))]
        return [int(payload) for payload in payloads]

    def read_context(self, data):
        return codec.encode_context(self._key, records.reader_context(self.decode(data)))

    def put(self, node, context, payload, operation, retried, ttl_ms, now_ms, is_owner):
        """Return the node after coordinating an attempt, and the writer's context or None."""
        identity = Identity(node.name, "a", 0, 0, self._config.partitions)
        for _ in range(node.issued):
            identity.next_dot(self._partition)
        parts = Store(node.data), self._metrics, self._load_vectors(node)
        state = CoordinatorState(self._config, self._rings, identity, *parts)
        state.window = self.window
        state.confirmations.track(self._key, node.confirmed, node.issued)
        put = Put(PUT, 1, 0, 0, 1, KEY, b"", context, payload, operation, 1, False, retried, ttl_ms)
        read_hints = None if is_owner else lambda _: node.data
        built = build_record(state, put, self._partition, self._key, now_ms, read_hints)
        if isinstance(built, Failure):
            return node, None
        data = _encode(self.decode(built.data))
        return node._replace(data=data, issued=identity.issued(self._partition)), built.context

    def receive(self, node, data):
        """Return the node after a replica write, a repair or a hint."""
        joined, _ = self._open_replica(node).joined(self._key, data)
        return node if joined is None else node._replace(data=_encode(self.decode(joined)))

    def confirms(self, node, sent, local):
        """Return whether the node's acknowledgement of a touch confirms the `local` copy."""
        base = local[: codec.DIGEST_BYTES]
        joined, is_identical = self._open_replica(node).joined(self._key, sent, base)
        return touch.confirms_copy(None if is_identical else joined, True)

    def merge(self, one, other):
        return _encode(records.merge(self.decode(one), self.decode(other), self.rule, self.window))

    def merge_by_dot(self, one, other):
        whole = {v[:2] for data in (one, other) for v in self.decode(data).values if v.payload}
        record = self.decode(self.merge(one, other))
        values = [v if v[:2] in whole else v._replace(payload=None) for v in record.values]
        return _encode(record._replace(values=tuple(values)))

    def touch(self, data, now_ms, ttl_ms, scope=None):
        """Return the extended record, or None. By default, the caller's clock is far behind."""
        record, scope = self.decode(data), scope or self.confirm(data, 1, now_ms)
        touched = expiry.apply_touch(record, self.rule, now_ms, SKEW_MS, ttl_ms, 0)
        if not touched or touch_scope.find_unconfirmed(record, self.rule, scope, now_ms):
            return None
        return _encode(touch_scope.limit_extension(record, touched[0], self.rule, scope, now_ms))

    def confirm(self, data, stamp, now_ms):
        """Return the scope of a touch's last request, if its first one reads this record."""
        scope = touch_scope.TouchScope(stamp)
        ids = touch_scope.find_unconfirmed(self.decode(data), self.rule, scope, now_ms)
        return scope._replace(confirmed=ids)

    def strip(self, data, over_ms):
        return _encode(expiry.strip_expired(self.decode(data), over_ms))

    def reap(self, node, co_owners, hints, over_ms):
        """Return the node after `TtlReaper` has read these copies."""
        local, owners = self.decode(node.data), [*map(self.decode, co_owners)]
        others = () if self.rule == "crdt" else owners
        record, expired = reaping.find_expired(local, others, self.rule, self.window, over_ms)
        if self.rule == "crdt":
            copies = local, *owners, *map(self.decode, hints)
            expired -= reaping.find_extended(copies, self.window, over_ms)
        if not (expired := reaping.select_seen(record, expired, owners, self.rule)):
            return node
        dot = _next_dot(node)
        operation = records.operation_id(over_ms << LOGICAL_BITS, records.NO_SESSION, dot.counter)
        record = expiry.delete_expired(record, expired, dot, operation, self.rule, self.window, 0)
        return node._replace(data=_encode(record), issued=dot.counter)

    def fence(self, node, merged, operation):
        """Return the node after an outcome lookup that read `merged` and found nothing."""
        record = records.add_fence(self.decode(merged), operation, *_next_dot(node), self.window)
        return self.receive(node._replace(issued=node.issued + 1), _encode(record))

    def _open_replica(self, node):
        tables, vectors = {1: self._config.tables[0]}, self._load_vectors(node)
        return build_replica(
            Store(node.data), vectors, (), tables=tables, window=self.window, metrics=self._metrics
        )

    def _load_vectors(self, node):
        names = [self._tree]
        vectors = StableVectors(Store(None), node.name, {1: self._tree[1]}, names, names)
        vectors.take(self._tree, dict(node.seen))
        vectors.learn([(*self._tree, node.floor)])
        return vectors


def _next_dot(node):
    return Dot(f"{node.name}/a", node.issued + 1)


def _encode(record):
    """Sort the maps, so that equal records have equal bytes."""
    history = record.history._replace(vector=dict(sorted(record.history.vector.items())))
    operations = dict(sorted(record.operations.items()))
    return codec.encode_record(record._replace(history=history, operations=operations))
