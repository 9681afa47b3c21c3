"""What a changed Helm value does to the nodes. test_changing_settings.py rolls out the results."""

import re
from functools import cache, reduce
from operator import attrgetter
from typing import Any

import pytest
from deploy_files import CHART, Document, needs_outside_ci, render_chart

from dynamo.config import NODES_MAX, SUPPORTED_PARTITIONS, ClusterConfig, Limits
from dynamo_node.config.loader import parse
from dynamo_node.network.exposure import check_exposure

pytestmark = needs_outside_ci("helm")

BASE: Document = {"tls": {"secretName": "node", "adminSecretName": "root"}}
VALUES = {
    "cluster.id": ("ab" * 8, "id", "ab" * 8),
    "cluster.partitions": (512, "partitions", 512),
    "cluster.foundingLimits": ({}, "founding_limits", Limits()),
    "limits": ({"value_bytes_max": 2 << 20}, "limits.value_bytes_max", 2 << 20),
    "timing": ({"tombstone_age_ms": 10**9}, "timing.tombstone_age_ms", 10**9),
    "tables": ({"cart": {}}, "table.name", "cart"),
    "nodeDefaults": ({"port": 7400, "workers": 2}, "node.workers", 2),
    "console": ({"access": "open"}, "security.console.access", "open"),
    "tls.mode": ("optional", "security.tls.mode", "optional"),
    "authorization": ("permissive", "security.authorization", "permissive"),
    "encryption.secretName": ("k", "security.encryption_key_file", "/etc/dynamo-encryption/keys"),
    "clusterDomain": ("other", "node.address", "dynamo-0.dynamo-peers.shop.svc.other"),
}
"""By Helm value: a new value, and the setting and value that the nodes then get."""
MEMBERS = {"replicas", "region", "regions"}
"""These add and remove members: test_deployment_lifecycle.py and test_regions_chart.py."""


def render_nodes(values: Document) -> tuple[ClusterConfig, Document]:
    objects = render_chart(values)
    config = parse(objects["ConfigMap", "dynamo"]["data"]["cluster.yml"])
    return config, objects["StatefulSet", "dynamo"]["spec"]["template"]


@cache
def render_base_pod() -> Document:
    return render_nodes(BASE)[1]


def read_setting(config: ClusterConfig, path: str) -> Any:
    section, _, name = path.partition(".")
    if section in ("node", "table"):
        return getattr(getattr(config, f"{section}s")[0], name)
    return attrgetter(path)(config)


def test_every_value_that_reaches_the_nodes_has_a_case() -> None:
    text = (CHART / "templates/_helpers.tpl").read_text().partition('define "dynamo.settings"')[2]
    text += (CHART / "templates/configmap.yaml").read_text()
    assert {*re.findall(r"\.Values\.([\w.]+)", text), "clusterDomain"} == {*VALUES, *MEMBERS}


@pytest.mark.parametrize("name", VALUES)
def test_a_value_changes_its_setting_and_restarts_the_pods(name: str) -> None:
    value, setting, expected = VALUES[name]
    values = reduce(lambda inner, key: {key: inner}, reversed(name.split(".")), value)
    config, pod = render_nodes(values | {"tls": BASE["tls"] | values.get("tls", {})})
    assert read_setting(config, setting) == expected
    assert pod != render_base_pod()


@pytest.mark.parametrize(
    "name",
    ["port", "listen_port", "grpc_port", "metrics_port", "address", "listen_address", "data"],
)
def test_a_setting_that_the_chart_depends_on_is_refused(name: str) -> None:
    with pytest.raises(AssertionError, match=f"nodeDefaults.{name} is set by the chart"):
        render_chart({"nodeDefaults": {name: 9000 if name.endswith("port") else "other"}})


@pytest.mark.parametrize("mode", [None, "optional", "disabled"])
def test_the_pods_trust_the_network_only_if_told_to(mode: str | None) -> None:
    config, pod = render_nodes({"tls": {"mode": mode}} if mode else {})
    names = {each["name"] for each in pod["spec"]["containers"][0]["env"]}
    assert ("DYNAMO_NODE_ALLOW_UNAUTHENTICATED" in names) == (mode is not None)
    assert (config.security.tls is None) == (mode == "disabled")
    if mode is None:
        check_exposure(config.security, config.nodes[0], allows_unauthenticated=False)


def test_the_chart_creates_certificates_only_if_it_is_given_none() -> None:
    cases = [{}, BASE, {"tls": {"mode": "disabled"}}]
    assert [("Job", "dynamo-tls") in render_chart(each) for each in cases] == [True, False, False]


def build_sized_values(partitions: int, nodes: int, *, exists: bool = False) -> Document:
    regions = [
        {"name": "eu", "release": "dynamo", "domain": "shop.svc.cluster.local", "replicas": 3},
        {"name": "us", "release": "dynamo-us", "domain": "us.internal", "replicas": nodes - 3},
    ]
    cluster = {"id": "ab" * 8, "partitions": partitions, "existing": exists}
    return BASE | {"cluster": cluster, "region": "eu", "regions": regions}


def test_the_largest_supported_cluster_installs() -> None:
    assert render_chart(build_sized_values(SUPPORTED_PARTITIONS, NODES_MAX))


@pytest.mark.parametrize(
    ("partitions", "nodes", "limit"),
    [
        (2 * SUPPORTED_PARTITIONS, 6, f"{SUPPORTED_PARTITIONS} partitions"),
        (256, NODES_MAX + 1, f"{NODES_MAX} nodes"),
    ],
)
def test_only_an_existing_cluster_may_be_larger(partitions: int, nodes: int, limit: str) -> None:
    values = build_sized_values(partitions, nodes)
    with pytest.raises(AssertionError, match=f"up to {limit}"):
        render_chart(values)
    assert render_chart(values, "--is-upgrade")
    assert render_chart(build_sized_values(partitions, nodes, exists=True))


def test_a_hung_node_is_killed_after_about_two_minutes() -> None:
    pod = render_base_pod()["spec"]
    probe = pod["containers"][0]["livenessProbe"]
    grace_s = (pod | probe)["terminationGracePeriodSeconds"]
    assert probe["periodSeconds"] * probe["failureThreshold"] + grace_s == 130
