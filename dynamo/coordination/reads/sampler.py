"""Measures staleness by comparing a sample of reads with the other owners.

    a sampled read -> keep the local record -> ask the other owners for `same` or their record
      -> find the oldest write that W owners have and the read's result lacks

The result is rebuilt by the rules of a read: the local record, then the owners in the order of
their answers, until they suffice. Nothing is repaired, because that would bias the sample.

A node samples about 15 get requests a second, and at most one in ten.

A missed write counts only if at least W owners have stored it. A write's age is calculated from its
timestamp, so a wrong clock on the writer makes the age inaccurate.

See design/security.md#measured-staleness.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from dynamo.component import Component, Decision
from dynamo.config import TableConfig
from dynamo.coordination.load_meter import SampledRead
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast
from dynamo.messages.kv import REPLICA_GET, ReplicaGet
from dynamo.model.hlc import stamp_ms
from dynamo.model.stale_reads import count_sample
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.records.codec import DIGEST_BYTES, decode_record, live_payloads
from dynamo.records.record import OVERWRITTEN, Record, merge, operation_stamp
from dynamo.ring.joint import Rings

OPEN_MAX = 64
"""Samples that wait for owners. At the limit, the oldest ends with the answers that it has."""


class _Sample(NamedTuple):
    key: ItemKey
    table: TableConfig
    weight: float
    taken: Instant
    behind: set[NodeId]
    """The owners that were catching up when they answered."""
    ignores_notices: bool
    """Whether the reader accepts the answers of such owners, as earlier releases do."""
    answers: dict[NodeId, bytes | None]
    pending: list[NodeId]


class StalenessSampler(Component):
    tag = SHARED

    def __init__(self, state: CoordinatorState, ready: AbstractSet[PartitionId]) -> None:
        """`ready` is the live set of readable partitions."""
        self._state, self._ready = state, ready
        self._open: dict[int, _Sample] = {}
        """Oldest first."""
        self._unsent: list[int] = []
        self.tables_changed()

    def add(self, read: SampledRead, now: Instant) -> None:
        """Take a read of the event that has just been handled."""
        state = self._state
        if state.refusal(read.table, read.key, read.sort_key, 0) is not None:
            return
        table = state.tables[read.table]
        partition, key = state.place(read.table, read.key, read.sort_key)
        owners = state.owners(partition, table)
        if len(owners) == 1:
            return
        peers = [node for node in owners if node in state.peers.up]
        sample = _Sample(key, table, read.weight, now, set(), read.ignores_notices, {}, peers)
        if state.me in owners and partition in self._ready:
            try:
                sample.answers[state.me] = state.store.get(key)
            except CorruptData:
                return  # the read has reported it
        if len(self._open) >= OPEN_MAX:
            self._finish(next(iter(self._open)), now.monotonic_ms)
        self._open[id := state.shared_ids.next()] = sample
        self._unsent = [*self._unsent[1 - OPEN_MAX :], id]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        unsent, self._unsent = self._unsent, []
        decisions = [each for id in unsent if id in self._open for each in self._ask(id, now_ms)]
        while (due_ms := self.deadline()) is not None and due_ms <= now_ms:
            self._finish(next(iter(self._open)), now_ms)
        return decisions

    def deadline(self) -> float | None:
        if not self._open:
            return None
        taken_ms = next(iter(self._open.values())).taken.monotonic_ms
        return taken_ms if self._unsent else taken_ms + self._state.timing.request_timeout_ms

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Decision]:
        if (sample := self._open.get(id)) is None:
            return []
        return self.answered(node, id, sample.answers.get(self._state.me), now_ms)

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        if (sample := self._open.get(id)) is not None and node in sample.pending:
            sample.answers[node] = record
            if self._state.freshness.is_behind(node, sample.table.id):
                sample.behind.add(node)
            self._stop_waiting(node, id, now_ms)
        return []

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        self._stop_waiting(node, id, now_ms)
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        for id in list(self._open):
            self._stop_waiting(node, id, now_ms)
        return []

    def tables_changed(self) -> None:
        totals = self._state.load.staleness
        for id in totals.keys() - self._state.tables.keys():
            del totals[id]

    def validate(self) -> None:
        assert len(self._open) <= OPEN_MAX, "too many samples are open"

    def _ask(self, id: int, now_ms: float) -> list[Decision]:
        state, freshness, sample = self._state, self._state.freshness, self._open[id]
        decisions: list[Decision] = [*freshness.refresh(now_ms)]
        if freshness.is_behind(state.me, sample.table.id):
            sample.behind.add(state.me)
        if sample.behind or not sample.answers:
            decisions += freshness.watch(sample.pending, state.versions)
        if not sample.pending:
            self._finish(id, now_ms)
            return decisions
        local = sample.answers.get(state.me)
        request = ReplicaGet(REPLICA_GET, id, sample.key, local[:DIGEST_BYTES] if local else None)
        return [*decisions, Broadcast(tuple(sample.pending), request)]

    def _stop_waiting(self, node: NodeId, id: int, now_ms: float) -> None:
        if (sample := self._open.get(id)) is not None and node in sample.pending:
            sample.pending.remove(node)
            if not sample.pending:
                self._finish(id, now_ms)

    def _finish(self, id: int, now_ms: float) -> None:
        sample = self._open.pop(id)
        table, answers = sample.table, list(sample.answers.values())
        if not answers or table.id not in self._state.tables:
            return
        age_ms, at_r1_ms, is_verified = 0, 0, len(answers) + table.w > table.n
        if answers.count(answers[0]) < len(answers):
            avoided = set() if sample.ignores_notices else sample.behind
            try:
                age_ms = at_r1_ms = self._measure_age_ms(sample, table.r, avoided)
                if table.r > 1:
                    at_r1_ms = self._measure_age_ms(sample, 1, sample.behind)
            except CorruptData:
                is_verified = False
        counts = count_sample(sample.weight, age_ms, at_r1_ms, is_verified=is_verified)
        self._state.load.count_staleness(table.id, counts, now_ms)

    def _measure_age_ms(self, sample: _Sample, r: int, avoided: AbstractSet[NodeId]) -> int:
        """Return the age of the oldest write that a read at this R misses, or 0."""
        state, table, wall_ms = self._state, sample.table, sample.taken.wall_ms
        rule, result = table.conflict_rule, state.nothing(sample.key)
        records = {at: decode_record(data) for at, data in sample.answers.items() if data}
        for node in _choose_readers([*sample.answers], state.rings, table, r, avoided):
            result = merge(result, records.get(node, result), rule, state.window)
        shown = live_payloads(result, rule, wall_ms)
        ages_ms = sorted(
            wall_ms - _find_first_missed_ms(result, other, wall_ms)
            for other in records.values()
            if live_payloads(merge(result, other, rule, state.window), rule, wall_ms) != shown
        )
        if ages_ms and table.sloppy and ages_ms[-1] >= state.timing.request_timeout_ms:
            return ages_ms[-1]  # fallback nodes may hold its other copies
        holders = max(1, table.w - max(0, table.n - len(sample.answers)))
        return ages_ms[-holders] if len(ages_ms) >= holders else 0


def _choose_readers(
    nodes: Sequence[NodeId], rings: Rings, table: TableConfig, r: int, avoided: AbstractSet[NodeId]
) -> Sequence[NodeId]:
    current = [node for node in nodes if node not in avoided]
    if rings.count_current_needed(table, r) == r <= len(current):
        return current[:r]
    for count in range(r, len(nodes)):
        if len({*nodes[:count]} - avoided) >= min(r, rings.count_current_needed(table, count)):
            return nodes[:count]
    return nodes


def _find_first_missed_ms(result: Record, other: Record, default_ms: int) -> int:
    """Return when the oldest write was issued that only `other` has, even if it is overwritten."""
    known = {*result.operations, *(value.operation for value in result.values)}
    stamps = [
        operation_stamp(value.operation)
        for value in other.values
        if not result.history.covers(value.actor, value.counter)
    ]
    stamps += [
        operation_stamp(id)
        for id, state in other.operations.items()
        if state == OVERWRITTEN and id not in known and operation_stamp(id) > result.floor
    ]
    if known and other.floor > max(result.floor, *map(operation_stamp, known)):
        stamps.append(other.floor)  # the newest of the writes whose ids it has pruned
    return min(map(stamp_ms, stamps), default=default_ms)
