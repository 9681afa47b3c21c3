"""Sends the outbox to the other regions, so that each write crosses the WAN once per region.

    eu1 ── Shipment ──▶ us2 ──▶ us1, us3        us2 responds once W owners have the records

Each link carries several shipments, up to `WINDOW_BYTES_MAX`. A write leaves its backlog only after
such a response, or when its table has left that region. Sending it twice is harmless.

Once a backlog has grown by 4 MiB, the node delays each put request by up to a quarter of its
timeout, and at most a second.
"""

from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Any, Protocol

from dynamo.component import AllAgree, Component, Decision, Handler
from dynamo.errors import CorruptData
from dynamo.limits import SHIPMENT_LINGER_MS
from dynamo.messages.events import Disconnect, Send
from dynamo.messages.shipping import SHIPMENT, Shipment, ShipmentStored
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.regions.outbox import Backlog, Batch, Outbox, Write, find_oldest_ms
from dynamo.regions.state import LocalReplica, RegionState

BATCH_WRITES_MAX = 64
"""Writes per shipment. Raising it lengthens the receiver's event loop pauses."""
BATCH_BYTES_TARGET = 64 << 10
WINDOW_BYTES_MAX = 256 << 10
"""Unanswered bytes per link, exceeded by at most one record. Raising it: more throughput per round
trip; lowering it: a Paxos message waits behind less (20 ms at 100 Mbit/s)."""
STEP_WRITES_MAX = 1024
"""Writes routed per call and region."""
RESPONSE_TIMEOUT_MS = 5000.0
RETRY_MS_MIN, RETRY_MS_MAX = 100.0, 2000.0
"""A failed write waits a quarter of its age, within these limits."""
BACKLOG_AFTER_MS = 1000.0
"""A shipment with a write this old announces a backlog."""


class Confirmations(Protocol):
    """This node's unconfirmed increments (dynamo.coordination.writes.counters)."""

    def note_shipped(self, key: ItemKey, counter: int, slot: int) -> None:
        """Note that W owners in a region have the increments up to a dot counter."""

    def confirm_in(self, key: ItemKey, counter: int, slot: int, placement: int) -> None:
        """Note that all owners in a region have them."""


