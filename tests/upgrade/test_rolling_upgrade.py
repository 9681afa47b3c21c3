"""Upgrade a cluster from the last release, node by node, under load (`make test-upgrade`).

The release is taken from git history, so this test needs a full clone.
"""

import asyncio
import json
import os
import signal
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import yaml
from drivers.ddb_backups import back_up, read_items, restore, set_recovery, wait_until_active
from drivers.ddb_clients import create_client, create_table, wire
from plugins.stages import RELEASE
from processes import cluster_process
from processes.cluster_process import Program, free_port, run, until
from processes.gateway_process import GatewayProcess
from processes.past_releases import ROOT, python_for

from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN
from dynamo.transactions.storage.layout import name_items
from dynamo_bench.harness.releases import extract_release
from dynamo_bench.harness.stores import read_payloads
from dynamo_client import InvalidRequest, backups, connect

pytestmark = [pytest.mark.integration, pytest.mark.long, pytest.mark.exclusive]

NODES, US_NODES = ("n1", "n2", "n3"), ("us1", "us2", "us3")
PLACEMENTS = {"cart": "eu:3,us:3", "document": "eu:3,us:3", "ledger": "eu:2,us:2"}
ROUNDS_PER_STEP, MISSED = 10, 20
STEP_S, LIFE_S = 120, 900
"""The time limits of one step and of each process."""


class MixedCluster:
    """Three nodes, DynamoDB gateways and load clients, each on the old or the new release."""

    def __init__(self, directory):
        self.directory = directory
        self.python = {"old": python_for(directory / "release"), "new": python_for(ROOT)}
        self.port = free_port(len(NODES) + 1)  # The last node may have a second worker.
        self.seeds = ",".join(f"127.0.0.1:{self.port + i}" for i in range(len(NODES)))
        self.nodes, self.gateways, self.loads, self.archivers = {}, {}, {}, {}
        self.options = defaultdict(tuple)
        """What each start of a node, or of any "gateway", adds to its command."""

    async def bootstrap(self):
        await self.start_nodes()
        for release in self.python:
            await self.start_load(release, "upgrade_load.py", self.seeds, release)

    async def start_nodes(self):
        up = ("-m", "dynamo_node", "up", "--port", str(self.port), "--print-config")
        config = await run(*self.python["old"], *up, cwd=self.directory)
        (self.directory / "cluster.yml").write_text("\n".join(config.out))
        for name in NODES:
            await self.start(name, "old", "--bootstrap")

    async def add_second_region(self, release):
        """Start three nodes in us, and move the loads' tables there too."""
        port = free_port(len(US_NODES))
        nodes = {name: {"port": port + i, "region": "us"} for i, name in enumerate(US_NODES)}
        config = yaml.safe_load((self.directory / "cluster.yml").read_text())
        (self.directory / "us.yml").write_text(yaml.safe_dump({**config, "nodes": nodes}))
        for name in nodes:
            self.options[name] = ("--config", "us.yml")
            await self.start(name, release, "--join", self.seeds)
        add = ("region", "add", "us", "--config", f"{self.directory}/us.yml")
        assert (await self.dynamo(*add, release=release))[1]["regions"] == ["eu", "us"]
        for table, regions in PLACEMENTS.items():
            alter = ("table", "alter", table, f"regions={regions}", "--wait")
            status, moved = await self.dynamo(*alter, release=release)
            assert (status, moved["settling"]) == (0, False)
        await self.wait_for_progress()

    def start_archiver(self, release):
        command = ("-m", "dynamo_client.cli", "--seeds", self.seeds, "backup", "schedule")
        location = str(self.directory / "archive")
        self.archivers[release] = Program(*self.python[release], *command, location, "--continuous")

    async def stop_loads(self):
        """Each load checks what it wrote before it ends."""
        (self.directory / "stop").touch()
        for name, load in self.loads.items():
            assert await load.ended(STEP_S) == 0, "\n".join(load.err)
            print(f"{name}: {load.out[-1]} operations, none failed")

    async def start_load(self, release, script, *arguments):
        command = (*self.python[release], str(Path(__file__).with_name(script)), *arguments)
        load = Program(*command, cwd=self.directory)
        self.loads[f"{release} {script}"] = load
        await self.wait_for_progress()

    async def start_transactions(self, *releases):
        """Start a Python client and a DynamoDB gateway of each release, with their loads.

        Return the gateways' URLs.
        """
        urls = []
        for release in releases:
            await self.start_load(release, "transaction_load.py", self.seeds, release)
            urls.append(await self.start_gateway(release))
        await self.start_load("new", "dynamodb_load.py", *urls)
        return urls

    async def start_gateway(self, release):
        """Return its URL."""
        gateway = GatewayProcess(self.seeds, *self.options["gateway"], python=self.python[release])
        self.gateways[release] = gateway
        return await gateway.endpoint(STEP_S)

    async def start(self, name, release, *options):
        command = ("-m", "dynamo_node", "run", "--config", "cluster.yml", "--name", name)
        options += self.options[name]
        node = Program(*self.python[release], *command, *options, cwd=self.directory)
        self.nodes[name] = node
        await until(
            lambda: '"serving"' in node.all_output() or node.status is not None,
            f"{name} starts",
            STEP_S,
        )
        assert node.status is None, node.all_output()

    async def stop(self, name):
        os.kill(int((self.directory / "data" / name / "node.pid").read_text()), signal.SIGTERM)
        await self.nodes[name].ended()

    async def restart(self, name, release):
        await self.stop(name)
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

    async def write_while_stopped(self, name, gateway_url):
        """Make an old node miss MISSED strong items and DynamoDB items.

        Return the ids of their tables. No client reads the items afterwards.
        """
        gateway, tables = create_client(gateway_url), ["missed"]
        async with connect(self.seeds, timeout_ms=10_000) as db:
            await db.create_table("missed", conflict_rule="strong")
            table = await asyncio.to_thread(create_table, gateway)
            tables.append(name_items(table))
            await self.stop(name)
            for key in map(str, range(MISSED)):
                await db.strong("missed").put(key, key)
                await asyncio.to_thread(gateway.put_item, TableName=table, Item=wire(pk=key))
            ids = [(await db.tables())[each]["id"] for each in tables]
        await self.start(name, "old")
        await self.wait_for_progress()
        return ids

    async def count_stored(self, name, table_ids):
        """Stop a node, and return how many items of each table its store holds."""
        await self.stop(name)
        store = self.directory / "data" / name
        return await asyncio.to_thread(
            lambda: [len({key for key, _ in read_payloads(store, id)}) for id in table_ids]
        )

    async def active_versions(self):
        _, report = await self.dynamo("upgrade", "status")
        return {node["active"] for node in report["nodes"].values()}


