"""`dynamo doctor` names exactly the tables that fail, also while their nodes respond."""

import asyncio
import shutil
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from drivers.doctor_checks import Doctor
from processes.cluster_process import until

from dynamo.config import NodeLimits, builtin
from dynamo.kernel.handshake import RolledBack
from dynamo_client import Unavailable, connect
from dynamo_client.cli import member_change
from dynamo_client.cli.commands import doctor
from dynamo_node import LocalCluster
from dynamo_node.network.discovery import Discovery
from dynamo_node.runtime.assembly import running_node

pytestmark = pytest.mark.integration

NAMES = ("catalog", "ledger", "session")
"""A table with R = 1, a strong one, and one with R = W = 2."""
CONFIG = replace(builtin(), partitions=16, tables=tuple(map(builtin().table, NAMES)))
WRITES = {(name, "writes") for name in NAMES}
STRONG = {("ledger", "reads"), ("ledger", "writes")}
SESSION = {("session", "reads"), ("session", "writes")}

Failures = set[tuple[str, str]]


@pytest.fixture(autouse=True)
def report_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor, "SETTLE_S", 0)


async def require_agreement(cluster: LocalCluster, expected: Failures, remedy: str = "") -> None:
    def list_reported(report: dict[str, Any]) -> Failures:
        return {
            (table, what)
            for each in report["findings"]
            for table in each["tables"]
            for what in ("reads", "writes")
            if what in each["problem"] and remedy in each["remedy"]
        }

    async def send(name: str, what: str) -> None:
        table = db.strong(name) if name == "ledger" else db.table(name)
        limit = {"timeout_ms": 1000} if (name, what) in expected else {}
        try:
            await (table.get("absent", **limit) if what == "reads" else table.put("k", 1, **limit))
        except Unavailable:
            failed.add((name, what))

    failed: Failures = set()
    async with connect(cluster.seeds) as db:
        await asyncio.gather(*(send(name, what) for name in NAMES for what in ("reads", "writes")))
    assert failed == expected
    await Doctor(cluster.seeds).until(lambda report: list_reported(report) == expected)


@pytest.mark.parametrize(
    ("settings", "expected", "remedy"),
    [
        ({"durability": "interval"}, STRONG, "Restart n2, n3 with `durability: fsync`."),
        ({"limits": NodeLimits(disk_reserve_bytes=1 << 60)}, WRITES, "Give n2, n3 more disk space"),
    ],
)
async def test_nodes_that_refuse_requests(
    tmp_path: Path, settings: dict[str, Any], expected: Failures, remedy: str
) -> None:
    cluster = LocalCluster(path=tmp_path, config=CONFIG)
    healthy, (first, *others) = cluster.config, cluster.config.nodes
    cluster.config = replace(healthy, nodes=(first, *(replace(at, **settings) for at in others)))
    async with cluster:
        await require_agreement(cluster, expected, remedy)
        cluster.config = healthy
        for node in others:
            await cluster.stop(node.name)
            await cluster.start(node.name)
        await require_agreement(cluster, set())


