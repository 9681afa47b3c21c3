"""Each check of `dynamo doctor` against a real fault of nodes in this process."""

import asyncio
import errno
import os
from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from drivers.backup_checks import flip_bit
from drivers.doctor_checks import Doctor
from drivers.served_console import serve_console
from plugins.compiled_build import patches_core
from scenarios.recovery_simulation import archiving

from dynamo.config import ClusterConfig, builtin
from dynamo.messages.archive import FOLLOW_LOG, LOG_POSITION
from dynamo.toolkit.health import archives, reports
from dynamo.transactions.dynamodb.definition import Recovery, TableDefinition
from dynamo.transactions.storage import layout
from dynamo_client import connect
from dynamo_client.backups.continuous.node_logs import report_trial
from dynamo_client.backups.continuous.trials import TrialSchedule
from dynamo_client.backups.restoring.closed_table import close_tables
from dynamo_node import LocalCluster
from dynamo_node.observability import diagnostics
from dynamo_node.observability.vitals import disk as disk_probe

pytestmark = pytest.mark.slow


class Disk:
    """Makes the syncs of the files whose path contains `part` hang, fail or take longer."""

    def __init__(self) -> None:
        self.part, self.delay_s, self.fails, self.running = "/n2/", 0.0, False, Event()
        self._sync = os.fdatasync
        self.running.set()

    def sync(self, handle: int) -> None:
        if self.part in os.readlink(f"/proc/self/fd/{handle}"):
            self.running.wait(120)
            Event().wait(self.delay_s)
            if self.fails:
                raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._sync(handle)


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> Iterator[Disk]:
    disk = Disk()
    monkeypatch.setattr(os, "fdatasync", disk.sync)
    monkeypatch.setattr(disk_probe, "INTERVAL_S", 0.05)
    monkeypatch.setattr(disk_probe, "WINDOW_S", 0.5)
    yield disk
    disk.running.set()


def configure(nodes: int = 3, regions: str = "", **limits: int) -> ClusterConfig:
    config = builtin(nodes, regions=regions or ())
    changed = [replace(node, limits=replace(node.limits, **limits)) for node in config.nodes]
    return replace(config, nodes=tuple(changed), partitions=16)


def list_affected(report: dict[str, Any], node: str) -> set[str]:
    (loss,) = [each for each in report["losses"] if (each["kind"], each["name"]) == ("node", node)]
    return {table for each in loss["impacts"] if each["unwritable"] for table in each["tables"]}


def is_safe(report: dict[str, Any]) -> bool:
    return (report["verdict"], report["status"]) == ("safe", 0)


def is_unblocked(report: dict[str, Any]) -> bool:
    return not report["blockers"]


def is_blocked_by(text: str) -> Any:
    return lambda report: report["status"] == 1 and text in " ".join(report["blockers"])


async def test_a_hung_disk_of_an_idle_node(
    tmp_path: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reports, "DISK_HUNG_S", 0.5)
    async with (
        LocalCluster(path=tmp_path, config=configure()) as cluster,
        serve_console(cluster, "n2") as http,
        AsyncExitStack() as stack,
    ):
        stack.callback(disk.running.set)
        doctor = Doctor(cluster.seeds)
        await doctor.until(is_safe, "--can-stop", "n1")
        async with doctor.turns_red("disks", "The disk of n2 is hung") as report:
            disk.running.clear()
        assert {"cart", "ledger"} <= list_affected(report, "n1")
        checks = ("ready", "local", "live")
        health = [(await http.request("GET", f"/health?check={at}")).status for at in checks]
        assert health == [503, 503, 200]
        await http.get("/console", lambda page: "hung disk" in page.text("nodes"))
        assert "dynamo_disk_wait_seconds 0.0\n" not in (await http.get("/metrics")).html
        await doctor.until(is_blocked_by("n2 (hung disk)"), "--can-stop", "n1")
        await doctor.until(is_safe, "--can-stop", "n2")
        async with doctor.turns_red("quorums", "No quorum", "critical"):
            await cluster.stop("n1")
        disk.running.set()
        await doctor.until_quiet("disks", "is hung")
        await http.get("/health")


