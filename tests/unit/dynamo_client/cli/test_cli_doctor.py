"""`dynamo doctor` against real nodes."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from drivers.served_console import serve_console
from processes.cluster_process import until
from typer.testing import CliRunner

from dynamo.transactions.storage import layout
from dynamo.wire.certificates import CertificateDirectory
from dynamo_client import connect
from dynamo_client.cli import app
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


async def run_doctor(cluster: LocalCluster, *options: str) -> tuple[int, str]:
    arguments = ["--seeds", cluster.seeds, *options, "doctor"]
    result = await asyncio.to_thread(CliRunner().invoke, app, arguments)
    return result.exit_code, result.stdout


def select(report: dict[str, Any], check: str) -> list[dict[str, Any]]:
    return [found for found in report["findings"] if found["check"] == check]


async def test_exit_status_follows_the_worst_finding() -> None:
    async with LocalCluster() as cluster:
        status, text = await run_doctor(cluster, "--json")
        report = json.loads(text)
        assert (status, report["verdict"], report["not_fully_checked"]) == (5, "warning", [])
        assert [found["node"] for found in select(report, "disks")] == ["n1", "n2", "n3"]
        assert "durability: fsync" in select(report, "disks")[0]["remedy"]

        await cluster.stop("n2")
        await cluster.stop("n3")
        await until(lambda: not cluster.node("n1").is_linked("n3"), "n1 has lost its peers")
        status, text = await run_doctor(cluster)
        assert status == 1
        assert "critical: No quorum for reads and writes" in text
        assert "dynamo member commit replace n2 NEW" in text


async def test_a_healthy_node_exits_with_zero(tmp_path: Path) -> None:
    async with LocalCluster(nodes=1, path=tmp_path) as cluster:
        status, text = await run_doctor(cluster, "--json")
    report = json.loads(text)
    machine = select(report, "disks") + select(report, "limits")  # this host may be short of either
    assert report["findings"] == machine
    assert status == (5 if machine else 0)


async def test_a_certificate_that_expires_within_a_week_is_critical() -> None:
    async with LocalCluster(nodes=1, secure=True) as cluster:
        tls, node_tls = cluster.tls, cluster.node("n1").tls
        CertificateDirectory(Path(tls.ca).parent).create_node("n1", days=3.5, force=True)
        node_tls.reload()
        status, text = await run_doctor(
            cluster, "--tls-ca", str(tls.ca), "--tls-cert", str(tls.cert)
        )
    assert status == 1
    assert "The certificate of n1 expires in 3 days" in text


def are_copies_confirmed(cluster: LocalCluster) -> bool:
    """Until then, `doctor` rightly says that a loss puts other tables at risk too."""
    statuses = [cluster.node(name).kernel.status() for name in cluster.names]
    return not any(group["unconfirmed"] for status in statuses for group in status["copies"])


async def test_doctor_and_console_name_what_a_loss_destroys() -> None:
    name = "orders-" + "x" * 60
    async with (
        LocalCluster() as cluster,
        serve_console(cluster) as console,
        connect(cluster.seeds) as db,
    ):
        await db.create_table(layout.name_items(name), n=1, conflict_rule="strong")
        await db.transactions.create_table(name)
        await until(lambda: are_copies_confirmed(cluster), "the owners have compared their copies")
        report = json.loads((await run_doctor(cluster, "--json"))[1])
        _, text = await run_doctor(cluster)
        page = await console.get("/console/failures", lambda page: name in page.text("losses"))
    nodes = [loss for loss in report["losses"] if loss["kind"] == "node"]
    assert [[each["tables"] for each in loss["impacts"]] for loss in nodes] == [[[name]]] * 3
    assert sum(loss["impacts"][0]["destroyed"] for loss in nodes) == report["partitions"]
    assert f"Loss of node n1, n2 or n3:\n  data lost in 85 to 86 of 256 partitions: {name}" in text
    assert f"`dynamo table alter {name} n=3`" in select(report, "redundancy")[0]["remedy"]
    assert f"node n1, n2 or n3 data lost {name}" in page.text("losses")


async def test_the_hosts_command_keeps_items_readable_without_a_whole_host() -> None:
    keys = [f"k{number}" for number in range(30)]
    async with LocalCluster(nodes=4) as cluster, connect(cluster.seeds) as db:
        await asyncio.gather(*(db.strong("ledger").put(key, key) for key in keys))
        command = ["--seeds", cluster.seeds, "member", "commit", "hosts", "n1=a", "n2=a", "--wait"]
        result = await asyncio.to_thread(CliRunner().invoke, app, command)
        assert result.exit_code == 0, result.output
        assert (
            "Loss of host a (n1, n2):\n  table and member changes blocked"
            in (await run_doctor(cluster))[1]
        )
        await cluster.stop("n1")
        await cluster.stop("n2")
        assert [(await db.strong("ledger").get(key)).value for key in keys] == keys
