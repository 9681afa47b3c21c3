"""Advice on N, R and W: what is wanted is understood, checked, ranked, and ends in cluster.yml."""

import json
from collections import Counter
from pathlib import Path

import numpy as np
import pytest
from test_bench_cell import CELL
from test_bench_cli import status

from dynamo_bench.harness.measure import figures_of, histogram_of
from dynamo_bench.harness.result import Kind
from dynamo_bench.tuning.advice import ranked, section
from dynamo_bench.tuning.choices import Choice, expected, measured
from dynamo_bench.tuning.pbs.wars import Trials
from dynamo_bench.tuning.requirements import (
    Away,
    BadWant,
    Stale,
    Wants,
    lacks,
    milliseconds,
    staleness,
    survival,
)
from dynamo_bench.tuning.traffic import Traffic, traffic_of
from dynamo_bench.workloads.actions import Action
from dynamo_node.config_file import parse

QUICK = Choice(3, 1, 1, 1.0, 5.0, [(0, 0.4), (10, 0.2), (20, 0.0)], {})
SAFE = Choice(3, 2, 2, 2.0, 9.0, [(0, 0.0)], {})
SLOW = Choice(3, 1, 3, 1.0, 50.0, [(0, 0.0)], {})
ONE_AWAY = Wants(tolerance=Away(1, "node"))
ALL = (SLOW, SAFE, QUICK)


def test_what_is_wanted_is_understood() -> None:
    assert (milliseconds("10ms"), milliseconds("1.5s")) == (10, 1500)
    assert staleness("0.1%@100ms") == Stale(pytest.approx(0.001), 100)
    assert staleness("2%") == Stale(0.02, None)
    assert (survival("1-node"), survival("2-zones")) == (Away(1, "node"), Away(2, "zone"))
    for read, said in ((milliseconds, "10"), (milliseconds, "1.1.1s"), (staleness, "x%")):
        with pytest.raises(BadWant, match=said):
            read(said)
    with pytest.raises(BadWant):
        survival("1-continent")


def test_between_two_ages_the_share_changes_evenly() -> None:
    assert [QUICK.stale_after(t) for t in (0, 5, 10, 15, 99)] == pytest.approx(
        [0.4, 0.3, 0.2, 0.1, 0]
    )


@pytest.mark.parametrize(
    ("choice", "wants", "told"),
    [
        (QUICK, Wants(1.0, 5.0, Stale(0.1, 15), None), []),
        (QUICK, Wants(read_p99_ms=0.5, write_p99_ms=4), ["read p99 1 ms", "write p99 5 ms"]),
        (QUICK, Wants(stale=Stale(0.1, 10)), ["20.00% stale after 10 ms"]),
        (QUICK, Wants(stale=Stale(0.01, None)), ["10.00% stale"]),
        (QUICK, ONE_AWAY, ["writes may be lost with 1 node"]),
        (SAFE, Wants(tolerance=Away(1, "zone")), []),
        (SLOW, Wants(tolerance=Away(1, "zone")), ["stops without 1 zone"]),
        (
            SAFE,
            Wants(tolerance=Away(2, "node")),
            ["writes may be lost with 2 nodes", "stops without 2 nodes"],
        ),
        (
            SAFE._replace(failed={"node-down": 0.3}),
            ONE_AWAY,
            ["30.0% fail without 1 node"],
        ),
        (SLOW._replace(failed={"node-down": 0.0}), ONE_AWAY, ["stops without 1 node"]),
        (SAFE._replace(failed={"node-down": 0.0}), ONE_AWAY, []),
    ],
)
def test_what_a_choice_lacks(choice: Choice, wants: Wants, told: list[str]) -> None:
    """Half of the reads come 10 ms after a write."""
    assert list(lacks(choice, wants, Traffic(0.5, ((10.0, 0.5),)))) == told


def test_the_quickest_of_those_that_do_it_is_first_and_every_one_says_what_it_costs() -> None:
    found = ranked(ALL, ONE_AWAY, Traffic())
    assert [advice.choice for advice in found] == [SAFE, QUICK, SLOW]
    assert found[0].gives_up == (
        "reads take 1 ms longer than they might",
        "writes take 4 ms longer",
        "reads and writes need 2 of the 3 copies",
        "no node stands in for an owner (sloppy: false)",
    )
    assert found[1].gives_up == (
        "40.0% of reads right after a write miss it, 0.1 % after 20 ms",
        "a write is lost with the one disk that has it at first",
    )
    mostly_reads = ranked(ALL, Wants(), Traffic(read_share=1))
    assert mostly_reads[-1].choice == SAFE


