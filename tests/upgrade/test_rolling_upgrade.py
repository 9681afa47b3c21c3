"""Upgrade a cluster from each release, node by node, under load (`make test-upgrade`).

The releases are taken from git history, so this test needs a full clone.
"""

import json
import os
import re
import signal
from pathlib import Path

import cluster_process
import pytest
import yaml
from cluster_process import Program, free_port, run, until

from dynamo.protocol import PROTOCOL_10, PROTOCOL_MAX, PROTOCOL_MIN
from dynamo_bench.harness.releases import build_python_command, extract_release

pytestmark = [pytest.mark.integration, pytest.mark.long]

FIRST_RELEASE = "3d7d69b"
RELEASES = {FIRST_RELEASE: PROTOCOL_MIN, "1f54060": PROTOCOL_10}
"""The protocol by commit."""
ROOT = Path(__file__).parents[2]
NODES = ("n1", "n2", "n3")
ROUNDS_PER_STEP = 10
STEP_S, LIFE_S = 120, 900
"""The time limits of one step and of each process."""


def python_for(checkout):
    """Return the command that runs Python on a checkout's sources."""
    return build_python_command(checkout, ROOT / "tests" / "support")


class MixedCluster:
    """Three nodes, DynamoDB gateways and load clients, each on the old or the new release."""

    def __init__(self, directory, old_protocol):
        self.directory, self.old_protocol = directory, old_protocol
        self.python = {"old": python_for(directory / "release"), "new": python_for(ROOT)}
        self.port = free_port(len(NODES))
        self.seeds = ",".join(f"127.0.0.1:{self.port + i}" for i in range(len(NODES)))
        self.nodes, self.gateways, self.loads = {}, {}, {}

    async def bootstrap(self):
        up = ("-m", "dynamo_node", "up", "--port", str(self.port), "--print-config")
        config = await run(*self.python["old"], *up, cwd=self.directory)
        (self.directory / "cluster.yml").write_text("\n".join(config.out))
        for name in NODES:
            await self.start(name, "old", "--bootstrap")
        for release in self.python:
            await self.start_load(release, "upgrade_load.py", self.seeds, release)

    async def start_load(self, release, script, *arguments):
        command = (*self.python[release], str(Path(__file__).with_name(script)), *arguments)
        load = Program(*command, cwd=self.directory)
        self.loads[f"{release} {script}"] = load
        await self.wait_for_progress()

    async def start_transactions(self, *releases):
        """Start a Python client and a DynamoDB gateway of each release, with their loads."""
        urls = []
        for release in releases:
            await self.start_load(release, "transaction_load.py", self.seeds, release)
            urls.append(await self.start_gateway(release))
        await self.start_load("new", "dynamodb_load.py", *urls)

    async def start_gateway(self, release):
        """Return its URL."""
        command = ("-m", "dynamo_ddb", "serve", "--seeds", self.seeds, "--port", "0")
        gateway = self.gateways[release] = Program(*self.python[release], *command)

        def find_url():
            assert gateway.status is None, gateway.all_output()
            return re.search(r"http://127\.0\.0\.1:\d+", gateway.all_output())

        await until(find_url, "the gateway starts", STEP_S)
        return find_url()[0]

    async def start(self, name, release, *options):
        command = ("-m", "dynamo_node", "run", "--config", "cluster.yml", "--name", name)
        node = Program(*self.python[release], *command, *options, cwd=self.directory)
        self.nodes[name] = node
        await until(
            lambda: '"serving"' in node.all_output() or node.status is not None,
            f"{name} starts",
            STEP_S,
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
        targets = {load: len(load.out) + ROUNDS_PER_STEP for load in self.loads.values()}

        def has_progressed():
            for load in targets:
                assert load.status is None, "\n".join(load.err)
            return all(len(load.out) >= target for load, target in targets.items())

        await until(has_progressed, "the loads make progress", STEP_S)

    async def dynamo(self, *arguments, release="new"):
        command = ("-m", "dynamo_client.cli", "--seeds", self.seeds, "--timeout-ms", "10000")
        done = await run(*self.python[release], *command, "--json", *arguments, seconds=STEP_S)
        return done.status, json.loads("\n".join(done.out))

    async def active_versions(self):
        _, report = await self.dynamo("upgrade", "status")
        return {node["active"] for node in report["nodes"].values()}


@pytest.fixture(params=RELEASES)
async def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_process, "LIFE_S", LIFE_S)
    extract_release(request.param, tmp_path, ROOT)
    mixed = MixedCluster(tmp_path, RELEASES[request.param])
    yield mixed
    for programs in (mixed.loads, mixed.gateways, mixed.nodes):
        for program in programs.values():
            program.signal(signal.SIGTERM)
        for program in programs.values():
            await program.ended(STEP_S)


