"""Snapshots of real clusters, restored into clusters of other sizes."""

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, run

from dynamo.config import builtin
from dynamo.errors import CorruptData, InvalidRequest, Unavailable
from dynamo_client import Database, connect
from dynamo_client.backups.restoring.restorer import fetch_digests, restore
from dynamo_client.backups.snapshots.manifest import read_manifest
from dynamo_client.backups.snapshots.snapshot_writer import take_snapshot
from dynamo_client.transfer.progress import Progress
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow

LONG = "x" * 900


def progress() -> Progress:
    return Progress(lambda _: None, "items")


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Database]:
    async with LocalCluster(path=tmp_path / "old") as cluster, connect(cluster.seeds) as db:
        yield db


async def fill(db: Database) -> None:
    """Write long keys, siblings, tombstones and last-write-wins items."""
    cart, session = db.table("cart"), db.table("session")
    for number in range(120):
        await cart.put(f"k{number}", number, sort_key=LONG[: number * 7])
        await session.put(f"k{number}", number)
        await db.table("document").counter("visits").add(1)
        await db.strong("ledger").put("total", number)
    for number in range(0, 120, 10):
        await cart.put(f"k{number}", "beside", sort_key=LONG[: number * 7])
        await cart.delete(f"k{number + 1}", sort_key=LONG[: (number + 1) * 7])


async def content(db: Database, table: str) -> dict[Any, list[str]]:
    return {
        (entry.key, entry.sort_key): sorted(map(str, entry.values))
        async for entry in db.table(table).scan()
    }


async def collect_digests(db: Database) -> dict[tuple[int, int], set[int]]:
    """Return the distinct digests of each partition's owners."""
    found: dict[tuple[int, int], set[int]] = {}
    for node in db.view().rings.members:
        for place, digest in (await fetch_digests(db, node)).items():
            found.setdefault(place, set()).add(digest)
    return found


@pytest.mark.parametrize("nodes", [1, pytest.param(5, marks=pytest.mark.long)])
async def test_restore_into_another_cluster_size(db: Database, tmp_path: Path, nodes: int) -> None:
    await fill(db)
    made = await take_snapshot(db, str(tmp_path / "backup"), progress())
    assert (made.items, made.lacking) == (242, {})
    async with LocalCluster(nodes, tmp_path / "new") as new, connect(new.seeds) as other:
        restored = await restore(other, str(tmp_path / "backup"), progress())
        assert restored.differing == []
        for table in ("cart", "session"):
            assert await content(other, table) == await content(db, table)
        assert all(len(digest) == 1 for digest in (await collect_digests(other)).values())
        await other.table("document").counter("visits").add(1)
        assert (await other.table("document").get("visits")).value == 121
        total = await other.strong("ledger").get("total")
        assert (total.value, total.version > 120) == (119, True)
        written = await other.strong("ledger").put("total", 0, if_version=total.version)
        assert written == total.version + 1


async def test_damaged_snapshot_or_unsuitable_cluster_is_rejected(
    db: Database, tmp_path: Path
) -> None:
    await fill(db)
    name = str(tmp_path / "backup")
    await take_snapshot(db, name, progress())
    with pytest.raises(InvalidRequest, match="exists already"):
        await take_snapshot(db, name, progress())
    with pytest.raises(InvalidRequest, match="the snapshot was taken of"):
        await restore(db, name, progress())
    with pytest.raises(InvalidRequest, match="is not a snapshot"):
        await restore(db, str(tmp_path / "old"), progress())
    for file in (tmp_path / "backup").iterdir():
        whole = file.read_bytes()
        file.write_bytes(whole[:100] + bytes([whole[100] ^ 1]) + whole[101:])
        with pytest.raises(CorruptData, match=f"{file} is damaged"):
            await restore(db, name, progress())
        file.write_bytes(whole)


async def test_snapshot_tolerates_one_node_down_but_not_two(tmp_path: Path) -> None:
    """The snapshot includes the hints stored for the stopped node."""
    async with LocalCluster(4, tmp_path / "old") as old, connect(old.seeds) as db:
        await old.stop("n2")
        await fill(db)
        made = await take_snapshot(db, str(tmp_path / "backup"), progress())
        assert (made.items, list(made.lacking)) == (242, ["n2"])
        was = await content(db, "cart")
        await old.stop("n3")
        with pytest.raises(Unavailable, match="too many nodes are unreadable"):
            await take_snapshot(db, str(tmp_path / "another"), progress())
        assert not (tmp_path / "another.partial").exists()
    smaller_ring = replace(builtin(3), partitions=64)
    async with LocalCluster(config=smaller_ring) as new, connect(new.seeds) as db:
        assert (await restore(db, str(tmp_path / "backup"), progress())).differing == []
        assert await content(db, "cart") == was


async def write(db: Database, acknowledged: list[int], over: asyncio.Event) -> None:
    """Write items sequentially until `over` is set."""
    for number in count():
        if over.is_set():
            return
        await db.table("cart").put(f"w{number}", number, timeout_ms=20_000)
        acknowledged.append(number)


@pytest.mark.long
@pytest.mark.integration
async def test_under_load_with_nodes_killed_on_either_side(tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    async with ClusterProcess(tmp_path / "old") as old, connect(old.seeds) as db:
        table = db.table("cart")
        await asyncio.gather(
            *(table.put(f"k{n}", "v" * 2000, timeout_ms=20_000) for n in range(1500))
        )
        acknowledged: list[int] = []
        over = asyncio.Event()
        writer = asyncio.create_task(write(db, acknowledged, over))
        while len(acknowledged) < 20:
            await asyncio.sleep(0)
        before = len(acknowledged)
        taking = asyncio.create_task(take_snapshot(db, backup, progress()))
        while not (tmp_path / "backup.partial").exists():
            await asyncio.sleep(0)
        old.kill("n3")
        made = await taking
        assert len(acknowledged) > before
        assert list(made.lacking) in ([], ["n3"])
        over.set()
        await writer
    async with ClusterProcess(tmp_path / "new", 4) as new, connect(new.seeds) as db:
        restoring = run(
            *CLIENT_COMMAND, "--seeds", new.seeds, "--json", "restore", backup, seconds=60
        )
        task = asyncio.create_task(restoring)
        while not any((await fetch_digests(db, "n1")).values()):
            await asyncio.sleep(0)
        killed = new.kill("n2")
        done = await task
        assert done.status == 0, done.all_output()
        assert json.loads("\n".join(done.out))["items"] == read_manifest(backup).items == made.items
        await new.until_serving(not_by=killed)
        found = await content(db, "cart")
        assert {f"k{n}".encode() for n in range(1500)} <= {key for key, _ in found}
        assert {f"w{n}".encode() for n in range(before)} <= {key for key, _ in found}
