"""A paused coordinator resumes with stale requests in its queue (decision 017)."""

import math

import pytest
from mutations.catalog import MUTATIONS, apply_mutation

from dynamo.config import Limits
from dynamo.kernel import node_core
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig

SEED = 19
CONFIG = ScenarioConfig(
    nodes=3,
    keys=4,
    tracks=6,
    kinds=("pause", "pause", "delay", "loss"),
    limits=Limits(operations_max=8),
    spares=0,
)
"""Keys that are written often, few remembered operations, and pauses longer than an attempt."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ages_are_used", "retries_are_marked", "comes_back"),
    [(True, False, False), (False, True, False), (False, False, True)],
)
def test_deadline_check_or_retry_mark_prevents_resurrection(
    ages_are_used: bool,
    retries_are_marked: bool,
    comes_back: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    if not ages_are_used:
        monkeypatch.setattr(node_core, "AGE_CHECK_MIN_MS", math.inf)
    unmarked = MUTATIONS["retry taken for a first attempt"]
    with apply_mutation(unmarked if not retries_are_marked else unmarked._replace(patches=())):
        violation = Scenario(SEED, CONFIG).run().violation
    assert ("is back" in violation) is comes_back
