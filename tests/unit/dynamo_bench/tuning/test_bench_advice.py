"""Parsing requirements and ranking quorum configurations."""

import json
from collections import Counter
from pathlib import Path

import numpy as np
import pytest
import yaml
from samples.bench_samples import RESULT, run_bench

from dynamo.toolkit.staleness.wars import Trials
from dynamo_bench.harness.measure import build_histogram, summarize_histogram
from dynamo_bench.harness.result import OperationStats
from dynamo_bench.harness.workloads.actions import Action
from dynamo_bench.tuning.advice import format_table_config, rank_choices
from dynamo_bench.tuning.choices import QuorumChoice, choices_from_model, choices_from_results
from dynamo_bench.tuning.entries import read_entry
from dynamo_bench.tuning.live.demand import build_shop_demand
from dynamo_bench.tuning.requirements import (
    CAN_BE_STALE,
    NEVER_STALE,
    BadRequirement,
    FaultTolerance,
    Requirements,
    StalenessLimit,
    find_unmet,
    parse_duration_ms,
    parse_staleness,
    parse_tolerance,
)
from dynamo_bench.tuning.traffic import TrafficSummary, summarize_traffic
from dynamo_node.config.loader import parse

QUICK = QuorumChoice(3, 1, 1, 1.0, 5.0, [(0, 0.4), (10, 0.2), (20, 0.0)], {})
SAFE = QuorumChoice(3, 2, 2, 2.0, 9.0, [(0, 0.0)], {})
SLOW = QuorumChoice(3, 1, 3, 1.0, 50.0, [(0, 0.0)], {})
SURVIVE_NODE = Requirements(tolerance=FaultTolerance(1, "node"))
ALL = (SLOW, SAFE, QUICK)


def test_parses_requirements() -> None:
    assert (parse_duration_ms("10ms"), parse_duration_ms("1.5s")) == (10, 1500)
    assert parse_staleness("0.1%@100ms") == StalenessLimit(pytest.approx(0.001), 100)
    assert parse_staleness("2%") == StalenessLimit(0.02, None)
    assert parse_staleness("0%") == parse_staleness("0%@0ms") != parse_staleness("0%@1s")
    assert (parse_tolerance("1-node"), parse_tolerance("2-zones")) == (
        FaultTolerance(1, "node"),
        FaultTolerance(2, "zone"),
    )
    for read, text in (
        (parse_duration_ms, "10"),
        (parse_duration_ms, "1.1.1s"),
        (parse_staleness, "x%"),
    ):
        with pytest.raises(BadRequirement, match=text):
            read(text)
    with pytest.raises(BadRequirement):
        parse_tolerance("1-continent")


def test_staleness_is_interpolated() -> None:
    assert [QUICK.stale_after(t) for t in (0, 5, 10, 15, 99)] == pytest.approx(
        [0.4, 0.3, 0.2, 0.1, 0]
    )


@pytest.mark.parametrize(
    ("choice", "requirements", "unmet"),
    [
        (QUICK, Requirements(1.0, 5.0, StalenessLimit(0.1, 15), None), []),
        (QUICK, Requirements(read_p99_ms=0.5, write_p99_ms=4), ["read p99 1 ms", "write p99 5 ms"]),
        (QUICK, Requirements(stale=StalenessLimit(0.1, 10)), ["20.00% stale after 10 ms"]),
        (QUICK, Requirements(stale=StalenessLimit(0.01, None)), ["10.00% stale"]),
        (
            SAFE._replace(read_p999_ms=30.0, write_p999_ms=400.0),
            Requirements(read_p999_ms=30, write_p999_ms=300),
            ["write p99.9 400 ms"],
        ),
        (SAFE, Requirements(stale=NEVER_STALE), []),
        (SAFE._replace(sloppy=True), Requirements(stale=NEVER_STALE), [CAN_BE_STALE]),
        (QUICK, SURVIVE_NODE, ["writes may be lost with 1 node"]),
        (SAFE, Requirements(tolerance=FaultTolerance(1, "zone")), []),
        (SLOW, Requirements(tolerance=FaultTolerance(1, "zone")), ["stops without 1 zone"]),
        (
            SAFE,
            Requirements(tolerance=FaultTolerance(2, "node")),
            ["writes may be lost with 2 nodes", "stops without 2 nodes"],
        ),
        (
            SAFE._replace(failed={"node-down": 0.3}),
            SURVIVE_NODE,
            ["30.0% fail without 1 node"],
        ),
        (SLOW._replace(failed={"node-down": 0.0}), SURVIVE_NODE, ["stops without 1 node"]),
        (SAFE._replace(failed={"node-down": 0.0}), SURVIVE_NODE, []),
    ],
)
def test_unmet_requirements(
    choice: QuorumChoice, requirements: Requirements, unmet: list[str]
) -> None:
    """Half of the reads come 10 ms after a write."""
    assert list(find_unmet(choice, requirements, TrafficSummary(0.5, ((10.0, 0.5),)))) == unmet


