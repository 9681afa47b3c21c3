"""Reads each replica directly, bypassing quorums and injected network faults.

The auditor announces its ring epoch and sends ReplicaGet like any client that coordinates its own
reads, but never triggers read repair, so auditing changes nothing.
"""

import asyncio
import time
from collections.abc import Mapping, Sequence
from itertools import batched, count
from typing import Any, NamedTuple

from dynamo.messages.kv import (
    CLUSTER_REQUEST,
    CLUSTER_RESPONSE,
    REPLICA_GET,
    REPLICA_RECORD,
    REPLICA_REFUSED,
    STATUS_REQUEST,
    STATUS_RESPONSE,
    ClusterRequest,
    ReplicaGet,
    StatusRequest,
)
from dynamo.messages.membership import CLIENT_EPOCH
from dynamo.model.keys import item_key
from dynamo.model.placements import build_placement
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.records.codec import decode_record
from dynamo.records.record import EMPTY_RECORD, Record, supersedes
from dynamo.ring import Ring
from dynamo.ring.hashing import partition_of, token_of
from dynamo.testing.checkers.guarantees import are_equivalent
from dynamo.wire import Callbacks, Hello, Link, LinkSet, Message
from dynamo.wire.tls import Credentials
from dynamo_bench.chaos.load.journal import KeyRef
from dynamo_bench.harness.network.addresses import NodeAddress
from dynamo_bench.harness.nodes import TABLES, N

REQUEST_TIMEOUT_S = 5.0
WATCH_PAUSE_S = 0.2
BATCH = 32
"""Concurrent requests; kept small so that the proxy in this process is not stalled."""


class ReplicaRead(NamedTuple):
    """One replica's response for one key, with monotonic request and response times."""

    record: bytes | None
    """None if the replica has no record."""
    requested: float
    answered: float

    def decoded(self) -> Record:
        return EMPTY_RECORD if self.record is None else decode_record(self.record)


