"""Summarizes a trace by its read share and by how soon reads follow writes."""

from bisect import bisect
from collections import OrderedDict
from collections.abc import Iterable
from typing import NamedTuple

from dynamo_bench.harness.result import READING, WRITING
from dynamo_bench.tuning.choices import AGES_MS, QuorumChoice
from dynamo_bench.tuning.workloads.shopping import TimedAction

WRITES_MAX = 300_000
"""The most recently written items that are remembered. Reads of older ones count as fresh."""


class TrafficSummary(NamedTuple):
    read_share: float = 0.5
    ages: tuple[tuple[float, float], ...] = ()
    """(ms since the item's last write, fraction of all reads), for items written in the trace."""
    rate: float | None = None
    """Requests per second; None without times."""

    def stale(self, choice: QuorumChoice) -> float:
        """Return the expected stale fraction of all reads."""
        return sum(share * choice.stale_after(age_ms) for age_ms, share in self.ages)


def summarize_traffic(operations: Iterable[TimedAction]) -> TrafficSummary:
    """A `modify` counts as both a read and a write."""
    written_s = OrderedDict[int, float]()
    reads_by_age, reads, writes = [0] * len(AGES_MS), 0, 0
    at_s = 0.0
    for at_s, (kind, key, _, _) in operations:
        if kind in READING or kind == "modify":
            reads += 1
            if hash(key) in written_s:
                reads_by_age[bisect(AGES_MS, (at_s - written_s[hash(key)]) * 1000) - 1] += 1
        if kind in WRITING:
            writes += 1
            written_s[hash(key)] = at_s
            written_s.move_to_end(hash(key))
            if len(written_s) > WRITES_MAX:
                written_s.popitem(last=False)
    ages = [
        (age_ms, count / reads)
        for age_ms, count in zip(AGES_MS, reads_by_age, strict=True)
        if count
    ]
    return TrafficSummary(
        reads / (reads + writes or 1), tuple(ages), (reads + writes) / at_s if at_s else None
    )