def test_ranking_and_tradeoffs() -> None:
    results = rank_choices(ALL, SURVIVE_NODE, TrafficSummary())
    assert [advice.choice for advice in results] == [SAFE, QUICK, SLOW]
    assert results[0].gives_up == (
        "reads take 1 ms longer than the fastest",
        "writes take 4 ms longer",
        "reads and writes need 2 of the 3 copies",
        "no fallback nodes (sloppy: false)",
    )
    assert results[1].gives_up == (
        "40.0% of reads right after a write miss it, 0.1 % after 20 ms",
        "one disk failure can lose an acknowledged write",
    )
    mostly_reads = rank_choices(ALL, Requirements(), TrafficSummary(read_share=1))
    assert [advice.choice for advice in mostly_reads] == [SLOW, SAFE, QUICK]


def test_table_snippet_is_valid_configuration() -> None:
    text = (Path(__file__).parents[4] / "cluster.yml").read_text()
    others, _, rest = text.partition("\ntables:\n")
    *_, after = rest.partition("\n\n")
    (table,) = parse(f"{others}\n{format_table_config(SAFE, 'cart')}\n{after}").tables
    assert (table.name, table.n, table.r, table.w) == ("cart", 3, 2, 2)
    assert not table.sloppy, "else R + W > N promises nothing"
    assert "sloppy: true" in format_table_config(QUICK, "cart")
    assert "sloppy: false" in format_table_config(QUICK._replace(sloppy=False), "cart")


