"""`dynamo-node verify`, `dynamo-node recover` and `dynamo compact` on in-process clusters."""

import asyncio
import time
from pathlib import Path

import pytest
from clusters.recovery_cluster import SKEW_MS, TIMEOUT_MS, Cluster, run_command, use_small_segments
from processes.cluster_process import until

from dynamo.storage import OsFiles
from dynamo.storage.offline import verify_store
from dynamo_client import Conflict, backups
from dynamo_client.cli.commands.compaction import compact
from dynamo_client.cli.commands.repair import repair
from dynamo_node.recovery.recover import recover_node
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.engines import open_store

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.fixture(autouse=True)
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_segments(monkeypatch)


def find_nodes_with(root: Path, text: bytes) -> set[str]:
    files = [file for file in root.rglob("*") if file.is_file() and text in file.read_bytes()]
    return {file.relative_to(root).parts[0] for file in files}


@pytest.mark.rotating
@pytest.mark.parametrize(("lost", "forced"), [(3, False), (2, False), (3, True)])
async def test_recover_keeps_old_data_and_later_writes(
    tmp_path: Path, lost: int, forced: bool
) -> None:
    cluster = Cluster(tmp_path, 3)
    await cluster.fill()
    cluster.move_aside(*cluster.local.names[:lost])
    async with cluster.running(serves=False) as db:
        if forced:
            await db.change_members("force", "n1", "n2", "n3", timeout_ms=TIMEOUT_MS)
            await cluster.wait_until_serving()
        else:  # rebuilding owners refuse writes that could predate their start
            accepts_at_s = time.time() + 3 * SKEW_MS / 1000
            await until(lambda: time.time() > accepts_at_s, "the clock skew margin has passed")
        await db.table("cart").put("both", "since")
        await db.table("cart").put("new", "since")
    assert run_command("verify", tmp_path) == 0
    assert run_command("recover", tmp_path) == 0
    async with cluster.running() as db:
        cart = db.table("cart")
        assert (await cart.get("old", r=3)).value == "old before"
        assert (await cart.get("new", r=3)).value == "since"
        assert sorted((await cart.get("both", r=3)).values) == ["both before", "since"]
        assert (await db.strong("accounts").get("alice")).value == 100
        await db.create_table("needs_votes", timeout_ms=TIMEOUT_MS)
        await until((tmp_path / "n1" / "recovered-1").exists, "the store has left quarantine")
    assert verify_store(str(tmp_path / "n1" / "recovered-1")).records >= 2
    assert recover_node(tmp_path / "n1").sources == []


@pytest.mark.long
async def test_recover_and_repair_work_across_regions(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 2, "eu,us")
    async with cluster.running() as db:
        regions = {"eu": 2, "us": 2}
        await db.create_table("accounts", conflict_rule="strong", regions=regions)
        await db.create_table("cards", regions={"eu": 2})
        await db.strong("accounts").put("alice", 100)
        await db.table("cards").put("alice", "canary")
        await db.table("cart").put("alice", "tea")
        assert (await repair(db, TIMEOUT_MS, lambda _: None)).status == 0
    cluster.move_aside("eu1", "eu2", "us1")
    assert run_command("verify", tmp_path) == 0
    assert run_command("recover", tmp_path) == 0
    async with cluster.running() as db:
        assert (await repair(db, TIMEOUT_MS, lambda _: None)).status == 0
        assert (await db.strong("accounts").get("alice")).value == 100
        assert (await db.table("cards").get("alice")).value == "canary"
        assert (await db.table("cart").get("alice")).value == "tea"
    assert find_nodes_with(tmp_path, b"canary") == {"eu1", "eu2"}


@pytest.mark.parametrize("starts", [0, 1])
async def test_a_recovered_founder_serves_at_once(tmp_path: Path, starts: int) -> None:
    cluster = Cluster(tmp_path, 2)
    await cluster.fill()
    cluster.move_aside("n2")
    for _ in range(starts):
        async with running_node(cluster.local.config, "n2", bootstrap=False):
            pass
    assert run_command("recover", tmp_path / "n2") == 0
    async with cluster.running() as db:
        assert (await db.strong("accounts").get("alice")).value == 100
        assert not any(node.failed.done() for node in cluster.nodes)


