"""The fast path for batch gets: one message confirms many local records.

    read each item locally -> one ReplicaGets for digests to each of the R-1 best other owners
      -> answer the items on which all agree
    a digest differs, or an owner refuses, is lost, slow or catching up -> continue as single gets

Invariant: an item is answered here only if R owners reported the same record after the request
arrived. Merging, hedging, fallbacks and read repair are left to `GetCoordinator`.
"""

from collections.abc import Callable
from typing import Any, TypeAlias

from dynamo.component import Component, Decision, Handler
from dynamo.coordination.reads.quorum_read import find_unconfirmed
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes.grouped import PendingBatch
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.batch import (
    REPLICA_GETS,
    BatchGet,
    ReplicaGets,
    ReplicaRecords,
)
from dynamo.messages.events import Send
from dynamo.messages.kv import GET_RESPONSE, GetResponse, failed
from dynamo.model.load import READ, Wait
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.records.codec import decode_record, encode_context, live_payloads
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.hidden_values import build_shown_context
from dynamo.records.record import EMPTY_RECORD
from dynamo.util.timers import TimerWheel
from dynamo.util.tuples import new_tuple

AnswerItem: TypeAlias = Callable[[PendingBatch, int, Any], list[Send]]
"""Records the response to the item at an index."""
ReadSingle: TypeAlias = Callable[[PendingBatch, int, BatchGet], Send]
"""Starts a single get of the item at an index."""


class _Group:
    """Items that the same peers confirm."""

    __slots__ = ("batch", "differs", "items", "peers", "pending", "request", "started")

    def __init__(
        self, batch: PendingBatch, request: BatchGet, peers: tuple[NodeId, ...], now: Instant
    ) -> None:
        self.batch, self.request, self.started = batch, request, now
        self.peers, self.pending = peers, list(peers)
        self.items: list[tuple[int, ItemKey, bytes | None]] = []
        """Index in the batch, storage key and local record."""
        self.differs: set[int] = set()
        """Positions in `items` that some peer did not confirm."""


