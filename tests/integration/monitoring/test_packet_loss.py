"""`dynamo doctor` while a firewall drops packets, in a network namespace of its own."""

import asyncio
import os
import shutil
import socket
import subprocess
import sys
from dataclasses import replace

import pytest
from drivers.doctor_checks import Doctor
from processes.cluster_process import ENVIRONMENT

from dynamo.config import PRESETS, builtin
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.integration, pytest.mark.long, pytest.mark.external]


def drop_packets(*ports: int) -> None:
    """Drop 10 % of the packets to and from these ports."""
    matches = [f"tcp {side} {port}" for port in ports for side in ("sport", "dport")]
    rules = "".join(f"{match} numgen random mod 10 == 0 drop\n" for match in matches)
    table = f"table ip lossy {{\nchain in {{ type filter hook input priority 0\n{rules}}}\n}}\n"
    subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)


async def examine_idle_cluster() -> None:
    async with LocalCluster(config=replace(builtin(3), timing=PRESETS["lan"])) as cluster:
        doctor = Doctor(cluster.config.node("n1").seed, "--timeout-ms", "10000")
        await doctor.until(lambda report: report["checks"]["links"] == "ok")
        async with doctor.turns_red("links", "The links of n3 lose"):
            drop_packets(cluster.config.node("n3").port)  # The lower name dials.
        report = await doctor.until(lambda report: report["status"] == 1, "--can-stop", "n1")
        assert "n3 (" in report["blockers"][0]


@pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("unshare", "ip", "nft"))),
    reason="needs root, unshare, ip and nft",
)
def test_a_node_with_lossy_links_is_named() -> None:
    script = 'ip link set lo up && exec "$0" "$1"'
    command = ["unshare", "--net", "sh", "-c", script, sys.executable, __file__]
    subprocess.run(command, check=True, timeout=180, env=ENVIRONMENT)


if __name__ == "__main__":
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "needs a namespace"
    asyncio.run(examine_idle_cluster())
