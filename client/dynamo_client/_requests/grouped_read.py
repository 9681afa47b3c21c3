"""Concurrent gets of one table and R, as one `ScatteredRead`."""

from typing import Any

from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, PartitionId
from dynamo_client._cluster.calls import Call
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.batch.scattered_read import (
    UNREAD,
    UNRESOLVED,
    ScatteredRead,
    count_owner_groups,
)
from dynamo_client._requests.coalescer import GROUP_ITEMS_MAX, GROUP_ITEMS_MIN, Coalescer, Group
from dynamo_client._requests.quorum_read import ReplicaRead


def join_read_group(
    coalescer: Coalescer,
    router: Router,
    table: TableConfig,
    partition: PartitionId,
    key: ItemKey,
    r: int,
    deadline_ms: float,
) -> Future | None:
    """Return the get's future, or None if it should be sent alone.

    A plain get's future receives the agreed record (None if there is none), or the result of a
    single read. A strong one's receives an `Outcome`, or UNREAD if it should be sent alone.
    """
    if not coalescer.should_group():
        return None
    name = table.id, r
    group: _ReadGroup | None = coalescer.find(name, deadline_ms)
    if group is None:
        group = coalescer.groups[name] = _ReadGroup(router, table, r, deadline_ms)
    group.keys.append(key)
    group.partitions.append(partition)
    if deadline_ms > group.last_deadline_ms:
        group.last_deadline_ms = deadline_ms
    return group.add_future()


class _ReadGroup(Group):
    def __init__(self, router: Router, table: TableConfig, r: int, deadline_ms: float) -> None:
        items_max = min(GROUP_ITEMS_MAX * count_owner_groups(router, table), ITEMS_AT_ONCE_MAX)
        super().__init__(router.calls, deadline_ms, items_max)
        self._router, self._generation = router, router.generation
        self._table, self._r = table, r
        self.last_deadline_ms = deadline_ms
        self.keys: list[ItemKey] = []
        self.partitions: list[PartitionId] = []
        self._read: ScatteredRead | None = None

    def create_call(self) -> Call | None:
        if len(self.keys) < GROUP_ITEMS_MIN or self._generation != self._router.generation:
            return None
        stand_in: Any = self
        read = self._read = ScatteredRead(
            self._router,
            self._table,
            self._r,
            self.last_deadline_ms,
            self.keys,
            self.partitions,
            self._answer,
            stand_in,
        )
        read.is_hedged = True
        return read

    def answer_rest(self, ending: Any) -> None:
        read, self._read = self._read, None
        if read is None:
            for at in range(len(self.keys)):
                self._answer(at, UNREAD)
        else:
            for at in read.votes:
                self._answer(at, ending)

    def _answer(self, at: int, outcome: Any) -> None:
        future = self.futures[at]
        if future.done():  # cancelled
            return
        if outcome is not UNRESOLVED and outcome is not UNREAD:
            future.set_result(outcome)
        elif self._table.is_strong:
            future.set_result(UNREAD if outcome is UNREAD else None)
        elif self.calls.failure is not None:
            future.set_result(self.calls.failure)
        else:
            self._read_alone(at, future, may_differ=outcome is UNRESOLVED)

    def _read_alone(self, at: int, future: Future, *, may_differ: bool) -> None:
        key, partition, calls = self.keys[at], self.partitions[at], self.calls
        read = ReplicaRead(
            self._router, key, partition, self._table, self._r, self.last_deadline_ms, future
        )
        read._generation = self._generation  # N and R are those of the group's ring
        read.is_counted = self._read is not None and bool(self._read.parts)
        read.may_differ = may_differ
        calls.hedging.budget.earn()
        calls.begin(read, calls.now_ms(), is_retry=True)
