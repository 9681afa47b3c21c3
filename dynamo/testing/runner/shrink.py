"""Minimize a failing run by removing clients, operations and faults.

This is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input",
2002). Remaining events keep their times, and a shorter run counts only if the same check fails.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from dynamo.testing.cluster.world import Trace
from dynamo.testing.runner.scenario import DEFAULT, RunResult, Scenario, ScenarioConfig
from dynamo.testing.runner.script import PlannedFault, PlannedOperation, Script

RUNS_MAX = 400

HIDDEN_EVENTS = ("Tick()", "Persisted(tokens=[])")
"""Events that a transcript leaves out."""


class ShrinkResult(NamedTuple):
    """The shortest run found that still fails."""

    config: ScenarioConfig
    script: Script
    result: RunResult
    runs: int


class Shrinker:
    """Tracks the shortest script known to fail for one seed."""

    def __init__(self, seed: int, config: ScenarioConfig, runs_max: int) -> None:
        self._seed, self._config, self._runs_left = seed, config, runs_max
        self.runs = 0
        self.result, self.script = self._run(config)

    def shrink(self) -> None:
        """Shrink until nothing can be removed or the run budget is spent."""
        before = None
        while before != self.script and self._runs_left > 0:
            before = self.script
            self._drop_clients()
            self._drop(self.script.faults, self._with_faults)
            self._drop(self.script.operations, self._with_operations)

    def _run(self, config: ScenarioConfig) -> tuple[RunResult, Script]:
        self.runs += 1
        scenario = Scenario(self._seed, config)
        result = scenario.run()
        return result, scenario.script()

    def _still_fails(self, script: Script) -> bool:
        """Try a shorter script, and keep it if the same check fails."""
        if self._runs_left <= 0:
            return False
        self._runs_left -= 1
        result, begun = self._run(self._config._replace(script=script))
        if result.check != self.result.check:
            return False
        self.result, self.script = result, begun
        return True

    def _drop_clients(self) -> None:
        clients = sorted({operation.client for operation in self.script.operations})

        def with_clients(kept: Sequence[int]) -> Script:
            operations = self.script.operations
            return self.script._replace(
                operations=tuple(planned for planned in operations if planned.client in kept)
            )

        self._drop(clients, with_clients)

    def _with_faults(self, kept: Sequence[PlannedFault]) -> Script:
        return self.script._replace(faults=tuple(kept))

    def _with_operations(self, kept: Sequence[PlannedOperation]) -> Script:
        return self.script._replace(operations=tuple(kept))

    def _drop[Item](
        self, items: Sequence[Item], script_of: Callable[[Sequence[Item]], Script]
    ) -> None:
        """Try removing chunks of `items`, halving the chunk size after each pass."""
        kept = list(items)
        size = max(1, len(kept) // 2)
        while kept:
            for part in _split_from_end(kept, size):
                fewer = [item for item in kept if item not in part]
                if self._still_fails(script_of(fewer)):
                    kept = fewer
            if size == 1:
                return
            size = max(1, size // 2)


def shrink(
    seed: int, config: ScenarioConfig = DEFAULT, runs_max: int = RUNS_MAX
) -> ShrinkResult | None:
    """Return the shortest failing run found, or None if the seed passes."""
    shrinker = Shrinker(seed, config, runs_max)
    if not shrinker.result.violation:
        return None
    shrinker.shrink()
    script = shrinker.script
    return ShrinkResult(config._replace(script=script), script, shrinker.result, shrinker.runs)


def format_transcript(seed: int, shrunk: ShrinkResult) -> Iterator[str]:
    """Replay a shrunk run and yield its trace, ending with the violation."""
    lines: list[str] = []
    trace: Trace = lines.append
    scenario = Scenario(seed, shrunk.config, trace)
    result = scenario.run()
    assert result.check == shrunk.result.check, "the script did not reproduce the failure"
    yield from (line for line in lines if not line.endswith(HIDDEN_EVENTS))
    faults, operations = len(shrunk.script.faults), len(shrunk.script.operations)
    yield f"seed {seed}: {faults} faults and {operations} operations are left ({shrunk.runs} runs)"
    yield result.violation


def _split_from_end[Item](items: Sequence[Item], size: int) -> Iterator[list[Item]]:
    """Yield the last chunk first: late events are least likely to cause the failure."""
    for end in range(len(items), 0, -size):
        yield list(items[max(0, end - size) : end])
