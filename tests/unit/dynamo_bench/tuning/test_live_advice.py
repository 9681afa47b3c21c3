"""Advice on a running cluster: survival as `doctor` sees it, client latencies, noise, the trial."""

import asyncio
import json
import re
import time
from dataclasses import replace
from math import inf
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st
from samples.live_clusters import build_live
from typer.testing import CliRunner

from dynamo.config import TableConfig, builtin
from dynamo.model.stale_reads import StaleCounts, StaleEstimate, is_never_stale
from dynamo.model.system_tables import SHARED
from dynamo.model.types import TableId
from dynamo.operations.load.summary import summarize_staleness
from dynamo.toolkit.health.losses import predict_losses
from dynamo_bench.harness.workloads.mixes import build_mix_profile
from dynamo_bench.tuning.advice import is_too_close
from dynamo_bench.tuning.choices import QuorumChoice
from dynamo_bench.tuning.live import candidates, cluster, comparison, handout, recommendation
from dynamo_bench.tuning.live.candidates import rank_placements, rank_quorums
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.display import show
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.recommendation import Recommendation, recommend
from dynamo_bench.tuning.live.sizing import TrialPlan, size_trial
from dynamo_bench.tuning.live.staleness import simulate_client
from dynamo_bench.tuning.live.survival import SurvivalAnalysis
from dynamo_bench.tuning.live.trial import _Subject
from dynamo_bench.tuning.pbs.measured import build_model, pool_sparse
from dynamo_bench.tuning.regions import advice
from dynamo_bench.tuning.reports.drawing import LIGHT
from dynamo_bench.tuning.requirements import (
    UNBOUNDED,
    FaultTolerance,
    Requirements,
    StalenessLimit,
    parse_staleness,
)
from dynamo_bench.tuning.traffic import TrafficSummary
from dynamo_client import connect
from dynamo_client.cli import app
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow

CART = TableConfig("cart", TableId(1))
LEDGER = TableConfig("ledger", TableId(1), conflict_rule="strong")
PLAN = TrialPlan(build_mix_profile("ycsb-a", 10), 100, is_rate_fixed=False)
EVEN = TrafficSummary()
FRESH = Requirements(stale=StalenessLimit(0.001, 100), tolerance=FaultTolerance(1, "node"))


@pytest.fixture(autouse=True, scope="module")
def few_trials() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(candidates, "TRIALS", 500)
        patch.setattr(advice, "TRIALS", 200)
        patch.setattr(cluster, "PROBES", 20)
        patch.setattr("dynamo.toolkit.staleness.histograms.SAMPLES_MIN", 20)
        yield


def survive(count: int, unit: str) -> Requirements:
    return Requirements(tolerance=FaultTolerance(count, unit))


@settings(max_examples=25, deadline=None)
@given(
    st.lists(st.sampled_from(["a1", "a2", "b1", "b2", "c1"]), min_size=3, max_size=7),
    st.sampled_from([CART, replace(CART, pr=0), replace(CART, pr=1), LEDGER]),
    st.sampled_from(["node", "host", "zone"]),
    st.integers(1, 2),
    st.sampled_from(["", "", "n2"]),
)
def test_tune_accepts_exactly_what_doctor_would_call_safe(
    places: list[str], table: TableConfig, unit: str, workers: int, down: str
) -> None:
    zones, hosts = map("".join, zip(*places, strict=True))
    layout: dict[str, Any] = {"hosts": hosts, "workers": workers, "down": down}
    ranking = rank_quorums(build_live(zones, table, **layout), None, survive(1, unit), EVEN)
    for config, _, lacks, *_ in (ranking.present, *ranking.candidates):
        losses = predict_losses(build_live(zones, config, **layout).report)
        impacts = [at.impact for loss in losses if loss.domain.kind == unit for at in loss.impacts]
        harmed = any(any(each._replace(partial=0)) for each in impacts)
        assert any(unit in problem for problem in lacks) == harmed, (config, lacks)


@pytest.mark.parametrize(
    ("zones", "expected"),
    [
        ("aab", None),
        ("   ", None),
        ("abc", "n=3 r=1 w=2 sloppy=true"),
        ("aaabbb", "w=3 sloppy=true"),
    ],
)
def test_surviving_a_zone_depends_on_the_zones(zones: str, expected: str | None) -> None:
    best = rank_quorums(build_live(zones, CART), None, survive(1, "zone"), EVEN).candidates[0]
    assert bool(best.lacks) == (expected is None)
    assert expected is None or comparison.format_settings(best.config).endswith(expected)


