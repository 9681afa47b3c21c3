"""Upgrade a cluster from the last release node by node, under load (`make test-upgrade`).

The release is taken from git history, so this test needs a full clone.
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from cluster_process import Program, free_port, run, until

from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN

pytestmark = [pytest.mark.integration, pytest.mark.long]

RELEASE = "3d7d69b"
ROOT = Path(__file__).parents[2]
LOAD = str(Path(__file__).with_name("upgrade_load.py"))
NODES = ("n1", "n2", "n3")
ROUNDS_PER_STEP = 20


def python_for(checkout):
    """Return the command that runs Python on a checkout's sources."""
    paths = [str(checkout / folder) for folder in (".", "node", "client", "protos")]
    return "env", f"PYTHONPATH={os.pathsep.join(paths)}", sys.executable, "-P"


def extract_release(directory):
    """Unpack the last release's sources and return their path."""
    archive = subprocess.check_output(["git", "archive", "--prefix=release/", RELEASE], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    return directory / "release"


class MixedCluster:
    """Three nodes and their load clients, each on the old or the new release."""

    def __init__(self, directory):
        self.directory = directory
        self.python = {"old": python_for(directory / "release"), "new": python_for(ROOT)}
        self.port = free_port(len(NODES))
        self.seeds = ",".join(f"127.0.0.1:{self.port + i}" for i in range(len(NODES)))
        self.nodes, self.loads = {}, {}

    async def bootstrap(self):
        up = ("-m", "dynamo_node", "up", "--port", str(self.port), "--print-config")
        config = await run(*self.python["old"], *up, cwd=self.directory)
        (self.directory / "cluster.yml").write_text("\n".join(config.out))
        for name in NODES:
            await self.start(name, "old", "--bootstrap")
        for release, python in self.python.items():
            self.loads[release] = Program(*python, LOAD, self.seeds, release)
        await self.wait_for_progress()

    async def start(self, name, release, *options):
        command = ("-m", "dynamo_node", "run", "--config", "cluster.yml", "--name", name)
        node = Program(*self.python[release], *command, *options, cwd=self.directory)
        self.nodes[name] = node
        await until(
            lambda: '"serving"' in node.all_output() or node.status is not None, f"{name} starts"
        )
        assert node.status is None, node.all_output()

    async def restart(self, name, release):
        os.kill(int((self.directory / "data" / name / "node.pid").read_text()), signal.SIGTERM)
        await self.nodes[name].ended()
        await self.start(name, release)
        await self.wait_for_progress()
        for node in self.nodes.values():
            assert node.status is None, node.all_output()
        assert '"partitions_missing": 0' in self.nodes[name].all_output(), "the node kept its data"

    async def wait_for_progress(self):
        for load in self.loads.values():
            target = len(load.out) + ROUNDS_PER_STEP
            await until(
                lambda load=load, target=target: len(load.out) >= target or load.status is not None,
                "the load makes progress",
            )
            assert load.status is None, "\n".join(load.err)

    async def dynamo(self, *arguments, release="new"):
        command = ("-m", "dynamo_client.cli", "--seeds", self.seeds, "--timeout-ms", "10000")
        done = await run(*self.python[release], *command, "--json", *arguments)
        return done.status, json.loads("\n".join(done.out))

    async def active_versions(self):
        _, report = await self.dynamo("upgrade", "status")
        return {node["active"] for node in report["nodes"].values()}


@pytest.fixture
async def cluster(tmp_path):
    extract_release(tmp_path)
    mixed = MixedCluster(tmp_path)
    yield mixed
    for program in (*mixed.loads.values(), *mixed.nodes.values()):
        program.signal(signal.SIGTERM)
        await program.ended()


async def test_upgrade_roll_back_and_finalize_without_a_failed_operation(cluster):
    await cluster.bootstrap()
    for name in NODES:
        await cluster.restart(name, "new")
    assert (await cluster.dynamo("table", "create", "added"))[0] == 0
    assert await cluster.active_versions() == {PROTOCOL_MIN}

    await cluster.restart("n2", "old")
    status, refusal = await cluster.dynamo("upgrade", "finalize")
    assert status == 1
    assert "n2" in refusal["reason"]
    for node in cluster.nodes.values():
        assert "protocol violation" not in node.all_output()

    await cluster.restart("n2", "new")
    assert await cluster.dynamo("upgrade", "finalize") == (0, {"finalized": True})
    await cluster.restart("n1", "new")
    assert await cluster.active_versions() == {PROTOCOL_MAX}
    assert (await cluster.dynamo("put", "added", "key", "value", release="old"))[0] == 0

    # A rollback after finalize harms nothing, because the old release refuses the data.
    with pytest.raises(AssertionError, match="the data is in format 3"):
        await cluster.restart("n3", "old")
    await cluster.start("n3", "new")
    await cluster.wait_for_progress()
    assert '"partitions_missing": 0' in cluster.nodes["n3"].all_output(), "the node kept its data"

    for release, load in cluster.loads.items():
        load.signal(signal.SIGTERM)
        assert await load.ended() == 0, "\n".join(load.err)
        print(f"{release} client: {load.out[-1]} operations, none failed")

    # Without that data, an old node is refused by its peers.
    cluster.nodes["n3"].signal(signal.SIGTERM)
    await cluster.nodes["n3"].ended()
    await cluster.start("n3", "old", "--data", "data/n3-empty")
    _, report = await cluster.dynamo("status")
    assert report["nodes"]["n1"]["peers"]["n3"] == "down"