async def test_recover_restores_votes_of_later_incarnations(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 3)
    await cluster.fill()
    cluster.move_aside("n1")
    async with cluster.running():
        incarnation = cluster.nodes[0].hello(None).incarnation
    cluster.move_aside("n1", "n2", "n3")
    async with cluster.running(serves=False):
        pass
    report = recover_node(tmp_path / "n1")
    assert report.partitions_missing == 0
    assert report.sources[0].merged == 0, "damaged-1 had been rebuilt into damaged-2"
    assert run_command("recover", tmp_path) == 0
    async with cluster.running() as db:
        assert cluster.nodes[0].hello(None).incarnation == incarnation
        assert (await db.table("cart").get("old", r=3)).value == "old before"


async def test_recover_salvages_a_single_node(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 1)
    await cluster.fill()
    async with cluster.running() as db:
        await db.security.limit_table("session", 5)
    file = tmp_path / "n1" / "table" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"both before", b"xxxx before"))
    assert run_command("verify", tmp_path) == 1
    assert run_command("recover", tmp_path) == 1
    assert run_command("verify", tmp_path) == 0
    async with cluster.running() as db:
        assert (await db.table("cart").get("old")).value == "old before"
        assert (await db.strong("accounts").get("alice")).value == 100
        assert (await db.security.describe())["table_limits"] == {"session": 5}
        accounts = db.strong("accounts")
        recovered = (await accounts.get("alice")).version
        lost = recovered + 1_000_000  # more versions or tokens than lost writes can have taken
        await backups.mark_restored(db)
        assert (await accounts.get("alice")).version > lost
        async with accounts.lock("payouts") as lock:
            assert lock.token > lost
        with pytest.raises(Conflict):
            await accounts.put("alice", 0, if_version=recovered)
        assert run_command("verify", tmp_path) == run_command("recover", tmp_path) == 1
    assert run_command("verify", tmp_path / "n1" / "table") == 2


@pytest.mark.long
async def test_recover_waits_for_no_replica_if_a_single_node_has_workers(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 1)
    await cluster.fill()
    async with cluster.running() as db:
        assert (await db.change_members("workers", "n1", 2)).verdict == "won"
    file = tmp_path / "n1" / "table" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"both before", b"xxxx before"))
    assert recover_node(tmp_path / "n1").partitions_missing == 0


async def test_ended_membership_is_merged_only_on_request(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 1)
    await cluster.fill()
    cluster.move_aside("n1", reason="n1 is a member since epoch 7, and was one before")
    assert recover_node(tmp_path / "n1").sources[0].merged == 0
    report = recover_node(tmp_path / "n1", merge_all=True)
    assert (report.sources[0].merged, report.partitions_missing) == (3, 16)


async def test_interrupted_quarantine_is_finished_at_the_next_start(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 1)
    await cluster.fill()
    root = tmp_path / "n1"
    (root / "quarantining").mkdir()
    (root / "table").rename(root / "quarantining" / "table")
    for _ in range(2):
        engine, recovery = open_store(cluster.local.config.nodes[0])
        engine.close()
        assert (recovery.damaged, recovery.fresh) == (True, False)
    findings = verify_store(str(root / "damaged-1"))
    assert (findings.records, findings.problems) == (3, [])


async def test_compact_shrinks_a_serving_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster(tmp_path, 1)
    async with cluster.running() as db:
        for number in range(10):
            await db.table("session").put(f"k{number}", bytes(300_000))
        assert (await compact(db, TIMEOUT_MS)).json["compacted"]
        await db.drop_table("session", timeout_ms=TIMEOUT_MS)
        compacting = asyncio.create_task(compact(db, TIMEOUT_MS))
        await db.table("cart").put("key", "value")
        result = (await compacting).json["nodes"]["n1"]
        assert result["bytes_before"] > 3_000_000 > 10 * result["bytes_after"]
        assert (await db.table("cart").get("key")).value == "value"

        monkeypatch.setattr(OsFiles, "free_bytes", lambda _: 0)
        cluster.nodes[0].engine.check_disk()
        assert (await db.status())["nodes"]["n1"]["state"] == "full"
