"""Measures how long acknowledged writes can be missed: PBS's t-visibility.

    a sampled write starts -> its client is answered -> the remaining owners confirm it

Invariant: a read of R owners can miss a write only while R owners have not confirmed it. The time
until then is an upper bound for every reader. It needs one clock and no further message. An owner
without a link does not count, since it is down or reports that it is catching up
(design/requests.md#catching-up).

The bound is pessimistic in three ways:

- The bound assumes that the reader asks the owners that are the last to receive the write.
- The bound counts a write as present on an owner only once the owner has synced it to disk and the
  confirmation has travelled back.
- The bound assumes that an owner that refused the write never receives it later.

The "stale after a write" figure leaves out owners that are down or cut off, and partitions that are
moving to other nodes.

See design/requests.md#measured-staleness.
"""

from collections.abc import Callable
from typing import Final

from dynamo.config import TableConfig
from dynamo.model.load import WINDOW_S_MAX
from dynamo.model.stale_reads import AGES_MS, StaleCounts, count_sample
from dynamo.model.types import NodeId

TRACKED_MAX: Final = 2048
"""Sampled writes that wait for owners. At the limit, the oldest counts as missed at every age."""
SAMPLES_PER_STRIDE: Final = 32
"""The distance between a table's samples grows by one for so many of its writes in a period.
Raising it: a narrower confidence interval; lowering it: less CPU time per put."""


class _TrackedWrite:
    def __init__(
        self, table: TableConfig, weight: int, lacking: list[NodeId], started_ms: float
    ) -> None:
        self.table, self.weight, self.lacking = table, weight, lacking
        self.is_acknowledged = False
        self.since_ms = started_ms
        """The time of the acknowledgement, or until then of the start."""
        self.delays_ms: list[int] = []
        """From the acknowledgement to each later confirmation."""


class VisibilityMeter:
    """Follows writes by the id of their request to the replicas."""

    def __init__(self, record: Callable[[int, StaleCounts, float], None]) -> None:
        """`record` takes a table's id, one sample and the time."""
        self._record = record
        self.tracked: dict[int, _TrackedWrite] = {}
        self._seen: dict[int, int] = {}
        self._sampled: dict[int, int] = {}
        """By table: the writes of this period, and those that its samples stand for."""

    def begin_period(self) -> None:
        self._seen, self._sampled = {}, {}

    def draw(self, table: int, items: int) -> int:
        """Count a request. Return its weight for `track`, or 0 if it is not sampled."""
        seen = self._seen[table] = self._seen.get(table, 0) + items
        weight = seen - self._sampled.get(table, 0)
        if weight * SAMPLES_PER_STRIDE < seen:
            return 0
        self._sampled[table] = seen
        return weight

    def track(
        self, id: int, table: TableConfig, weight: int, owners: list[NodeId], now_ms: float
    ) -> None:
        """`owners` are the reachable ones."""
        self.expire(now_ms)
        if len(self.tracked) >= TRACKED_MAX:
            self._finish(next(iter(self.tracked)), now_ms)
        if table.n > 1:
            self.tracked[id] = _TrackedWrite(table, weight, owners, now_ms)

    def note_acknowledged(self, id: int, now_ms: float) -> None:
        if (write := self.tracked.get(id)) is not None:
            write.is_acknowledged, write.since_ms = True, now_ms
            if not write.lacking:
                self._finish(id, now_ms)

    def note_stored(self, id: int, node: NodeId, now_ms: float) -> None:
        write = self.tracked.get(id)
        if write is not None and node in write.lacking:
            write.lacking.remove(node)
            if write.is_acknowledged:
                write.delays_ms.append(int(now_ms - write.since_ms))
                if not write.lacking:
                    self._finish(id, now_ms)

    def note_lost(self, node: NodeId, now_ms: float) -> None:
        for id in list(self.tracked):
            self.note_stored(id, node, now_ms)

    def expire(self, now_ms: float) -> None:
        """Stop waiting for confirmations beyond the highest age."""
        while self.tracked:
            id = next(iter(self.tracked))
            if now_ms < self.tracked[id].since_ms + AGES_MS[-1]:
                return
            self._finish(id, now_ms)

    def _finish(self, id: int, now_ms: float) -> None:
        write = self.tracked.pop(id)
        if write.is_acknowledged and now_ms < write.since_ms + WINDOW_S_MAX * 1000:
            r = write.table.r
            late_ms = [0] * r + write.delays_ms + [AGES_MS[-1]] * len(write.lacking)
            sample = count_sample(float(write.weight), late_ms[-r], late_ms[-1], is_verified=True)
            self._record(write.table.id, sample, now_ms)
