"""Schema and lint checks of the chart, the Compose file and the unit."""

import re
import sys
from pathlib import Path

import kubernetes_validate
import pytest
from chart_values import EVERYTHING
from deploy_files import CHART, UNIT, Document, needs, read_compose, render_chart, run_tool
from typer.main import get_command

from dynamo.toolkit.process.workers.pool import STOP_TIMEOUT_S
from dynamo_ddb.cli.commands import app
from dynamo_ddb.http.server import DRAIN_TIMEOUT_S
from dynamo_node.config.loader import load, parse

pytestmark = needs("helm", "docker-compose", "systemd-analyze")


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


def test_the_gateway_gets_its_backup_settings() -> None:
    pod = render_chart(EVERYTHING)["Deployment", "dynamo-dynamodb"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    serve = get_command(app).commands["serve"]
    options = serve.make_context("serve", container["command"][2:]).params
    assert options["backup_location"] == "s3://backups/prod"
    assert [*options["allow_bucket"]] == ["exports", "imports/incoming"]
    mounts = {mount["mountPath"] for mount in container["volumeMounts"]}
    files = "backup_key_file", "https_cert", "tls_cert"
    assert {str(Path(options[name]).parent) for name in files} <= mounts


@pytest.mark.parametrize("name", ["dynamo-dynamodb", "dynamo-backup"])
def test_an_eviction_leaves_a_gateway_and_an_archiver(name: str) -> None:
    objects = render_chart(EVERYTHING)
    budget, pods = (objects[kind, name]["spec"] for kind in ("PodDisruptionBudget", "Deployment"))
    assert budget["selector"] == pods["selector"]
    assert budget["maxUnavailable"] < pods["replicas"]


def test_a_gateway_leaves_its_service_before_it_drains() -> None:
    pod = render_chart(EVERYTHING)["Deployment", "dynamo-dynamodb"]["spec"]["template"]["spec"]
    assert pod["containers"][0]["lifecycle"]["preStop"]["exec"]["command"] == ["sleep", "15"]
    assert pod["terminationGracePeriodSeconds"] > 15 + max(DRAIN_TIMEOUT_S, STOP_TIMEOUT_S)


def test_the_pod_and_the_unit_leave_the_workers_to_their_node() -> None:
    objects = render_chart({"nodeDefaults": {"workers": 8}})
    config = parse(objects["ConfigMap", "dynamo"]["data"]["cluster.yml"])
    pods = objects["StatefulSet", "dynamo"]["spec"]
    assert (pods["replicas"], len(config.members)) == (3, 24)
    for file in (UNIT, UNIT.with_name("dynamo-ddb.service")):
        unit = dict(re.findall(r"^(\w+)=(.*)$", file.read_text(), re.MULTILINE))
        assert (unit["KillMode"], unit["OOMPolicy"]) == ("mixed", "continue")
        assert int(unit["TimeoutStopSec"]) > STOP_TIMEOUT_S
    assert pods["template"]["spec"]["terminationGracePeriodSeconds"] > STOP_TIMEOUT_S


def test_the_wait_for_a_safe_stop_leaves_time_to_drain() -> None:
    waiting, prompt = (
        render_chart({"safeStopWaitSeconds": wait_s})["StatefulSet", "dynamo"]["spec"]["template"]
        for wait_s in (90, 0)
    )
    hook = waiting["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"][-1]
    assert hook.endswith('doctor --can-stop "$POD_NAME" --wait-s 90')
    assert waiting["spec"]["terminationGracePeriodSeconds"] > 90 + STOP_TIMEOUT_S
    assert "lifecycle" not in prompt["spec"]["containers"][0]


def test_the_unit_and_compose_restart_a_hung_node() -> None:
    unit = dict(re.findall(r"^(\w+)=(.*)$", UNIT.read_text(), re.MULTILINE))
    assert unit["Restart"] == "on-failure"
    node = read_compose("compose.yml", "secure/compose.yml")["services"]["n1"]
    assert node["restart"] == "unless-stopped"
    assert node["environment"]["DYNAMO_NODE_WATCHDOG_S"] == unit["WatchdogSec"]
    assert int(unit["WatchdogSec"]) > STOP_TIMEOUT_S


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
        ({"cluster": {"id": "shop"}}, "cluster/id"),
        ({"cluster": {"partitions": 100}}, "cluster/partitions"),
        ({"authorization": "required", "tls": {"mode": "disabled"}}, "needs TLS"),
        ({"tls": {"secretName": "node"}}, "needs tls.adminSecretName"),
        (EVERYTHING | {"podMonitor": {"enabled": True}}, "needs podMonitor.clientSecretName"),
        ({"dynamodb": {"enabled": True}}, "needs authorization"),
    ],
)
def test_chart_rejects_bad_values(values: Document, problem: str) -> None:
    with pytest.raises(AssertionError, match=problem):
        render_chart(values)


@pytest.mark.parametrize("count", [1, 2, 3])
def test_compose_mounts_existing_files_and_publishes_on_loopback(count: int) -> None:
    model = read_compose(*["compose.yml", "secure/compose.yml", "dynamodb/compose.yml"][:count])
    for node in load(Path(model["configs"]["cluster"]["file"])).nodes:
        assert model["services"][node.address]["hostname"] == node.name
    for service in model["services"].values():
        assert {port["host_ip"] for port in service.get("ports", ())} <= {"127.0.0.1"}
        for volume in service.get("volumes", ()):
            assert volume["type"] == "volume" or Path(volume["source"]).is_file()


@pytest.mark.parametrize("file", sorted(UNIT.parent.glob("*.service")), ids=lambda file: file.stem)
def test_unit_passes_verification(tmp_path: Path, file: Path) -> None:
    unit = tmp_path / file.name.replace("@", "@n1")
    unit.write_text(file.read_text().replace("/opt/dynamo/bin", str(Path(sys.executable).parent)))
    assert run_tool("sh", "-c", 'systemd-analyze verify "$0" 2>&1', unit) == ""