@pytest.mark.parametrize("name", ["catalog", "ledger", "missing"])
def test_an_entry_keeps_the_identity_of_its_table(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(Path(__file__).parents[4])
    entry = read_entry(name)
    printed = yaml.safe_load(format_table_config(SAFE, name, entry))["tables"][name]
    assert (entry is None, printed["n"]) == (name == "missing", 3)
    assert printed.get("r") == (None if name == "ledger" else 2)
    for setting in "id", "conflict_rule":
        assert printed.get(setting) == (entry or {}).get(setting)


@pytest.mark.parametrize(("choice", "pr"), [(SAFE, None), (QUICK, 1)])
def test_an_entry_keeps_only_a_pr_that_fits(choice: QuorumChoice, pr: int | None) -> None:
    printed = yaml.safe_load(format_table_config(choice, "cart", {"id": 1, "pr": 2}))
    assert printed["tables"]["cart"].get("pr") == pr


def test_choices_from_sweep_results() -> None:
    fine = RESULT._replace(setup=RESULT.setup._replace(fault="none"))
    (choice,) = choices_from_results([RESULT, fine])
    assert choice[:3] == (3, 1, 2)
    assert choice.read_p99_ms == pytest.approx(1, rel=0.001)
    assert choice.failed == {"none": 0.02, "node-down": 0.02}
    assert choice.stale == [(5.0, 0.5), (9.0, 0.1)]


def test_choices_from_the_model() -> None:
    """Writes become visible after up to 100 ms at R = 1 and immediately at R = 2."""
    hidden = np.linspace(0, 100, 1001)
    trials = Trials(np.zeros((2, 1001)), np.ones((2, 1001)), np.array([hidden, 0 * hidden]))
    results = choices_from_model(trials)
    assert [each[:3] for each in results] == [(2, 1, 1), (2, 1, 2), (2, 2, 1), (2, 2, 2)]
    assert results[0].stale_after(50) == pytest.approx(0.5, abs=0.01)
    assert results[2].stale_after(50) == 0


def test_only_reads_soon_after_a_write_may_be_stale() -> None:
    done = [(0.0, "read"), (1.0, "update"), (1.01, "read"), (9.0, "modify"), (9.0, "read")]
    traffic = summarize_traffic((at_s, Action(kind, b"k", 1)) for at_s, kind in done)
    assert traffic.read_share == pytest.approx(4 / 6)
    assert traffic.stale(QUICK) == pytest.approx((0.2 + 0 + 0.4) / 4, abs=0.01)


@pytest.mark.slow
def test_tune_knows_the_workloads_of_a_shop(capsys: pytest.CaptureFixture[str]) -> None:
    cart, session, catalog = map(build_shop_demand, ("cart", "session", "catalog"))
    assert all(each.profile and each.traffic.read_share > 0 for each in (cart, session, catalog))
    assert cart.traffic.read_share < catalog.traffic.read_share
    assert run_bench("tune", "--fit", "lnkd-ssd", "--workload", "catalog") == 0
    assert run_bench("tune", "--workload", "orders") == 2
    assert "use one of cart, session, catalog" in capsys.readouterr().err


@pytest.mark.slow
def test_tune_accepts_a_sweep_or_a_fit(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    histogram = build_histogram([0.005] * 100)
    kind = OperationStats(
        summarize_histogram(histogram, 1.0, Counter()), histogram.encode().decode()
    )
    for r in (1, 2):
        setup = RESULT.setup._replace(r=r, w=2, fault="none")
        RESULT._replace(setup=setup, kinds={"read": kind}).save(tmp_path / f"{r}.json")
    assert run_bench("tune", str(tmp_path), "--read-p99", "10ms", "--json") == 0
    document = json.loads(capsys.readouterr().out)
    assert [choice["r"] for choice in document["choices"]] == [2, 1], "R + W <= N needs --stale"
    assert "w: 2" in document["cluster_yml"]
    assert run_bench("tune", str(tmp_path), "--read-p99", "1ms") == 1
    assert "loosen the limit to --read-p99 5.6ms" in capsys.readouterr().out
    assert run_bench("tune", str(tmp_path), "--read-p999", "1ms", "--json") == 1
    printed = capsys.readouterr()
    assert json.loads(printed.out)["too_few_samples"] == {"read": 100}
    assert "too few samples" in " ".join(json.loads(printed.out)["notes"])
    assert run_bench("tune", str(tmp_path), "--delays", "none") == 2
    near = RESULT._replace(setup=setup._replace(delays="none"), kinds={"read": kind})
    near.save(tmp_path / "near.json")
    assert run_bench("tune", str(tmp_path)) == 0, "the usual sweep has both"
    assert "--delays wan" in capsys.readouterr().err
    assert run_bench("tune", "--n", "0") == 2
    trace = tmp_path / "trace.csv"
    trace.write_bytes(b"\xff no trace")
    assert run_bench("tune", str(tmp_path), "--trace", str(trace)) == 1
    trace.write_text("at_s,operation,key,bytes\n0,update,k,9\n0.001,read,k,9\n")
    arguments = ("--stale", "0.1%", "--trace", str(trace), "--survive", "1-node")
    capsys.readouterr()
    assert run_bench("tune", "--fit", "lnkd-ssd", *arguments, "--json") == 0
    assert json.loads(capsys.readouterr().out)["choices"][0]["w"] == 2
    arguments = ("--read-p99", "10ms", "--write-p99", "20ms", "--stale", "0.1%@100ms")
    assert run_bench("tune", *arguments) == 0
    assert "lnkd-disk" in capsys.readouterr().err, "the default fit must be named"


@pytest.mark.slow
@pytest.mark.parametrize(
    "source", [("--fit", "lnkd-disk"), ("--rtt", "eu:us=80", "--users", "eu=1")]
)
@pytest.mark.parametrize(("operation", "limit_ms"), [("read", 2), ("write", 50)])
def test_tune_limits_the_p999_of_a_model(
    source: tuple[str, ...], operation: str, limit_ms: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_bench("tune", *source, f"--{operation}-p999", f"{limit_ms}ms", "--json") == 0
    choices = json.loads(capsys.readouterr().out)["choices"]
    assert any("p99.9" in each for choice in choices for each in choice["lacks"])
    for choice in choices:
        figures = choice["by_region"]["eu"] if "by_region" in choice else choice
        assert figures[f"{operation}_p999_ms"] >= figures[f"{operation}_p99_ms"]
        is_slow = figures[f"{operation}_p999_ms"] > limit_ms
        assert any(f"{operation} p99.9" in each for each in choice["lacks"]) == is_slow


@pytest.mark.slow
def test_a_staleness_limit_of_zero_needs_no_age(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_bench("tune", "--fit", "lnkd-ssd", "--stale", "0%", "--json") == 0
    choices = json.loads(capsys.readouterr().out)["choices"]
    assert all(bool(each["lacks"]) == each["sloppy"] for each in choices)
    assert run_bench("tune", "--fit", "lnkd-ssd", "--stale", "1%") == 2