class Auditor:
    """Control connections to all nodes, as a context manager."""

    def __init__(
        self,
        addresses: Mapping[str, NodeAddress],
        refs: Sequence[KeyRef],
        credentials: Credentials | None = None,
        tables: Mapping[str, Any] = TABLES,
    ) -> None:
        """`tables` is as in cluster.yml."""
        self._addresses, self.refs, self._tables = addresses, refs, tables
        self._waiting: dict[int, asyncio.Future[Message]] = {}
        self._numbers = count(1)
        self._links: dict[str, Link] = {}
        self._dialing = asyncio.Lock()
        callbacks = Callbacks(self._hello, _opened, self._received, self._lost)
        self._set = LinkSet(callbacks, credentials=credentials)
        self.ring: Ring | None = None

    async def __aenter__(self) -> Auditor:
        await self._set.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._set.close("the audit is over")

    def restrict(self, nodes: Sequence[str]) -> None:
        """Ignore all other nodes from now on."""
        self._addresses = {node: self._addresses[node] for node in nodes}

    async def refresh_ring(self) -> None:
        """Adopt the newest ring of any node. Raises ConnectionError if none responds."""
        responses = await asyncio.gather(*(self.ring_at(node) for node in self._addresses))
        rings = [ring for ring in responses if ring is not None]
        if not rings:
            raise ConnectionError("no node returned its ring; check that the nodes are running")
        self.ring = max(rings, key=lambda ring: ring.epoch)
        for link in self._links.values():
            if link.is_open:
                link.send((CLIENT_EPOCH, self.ring.epoch))

    async def ring_at(self, node: str) -> Ring | None:
        """Return the node's ring, or None if it does not respond."""
        response = await self._request(node, ClusterRequest(CLUSTER_REQUEST, 0))
        if response is None or response[0] != CLUSTER_RESPONSE:
            return None
        return Ring.from_value(response[2])

    async def status_at(self, node: str) -> dict[str, Any]:
        """Return the node's status, or {} if it does not respond."""
        response = await self._request(node, StatusRequest(STATUS_REQUEST, 0))
        return response[2] if response is not None and response[0] == STATUS_RESPONSE else {}

    def owners(self, ref: KeyRef) -> tuple[NodeId, ...]:
        assert self.ring is not None, "call refresh_ring first"
        counts = self._tables[ref[0]].get("regions", {})
        slots = [
            (each.slot, counts[each.name]) for each in self.ring.regions if each.name in counts
        ]
        return self.ring.preference_list(self._partition(ref), build_placement(slots) or N)

    async def read_node(self, node: str, refs: Sequence[KeyRef]) -> dict[KeyRef, ReplicaRead]:
        """Read keys from one node, omitting those that it rejects or does not answer."""
        reads: dict[KeyRef, ReplicaRead] = {}
        for batch in batched(refs, BATCH, strict=False):
            answers = await asyncio.gather(*(self._read_replica(node, ref) for ref in batch))
            reads |= {p: read for p, read in zip(batch, answers, strict=True) if read is not None}
        return reads

    async def read_all(self) -> dict[KeyRef, dict[str, ReplicaRead]]:
        reads: dict[KeyRef, dict[str, ReplicaRead]] = {ref: {} for ref in self.refs}
        for node in self._addresses:
            owned = [ref for ref in self.refs if node in self.owners(ref)]
            for ref, read in (await self.read_node(node, owned)).items():
                reads[ref][node] = read
        return reads

    async def count_divergent(self) -> int:
        """Count the keys whose owners disagree."""
        reads = await self.read_all()
        return sum(not have_converged(each, len(self.owners(ref))) for ref, each in reads.items())

    async def time_catch_up(self, node: str, until: float) -> float | None:
        """Return the seconds that `node` takes to learn what the other owners hold now.

        Return None if the monotonic deadline `until` passes first.
        """
        began = time.monotonic()
        owned = [ref for ref in self.refs if node in self.owners(ref)]
        missing: dict[KeyRef, list[ReplicaRead]] = {ref: [] for ref in owned}
        for other in self._addresses:
            if other != node:
                shared = [ref for ref in owned if other in self.owners(ref)]
                for ref, read in (await self.read_node(other, shared)).items():
                    missing[ref].append(read)
        while missing and time.monotonic() < until:
            for ref, read in (await self.read_node(node, list(missing))).items():
                if all(includes(read, other) for other in missing[ref]):
                    del missing[ref]
            if missing:
                await asyncio.sleep(WATCH_PAUSE_S)
        return None if missing else time.monotonic() - began

    async def watch(self, node: str, done: asyncio.Event) -> list[tuple[KeyRef, ReplicaRead]]:
        """Read the node's keys repeatedly until `done` is set, then once more."""
        owned = [ref for ref in self.refs if node in self.owners(ref)]
        responses: list[tuple[KeyRef, ReplicaRead]] = []
        while True:
            last = done.is_set()
            responses += (await self.read_node(node, owned)).items()
            if last:
                return responses
            await asyncio.sleep(WATCH_PAUSE_S)

    async def _read_replica(self, node: str, ref: KeyRef) -> ReplicaRead | None:
        requested = time.monotonic()
        response = await self._request(node, ReplicaGet(REPLICA_GET, 0, self._item(ref), None))
        if response is None or response[0] == REPLICA_REFUSED:
            return None
        assert response[0] == REPLICA_RECORD, f"expected a record, got {response}"
        return ReplicaRead(response[2], requested, time.monotonic())

    async def _request(
        self, node: str, message: ClusterRequest | StatusRequest | ReplicaGet
    ) -> Message | None:
        try:
            link = await self._link(node)
        except OSError, TimeoutError:
            return None
        number = next(self._numbers)
        future: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self._waiting[number] = future
        link.send(message._replace(id=number))
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                return await future
        except TimeoutError, ConnectionError:
            return None
        finally:
            del self._waiting[number]

    async def _link(self, node: str) -> Link:
        async with self._dialing:
            link = self._links.get(node)
            if link is None or not link.is_open:
                site = self._addresses[node]
                link = await self._set.dial(site.control, site.listen_port)
                self._links[node] = link
                if self.ring is not None:
                    link.send((CLIENT_EPOCH, self.ring.epoch))
            return link

    def _partition(self, ref: KeyRef) -> PartitionId:
        assert self.ring is not None, "call refresh_ring first"
        table, key = ref
        return partition_of(token_of(self._tables[table]["id"], key), self.ring.partitions)

    def _item(self, ref: KeyRef) -> ItemKey:
        table, key = ref
        return item_key(self._partition(ref), self._tables[table]["id"], key, b"")

    def _hello(self, shared: Hello | None) -> Hello:
        return Hello("client", "the audit", b"")

    def _received(self, link: Link, messages: list[Message]) -> None:
        for message in messages:
            future = self._waiting.get(message[1])
            if future is not None and not future.done():
                future.set_result(message)

    def _lost(self, link: Link, reason: str | None) -> None:
        """Leave pending requests to time out."""


def have_converged(read: Mapping[str, ReplicaRead], owners: int) -> bool:
    """Return whether all owners responded with equivalent records."""
    if len(read) < owners:
        return False
    first, *others = read.values()
    return all(
        other.record == first.record or are_equivalent(first.decoded(), other.decoded())
        for other in others
    )


def includes(one: ReplicaRead, other: ReplicaRead) -> bool:
    """Return whether `one` includes everything in `other`."""
    return one.record == other.record or supersedes(one.decoded(), other.decoded())


def _opened(link: Link, hello: Hello) -> None:
    """Do nothing: `dial` already waits for the handshake."""
