"""Predictions and advice across regions and under faults, against figures worked out by hand."""

import json
from math import inf

import numpy as np
import pytest
from typer.testing import CliRunner

from dynamo.limits import SHIPMENT_LINGER_MS, TICK_MS
from dynamo.toolkit.staleness.fits import Fit, Samples
from dynamo.toolkit.staleness.regions import (
    RegionalSimulator,
    TableDesign,
    build_majority_design,
    build_regional_model,
)
from dynamo.toolkit.staleness.store import ClusterModel, simulate_cluster
from dynamo.toolkit.staleness.wars import predict_quorums
from dynamo_bench.cli.commands import app
from dynamo_bench.tuning.regions import advice
from dynamo_bench.tuning.regions.options import parse_round_trips

RTT = "eu:us=80,eu:ap=200,us:ap=150"
LAN, DISK = Samples((1.0,)), Samples((5.0,))
MODEL = build_regional_model(Fit(DISK, LAN, LAN, LAN), parse_round_trips(RTT))
MAJORITY = (("eu", 2), ("us", 2), ("ap", 1))
ONLY_EU = {"eu": 1.0}


def evaluate(design: TableDesign, model=MODEL, ages_ms=(0.0,)) -> dict:
    simulator = RegionalSimulator(model, 2000, 1, np.array(ages_ms))
    return {each.region: each for each in simulator.evaluate(design, ONLY_EU)}


def run(*arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, arguments, env={"COLUMNS": "200"})
    return result.exit_code, result.stdout if "--json" in arguments else result.output


def test_a_dead_node_fails_only_the_quorums_that_need_it() -> None:
    store = ClusterModel([(0, 1, 2), (1, 2, 3)], [[LAN] * 4] * 4, [DISK] * 4, dead=frozenset([0]))
    trials = simulate_cluster(store, 4000, np.random.default_rng(1))
    cells = {(each.r, each.w): each for each in predict_quorums(trials, 1)}
    assert (cells[2, 2].p_failed, cells[2, 2].write_p50_ms) == (0, 7)
    assert cells[1, 3].p_failed == pytest.approx(0.5, abs=0.03)


def test_a_slow_node_delays_the_quorums_that_need_it() -> None:
    store = ClusterModel([(0, 1, 2)], [[LAN] * 3] * 3, [DISK] * 3).slow_down(0, 100)
    trials = simulate_cluster(store, 3000, np.random.default_rng(1))
    assert np.all(trials.committed[2] == 107)
    assert np.mean(trials.committed[1] == 7) == pytest.approx(2 / 3, abs=0.03)


def test_a_local_table_is_fast_everywhere_and_stale_until_shipped() -> None:
    design = TableDesign("local", (("eu", 3), ("us", 3)), 2, 2)
    outlooks = evaluate(design, ages_ms=(30.0, 42.0 + SHIPMENT_LINGER_MS + TICK_MS))
    assert [outlooks[name].write_p50_ms for name in ("eu", "us", "ap")] == [7, 7, 209]
    assert list(outlooks["eu"].stale) == [0, 0]
    assert list(outlooks["us"].stale) == [1, 0]
    assert 0 < outlooks["eu"].rpo_ms - 47 - SHIPMENT_LINGER_MS <= TICK_MS
    assert (outlooks["ap"].served_by, outlooks["ap"].rpo_ms) == ("eu", 0)
    assert evaluate(design._replace(regions=(("eu", 3),)))["eu"].rpo_ms == inf


def test_a_strong_write_takes_the_way_through_its_home_region() -> None:
    design = build_majority_design("strong", MAJORITY)
    outlooks = evaluate(design)
    assert [outlooks[name].write_p50_ms for name in ("eu", "us", "ap")] == [87, 169, 289]
    assert {each.rpo_ms for each in outlooks.values()} == {0}
    without_eu = evaluate(design, MODEL.without(MODEL.list_nodes("eu")))
    assert {name: each.write_p50_ms for name, each in without_eu.items()} == {"us": 157, "ap": 309}


def test_two_equal_regions_stop_when_one_is_lost() -> None:
    design = build_majority_design("global", (("eu", 2), ("us", 2)))
    assert evaluate(design, MODEL.without(MODEL.list_nodes("us")))["eu"].p_failed == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ((), "regions: {eu: 3, us: 3, ap: 3}, r: 2, w: 2"),
        (("--rpo", "0"), "regions: {eu: 1, us: 1, ap: 1}, quorum: global"),
        (("--strong",), "regions: {eu: 1, us: 1, ap: 1}, conflict_rule: strong"),
        (("--rpo", "0", "--write-p99", "20ms"), None),
    ],
)
def test_tune_recommends_a_placement_that_survives_a_region(
    options: tuple[str, ...], expected: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(advice, "TRIALS", 1000)
    geography = "--fit", "lnkd-ssd", "--rtt", RTT, "--users", "eu=60%,us=30%,ap=10%"
    status, output = run("tune", *geography, "--survive", "1-region", "--json", *options)
    document = json.loads(output)
    assert status == (expected is None)
    assert expected in document["cluster_yml"] if expected else document["cluster_yml"] is None
    assert set(document["choices"][0]["by_region"]) == {"eu", "us", "ap"}


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (("tune", "--survive", "1-region", "--fit", "lnkd-ssd"), "--rtt"),
        (("tune", "--rtt", "eu:us=80,eu:ap=200"), "us:ap"),
        (("tune", "--rtt", "eu-us=80"), "eu-us"),
        (("tune", "--rtt", "eu:us=nan"), "number"),
        (("tune", "--rtt", "eu:us=80", "--users", "mars=1"), "mars"),
        (("predict", "--fit", "lnkd-ssd", "--fault", "lost-region"), "--rtt"),
        (("predict", "--rtt", "eu:us=80", "--fault", "lost-region", "--in", "mars"), "mars"),
        (("predict", "--rtt", "eu:us=80", "--regions", "eu:3,us:1"), "unequal"),
    ],
)
def test_bad_regions_are_usage_errors(arguments: tuple[str, ...], problem: str) -> None:
    status, output = run(*arguments)
    assert (status, problem in output) == (2, True)
