"""Holds the model against a cluster in which messages take long, and each its own time.

    n1 ◀─ exponential delays ─▶ n2     readers ask for each write as it ages ─▶ share that misses it
    what the nodes noted of their journeys meanwhile ─▶ model ─▶ share expected of the same reads

Nothing else brings writes to replicas: no hedges, no repair, no comparisons. Nodes keep their data
in memory. What a busy machine adds to the delays is in what nodes note, as it is in production.
"""

import asyncio
import shutil
import tempfile
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import NamedTuple

import numpy as np

from dynamo.config import Shaping
from dynamo.model.types import TableId
from dynamo_bench.chaos.network.shaped import shaped_cluster
from dynamo_bench.chaos.schedule import named
from dynamo_bench.harness.concurrency import both
from dynamo_bench.tuning.pbs.curve import Curve, Step
from dynamo_bench.tuning.pbs.measured import store_at
from dynamo_bench.tuning.pbs.observer import Observer, Schedule, Seen
from dynamo_bench.tuning.pbs.store import Store, store_trials
from dynamo_bench.tuning.pbs.wars import Trials
from dynamo_client import connect

RMSE_MAX = 0.02
"""Beyond it the model does not hold."""
STEPS, SPAN = 10, 4
"""At so many ages each write is asked for, up to so many mean delays: then 1 read in 80 misses it
with R=1 and W=1."""
WRITES_PER_S = 240
QUORUMS_ONE_IN = 5
"""Of so many times that a write is asked for with R=1, once also with larger R. Raising the first,
lowering the second: less chance in the figures, and more load, which adds delays of its own."""
TRIALS = 500_000
NEVER_MS = 1_000_000_000
TIMING = {
    "preset": "wan",
    "ping_interval_ms": 200,
    "hedge_budget": 0,
    "repair_delay_ms": NEVER_MS,
    "exchange_interval_ms": NEVER_MS,
}


class Plan(NamedTuple):
    """What is measured."""

    n: int
    """Nodes, and replicas of each item."""
    mean_ms: float
    """Of the delay of every message between two nodes."""
    seconds: float
    trials: int
    seed: int

    @property
    def schedule(self) -> Schedule:
        """When what is written and read."""
        ages_ms = [SPAN * self.mean_ms * step / STEPS for step in range(STEPS + 1)]
        quorums = {w: range(1, self.n - w + 1) for w in range(1, self.n)}
        return Schedule(WRITES_PER_S, self.seconds, ages_ms, quorums, QUORUMS_ONE_IN)


async def verify(plan: Plan, tell: Callable[[str], None]) -> list[Curve]:
    """Start N nodes, measure, and compare. Raises CannotMeasure."""
    directory = Path(tempfile.mkdtemp(prefix="dynamo-bench-"))
    try:
        async with AsyncExitStack() as stack:
            seen, noted = await _measured(stack, directory, plan, tell)
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)
    model = store_trials(noted, plan.trials, np.random.default_rng(plan.seed))
    return curves(seen, model)


async def _measured(
    stack: AsyncExitStack, directory: Path, plan: Plan, tell: Callable[[str], None]
) -> tuple[Seen, Store]:
    """What readers saw, and what the nodes noted meanwhile."""
    tell(f"starting {plan.n} nodes")
    table = {"id": 1, "n": plan.n, "r": 1, "w": 1, "conflict_rule": "siblings", "sloppy": False}
    shapings = dict.fromkeys(named(plan.n), Shaping(scatter_ms=plan.mean_ms))
    shaped = await stack.enter_async_context(
        shaped_cluster(directory, shapings, {"probe": table}, "memory", TIMING)
    )
    async with connect(shaped.seeds) as database:
        ring = database.ring()
    tell(f"writing and reading for {plan.seconds:.0f} s")
    observer = Observer(TableId(1), plan.n, ring, plan.schedule, Random(plan.seed))
    seen, noted = await both(
        observer.observe(shaped.places), store_at(shaped.seeds, plan.n, plan.seconds)
    )
    observer.check()
    return seen, noted


def curves(seen: Seen, model: Trials | None) -> list[Curve]:
    """What was seen at each age, beside what the model expects of reads that began just then."""
    found = []
    for (r, w), reads in sorted(seen.items()):
        of_step, ages, behind = map(np.array, zip(*reads, strict=True))
        shares = [ages, behind > 0]
        if model is not None:
            shares.append(model.stale_shares(r, w, ages))
        steps = [
            Step(*[float(each[of_step == step].mean()) for each in shares])
            for step in np.unique(of_step)
        ]
        versions = np.bincount(behind) / len(reads)
        found.append(Curve(r, w, len(reads), steps, versions.tolist()))
    return found
