"""The settings that `tune` recommends meet its requirements in the simulator, under each fault."""

from dataclasses import replace

import pytest
from simulator.simulated_advice import Measurement, Topology, ask_tune
from simulator.stale_reads import CATALOG

from dynamo.config import TableConfig
from dynamo.ring.joint import Rings
from dynamo_bench.harness.workloads.mixes import build_mix_profile
from dynamo_bench.tuning.live.demand import Demand
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.sizing import TrialPlan
from dynamo_bench.tuning.requirements import Requirements, parse_staleness, parse_tolerance
from dynamo_bench.tuning.traffic import TrafficSummary

pytestmark = pytest.mark.slow

TOPOLOGIES = {
    "rack": Topology("aaaaa", {}),
    "distant": Topology("aab", {"b": 20.0}),
    "zones": Topology("aabbcc", {"b": 2.0, "c": 5.0}),
}
WORKLOADS = {
    "catalog": (CATALOG, 0.95),
    "write-all": (replace(CATALOG, w=3), 0.95),
    "cart": (replace(CATALOG, r=2, conflict_rule="siblings"), 0.5),
    "log": (replace(CATALOG, w=1), 0.1),
}
"""The present settings, and the share of reads."""


def require(survive: str, stale: str = "", **limits_ms: float) -> Requirements:
    limit = parse_staleness(stale) if stale else None
    return Requirements(stale=limit, tolerance=parse_tolerance(survive), **limits_ms)


REQUIREMENTS = {
    "recent": require("1-node", "2%@100ms"),
    "fresh": require("1-node", "2%@0ms"),
    "fast": require("1-node", write_p99_ms=100.0, read_p99_ms=10.0),
    "zone": require("1-zone", "2%@0ms"),
    "two": require("2-nodes", "2%@100ms"),
}
TRIAL = TrialPlan(build_mix_profile("ycsb-b", 20), 500, 6)


def check_advice(topology: str, workload: str, asked: str, trial: TrialPlan | None = None) -> None:
    shape, requirements = TOPOLOGIES[topology], REQUIREMENTS[asked]
    table, read_share = WORKLOADS[workload]
    question = Question(table.name, requirements, Demand(TrafficSummary(read_share)), trial=trial)
    advice = ask_tune(shape, table, question)
    assert advice.proposed, "each of these requirements can be met"
    settings = advice.proposed.candidate.config
    proposed = Measurement(shape, requirements).run(table, settings)
    assert proposed.list_unmet() == [], advice.headline
    if settings != table:
        present = Measurement(shape, requirements).run(table)
        before_ms, after_ms = (each.weigh_latency_ms(read_share) for each in (present, proposed))
        assert present.list_unmet() or after_ms <= 1.1 * before_ms + 1, advice.headline


@pytest.mark.rotating(1)
@pytest.mark.parametrize(
    ("topology", "workload", "asked"),
    [
        ("rack", "write-all", "recent"),
        ("rack", "catalog", "recent"),
        ("rack", "cart", "fresh"),
        ("distant", "catalog", "fresh"),
        ("distant", "write-all", "fast"),
    ],
)
def test_the_advice_meets_the_requirements(topology: str, workload: str, asked: str) -> None:
    check_advice(topology, workload, asked)


@pytest.mark.long
@pytest.mark.parametrize(
    ("topology", "workload", "asked", "has_trial"),
    [
        ("rack", "log", "fresh", False),
        ("rack", "cart", "two", False),
        ("rack", "write-all", "two", False),
        ("zones", "cart", "zone", False),
        ("zones", "catalog", "zone", False),
        ("zones", "log", "zone", False),
        ("distant", "catalog", "fresh", True),
    ],
)
def test_the_advice_meets_harder_requirements(
    topology: str, workload: str, asked: str, has_trial: bool
) -> None:
    check_advice(topology, workload, asked, TRIAL if has_trial else None)


@pytest.mark.long
def test_gets_are_fresh_while_every_owner_is_catching_up() -> None:
    """A coordinator that has just restarted may lack a link to the one owner that has a write.

    R=1 promises no fresh read, and about one schedule in five has a single stale one.
    """
    table, _ = WORKLOADS["cart"]
    found = Measurement(TOPOLOGIES["rack"], REQUIREMENTS["two"])
    found.run(table, replace(table, r=1, w=3), seed=0)
    assert (found.stale.total(), found.list_unmet()) == (0, [])


@pytest.mark.long
@pytest.mark.parametrize(
    ("topology", "table", "asked", "problem"),
    [
        ("rack", replace(CATALOG, w=3), "recent", "stale"),
        ("rack", replace(CATALOG, w=3, sloppy=False), "recent", "failed"),
        ("zones", replace(CATALOG, w=1), "zone", "lost"),
        ("distant", replace(CATALOG, r=3), "fast", "slow"),
    ],
)
def test_the_measurement_finds_wrong_advice(
    topology: str, table: TableConfig, asked: str, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first is right unless reads ignore fallback nodes, as they do here."""
    monkeypatch.setattr(Rings, "has_fallbacks", lambda *_: False)
    unmet = Measurement(TOPOLOGIES[topology], REQUIREMENTS[asked]).run(table).list_unmet()
    assert any(problem in each for each in unmet), unmet
