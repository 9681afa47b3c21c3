"""The status of regions, the cost of losing one, and the findings about them."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.config import TableConfig, builtin
from dynamo.limits import Limits
from dynamo.model.schema import founding_schema
from dynamo.model.types import NodeId, TableId
from dynamo.ring.joint import Rings
from dynamo.toolkit.health.diagnosis import diagnose
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.losses import Impact, LossModel
from dynamo.toolkit.health.regions import report_regions
from dynamo.toolkit.health.reports import (
    Diagnostics,
    NodeReport,
    NodeStatus,
    RegionView,
    Versions,
    Vitals,
)
from dynamo_node.observability.health import is_table_available
from dynamo_node.runtime.assembly import build_initial_ring

CART = TableConfig("cart", TableId(1), regions="eu:3,us:3,ap:3")
STOCK = TableConfig("stock", TableId(2), conflict_rule="strong", regions="eu:2,us:2,ap:1")
CARDS = TableConfig("cards", TableId(3), regions="eu:3")
HALVES = TableConfig("halves", TableId(4), conflict_rule="strong", regions="eu:2,us:2")
SKEWED = TableConfig("skewed", TableId(5), conflict_rule="strong", regions="us:2,ap:1")


def build_cluster(*tables, regions="eu,us,ap", down="", isolated="", lags=None, alter=None):
    """`down` lists prefixes of node names; `lags` has ms by (source, target)."""
    config = replace(builtin(3, regions=regions), tables=tables, partitions=64)
    ring = build_initial_ring(config)
    schema = founding_schema(tables, ring.slots)
    if alter:
        schema = schema.altered(tables[0].name, {"regions": alter}, 9, Limits())
    running = [node for node in config.nodes if not node.name.startswith((*down.split(),))]
    reports = {node.name: NodeReport("h:1") for node in config.nodes}
    for me in running:
        linked = [at for at in running if (at.region == isolated) == (me.region == isolated)]
        peers = {at.name: "up" if at in linked else "down" for at in config.nodes if at != me}
        views = {
            other: RegionView((lags or {}).get((other, me.region), 200), 1, 1)
            for other in config.regions
            if other != me.region
        }
        status = NodeStatus("serving", peers=peers, protocol=Versions(11, 11), regions=views)
        reports[me.name] = NodeReport("h:1", status, Diagnostics(vitals=Vitals()))
    return ClusterReport(Rings(ring), schema.effective_tables("eu"), reports)


def list_problems(cluster):
    return [(each.severity, each.problem) for _, each in diagnose(cluster).findings]


def test_the_loss_of_each_region_sorts_the_tables():
    lags = {("eu", "us"): 900, ("eu", "ap"): 300, ("us", "eu"): 50}
    eu, us, ap = report_regions(build_cluster(CART, STOCK, CARDS, HALVES, SKEWED, lags=lags)).losses
    assert (eu.serving, eu.stopped, eu.lost) == (
        ("cart", "skewed", "stock"),
        ("halves",),
        ("cards",),
    )
    assert (eu.unshipped, eu.unshipped_ms, eu.at_risk) == (("cart",), 300, ())
    assert (us.stopped, us.at_risk, us.unshipped_ms) == (("halves", "skewed"), ("skewed",), 50)
    assert (ap.stopped, ap.lost) == ((), ())
    assert not any(each.blocks_changes for each in (eu, us, ap))


def test_with_two_regions_only_the_older_one_decides_epochs():
    eu, us = report_regions(build_cluster(HALVES, regions="eu,us")).losses
    assert (eu.blocks_changes, us.blocks_changes) == (True, False)
    assert eu.stopped == us.stopped == ("halves",)
    assert diagnose(build_cluster(HALVES, regions="eu,us")).verdict() == "ok"


def test_a_region_that_is_away_is_one_finding_and_counts_in_other_losses():
    cluster = build_cluster(CART, STOCK, down="us")
    ((severity, problem),) = list_problems(cluster)
    assert severity == "warning"
    assert "Region us is away" in problem
    found = report_regions(cluster)
    assert [each.state for each in found.regions] == ["up", "away", "up"]
    assert {lag[:2] for lag in found.lags if lag.lag_ms is None} == {("eu", "us"), ("ap", "us")}
    assert (found.losses[0].stopped, found.losses[0].blocks_changes) == (("stock",), True)


def test_an_isolated_region_is_not_told_to_evict_the_others():
    findings = [each for _, each in diagnose(build_cluster(CART, down="us ap")).findings]
    assert [each.severity for each in findings] == ["critical", "warning", "warning"]
    assert not any("region evict" in each.remedy for each in findings)


def test_a_node_that_has_no_watermark_yet_reports_no_lag():
    cluster = build_cluster(CART, STOCK)
    for name in cluster.regions["us"]:
        cluster.nodes[name].status.regions["eu"] = RegionView(lag_ms=1_800_000_000_000)
    assert report_regions(cluster).lags[0][:3] == ("eu", "us", None)


def test_a_partition_is_reported_by_region():
    cluster = build_cluster(CART, isolated="ap", lags={("ap", "eu"): 600_000})
    ((_, problem),) = list_problems(cluster)
    assert "Region ap has no link to eu or us" in problem


def test_findings_name_lag_a_local_outage_and_placements():
    assert list_problems(build_cluster(CART, STOCK)) == []
    ((_, late),) = list_problems(build_cluster(CART, lags={("eu", "us"): 600_000}))
    assert "Region us is 10 min behind eu" in late
    problems = list_problems(build_cluster(CART, down="us1 us2"))
    assert any("Region us has no quorum" in problem for _, problem in problems)
    assert {severity for severity, _ in problems} == {"warning"}
    found = list_problems(build_cluster(CARDS, HALVES, SKEWED))
    assert [(severity, problem.split("table ")[1].split()[0]) for severity, problem in found] == [
        ("warning", "skewed:"),
        ("warning", "halves"),
        ("note", "cards"),
    ]


def test_a_region_that_is_still_copying_does_not_count_as_a_replica():
    found = report_regions(build_cluster(CARDS, STOCK, alter="eu:3,us:3"))
    assert found.tables[0] == ("cards", "local", {"eu": 3, "us": 3}, {"eu": 3})
    assert found.losses[0].lost == ("cards",)


@pytest.mark.compiled
@pytest.mark.slow
@given(st.data())
def test_impacts_on_a_local_table_match_a_count_of_each_partition(data):
    table = TableConfig("t", TableId(1), r=1, w=2, sloppy=False, regions="eu:2,us:2")
    cluster = build_cluster(table, regions="eu,us")
    lost = data.draw(st.sets(st.sampled_from(sorted(cluster.nodes))))
    left = [
        [len(set(owners[start : start + 2]) - lost) for start in (0, 3)]
        for owners in cluster.rings.ring.owners
    ]
    expected = Impact(
        sum(max(each) < 1 for each in left),
        sum(max(each) < 2 for each in left),
        sum(min(each) == 0 for each in left),
        sum(max(each) == 0 for each in left),
    )
    found = LossModel(cluster).assess(lost)
    assert [each.impact for each in found] == ([expected] if any(expected) else [])


def test_a_node_is_ready_by_the_nodes_of_its_own_region():
    cluster = build_cluster(CART, STOCK)
    cart, stock = cluster.tables
    isolated, scattered = ({*map(NodeId, at.split())} for at in ("eu1 eu2 eu3", "eu1 us1 ap1"))
    assert is_table_available(cart, cluster.rings, isolated)
    assert not is_table_available(stock, cluster.rings, isolated)
    assert not is_table_available(cart, cluster.rings, scattered)


def test_a_table_that_other_nodes_have_stopped_is_not_blamed_on_a_region():
    notes = TableConfig("notes", TableId(6), r=1, w=1, regions="us:1")
    losses = report_regions(build_cluster(notes, HALVES, down="eu us3")).losses
    (loss,) = [each for each in losses if each.region == "eu"]
    assert (loss.stopped, loss.unavailable, loss.serving) == (("halves",), ("notes",), ())