class Shipper(Component):
    """The sending side of shipments."""

    def __init__(
        self,
        state: RegionState,
        outbox: Outbox,
        replica: LocalReplica,
        confirmations: Confirmations,
        tag: int,
        next_id: Callable[[], int],
    ) -> None:
        """`tag` is that of the ids from `next_id`. An earlier kernel's shipments are sent again."""
        self.tag = tag
        self._state, self._outbox, self._replica = state, outbox, replica
        self._confirmations, self._next_id = confirmations, next_id
        self._members = {name: state.list_members(name) for name in outbox.backlogs}
        self._in_flight_bytes: Counter[NodeId] = Counter()
        self._blocked: set[str] = set()
        """Regions whose next write finds every window full."""
        self._link_counts: Counter[str] = Counter()
        self._failed_ms: dict[NodeId, float] = {}
        """When each node last failed a shipment. Others are preferred for `RETRY_MS_MAX`."""
        for backlog in outbox.backlogs.values():
            for batch in backlog.in_flight.values():
                backlog.retry(batch.writes, 0.0)
            backlog.in_flight.clear()
        self.tables_changed()

    def tables_changed(self) -> None:
        self._outbox.set_tables(self._state.tables)

    def handlers(self) -> dict[type[Any], Handler]:
        return {ShipmentStored: self._on_stored}

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        if (found := self._pop_batch(node, id)) is not None:
            self._retry_later(found[0], found[1].writes, node, now_ms)
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        self._link_counts.clear()
        for backlog in self._outbox.backlogs.values():
            for id in list(backlog.in_flight):
                if (found := self._pop_batch(node, id)) is not None:
                    backlog.retry(found[1].writes, now_ms)
        return []

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        decisions: list[Decision] = []
        for backlog in self._outbox.backlogs.values():
            for id, batch in list(backlog.in_flight.items()):
                if now_ms >= batch.sent_ms + RESPONSE_TIMEOUT_MS:
                    self.refused(batch.node, id, "", now_ms)
            self._blocked.discard(backlog.name)
            links = len(up.intersection(self._members[backlog.name]))
            if links > self._link_counts[backlog.name]:
                backlog.end_backoffs()  # or else a repair pass would send the same records first
            self._link_counts[backlog.name] = links
            if self._is_linked(backlog) and backlog.due_ms(SHIPMENT_LINGER_MS) <= now_ms:
                decisions += self._send_next(backlog, now_ms)
        return decisions

    def deadline(self) -> float | None:
        due_ms = inf
        for backlog in self._outbox.backlogs.values():
            if (oldest := next(iter(backlog.in_flight.values()), None)) is not None:
                due_ms = min(due_ms, oldest.sent_ms + RESPONSE_TIMEOUT_MS)
            if backlog.name not in self._blocked and self._is_linked(backlog):
                due_ms = min(due_ms, backlog.due_ms(SHIPMENT_LINGER_MS))
        return None if due_ms == inf else due_ms

    def validate(self) -> None:
        in_flight: Counter[NodeId] = Counter()
        for backlog in self._outbox.backlogs.values():
            backlog.validate()
            for batch in backlog.in_flight.values():
                in_flight[batch.node] += batch.size
        assert in_flight == self._in_flight_bytes, "wrong count of bytes in flight"

    def _on_stored(self, node: NodeId, response: ShipmentStored, now: Instant) -> list[Decision]:
        found = self._pop_batch(node, response.id)
        if found is None:
            return []
        (backlog, batch), merged = found, dict(response.merged)
        failed = [write for index, write in enumerate(batch.writes) if index in response.failed]
        self._retry_later(backlog, failed, node, now.monotonic_ms)
        if not failed:
            backlog.record_progress(now.monotonic_ms)
        decisions: list[Decision] = []
        for index, write in enumerate(batch.writes):
            if index in response.failed:
                continue
            if write.counted:
                is_complete = index not in response.incomplete
                try:
                    self._confirm(backlog.slot, write, merged.get(write.key), is_complete)
                except CorruptData as error:
                    decisions.append(Disconnect(node, str(error)))
            if write.awaited:
                write.awaited.discard(backlog.slot)
                if not write.awaited and table_of_key(write.key) in self._state.tables:
                    decisions.append(AllAgree(write.key, write.record))
        return decisions

    def _is_linked(self, backlog: Backlog) -> bool:
        return not self._state.up.isdisjoint(self._members[backlog.name])

    def _send_next(self, backlog: Backlog, now_ms: float) -> list[Decision]:
        """Send writes until the backlog is empty or the next one's windows are full."""
        state = self._state
        filling: dict[NodeId, list[Write]] = {}
        sizes: Counter[NodeId] = Counter()
        unreachable: list[Write] = []
        decisions: list[Decision] = []
        for _ in range(STEP_WRITES_MAX):
            if (write := backlog.peek(now_ms)) is None:
                break
            table = state.tables.get(table_of_key(write.key))
            owners, quorum = state.find_quorum(partition_of_key(write.key), table, backlog.slot)
            linked = [node for node in owners if node in state.up]
            if not owners or not quorum.is_met(linked):
                backlog.pop(now_ms)
                unreachable += [write] if owners else []
                continue
            if (node := self._choose_owner(linked, filling, now_ms)) is None:
                self._blocked.add(backlog.name)
                break
            backlog.pop(now_ms)
            filling.setdefault(node, []).append(write)
            sizes[node] += write.size
            self._in_flight_bytes[node] += write.size
            if len(filling[node]) >= BATCH_WRITES_MAX or sizes[node] >= BATCH_BYTES_TARGET:
                batch = Batch(node, filling.pop(node), sizes.pop(node), now_ms)
                decisions.append(self._send(backlog, batch))
        for node, writes in filling.items():
            decisions.append(self._send(backlog, Batch(node, writes, sizes[node], now_ms)))
        self._retry_later(backlog, unreachable, None, now_ms)
        return decisions

    def _choose_owner(
        self, linked: list[NodeId], filling: dict[NodeId, list[Write]], now_ms: float
    ) -> NodeId | None:
        """Prefer a healthy owner, then one whose shipment has room, then the least busy one."""
        in_flight, silent = self._in_flight_bytes, self._state.silent
        for node in linked:
            if node in filling and in_flight[node] < WINDOW_BYTES_MAX:
                return node
        recently_ms = now_ms - RETRY_MS_MAX
        healthy = [
            node
            for node in linked
            if node not in silent and self._failed_ms.get(node, -inf) < recently_ms
        ]
        node = min(healthy or linked, key=in_flight.__getitem__)
        return node if in_flight[node] < WINDOW_BYTES_MAX else None

    def _send(self, backlog: Backlog, batch: Batch) -> Send:
        id, writes = self._next_id(), batch.writes
        backlog.in_flight[id] = batch
        items = tuple([(write.key, write.record, write.base) for write in writes])
        counters = tuple([index for index, write in enumerate(writes) if write.counted])
        is_backlog = batch.sent_ms - writes[0].since_ms > BACKLOG_AFTER_MS
        return Send(batch.node, Shipment(SHIPMENT, id, items, counters, is_backlog))

    def _pop_batch(self, node: NodeId, id: int) -> tuple[Backlog, Batch] | None:
        for backlog in self._outbox.backlogs.values():
            batch = backlog.in_flight.get(id)
            if batch is not None and batch.node == node:
                del backlog.in_flight[id]
                self._in_flight_bytes[node] -= batch.size
                self._blocked.discard(backlog.name)
                return backlog, batch
        return None

    def _retry_later(
        self, backlog: Backlog, writes: list[Write], node: NodeId | None, now_ms: float
    ) -> None:
        """Back off from writes that `node` has failed, or that have too few linked owners."""
        if not writes:
            return
        if node is not None:
            self._failed_ms[node] = now_ms
        delay_ms = (now_ms - find_oldest_ms(writes)) / 4
        backlog.retry(writes, now_ms + min(max(delay_ms, RETRY_MS_MIN), RETRY_MS_MAX))

    def _confirm(self, slot: int, write: Write, merged: bytes | None, is_complete: bool) -> None:
        """Count a region for a write's increments, once this node has what its owners held.

        That may include another copy of an increment. Raises CorruptData.
        """
        state, key = self._state, write.key
        table = state.tables.get(table_of_key(key))
        owners, _ = state.find_quorum(partition_of_key(key), table, state.region.slot)
        if table is None or state.me not in owners:
            return
        if merged is not None and self._replica.store_many([(key, merged, b"")])[2]:
            return
        self._confirmations.note_shipped(key, write.counted, slot)
        if is_complete:
            self._confirmations.confirm_in(key, write.counted, slot, table.placement)
