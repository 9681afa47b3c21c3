"""Coordination of touches: values live on without being written again (decision 028).

    N-W+1 owners read ─▶ joined: every write that W of them have is in it
      nothing lives beyond now + skew ─▶ `not found`, nothing is written
      else it lives until now + ttl ───▶ W owners have the join durably, before the old end by any
                                         clock ─▶ found

Law: what one quorum read has called ended no touch brings back. It is begun only while every clock
within the skew is before the end, and acknowledged only if that still holds; so on a table with
R + W > N, any read that is later than the end by its own clock sees the touch. What is not
acknowledged in time may count, or not, like a write of unknown outcome.

Any member may coordinate. Only owners count, also on a sloppy table: who is not heard of in time
loses nothing that was ever promised, and a touch can be repeated.
"""

from collections.abc import Set as AbstractSet
from math import inf
from typing import Any

from dynamo.component import Component, Handler
from dynamo.coordination.decisions import (
    EXPIRY,
    TIMER_GRAIN_MS,
    Decision,
    RequestIds,
    short_of_quorum,
)
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Broadcast, Send, Source
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, ReplicaGet, ReplicaPut, failed
from dynamo.messages.ttl import TOUCH_RESPONSE, Touch, TouchResponse, wrong_touch
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.ports import CORRUPT
from dynamo.records.codec import DIGEST_BYTES, encode_record
from dynamo.records.expiry import ending_together, extended, judged_at, living
from dynamo.records.expiry_times import NEVER
from dynamo.util.timers import TimerWheel


class _Touch:
    """One in flight: first a read, then the shipping of what lives longer."""

    __slots__ = (
        "acknowledged",
        "begun",
        "causes",
        "in_time_ms",
        "is_sent",
        "key",
        "needed",
        "owners",
        "pending",
        "read",
        "request",
        "source",
    )

    def __init__(
        self,
        source: Source,
        request: Touch,
        begun: Instant,
        key: ItemKey,
        owners: tuple[NodeId, ...],
        read: QuorumRead,
        needed: int,
    ) -> None:
        self.source, self.request, self.begun = source, request, begun
        self.key, self.owners, self.read, self.needed = key, owners, read, needed
        self.is_sent = False
        self.acknowledged = 0
        self.pending: list[NodeId] = []
        """Owners that were sent the join."""
        self.causes: list[tuple[str, str]] = []
        self.in_time_ms = inf


