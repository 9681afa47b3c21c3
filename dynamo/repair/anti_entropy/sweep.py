"""The background sweep: reads every stored item, to find corruption and audit derived state."""

from collections.abc import Callable
from itertools import islice

from dynamo.component import Decision, NeedsRepair, PacedComponent
from dynamo.model.keys import partition_bounds, register_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.pacing import Pace
from dynamo.ports import PREFETCH_RETRY_MS
from dynamo.repair.anti_entropy.trees import ROWS_MAX, MerkleTrees
from dynamo.repair.passes.service import PAUSE_MS

SWEEP_PAUSE_MS = 500.0
"""Pause between sweep steps of about 2 ms: a million items take half an hour. Raising it finds
corruption later; lowering it takes more time from clients."""
DAMAGED_AT_ONCE_MAX = 64
"""Corrupt items submitted for repair per sweep step."""

Visit = Callable[[ItemKey, bytes], None]


class Sweep:
    """A cursor over the owned partitions."""

    def __init__(self, trees: MerkleTrees, interval_ms: float) -> None:
        """`interval_ms` is the pause between two sweeps."""
        self._trees, self._interval_ms = trees, interval_ms
        self._left: list[PartitionId] = []
        self._after = ItemKey(b"")

    def step(self, visit: Visit) -> float:
        """Pass the next rows to `visit`, and return the delay until the next step, in ms."""
        trees = self._trees
        if not self._left:
            # Resuming where the last boot stopped lets a node that restarts often cover everything.
            start = trees.forest.next_audit
            owned = {partition for partition, _ in trees.names()}
            self._left = sorted(owned, key=lambda each: (each < start, each), reverse=True)
        left = ROWS_MAX
        while left > 0 and self._left:
            partition = self._left[-1]
            first, until = partition_bounds(partition)
            after = self._after or first
            if not trees.prefetcher.load_range(after, until, ROWS_MAX):
                return max(PREFETCH_RETRY_MS, SWEEP_PAUSE_MS * (1 - left / ROWS_MAX))
            rows = trees.scan(after, until, left)
            is_last = len(rows) < left
            trees.audit(partition, after, rows, is_last)
            for key, record in rows:
                visit(key, record)
            self._after = ItemKey(b"") if is_last else rows[-1][0]
            if is_last:
                self._left.pop()
            left -= len(rows) + 1
        return SWEEP_PAUSE_MS if self._left else self._interval_ms


class RecordSweep(PacedComponent):
    """Sweeps the records, and submits the corrupt ones for repair."""

    pace = Pace("sweep")

    def __init__(self, trees: MerkleTrees, interval_ms: float, visit: Visit) -> None:
        self._trees, self._interval_ms, self._sweep = trees, interval_ms, Sweep(trees, interval_ms)
        self._visit = visit
        self._sweep_ms = 0.0
        """0 until the first step is scheduled."""

    def deadline(self) -> float | None:
        return self._sweep_ms

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        self._sweep_ms = self._sweep_ms or now_ms + self._interval_ms
        if now_ms < self._sweep_ms:
            return []
        self._sweep_ms = now_ms + self._sweep.step(self._visit)
        damaged = islice(self._trees.damaged_keys, DAMAGED_AT_ONCE_MAX)
        return [NeedsRepair(ItemKey(key)) for key in damaged]


class RegisterTreeUpkeep(RecordSweep):
    """Builds the trees of registers, and sweeps the registers for corruption on every owner."""

    pace = Pace("register sweep")

    def __init__(self, trees: MerkleTrees, interval_ms: float, visit: Visit) -> None:
        super().__init__(trees, interval_ms, visit)
        self._build_ms = 0.0

    def deadline(self) -> float | None:
        if self._trees.unbuilt_count():
            return self._build_ms
        return self._sweep_ms if self._trees.copies else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        self._sweep_ms = self._sweep_ms or now_ms + self._interval_ms
        if (due_ms := self.deadline()) is None or now_ms < due_ms:
            return []
        if self._trees.unbuilt_count():
            self._trees.grow()
            self._build_ms = now_ms + PAUSE_MS
        else:
            self._sweep_ms = now_ms + self._sweep.step(self._visit)
        damaged = islice(self._trees.damaged_keys, DAMAGED_AT_ONCE_MAX)
        return [NeedsRepair(register_key(ItemKey(key))) for key in damaged]