@pytest.mark.parametrize(("pr", "expected"), [(None, 1), (2, 1), (0, 0)])
def test_pr_is_lowered_only_as_far_as_survival_needs(pr: int | None, expected: int) -> None:
    live = build_live("abcde", replace(CART, pr=pr))
    ranking = rank_quorums(live, [3], survive(2, "node"), EVEN)
    (found,) = [each for each in ranking.candidates if each.choice[:3] == (3, 2, 3)]
    assert not found.lacks
    assert comparison.format_settings(found.config) == f"n=3 r=2 w=3 sloppy=true pr={expected}"
    ranking = rank_quorums(live, [3], survive(1, "node"), EVEN)
    (found,) = [at for at in ranking.candidates if at.choice[1:3] == (2, 2) and at.config.sloppy]
    assert (found.config.pr, found.lacks) == (pr, ())


def test_reads_without_an_owner_are_no_survival() -> None:
    table = replace(CART, w=3, pr=0)
    analysis = SurvivalAnalysis(build_live("abcdef", table, down="n1").report)
    assert analysis.find_problems(table, FaultTolerance(1, "node")) == []
    (problem,) = analysis.find_problems(table, FaultTolerance(2, "node"))
    assert problem.startswith("items read as missing without")


@pytest.mark.parametrize("pr", [None, 2, 1, 0])
def test_the_model_serves_partial_reads_and_counts_those_without_an_owner_as_stale(
    pr: int | None,
) -> None:
    live = build_live("abcde", CART)
    model = build_model(live.report, live.pages, 3)._replace(dead=frozenset({0, 1, 2}))
    left = [len({*owners} - model.dead) for owners in model.owners]
    served = [each for each in left if each >= (2 if pr is None else pr)]
    trials = simulate_client(live, model, 20_000, sloppy=True, pr=pr)
    assert trials.find_served(2, 2).mean() == pytest.approx(len(served) / len(left), abs=0.02)
    (stale,) = trials.stale_shares(2, 2, np.array([60_000.0]))
    assert stale == pytest.approx(served.count(0) / len(served), abs=0.02)
    assert (stale > 0) == (pr == 0)


def test_without_a_pr_fallback_nodes_do_not_keep_a_table_readable() -> None:
    analysis = SurvivalAnalysis(build_live("aaabbb", CART).report)
    survived = [analysis.list_survived(replace(CART, r=r, w=3)) for r in (1, 2, 3)]
    assert [FaultTolerance(1, "zone") in each for each in survived] == [True, False, False]
    assert survived[2] == []


def test_latencies_include_the_way_from_the_client() -> None:
    ranking = rank_quorums(build_live("abc", CART), None, Requirements(), EVEN)
    choices = {each.choice[1:3]: each.choice for each in ranking.candidates}
    assert [choices[r, 2].read_p50_ms for r in (1, 2, 3)] == [1, 2, 3]
    assert [choices[1, w].write_p99_ms for w in (1, 2)] == pytest.approx([4, 6], abs=0.01)


@pytest.mark.parametrize("requirements", [Requirements(), Requirements(read_p99_ms=50)])
def test_one_copy_of_a_write_is_not_the_default_advice(requirements: Requirements) -> None:
    table = replace(CART, r=1, w=1)
    assert (
        rank_quorums(build_live("abc", table), None, requirements, EVEN).candidates[0].config.w == 2
    )
    fastest = rank_quorums(build_live("abc", table), None, survive(0, "node"), EVEN)
    assert fastest.candidates[0].config.w == 1


def test_a_single_node_gets_no_recommendation() -> None:
    live = build_live("a", replace(CART, n=1, r=1, w=1))
    assert all(each.lacks for each in rank_quorums(live, None, Requirements(), EVEN).candidates)


def test_quorums_that_need_a_node_that_is_down_do_not_qualify() -> None:
    ranking = rank_quorums(build_live("abcde", CART, down="n2"), [3], Requirements(), EVEN)
    assert {each.choice[1:3] for each in ranking.candidates if not each.lacks} == {(1, 2), (2, 2)}


def test_a_strong_table_gets_the_n_that_it_needs() -> None:
    ranking = rank_quorums(build_live("abcde", LEDGER), None, survive(2, "node"), EVEN)
    command = comparison.format_command("ledger", ranking.candidates[0].config, exists=True)
    assert command == "dynamo table alter ledger n=5 --wait"