async def test_upgrade_roll_back_and_finalize_without_a_failed_operation(cluster):
    await cluster.bootstrap()
    has_transactions = cluster.old_protocol >= PROTOCOL_10
    if has_transactions:
        await cluster.start_transactions("old", "new")
    for name in NODES:
        await cluster.restart(name, "new")
    assert (await cluster.dynamo("table", "create", "added"))[0] == 0
    assert await cluster.active_versions() == {cluster.old_protocol}

    await cluster.restart("n2", "old")
    status, refusal = await cluster.dynamo("upgrade", "finalize")
    assert status == 1
    assert "n2" in refusal["reason"]
    for node in cluster.nodes.values():
        assert "protocol violation" not in node.all_output()

    await cluster.restart("n2", "new")
    assert await cluster.dynamo("upgrade", "finalize") == (0, {"finalized": True})
    if not has_transactions:
        await cluster.start_transactions("new")
    await cluster.restart("n1", "new")
    assert await cluster.active_versions() == {PROTOCOL_MAX}
    assert (await cluster.dynamo("put", "added", "key", "value", release="old"))[0] == 0

    # A rollback after finalize harms nothing, because the old release refuses the data.
    with pytest.raises(AssertionError, match=f"the data is in format|uses protocol {PROTOCOL_MAX}"):
        await cluster.restart("n3", "old")
    await cluster.start("n3", "new")
    await cluster.wait_for_progress()
    assert '"partitions_missing": 0' in cluster.nodes["n3"].all_output(), "the node kept its data"

    (cluster.directory / "stop").touch()
    for name, load in cluster.loads.items():
        assert await load.ended(STEP_S) == 0, "\n".join(load.err)
        print(f"{name}: {load.out[-1]} operations, none failed")

    # Without that data, an old node is refused by its peers.
    cluster.nodes["n3"].signal(signal.SIGTERM)
    await cluster.nodes["n3"].ended()
    await cluster.start("n3", "old", "--data", "data/n3-empty")
    _, report = await cluster.dynamo("status")
    assert report["nodes"]["n1"]["peers"]["n3"] == "down"


@pytest.mark.parametrize("cluster", ["1f54060"], indirect=True)
async def test_an_upgraded_cluster_gains_regions_without_a_failed_operation(cluster):
    await cluster.bootstrap()
    await cluster.start_transactions("old", "new")
    for name in NODES:
        await cluster.restart(name, "new")
    status, refusal = await cluster.dynamo("region", "init", "eu")
    assert (status, "upgrade finalize" in str(refusal)) == (2, True)
    assert (await cluster.dynamo("upgrade", "finalize"))[0] == 0
    assert (await cluster.dynamo("region", "init", "eu"))[1]["regions"] == ["eu"]
    await cluster.wait_for_progress()
    await cluster.restart("n1", "new")

    port = free_port(len(NODES))
    nodes = {f"us{i + 1}": {"port": port + i, "region": "us"} for i in range(len(NODES))}
    config = yaml.safe_load((cluster.directory / "cluster.yml").read_text())
    (cluster.directory / "us.yml").write_text(yaml.safe_dump({**config, "nodes": nodes}))
    for name in nodes:
        await cluster.start(name, "new", "--config", "us.yml", "--join", cluster.seeds)
    added = await cluster.dynamo("region", "add", "us", "--config", f"{cluster.directory}/us.yml")
    assert added[1]["regions"] == ["eu", "us"]
    for table, regions in ("cart", "eu:3,us:3"), ("document", "eu:3,us:3"), ("ledger", "eu:2,us:2"):
        status, moved = await cluster.dynamo(
            "table", "alter", table, f"regions={regions}", "--wait"
        )
        assert (status, moved["settling"]) == (0, False)
    await cluster.wait_for_progress()

    (cluster.directory / "stop").touch()
    for load in cluster.loads.values():
        assert await load.ended(STEP_S) == 0, "\n".join(load.err)
