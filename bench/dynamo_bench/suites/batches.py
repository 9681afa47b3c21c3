"""Batches beside single operations: items a second, in turn, each on a cluster of its own.

    round 1:  puts, 64 in flight · batches of 100 puts, 8 in flight · gets · batches of gets
    round 2:  the same again

The ratio of a row is the median of the rounds' ratios: what else the machine does, it does to both.
In one cluster a checkpoint would write the items of both, in the time of the quicker one.
"""

import asyncio
import itertools
import os
from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import Any, NamedTuple

from dynamo_bench.baseline.load import Load
from dynamo_bench.baseline.targets import WORKLOADS, CellWorkload
from dynamo_bench.harness.measure import Figures, Operate, closed_loop
from dynamo_bench.harness.ports import BatchTable
from dynamo_bench.suites.scale import Check

SINGLES_IN_FLIGHT = 64
BATCHES_IN_FLIGHT = 8
BATCH_ITEMS = 100
RATIO_MIN = 3.0


class Plan(NamedTuple):
    """How long a comparison takes."""

    rounds: int = 3
    seconds: float = 5.0
    settle_s: float = 1.0
    """Rest before each measurement, so that one side's checkpoint is not charged to the other."""


class Round(NamedTuple):
    """One turn of each, of one kind of operation."""

    singles: Figures
    batches: Figures
    """One operation is a batch."""

    @property
    def ratio(self) -> float:
        """How many items batches move while single operations move one."""
        return self.batches.ops_per_s * BATCH_ITEMS / (self.singles.ops_per_s or 1.0)


Rounds = Mapping[CellWorkload, Sequence[Round]]


class BatchLoad:
    """Keys that are only touched in batches, with the newest context of each."""

    def __init__(self, table: BatchTable, keys: int, value_bytes: int) -> None:
        self._table, self._value = table, os.urandom(value_bytes)
        self._names = [b"batched-%d" % number for number in range(keys)]
        self._contexts: dict[bytes, Any] = {}

    async def fill(self) -> None:
        """Write every key once."""
        for first in range(0, len(self._names), BATCH_ITEMS):
            names = self._names[first : first + BATCH_ITEMS]
            found = good(await self._table.batch_get(names))
            self._contexts |= {k: item.context for k, item in zip(names, found, strict=True)}
            await self._put(names)

    async def measure(self, workload: CellWorkload, seconds: float) -> Figures:
        """Run one cell; each worker has keys of its own."""
        workers = [self._worker(workload, first) for first in range(BATCHES_IN_FLIGHT)]
        return await closed_loop(workers, seconds)

    def _worker(self, workload: CellWorkload, first: int) -> Operate:
        turns = itertools.cycle(self._names[first::BATCHES_IN_FLIGHT])

        async def operate() -> None:
            names = list(itertools.islice(turns, BATCH_ITEMS))
            if workload == "put":
                await self._put(names)
            else:
                good(await self._table.batch_get(names))

        return operate

    async def _put(self, names: list[bytes]) -> None:
        writes = [(name, self._value, self._contexts[name]) for name in names]
        after = good(await self._table.batch_put(writes))
        self._contexts.update(zip(names, after, strict=True))


def good(answers: list[Any]) -> list[Any]:
    """The same if no item failed. Raises the first error."""
    for answer in answers:
        if isinstance(answer, Exception):
            raise answer
    return answers


async def measure_rounds(
    singles: Load, batches: BatchLoad, plan: Plan, started: Callable[[str], None]
) -> Rounds:
    """Measure both in turn; both are filled."""
    rounds: dict[CellWorkload, list[Round]] = {workload: [] for workload in WORKLOADS}
    for number in range(1, plan.rounds + 1):
        for workload in WORKLOADS:
            started(f"round {number}/{plan.rounds}, {workload}s")
            await asyncio.sleep(plan.settle_s)
            alone = await singles.measure(
                workload, concurrency=SINGLES_IN_FLIGHT, seconds=plan.seconds
            )
            await asyncio.sleep(plan.settle_s)
            together = await batches.measure(workload, plan.seconds)
            rounds[workload].append(Round(alone, together))
    return rounds


def checks(rounds: Rounds) -> list[Check]:
    """The ratios against the number to hold."""
    ratios = {workload: median(each.ratio for each in of) for workload, of in rounds.items()}
    return [
        Check(f"items in batches, {what}s", ratio, "×", f"≥ {RATIO_MIN:.0f}", ratio >= RATIO_MIN)
        for what, ratio in ratios.items()
    ]


def as_json(rounds: Rounds) -> dict[str, object]:
    """The shape that scripts rely on."""
    return {
        "checks": [check._asdict() for check in checks(rounds)],
        "rounds": {
            workload: [
                {
                    "singles": each.singles.as_json(),
                    "batches": each.batches.as_json(),
                    "ratio": round(each.ratio, 2),
                }
                for each in of
            ]
            for workload, of in rounds.items()
        },
    }
