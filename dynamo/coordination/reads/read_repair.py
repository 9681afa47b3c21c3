"""Read repair: reconcile an item's replicas after the response is sent (Dynamo paper, section 5).

    difference seen -> short delay for writes in transit -> read all reachable owners
      -> send the merged record to those that are still stale

Comparing again first keeps repair traffic below the traffic that causes it (riak_kv#1771). At most
`repairs_queued_max` distinct items wait; further ones are dropped until a read finds them again.

Invariant: a corrupt local record is replaced only by the merge of N-W+1 other owners, which
includes every acknowledged write. With fewer it stays corrupt, counts for no read, and is retried
after the request timeout. A region without other serving owners asks the table's other regions.
"""

from typing import NamedTuple

from dynamo.component import Component, Decision
from dynamo.config import TableConfig
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.request_ids import REPAIRS, RequestIds
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, ReplicaGet, ReplicaPut
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.placements import Placement
from dynamo.model.types import ItemKey, NodeId
from dynamo.ports import CORRUPT
from dynamo.records.codec import encode_record
from dynamo.ring.quorums import OwnerQuorum
from dynamo.util.timers import TimerWheel

RUNNING_MAX = 64
"""Repairs that read concurrently; the rest stay queued."""


class _RunningRepair(NamedTuple):
    key: ItemKey
    read: QuorumRead
    is_damaged: bool
    """Whether the local record is corrupt."""


class ReadRepair(Component):
    """Queues and runs read repairs."""

    tag = REPAIRS

    def __init__(self, state: CoordinatorState) -> None:
        self._state = state
        self._ids = RequestIds(REPAIRS, state.identity.first_request())
        self._waiting: dict[ItemKey, float] = {}
        self._running: dict[int, _RunningRepair] = {}
        self._retries: dict[int, ItemKey] = {}
        """Corrupt local records for which too few owners responded, by request id."""
        self._timers: TimerWheel[int] = TimerWheel(20.0, state.alarm)

    def request(self, key: ItemKey, now_ms: float) -> None:
        """Repair this item soon, unless it is queued already or the queue is full."""
        if key in self._waiting:
            return
        if len(self._waiting) >= self._state.config.node(self._state.me).limits.repairs_queued_max:
            self._state.metrics.repairs_dropped += 1
            return
        self._waiting[key] = now_ms + self._state.timing.repair_delay_ms
        self._timers.add(self._waiting[key], 0)

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Decision]:
        running = self._running.get(id)
        if running is None:
            return []
        running.read.answer(node, record)
        return self._finish_if_complete(id)

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        running = self._running.get(id)
        if running is None:
            return []
        running.read.refuse(node, cause)
        return self._finish_if_complete(id)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        waiting = [id for id, running in self._running.items() if node in running.read.pending]
        return [each for id in waiting for each in self.refused(node, id, reason, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Drop repairs that timed out and start those that are due."""
        decisions: list[Decision] = []
        for id in self._timers.due(now_ms):
            late = self._running.pop(id, None)
            retry_key = late.key if late and late.is_damaged else self._retries.pop(id, None)
            if retry_key is not None:
                self.request(retry_key, now_ms)
        for key, due_ms in list(self._waiting.items()):
            if due_ms > now_ms or len(self._running) >= RUNNING_MAX:
                break
            del self._waiting[key]
            decisions += self._start(key, now_ms)
        if self._waiting:
            self._timers.add(max(now_ms, next(iter(self._waiting.values()))), 0)
        return decisions

    def deadline(self) -> float | None:
        return self._timers.deadline()

    def queued(self) -> int:
        """Return the number of items waiting for repair."""
        return len(self._waiting)

    def validate(self) -> None:
        limit = self._state.config.node(self._state.me).limits.repairs_queued_max
        assert len(self._waiting) <= limit, "too many repairs are queued"
        assert len(self._retries) <= limit, "too many damaged records wait for their owners"
        assert len(self._running) <= RUNNING_MAX, "too many repairs read at once"
        for running in self._running.values():
            assert running.read.pending, "a repair has no pending replica"

    def _start(self, key: ItemKey, now_ms: float) -> list[Decision]:
        state = self._state
        table = state.tables.get(table_of_key(key))
        if table is None or partition_of_key(key) >= state.ring.partitions:
            return []  # The key itself is corrupt, so no owner has it.
        owners = state.rings.owners(partition_of_key(key), self._choose_owners(key, table))
        peers = tuple(node for node in owners if node in state.peers.up)
        id = self._ids.next()
        read = QuorumRead(OwnerQuorum(len(owners)))
        for node in peers:
            read.ask(node)
        damaged = False
        if state.me in owners:
            read.ask(state.me)
            damaged = self._read_local(read, key)
        self._running[id] = _RunningRepair(key, read, damaged)
        self._timers.add(now_ms + state.timing.request_timeout_ms, id)
        return [
            Broadcast(peers, ReplicaGet(REPLICA_GET, id, key, known=None)),
            *self._finish_if_complete(id),
        ]

    def _choose_owners(self, key: ItemKey, table: TableConfig) -> Placement:
        """Return the serving owners, or all if those could not repair a corrupt local record."""
        state = self._state
        if table.serving == table.placement or key not in state.store.damaged_keys:
            return table.serving
        owners = state.ring.preference_list(partition_of_key(key), table.serving)
        return table.serving if state.me in owners and len(owners) > 1 else table.placement

    def _read_local(self, read: QuorumRead, key: ItemKey) -> bool:
        """Add the local record to the read, or return True if it is corrupt."""
        try:
            read.answer(self._state.me, self._state.store.get(key))
        except CorruptData:
            read.refuse(self._state.me, CORRUPT)
            return True
        return False

    def _finish_if_complete(self, id: int) -> list[Decision]:
        """Once no owner is pending, send the merged record to stale and corrupt replicas."""
        key, read, is_damaged = self._running[id]
        if read.pending:
            return []
        del self._running[id]
        state = self._state
        table = state.tables[table_of_key(key)]
        # A joining owner answers before it has copied the partition, so it does not count.
        placement = self._choose_owners(key, table)
        sources = set(state.ring.preference_list(partition_of_key(key), placement)) - {state.me}
        answered = sources.intersection([node for node, _ in read.answers])
        enough = len(answered) >= min(table.n - table.w_least + 1, len(sources))
        if is_damaged and not enough:
            self._schedule_retry(id, key)
        if not read.answers:
            return []
        try:
            record, behind = read.merged(table.conflict_rule, state.window)
        except CorruptData:
            return []
        if is_damaged and enough:
            behind = (*behind, state.me)
        if not behind:
            return []
        state.metrics.read_repairs += 1
        return [
            Broadcast(behind, ReplicaPut(REPLICA_PUT, id, key, encode_record(record), base=b""))
        ]

    def _schedule_retry(self, id: int, key: ItemKey) -> None:
        """Queue the repair again when its timer fires."""
        limit = self._state.config.node(self._state.me).limits.repairs_queued_max
        if len(self._retries) < limit and key not in self._retries.values():
            self._retries[id] = key
