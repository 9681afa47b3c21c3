"""Read repair: reconcile an item's replicas after the response is sent (Dynamo paper, section 5).

    difference seen -> short delay for writes in transit -> read all reachable owners
      -> send the merged record to those that are still stale

Comparing again first keeps repair traffic below the traffic that causes it (riak_kv#1771). At most
`repairs_queued_max` distinct items wait; further ones are dropped until a read finds them again.

Invariant: a corrupt local record is replaced only by the merge of N-W+1 other owners, which
includes every acknowledged write. With fewer it stays corrupt, counts for no read, and is retried
after the request timeout. A region without other serving owners asks the table's other regions.
"""

from collections.abc import Sequence
from contextlib import suppress

from dynamo.config import TableConfig
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.request_ids import REPAIRS, RequestIds
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import CorruptData
from dynamo.exchanges import Ask, Exchanges, Pause, Task
from dynamo.messages.events import Broadcast
from dynamo.messages.kv import REPLICA_GET, REPLICA_PUT, ReplicaGet, ReplicaPut
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.placements import Placement
from dynamo.model.types import ItemKey, NodeId
from dynamo.ports import CORRUPT
from dynamo.records.codec import encode_record
from dynamo.ring.quorums import OwnerQuorum

RUNNING_MAX = 64
"""Repairs that read concurrently; the rest stay queued."""
BATCH_MS = 20.0
"""Repairs start together, at multiples of this time. Lowering it wakes the node more often."""


class ReadRepair(Exchanges):
    """Runs one task for each repair, and one that starts them while any are queued."""

    tag = REPAIRS

    def __init__(self, state: CoordinatorState) -> None:
        super().__init__(state.alarm)
        self._state = state
        self._ids = RequestIds(REPAIRS, state.identity.first_request())
        self._waiting: dict[ItemKey, float] = {}
        """When each queued repair is due, earliest first."""
        self._retries: set[ItemKey] = set()
        """Corrupt local records for which too few owners responded. Their tasks pause."""

    def request(self, key: ItemKey, now_ms: float) -> None:
        """Repair this item soon, unless it is queued already or the queue is full."""
        if key in self._waiting:
            return
        if len(self._waiting) >= self._state.config.node(self._state.me).limits.repairs_queued_max:
            self._state.metrics.repairs_dropped += 1
            return
        self._waiting[key] = now_ms + self._state.timing.repair_delay_ms
        if len(self._waiting) == 1:  # The queue's task ends whenever the queue becomes empty.
            self.start(self._work_off_queue(), now_ms)

    def queued(self) -> int:
        """Return the number of items waiting for repair."""
        return len(self._waiting)

    def validate(self) -> None:
        limit = self._state.config.node(self._state.me).limits.repairs_queued_max
        assert len(self._waiting) <= limit, "too many repairs are queued"
        assert len(self._retries) <= limit, "too many damaged records wait for their owners"
        queue_tasks = 1 if self._waiting else 0
        reading = len(self.tasks) - len(self._retries) - queue_tasks
        assert reading <= RUNNING_MAX, "too many repairs read at once"

    def _work_off_queue(self) -> Task:
        """Start each queued repair once it is due and fewer than RUNNING_MAX others read."""
        while self._waiting:
            first_ms = max(self.now_ms, next(iter(self._waiting.values())))
            batch_ms = (first_ms // BATCH_MS + 1) * BATCH_MS
            yield Pause(batch_ms - self.now_ms)
            for key, due_ms in list(self._waiting.items()):
                reading = len(self.tasks) - len(self._retries)
                if due_ms > self.now_ms or reading >= RUNNING_MAX:
                    break
                del self._waiting[key]
                yield from self.start(self._repair(key), self.now_ms)

    def _repair(self, key: ItemKey) -> Task:
        state = self._state
        table, partition = state.tables.get(table_of_key(key)), partition_of_key(key)
        if table is None or partition >= state.ring.partitions:
            return  # The key itself is corrupt, so no owner has it.
        placement = self._choose_owners(key, table)
        owners = state.rings.owners(partition, placement)
        peers = tuple(node for node in owners if node in state.peers.up)
        read, timeout_ms = QuorumRead(OwnerQuorum(len(owners))), state.timing.request_timeout_ms
        is_damaged = state.me in owners and self._read_local(read, key)
        id, until_ms = self._ids.next(), self.now_ms + timeout_ms
        ask = Ask([Broadcast(peers, ReplicaGet(REPLICA_GET, id, key, known=None))], timeout_ms)
        yield ask
        for reply in ask.replies:
            read.ask(reply.node)
            read.count(reply.node, reply.record, reply.cause)
        # A joining owner answers before it has copied the partition, so it does not count.
        sources = set(state.ring.preference_list(partition, placement)) - {state.me}
        answered = sources.intersection([node for node, _ in read.answers])
        needed = min(table.n - table.w_least + 1, len(sources))
        may_replace = is_damaged and not ask.pending and len(answered) >= needed
        if read.answers and not ask.pending:
            yield from self._send_merge(id, key, read, table, (state.me,) if may_replace else ())
        limit = state.config.node(state.me).limits.repairs_queued_max
        if is_damaged and not (may_replace or key in self._retries or len(self._retries) >= limit):
            self._retries.add(key)
            yield Pause(until_ms - self.now_ms)
            self._retries.remove(key)
            self.request(key, self.now_ms)

    def _choose_owners(self, key: ItemKey, table: TableConfig) -> Placement:
        """Return the serving owners, or all if those could not repair a corrupt local record."""
        state = self._state
        if table.serving == table.placement or key not in state.store.damaged_keys:
            return table.serving
        owners = state.ring.preference_list(partition_of_key(key), table.serving)
        return table.serving if state.me in owners and len(owners) > 1 else table.placement

    def _read_local(self, read: QuorumRead, key: ItemKey) -> bool:
        """Add the local record to the read, or return True if it is corrupt."""
        read.ask(self._state.me)
        try:
            read.answer(self._state.me, self._state.store.get(key))
        except CorruptData:
            read.refuse(self._state.me, CORRUPT)
            return True
        return False

    def _send_merge(
        self, id: int, key: ItemKey, read: QuorumRead, table: TableConfig, damaged: Sequence[NodeId]
    ) -> Task:
        """Send the merged record to the stale replicas and the `damaged` ones."""
        with suppress(CorruptData):
            record, behind = read.merged(table.conflict_rule, self._state.window)
            if nodes := (*behind, *damaged):
                self._state.metrics.read_repairs += 1
                yield Broadcast(nodes, ReplicaPut(REPLICA_PUT, id, key, encode_record(record), b""))