class TouchCoordinator(Component):
    """All touches that this node coordinates."""

    tag = EXPIRY
    serves = frozenset((Touch,))

    def __init__(self, scope: CoordinatorState, ready: AbstractSet[PartitionId]) -> None:
        """`ready`: the partitions whose copies here count."""
        self._scope, self._ready = scope, ready
        self._ids = RequestIds(EXPIRY, scope.identity.first_request())
        self._open: dict[int, _Touch] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)

    def handlers(self) -> dict[type[Any], Handler]:
        """What clients ask."""
        return {Touch: self.begin}

    def begin(self, source: Source, request: Touch, now: Instant) -> list[Decision]:
        """A client's touch arrives."""
        scope = self._scope
        if (failure := self._refusal(source, request)) is not None:
            scope.metrics.touch_failed.observe(0.0)
            scope.count_refusal(failure)
            return [Send(source, failed(request.id, failure))]
        table = scope.tables[request.table]
        partition, key = scope.place(request.table, request.key, request.sort_key)
        owners = scope.owners(partition, table)
        read = QuorumRead(scope.needed(partition, table, table.r_whole))
        needed = scope.needed(partition, table, request.w or table.w)
        touch = _Touch(source, request, now, key, owners, read, needed)
        id, now_ms = self._ids.next(), now.monotonic_ms
        self._open[id] = touch
        self._timers.add(now_ms + scope.timeout_ms(request.deadline_ms), id)
        if scope.me in owners:
            self._read_here(touch, partition)
        asked: list[Decision] = []
        if not read.reached:
            peers = tuple(node for node in owners if node in scope.peers.up and node != scope.me)
            for node in peers:
                read.ask(node)
            read.causes += [(n, "unreachable") for n in owners if n not in (*peers, scope.me)]
            asked = [Broadcast(peers, ReplicaGet(REPLICA_GET, id, key, None))]
        return asked + self._went_on(id, touch, now_ms)

    def answered(self, node: NodeId, id: int, record: bytes | None, now_ms: float) -> list[Any]:
        """An owner's record."""
        touch = self._open.get(id)
        if touch is None or touch.is_sent or not touch.read.answer(node, record):
            return []
        return self._went_on(id, touch, now_ms)

    def acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now_ms: float
    ) -> list[Any]:
        """An owner has the join durably, perhaps with more."""
        touch = self._open.get(id)
        if touch is None or node not in touch.pending:
            return []
        touch.pending.remove(node)
        touch.acknowledged += 1
        if touch.acknowledged < touch.needed:
            return []
        if now_ms >= touch.in_time_ms:
            return self._fail(id, Code.DEADLINE_EXCEEDED, now_ms, "it ended meanwhile")
        return self._close(id, found=True, now_ms=now_ms)

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Any]:
        """An owner neither gives nor takes."""
        touch = self._open.get(id)
        if touch is None:
            return []
        if not touch.is_sent:
            return self._went_on(id, touch, now_ms) if touch.read.refuse(node, cause) else []
        if node in touch.pending:
            touch.pending.remove(node)
            touch.causes.append((node, cause))
            if touch.acknowledged + len(touch.pending) < touch.needed:
                return self._fail(id, short_of_quorum(touch.causes), now_ms)
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Any]:
        """The link to an owner is gone."""
        return [made for id in list(self._open) for made in self.refused(node, id, reason, now_ms)]

    def give_up(self, now_ms: float) -> list[Any]:
        """Another ring is in force: who asks is to ask again, by that one."""
        return [made for id in list(self._open) for made in self._fail(id, Code.WRONG_RING, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """Give up those whose time is over."""
        due = [id for id in self._timers.due(now_ms) if id in self._open]
        return [made for id in due for made in self._fail(id, Code.DEADLINE_EXCEEDED, now_ms)]

    def deadline(self) -> float | None:
        """When `advance` has something to do."""
        return self._timers.deadline()

    def admitted(self) -> int:
        """Touches not yet answered."""
        return len(self._open)

    def validate(self) -> None:
        """Assert that none waits for nobody."""
        for touch in self._open.values():
            assert touch.pending or touch.read.pending, "a touch waits for nobody"

    def _refusal(self, source: Source, request: Touch) -> Failure | None:
        scope = self._scope
        failure = scope.misses(request.deadline_ms, request.epoch)
        failure = failure or scope.refusal(request.table, request.key, request.sort_key, request.w)
        if failure is not None:
            return failure
        wrong = wrong_touch(request.ttl_ms, scope.tables[request.table].ttl_ms)
        return wrong or scope.gate.enter(source)

    def _read_here(self, touch: _Touch, partition: PartitionId) -> None:
        scope, read = self._scope, touch.read
        read.ask(scope.me)
        if partition not in self._ready:
            read.refuse(scope.me, "rebuilding")
            return
        try:
            read.answer(scope.me, scope.store.get(touch.key))
        except CorruptData:
            read.refuse(scope.me, CORRUPT)

    def _went_on(self, id: int, touch: _Touch, now_ms: float) -> list[Decision]:
        """Extend what was read, once enough is; fail if that cannot be any more."""
        read = touch.read
        if read.reached:
            return self._extended(id, touch, now_ms)
        if read.short_by > 0:
            return self._fail(id, short_of_quorum(read.causes), now_ms)
        return []

    def _extended(self, id: int, touch: _Touch, now_ms: float) -> list[Decision]:
        scope, request = self._scope, touch.request
        table = scope.tables[request.table]
        try:
            record, _ = touch.read.merged(table.conflict_rule, scope.window)
        except CorruptData as error:
            return self._fail(id, Code.CORRUPT_DATA, now_ms, str(error))
        wall_ms = touch.begun.wall_ms + int(now_ms - touch.begun.monotonic_ms)
        after_ms = over_ms = wall_ms + scope.timing.skew_ms_max
        if table.conflict_rule == "crdt":
            after_ms += scope.timing.skew_ms_max  # so much earlier a change begins the next life
            record = ending_together(record)
            over_ms = judged_at(record, after_ms)
        alive = living(record, over_ms)
        if not alive:
            return self._close(id, found=False, now_ms=now_ms)
        first_end = min(record.expiries.get(value.operation, NEVER) for value in alive)
        touch.in_time_ms = now_ms + first_end - after_ms
        ttl_ms = request.ttl_ms or table.ttl_ms
        later = extended(record, over_ms, wall_ms + ttl_ms if ttl_ms > 0 else NEVER)
        to = [node for node in touch.owners if node in scope.peers.up or node == scope.me]
        if len(to) < touch.needed:
            return self._fail(id, Code.QUORUM_NOT_REACHED, now_ms)
        touch.pending, touch.is_sent = to, True
        known = next(data for _, data in touch.read.answers if data is not None)
        base = known[:DIGEST_BYTES]
        put = ReplicaPut(REPLICA_PUT, id, touch.key, encode_record(later), base)
        return [Broadcast(tuple(to), put)]

    def _close(self, id: int, *, found: bool, now_ms: float) -> list[Decision]:
        touch = self._open.pop(id)
        self._scope.gate.leave(touch.source)
        self._scope.metrics.touch_ok.observe(now_ms - touch.begun.monotonic_ms)
        return [Send(touch.source, TouchResponse(TOUCH_RESPONSE, touch.request.id, found))]

    def _fail(self, id: int, code: Code, now_ms: float, message: str = "") -> list[Decision]:
        """Nothing was changed while it read; after that some owner may have it."""
        touch = self._open.pop(id)
        scope, read, unknown = self._scope, touch.read, touch.is_sent
        scope.gate.leave(touch.source)
        meter = scope.metrics.touch_unknown if unknown else scope.metrics.touch_failed
        meter.observe(now_ms - touch.begun.monotonic_ms)
        silent = touch.pending if unknown else read.pending
        causes = (*read.causes, *touch.causes, *((node, "no answer in time") for node in silent))
        counts = read.needed, len(read.answers), len(read.asked)
        if unknown:
            counts = touch.needed, touch.acknowledged, len(touch.owners)
        failure = Failure(code, message, *counts, causes, unknown)
        return [Send(touch.source, failed(touch.request.id, failure))]
