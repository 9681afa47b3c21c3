"""`tune` on planned clusters, its choice of N, and its next step if nothing qualifies."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from samples.bench_samples import run_bench
from samples.live_clusters import build_live

from dynamo.config import TableConfig
from dynamo.model.types import NodeId, TableId
from dynamo.ring.ring import Member, check_members
from dynamo_bench.tuning import offline
from dynamo_bench.tuning.live import candidates, recommendation, survival
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.display import show
from dynamo_bench.tuning.live.layouts import Layout, arrange
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.recommendation import Recommendation, recommend
from dynamo_bench.tuning.live.rehearsing import RehearsalReport, Verdict
from dynamo_bench.tuning.regions import advice as regional
from dynamo_bench.tuning.rehearsal.results import Observation, Outcome, Rehearsal
from dynamo_bench.tuning.requirements import Requirements, parse_duration_ms, parse_tolerance

pytestmark = pytest.mark.slow

CART = TableConfig("cart", TableId(1), pr=1)
LINES = 30


@pytest.fixture(autouse=True, scope="module")
def few_trials() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for module in candidates, offline, regional:
            patch.setattr(module, "TRIALS", 1000)
        yield


def survive(failure: str, **others: Any) -> Requirements:
    return Requirements(tolerance=parse_tolerance(failure), **others)


async def ask(live: LiveCluster, requirements: Requirements, **options: Any) -> Recommendation:
    async def observe(*_: object, **__: object) -> LiveCluster:
        return live

    db: Any = None
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(recommendation, "observe", observe)
        return await recommend(db, Question("cart", requirements, **options))


@given(st.text("abc ", max_size=8), st.integers(1, 9), st.integers(1, 5))
def test_a_planned_cluster_has_the_layout(homes: str, nodes: int, zones: int) -> None:
    members = [Member(NodeId(f"n{at}"), f"h{at}", z.strip(), 1.0) for at, z in enumerate(homes)]
    arranged = arrange(members, Layout(nodes, zones := min(zones, nodes)))
    check_members(arranged)
    sizes = Counter(each.zone for each in arranged)
    assert (len(arranged), len(sizes)) == (nodes, zones)
    if zones == len({*homes}) and nodes >= len(homes):
        assert {(e.node, e.host) for e in members} <= {(e.node, e.host) for e in arranged}
    else:
        assert max(sizes.values()) - min(sizes.values()) <= 1


@pytest.mark.parametrize(
    ("zones", "failure", "change", "layout", "goal"),
    [
        ("abca", "2-nodes", "add a fifth node", Layout(5, 3), "survives 1 node"),
        ("abc", "2-nodes", "add 2 more nodes", Layout(5, 3), "survives 1 node"),
        ("aabb", "1-zone", "use a third zone", Layout(4, 3), "survives 1 host"),
        ("   ", "1-zone", "use 2 more zones", Layout(3, 3), "survives 1 host"),
    ],
)
async def test_the_next_step_is_the_smallest_cluster_that_qualifies(
    zones: str,
    failure: str,
    change: str,
    layout: Layout,
    goal: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    live, requirements = build_live(zones, CART), survive(failure)
    advice = await ask(live, requirements)
    assert advice.proposed is None
    assert advice.next_step.changes[0].startswith(f"{change}; on {layout.describe()}")
    assert advice.next_step.goal == goal
    for_now = await ask(live, survive(goal.removeprefix("survives ").replace(" ", "-")))
    assert advice.next_step.best.config == for_now.proposed.candidate.config
    planned = await ask(live, requirements, **layout._asdict())
    assert (planned.layout, planned.proposed.candidate.lacks) == (layout, ())
    show(advice, "cart", None, as_json=False)
    assert len(capsys.readouterr().out.splitlines()) <= LINES


async def test_a_node_that_is_down_is_brought_back_first() -> None:
    advice = await ask(build_live("abc", CART, down="n2"), survive("1-node"))
    assert advice.next_step.changes[0].startswith("bring back n2; on 3 nodes")


async def test_new_nodes_need_new_hosts_to_survive_one() -> None:
    advice = await ask(build_live("aaa", CART, hosts="xxy"), survive("1-host"))
    assert advice.next_step.changes[0].startswith("add a fourth node on a new host;")


async def test_a_failure_that_cannot_be_checked_is_not_called_too_large(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(survival, "COMBINATIONS_MAX", 9)
    advice = await ask(build_live("abcab", CART), survive("2-nodes"))
    assert "too many sets of 2 nodes" in advice.next_step.changes[0]


@pytest.mark.parametrize(("failing", "is_offered"), [(set(), True), ({"reads"}, False)])
async def test_accepting_loss_is_not_offered_for_settings_that_stopped_in_the_rehearsal(
    failing: set[str], is_offered: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    requirements, observation = survive("2-nodes"), Observation(lost_newest=1)
    observation.phases["outage"].keeps_failing = failing
    outcome = Outcome(CART, [observation])

    async def rehearse(*_: object) -> RehearsalReport:
        verdict = Verdict(CART, {}, outcome.find_problems(requirements), outcome)
        return RehearsalReport(Rehearsal([], [outcome], 1), [verdict], requirements.tolerance, [])

    monkeypatch.setattr(recommendation, "rehearse_candidates", rehearse)
    advice = await ask(build_live("abca", CART), requirements, rehearsal_s=1)
    assert any("--accept-loss" in each for each in advice.next_step.changes) == is_offered


def test_the_looser_limit_is_that_of_staler_quorums_if_they_are_allowed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    question = "tune", "--fit", "lnkd-disk", "--survive", "1-node", "--stale", "1%@1s", "--json"
    assert run_bench(*question, "--read-p99", "0.1ms") == 1
    step = json.loads(capsys.readouterr().out)["next_step"]
    assert step["best"]["r"] == 1
    assert run_bench(*question, "--read-p99", step["changes"][0].split()[-1]) == 0


@pytest.mark.parametrize(("limit", "status"), [("1s", 0), ("1ms", 1)])
def test_without_a_cluster_the_advice_keeps_the_conflict_rule(
    limit: str,
    status: int,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("cluster.yml").write_text("tables: {cart: {id: 3, conflict_rule: lww}}")
    question = "tune", "--fit", "lnkd-disk", "--write-p99", limit
    assert run_bench(*question, "--report", "report.html") == status
    assert run_bench(*question, "--json") == status
    for text in capsys.readouterr().out, Path("report.html").read_text():
        assert "conflict_rule: lww" in text
        assert "siblings" not in text


def test_no_note_sends_the_user_to_a_trial_that_cannot_measure(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run_bench("tune", "--fit", "lnkd-ssd") == 0
    assert "--trial" not in capsys.readouterr().out


async def test_a_planned_cluster_is_not_offered_a_trial_for_more_samples() -> None:
    live = build_live("abcab", CART)
    live = live._replace(round_trips_ms=dict.fromkeys(live.pages, [1.0, 2.0] * 5))
    advice = await ask(live, survive("1-node"), nodes=6)
    (note,) = [each for each in (*advice.notes, *advice.details) if "too noisy" in each]
    assert "--trial" not in note


async def test_a_region_is_added_to_survive_one() -> None:
    table = replace(CART, conflict_rule="strong", regions=(("e", 3),))
    advice = await ask(build_live("abcabc", table, regions="eeeuuu"), survive("1-region"))
    assert advice.next_step.changes[0] == "add a region, to have 3"
    assert advice.next_step.best is not None


async def test_the_looser_limit_of_the_next_step_is_met() -> None:
    live = build_live("abc", CART)
    advice = await ask(live, survive("1-node", write_p99_ms=1))
    (limit,) = re.findall(r"--write-p99 (\S+)", advice.next_step.changes[0])
    assert (await ask(live, survive("1-node", write_p99_ms=parse_duration_ms(limit)))).proposed
    assert not (
        await ask(live, survive("1-node", write_p99_ms=parse_duration_ms(limit) / 1.3))
    ).proposed


async def test_four_nodes_stay_available_without_two_if_writes_may_be_lost() -> None:
    live = build_live("abca", CART)
    assert "--accept-loss" in (await ask(live, survive("2-nodes"))).next_step.changes[1]
    assert (await ask(live, survive("2-nodes", accepts_loss=True))).proposed
    assert not (await ask(live, survive("3-nodes", accepts_loss=True))).proposed, "all of N=3"


@pytest.mark.parametrize("table", [CART, replace(CART, r=1), replace(CART, r=1, w=1)])
async def test_no_change_gives_up_the_overlap_without_a_trial(table: TableConfig) -> None:
    advice = await ask(build_live("abcab", table), survive("2-nodes"))
    qualified = [each.config for each in advice.ranking.candidates if not each.lacks]
    assert qualified
    assert all(each.r + each.w > each.n for each in qualified)


@pytest.mark.parametrize(("delay_s", "n"), [(0.001, 3), (0.3, 5)])
async def test_five_copies_are_proposed_only_if_they_are_much_faster(
    delay_s: float, n: int
) -> None:
    """W=3 of three owners waits for the slow disk of n5."""
    live = build_live("abcab", CART)
    disk = {0.999 * delay_s: 0.0, delay_s: 500.0, inf: 500.0}
    live = live._replace(
        pages={**live.pages, "n5": live.pages["n5"] | {"": disk}},
        round_trips_ms=dict.fromkeys(live.pages, [1.0] * 300),
    )
    assert (await ask(live, survive("2-nodes"))).proposed.candidate.config.n == n


@pytest.mark.parametrize(
    ("options", "status", "headline"),
    [
        ("--survive 2-nodes", 0, "use n=5 r=3 w=3 sloppy=false on 5 nodes in 3 zones"),
        ("--survive 3-nodes --strong", 0, "use n=7 on 7 nodes in 3 zones"),
        ("--survive 2-nodes --nodes 4", 1, "all requirements on 4 nodes in 3 zones."),
        ("--survive 1-zone --nodes 4 --zones 2 --accept-loss", 0, "pr=1 on 4 nodes in 2 zones"),
        ("--survive 99-nodes", 1, "all requirements on 9 nodes in 3 zones."),
        ("--survive 1-node --nodes 1", 1, "all requirements on 1 node in 1 zone."),
    ],
)
def test_without_a_cluster_tune_plans_one(
    options: str, status: int, headline: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_bench("tune", "--fit", "lnkd-ssd", "--table", "new", *options.split()) == status
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].endswith(headline)
    assert len(lines) <= LINES
    assert any(each.startswith("Next step: ") for each in lines) == bool(status)


def test_a_cluster_that_is_too_large_to_copy_is_not_called_rehearsed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    options = "--nodes", "17", "--survive", "1-node", "--trial", "--json"
    assert run_bench("tune", "--fit", "lnkd-ssd", *options) == 0
    advice = json.loads(capsys.readouterr().out)
    assert advice["rehearsal"] is None
    assert "not rehearsed" in advice["notes"][0]


def test_placements_get_a_next_step_too(capsys: pytest.CaptureFixture[str]) -> None:
    assert (
        run_bench("tune", "--rtt", "eu:us=80", "--survive", "1-region", "--strong", "--json") == 1
    )
    (change,) = json.loads(capsys.readouterr().out)["next_step"]["changes"]
    assert change.startswith("Add a region to have 3")
