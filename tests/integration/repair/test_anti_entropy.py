"""A restarted node catches up through anti-entropy, and `dynamo repair` reports it."""

import asyncio
import json
from pathlib import Path

import pytest
from drivers.scraping import metrics
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, Program, run, until

from dynamo_client import Database, connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

KEYS = 5000
VALUE = "v" * 500
IN_SYNC_MS = 40_000


async def fill(db: Database, version: int) -> None:
    async def some(first: int) -> None:
        for number in range(first, KEYS, 32):
            value = [version, number, VALUE]
            await db.table("session").put(f"key-{number}", value, timeout_ms=10_000)

    async with asyncio.TaskGroup() as group:
        for first in range(32):
            group.create_task(some(first))


async def repair(cluster: ClusterProcess, wait_ms: int = IN_SYNC_MS) -> Program:
    """Run `dynamo repair` until all nodes are in sync or the time is up."""
    command = (*CLIENT_COMMAND, "--seeds", cluster.seeds, "--json", "repair")
    seconds = wait_ms / 1000 + 10
    return await run(*command, "--wait-ms", str(wait_ms), seconds=seconds)


async def exchanged(cluster: ClusterProcess) -> float:
    """Return the total bytes of records that anti-entropy has transferred."""
    names = range(len(cluster.names))
    found = [await metrics(cluster.port + i) for i in names]
    return sum(figures["dynamo_anti_entropy_bytes_total"] for figures in found)


@pytest.mark.long
async def test_restarted_node_catches_up_without_reads(tmp_path: Path) -> None:
    """5,000 keys are written while it is down, and nobody reads any of them."""
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        await wait_until_all_serve(cluster.seeds, 3)
        async with connect(cluster.seeds) as db:
            await fill(db, 1)
        first = await repair(cluster)
        assert first.status == 0, first.all_output()
        (pid,) = cluster.kill("n3")
        await until(lambda: not Path(f"/proc/{pid}").exists(), "n3 is gone")
        async with connect(cluster.seeds) as db:
            await fill(db, 2)
        away = await repair(cluster, wait_ms=1000)
        assert away.status == 1, "n3 has no part in it"
        await cluster.run_by_hand("n3")
        done = await repair(cluster)
        assert done.status == 0, done.all_output()
        report = json.loads("\n".join(done.out))
        assert report["in_sync"]
        assert set(report["nodes"]) == {"n1", "n2", "n3"}
        differing = KEYS * len(VALUE)
        moved = await exchanged(cluster)
        print(f"{moved / differing:.2f} x the bytes of the values that n3 lacked")
        assert moved < 3 * differing + (1 << 20)
        cluster.kill("n1", "n2")
        async with connect(cluster.seeds) as db:
            for number in range(0, KEYS, 50):
                item = await db.table("session").get(f"key-{number}", r=1, timeout_ms=5000)
                assert item.value == [2, number, VALUE]
