"""Replicates the puts of one batch or frame as a group, with one message to each other node.

    build each record as a single put would
      -> store locally; send each peer one ReplicaPuts with the items that it owns
      -> answer an item once W of its owners have acknowledged their messages
    an owner is down, silent or full, or a record is corrupt -> its items continue as single puts

Invariant: a node counts for an item only if it has that item durably. An item that continues as a
single put is a retry of the same operation, so it remains one write. An item starts as a single put
if this node does not own it, an owner is silent, or an absent owner has fallbacks.
"""

from collections import defaultdict
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

from dynamo.component import AllAgree, Decision, NeedsRepair, OnDurable
from dynamo.coordination.failures import TIMED_OUT
from dynamo.coordination.peers import NOTICED_AFTER_MS, SILENT_AFTER_MS
from dynamo.coordination.request_ids import BATCHES, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.coordination.writes.building.write import BuiltRecord
from dynamo.coordination.writes.follow_up import GAPS_MAX, ship
from dynamo.coordination.writes.put_checks import BatchPutLimits, check_put
from dynamo.coordination.writes.record_builder import build_record
from dynamo.errors import Code, Failure
from dynamo.messages.batch import (
    BYTES_AT_ONCE_TARGET,
    ITEMS_AT_ONCE_MAX,
    REPLICA_PUTS,
    ReplicaPuts,
)
from dynamo.messages.events import Broadcast, Source
from dynamo.messages.factories import put_response, send
from dynamo.messages.kv import Put, failed
from dynamo.messages.registry import Message
from dynamo.model.keys import partition_of_key
from dynamo.model.load import WRITE, Wait
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import BARRIER
from dynamo.records.idempotency import is_keyed
from dynamo.util.timers import TimerWheel


class PendingBatch:
    """The per-item responses of one batch request."""

    __slots__ = ("answers", "bytes", "id", "is_coalesced", "left", "source")

    def __init__(self, source: Source, id: int, items: int) -> None:
        self.source, self.id, self.left = source, id, items
        self.answers: list[Message | None] = [None] * items
        self.bytes = 0
        self.is_coalesced = False
        """Whether the items are separate requests. Each keeps its id and is answered at once."""

    def take(self, index: int, answer: Message) -> bool:
        """Record an item's response and return whether the batch is complete."""
        self.answers[index] = answer
        self.left -= 1
        return self.left == 0


class SinglePut(NamedTuple):
    """A batch item to be coordinated as a single put."""

    batch: PendingBatch
    put: Put
    maybe_applied: bool = False
    """Replicas may hold it already."""
    is_awaited: bool = True
    """The client has not yet been given this item's result."""


COALESCED_MIN: Final = 3
"""Fewer separate puts are cheaper one by one."""

GroupResult: TypeAlias = PendingBatch | SinglePut | Decision
"""A `PendingBatch` here is complete and ready to be sent."""


class _GroupItem:
    is_detached: bool = False
    """Whether it continues as a single put."""
    differs: bool = False
    """Whether some replica holds a different record."""

    def __init__(
        self, put: Put, key: ItemKey, built: BuiltRecord, replicas: tuple[NodeId, ...], needed: int
    ) -> None:
        self.put = put
        self.key = key
        self.built = built
        self.replicas = replicas
        self.missing = needed
        """The copies that it lacks for W. Positive exactly while the group owes its response."""


class _Group:
    """Items that are replicated under one request id."""

    def __init__(
        self, id: int, batch: PendingBatch, needed: int, now_ms: float, until_ms: float
    ) -> None:
        self.id = id
        self.batch = batch
        self.needed = needed
        self.started_ms = now_ms
        self.until_ms = until_ms
        self.items: list[_GroupItem] = []
        self.pending: dict[NodeId, list[_GroupItem]] = {}
        """The nodes that have yet to respond, and the items of each one's message."""
        self.size = self.unanswered = 0
        self.whole = True
        """Whether every owner of every item has stored it or still may, and none is rebuilding."""

    def list_awaited(self, item: _GroupItem) -> list[NodeId]:
        return [node for node in item.replicas if node in self.pending]


