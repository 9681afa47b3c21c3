"""Stores shipments, and forwards those from another region to this region's other owners.

Invariant: an item is reported as stored only when W owners have it durably, counted as for a put
with no fallbacks. An owner that misses it gets it from anti-entropy within the region.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from math import inf
from typing import Any

from dynamo.component import Decision, Handler, OnDurable
from dynamo.crdt.entries import COUNTER, decode_rows
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.exchanges import Ask, Exchanges, Interrupted, Reply, Task
from dynamo.messages.batch import BYTES_AT_ONCE_TARGET
from dynamo.messages.events import Broadcast, Disconnect, Send
from dynamo.messages.shipping import (
    COPIES_STORED,
    SHIPMENT,
    SHIPMENT_STORED,
    CopiesStored,
    Shipment,
    ShipmentStored,
)
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.ports import BARRIER
from dynamo.records.codec import decode_record
from dynamo.regions.shipper import WINDOW_BYTES_MAX
from dynamo.regions.state import LocalReplica, RegionState
from dynamo.ring.quorums import OwnerQuorum

GRACE_MS = 50.0
"""How long after its arrival a shipment waits for owners beyond the W-th. Raising it: a slow owner
adds more to the lag; lowering it: increments stay unconfirmed more often."""
EXTENSION_MS = 1000.0
"""How much longer it waits to confirm `MANY_INCREMENTS` of one counter.

See design/regions.md#counters.
"""
MANY_INCREMENTS = 32
TIMEOUT_MS = 2000.0
"""How long it waits for W owners. It must be below the sender's timeout."""
BACKLOG_QUIET_MS = 500.0
"""A backlog counts as over after this long without one of its shipments."""


@dataclass(slots=True, eq=False)
class _Copies:
    """What this region's owners have stored of a shipment from another region."""

    quorums: list[tuple[OwnerQuorum, list[NodeId]]]
    """By item: its write quorum, and the owners that have stored it."""
    pending: dict[NodeId, list[int]] = field(default_factory=dict)
    """By owner that has not responded: the indexes of its items."""
    incomplete: set[int] = field(default_factory=set)
    merged: set[ItemKey] = field(default_factory=set)

    def add(self, reply: Reply) -> None:
        indexes, response = self.pending.pop(reply.node), reply.message
        if not isinstance(response, CopiesStored):
            self.incomplete.update(indexes)
            return
        self.merged.update(key for key, _ in response.merged)
        for at, index in enumerate(indexes):
            if at not in response.failed:
                self.quorums[index][1].append(reply.node)
            if at in response.failed or at in response.incomplete:
                self.incomplete.add(index)

    def completes_quorums(self, reply: Reply) -> bool:
        self.add(reply)
        return not self.find_unstored()

    def find_unstored(self) -> set[int]:
        """Return the indexes of the items that no write quorum has stored."""
        return {at for at, (quorum, nodes) in enumerate(self.quorums) if not quorum.is_met(nodes)}


