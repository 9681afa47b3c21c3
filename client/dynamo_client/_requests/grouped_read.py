"""Coalesces concurrent gets into one message per node (design/requests.md#concurrent-requests).

    gets of one event loop iteration ─▶ same table and R ─▶ one ScatteredRead ─▶ each future

Invariant: a get is answered as soon as its own owners agree, whatever the others of its group wait
for. Otherwise it continues by itself.
"""

from typing import Any, Final

from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, PartitionId
from dynamo_client._cluster.peer import IN_FLIGHT_MAX
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.batch.scattered_read import (
    UNREAD,
    UNRESOLVED,
    ScatteredRead,
    count_owner_groups,
)
from dynamo_client._requests.quorum_read import ReplicaRead

GROUP_ITEMS_MAX: Final = 32
"""For every N nodes. Raising it saves messages; lowering it lets the client and the nodes work at
the same time."""
GROUP_ITEMS_MIN: Final = 3
"""Fewer reads are cheaper one by one."""
DEADLINE_SPREAD_MS: Final = 5.0
"""A group has the latest deadline of its reads, at most this much after the earliest."""


class GroupedRead:
    """The gets that share a `ScatteredRead`, for whose future this stands in.

    A plain get's future receives the agreed record (None if there is none), or the result of a
    single read. A strong one's receives an `Outcome`, or UNREAD if it should be sent alone.
    """

    def __init__(self, router: Router, table: TableConfig, r: int, deadline_ms: float) -> None:
        self._router = router
        self._calls = router.calls
        self._generation = router.generation
        self._table = table
        self._r = r
        self.first_deadline_ms = self._deadline_ms = deadline_ms
        self.items_max = min(GROUP_ITEMS_MAX * count_owner_groups(router, table), ITEMS_AT_ONCE_MAX)
        self._keys: list[ItemKey] = []
        self._partitions: list[PartitionId] = []
        self.futures: list[Future] = []
        self._read: ScatteredRead | None = None

    def add(self, key: ItemKey, partition: PartitionId, deadline_ms: float) -> Future:
        """Add an item before the group begins."""
        future = self._calls.future()
        self._keys.append(key)
        self._partitions.append(partition)
        self.futures.append(future)
        if deadline_ms > self._deadline_ms:
            self._deadline_ms = deadline_ms
        return future

    def begin(self, now_ms: float) -> None:
        """Send the group, or its items one by one if they are few or the client has no room."""
        calls, count = self._calls, len(self._keys)
        fits = GROUP_ITEMS_MIN <= count <= IN_FLIGHT_MAX - calls.grouped_reads
        if not fits or calls.failure is not None or self._generation != self._router.generation:
            for at in range(count):
                self._answer(at, UNREAD)
            return
        stand_in: Any = self
        read = self._read = ScatteredRead(
            self._router,
            self._table,
            self._r,
            self._deadline_ms,
            self._keys,
            self._partitions,
            self._answer,
            stand_in,
        )
        read.is_hedged = True
        calls.grouped_reads += count
        calls.begin(read, now_ms)

    def done(self) -> bool:
        return self._read is None

    def result(self) -> None:
        return None

    def set_result(self, result: Any) -> None:
        read, self._read = self._read, None
        assert read is not None, "a group completes once"
        self._calls.grouped_reads -= len(self._keys)
        for at in read.votes:
            self._answer(at, result)

    def _answer(self, at: int, outcome: Any) -> None:
        future = self.futures[at]
        if future.done():  # cancelled
            return
        if outcome is not UNRESOLVED and outcome is not UNREAD:
            future.set_result(outcome)
        elif self._table.is_strong:
            future.set_result(UNREAD if outcome is UNREAD else None)
        elif self._calls.failure is not None:
            future.set_result(self._calls.failure)
        else:
            self._read_alone(at, future)

    def _read_alone(self, at: int, future: Future) -> None:
        key, partition, calls = self._keys[at], self._partitions[at], self._calls
        read = ReplicaRead(
            self._router, key, partition, self._table, self._r, self._deadline_ms, future
        )
        read._generation = self._generation  # N and R are those of the group's ring
        read.is_counted = self._read is not None and bool(self._read.parts)
        calls.hedging.budget.earn()
        calls.begin(read, calls.now_ms(), is_retry=read.is_counted)


class ReadCoalescer:
    """Collects gets until the end of the event loop's iteration, while the client is busy."""

    __slots__ = ("_calls", "_count", "_groups", "_router", "_was_busy")

    def __init__(self, router: Router) -> None:
        self._router, self._calls = router, router.calls
        self._groups: dict[tuple[int, int], GroupedRead] = {}
        self._count = 0
        """Gets in this iteration."""
        self._was_busy = False

    def add(
        self,
        table: TableConfig,
        partition: PartitionId,
        key: ItemKey,
        quorum: int,
        deadline_ms: float,
    ) -> Future | None:
        """Return the get's future, or None if it should be sent alone."""
        calls = self._calls
        if not self._count:
            is_idle = not (self._was_busy or calls.in_flight)
            # A blocked caller runs no further iteration, and a span belongs to one caller.
            if is_idle or calls.is_caller_blocked or calls.tracer is not None:
                return None
            calls.call_soon(self.flush)
        name = table.id, quorum
        group = self._groups.get(name)
        if group is None:
            group = self._groups[name] = GroupedRead(self._router, table, quorum, deadline_ms)
        elif not 0 <= deadline_ms - group.first_deadline_ms <= DEADLINE_SPREAD_MS:
            self._groups.pop(name).begin(self._calls.now_ms())
            return self.add(table, partition, key, quorum, deadline_ms)
        self._count += 1
        future = group.add(key, partition, deadline_ms)
        if len(group.futures) == group.items_max:
            self._groups.pop(name).begin(self._calls.now_ms())
        return future

    def flush(self) -> None:
        """Begin the groups of this iteration."""
        groups, self._groups, now_ms = self._groups, {}, self._calls.now_ms()
        self._was_busy, self._count = self._count >= GROUP_ITEMS_MIN, 0
        for group in groups.values():
            group.begin(now_ms)
