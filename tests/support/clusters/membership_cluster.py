"""An in-memory cluster for membership and schema changes.

Links open and close according to each node's own view of the members, as in production. `settle`
persists everything and delivers everything except to held nodes.
"""

from dataclasses import replace
from itertools import combinations
from typing import Any

from dynamo.config import builtin
from dynamo.coordination.identity import Identity
from dynamo.errors import Code
from dynamo.kernel.node_core import (
    RejoinRequired,
)
from dynamo.membership.topology import Topology
from dynamo.membership.upgrade import BOOTSTRAP_PROTOCOL
from dynamo.messages.events import Event, Tick
from dynamo.messages.kv import FAILED, GET, GET_RESPONSE, PUT, PUT_RESPONSE, Get, Put
from dynamo.messages.membership import ADMIN_REQUEST, ADMIN_RESPONSE, AdminRequest, AdminResponse
from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN
from dynamo.records.record import operation_id
from dynamo.repair.recovery.rebuild import MISSING, decode_partitions, encode_partitions
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.testing.cluster.in_memory import CART, WALL_MS, Envelope, InMemoryCluster, address_of
from dynamo.testing.cluster.in_memory import CLIENT as CLIENT

PARTITIONS = 16
N1, N2, N3, N4, N5 = (NodeId(f"n{number}") for number in range(1, 6))
KEYS = [b"key-%d" % number for number in range(40)]


