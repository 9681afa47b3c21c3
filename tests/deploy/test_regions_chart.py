"""One release of the chart per region."""

import json

import pytest
import yaml
from deploy_files import CHART, Document, needs, run_tool

from dynamo.config import ClusterConfig
from dynamo.kernel.node_core import build_initial_topology
from dynamo_node.config.loader import parse
from dynamo_node.runtime.assembly import build_initial_ring

pytestmark = needs("helm")

EXAMPLE = CHART / "values-regions.yaml"
REGIONS = yaml.safe_load(EXAMPLE.read_text())["regions"]
ID = "ab" * 16


def render_config(at: str, values: Document) -> ClusterConfig:
    values = {"region": at, "clusterDomain": f"{at}.internal", "cluster": {"id": ID}} | values
    command = ("helm", "template", f"dynamo-{at}", CHART, "--namespace", "shop")
    text = run_tool(*command, "--values", EXAMPLE, "--values", "-", stdin=json.dumps(values))
    (found,) = (each for each in yaml.safe_load_all(text) if each and each["kind"] == "ConfigMap")
    return parse(found["data"]["cluster.yml"])


def test_all_releases_found_the_same_cluster() -> None:
    configs = [render_config(region["name"], {}) for region in REGIONS]
    plans = {build_initial_topology(build_initial_ring(at), at).encoded() for at in configs}
    assert len(plans) == len({config.fingerprint() for config in configs}) == 1
    assert configs[2].regions == ("eu", "us", "ap")
    assert (
        configs[0].node("dynamo-us-2").seed
        == "dynamo-us-2.dynamo-us-peers.shop.svc.us.internal:7400"
    )


def test_an_existing_region_scales_on_its_own() -> None:
    config = render_config("us", {"replicas": 5, "cluster": {"id": ID, "existing": True}})
    assert [node.region for node in config.nodes] == ["eu"] * 3 + ["us"] * 5 + ["ap"] * 3


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ({"cluster": {"id": ""}}, "the same cluster.id"),
        ({"tls": {"secretName": ""}}, "certificates from one CA"),
        ({"region": "sa"}, "is not in `regions`"),
        ({"region": ""}, "is not in `regions`"),
        ({"regions": []}, "is not in `regions`"),
        ({"region": "us"}, "but this is dynamo-eu"),
        ({"clusterDomain": "cluster.local"}, "check the namespace and clusterDomain"),
        ({"replicas": 5}, "has 3 replicas, not 5"),
        ({"regions": [*REGIONS, REGIONS[1] | {"name": "sa"}]}, "must be unique"),
    ],
)
def test_inconsistent_values_are_rejected(values: Document, problem: str) -> None:
    with pytest.raises(AssertionError, match=problem):
        render_config("eu", values)