@pytest.fixture(params=[RELEASE])
async def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_process, "LIFE_S", LIFE_S)
    extract_release(request.param, tmp_path, ROOT)
    mixed = MixedCluster(tmp_path)
    yield mixed
    for programs in (mixed.loads, mixed.archivers, mixed.gateways, mixed.nodes):
        for program in programs.values():
            program.signal(signal.SIGTERM)
        for program in programs.values():
            await program.ended(STEP_S)


async def test_upgrade_roll_back_and_finalize_without_a_failed_operation(cluster):
    await cluster.bootstrap()
    gateway_urls = await cluster.start_transactions("old", "new")
    missed = await cluster.write_while_stopped("n3", gateway_urls[0])
    for name in NODES[:2]:
        await cluster.restart(name, "new")
    await cluster.restart("n3", "new")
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

    # A rollback after finalize harms nothing: the old release refuses the data.
    with pytest.raises(AssertionError, match=f"uses protocol {PROTOCOL_MAX}"):
        await cluster.restart("n3", "old")
    await cluster.start("n3", "new")
    await cluster.wait_for_progress()
    assert '"partitions_missing": 0' in cluster.nodes["n3"].all_output(), "the node kept its data"

    await cluster.stop_loads()

    for name in NODES:
        assert await cluster.count_stored(name, missed) == [MISSED] * len(missed), name
        if name != "n3":
            await cluster.start(name, "new")

    # Without that data, an old node is refused by its peers.
    await cluster.start("n3", "old", "--data", "data/n3-empty")
    _, report = await cluster.dynamo("status")
    assert report["nodes"]["n1"]["peers"]["n3"] == "down"


