"""Compares the item throughput of batches and single operations in alternating rounds.

Each side has its own cluster; on a shared one, checkpoints would charge one side for the other's
writes. The result is the median of the per-round ratios.
"""

import itertools
import os
from collections.abc import Callable, Mapping, Sequence
from itertools import batched, product
from statistics import median
from typing import Any, NamedTuple

from dynamo_bench.harness.concurrency import raise_first_error
from dynamo_bench.harness.load import Load
from dynamo_bench.harness.measure import LatencyStats, Operate, closed_loop
from dynamo_bench.harness.output import Check
from dynamo_bench.harness.ports import BatchTable
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.baseline.targets import WORKLOADS, CaseWorkload

SINGLES_IN_FLIGHT = 64
BATCHES_IN_FLIGHT = 8
BATCH_ITEMS = 100
RATIO_MIN = 3.0


class BatchPlan(NamedTuple):
    rounds: int = 3
    seconds: float = 5.0
    settle_s: float = 1.0
    """Pause before each measurement, so that the other side's checkpoint can finish."""


class Round(NamedTuple):
    singles: LatencyStats
    batches: LatencyStats
    """One operation is a batch."""

    @property
    def ratio(self) -> float:
        return self.batches.ops_per_s * BATCH_ITEMS / (self.singles.ops_per_s or 1.0)


Rounds = Mapping[CaseWorkload, Sequence[Round]]


class BatchLoad:
    def __init__(self, table: BatchTable, keys: int, value_bytes: int) -> None:
        self._table, self._value = table, os.urandom(value_bytes)
        self._names = [b"batched-%d" % number for number in range(keys)]
        self._contexts: dict[bytes, Any] = {}

    async def fill(self) -> None:
        """Write every key once."""
        for names in batched(self._names, BATCH_ITEMS, strict=False):
            items: list[Any] = await self._table.batch_get(names)
            raise_first_error(items)
            self._contexts |= {k: item.context for k, item in zip(names, items, strict=True)}
            await self._put(names)

    async def measure(self, workload: CaseWorkload, seconds: float) -> LatencyStats:
        """Run a closed loop in which workers own disjoint keys."""
        workers = [self._worker(workload, first) for first in range(BATCHES_IN_FLIGHT)]
        return await closed_loop(workers, seconds)

    def _worker(self, workload: CaseWorkload, first: int) -> Operate:
        keys = itertools.cycle(self._names[first::BATCHES_IN_FLIGHT])

        async def operate() -> None:
            names = list(itertools.islice(keys, BATCH_ITEMS))
            if workload == "put":
                await self._put(names)
            else:
                raise_first_error(await self._table.batch_get(names))

        return operate

    async def _put(self, names: Sequence[bytes]) -> None:
        writes = [(name, self._value, self._contexts[name]) for name in names]
        after = await self._table.batch_put(writes)
        raise_first_error(after)
        self._contexts.update(zip(names, after, strict=True))


async def measure_rounds(
    singles: Load, batches: BatchLoad, plan: BatchPlan, log: Callable[[str], None]
) -> Rounds:
    """Both loads must be filled first."""

    async def measure(step: tuple[CaseWorkload, str]) -> LatencyStats:
        workload, side = step
        if side == "batches":
            return await batches.measure(workload, plan.seconds)
        return await singles.measure(workload, concurrency=SINGLES_IN_FLIGHT, seconds=plan.seconds)

    steps = product(WORKLOADS, Round._fields)
    stats = await run_rounds(
        plan.rounds, steps, measure, log=log, describe=", ".join, settle_s=plan.settle_s
    )
    return {
        workload: list(
            map(Round, stats[workload, "singles"], stats[workload, "batches"], strict=False)
        )
        for workload in WORKLOADS
    }


def build_checks(rounds: Rounds) -> list[Check]:
    ratios = {
        workload: median(each.ratio for each in samples) for workload, samples in rounds.items()
    }
    return [
        Check(
            f"items in batches, {workload}s", ratio, "×", f"≥ {RATIO_MIN:.0f}", ratio >= RATIO_MIN
        )
        for workload, ratio in ratios.items()
    ]


def as_json(rounds: Rounds) -> dict[str, object]:
    return {
        "checks": [check._asdict() for check in build_checks(rounds)],
        "rounds": {
            workload: [
                {
                    "singles": each.singles.as_json(),
                    "batches": each.batches.as_json(),
                    "ratio": round(each.ratio, 2),
                }
                for each in samples
            ]
            for workload, samples in rounds.items()
        },
    }
