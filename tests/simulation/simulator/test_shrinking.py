"""Script replay and the minimization of failing runs."""

from itertools import combinations

import pytest
from mutations.catalog import MUTATIONS, apply_mutation

from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.runner.shrink import format_transcript, shrink
from dynamo.testing.runner.swarm import draw_config

OPERATIONS_MAX = 30


def run_traced(seed: int, config: ScenarioConfig) -> tuple[list[str], Scenario]:
    lines: list[str] = []
    scenario = Scenario(seed, config, lines.append)
    assert not scenario.run().violation
    return lines, scenario


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3])
def test_script_reproduces_its_run(seed: int) -> None:
    config = draw_config(seed, ScenarioConfig(operations=400))
    lines, scenario = run_traced(seed, config)
    again, repeated = run_traced(seed, config._replace(script=scenario.script()))
    assert repeated.script() == scenario.script()
    assert again == lines


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["bare dot shipped", pytest.param("no gap after an unclean start", marks=pytest.mark.long)],
)
def test_failing_run_is_minimized(name: str) -> None:
    mutation = MUTATIONS[name]
    with apply_mutation(mutation):
        seed = next(seed for seed in range(200) if Scenario(seed, mutation.config).run().violation)
        found = Scenario(seed, mutation.config).run()
        shrunk = shrink(seed, mutation.config)
        assert shrunk is not None
        lines = list(format_transcript(seed, shrunk))
        faults = shrunk.script.faults
        for fewer in (each for size in range(len(faults)) for each in combinations(faults, size)):
            config = shrunk.config._replace(script=shrunk.script._replace(faults=fewer))
            assert Scenario(seed, config).run().check != found.check, f"{fewer} would suffice"
    assert shrunk.result.check == found.check
    assert lines[-1] == shrunk.result.violation
    assert len(shrunk.script.operations) <= OPERATIONS_MAX < found.operations
    assert not Scenario(seed, shrunk.config).run().violation, "fails without the mutation too"


@pytest.mark.slow
def test_passing_run_is_not_shrunk() -> None:
    assert shrink(1, ScenarioConfig(operations=100)) is None
