"""Measures staleness by comparing a sample of reads with the other owners.

    a sampled read -> keep the local record -> ask the other owners for `same` or their record
      -> find the oldest write that W owners have and the read's result lacks

The result is rebuilt by the rules of a read: the local record, then the owners in the order of
their answers, until they suffice. Nothing is repaired, because that would bias the sample.

A node samples about 15 get requests a second, and at most one in ten.

A missed write counts only if at least W owners have stored it. A write's age is calculated from its
timestamp, so a wrong clock on the writer makes the age inaccurate.

See design/requests.md#measured-staleness.
"""

from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import NamedTuple

from dynamo.component import Decision
from dynamo.config import TableConfig
from dynamo.coordination.load_meter import SampledRead
from dynamo.coordination.reads.quorum_read import compute_digest
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import CorruptData
from dynamo.exchanges import Ask, Exchanges, Interrupted, Pause, Reply, Task
from dynamo.messages.events import Broadcast
from dynamo.messages.kv import REPLICA_GET, ReplicaGet
from dynamo.model.hlc import stamp_ms
from dynamo.model.stale_reads import count_sample
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.records.codec import decode_record, live_payloads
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
    answers: dict[NodeId, bytes | None]


class StalenessSampler(Exchanges):
    tag = SHARED

    def __init__(self, state: CoordinatorState, ready: AbstractSet[PartitionId]) -> None:
        """`ready` is the live set of readable partitions."""
        super().__init__()
        self._state, self._ready = state, ready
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
        sample = _Sample(key, table, read.weight, now, set(), {})
        if state.me in owners and partition in self._ready:
            try:
                sample.answers[state.me] = state.store.get(key)
            except CorruptData:
                return  # the read has reported it
        if len(self.tasks) >= OPEN_MAX:
            self.interrupt(next(iter(self.tasks)), now.monotonic_ms)
        self.start(self._compare(sample, owners), now.monotonic_ms)

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        """Drop the open samples, rather than count them as unverified."""
        return []

    def tables_changed(self) -> None:
        totals = self._state.load.staleness
        for id in totals.keys() - self._state.tables.keys():
            del totals[id]

    def validate(self) -> None:
        assert len(self.tasks) <= OPEN_MAX, "too many samples are open"

    def _compare(self, sample: _Sample, owners: Sequence[NodeId]) -> Task:
        state, freshness = self._state, self._state.freshness
        local = sample.answers.get(state.me)

        def add_answer(reply: Reply) -> None:
            if not reply.cause:
                sample.answers[reply.node] = local if reply.is_same else reply.record
                if freshness.is_behind(reply.node, sample.table.id):
                    sample.behind.add(reply.node)

        with suppress(Interrupted):
            yield Pause(0.0)  # `add` can send nothing
            yield from freshness.refresh(self.now_ms)
            if freshness.is_behind(state.me, sample.table.id):
                sample.behind.add(state.me)
            peers = [node for node in owners if node in state.peers.up]
            if sample.behind or not sample.answers:
                yield from freshness.watch(peers)
            get = ReplicaGet(
                REPLICA_GET, state.shared_ids.next(), sample.key, compute_digest(local)
            )
            yield Ask([Broadcast(tuple(peers), get)], state.timing.request_timeout_ms, add_answer)
        table, answers = sample.table, list(sample.answers.values())
        if not answers or table.id not in self._state.tables:
            return
        age_ms, at_r1_ms, is_verified = 0, 0, len(answers) + table.w > table.n
        if answers.count(answers[0]) < len(answers):
            try:
                age_ms = at_r1_ms = self._measure_age_ms(sample, table.r)
                if table.r > 1:
                    at_r1_ms = self._measure_age_ms(sample, 1)
            except CorruptData:
                is_verified = False
        counts = count_sample(sample.weight, age_ms, at_r1_ms, is_verified=is_verified)
        self._state.load.count_staleness(table.id, counts, self.now_ms)

    def _measure_age_ms(self, sample: _Sample, r: int) -> int:
        """Return the age of the oldest write that a read at this R misses, or 0."""
        state, table, wall_ms = self._state, sample.table, sample.taken.wall_ms
        rule, result = table.conflict_rule, state.nothing(sample.key)
        records = {at: decode_record(data) for at, data in sample.answers.items() if data}
        for node in _choose_readers([*sample.answers], state.rings, table, r, sample.behind):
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
