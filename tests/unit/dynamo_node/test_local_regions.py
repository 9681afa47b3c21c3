"""The built-in cluster with regions: `dynamo-node up --regions` and its in-process form."""

from dataclasses import replace

import pytest
from typer.testing import CliRunner

from dynamo.config import ConfigError, builtin
from dynamo.kernel.node_core import build_initial_topology
from dynamo.wire import Hello
from dynamo.wire.shaping import Shape, shape_to
from dynamo_node.cli.commands import app
from dynamo_node.config.loader import parse
from dynamo_node.local.cluster_directory import ClusterDirectory
from dynamo_node.local.wan import add_wan_delay
from dynamo_node.runtime.assembly import build_initial_ring


def print_config(*options):
    result = CliRunner().invoke(app, ["up", "--print-config", *options], catch_exceptions=False)
    return parse(result.stdout)


def test_up_names_nodes_by_region_and_replicates_the_tables():
    config = print_config("--regions", "eu, us,ap-1", "--nodes", "2")
    assert [node.name for node in config.nodes] == ["eu1", "eu2", "us1", "us2", "ap-1-1", "ap-1-2"]
    assert config.table("cart").regions == (("eu", 2), ("us", 2), ("ap-1", 2))
    assert config.table("ledger").regions == (("eu", 2), ("us", 2), ("ap-1", 1))


@pytest.mark.parametrize("nodes", [1, 2, 3])
@pytest.mark.parametrize("count", range(2, 9))
def test_no_region_holds_a_majority_of_the_strong_table(count, nodes):
    ledger = builtin(nodes, regions=list("abcdefgh"[:count])).table("ledger")
    largest = max(replicas for _, replicas in ledger.regions)
    assert largest < ledger.w
    assert (ledger.n - largest >= ledger.w) == (count > 2)


@pytest.mark.parametrize("regions", ["", "eu,", "eu,eu", "e/u", "eu:3", "a,b,c,d,e,f,g,h,i"])
def test_bad_regions_are_refused(regions):
    with pytest.raises(ConfigError) as raised:
        print_config("--regions", regions)
    assert raised.value.path == "--regions"


def test_wan_delay_is_split_between_nodes_and_whole_for_clients():
    config = print_config("--regions", "eu,us", "--nodes", "2", "--wan-ms", "80")
    assert config.node("eu1").shaping.delays_ms == {"us": 80, "us1": 40, "us2": 40}
    clients = [Hello("client", "c", b"", region=region) for region in ("us", "eu", "")]
    assert [shape_to(at, config.node("eu1").shaping) for at in clients] == [Shape(80), None, None]


@pytest.mark.parametrize(("regions", "ms"), [("eu", 80), ("eu,us", -1), ("eu,us", float("nan"))])
def test_bad_wan_delay_is_refused(regions, ms):
    with pytest.raises(ConfigError):
        add_wan_delay(builtin(regions=regions), ms)


def test_a_directory_with_regions_says_how_to_start_it(tmp_path):
    ClusterDirectory(tmp_path).adopt(builtin(regions="eu,us"))
    with pytest.raises(ConfigError, match="--config"):
        ClusterDirectory(tmp_path).adopt(builtin())


def test_founders_that_disagree_on_a_region_have_different_plans():
    config = replace(builtin(2, regions="eu,us"), tables=())
    first, second, *others = config.nodes
    moved = replace(config, nodes=(first, replace(second, region="us"), *others))
    plans = {build_initial_topology(build_initial_ring(c), c).encoded() for c in (config, moved)}
    assert len(plans) == 2


@pytest.mark.slow
@pytest.mark.dynamo(nodes=1, regions="eu,us,ap")
def test_the_fixture_keeps_serving_without_a_region(dynamo_cluster, dynamo_db):
    dynamo_cluster.stop("ap1")
    ledger = dynamo_db.strong("ledger")
    ledger.put("k", b"v")
    assert ledger.get("k").value == b"v"
