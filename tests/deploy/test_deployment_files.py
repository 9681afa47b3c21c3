"""Schema and lint checks of the chart, the Compose file and the unit."""

import sys
from pathlib import Path

import kubernetes_validate
import pytest
from deploy_files import CHART, UNIT, Document, needs, read_compose, render_chart, run_tool

from dynamo_node.config.loader import load, parse

pytestmark = needs("helm", "docker-compose", "systemd-analyze")

EVERYTHING = {
    "replicas": 5,
    "cluster": {"id": "1234567890123456", "existing": True},
    "tables": {"cart": {"n": 3, "ttl": "30d"}},
    "timing": {"preset": "wan"},
    "nodeDefaults": {"limits": {"memory_table_bytes_max": 268435456}},
    "storage": {"storageClassName": "fast"},
    "placement": {"onePodPerHost": False, "tolerations": [{"operator": "Exists"}]},
    "tls": {"secretName": "node", "adminSecretName": "root"},
    "authorization": "required",
    "encryption": {"secretName": "keys"},
    "podMonitor": {"enabled": True, "clientSecretName": "prometheus", "labels": {"team": "a"}},
    "extraEnv": [{"name": "TZ", "value": "UTC"}],
}


def test_chart_passes_lint() -> None:
    assert "0 chart(s) failed" in run_tool("helm", "lint", "--strict", CHART)


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_chart_renders_valid_objects_and_configuration(values: Document) -> None:
    objects = render_chart(values)
    for (kind, _), each in objects.items():
        if kind != "PodMonitor":  # a custom resource, whose schema comes with its operator
            kubernetes_validate.validate(each, "1.35", strict=True)
    config = parse(objects["ConfigMap", "dynamo"]["data"]["cluster.yml"])
    assert len(config.nodes) == objects["StatefulSet", "dynamo"]["spec"]["replicas"]


def test_selectors_match_the_nodes_and_not_the_hook() -> None:
    objects = render_chart({})
    node, hook = (
        objects[key]["spec"]["template"]["metadata"]["labels"].items()
        for key in (("StatefulSet", "dynamo"), ("Job", "dynamo-scale-down"))
    )
    for selector in (
        objects["Service", "dynamo"]["spec"]["selector"],
        objects["Service", "dynamo-peers"]["spec"]["selector"],
        objects["PodDisruptionBudget", "dynamo"]["spec"]["selector"]["matchLabels"],
    ):
        assert selector.items() <= node
        assert not selector.items() <= hook


def test_settings_restart_the_pods_but_scaling_does_not() -> None:
    default, scaled, changed = (
        render_chart(values)["StatefulSet", "dynamo"]["spec"]["template"]
        for values in ({}, {"replicas": 7}, {"timing": {"preset": "wan"}})
    )
    assert default == scaled != changed


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ({"replicas": 0}, "replicas"),
        ({"replica": 5}, "replica"),
        ({"replicas": 65}, "too few for 65 replicas"),
        ({"cluster": {"id": "shop"}}, "cluster/id"),
        ({"cluster": {"partitions": 100}}, "cluster/partitions"),
        ({"authorization": "required"}, "needs TLS"),
        ({"tls": {"secretName": "node"}}, "needs tls.adminSecretName"),
        (EVERYTHING | {"podMonitor": {"enabled": True}}, "needs podMonitor.clientSecretName"),
    ],
)
def test_chart_rejects_bad_values(values: Document, problem: str) -> None:
    with pytest.raises(AssertionError, match=problem):
        render_chart(values)


@pytest.mark.parametrize("files", [["compose.yml"], ["compose.yml", "secure/compose.yml"]])
def test_compose_mounts_existing_files_and_publishes_on_loopback(files: list[str]) -> None:
    model = read_compose(*files)
    for node in load(Path(model["configs"]["cluster"]["file"])).nodes:
        assert model["services"][node.address]["hostname"] == node.name
    for service in model["services"].values():
        assert {port["host_ip"] for port in service.get("ports", ())} <= {"127.0.0.1"}
        for volume in service.get("volumes", ()):
            assert volume["type"] == "volume" or Path(volume["source"]).is_file()


def test_unit_passes_verification(tmp_path: Path) -> None:
    unit = tmp_path / UNIT.name.replace("@", "@n1")
    unit.write_text(UNIT.read_text().replace("/opt/dynamo/bin", str(Path(sys.executable).parent)))
    assert run_tool("sh", "-c", 'systemd-analyze verify "$0" 2>&1', unit) == ""