async def test_a_rebuilding_node_beside_a_stopped_one(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster:
        await require_agreement(cluster, set())
        await cluster.stop("n2")
        await cluster.stop("n3")
        shutil.rmtree(tmp_path / "n3")
        async with running_node(cluster.config, "n3", bootstrap=False) as n3:
            await until(lambda: n3.is_linked("n1"), "n3 links")
            await require_agreement(cluster, STRONG | SESSION, "Start n2.")
            assert "rebuild_waits_for" not in n3.kernel.status()
            assert n3.kernel.status()["rebuild_cannot_reach"] == ["n2"]
            await cluster.start("n2")
            await until(n3.is_serving, "n3 has rebuilt", 60)
            await require_agreement(cluster, set())


@pytest.mark.rotating
@pytest.mark.parametrize("nodes", [3, 5])
async def test_rebuilds_that_wait_for_each_other(tmp_path: Path, nodes: int) -> None:
    def list_remedies(report: dict[str, Any]) -> str:
        return " ".join(at["remedy"] for at in report["findings"] if "session" in at["tables"])

    config, keys = replace(CONFIG, nodes=builtin(nodes).nodes), [f"k{at}" for at in range(40)]
    async with LocalCluster(path=tmp_path, config=config) as cluster, connect(cluster.seeds) as db:
        for key in keys:
            await db.table("session").put(key, key, w=3)
        for name in "n2", "n3":
            await cluster.stop(name)
            shutil.rmtree(tmp_path / name)
        async with (
            running_node(cluster.config, "n2", bootstrap=False) as n2,
            running_node(cluster.config, "n3", bootstrap=False) as n3,
        ):
            await Doctor(cluster.seeds).until(
                lambda report: list_remedies(report).startswith("Run `dynamo member force n2 n3`.")
            )
            assert (await member_change.force(db, ["n2", "n3"], yes=True)).status == 0
            await until(lambda: n2.is_serving() and n3.is_serving(), "both have rebuilt", 60)
            assert [(await db.table("session").get(key)).value for key in keys] == keys
            await Doctor(cluster.seeds).until_quiet("quorums", "")


@pytest.mark.parametrize(
    ("cause", "expected"),
    [
        ("bootstrap", "New disks of n2, n3 were started with `--bootstrap`"),
        ("snapshot", "The disks of n2, n3 were reverted to snapshots"),
        ("snapshot of a replaced disk", "The disks of n2, n3 were reverted to snapshots"),
    ],
)
async def test_why_strong_tables_wait_for_consent(
    tmp_path: Path, cause: str, expected: str
) -> None:
    def list_causes(report: dict[str, Any]) -> list[str]:
        problems = [each["problem"] for each in report["findings"]]
        return [each for each in problems if "strong tables wait" in each]

    names = ("n2", "n3")
    data = tmp_path / "data"
    async with LocalCluster(path=data, config=CONFIG) as cluster, AsyncExitStack() as running:
        for name in names:
            await cluster.stop(name)
            shutil.copytree(data / name, tmp_path / name)
            if cause == "snapshot of a replaced disk":
                shutil.rmtree(data / name)
            await cluster.start(name)
        for name in names:
            await cluster.stop(name)
        for name in names:
            shutil.rmtree(data / name)
            if cause != "bootstrap":
                shutil.copytree(tmp_path / name, data / name)
            async with running_node(cluster.config, name, bootstrap=cause == "bootstrap") as node:
                await until(node.failed.done, "n1 reports the earlier disk")
                assert isinstance(node.failed.exception(), RolledBack)
        for name in names:
            await running.enter_async_context(running_node(cluster.config, name, bootstrap=False))
        report = await Doctor(cluster.seeds).until(lambda it: "n2, n3" in str(list_causes(it)))
        assert [each[: len(expected)] for each in list_causes(report)] == [expected]
        async with connect(cluster.seeds) as db:
            assert (await member_change.force(db, [*names], yes=True)).status == 0
        await Doctor(cluster.seeds).until_quiet("quorums", "")


async def test_each_step_after_the_loss_of_two_hosts_names_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_client._requests.admin.MEMBER_ATTEMPT_MS", 60_000)  # one attempt
    failing = WRITES | STRONG | {("session", "reads")}
    async with LocalCluster(path=tmp_path, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        await require_agreement(cluster, set())
        await cluster.stop("n2")
        await cluster.stop("n3")
        undecided = await member_change.commit(db, "weight", ("n1", 2.0), None, wait=True)
        assert "n2 at" in undecided.notes[1]
        assert "dynamo doctor" in undecided.notes[-1]
        await require_agreement(
            cluster, failing, "member force n2 n3`; then start a new or former node"
        )
        await member_change.force(db, ["n2", "n3"], yes=True)
        await require_agreement(cluster, failing, "for good, start a new or former node")


async def test_nodes_that_cannot_reach_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LocalCluster(config=CONFIG) as cluster:
        await require_agreement(cluster, set())
        with monkeypatch.context() as firewall:
            firewall.setattr(Discovery, "_candidates", lambda *_: [])
            for name in cluster.names:
                for link in [*cluster.node(name).links().values()]:
                    link.abort("a firewall")
            await require_agreement(cluster, WRITES, "Restore the links")
        await cluster.settled()
        await require_agreement(cluster, set())
