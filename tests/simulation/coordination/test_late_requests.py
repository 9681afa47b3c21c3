"""A paused coordinator resumes with stale requests in its queue.

See design/retries.md#late-requests.
"""

import math

import pytest
from mutations.catalog import MUTATIONS, apply_mutation

from dynamo.config import Limits
from dynamo.kernel import node_core
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig

SEEDS = (45, *range(21, 80))
"""Searched in order, because any change to the protocol changes what a seed does."""
CONFIG = ScenarioConfig(
    nodes=3,
    keys=4,
    tracks=6,
    kinds=("pause", "pause", "delay", "loss"),
    limits=Limits(operations_max=8),
    spares=0,
)
"""Keys that are written often, few remembered operations, and pauses longer than an attempt."""


def resurrects(seed: int, *, ages_are_used: bool, retries_are_marked: bool) -> bool:
    unmarked = MUTATIONS["retry taken for a first attempt"]
    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        apply_mutation(unmarked if not retries_are_marked else unmarked._replace(patches=())),
    ):
        monkeypatch.setattr("dynamo.records.record.CONTENDED_FACTOR", 1)
        if not ages_are_used:
            monkeypatch.setattr(node_core, "AGE_CHECK_MIN_MS", math.inf)
        return "is back" in Scenario(seed, CONFIG).run().violation


@pytest.mark.slow
def test_deadline_check_or_retry_mark_prevents_resurrection() -> None:
    unprotected = (s for s in SEEDS if resurrects(s, ages_are_used=False, retries_are_marked=False))
    seed = next(unprotected, None)
    assert seed is not None, "without either protection, a replaced value comes back"
    assert not resurrects(seed, ages_are_used=True, retries_are_marked=False)
    assert not resurrects(seed, ages_are_used=False, retries_are_marked=True)