class GroupedGets(Component):
    """Reads groups of items for `BatchCoordinator`."""

    tag = SHARED

    def __init__(self, state: CoordinatorState, answer: AnswerItem, single: ReadSingle) -> None:
        self._state, self._answer, self._single = state, answer, single
        self._open: dict[int, _Group] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)

    def handlers(self) -> dict[type[Any], Handler]:
        return {ReplicaRecords: self._count_digests}

    def can_group(self, request: BatchGet) -> bool:
        """Return whether the request and the cluster's state allow the fast path."""
        state = self._state
        return (
            not request.blocking_repair
            and state.check_deadline_and_epoch(request.deadline_ms, request.epoch) is None
            and state.check_table(request.table, request.r) is None
            and state.rings.has_plain_quorums(state.tables[request.table])
        )

    def begin(self, batch: PendingBatch, request: BatchGet, now: Instant) -> list[Decision]:
        """Start a batch for which `can_group` holds. All local partitions must count for reads."""
        state, table = self._state, self._state.tables[request.table]
        decisions: list[Decision] = []
        current_needed = state.rings.count_current_needed(table, request.r or table.r)
        if current_needed:
            decisions += state.freshness.refresh(now.monotonic_ms)
        chosen: dict[tuple[NodeId, ...], tuple[NodeId, ...] | None] = {}
        groups: dict[tuple[NodeId, ...], _Group] = {}
        for index, (key, sort_key) in enumerate(request.items):
            if state.refusal(table.id, key, sort_key, 0) is None:
                partition, item = state.place(table.id, key, sort_key)
                owners = state.owners(partition, table)
                if owners not in chosen:
                    chosen[owners] = self._select_peers(owners, request.r or table.r, now)
                peers = chosen[owners]
                if peers is not None:
                    if peers not in groups:
                        groups[peers] = _Group(batch, request, peers, now)
                    if self._read_local(groups[peers], index, item):
                        continue
            decisions.append(self._single(batch, index, request))
        for group in groups.values():
            if current_needed and state.freshness.needs_peers(table.id, current_needed):
                decisions += state.freshness.watch(group.pending)
            if group.items:
                decisions += self._ask(group, now.monotonic_ms)
        return decisions

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        return self._split(id, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        waiting = [id for id, group in self._open.items() if node in group.pending]
        return [decision for id in waiting for decision in self._split(id, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        decisions: list[Decision] = []
        for id in self._timers.due(now_ms):
            if (group := self._open.get(id)) is not None:
                for node in group.pending:  # The single gets should prefer other owners.
                    self._state.peers.answered(node, now_ms - group.started.monotonic_ms)
                decisions += self._split(id, now_ms)
        self._timers.skip_to(self._open)
        return decisions

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        state, decisions = self._state, list[Decision]()
        response = failed(0, Failure(Code.WRONG_RING, "the ring changed during the read; retry"))
        for group in self._open.values():
            state.admission.leave(state.me, len(group.items))
            state.metrics.get_failed.observe(now_ms - group.started.monotonic_ms, len(group.items))
            for index, _, _ in group.items:
                decisions += self._answer(group.batch, index, response)
        self._open.clear()
        return decisions

    def deadline(self) -> float | None:
        return self._timers.deadline()

    def admitted(self) -> int:
        return sum([len(group.items) for group in self._open.values()])

    def validate(self) -> None:
        assert all(group.pending for group in self._open.values()), "a group has no pending peer"

    def _select_peers(
        self, owners: tuple[NodeId, ...], r: int, now: Instant
    ) -> tuple[NodeId, ...] | None:
        """Return the R-1 peers to ask, or None if the item needs a single get."""
        me, peers, now_ms = self._state.me, self._state.peers, now.monotonic_ms
        if me not in owners:
            return None
        others = peers.by_preference([node for node in owners if node != me], now_ms)
        if len(others) < r - 1 or (r > 1 and peers.is_suspect(others[r - 2], now_ms)):
            return None
        return tuple(others[: r - 1])

    def _read_local(self, group: _Group, index: int, key: ItemKey) -> bool:
        """Admit an item to the group; return False to leave it to a single get."""
        state = self._state
        try:
            record = state.store.get(key)
        except CorruptData:
            return False
        if state.admission.enter(state.me) is not None:
            return False
        group.items.append((index, key, record))
        return True

    def _ask(self, group: _Group, now_ms: float) -> list[Decision]:
        if not group.pending:
            return self._complete(group, [], now_ms)
        state = self._state
        id = state.shared_ids.next()
        self._open[id] = group
        timeout_ms = state.timeout_ms(group.request.deadline_ms)
        wait_ms = min(float(state.timing.hedge_delay_ms_max), timeout_ms / 4)
        wait_ms += state.peers.round_trips.to_farthest_ms(group.pending)
        self._timers.add(now_ms + wait_ms, id)
        keys = tuple([key for _, key, _ in group.items])
        for node in group.pending:
            state.peers.record_request(node, now_ms)
        return [
            Send(node, ReplicaGets(REPLICA_GETS, id, len(keys), keys)) for node in group.pending
        ]

    def _count_digests(self, node: NodeId, message: ReplicaRecords, now: Instant) -> list[Decision]:
        group = self._open.get(message.id)
        if group is None or node not in group.pending:
            return []
        group.pending.remove(node)
        self._state.peers.answered(node, now.monotonic_ms - group.started.monotonic_ms)
        group.differs.update(self._find_unconfirmed(group, message))
        if group.pending:
            return []
        del self._open[message.id]
        return self._complete(group, [node], now.monotonic_ms)

    def _find_unconfirmed(self, group: _Group, message: ReplicaRecords) -> list[int]:
        records = [record for _, _, record in group.items]
        return find_unconfirmed(records, message.found, message.refused, are_digests=True)

    def _split(self, id: int, now_ms: float) -> list[Decision]:
        """Continue all of a group's items as single gets."""
        group = self._open.pop(id, None)
        if group is None:
            return []
        group.differs.update(range(len(group.items)))
        return self._complete(group, list(group.pending), now_ms)

    def _complete(self, group: _Group, awaited: list[NodeId], now_ms: float) -> list[Decision]:
        """Answer the confirmed items, and give the others the remaining time as single gets."""
        state, decisions = self._state, list[Decision]()
        state.admission.leave(state.me, len(group.items))
        table = state.tables[group.request.table]
        readers = (state.me, *group.peers)
        if not state.freshness.suffice(readers, state.rings, table, len(readers)):
            group.differs.update(range(len(group.items)))
        took_ms, answered = now_ms - group.started.monotonic_ms, 0
        for position, (index, key, record) in enumerate(group.items):
            response = None if position in group.differs else self._render(group, key, record)
            if response is None:
                left_ms = max(1, int(state.timeout_ms(group.request.deadline_ms) - took_ms))
                request = group.request._replace(deadline_ms=left_ms)
                decisions.append(self._single(group.batch, index, request))
            else:
                answered += 1
                decisions += self._answer(group.batch, index, response)
        state.metrics.get_ok.observe(took_ms, answered)
        key, started_ms = group.items[0][1], group.started.monotonic_ms
        if state.load.time(READ, key, started_ms, now_ms, answered):
            sender, wait = (group.batch.source, group.batch.id), Wait("read", tuple(awaited))
            state.load.log_slow(READ, key, sender, started_ms, now_ms, wait, items=len(group.items))
        return decisions

    def _render(self, group: _Group, key: ItemKey, data: bytes | None) -> GetResponse | None:
        """Return the response for a record, or None if it is corrupt."""
        try:
            record = EMPTY_RECORD if data is None else decode_record(data)
        except CorruptData:
            return None
        rule = self._state.tables[group.request.table].conflict_rule
        payloads = live_payloads(record, rule, group.started.wall_ms)
        self._state.metrics.siblings.observe(len(payloads))
        seen = build_shown_context(record, rule, group.started.wall_ms)
        context = encode_context(key, seen)
        expires_ms = find_last_expiry_ms(record) if payloads else 0
        return new_tuple(GetResponse, (GET_RESPONSE, 0, payloads, context, seen.stamp, expires_ms))
