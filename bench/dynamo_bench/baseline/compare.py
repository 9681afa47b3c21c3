"""Compares the cluster with the baseline in alternating rounds on one machine.

Absolute rates vary between machines and from minute to minute; the ratio of two adjacent
measurements varies much less. Each reported ratio is the median of the per-round ratios.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import NamedTuple, Protocol

from dynamo_bench.baseline.load import Reads
from dynamo_bench.baseline.targets import CELLS, TARGETS, Cell, CellWorkload, Target
from dynamo_bench.harness.measure import Figures


class Plan(NamedTuple):
    rounds: int = 3
    seconds: float = 10.0
    settle_s: float = 1.0
    """Pause before each measurement, so that the other side's checkpoint can finish."""


class Side(Protocol):
    """The baseline, or a load on a cluster."""

    async def measure(
        self, workload: CellWorkload, *, concurrency: int, seconds: float
    ) -> Figures: ...


class Rounds(NamedTuple):
    """One measurement per case and round."""

    baseline: Mapping[Cell, Sequence[Figures]]
    cluster: Mapping[Cell, Mapping[Reads, Sequence[Figures]]]
    """By read mode. Puts do not depend on it and are measured under the first only."""


class Row(NamedTuple):
    target: Target
    baseline: float
    cluster: float
    ratio: float
    ratios: list[float]
    """One per round."""
    reads: Reads
    """The faster read mode."""

    def as_json(self) -> dict[str, object]:
        return {
            "name": self.target.name,
            "unit": self.target.unit,
            "yardstick": round(self.baseline, 3),
            "cluster": round(self.cluster, 3),
            "ratio": round(self.ratio, 3),
            "ratios": [round(ratio, 3) for ratio in self.ratios],
            "reads": self.reads,
            "at_least": self.target.at_least,
            "aim": self.target.aim,
            "holds": self.target.holds(self.ratio, self.target.at_least),
            "reaches_aim": self.target.holds(self.ratio, self.target.aim),
        }


async def measure_rounds(
    baseline: Side,
    loads: Mapping[Reads, Side],
    plan: Plan,
    log: Callable[[str], None],
) -> Rounds:
    baseline_stats: dict[Cell, list[Figures]] = {case: [] for case in CELLS}
    cluster_stats: dict[Cell, dict[Reads, list[Figures]]] = {
        case: {reads: [] for reads in _read_modes(case, loads)} for case in CELLS
    }

    async def measure(side: Side, case: Cell, label: str) -> Figures:
        log(label)
        await asyncio.sleep(plan.settle_s)
        return await side.measure(case.workload, concurrency=case.concurrency, seconds=plan.seconds)

    for number in range(1, plan.rounds + 1):
        for case in CELLS:
            label = f"round {number}/{plan.rounds}, {case.workload} × {case.concurrency}"
            baseline_stats[case].append(await measure(baseline, case, f"{label}, baseline"))
            for reads, results in cluster_stats[case].items():
                results.append(await measure(loads[reads], case, f"{label}, cluster ({reads})"))
    return Rounds(baseline_stats, cluster_stats)


def rows(rounds: Rounds, targets: Sequence[Target] = TARGETS) -> list[Row]:
    """Return one row per target, using the faster read mode."""
    return [_row(rounds, target) for target in targets]


def errors(rounds: Rounds) -> dict[str, int]:
    """Count the cluster's failed operations by error kind."""
    total: Counter[str] = Counter()
    for by_mode in rounds.cluster.values():
        for results in by_mode.values():
            for figures in results:
                total.update(figures.errors)
    return dict(total)


def as_json(rounds: Rounds) -> dict[str, object]:
    return {
        "rows": [row.as_json() for row in rows(rounds)],
        "errors": errors(rounds),
        "cells": [
            {
                "workload": case.workload,
                "concurrency": case.concurrency,
                "yardstick": [figures.as_json() for figures in rounds.baseline[case]],
                "cluster": {
                    reads: [figures.as_json() for figures in results]
                    for reads, results in by_mode.items()
                },
            }
            for case, by_mode in rounds.cluster.items()
        ],
    }


def _read_modes(case: Cell, loads: Mapping[Reads, Side]) -> list[Reads]:
    return list(loads) if case.workload == "get" else list(loads)[:1]


def _row(rounds: Rounds, target: Target) -> Row:
    baseline_stats = [target.figure(figures) for figures in rounds.baseline[target.case]]
    candidates = []
    for reads, results in rounds.cluster[target.case].items():
        cluster_stats = [target.figure(figures) for figures in results]
        ratios = [
            _ratio(value, reference)
            for value, reference in zip(cluster_stats, baseline_stats, strict=True)
        ]
        candidates.append(
            Row(
                target, median(baseline_stats), median(cluster_stats), median(ratios), ratios, reads
            )
        )
    best = max if target.more_is_better else min
    return best(candidates, key=lambda row: row.ratio)


def _ratio(value: float, reference: float) -> float:
    return value / reference if reference else float("inf")
