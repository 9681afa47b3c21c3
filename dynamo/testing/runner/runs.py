"""Run the plain scenario for one seed after another in the same process."""

import gc
from collections.abc import Callable
from itertools import count

from dynamo.testing.runner.scenario import RunResult, Scenario, ScenarioConfig
from dynamo.testing.runner.swarm import draw_config

RUNS_PER_GC = 8
"""Each finished run leaves about 20 MB of cyclic garbage."""
_runs = count(1)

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