async def test_bad_disks_and_stores(
    tmp_path: Path, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with (
        LocalCluster(path=tmp_path, config=configure()) as cluster,
        connect(cluster.seeds) as db,
        AsyncExitStack() as stack,
    ):
        stack.callback(disk.running.set)
        doctor = Doctor(cluster.seeds)
        monkeypatch.setattr(reports, "DISK_SLOW_S", 0.3)
        async with doctor.turns_red("disks", "The disk of n2 is slow") as report:
            disk.delay_s = 0.3
        assert "ledger" in list_affected(report, "n1")
        assert cluster.node("n2").status.is_serving()

        disk.delay_s, disk.part = 0, "/n2/#"  # Only the probe's file: the log's error is fatal.
        async with doctor.turns_red("disks", "The disk of n2 fails writes"):
            disk.fails = True
        assert not cluster.node("n2").status.is_serving()

        disk.fails, disk.part = False, "/n2/log-"
        monkeypatch.setattr(reports, "DISK_HUNG_S", 0.5)
        async with doctor.turns_red("disks", "The disk of n2 is hung"):
            disk.running.clear()
            writing = asyncio.create_task(db.table("cart").put("k", "v"))
        disk.running.set()
        await writing

        async with doctor.turns_red("disks", "n3 has quarantined"):
            await cluster.stop("n3")
            for file in (tmp_path / "n3/table").glob("*.mdb"):
                file.write_bytes(b"\xff" * 16384)
            await cluster.start("n3")
        (tmp_path / "n3/damaged-1").rename(tmp_path / "n3/recovered-1")
        await doctor.until_quiet("disks", "quarantined")


async def test_a_full_disk(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path, config=configure(1)) as cluster:
        doctor = Doctor(cluster.seeds)
        async with doctor.turns_red("disks", "n1 is full", "critical"):
            await cluster.stop("n1")
            (node,) = cluster.config.nodes
            node = replace(node, limits=replace(node.limits, disk_reserve_bytes=1 << 50))
            cluster.config = replace(cluster.config, nodes=(node,))
            await cluster.start("n1")


async def test_settings_and_unfinished_work(monkeypatch: pytest.MonkeyPatch) -> None:
    async with (
        LocalCluster(config=configure(clients_max=40)) as cluster,
        connect(cluster.seeds) as db,
    ):
        doctor = Doctor(cluster.seeds)
        async with AsyncExitStack() as clients, doctor.turns_red("limits", "of at most 40 clients"):
            for _ in range(36):
                await clients.enter_async_context(connect(cluster.seeds))

        async with doctor.turns_red("versions", "0.0.1 (protocol"):
            monkeypatch.setattr(diagnostics, "installed_version", lambda: "0.0.1")
            await cluster.stop("n3")
            await cluster.start("n3")

        async with doctor.turns_red("redundancy", "N is 1 for table single"):
            await db.create_table("single", n=1, r=1, w=1)
        report = await doctor.until(is_unblocked, "--can-stop", "n1")
        assert (report["verdict"], report["status"]) == ("caution", 5)
        assert "table single" in report["caveats"][0]

        monkeypatch.setattr(archives, "LAG_MS_MAX", 100)
        async with doctor.turns_red("backups", "s3://acme has had no restore point"):
            for name in cluster.names:
                await db.ask(name, FOLLOW_LOG, LOG_POSITION, "s3://acme", "stalled archiver")

        async with doctor.turns_red("restores", "Table copy is being restored", "critical"):
            await close_tables(db, ("copy",), "a" * 32, is_new=True)
        await doctor.until(is_blocked_by("restore"), "--can-stop", "n1")


async def test_an_archive_that_leaves_out_a_table_or_fails_its_trial(tmp_path: Path) -> None:
    async with (
        LocalCluster(config=configure(1, "eu,us")) as cluster,
        serve_console(cluster, "eu1") as http,
        connect(cluster.seeds, regions=["us"]) as db,
        AsyncExitStack() as stack,
    ):
        doctor = Doctor(cluster.seeds)
        await db.table("cart").put("k", "value")
        await stack.enter_async_context(archiving(db, tmp_path, commit_interval_s=0.2))
        async with doctor.turns_red("backups", "leaves out cards"):
            await db.create_table("cards", regions={"eu": 1}, r=1, w=1)
        assert "dynamo_archive_tables_left_out 1.0" in (await http.get("/metrics")).html
        await stack.aclose()
        async with doctor.turns_red("backups", "is damaged"):
            flip_bit(tmp_path, "000001-*/records.*")
            await TrialSchedule(str(tmp_path), "1d", None, print).run_if_due(db, 0)
        assert "dynamo_archive_trials_failing 1.0" in (await http.get("/metrics")).html
        await http.get("/console", lambda page: "trial restore" in page.html)
        async with doctor.turns_red("backups", "is overdue"):
            await report_trial(db, str(tmp_path), "", 0)


async def test_a_table_with_recovery_on_that_nothing_archives(tmp_path: Path) -> None:
    spec = TableDefinition((("id", "S"),), recovery=Recovery(1, {"": 35})).to_spec()
    async with (
        LocalCluster(config=configure(1, "eu,us")) as cluster,
        connect(cluster.seeds, regions=["us"]) as db,
    ):
        doctor = Doctor(cluster.seeds)
        async with doctor.turns_red("backups", "nothing archives orders"):
            await db.transactions.create_table("orders", **spec._asdict(), regions="us:1")
        async with (
            archiving(db, tmp_path, commit_interval_s=0.2, from_regions=["us"]),
            doctor.turns_red("backups", "nothing archives cards") as report,
        ):
            await db.transactions.create_table("cards", **spec._asdict(), regions="eu:1")
        assert not any("archives cards, orders" in each["problem"] for each in report["findings"])


@patches_core
async def test_a_wrong_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LocalCluster(config=configure()) as cluster:
        node, handle = cluster.node("n2"), cluster.node("n2").core.handle
        async with Doctor(cluster.seeds).turns_red("clocks", "The clock of n2", "critical"):
            monkeypatch.setattr(
                node.core,
                "handle",
                lambda event, now: handle(event, now._replace(wall_ms=now.wall_ms + 600_000)),
            )
        read_gauge = node.status.build_registry().get_sample_value
        assert read_gauge("dynamo_clock_error_seconds") == pytest.approx(600, abs=30)
        monkeypatch.setattr(node.core, "handle", handle)
        await Doctor(cluster.seeds).until_quiet("clocks", "The clock of n2")
        assert read_gauge("dynamo_clock_error_seconds") == 0


async def test_a_stopped_node_and_its_hints(tmp_path: Path) -> None:
    async with (
        LocalCluster(path=tmp_path, config=configure(4, hints_bytes_max=1 << 20)) as cluster,
        connect(cluster.seeds) as db,
    ):
        doctor = Doctor(cluster.seeds)
        async with doctor.turns_red("nodes", "n2 at") as report:
            await cluster.stop("n2")
        assert (report["checks"]["clocks"], report["not_checked"]["clocks"]) == ("unknown", ["n2"])
        await doctor.until(is_safe, "--can-stop", "n2")
        await doctor.until(
            is_blocked_by("quorum for tables cart"), "--can-stop", "n1"
        )  # despite a fallback
        async with doctor.turns_red("replication", "Hints on"):
            for number in range(150):
                await db.table("cart").put(f"k{number}", os.urandom(50_000))
        holder = next(at for at in ("n1", "n3", "n4") if cluster.node(at).kernel.status()["hints"])
        await doctor.until(is_blocked_by("n2 has yet to receive"), "--can-stop", holder)

        waiting = asyncio.create_task(doctor.run("--can-stop", "n1", "--wait-s", "60"))
        await cluster.start("n2")
        status, text = await waiting
        assert (status, "safe to stop n1" in text) == (0, True)
        assert not cluster.node(holder).kernel.status()["hints"]


async def test_a_ring_change_and_bad_options() -> None:
    async with LocalCluster(config=configure(5)) as cluster, connect(cluster.seeds) as db:
        doctor = Doctor(cluster.seeds)
        for words in (["--can-stop", "n9"], ["--wait-s", "1"], ["--can-stop", "n1", "--all"]):
            assert (await doctor.run(*words))[0] == 2
        await cluster.stop("n4")
        await db.change_members("leave", "n5")
        await doctor.until(is_blocked_by("The ring is changing"), "--can-stop", "n1")


async def test_a_region_that_is_away(tmp_path: Path) -> None:
    async with LocalCluster(path=tmp_path, config=configure(1, "eu,us,ap")) as cluster:
        doctor = Doctor(cluster.seeds)
        await doctor.until(is_safe, "--can-stop", "eu1")
        async with doctor.turns_red("regions", "Region ap is away"):
            await cluster.stop("ap1")
        await doctor.until(is_blocked_by("ledger"), "--can-stop", "eu1")
        async with connect(cluster.seeds) as db:
            await db.table("cart").put("missed", 1)
            await db.strong("ledger").put("missed", 1)
        await cluster.start("ap1")
        await doctor.until(lambda report: report["checks"]["copies"] == "ok")
        rows = cluster.node("ap1").engine.scan(b"", b"\xff" * 8, 100)
        assert sum(b"missed" in key for key, _ in rows) == 2


async def test_certificates_and_grants() -> None:
    async with (
        LocalCluster(config=configure(1), secure=True) as cluster,
        connect(cluster.seeds, tls=cluster.tls) as db,
    ):

        def sign_in(tls: Any) -> Doctor:
            return Doctor(cluster.seeds, "--tls-ca", str(tls.ca), "--tls-cert", str(tls.cert))

        doctor = sign_in(cluster.tls)
        await db.transactions.create_table("accounts")
        async with doctor.turns_red("grants", "can break other users' transactions: old"):
            await db.security.create_role("old")
            await db.security.grant("old", "write", layout.name_items("accounts"))
        await db.security.create_user("ann")
        report = await sign_in(cluster.client_tls("ann")).until(lambda _: True)
        assert report["checks"]["grants"] == "unknown"

        certificate = Path(cluster.tls.ca).with_name("node.n1.crt")
        as_node = sign_in(replace(cluster.tls, cert=certificate))  # as in the Helm chart
        assert (await as_node.run("--can-stop", "n1"))[0] == 5
        async with doctor.turns_red("certificates", "cannot load its changed certificate"):
            certificate.write_text("damaged")
            cluster.node("n1").tls.reload()
