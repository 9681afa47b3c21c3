"""What each N, R and W does: as a sweep has measured it, or as the model expects."""

from bisect import bisect
from collections.abc import Iterable, Mapping, Sequence
from itertools import product
from typing import NamedTuple

import numpy as np

from dynamo_bench.harness.result import Cell
from dynamo_bench.tuning.pbs.wars import Trials

AGES_MS = (0.0, *np.geomspace(0.1, 100_000, 121).tolist())
"""At which the model is asked; between them shares change evenly."""


class Choice(NamedTuple):
    """One of them."""

    n: int
    r: int
    w: int
    read_p99_ms: float
    write_p99_ms: float
    stale: Sequence[tuple[float, float]]
    """So many ms after a write was acknowledged that share of reads misses it; by age."""
    failed: Mapping[str, float]
    """The share of operations that failed under each fault; empty: not measured."""
    measured_strict: bool = False
    """Whether that was with no node to stand in for an owner."""

    @property
    def is_strict(self) -> bool:
        """Whether its table must be. R + W > N shows every write only if all who answer are owners:
        a write that fallbacks have acknowledged may be at none of those that a read asks."""
        return self.measured_strict or self.r + self.w > self.n

    def stale_after(self, age_ms: float) -> float:
        """The share of reads that begin so long after a write and miss it."""
        at = bisect(self.stale, (age_ms, 2.0))
        if at in (0, len(self.stale)):
            return self.stale[min(at, len(self.stale) - 1)][1] if self.stale else 0.0
        (left, before), (right, after) = self.stale[at - 1 : at + 1]
        return before + (after - before) * (age_ms - left) / (right - left)


def measured(cells: Iterable[Cell]) -> list[Choice]:
    """From cells of one load with one matrix of delays; those without faults say how it goes."""
    cells = list(cells)
    failed: dict[tuple[int, int, int], dict[str, float]] = {}
    for cell in cells:
        failed.setdefault(cell.setup[1:4], {})[cell.setup.fault] = cell.failed_share
    return [
        Choice(
            *cell.setup[1:4],
            cell.reading.p99_ms,
            cell.writing.p99_ms,
            _worse(cell),
            failed[cell.setup[1:4]],
            not cell.setup.sloppy,
        )
        for cell in cells
        if cell.setup.fault == "none"
    ]


def expected(trials: Trials) -> list[Choice]:
    """From the model, for one N."""
    n = len(trials.committed)
    reads, writes = (np.quantile(of, 0.99, axis=1) for of in (trials.answered, trials.committed))
    found = []
    for r, w in product(range(1, n + 1), repeat=2):
        shares = trials.stale_shares(r, w, np.array(AGES_MS)).tolist()
        stale = list(zip(AGES_MS, shares, strict=True))
        found.append(Choice(n, r, w, float(reads[r - 1]), float(writes[w - 1]), stale, {}))
    return found


def _worse(cell: Cell) -> list[tuple[float, float]]:
    """Of a few hundred reads none may be stale by chance, and the model knows no busy machine: what
    holds is the worse of both."""
    steps = cell.curve.steps if cell.curve else ()
    return [(step.t_ms, max(step.observed, step.model or 0.0)) for step in steps]
