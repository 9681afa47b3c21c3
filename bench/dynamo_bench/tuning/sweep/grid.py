"""The points of a sweep and their estimated duration.

The default grid (nine quorums, five faults, two delay matrices) has 90 points of 16 s each. That
includes 1 s of warm-up and 6 s of load at a fixed rate.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from dynamo_bench.harness.result import Fault
from dynamo_bench.harness.workloads import Workload

START_S = 4.0
"""Time to start, fill and stop a cluster on two idle cores."""
RUNG_WARM_UP_S, RUNG_S = 0.3, 1.0
"""Per closed loop of the capacity search."""
CAPACITY_S = 5.0
"""Mean duration of the capacity search."""
WARM_UP_S = 1.0
VERSIONS = 3
"""Writes per probed item: the most versions that a read can be seen to lag."""


class SweepPoint(NamedTuple):
    workload: Workload
    n: int
    r: int
    w: int
    fault: Fault
    delays: str
    """A built-in name or a file path."""

    @property
    def name(self) -> str:
        conditions = f"{self.fault}-{Path(self.delays).stem}"
        return f"{self.workload}-n{self.n}r{self.r}w{self.w}-{conditions}"


def build_grid(
    workloads: Sequence[Workload], ns: Sequence[int], faults: Sequence[Fault], delays: Sequence[str]
) -> list[SweepPoint]:
    """Vary R and W fastest, so that an interrupted sweep has complete conditions."""
    return [
        SweepPoint(workload, n, r, w, fault, matrix)
        for matrix in delays
        for fault in faults
        for workload in workloads
        for n in ns
        for r in range(1, n + 1)
        for w in range(1, n + 1)
    ]


def estimate_point_s(seconds: float) -> float:
    return START_S + WARM_UP_S + seconds + CAPACITY_S