def test_the_section_is_one_that_nodes_understand() -> None:
    text = (Path(__file__).parents[3] / "cluster.yml").read_text()
    others, _, rest = text.partition("\ntables:\n")
    *_, after = rest.partition("\n\n")
    (table,) = parse(f"{others}\n{section(SAFE, 'cart')}\n{after}").tables
    assert (table.name, table.n, table.r, table.w) == ("cart", 3, 2, 2)
    assert not table.sloppy, "else R + W > N promises nothing"
    assert "sloppy: true" in section(QUICK, "cart")
    assert "sloppy: false" in section(QUICK._replace(measured_strict=True), "cart")


def test_a_sweep_says_how_it_goes_and_what_a_fault_does() -> None:
    fine = CELL._replace(setup=CELL.setup._replace(fault="none"))
    (choice,) = measured([CELL, fine])
    assert choice[:3] == (3, 1, 2)
    assert choice.read_p99_ms == pytest.approx(1, rel=0.001)
    assert choice.failed == {"none": 0.02, "node-down": 0.02}
    assert choice.stale == [(5.0, 0.5), (9.0, 0.1)]


def test_the_model_says_it_for_every_r_and_w() -> None:
    """Writes that the nearest replica shows after up to 100 ms, the second at once."""
    hidden = np.linspace(0, 100, 1001)
    trials = Trials(np.zeros((2, 1001)), np.ones((2, 1001)), np.array([hidden, 0 * hidden]))
    found = expected(trials)
    assert [each[:3] for each in found] == [(2, 1, 1), (2, 1, 2), (2, 2, 1), (2, 2, 2)]
    assert found[0].stale_after(50) == pytest.approx(0.5, abs=0.01)
    assert found[2].stale_after(50) == 0


def test_only_reads_soon_after_a_write_may_be_stale() -> None:
    done = [(0.0, "read"), (1.0, "update"), (1.01, "read"), (9.0, "modify"), (9.0, "read")]
    traffic = traffic_of((at_s, Action(kind, b"k", 1)) for at_s, kind in done)
    assert traffic.read_share == pytest.approx(4 / 6)
    assert traffic.stale(QUICK) == pytest.approx((0.2 + 0 + 0.4) / 4, abs=0.01)


def test_the_command_advises_by_a_sweep_and_by_published_delays(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    histogram = histogram_of([0.005] * 100)
    kind = Kind(figures_of(histogram, 1.0, Counter()), histogram.encode().decode())
    for r in (1, 2):
        setup = CELL.setup._replace(r=r, w=2, fault="none")
        CELL._replace(setup=setup, kinds={"read": kind}).save(tmp_path / f"{r}.json")
    assert status("tune", str(tmp_path), "--read-p99", "10ms", "--json") == 0
    told = json.loads(capsys.readouterr().out)
    assert [choice["r"] for choice in told["choices"]] == [1, 2]
    assert "w: 2" in told["cluster_yml"]
    assert status("tune", str(tmp_path), "--read-p99", "1ms") == 1
    assert "no: read p99 5" in capsys.readouterr().out
    assert status("tune", str(tmp_path), "--delays", "none") == 2
    near = CELL._replace(setup=setup._replace(delays="none"), kinds={"read": kind})
    near.save(tmp_path / "near.json")
    assert status("tune", str(tmp_path)) == 0, "the usual sweep has both"
    assert "--delays wan" in capsys.readouterr().err
    assert status("tune", "--n", "0") == 2
    trace = tmp_path / "trace.csv"
    trace.write_bytes(b"\xff no trace")
    assert status("tune", str(tmp_path), "--trace", str(trace)) == 1
    trace.write_text("at_s,operation,key,bytes\n0,update,k,9\n0.001,read,k,9\n")
    wanted = ("--stale", "0.1%", "--trace", str(trace), "--survive", "1-node")
    capsys.readouterr()
    assert status("tune", "--fit", "lnkd-ssd", *wanted, "--json") == 0
    assert json.loads(capsys.readouterr().out)["choices"][0]["w"] == 2
    wanted = ("--read-p99", "10ms", "--write-p99", "20ms", "--stale", "0.1%@100ms")
    assert status("tune", *wanted) == 0
    assert "lnkd-disk" in capsys.readouterr().err, "whose delays these are"