class ShipmentReceiver(Exchanges):
    """The receiving side of shipments. The senders' windows bound what it holds."""

    def __init__(
        self, state: RegionState, replica: LocalReplica, tag: int, next_id: Callable[[], int]
    ) -> None:
        """`tag` is that of the ids from `next_id`."""
        super().__init__()
        self.tag = tag
        self._state, self._replica, self._next_id = state, replica, next_id
        self._neighbours = frozenset(state.list_members(state.region.name))
        self._extended: set[NodeId] = set()
        self._backlog_ms = -inf

    def is_backlog_arriving(self, now_ms: float) -> bool:
        """Return whether another region is sending writes that have waited, as after an outage."""
        return now_ms - self._backlog_ms < BACKLOG_QUIET_MS

    def handlers(self) -> dict[type[Any], Handler]:
        return {Shipment: self._on_shipment, CopiesStored: self._on_copies_stored}

    def _on_shipment(self, source: NodeId, request: Shipment, now: Instant) -> list[Decision]:
        if request.is_backlog:
            self._backlog_ms = now.monotonic_ms
        state = self._state
        quorums = [
            state.find_quorum(
                partition_of_key(key), state.tables.get(table_of_key(key)), state.region.slot
            )
            for key, _, _ in request.items
        ]
        owned = [index for index, (owners, _) in enumerate(quorums) if state.me in owners]
        try:
            if source in self._neighbours:
                self._store(source, request.id, request, owned)
                return []
            return self.start(self._forward(source, request, quorums, owned), now.monotonic_ms)
        except CorruptData as error:
            return [Disconnect(source, str(error))]

    def _forward(
        self,
        source: NodeId,
        request: Shipment,
        quorums: list[tuple[tuple[NodeId, ...], OwnerQuorum]],
        owned: list[int],
    ) -> Task:
        """Store the `owned` items and send them to their other owners. The rest fail."""
        state, id, until_ms = self._state, self._next_id(), self.now_ms + TIMEOUT_MS
        self._store(state.me, id, request, owned)
        copies = _Copies([(quorum, []) for _, quorum in quorums])
        for index in owned:
            for node in quorums[index][0]:
                if node in state.up:
                    copies.pending.setdefault(node, []).append(index)
                elif node != state.me:
                    copies.incomplete.add(index)
        receivers: dict[tuple[int, ...], list[NodeId]] = {}
        for node, indexes in copies.pending.items():
            receivers.setdefault(tuple(indexes), []).append(node)
        parts = [Broadcast((*to,), _select_items(id, request, at)) for at, to in receivers.items()]
        ask = Ask(parts, GRACE_MS, copies.add)
        ask.pending.append((state.me, id))
        copies.pending[state.me] = list(range(len(request.items)))
        with suppress(Interrupted):
            yield ask
            # At most one small shipment per link is extended, so the sender's window stays open.
            if source not in self._extended and _needs_extension(request, copies):
                self._extended.add(source)
                yield ask.extend(EXTENSION_MS, copies.add)
                self._extended.remove(source)
            if copies.find_unstored():
                yield ask.extend(until_ms - self.now_ms, copies.completes_quorums)
        failed = copies.find_unstored()
        differing = [at for at in request.counters if request.items[at][0] in copies.merged]
        records = self._read_merged(request, differing, failed)
        lacking = copies.incomplete.union(*copies.pending.values())
        incomplete = tuple([index for index in request.counters if index in lacking])
        stored = ShipmentStored(
            SHIPMENT_STORED, request.id, (*sorted(failed),), incomplete, records
        )
        yield Send(source, stored)

    def _store(self, to: NodeId, id: int, request: Shipment, owned: list[int]) -> None:
        """Merge the `owned` items, and respond once they are durable. Raises CorruptData."""
        items = request.items
        whole, merged, refused = self._replica.store_many([items[index] for index in owned])
        failed = set(range(len(items))).difference(owned).union([owned[at] for at in refused])
        differing = {owned[at] for at in merged}.intersection(request.counters)
        records = self._read_merged(request, differing, failed)
        incomplete = () if whole else request.counters
        response = CopiesStored(COPIES_STORED, id, tuple(sorted(failed)), incomplete, records)
        self._state.store.put_meta(BARRIER, b"", OnDurable(lambda _: [Send(to, response)]))

    def _read_merged(
        self, request: Shipment, indexes: Iterable[int], failed: set[int]
    ) -> tuple[tuple[ItemKey, bytes], ...]:
        """Return these items' records, and add to `failed` those that do not fit in a message."""
        records: list[tuple[ItemKey, bytes]] = []
        size = 0
        for index in sorted(indexes):
            key = request.items[index][0]
            record = self._replica.held(key)
            if record is None or size > BYTES_AT_ONCE_TARGET:
                failed.add(index)
            else:
                records.append((key, record))
                size += len(record)
        return tuple(records)

    def _on_copies_stored(
        self, node: NodeId, response: CopiesStored, now: Instant
    ) -> list[Decision]:
        if response.merged and node != self._state.me and (node, response.id) in self.requests:
            try:
                refused = self._replica.store_many([(*each, b"") for each in response.merged])[2]
            except CorruptData as error:
                return [Disconnect(node, str(error))]
            if refused:
                return self.refused(node, response.id, "", now.monotonic_ms)
        return self.on_response(node, response, now)


def _needs_extension(request: Shipment, copies: _Copies) -> bool:
    awaited = ({*request.counters} - copies.incomplete) & {*chain(*copies.pending.values())}
    if not awaited or sum(len(record) for _, record, _ in request.items) > WINDOW_BYTES_MAX // 2:
        return False
    return any(_count_unfolded(request.items[index][1]) >= MANY_INCREMENTS for index in awaited)


def _count_unfolded(record: bytes) -> int:
    """Return the most entries that one coordinator has in one counter of a document."""
    try:
        values = [value for value in decode_record(record).values if value.payload]
        pairs = zip(values, decode_rows([value.payload or b"" for value in values]), strict=False)
    except CorruptData, InvalidRequest:
        return 0
    counts = Counter((value.actor, row[:-1]) for value, row in pairs if row[-2] == COUNTER)
    return max(counts.values(), default=0)


def _select_items(id: int, request: Shipment, indexes: tuple[int, ...]) -> Shipment:
    items = tuple([request.items[index] for index in indexes])
    counters = tuple([at for at, index in enumerate(indexes) if index in request.counters])
    return Shipment(SHIPMENT, id, items, counters, request.is_backlog)
