"""`doctor`, the console and the gauges on real nodes that miss writes of every kind of table."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import count
from typing import Any

import pytest
import pytest_asyncio
from drivers.doctor_checks import Doctor
from drivers.served_console import serve_console
from plugins.compiled_build import patches_core
from timing.generous_timeouts import TIMING

from dynamo.config import builtin
from dynamo.ports import MEMORY_FULL
from dynamo.toolkit.health import copies
from dynamo_client import Database, connect
from dynamo_client.cli.commands import doctor as doctor_command
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

TABLES = ("cart", "session", "document", "ledger", "orders")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[LocalCluster]:
    config = replace(builtin(), partitions=16, timing=replace(TIMING, exchange_interval_ms=500))
    async with LocalCluster(path=tmp_path_factory.mktemp("nodes"), config=config) as cluster:
        yield cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def db(cluster: LocalCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        await db.transactions.create_table("orders")
        yield db


async def write_each_kind(db: Database, key: str) -> None:
    await asyncio.gather(
        db.table("session").put(key, 1),
        db.table("document").counter(key).add(1),
        db.strong("ledger").put(key, 1),
        db.transactions.table("orders").put(key, 1),
    )


def list_stored(cluster: LocalCluster, name: str, marker: bytes) -> set[bytes]:
    rows = cluster.node(name).engine.scan(b"", b"\xff" * 8, 100_000)
    return {key for key, _ in rows if marker in key}


def is_complete(report: dict[str, Any]) -> bool:
    return report["checks"]["copies"] == "ok"


@patches_core
async def test_a_running_node_that_misses_writes(
    cluster: LocalCluster, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor_command, "SETTLE_S", 0.0)
    doctor, node = Doctor(cluster.seeds), cluster.node("n3")
    await doctor.until(is_complete)
    read_gauge = node.status.build_registry().get_sample_value
    async with serve_console(cluster) as console:
        async with doctor.turns_red("copies", "n3 may lack writes of") as report:
            node.engine.refusal = lambda: MEMORY_FULL
            for number in range(8):
                await write_each_kind(db, f"missed {number}")
        lacking = {at for each in report["copies"] if each["unconfirmed"] for at in each["tables"]}
        assert lacking >= {*TABLES}
        assert not list_stored(cluster, "n3", b"missed")
        assert "Loss of node n1 or n2:\n  one copy left in" in (await doctor.run())[1]
        await doctor.until(lambda each: "n3 may lack" in str(each["blockers"]), "--can-stop", "n1")
        await console.get("/console/replication", lambda page: "n3 may" in page.text("copies"))
        assert read_gauge("dynamo_unconfirmed_partitions", {"table": "ledger"}) > 0

        del node.engine.refusal
        await doctor.until(is_complete)
        assert list_stored(cluster, "n3", b"missed") == list_stored(cluster, "n1", b"missed")
        assert len(list_stored(cluster, "n3", b"missed")) == 4 * 8
        await doctor.until(lambda each: each["verdict"] == "safe", "--can-stop", "n1")
        await console.get("/console/replication", lambda page: "lack" not in page.text("copies"))
        assert read_gauge("dynamo_unconfirmed_partitions", {"table": "ledger"}) == 0


async def test_a_sweep_that_stops(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_command, "SETTLE_S", 0.0)
    monkeypatch.setattr(copies, "SWEEP_LATE_S", 2)
    doctor, problem = Doctor(cluster.seeds), "n2 has not checked some records"
    prefetcher = cluster.node("n2").kernel.components.register_trees.prefetcher
    async with doctor.turns_red("copies", problem):
        prefetcher.load_range = lambda *_: False  # reads that never complete
    del prefetcher.load_range
    await doctor.until_quiet("copies", problem)


async def test_a_busy_cluster_stays_green(
    cluster: LocalCluster, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor_command, "SETTLE_S", 0.0)
    doctor = Doctor(cluster.seeds)
    await doctor.until(is_complete)
    is_over = asyncio.Event()

    async def write(keys: int) -> None:
        for number in count():
            if is_over.is_set():
                return
            await write_each_kind(db, f"busy {number % keys}")

    writers = asyncio.gather(*map(write, (1, 1, 1, 500)))
    try:
        exchanges = cluster.node("n1").metrics.exchanges
        while cluster.node("n1").metrics.exchanges < exchanges + 12:
            report = await doctor.until(lambda _: True)
            assert is_complete(report), report["findings"]
            assert not any(loss["impacts"] for loss in report["losses"] if loss["kind"] == "node")
            assert (await doctor.run("--can-stop", "n1"))[0] == 0
    finally:
        is_over.set()
        await writers
