"""The cells of a sweep, and how long they take.

    minutes = cells x (START_S + WARM_UP_S + seconds + CAPACITY_S) / 60

The default, nine (R, W) of N = 3, five faults and two matrices of delays, is 90 cells of 16 s: 24
minutes. `quick`, the nine alone with 3 s each, is 2.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from dynamo_bench.harness.result import Fault
from dynamo_bench.workloads import Workload

START_S = 4.0
"""To start nodes and clients, write what they want to find, and stop them: on two idle cores."""
RUNG_WARM_UP_S, RUNG_S = 0.3, 1.0
"""Of each closed loop at the end."""
CAPACITY_S = 5.0
"""Of all these in the mean: two where nodes are side by side, three where they are apart."""
WARM_UP_S = 1.0
VERSIONS = 3
"""Of each item that is watched for stale reads: by so many a read can be seen to be behind."""


class Point(NamedTuple):
    """One cell."""

    workload: Workload
    n: int
    r: int
    w: int
    fault: Fault
    delays: str
    """A name, or a file's."""

    @property
    def name(self) -> str:
        """For people, and for its file."""
        weather = f"{self.fault}-{Path(self.delays).stem}"
        return f"{self.workload}-n{self.n}r{self.r}w{self.w}-{weather}"


def grid(
    workloads: Sequence[Workload], ns: Sequence[int], faults: Sequence[Fault], delays: Sequence[str]
) -> list[Point]:
    """Every R and W of every N in each weather; one weather after the other, so that a sweep that
    is cut short has all of them in the first."""
    return [
        Point(workload, n, r, w, fault, matrix)
        for matrix in delays
        for fault in faults
        for workload in workloads
        for n in ns
        for r in range(1, n + 1)
        for w in range(1, n + 1)
    ]


def cell_s(seconds: float) -> float:
    """What a cell takes that is measured for so long."""
    return START_S + WARM_UP_S + seconds + CAPACITY_S
