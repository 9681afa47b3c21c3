"""The options, the summary and the exit status of `make sim`."""

import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from scenarios.cluster_simulation import __main__ as command
from scenarios.cluster_simulation.exercised import COLD_READS, REQUIRED
from scenarios.cluster_simulation.seeds import Result
from scenarios.cluster_simulation.summary import FULL_RUN_SEEDS
from typer.testing import CliRunner

FAILING_SEED = 9002


@pytest.fixture
def counts(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Replace the runs with ones that report these counts."""
    counts = Counter(REQUIRED)

    def run(seed: int) -> Result:
        return Result(seed, "a stale read" if seed == FAILING_SEED else "", counts)

    monkeypatch.setattr(command, "run_seeds", lambda _, seeds, jobs: map(run, seeds))
    return counts


def simulate(arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(command.app, arguments, catch_exceptions=False)
    return result.exit_code, result.output


def test_only_a_full_run_fails_for_what_it_never_exercised(counts: Counter[str]) -> None:
    assert simulate(f"--seeds {FULL_RUN_SEEDS}")[0] == 0
    del counts[COLD_READS]
    assert simulate("--seeds 10")[0] == 0
    status, output = simulate(f"--seeds {FULL_RUN_SEEDS}")
    assert status == 1
    assert f"never exercised: {COLD_READS}" in output


def test_a_failure_names_the_command_that_repeats_it(counts: Counter[str]) -> None:
    status, output = simulate("--first 9000 --seeds 5")
    assert status == 1
    assert f"make sim SEED={FAILING_SEED}\n" in output
    assert simulate(f"--seed {FAILING_SEED}")[0] == 1
    assert simulate("--first 9000 --seeds 5 --only requests")[0] == 0


def test_no_further_seed_starts_after_the_time_limit(counts: Counter[str]) -> None:
    assert simulate("--minutes 1e-12")[1].endswith("\n1 seeds, 0 failed.\n")


@pytest.mark.parametrize(
    "arguments",
    [
        "--trace",
        "--seed 1 --first 2",
        "--seed 1 --shrink",
        "--regions --only requests",
        "--minutes 0",
    ],
)
def test_an_option_that_cannot_apply_is_refused(arguments: str, counts: Counter[str]) -> None:
    assert simulate(arguments)[0] == 2


@pytest.mark.long
@pytest.mark.integration
def test_a_seed_repeats_in_another_process() -> None:
    def run(hash_seed: str) -> list[str]:
        env = {"PYTHONPATH": str(Path(command.__file__).parents[2]), "PYTHONHASHSEED": hash_seed}
        arguments = [sys.executable, "-m", "scenarios.cluster_simulation", "--seed", "3"]
        lines = subprocess.check_output(arguments, env=env, text=True).splitlines()
        return [line for line in lines if " min, " not in line]

    assert run("1") == run("2")