def test_the_shared_tables_follow_a_transactional_table_to_a_larger_n() -> None:
    items = replace(LEDGER, name="tx.orders")
    shared = [replace(LEDGER, name=name) for name in SHARED]
    ranking = rank_quorums(build_live("abcde", items, *shared), None, survive(2, "node"), EVEN)
    assert [(each.config.n, bool(each.lacks)) for each in ranking.candidates] == [
        (5, False),
        (3, True),
    ]


@pytest.mark.parametrize("table", [CART, LEDGER])
def test_placements_use_the_zones_of_each_region(table: TableConfig) -> None:
    live = build_live("aaaabcabc", replace(table, regions=(("e", 3),)), regions="eeeuuuppp")
    users = {"e": 1.0, "u": 0.0, "p": 0.0}
    for unit in ("zone", "region"):
        ranking = rank_placements(live, users, survive(1, unit), EVEN)
        best = ranking.candidates[0]
        assert f"stops without {unit} e" in " ".join(ranking.present.lacks)
        assert (best.lacks, best.config.conflict_rule) == ((), table.conflict_rule)
        assert best.choice.read_p50_ms > 0
        assert FaultTolerance(1, unit) in SurvivalAnalysis(live.report).list_survived(best.config)


def test_differences_within_the_sampling_error_are_not_ranked() -> None:
    base = rank_quorums(build_live("abc", CART), None, Requirements(), EVEN).present.choice
    one = base._replace(read_p99_ms=2, read_error_ms=0.5, write_error_ms=100)
    assert is_too_close(one, one._replace(read_p99_ms=2.5), 0.5)
    assert not is_too_close(one, one._replace(read_p99_ms=3), 0.5)