async def test_regions_workers_and_backups_go_on_through_an_upgrade(cluster):
    cluster.options["n3"] = ("--workers", "2")
    cluster.options["gateway"] = ("--backup-location", str(cluster.directory / "backups"))
    await cluster.bootstrap()
    assert (await cluster.dynamo("transfers", "--wait", release="old"))[0] == 0
    assert (await cluster.dynamo("region", "init", "eu", release="old"))[0] == 0
    await cluster.add_second_region("old")
    old_gateway, new_gateway = map(create_client, await cluster.start_transactions("old", "new"))
    cluster.start_archiver("old")
    table, backup = await asyncio.to_thread(back_up_an_item, old_gateway)
    times = {"old": await write_and_archive(cluster, "old")}

    for name in US_NODES:
        await cluster.restart(name, "new")
    times["mixed"] = await write_and_archive(cluster, "mixed")
    cluster.start_archiver("new")
    for name in NODES:
        await cluster.restart(name, "new")
    cluster.archivers["old"].signal(signal.SIGTERM)
    await cluster.restart("n3", "old")
    await cluster.restart("n3", "new")
    assert "n3+1" in (await cluster.dynamo("status"))[1]["nodes"]
    assert await cluster.active_versions() == {PROTOCOL_MIN}
    assert await cluster.dynamo("upgrade", "finalize") == (0, {"finalized": True})
    times["new"] = await write_and_archive(cluster, "new")
    await cluster.stop_loads()

    async with connect(cluster.seeds, timeout_ms=10_000) as db:
        for stage, at in times.items():
            location = cluster.directory / "archive"
            await backups.restore_table(db, location, "ledger", as_table=stage, at=at)
            assert (await db.strong(stage).get("stage")).value == stage
    await asyncio.to_thread(check_gateway_backups, new_gateway, table, backup)


async def write_and_archive(cluster, stage):
    """Write to a strong item, and return a restorable time at which it has that value."""
    async with asyncio.timeout(STEP_S), connect(cluster.seeds, timeout_ms=10_000) as db:
        await db.strong("ledger").put("stage", stage)
        after = datetime.now(UTC) + timedelta(seconds=3)  # Points are 2 s apart.
        while True:
            with suppress(InvalidRequest):  # The first backup is not complete yet.
                periods = await backups.list_periods(db, cluster.directory / "archive")
                if periods and periods[-1].end > after:
                    return periods[-1].end
            await cluster.wait_for_progress()


def back_up_an_item(gateway):
    """Return a table with recovery on, and the ARN of a backup that lacks its last write."""
    table = create_table(gateway)
    set_recovery(gateway, table)
    gateway.put_item(TableName=table, Item=wire(pk="key", stage="backed up"))
    backup = back_up(gateway, table)
    gateway.put_item(TableName=table, Item=wire(pk="key", stage="latest"))
    return table, backup


def check_gateway_backups(gateway, table, backup):
    assert read_items(gateway, restore(gateway, backup)) == [wire(pk="key", stage="backed up")]
    gateway.restore_table_to_point_in_time(
        SourceTableName=table, TargetTableName="latest", UseLatestRestorableTime=True
    )
    wait_until_active(gateway, "latest")
    assert read_items(gateway, "latest") == [wire(pk="key", stage="latest")]


async def test_repair_works_in_both_directions_beside_a_release(cluster):
    """Only old nodes have what the new one misses, and only the new one has what they miss."""

    async def write(prefix):
        async with connect(cluster.seeds, timeout_ms=30_000) as db:
            for number in range(MISSED):
                await db.table("cart").put(f"{prefix} {number}", number, w=1)
            return (await db.tables())["cart"]["id"]

    await cluster.start_nodes()
    await cluster.stop("n3")
    await write("old")
    await cluster.start("n3", "new")
    assert (await cluster.dynamo("repair"))[0] == 0
    for name in NODES[:2]:
        await cluster.stop(name)
    table_id = await write("new")
    for name in NODES[:2]:
        await cluster.start(name, "old")
    status, report = await cluster.dynamo("repair")
    assert status == 0, report
    for name in ("n1", "n3"):
        status, report = await cluster.dynamo("doctor", "--can-stop", name, "--wait-s", "30")
        assert report["verdict"] != "unsafe", report
    for name in NODES:
        assert await cluster.count_stored(name, [table_id]) == [2 * MISSED], name
