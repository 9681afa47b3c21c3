"""Read-your-writes on real nodes."""

import asyncio
from pathlib import Path

import pytest
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import ClusterProcess

from dynamo_client import InvalidRequest
from dynamo_client import connect as connect_async
from dynamo_client.sync import connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

WRITES = 200
MEANWHILE = 40


async def test_session_reads_its_writes_at_r_1(tmp_path: Path) -> None:
    """Also holds when a replica that missed writes rejoins."""
    async with (
        ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster,
        connect_async(cluster.seeds) as db,
    ):
        await wait_until_all_serve(cluster.seeds, 3)
        session = db.session()
        table, context = session.table("cart"), b""
        for number in range(WRITES):
            context = await table.put("alice", number, context)
            assert (await table.get("alice", r=1)).values == [number]
        cluster.kill("n3")
        for number in range(MEANWHILE):
            await table.put(f"key-{number}", number)
        await cluster.run_by_hand("n3")
        await wait_until_all_serve(cluster.seeds, 3)
        for number in range(MEANWHILE):
            assert (await table.get(f"key-{number}", r=1)).values == [number]
        other = db.session(session.token()).table("cart")
        assert (await other.get("alice", r=1)).values == [WRITES - 1]
        assert await table.delete("alice")
        assert not (await table.get("alice", r=1)).found


async def test_sync_session(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data") as cluster:
        await asyncio.to_thread(_run_sync_session, cluster.seeds)


def _run_sync_session(seeds: str) -> None:
    with connect(seeds) as db:
        session = db.session()
        table = session.table("cart")
        table.put("bob", "apples")
        assert table.get("bob", r=1).values == ["apples"]
        assert db.session(session.token()).table("cart").get("bob", r=1).values == ["apples"]
        with pytest.raises(InvalidRequest):
            db.session(b"no token")
