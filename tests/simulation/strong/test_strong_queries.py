"""Items read through strong queries are linearizable under the simulator's faults."""

import pytest

from dynamo.coordination.reads import empty_partitions, query
from dynamo.coordination.reads.pages import tally_votes
from dynamo.ring.quorums import OwnerQuorum
from dynamo.testing.runner.strong_scenario import draw_collection_config
from dynamo.testing.workloads.strong.queries import StrongQueryScenario


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 40))]
)
def test_queried_items_are_linearizable(first: int) -> None:
    unseen = {"query resolved", "query omitted", "query unresolved"}
    for seed in range(first, first + 10):
        result = StrongQueryScenario(seed).run()
        assert not result.violation, f"seed {seed}: {result.violation}"
        if not (unseen := {outcome for outcome in unseen if not result.outcomes[outcome]}):
            break
    assert not unseen


@pytest.mark.slow
def test_the_checker_finds_a_page_that_trusts_one_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        query,
        "tally_votes",
        lambda answers, _, **order: tally_votes(answers[:1], OwnerQuorum(1), **order),
    )
    violations = (StrongQueryScenario(seed).run().violation for seed in range(20))
    assert any("not linearizable" in violation for violation in violations)


@pytest.mark.slow
@pytest.mark.long
def test_skipped_partitions_are_linearizable_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(seed: int):
        return StrongQueryScenario(seed, draw_collection_config(seed)).run()

    results = [run(seed) for seed in range(6)]
    assert not [result.violation for result in results if result.violation]
    assert sum(result.outcomes["query skipped"] for result in results)
    monkeypatch.setattr(empty_partitions, "_count_empty", lambda _: 1000)
    assert any("not linearizable" in run(seed).violation for seed in range(20))