@pytest.mark.parametrize(("probes", "is_noisy"), [(20, True), (300, False)])
async def test_placements_are_not_ranked_on_too_few_samples(
    probes: int, is_noisy: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    live = build_live("abcabc", replace(CART, regions=(("e", 3),)), regions="eeeuuu")
    live = live._replace(round_trips_ms={"n1": [1.0] * probes})

    async def observe(*_: object, **__: object) -> LiveCluster:
        return live

    monkeypatch.setattr(recommendation, "observe", observe)
    db: Any = None
    advice = await recommend(db, Question("cart", Requirements()))
    assert advice.proposed
    assert any("too noisy" in note for note in advice.notes) == is_noisy
    assert (advice.command is None) == is_noisy


async def advise(
    live: LiveCluster,
    stale_at_r1: int = 0,
    *,
    sampled: str = "visibility",
    probed: tuple[int, int] | None = (0, 5700),
    requirements: Requirements = FRESH,
) -> Recommendation:
    """The nodes have 1,000 samples. With `probed`, a trial finds the modelled latencies."""

    async def observe(*_: object, **__: object) -> LiveCluster:
        return live

    async def run_trial(_: Any, tried: Any, plan: TrialPlan, limit: StalenessLimit) -> Any:
        choices = [
            choice._replace(
                probed=(0, 0) if is_never_stale(config) else probed,
                source="trial",
                probe_age_ms=100,
                failed={"none": 0.0},
            )
            for config, choice, *_ in tried
        ]
        return choices, size_trial(plan, limit, 1)

    at_r1 = [float(stale_at_r1)] * 4
    own = at_r1 if live.table.config.r == 1 else [0.0] * 4
    counts = StaleCounts(1000, 1000, 1000, 0, own, at_r1)
    measured = summarize_staleness(**{"counts": None, sampled: counts})
    question = Question("cart", requirements, measured=measured, trial=probed and PLAN)
    db: Any = None
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(recommendation, "observe", observe)
        patch.setattr(recommendation, "run_trial", run_trial)
        return await recommend(db, question)


@pytest.mark.parametrize("round_trips_ms", [[1.0] * 300, [1 + at / 10 for at in range(20)]])
async def test_settings_stay_unless_others_are_measurably_faster(
    round_trips_ms: list[float],
) -> None:
    near = dict.fromkeys(["n1", "n2", "n3"], round_trips_ms)
    advice = await advise(build_live("abc", CART)._replace(round_trips_ms=near))
    assert advice.verdict == "Keep the present settings."


@pytest.mark.parametrize(("r", "stale", "proposed"), [(2, 0, 1), (2, 2, 2), (1, 2, 1), (1, 50, 2)])
async def test_outdated_gets_override_the_trial(r: int, stale: int, proposed: int) -> None:
    advice = await advise(build_live("abc", replace(CART, r=r)), stale, sampled="counts")
    assert advice.proposed.candidate.config.r == proposed
    assert (advice.command is None) == (r == proposed)
    assert any("session guarantees" in note for note in advice.notes) == (proposed == 1)


@pytest.mark.parametrize("probed", [None, (1, 5700)])
async def test_an_upper_bound_rejects_nothing(probed: tuple[int, int] | None) -> None:
    advice = await advise(build_live("abc", replace(CART, r=1)), 180, probed=probed)
    assert (advice.command, advice.present.candidate.lacks) == (None, ())
    assert len(advice.notes) <= 3


def build_lagging(zones: str, table: TableConfig, lagging: str, *trips_ms: float) -> LiveCluster:
    """Messages to one node take 100 ms."""
    live = build_live(zones, table)
    late = {0.0999: 0.0, 0.1: 500.0, inf: 500.0}
    pages = {**live.pages, lagging: live.pages[lagging] | dict.fromkeys(live.pages, late)}
    trips = {node: [ms] * 300 for node, ms in zip(pages, trips_ms, strict=True)}
    return live._replace(pages=pages, round_trips_ms=trips)


@pytest.mark.parametrize(("n3_ms", "is_stale"), [(200, False), (0.5, True)])
def test_a_lagging_owner_counts_only_if_the_client_reads_it(n3_ms: float, is_stale: bool) -> None:
    live = build_lagging("abc", replace(CART, r=1), "n3", 1, 1, n3_ms)
    present = rank_quorums(live, None, Requirements(stale=StalenessLimit(0.01, 0)), EVEN).present
    assert (present.staleness.share > 0, bool(present.lacks)) == (is_stale, is_stale)


@pytest.mark.parametrize("nodes", [0, 1])
async def test_staleness_is_judged_under_the_failure_to_survive(nodes: int) -> None:
    """While n1 catches up it acknowledges writes, and the client reads the lagging n2."""
    live = build_lagging("abc", replace(CART, r=1), "n2", 1, 2, 3)
    limits = survive(nodes, "node")._replace(stale=StalenessLimit(0.01, 0))
    advice = await advise(live, requirements=limits)
    present = advice.present.as_json()
    assert present["staleness"]["when"] == "after the return of node n1" * nodes
    assert bool(present["lacks"]) == bool(nodes)
    confirming = [x for x in (*advice.notes, *advice.details) if "confirms" in x and "1 W=2" in x]
    assert bool(confirming) != bool(nodes)


@pytest.mark.parametrize(
    ("zones", "count", "unit", "is_bounded"),
    [("abcde", 1, "node", True), ("abcde", 2, "node", False), ("aaabbb", 1, "zone", False)],
)
async def test_sloppy_quorums_meet_no_limit_if_a_loss_leaves_no_current_owner(
    zones: str, count: int, unit: str, is_bounded: bool
) -> None:
    limits = FRESH._replace(tolerance=FaultTolerance(count, unit))
    advice = await advise(build_live(zones, replace(CART, r=1, w=3)), requirements=limits)
    assert advice.present.candidate.lacks == (() if is_bounded else (UNBOUNDED,))
    notes = " ".join([*advice.notes, *advice.details])
    assert ("confirms the staleness limit at R=1 W=3" in notes) == is_bounded


@pytest.mark.parametrize("unit", ["node", "region"])
def test_with_regions_only_strict_quorums_meet_a_limit_through_a_loss(unit: str) -> None:
    live = build_live("abcabcabc", replace(CART, regions=(("e", 3),)), regions="eeeuuuppp")
    limits = survive(1, unit)._replace(stale=StalenessLimit(0.5, 10_000))
    ranking = rank_placements(live, {"e": 1.0, "u": 0.0, "p": 0.0}, limits, EVEN)
    assert not ranking.candidates[0].lacks
    for each in ranking.candidates:
        assert (UNBOUNDED in each.lacks) != is_never_stale(each.config)


@pytest.mark.parametrize("sloppy", [True, False])
def test_only_strict_quorums_meet_a_limit_of_zero(sloppy: bool) -> None:
    live = build_live("abcd", replace(CART, r=1, w=3, sloppy=sloppy))
    ranking = rank_quorums(live, None, Requirements(stale=StalenessLimit(0, 0)), EVEN)
    assert bool(ranking.present.lacks) == sloppy
    assert all(is_never_stale(each.config) for each in ranking.candidates if not each.lacks)


@pytest.mark.parametrize(
    "table", [replace(CART, r=1), replace(CART, sloppy=False)], ids=["partial", "strict"]
)
async def test_settings_that_qualify_are_not_replaced_by_staler_ones(table: TableConfig) -> None:
    advice = await advise(build_live("abcd", table), probed=None, requirements=survive(0, "node"))
    config = advice.proposed.candidate.config
    assert config.r + config.w >= table.r + table.w
    assert is_never_stale(config) or table.sloppy


@pytest.mark.parametrize("w", [2, 3])
@pytest.mark.parametrize(
    ("probed", "requirements", "r", "note"),
    [
        (None, FRESH, 2, "confirm the limit with --trial"),
        ((0, 5700), survive(1, "node"), 2, "state a limit"),
        ((0, 0), FRESH, 2, "not confirm"),
        ((0, 200), FRESH, 2, "not confirm"),
        ((50, 5700), FRESH, 2, "not confirm"),
        ((1, 5700), FRESH, 1, "confirms"),
    ],
)
async def test_only_a_trial_gives_up_overlapping_quorums(
    probed: tuple[int, int] | None, requirements: Requirements, r: int, note: str, w: int
) -> None:
    live = build_live("abc", replace(CART, w=w))
    advice = await advise(live, probed=probed, requirements=requirements)
    config = advice.proposed.candidate.config
    assert (config.r, config.w, advice.ranking.candidates[0].config) == (r, 2, config)
    assert any(note in each for each in advice.notes)


@pytest.mark.parametrize("tables", [1, 2, 3])
@pytest.mark.parametrize("rate", [5, 100, 500])
def test_a_default_trial_can_confirm_the_limit_in_two_minutes(rate: int, tables: int) -> None:
    size = size_trial(PLAN._replace(rate=rate), FRESH.stale, tables)
    assert (size.probes, size.shortfall) == (5700, "")
    assert size.seconds <= 120
    assert round(size.rate) <= 500
    assert 0 < size.workload_rate < rate


def test_the_advice_to_lengthen_a_trial_states_its_rate() -> None:
    size = size_trial(PLAN._replace(rate=100, seconds=8), FRESH.stale, 1)
    assert "up to 500 requests a second" in size.shortfall


def test_a_trial_that_is_too_small_names_a_length_that_suffices() -> None:
    plan = PLAN._replace(is_rate_fixed=True)
    assert "--seconds 175" in size_trial(plan, FRESH.stale, 1).describe()
    size = size_trial(plan._replace(seconds=175), FRESH.stale, 1)
    assert (size.probes, size.rate) == (5700, pytest.approx(100))


@pytest.mark.parametrize("probed", [None, (0, 5700)])
async def test_the_terminal_and_the_report_have_one_ranking(
    probed: tuple[int, int] | None, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    advice = await advise(build_live("abc", CART), probed=probed)
    show(advice, "cart", tmp_path / "cart.html", as_json=False, shows_all=True)
    text, page = capsys.readouterr().out, (tmp_path / "cart.html").read_text()
    assert text.startswith(advice.headline)
    ranked = re.findall(r"(?m)^\W*?(\d?)\W+3\W+(\d)\W+(\d)\W+(\w+)\W+\d+\.", text)
    listed = re.findall(
        r">#?(\d?)[ a-z]*</td><td[^>]*>n=3 r=(\d) w=(\d) sloppy=(\w+)", page.split("Candidates")[1]
    )
    assert (ranked, len(ranked)) == (listed, 10)


async def test_rows_with_the_same_quorums_differ(capsys: pytest.CaptureFixture[str]) -> None:
    never_stale = Requirements(stale=StalenessLimit(0, 0))
    advice = await advise(build_live("abc", CART), probed=None, requirements=never_stale)
    show(advice, "cart", None, as_json=False, shows_all=True)
    assert re.findall(r"3\W+2\W+2\W+([a-z]+)", capsys.readouterr().out) == ["false", "true"]


@pytest.mark.parametrize("probed", [None, (0, 5700)])
@pytest.mark.parametrize("requirements", [Requirements(), FRESH])
@pytest.mark.parametrize("regions", ["", "eeeuuu"])
async def test_a_sloppy_table_is_offered_its_quorums_as_strict_ones(
    regions: str,
    requirements: Requirements,
    probed: tuple[int, int] | None,
    capsys: pytest.CaptureFixture[str],
) -> None:
    table = replace(CART, regions=(("e", 3),) if regions else ())
    live = build_live("abcabc", table, regions=regions)
    live = live._replace(round_trips_ms={node: [1.0] * 20 for node in live.round_trips_ms})
    requirements = requirements._replace(tolerance=None)
    advice = await advise(live, probed=probed, requirements=requirements)
    strict = replace(table, sloppy=False)
    assert [each.lacks for each in advice.ranking.candidates if each.config == strict] == [()]
    assert advice.command is None
    assert advice.as_json()["strict_command"].endswith("r=2 w=2 sloppy=false --wait")
    show(advice, "cart", None, as_json=False)
    assert advice.strict_command in capsys.readouterr().out


@pytest.mark.parametrize(
    ("table", "requirements"),
    [
        (replace(CART, sloppy=False), Requirements()),
        (replace(CART, r=1), Requirements()),
        (LEDGER, Requirements()),
        (replace(CART, r=1, w=3), survive(1, "node")),
    ],
    ids=["strict", "no overlap", "strong", "needs fallbacks"],
)
async def test_strict_quorums_are_not_offered_in_vain(
    table: TableConfig, requirements: Requirements
) -> None:
    advice = await advise(build_live("abcde", table), probed=None, requirements=requirements)
    assert advice.strict_command is None


@pytest.mark.parametrize("probed", [None, (0, 5700)])
@pytest.mark.parametrize("regions", ["", "eeeuuu"])
async def test_a_limit_of_zero_selects_the_same_quorums_although_others_are_faster(
    regions: str, probed: tuple[int, int] | None
) -> None:
    table = replace(CART, r=3, regions=(("e", 3),) if regions else ())
    never_stale = Requirements(stale=parse_staleness("0%"))
    live = build_live("abcabc", table, regions=regions)
    advice = await advise(live, probed=probed, requirements=never_stale)
    assert advice.proposed.candidate.config == replace(table, sloppy=False)
    assert advice.ranking.candidates[0] == advice.proposed.candidate
    verdict = "".join(handout.render_changes(advice.proposed, advice.present))
    assert "no fallback nodes" in verdict.partition("Costs")[2]


def build_with_slow_tail() -> LiveCluster:
    """Half a percent of the round trips to n3 take 80 ms, which only R=3 must wait for."""
    live = build_live("abc", replace(CART, r=3, sloppy=False))
    return live._replace(round_trips_ms={**live.round_trips_ms, "n3": [3.0] * 995 + [80.0] * 5})


async def test_a_limit_on_the_p999_rejects_what_the_p99_hides(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(candidates, "TRIALS", 5000)
    limits = Requirements(read_p99_ms=10, read_p999_ms=10)
    advice = await advise(build_with_slow_tail(), probed=None, requirements=limits)
    document = advice.as_json()
    assert document["present"]["lacks"] == ("read p99.9 80 ms",)
    assert (document["present"]["read_p999_ms"], document["proposed"]["read_p999_ms"]) == (80, 1)
    assert document["too_few_samples"] == {"read": 1600 // 3}
    assert any("too few samples for a p99.9" in note for note in advice.notes)
    show(advice, "cart", tmp_path / "cart.html", as_json=False)
    for text in capsys.readouterr().out, (tmp_path / "cart.html").read_text():
        assert "80.00 (few samples)" in text
        assert "write p99.9" not in text


async def test_a_trial_overrules_a_modelled_p999(monkeypatch: pytest.MonkeyPatch) -> None:
    """The model rejects every candidate, but it has too few samples to keep them from a trial."""

    async def observe(*_: object, **__: object) -> LiveCluster:
        return build_live("abc", CART)

    async def run_trial(_: Any, tried: Any, plan: TrialPlan, limit: None) -> Any:
        choices = [
            choice._replace(write_p999_ms=9 if config == CART else 0.4, source="trial")
            for config, choice, *_ in tried
        ]
        return choices, size_trial(plan, limit, 1)

    monkeypatch.setattr(recommendation, "observe", observe)
    monkeypatch.setattr(recommendation, "run_trial", run_trial)
    db: Any = None
    advice = await recommend(db, Question("cart", Requirements(write_p999_ms=0.5), trial=PLAN))
    assert advice.present.candidate.lacks == ("write p99.9 9 ms",)
    assert (advice.proposed.candidate.choice.source, advice.proposed.candidate.lacks) == (
        "trial",
        (),
    )


def test_a_default_trial_grows_to_measure_a_p999() -> None:
    size = size_trial(PLAN._replace(rate=400, tails=["read", "write"]), None, 4, 4)
    assert (size.seconds, size.scarce, size.rate) == (86, {}, pytest.approx(400, abs=1))


def test_a_trial_with_too_few_samples_for_a_p999_names_a_length_that_suffices() -> None:
    plan = TrialPlan(build_mix_profile("ycsb-b", 10), 200, tails=["read", "write"])
    size = size_trial(plan, None, 2, 2)
    assert (size.seconds, size.scarce) == (60, {"write": 216})
    (seconds,) = re.findall(r"--seconds (\d+)", size.describe())
    assert not size_trial(plan._replace(seconds=int(seconds)), None, 2, 2).scarce
    only_reads = plan._replace(profile=build_mix_profile("ycsb-c", 10))
    assert "0 writes" in size_trial(only_reads, None, 2, 2).describe()


async def test_the_chart_plots_the_staleness_of_the_table(monkeypatch: pytest.MonkeyPatch) -> None:
    bound = StaleEstimate(0.00024, "upper bound")
    ranking = (await advise(build_live("abc", CART))).ranking
    ranking = ranking.revise(lambda each: each._replace(staleness=bound))
    monkeypatch.setattr(handout, "render_figure", lambda *parts: parts[-1](LIGHT))
    parts: list[Any] = [
        *handout.render_candidates([], ranking),
        *handout.render_charts([], ranking),
    ]
    *_, table, reads, writes = parts
    assert "at most 0.024% stale after 100 ms" in table
    for axes in (*reads.axes, *writes.axes):
        assert {x for line in axes.lines for x in line.get_xdata()} == {bound.share}
        assert axes.get_xlabel().endswith("after 100 ms")
        assert "at most 0.024%" in axes.texts[0].get_text()


@pytest.mark.parametrize(
    ("table_rate", "words"),
    [(0, ["higher"]), (2, ["higher"]), (90, []), (None, []), (900, ["lower"])],
)
def test_a_trial_announces_an_unlike_load(table_rate: float | None, words: list[str]) -> None:
    assert re.findall(r"far (\w+)", size_trial(PLAN, None, 1).describe(table_rate)) == words


def test_the_model_hedges_slow_reads_as_the_client_does() -> None:
    near = dict.fromkeys(["n1", "n2", "n3"], [1.0] * 98 + [50.0] * 2)
    ranking = rank_quorums(build_live("abc", CART)._replace(round_trips_ms=near), None, FRESH, EVEN)
    p99_ms = {each.choice.r: each.choice.read_p99_ms for each in ranking.candidates}
    assert (p99_ms[2], p99_ms[3]) == (3, 50)


async def test_the_report_leads_with_the_recommendation(tmp_path: Path) -> None:
    show(await advise(build_live("abc", CART)), "cart", tmp_path / "cart.html", as_json=True)
    page = (tmp_path / "cart.html").read_text()
    parts = ["use n=3 r=1 w=2", "<svg", "Gains", "1.00 ms rather than 2.00 ms", "Costs"]
    parts += ["own writes", "n1, n2, n3", "UTC", "survive 1 node"]
    assert sorted(parts, key=page.index) == parts


async def test_settings_that_stay_are_compared_with_the_alternative(tmp_path: Path) -> None:
    near = {node: [1.0] * 300 for node in ("n1", "n2", "n3")}
    advice = await advise(build_live("abc", CART)._replace(round_trips_ms=near))
    assert [side.candidate.config.r for side in advice.sides] == [2, 1]
    show(advice, "cart", tmp_path / "cart.html", as_json=True)
    parts = ["keep n=3 r=2", "Gains", "own writes", "Costs", "n=3 r=1", "#1 present"]
    assert sorted(parts, key=(tmp_path / "cart.html").read_text().index) == parts


def test_a_write_pays_for_the_way_to_its_own_coordinator() -> None:
    """n3 is 20 ms from the other nodes and from the client, so its writes cross twice."""
    live, far = build_live("aab", CART), {0.00999: 0.0, 0.01: 500.0, inf: 500.0}
    pages = {name: {**page, "n3": far} for name, page in live.pages.items()}
    pages["n3"] |= {"n1": far, "n2": far}
    round_trips_ms = {"n1": [1.0], "n2": [1.0], "n3": [20.0]}
    live = live._replace(pages=pages, round_trips_ms=round_trips_ms)
    choice = rank_quorums(live, None, Requirements(), EVEN).present.choice
    assert (choice.write_p50_ms, choice.write_p99_ms) == pytest.approx((4, 41), abs=0.1)


def test_a_quiet_link_borrows_only_from_links_between_the_same_zones() -> None:
    fast, slow = {0.001: 200.0, inf: 200.0}, {0.001: 0.0, inf: 200.0}
    pages = {"a1": {"a2": fast, "b1": slow}, "a2": {"b1": {inf: 0.0}}, "b1": {}}
    pooled = pool_sparse(pages, {"a1": "a", "a2": "a", "b1": "b"})
    assert (pooled["a2"]["a1"], pooled["a2"]["b1"], pooled["b1"]["a1"]) == (fast, slow, {})


def test_a_near_link_with_few_samples_does_not_borrow_from_a_distant_one() -> None:
    pages = {"n1": {"n2": {0.001: 10.0, inf: 10.0}}, "n2": {}, "n3": {"n1": {0.001: 0, inf: 200.0}}}
    near = pool_sparse(pages, dict.fromkeys(pages, ""))["n1"]["n2"]
    assert near[0.001] == near[inf] >= 20


def test_quiet_links_within_a_zone_count_as_its_fastest_link_out() -> None:
    fast, slow = {0.001: 200.0, inf: 200.0}, {0.001: 0.0, inf: 900.0}
    pages = {"a1": {"a2": {inf: 9.0}, "b1": slow, "c1": fast}, "a2": {}, "b1": {}, "c1": {}}
    pooled = pool_sparse(pages, {name: name[0] for name in pages})
    assert (pooled["a1"]["a2"], pooled["a2"]["a1"], pooled["b1"]["c1"]) == (fast, fast, {})


def test_the_definition_keeps_the_tables_other_settings() -> None:
    table = replace(
        CART, id=TableId(7), conflict_rule="lww", codec="json", ttl="30d", regions=(("e", 3),)
    )
    ((name, fields),) = yaml.safe_load(comparison.format_definition(table))["tables"].items()
    assert TableConfig(name, **fields) == table


async def test_a_trial_counts_the_wait_of_a_request_that_starts_late() -> None:
    async def execute(*_: object) -> None:
        pass

    client: Any = SimpleNamespace(execute=execute)
    subject = _Subject(client, PLAN.profile)
    await subject.operate(PLAN.profile.action("read", 0), time.monotonic() - 5)
    choice = subject.summarize(QuorumChoice(3, 2, 2, 1.0, 1.0, (), {}), 0)
    assert choice.read_p99_ms > 4900
    assert (choice.read_p999_ms > 4900, choice.read_samples, choice.write_samples) == (True, 1, 0)
    assert choice.describe_source() == "trial, writes modelled"


@pytest.mark.integration
async def test_a_trial_measures_a_single_node() -> None:
    async with LocalCluster(1) as local, connect(local.seeds, timeout_ms=30_000) as db:
        plan = PLAN._replace(seconds=1)
        limits = survive(0, "node")._replace(read_p999_ms=60_000)
        advice = await recommend(db, Question("cart", limits, trial=plan))
    assert advice.as_json()["too_few_samples"] == {"read": advice.present.as_json()["read_samples"]}
    assert advice.present.as_json()["source"] == "trial"
    assert advice.verdict == "Keep the present settings."
    assert not any("--trial" in note for note in advice.notes)


@pytest.mark.integration
async def test_from_question_to_evidence_on_a_secured_two_zone_cluster(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = builtin()
    nodes = tuple(replace(node, zone=zone) for node, zone in zip(config.nodes, "aab", strict=True))
    config = replace(config, nodes=nodes, tables=(replace(CART, r=1, w=1),))
    async with (
        LocalCluster(config=config, secure=True) as local,
        connect(local.seeds, tls=local.tls, timeout_ms=30_000) as db,
    ):
        carts = {f"customer-{number}": ["tea", number] for number in range(20)}
        for name, cart in carts.items():
            await db.table("cart").put(name, cart, w=3)
        trial = TrialPlan(build_mix_profile("ycsb-a", 10), rate=500, seconds=3)
        advice = await recommend(db, Question("cart", Requirements(), trial=trial))
        assert (await db.tables()).keys() == {"cart"}
        capsys.readouterr()
        show(advice, "cart", tmp_path / "report.html", as_json=True)
        document = json.loads(capsys.readouterr().out)
        assert document["present"]["lacks"] == ["writes may be lost with 1 node"]
        assert document["proposed"]["settings"]["w"] > 1
        assert document["proposed"]["probes"] is not None, "it was tried"
        assert document["trial"]["achieved_rate"] > 0
        assert "1-zone" not in document["proposed"]["survives"]
        assert document["command"] in (tmp_path / "report.html").read_text()

        assert local.tls
        login = ["--tls-ca", str(local.tls.ca), "--tls-cert", str(local.tls.cert)]
        words = ["--seeds", local.seeds, *login, *document["command"].split()[1:]]
        applied = await asyncio.to_thread(CliRunner().invoke, app, words)
        assert applied.exit_code == 0, applied.output
        assert (await db.tables())["cart"].items() >= document["proposed"]["settings"].items()
        if "1-node" in document["proposed"]["survives"]:
            await local.stop("n1")
            await db.table("cart").put("new", 1)
        assert {name: (await db.table("cart").get(name)).value for name in carts} == carts
