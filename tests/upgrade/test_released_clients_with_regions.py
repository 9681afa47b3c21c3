"""The clients of each release, against a cluster with regions. This needs the git history."""

from pathlib import Path

import pytest
from processes.cluster_process import ClusterProcess, run

from dynamo_bench.harness.releases import build_python_command, extract_release
from dynamo_client import connect

pytestmark = [pytest.mark.integration, pytest.mark.long]

ROOT = Path(__file__).parents[2]
PROGRAM = str(Path(__file__).with_name("regional_client.py"))


@pytest.mark.parametrize("nodes", [1, 2])
async def test_released_clients_use_every_table_and_cannot_take_snapshots(
    tmp_path: Path, nodes: int
) -> None:
    async with ClusterProcess(tmp_path / "data", nodes, regions=("eu", "us")) as cluster:
        seeds = cluster.seeds.split(",")
        async with connect(cluster.seeds, timeout_ms=10_000) as db:
            everywhere = {"eu": nodes, "us": nodes}
            await db.create_table("alarm", conflict_rule="lww", regions=everywhere, quorum="global")
            await db.create_table("cards", conflict_rule="lww", regions={"eu": nodes})
            await db.transactions.create_table("orders", regions=everywhere)
            await db.transactions.create_table("invoices", regions=everywhere)
            await db.transactions.create_table("wallets", regions={"eu": nodes})
            await db.transactions.table("orders").put("first", {"total": 0})
            await db.strong("ledger").put("first", "new")
            for name in ("alarm", "cards"):
                await db.table(name).put("first", "new")
        for release, module in (("3d7d69b", "doors"), ("1f54060", "entrypoints")):
            (directory := tmp_path / release).mkdir()
            python = build_python_command(extract_release(release, directory, ROOT))
            for region, seed in (("eu", seeds[0]), ("us", seeds[-1])):
                program = await run(*python, PROGRAM, seed, region, release, cwd=directory)
                assert program.status == 0, program.all_output()
            command = ("-c", f"from dynamo.{module} import dynamo; dynamo()", "--seeds", seeds[0])
            snapshot = await run(*python, *command, "snapshot", "copy", cwd=directory)
            assert snapshot.status == 1, snapshot.all_output()
            assert not (directory / "copy").exists()
            if (release, nodes) != ("3d7d69b", 1) or "changing" not in snapshot.all_output():
                assert "this cluster has regions" in " ".join(snapshot.all_output().split())
        async with connect(cluster.seeds, timeout_ms=10_000) as db:
            assert await db.transactions.table("orders").get("first") == {"total": 2}


async def test_a_released_client_trusts_no_minority_and_keeps_its_region(tmp_path: Path) -> None:
    python = build_python_command(extract_release("1f54060", tmp_path, ROOT))
    program = str(Path(__file__).with_name("cut_off_client.py"))
    cluster = ClusterProcess(
        tmp_path / "data", 1, "--no-restart", "--wan-ms", "200", regions=("eu", "us")
    )
    async with cluster:
        pids = [str(cluster.pid(name)) for name in ("eu1", "us1")]
        result = await run(*python, program, *cluster.seeds.split(","), *pids, cwd=tmp_path)
        assert result.status == 0, result.all_output()
        assert any("without regions" in event["event"] for event in cluster.events("us1"))
