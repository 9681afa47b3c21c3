"""What a table's traffic is like, as far as it matters for R and W.

write k ────── 40 ms ────── read k      a read is stale only if it follows a write so soon
"""

from bisect import bisect
from collections.abc import Iterable
from typing import NamedTuple

from dynamo_bench.harness.result import READING, WRITING
from dynamo_bench.tuning.choices import AGES_MS, Choice
from dynamo_bench.workloads.shopping import Timed


class Traffic(NamedTuple):
    """Shares of all operations or reads."""

    read_share: float = 0.5
    ages: tuple[tuple[float, float], ...] = ()
    """How long after the last write of their item reads come: about so many ms, of this share of
    all reads. The others read what was written long before, or never."""

    def stale(self, choice: Choice) -> float:
        """The share of all reads that miss the last write."""
        return sum(share * choice.stale_after(age_ms) for age_ms, share in self.ages)


def traffic_of(operations: Iterable[Timed]) -> Traffic:
    """That of a trace; a modification reads and writes."""
    written_s: dict[bytes, float] = {}
    younger, reads, writes = [0] * len(AGES_MS), 0, 0
    for at_s, (kind, key, _, _) in operations:
        if kind in READING or kind == "modify":
            reads += 1
            if key in written_s:
                younger[bisect(AGES_MS, (at_s - written_s[key]) * 1000) - 1] += 1
        if kind in WRITING:
            writes += 1
            written_s[key] = at_s
    ages = [
        (age_ms, count / reads) for age_ms, count in zip(AGES_MS, younger, strict=True) if count
    ]
    return Traffic(reads / (reads + writes or 1), tuple(ages))
