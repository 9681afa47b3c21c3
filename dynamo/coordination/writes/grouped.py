"""Puts of a batch that have the same owners, counted as one while nothing is amiss.

    items composed one by one, as single puts are
      ─▶ kept here, and one ReplicaPuts to each other owner ─▶ one ReplicaPutsStored from each
      ─▶ W of them: all items are answered
    an owner lost, silent or full · a damaged record ─▶ those items go on as single puts

Law: an item counts a node only if that node has it durably. What goes on alone is the same
operation, tried again, so that it is one write (`dynamo.coordination.writes.put`, which has stand-ins and
all else). An item begins alone if this node is no owner, if an owner is silent, or if
one is absent for whom others can stand in.
"""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from dynamo.component import OnDurable
from dynamo.coordination.decisions import (
    BATCHES,
    TIMER_GRAIN_MS,
    AllAgree,
    Decision,
    NeedsRepair,
    RequestIds,
)
from dynamo.coordination.peers import SILENT_AFTER_MS
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.put import GAPS_MAX
from dynamo.coordination.writes.record_builder import BuiltRecord, Usual, composed, refusal
from dynamo.errors import Code, Failure
from dynamo.messages.batch import BYTES_AT_ONCE_TARGET, REPLICA_PUTS, ReplicaPuts
from dynamo.messages.events import Broadcast, Source
from dynamo.messages.factories import put_done
from dynamo.messages.kv import Put, failed
from dynamo.messages.registry import Message
from dynamo.model.keys import partition_of_key
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import BARRIER
from dynamo.records.idempotency import is_keyed
from dynamo.util.timers import TimerWheel


class Batch:
    """One message's items, until all are answered."""

    __slots__ = ("answers", "bytes", "id", "left", "source")

    def __init__(self, source: Source, id: int, items: int) -> None:
        self.source, self.id, self.left = source, id, items
        self.answers: list[Message | None] = [None] * items
        self.bytes = 0

    def take(self, place: int, answer: Message) -> bool:
        """An item's answer; whether it was the last one."""
        self.answers[place] = answer
        self.left -= 1
        return self.left == 0


class Alone(NamedTuple):
    """An item that is to go on as a single put."""

    batch: Batch
    put: Put
    is_open: bool
    """Replicas may hold it already."""
    is_awaited: bool
    """Somebody is still to be told."""


Outcome: TypeAlias = Batch | Alone | Decision
"""The first has all its answers now."""


class _Item:
    """One put, and what has become of it."""

    __slots__ = ("composed", "key", "put")

    def __init__(self, put: Put, key: ItemKey, composed: BuiltRecord) -> None:
        self.put, self.key, self.composed = put, key, composed


class _Group:
    """Items with the same owners."""

    __slots__ = (
        "answered",
        "batch",
        "differs",
        "got",
        "items",
        "needed",
        "owners",
        "pending",
        "size",
        "started_ms",
        "until_ms",
        "whole",
    )

    def __init__(
        self,
        batch: Batch,
        owners: tuple[NodeId, ...],
        needed: int,
        now_ms: float,
        until_ms: float,
        whole: bool,
    ) -> None:
        """`whole`: no owner is absent."""
        self.batch, self.owners, self.needed = batch, owners, needed
        self.started_ms, self.until_ms = now_ms, until_ms
        self.items: list[_Item | None] = []
        """None: it goes on alone."""
        self.pending = list(owners)
        self.differs: set[int] = set()
        """Where items stand that a replica has otherwise."""
        self.size = self.got = 0
        self.answered = False
        self.whole = whole


