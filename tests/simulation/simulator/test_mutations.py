"""A checker detects each mutation at some seed, and that seed passes without the mutation."""

import pytest
from mutations import attempts, catalog, collection, strong, targets
from mutations.mutation import Mutation, apply_mutation

from dynamo.testing.cluster.store import Store
from dynamo.testing.runner.scenario import DEFAULT, RunResult, Scenario
from dynamo.testing.runner.strong_scenario import StrongResult, StrongScenario

STRONG = strong.MUTATIONS | collection.MUTATIONS
MUTATIONS = catalog.MUTATIONS | STRONG | attempts.MUTATIONS | targets.MUTATIONS
NAMES = [
    pytest.param(name, marks=pytest.mark.long) if at % 8 else name
    for at, name in enumerate(MUTATIONS)
]
SEARCH_SEEDS = 200
LIMIT_MS = 40_000.0
"""Twice the virtual time of a healthy run."""


def run_scenario(name: str, seed: int) -> RunResult | StrongResult:
    config = MUTATIONS[name].config
    if name in STRONG:
        return StrongScenario(seed, None if config == DEFAULT else config).run()
    return Scenario(seed, config._replace(limit_ms=LIMIT_MS)).run()


@pytest.mark.slow
@pytest.mark.rotating(3)
@pytest.mark.parametrize("name", NAMES)
def test_mutation_is_detected(name: str, record_property) -> None:
    mutation = MUTATIONS[name]
    with apply_mutation(mutation):
        for seed in (mutation.seed, *range(SEARCH_SEEDS)):
            result = run_scenario(name, seed)
            if result.violation:
                break
        else:
            pytest.fail(f"{SEARCH_SEEDS} seeds did not detect: {mutation.effect}")
    assert not result.crashed, f"the patch no longer fits the code: {result.violation}"
    assert "the cluster never" not in result.violation, "the patch only stalls the cluster"
    assert not run_scenario(name, seed).violation, f"seed {seed} fails without the mutation too"
    if seed != mutation.seed:
        record_property("advice", f"to skip the search, set seed={seed} for {name!r}")


def test_stale_patch_is_reported_as_a_crash() -> None:
    stale = Mutation("Uses a missing attribute.", ((Store, "kick", lambda self: self.missing),))
    with apply_mutation(stale):
        assert Scenario(0).run().crashed
        assert StrongScenario(0).run().crashed


def test_patch_targets_exist_and_are_restored() -> None:
    for mutation in (MUTATIONS | catalog.RARE | collection.RARE).values():
        before = [getattr(target, name) for target, name, _ in mutation.patches]
        with apply_mutation(mutation):
            pass
        assert [getattr(target, name) for target, name, _ in mutation.patches] == before
