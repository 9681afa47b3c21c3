"""The same seed gives the same run, event by event, in this process and in any other."""

import os
import subprocess
import sys
from hashlib import blake2b
from pathlib import Path

import pytest

from dynamo.testing.runner.scenario import Scenario, ScenarioConfig

CONFIG = ScenarioConfig(operations=500)
ROOT = Path(__file__).parents[3]

TRACE = """
from hashlib import blake2b
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
digest = blake2b()
Scenario({seed}, ScenarioConfig({options}), lambda line: digest.update(line.encode())).run()
print(digest.hexdigest())
"""


def hash_trace(seed: int) -> str:
    digest = blake2b()
    result = Scenario(seed, CONFIG, lambda line: digest.update(line.encode())).run()
    assert not result.violation
    return digest.hexdigest()


def hash_trace_in_subprocess(seed: int, hash_seed: str, options: str = "operations=500") -> str:
    run = subprocess.run(
        [sys.executable, "-c", TRACE.format(seed=seed, options=options)],
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=True,
    )
    return run.stdout.strip()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [2])
def test_a_seed_repeats_its_run_exactly(seed: int) -> None:
    once = hash_trace(seed)
    assert hash_trace(seed) == once
    assert hash_trace_in_subprocess(seed, "1") == once
    assert hash_trace_in_subprocess(seed, "4242") == once


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("seed", range(3, 6))
def test_a_whole_run_does_not_depend_on_the_order_of_sets(seed: int) -> None:
    assert hash_trace_in_subprocess(seed, "0", "") == hash_trace_in_subprocess(seed, "2", "")


@pytest.mark.slow
def test_different_seeds_give_different_runs() -> None:
    assert hash_trace(1) != hash_trace(2)