class GroupedPuts:
    """All such groups of one node."""

    def __init__(
        self, scope: CoordinatorState, decided: Callable[[list["Outcome"]], list[Any]]
    ) -> None:
        """`decided`: what is to be done about outcomes that no message of the kernel's brings."""
        self._scope, self._decided = scope, decided
        self._ids = RequestIds(BATCHES, scope.identity.first_request())
        self._open: dict[int, _Group] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)
        self._in_flight = 0

    def begin(self, batch: Batch, puts: list[Put], now: Instant) -> list[Outcome]:
        """The puts of a batch; the id of each is its place there."""
        scope, outcomes = self._scope, list[Outcome]()
        table = scope.tables.get(puts[0].table)
        if table is None or not self._is_calm(puts[0]):
            return [Alone(batch, put, False, True) for put in puts]
        usual = Usual(scope, table, now.wall_ms)
        needed, now_ms = puts[0].w or table.w, now.monotonic_ms
        until_ms = now_ms + scope.timeout_ms(puts[0].deadline_ms)
        asked: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}
        groups: dict[tuple[NodeId, ...], _Group] = {}
        for put in puts:
            partition, key = scope.place(put.table, put.key, put.sort_key)
            owners = scope.owners(partition, table)
            present = asked.get(owners)
            if present is None:
                present = asked[owners] = self._to_ask(owners, partition, put, needed)
            made = self._composed(put, partition, key, now, usual) if present else None
            if made is None:
                outcomes.append(Alone(batch, put, False, True))
                continue
            group = groups.get(present)
            if group is None or group.size > BYTES_AT_ONCE_TARGET:
                if group is not None:
                    self._ship(group, outcomes)
                whole = len(present) == len(owners)
                group = groups[present] = _Group(batch, present, needed, now_ms, until_ms, whole)
            group.items.append(_Item(put, key, made))
            group.size += len(made.data)
        for group in groups.values():
            self._ship(group, outcomes)
        return outcomes

    def stored(
        self,
        node: NodeId,
        id: int,
        whole: bool,
        merged: tuple[int, ...],
        refused: tuple[int, ...],
        now_ms: float,
    ) -> list[Outcome]:
        """A node has a group's items durably, but for those that it `refused`; of those that it
        `merged` it knew more."""
        group = self._open.get(id)
        outcomes: list[Outcome] = []
        if group is None or node not in group.pending:
            return outcomes
        group.pending.remove(node)
        group.got += 1
        group.whole &= whole
        if merged:
            group.differs.update(merged)
        for place in refused:
            self._hand_over(group, place, now_ms, outcomes)
        if group.got == group.needed and not group.answered:
            self._answer(group, now_ms, outcomes)
        if not group.pending:
            self._settle(id, group, outcomes)
        return outcomes

    def missed(self, node: NodeId, id: int, now_ms: float) -> list[Outcome]:
        """A node will not say that it has a group. Its items go on alone if others can stand in for
        it, or if the rest is too few."""
        outcomes: list[Outcome] = []
        group = self._open.get(id)
        if group is None or node not in group.pending:
            return outcomes
        group.pending.remove(node)
        group.whole = False
        is_short = group.got + len(group.pending) < group.needed
        if is_short or self._can_be_stood_in_for(group):
            self._end(id, group, now_ms, outcomes)
        elif not group.pending:
            self._settle(id, group, outcomes)
        return outcomes

    def lost(self, node: NodeId, now_ms: float) -> list[Outcome]:
        """The link to a node is gone."""
        waiting = [id for id, group in self._open.items() if node in group.pending]
        return [made for id in waiting for made in self.missed(node, id, now_ms)]

    def give_up(self, now_ms: float) -> list[Outcome]:
        """Another ring is in force: who wrote asks again, by that one."""
        outcomes: list[Outcome] = []
        for group in self._open.values():
            self._fail(group, Code.WRONG_RING, now_ms, outcomes)
        self._open.clear()
        return outcomes

    def expire(self, now_ms: float) -> list[Outcome]:
        """Have others stand in for silent owners, where there are any; end what is over."""
        outcomes: list[Outcome] = []
        for id in self._timers.due(now_ms):
            group = self._open.get(id)
            if group is None:
                continue
            if now_ms >= group.until_ms:
                del self._open[id]
                self._fail(group, Code.DEADLINE_EXCEEDED, now_ms, outcomes)
            elif self._can_be_stood_in_for(group):
                self._end(id, group, now_ms, outcomes)
        self._timers.skip_to(self._open)  # this deadline makes all background parts look at theirs
        return outcomes

    def deadline(self) -> float | None:
        """When `expire` has something to do."""
        return self._timers.deadline()

    def in_flight(self) -> int:
        """Items not yet answered."""
        return self._in_flight

    def validate(self) -> None:
        """Assert that no group waits without reason."""
        left = 0
        for group in self._open.values():
            assert group.pending, "a group waits for nobody"
            assert group.answered == (group.got >= group.needed), "a group at W is not answered"
            if not group.answered:
                left += sum([item is not None for item in group.items])
        assert left == self._in_flight, "an item of a group is not counted"

    def _is_calm(self, put: Put) -> bool:
        """Whether nothing is known that would have items of its batch go on alone soon."""
        scope = self._scope
        is_current = put.epoch in (0, scope.ring.epoch) and put.deadline_ms >= 0
        table = scope.tables[put.table]
        is_plain = table.conflict_rule != "crdt" and not table.extra
        answers = scope.peers.silent.isdisjoint(scope.peers.up)
        is_taken = scope.no_quorum(table.id, put.w) is None and scope.store.refusal() is None
        return is_current and is_plain and answers and is_taken and scope.rings.target is None

    def _to_ask(
        self, owners: tuple[NodeId, ...], partition: PartitionId, put: Put, needed: int
    ) -> tuple[NodeId, ...]:
        """Those of the owners that are there, in one order for all preference lists of them;
        nobody, if this node is none, or if others can stand in for one that is absent."""
        up, me = self._scope.peers.up, self._scope.me
        present = tuple(sorted([node for node in owners if node in up or node == me]))
        if me not in owners or len(present) < needed:
            return ()
        if len(present) < len(owners) and self._has_stand_ins(partition, put):
            return ()
        return present

    def _composed(
        self, put: Put, partition: PartitionId, key: ItemKey, now: Instant, usual: Usual
    ) -> BuiltRecord | None:
        """The item as it is kept here from now on; None: a single put will say why not."""
        scope = self._scope
        if is_keyed(put.operation):
            return None  # needs a lookup first (dynamo.coordination.writes.keyed_puts)
        if not usual.covers(put) and refusal(scope, put, now.wall_ms) is not None:
            return None
        if scope.gate.enter(scope.me) is not None:
            return None
        made = composed(scope, put, partition, key, now.wall_ms)
        if isinstance(made, Failure):
            scope.gate.leave(scope.me)
            return None
        scope.store.put(key, made.data, None)
        return made

    def _ship(self, group: _Group, outcomes: list[Outcome]) -> None:
        """Send a group to the other owners; the next word of my own disk is for all of it."""
        scope, id = self._scope, self._ids.next()
        self._open[id] = group
        self._in_flight += len(group.items)
        self._timers.add(group.started_ms + SILENT_AFTER_MS, id)
        self._timers.add(group.until_ms, id)
        scope.store.put_meta(BARRIER, b"", OnDurable(lambda now_ms: self._kept(id, now_ms)))
        others = tuple([node for node in group.owners if node != scope.me])
        if others:
            items = tuple(
                [
                    (item.key, item.composed.data, item.composed.base)
                    for item in group.items
                    if item is not None
                ]
            )
            outcomes.append(Broadcast(others, ReplicaPuts(REPLICA_PUTS, id, items)))

    def _kept(self, id: int, now_ms: float) -> list[Any]:
        return self._decided(self.stored(self._scope.me, id, True, (), (), now_ms))

    def _answer(self, group: _Group, now_ms: float, outcomes: list[Outcome]) -> None:
        """W nodes have all that is left in the group."""
        scope, group.answered = self._scope, True
        items = [item for item in group.items if item is not None]
        for item in items:
            place, composed = item.put.id, item.composed
            if group.batch.take(place, put_done(place, composed.context, composed.stamp)):
                outcomes.append(group.batch)
        if items:
            scope.gate.leave(scope.me, len(items))
        scope.metrics.put_ok.observe(now_ms - group.started_ms, len(items))
        self._in_flight -= len(items)

    def _settle(self, id: int, group: _Group, outcomes: list[Outcome]) -> None:
        """Every owner has answered: repair differences, close old gaps."""
        del self._open[id]
        for place, item in enumerate(group.items):
            if item is None:
                continue
            if place in group.differs:
                outcomes.append(NeedsRepair(item.key))
            elif item.composed.gaps >= GAPS_MAX and group.whole:
                outcomes.append(AllAgree(item.key, item.composed.data))

    def _end(self, id: int, group: _Group, now_ms: float, outcomes: list[Outcome]) -> None:
        """All of it goes on alone."""
        del self._open[id]
        for place in range(len(group.items)):
            self._hand_over(group, place, now_ms, outcomes)

    def _hand_over(self, group: _Group, place: int, now_ms: float, outcomes: list[Outcome]) -> None:
        """One item goes on alone; if it was answered, so that others stand in for who lacks it."""
        item = group.items[place] if place < len(group.items) else None
        if item is None:
            return
        group.items[place] = None
        if not group.answered:
            self._scope.gate.leave(self._scope.me)
            self._in_flight -= 1
        left_ms = max(1, int(group.until_ms - now_ms))
        put = item.put._replace(deadline_ms=left_ms, retried=True)
        outcomes.append(Alone(group.batch, put, True, not group.answered))

    def _fail(self, group: _Group, code: Code, now_ms: float, outcomes: list[Outcome]) -> None:
        """Nobody knows what becomes of it."""
        if group.answered:
            return
        causes = tuple([(str(node), "no answer in time") for node in group.pending])
        needed, asked = group.needed, len(group.owners)
        failure = Failure(code, "", needed, group.got, asked, causes, unknown=True)
        for item in group.items:
            if item is not None:
                if group.batch.take(item.put.id, failed(item.put.id, failure)):
                    outcomes.append(group.batch)
                outcomes.append(NeedsRepair(item.key))
                self._scope.metrics.put_unknown.observe(now_ms - group.started_ms)
                self._scope.gate.leave(self._scope.me)
                self._in_flight -= 1

    def _can_be_stood_in_for(self, group: _Group) -> bool:
        """Whether any other node may take the place of an owner."""
        for item in group.items:
            if item is not None:
                return self._has_stand_ins(partition_of_key(item.key), item.put)
        return False

    def _has_stand_ins(self, partition: PartitionId, put: Put) -> bool:
        """Whether there are nodes that may keep hints of a write."""
        table = self._scope.tables[put.table]
        return table.sloppy and not put.strict and bool(self._scope.stand_ins(partition, table))
