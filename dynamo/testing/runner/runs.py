"""Run seeds in parallel and summarize the results."""

import gc
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import count
from multiprocessing import get_context

from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.scenario import RunResult, Scenario, ScenarioConfig
from dynamo.testing.runner.swarm import draw_config

RUNS_PER_GC = 8
"""Each finished run leaves about 20 MB of cyclic garbage."""
_runs = count(1)
COMMAND = "python -m dynamo.testing --seed {seed}"

Draw = Callable[[int], ScenarioConfig]


def run_seed(seed: int, draw: Draw = draw_config) -> RunResult:
    """Run one seed with the garbage collector off, which saves a sixth of the time."""
    gc.disable()
    try:
        return Scenario(seed, draw(seed)).run()
    finally:
        gc.enable()
        if next(_runs) % RUNS_PER_GC == 0:
            gc.collect()


def run_seeds(seeds: Iterable[int], jobs: int, draw: Draw = draw_config) -> Iterator[RunResult]:
    """Yield results in completion order."""
    run = partial(run_seed, draw=draw)
    if jobs == 1:
        yield from map(run, seeds)
        return
    with get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap_unordered(run, seeds)


class RunSummary:
    """Totals over many runs."""

    def __init__(self, flags: str = "") -> None:
        """`flags` are those that repeating a run needs."""
        self._flags = flags
        self.seeds = self.operations = self.events = 0
        self.faults: Counter[str] = Counter(dict.fromkeys(KINDS, 0))
        self.outcomes: Counter[str] = Counter()
        self.overlapping_min = 0
        self.failed: list[RunResult] = []

    def add(self, result: RunResult) -> None:
        overlapping = result.overlapping_max
        self.overlapping_min = min(self.overlapping_min, overlapping) if self.seeds else overlapping
        self.seeds += 1
        self.operations += result.operations
        self.events += result.events
        self.faults.update(result.faults)
        self.outcomes.update(result.outcomes)
        if result.violation:
            self.failed.append(result)

    def lines(self) -> Iterator[str]:
        """Yield the lines of the report."""
        yield f"{self.seeds} seeds, {self.operations:,} operations, {self.events:,} events"
        yield f"at least {self.overlapping_min} overlapping faults in each"
        yield "faults      " + _format_counts(self.faults)
        yield "operations  " + _format_counts(self.outcomes)
        for result in sorted(self.failed):
            yield f"FAILED seed {result.seed}: {result.violation}"
            command = COMMAND.format(seed=result.seed) + self._flags
            yield f"  repeat with: {command} --trace"
            yield f"  shorten with: {command} --shrink"
        yield self.verdict()

    def verdict(self) -> str:
        """Return the last line of the report."""
        faults = sum(self.faults.values())
        return f"{self.seeds} simulated clusters, {faults:,} faults, {len(self.failed)} failed."


def _format_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {counts[name]:,}" for name in sorted(counts))
