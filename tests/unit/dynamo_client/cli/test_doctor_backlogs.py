"""`dynamo doctor`, the console and the metrics report the backlogs of real nodes."""

from dataclasses import replace
from pathlib import Path

import pytest
from drivers.doctor_checks import Doctor
from drivers.served_console import serve_console

from dynamo.config import builtin
from dynamo.limits import Limits
from dynamo.toolkit.health import backlogs as backlog_checks
from dynamo.toolkit.health.jobs import JOBS
from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.observability import backlogs

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlogs, "INTERVAL_S", 0.1)
    for name, job in JOBS.items():
        monkeypatch.setitem(JOBS, name, job._replace(limit_s=1))


async def test_hints_wait_for_a_stopped_owner(tmp_path: Path) -> None:
    async with (
        LocalCluster(path=tmp_path, config=replace(builtin(4), partitions=16)) as cluster,
        connect(cluster.seeds) as db,
        serve_console(cluster, "n1") as http,
    ):
        doctor = Doctor(cluster.seeds)
        async with doctor.turns_red("backlogs", "growing: it needs all owners, and n4 is down"):
            await cluster.stop("n4")
            for number in range(40):
                await db.table("cart").put(f"key {number}", number)
        await http.get("/console/storage", lambda page: "n4 is down" in page.text("backlogs"))
        lag = cluster.node("n1").status.build_registry().get_sample_value
        assert lag("dynamo_background_lag_seconds", {"kind": "hint"}) > 0
        await cluster.start("n4")
        await doctor.until_quiet("backlogs", "Hinted handoff")


async def test_gc_waits_for_every_owner_and_expiry_for_a_quorum(tmp_path: Path) -> None:
    config = replace(builtin(3), limits=Limits(retry_window_ms=500))
    timing = replace(config.timing, tombstone_age_ms=1500, exchange_interval_ms=200)
    async with (
        LocalCluster(
            path=tmp_path, config=replace(config, partitions=16, timing=timing)
        ) as cluster,
        connect(cluster.seeds) as db,
    ):
        doctor, cart = Doctor(cluster.seeds), db.table("cart")
        read_metric = cluster.node("n1").status.build_registry().get_sample_value
        await cluster.stop("n3")
        async with doctor.turns_red("backlogs", "Tombstone GC is"):
            for number in range(20):
                await cart.put(f"expiring {number}", number, ttl="1s")
        async with doctor.turns_red("backlogs", "strong items is") as report:
            await db.strong("ledger").put("expiring", 1, ttl="1s")
        problems = [each["problem"] for each in report["findings"] if each["check"] == "backlogs"]
        assert len(problems) == 2
        assert all("n3 is down" in each and "disk" in each for each in problems)
        await db.strong("ledger").put("stuck", 1, ttl="3s")
        await cluster.stop("n2")
        await doctor.until(lambda _: read_metric("dynamo_expiry_lag_seconds") > 1)
        await cluster.start("n2")
        await cluster.start("n3")
        await doctor.until(
            lambda report: (
                report["checks"]["backlogs"] == "ok"
                and read_metric("dynamo_expiry_lag_seconds") == 0
            )
        )


async def test_expired_documents_wait_for_a_stopped_node(tmp_path: Path) -> None:
    config = builtin(3)
    timing = replace(config.timing, skew_ms_max=100, exchange_interval_ms=200)
    async with (
        LocalCluster(
            path=tmp_path, config=replace(config, partitions=16, timing=timing)
        ) as cluster,
        connect(cluster.seeds) as db,
        serve_console(cluster, "n1") as http,
    ):
        doctor = Doctor(cluster.seeds)
        await db.create_table("baskets", conflict_rule="crdt", ttl="1s")
        async with doctor.turns_red("backlogs", "Expiry is") as report:
            await cluster.stop("n3")
            await db.table("baskets").set("abandoned").add("apples")
        (finding,) = [each for each in report["findings"] if "Expiry is" in each["problem"]]
        assert "n3 is down" in finding["problem"]
        assert all(each in finding["remedy"] for each in ("Start n3", "Replace", "documents"))
        await http.get("/console", lambda page: finding["remedy"] in page.html)
        await cluster.start("n3")
        await doctor.until_quiet("backlogs", "Expiry is")


async def test_growth_is_measured_and_forgotten(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backlogs, "SAMPLES_MAX", 50)
    monkeypatch.setattr(backlog_checks, "GROWTH_WINDOW_S", 0.2)
    monkeypatch.setattr(backlog_checks, "FULL_CRITICAL_S", 0)
    monkeypatch.setattr(backlog_checks, "FULL_WARNING_S", backlog_checks.YEAR_S)
    async with (
        LocalCluster(path=tmp_path, config=replace(builtin(1), partitions=16)) as cluster,
        connect(cluster.seeds) as db,
        serve_console(cluster, "n1") as http,
    ):
        await http.get("/console/storage", lambda page: "over a year" in page.text("disks"))
        doctor = Doctor(cluster.seeds)
        async with doctor.turns_red("backlogs", "The data of n1 grows by"):
            for number in range(40):
                await db.table("cart").put(f"key {number}", bytes(100_000))
        await doctor.until_quiet("backlogs", "grows by")