class MembershipCluster(InMemoryCluster):
    """Running founders n1, n2, ... on memory engines; `add` starts further nodes."""

    def __init__(
        self,
        founding: int = 3,
        partitions: int = PARTITIONS,
        sloppy: bool = True,
        old_release: tuple[NodeId, ...] = (),
        workers: int = 1,
        zones: str = "",
        **timing: int,
    ) -> None:
        defaults = builtin(founding)
        config = replace(
            defaults,
            nodes=tuple(
                replace(
                    node,
                    workers=workers,
                    port=node.port + at * (workers - 1),
                    zone=zones[at : at + 1],
                )
                for at, node in enumerate(defaults.nodes)
            ),
            partitions=partitions,
            tables=tuple(replace(table, sloppy=sloppy) for table in defaults.tables),
            timing=replace(defaults.timing, **timing),
        )
        super().__init__(config, validate=True)
        self.old_release = set(old_release)
        """Nodes whose links negotiate the last release's protocol."""
        self.partitions = partitions
        self.held: dict[NodeId, list[Envelope]] = {}
        """Delayed messages, by receiver."""
        self._boot_counts: dict[NodeId, int] = {}
        self._incarnations: dict[NodeId, str] = {}
        self._isolated: frozenset[NodeId] = frozenset()
        for node in config.members:
            self.start(node.name)
        self.settle()

    # Nodes

    def add(self, name: NodeId) -> None:
        """Start a non-member with n1's topology."""
        self.start(name, self.cores[N1].topology)

    def start(self, name: NodeId, first: Topology | None = None) -> None:
        """Start a node, on its previous store if it has one."""
        fresh = name not in self.stores
        store = self.stores.setdefault(name, MemoryEngine())
        boots = self._boot_counts[name] = self._boot_counts.get(name, 0) + 1
        self.start_node(
            Identity(name, self._incarnations.get(name, "a"), boots, 0, self.partitions),
            store,
            founder=fresh and first is None,
            first=first,
            missing=decode_partitions(store.get_meta(MISSING) or b""),
        )
        if name in self.old_release:
            store.put_meta(BOOTSTRAP_PROTOCOL, b"")

    def lose_disk(self, name: NodeId, first: Topology | None = None) -> None:
        """Restart a node as a new incarnation on an empty store, configured with `first`."""
        self.stop(name)
        self.stores[name] = MemoryEngine()
        self._incarnations[name] = chr(ord(self._incarnations.get(name, "a")) + 1)
        ring = (first or self.first).ring
        lost = ring.primaries_of(name, ring.n_max)
        self.stores[name].put_meta(MISSING, encode_partitions(tuple(lost)))
        self.start(name, first)

    def stop(self, name: NodeId) -> None:
        self.stop_node(name, "stopped")

    # Time and delivery

    def feed(self, name: NodeId, event: Event) -> None:
        try:
            super().feed(name, event)
        except RejoinRequired:
            self.lose_disk(name, self.cores[N1].topology)

    def receive(self, envelope: Envelope) -> bool:
        if envelope.to in self.held:
            self.held[NodeId(str(envelope.to))].append(envelope)
            return False
        return super().receive(envelope)

    def settle(self) -> None:
        while self._open_links() or self.persist() or self.wires:
            self.deliver()

    def hold(self, name: NodeId) -> None:
        """Delay all peer messages to a node until `release`."""
        self.held[name] = []

    def release(self, name: NodeId) -> None:
        self.wires.extend(self.held.pop(name))
        self.settle()

    def partition_network(self, *names: NodeId) -> None:
        """Partition the network between `names` and the rest. No names heals it."""
        self._isolated = frozenset(names)
        for one, other in sorted(self.links):
            if self._are_partitioned(one, other):
                self.unlink(one, other, "partitioned")
        self.settle()

    def pass_ms(self, ms: float, step_ms: float = 50.0) -> None:
        """Advance time, ticking every node at each step."""
        until_ms = self.now_ms + ms
        while self.now_ms < until_ms:
            self.now_ms = min(self.now_ms + step_ms, until_ms)
            for name in list(self.cores):
                self.feed(name, Tick())
            self.settle()

    def _are_partitioned(self, one: NodeId, other: NodeId) -> bool:
        return (one in self._isolated) != (other in self._isolated)

    def _open_links(self) -> bool:
        """Open each link that one end would dial and both ends admit."""
        opened = False
        for one, other in combinations(sorted(self.cores), 2):
            if (one, other) in self.links or self._are_partitioned(one, other):
                continue
            ends = [(self.cores[one], other), (self.cores[other], one)]
            if any(peer in core.topology.members for core, peer in ends) and all(
                core.admits(peer, self.cores[peer].topology.epoch) for core, peer in ends
            ):
                protocol = PROTOCOL_MIN if self.old_release & {one, other} else PROTOCOL_MAX
                self.link(one, other, protocol)
                opened = True
        return opened

    # Client requests

    def put_message(self, key: bytes, value: bytes, context: bytes | None = None) -> Put:
        """Build a put with a new operation id."""
        id = self.next_id()
        operation = operation_id((WALL_MS + int(self.now_ms)) << 16, 1, id)
        return Put(PUT, id, 0, 0, CART, key, b"", context, value, operation, 0)

    def get_message(self, key: bytes) -> Get:
        return Get(GET, self.next_id(), 0, 0, CART, key, b"", 0)

    def put(self, node: NodeId, key: bytes, value: bytes) -> Any:
        return self.ask(node, self.put_message(key, value))

    def get(self, node: NodeId, key: bytes) -> Any:
        return self.ask(node, self.get_message(key))

    def put_ok(self, node: NodeId, key: bytes, value: bytes) -> None:
        """Run a put that must succeed."""
        response = self.put(node, key, value)
        assert response.kind == PUT_RESPONSE, response

    def read(self, node: NodeId, key: bytes) -> tuple[bytes, ...]:
        """Run a get that must succeed and return the siblings."""
        response = self.get(node, key)
        assert response.kind == GET_RESPONSE, response
        payloads: tuple[bytes, ...] = response.payloads
        return payloads

    def admin(
        self, node: NodeId, action: str, *fields: Any, epoch: int = 0
    ) -> AdminResponse | None:
        """Send an admin command; return the response, or None if it is undecided."""
        epoch = epoch or self.cores[node].topology.epoch
        response = self.ask(
            node, AdminRequest(ADMIN_REQUEST, self.next_id(), action, epoch, fields)
        )
        assert response is None or response.kind == ADMIN_RESPONSE
        return response

    def join(self, via: NodeId, joining: NodeId) -> AdminResponse | None:
        """Request that a node started with `add` become a member."""
        return self.admin(via, "join", joining, "", "", 1.0, *address_of(joining))

    def epochs(self) -> dict[NodeId, int]:
        """Return the ring epoch that each running node serves."""
        return {name: core.kernel.state.epoch for name, core in self.cores.items()}


def is_ring_error(response: Any, unknown: bool) -> bool:
    """Return whether this is a WRONG_RING failure with the given unknown-outcome flag."""
    return bool(
        response is not None
        and response.kind == FAILED
        and response.code == Code.WRONG_RING
        and response.unknown == unknown
    )


def populated_cluster() -> MembershipCluster:
    """Return three members that store KEYS, with n4 started but not joined."""
    cluster = MembershipCluster()
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
    cluster.add(N4)
    return cluster


def joining_cluster() -> MembershipCluster:
    """Return that cluster in the joint epoch of n4's join, before any data is copied."""
    cluster = populated_cluster()
    response = cluster.join(N2, N4)
    assert response is not None
    assert response.verdict == "won"
    return cluster