class GroupedPuts:
    """Replicates groups of puts for `BatchCoordinator`."""

    def __init__(
        self, state: CoordinatorState, resolve: Callable[[list[GroupResult]], list[Decision]]
    ) -> None:
        """`resolve` converts results to decisions when a local write becomes durable."""
        self._state, self._resolve = state, resolve
        self._ids = RequestIds(BATCHES, state.identity.first_request())
        self._open: dict[int, _Group] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)
        self._in_flight = 0

    def begin(self, batch: PendingBatch, puts: list[Put], now: Instant) -> list[GroupResult]:
        """Start the puts of a batch. Unless coalesced, a put's id is its index."""
        state, results = self._state, list[GroupResult]()
        table = state.tables.get(puts[0].table)
        if table is None or not self._can_group(puts[0]):
            return [SinglePut(batch, put) for put in puts]
        usual = BatchPutLimits(state, table, now.wall_ms)
        needed, now_ms = puts[0].w or table.w, now.monotonic_ms
        until_ms = now_ms + state.timeout_ms(puts[0].deadline_ms)
        payer, healthy = self._payer(batch), (state.peers.up - state.peers.silent) | {state.me}
        group = _Group(self._ids.next(), batch, needed, now_ms, until_ms)
        for put in puts:
            if group.size > BYTES_AT_ONCE_TARGET or len(group.items) == ITEMS_AT_ONCE_MAX:
                self._replicate(group, results)
                group = _Group(self._ids.next(), batch, needed, now_ms, until_ms)
            partition, key = state.place(put.table, put.key, put.sort_key)
            replicas = state.rings.owners(partition, table.serving)
            if len(replicas) != table.n or not healthy.issuperset(replicas):
                replicas = self._select_replicas(replicas, key, put, needed)
                group.whole &= not replicas
            built = None
            if state.me in replicas:
                built = self._build_and_store(payer, put, partition, key, now, usual)
            if built is None:
                results.append(SinglePut(batch, put))
            else:
                group.items.append(_GroupItem(put, key, built, replicas, needed))
                group.size += len(built.data)
        if group.items:
            self._replicate(group, results)
        return results

    def stored(
        self,
        node: NodeId,
        id: int,
        whole: bool,
        merged: tuple[int, ...],
        refused: tuple[int, ...],
        now_ms: float,
    ) -> list[GroupResult]:
        """Count a node's acknowledgement. `refused` indexes the items it did not store, `merged`
        those it merged with other versions."""
        self._state.load.visibility.note_stored(id, node, now_ms)
        group = self._open.get(id)
        results: list[GroupResult] = []
        if group is None or node not in group.pending:
            return results
        items = group.pending.pop(node)
        group.whole &= whole
        if merged or refused:
            for index, item in enumerate(items):
                item.differs |= index in merged
                if index in refused or (item.differs and self._needs_merged_record(group, item)):
                    self._detach(group, item, now_ms, results)
        if group.unanswered:
            complete: list[_GroupItem] = []
            for item in items:
                item.missing -= 1
                if not item.missing:
                    complete.append(item)
            if complete:
                self._time(group, complete, [node], now_ms, is_over=True)
                self._respond(group, complete, now_ms, results)
        if not group.pending:
            self._settle(group, results)
        return results

    def missed(self, node: NodeId, id: int, now_ms: float) -> list[GroupResult]:
        """Stop waiting for a node. Detach its items that have fallbacks or cannot reach W."""
        results: list[GroupResult] = []
        group = self._open.get(id)
        if group is None or node not in group.pending:
            return results
        detached = [
            item
            for item in group.pending[node]
            if item.missing >= len(group.list_awaited(item))
            or self._has_fallbacks(item.key, item.put)
        ]
        if unanswered := [item for item in detached if item.missing > 0]:
            self._time(group, unanswered, [], now_ms, is_over=False)
        del group.pending[node]
        group.whole = False
        for item in detached:
            self._detach(group, item, now_ms, results)
        if not group.pending:
            self._settle(group, results)
        return results

    def lost(self, node: NodeId, now_ms: float) -> list[GroupResult]:
        """Stop waiting for a disconnected node in all groups."""
        waiting = [id for id, group in self._open.items() if node in group.pending]
        return [result for id in waiting for result in self.missed(node, id, now_ms)]

    def fail_in_flight(self, now_ms: float) -> list[GroupResult]:
        """Fail all groups on a ring change."""
        results: list[GroupResult] = []
        for group in self._open.values():
            self._fail(group, Code.WRONG_RING, now_ms, results)
        self._open.clear()
        return results

    def expire(self, now_ms: float) -> list[GroupResult]:
        """Fail groups that timed out, and replace slow owners that have fallbacks."""
        results: list[GroupResult] = []
        for id in self._timers.due(now_ms):
            group = self._open.get(id)
            if group is None:
                continue
            if now_ms >= group.until_ms:
                self._fail(group, Code.DEADLINE_EXCEEDED, now_ms, results)
                self._settle(group, results)
                continue
            for node in group.pending:
                if node != self._state.me:
                    self._state.peers.note_slow_write(node, now_ms)
            if now_ms < group.started_ms + SILENT_AFTER_MS:
                self._timers.add(group.started_ms + SILENT_AFTER_MS, id)
                continue
            for node, items in list(group.pending.items()):
                if any(self._has_fallbacks(item.key, item.put) for item in items):
                    results += self.missed(node, id, now_ms)
        self._timers.skip_to(self._open)  # A needless wake-up would poll every component.
        return results

    def deadline(self) -> float | None:
        return self._timers.deadline()

    def in_flight(self) -> int:
        """Return the number of unanswered items."""
        return self._in_flight

    def batch_items(self) -> int:
        """Return the number of unanswered items that belong to batch requests."""
        return sum([each.unanswered for each in self._open.values() if not each.batch.is_coalesced])

    def validate(self) -> None:
        assert self._in_flight == sum([each.unanswered for each in self._open.values()])
        for group in self._open.values():
            assert group.pending, "a group has no pending replica"
            unanswered = [item for item in group.items if item.missing > 0]
            assert len(unanswered) == group.unanswered, "an item of a group is not counted"
            for item in unanswered:
                assert item.missing <= len(group.list_awaited(item)), "W is unreachable"

    def _can_group(self, put: Put) -> bool:
        """Return whether the table and the cluster's state allow the fast path."""
        state = self._state
        is_current = state.is_current(put.epoch) and put.deadline_ms >= 0
        table = state.tables[put.table]
        is_plain = table.conflict_rule != "crdt" and state.rings.has_plain_quorums(table)
        is_writable = state.check_table(table.id, put.w) is None and state.store.refusal() is None
        return is_current and is_plain and is_writable

    def _payer(self, batch: PendingBatch) -> Source:
        """Return the source that admission control charges. Batches have a limit of their own."""
        return batch.source if batch.is_coalesced else self._state.me

    def _needs_merged_record(self, group: _Group, item: _GroupItem) -> bool:
        """A separate `lww` put reports a replica's future stamp, for which it needs the record."""
        table = self._state.tables.get(item.put.table)
        is_lww = table is not None and table.conflict_rule == "lww"
        return is_lww and group.batch.is_coalesced and item.missing > 0

    def _select_replicas(
        self, owners: tuple[NodeId, ...], key: ItemKey, put: Put, needed: int
    ) -> tuple[NodeId, ...]:
        """Return the reachable owners, or () if the item needs a single put."""
        peers, me = self._state.peers, self._state.me
        present = tuple([node for node in owners if node in peers.up or node == me])
        if len(present) < needed or not peers.silent.isdisjoint(present):
            return ()
        if len(present) < len(owners) and self._has_fallbacks(key, put):
            return ()
        return present

    def _build_and_store(
        self,
        payer: Source,
        put: Put,
        partition: PartitionId,
        key: ItemKey,
        now: Instant,
        usual: BatchPutLimits,
    ) -> BuiltRecord | None:
        """Admit the item and store its record. Return None to leave it to a single put."""
        state = self._state
        if is_keyed(put.operation):
            return None  # needs a lookup first (dynamo.coordination.writes.keyed_puts)
        if not usual.covers(put) and check_put(state, put, now.wall_ms) is not None:
            return None
        if state.admission.enter(payer) is not None:
            return None
        built = build_record(state, put, partition, key, now.wall_ms)
        if isinstance(built, Failure):
            state.admission.leave(payer)
            return None
        state.store.put(key, built.data, None)
        return built

    def _replicate(self, group: _Group, results: list[GroupResult]) -> None:
        """Send each peer its items. One log barrier covers all local copies."""
        state, id = self._state, group.id
        shares: defaultdict[NodeId, list[_GroupItem]] = defaultdict(list)
        for item in group.items:
            for node in item.replicas:
                shares[node].append(item)
        group.pending = dict(shares)
        group.unanswered = len(group.items)
        self._in_flight += group.unanswered
        self._open[id] = group
        first, visibility = group.items[0], state.load.visibility
        if weight := visibility.draw(first.put.table, len(group.items)):
            table = state.tables[first.put.table]
            visibility.track(id, table, weight, list(first.replicas), group.started_ms)
        self._timers.add(group.started_ms + NOTICED_AFTER_MS, id)
        self._timers.add(group.until_ms, id)
        state.store.put_meta(
            BARRIER, b"", OnDurable(lambda now_ms: self._count_local_copy(id, now_ms))
        )
        del shares[state.me]
        receivers: defaultdict[tuple[_GroupItem, ...], list[NodeId]] = defaultdict(list)
        for node, share in shares.items():
            receivers[tuple(share)].append(node)  # Equal messages are built once.
        for items, nodes in receivers.items():
            rows = tuple([(item.key, item.built.data, item.built.base) for item in items])
            results.append(Broadcast(tuple(nodes), ReplicaPuts(REPLICA_PUTS, id, rows)))

    def _count_local_copy(self, id: int, now_ms: float) -> list[Decision]:
        return self._resolve(self.stored(self._state.me, id, True, (), (), now_ms))

    def _respond(
        self, group: _Group, items: list[_GroupItem], now_ms: float, results: list[GroupResult]
    ) -> None:
        """Acknowledge items that have W copies."""
        state, took_ms = self._state, now_ms - group.started_ms
        for item in items:
            id, built = item.put.id, item.built
            response = put_response(id, built.context, built.stamp, built.expires_ms)
            _answer(group.batch, id, response, results)
        self._release(group, len(items))
        state.metrics.put_ok.observe(took_ms, len(items))
        if items[0] is group.items[0]:
            state.load.visibility.note_acknowledged(group.id, now_ms)
        if state.region is not None:
            for item in items:
                ship(state, item.key, item.built, now_ms)

    def _release(self, group: _Group, count: int) -> None:
        group.unanswered -= count
        self._in_flight -= count
        self._state.admission.leave(self._payer(group.batch), count)

    def _time(
        self,
        group: _Group,
        items: list[_GroupItem],
        last: list[NodeId],
        now_ms: float,
        *,
        is_over: bool,
    ) -> None:
        """`last` has the node that completed the quorum. Single puts time themselves."""
        load, first = self._state.load, items[0]
        if load.time(WRITE, first.key, group.started_ms, now_ms, len(items) if is_over else 0):
            batch = group.batch
            load.log_slow(
                WRITE,
                first.key,
                (batch.source, first.put.id if batch.is_coalesced else batch.id),
                group.started_ms,
                now_ms,
                Wait("write", tuple(last + group.list_awaited(first))),
                items=len(items),
                failed=is_over and not last,
            )

    def _settle(self, group: _Group, results: list[GroupResult]) -> None:
        """Forget a group, and request read repair or gap compaction."""
        del self._open[group.id]
        is_complete = group.whole and not group.pending
        for item in group.items:
            if item.is_detached or item.missing > 0:  # `_fail` has requested the repair
                continue
            if item.differs:
                results.append(NeedsRepair(item.key))
            elif (
                item.built.gaps >= GAPS_MAX and is_complete and not self._state.is_shipped(item.key)
            ):
                results.append(AllAgree(item.key, item.built.data))

    def _detach(
        self, group: _Group, item: _GroupItem, now_ms: float, results: list[GroupResult]
    ) -> None:
        """Continue an item as a single put, even if acknowledged, so that it gets its hints."""
        if item.is_detached:
            return
        item.is_detached = True
        if is_awaited := item.missing > 0:
            item.missing = 0
            self._release(group, 1)
        left_ms = max(1, int(group.until_ms - now_ms))
        put = item.put._replace(deadline_ms=left_ms, retried=True)
        results.append(SinglePut(group.batch, put, maybe_applied=True, is_awaited=is_awaited))

    def _fail(self, group: _Group, code: Code, now_ms: float, results: list[GroupResult]) -> None:
        """Report an unknown outcome for each unanswered item. The caller forgets the group."""
        items = [item for item in group.items if item.missing > 0]
        if not items:
            return
        self._time(group, items, [], now_ms, is_over=True)
        self._release(group, len(items))
        self._state.metrics.put_unknown.observe(now_ms - group.started_ms, len(items))
        for item in items:
            ship(self._state, item.key, item.built, now_ms)
            causes = tuple([(str(node), TIMED_OUT) for node in group.list_awaited(item)])
            got, asked = group.needed - item.missing, len(item.replicas)
            failure = Failure(code, "", group.needed, got, asked, causes, unknown=True)
            _answer(group.batch, item.put.id, failed(item.put.id, failure), results)
            results.append(NeedsRepair(item.key))

    def _has_fallbacks(self, key: ItemKey, put: Put) -> bool:
        table = self._state.tables[put.table]
        is_sloppy = table.sloppy and not put.strict
        return is_sloppy and bool(self._state.fallbacks(partition_of_key(key), table))


def _answer(batch: PendingBatch, id: int, response: Message, results: list[GroupResult]) -> None:
    if batch.is_coalesced:
        results.append(send(batch.source, response))
    elif batch.take(id, response):
        results.append(batch)
