"""Several clusters, and several processes, in one backup location."""

import asyncio
import json
import threading
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import dynamo, find_files, numbers, one_node
from processes.cluster_process import CLIENT_COMMAND, Program, until

from dynamo.errors import InvalidRequest, Overloaded
from dynamo_client import Database, backups
from dynamo_client.backups.repository import writer
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import REBUILD_GRACE, Clusters
from dynamo_client.backups.repository.locations import DirectoryLocation
from dynamo_client.backups.repository.retention import Retention, find_expired, prune
from dynamo_client.backups.snapshots.snapshot_writer import read_snapshot

pytestmark = pytest.mark.slow

SECOND_IDS = pytest.mark.parametrize("id", ["b", "a"], ids=["another id", "a copied cluster.yml"])


async def save(db: Database, location: Path, value: str, **options: Any) -> str:
    await db.table("session").put("price", value)
    return (await backups.create_backup(db, location, **options)).id


async def read_saved(db: Database, location: Path, **options: Any) -> Any:
    await backups.restore_table(db, location, "session", as_table="copy", overwrite=True, **options)
    return (await db.table("copy").get("price")).value


def list_clusters(location: Path) -> list[list[int]]:
    clusters = Clusters(Catalog(DirectoryLocation(str(location))))
    return sorted([int(id[:6]) for id in cluster.ids] for cluster in clusters.all)


def before_first_write(
    monkeypatch: pytest.MonkeyPatch, name: str, action: Callable[[], object]
) -> None:
    """Run the action in the writer's thread, before the next file with this name is written."""
    write, pending = DirectoryLocation.write, [action]

    def interrupted(location: DirectoryLocation, file: str, content: bytes) -> None:
        if name in file and pending:
            pending.pop()()
        write(location, file, content)

    monkeypatch.setattr(DirectoryLocation, "write", interrupted)


@SECOND_IDS
async def test_clusters_never_use_or_prune_each_others_backups(tmp_path: Path, id: str) -> None:
    async with one_node() as (_, production), one_node(id) as (_, staging):
        await save(production, tmp_path, "old", full_every=1)
        await save(production, tmp_path, "real", full_every=1)
        for _ in range(2):
            await save(staging, tmp_path, "test", full_every=1, keep=1)
        assert list_clusters(tmp_path) == [[1, 2], [4]]
        assert await read_saved(production, tmp_path) == "real"
        assert await read_saved(staging, tmp_path) == "test"
        find_files(tmp_path, "000004-*/backup.json")[0].write_text("{")
        assert await read_saved(production, tmp_path) == "real"
        listed = json.loads((await dynamo("", "--json", "backup", "list", tmp_path)).stdout)
        label = listed["backups"][0]["cluster_label"]
        assert await read_saved(staging, tmp_path, cluster=label) == "real"
    for words in (["prune", "--keep", 1], ["verify"]):
        refused = await dynamo("", "backup", *words, tmp_path)
        assert (refused.exit_code, label in refused.stderr) == (2, True)
        assert (await dynamo("", "backup", *words, tmp_path, "--cluster", label)).exit_code == 0
    assert list_clusters(tmp_path) == [[2], [4]]
    async with one_node("c") as (_, new):
        with pytest.raises(InvalidRequest, match="--cluster"):
            await backups.restore(new, tmp_path)
        await backups.restore(new, tmp_path, cluster=label)
        assert (await new.table("session").get("price")).value == "real"


async def test_alert_needs_a_recent_backup_of_each_cluster(tmp_path: Path) -> None:
    async with one_node("a", "production") as (_, old), one_node("b", "staging") as (_, new):
        stale = await backups.create_backup(old, tmp_path)
        await backups.create_backup(new, tmp_path)
    dated = replace(stale, snapshot=replace(stale.snapshot, taken="2020-01-01T00:00:00+00:00"))
    (tmp_path / stale.id / "backup.json").write_bytes(dated.encode())

    async def check(*words: str) -> Any:
        return await dynamo("", "backup", "list", tmp_path, "--max-age", "1h", *words)

    overdue = await check()
    assert (overdue.exit_code, "(production)" in overdue.stderr) == (1, True)
    assert (await check("--cluster", "production")).exit_code == 1
    assert (await check("--cluster", "staging")).exit_code == 0
    await dynamo("", "backup", "delete", tmp_path, "--cluster", "production", "--yes")
    assert ((await check()).exit_code, numbers(tmp_path)) == (0, [2])


async def test_rebuilt_cluster_continues_its_backups_once_restored(tmp_path: Path) -> None:
    async with one_node() as (_, lost):
        for _ in range(2):
            await save(lost, tmp_path, "real", full_every=1)
    for life in range(2):
        async with one_node() as (_, rebuilt):
            before = numbers(tmp_path)
            for _ in range(2):
                await backups.create_backup(rebuilt, tmp_path, full_every=1, keep=1)
            assert list_clusters(tmp_path) == [before, [before[-1] + 2]]
            await backups.restore(rebuilt, tmp_path)
            assert (await rebuilt.table("session").get("price")).value == "real"
            for _ in range(2):
                await backups.create_backup(rebuilt, tmp_path, full_every=1, keep=1)
            assert list_clusters(tmp_path) == [[1, 2, 6, 10][: life + 3]]
    catalog, later = Catalog(DirectoryLocation(str(tmp_path))), datetime.now(UTC) + REBUILD_GRACE
    assert [int(id[:6]) for id in find_expired(catalog, Retention(1), later)] == [6, 2, 1]


@SECOND_IDS
async def test_clone_does_not_take_over_a_running_cluster(tmp_path: Path, id: str) -> None:
    async with one_node() as (_, production), one_node(id) as (_, clone):
        await save(production, tmp_path, "first")
        await backups.restore(clone, tmp_path)
        await save(clone, tmp_path, "test", keep=1)
        await save(production, tmp_path, "real")
        await save(clone, tmp_path, "test", full_every=1, keep=1)
        assert list_clusters(tmp_path) == [[1, 3], [4]]
        assert await read_saved(production, tmp_path) == "real"


@SECOND_IDS
async def test_backups_in_the_same_second_get_different_ids(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, id: str
) -> None:
    monkeypatch.setattr(writer, "build_id", lambda number, _: f"{number:06}-20300131T120000Z")
    monkeypatch.setattr(writer, "CLAIM_PAUSE_S", 0.02)
    both_listed = threading.Barrier(2, timeout=20)
    async with one_node() as (_, one), one_node(id) as (_, other):
        write, waits = DirectoryLocation.write, [both_listed.wait] * 2

        def write_together(location: DirectoryLocation, file: str, content: bytes) -> None:
            if waits:
                waits.pop()()
            write(location, file, content)

        monkeypatch.setattr(DirectoryLocation, "write", write_together)
        ids = await asyncio.gather(save(one, tmp_path, "one"), save(other, tmp_path, "other"))
        assert len(set(ids)) == 2
        assert [await read_saved(db, tmp_path) for db in (one, other)] == ["one", "other"]


async def test_prune_spares_another_clusters_unfinished_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    async with one_node() as (_, slow), one_node("b") as (_, quick):

        def overtake() -> None:
            asyncio.run_coroutine_threadsafe(save(quick, tmp_path, "b", keep=1), loop).result(20)

        before_first_write(monkeypatch, "backup.json", overtake)
        await save(slow, tmp_path, "a")
        assert numbers(tmp_path) == [1, 2]
        assert await read_saved(slow, tmp_path) == "a"


@pytest.mark.parametrize(("before", "left"), [("claim", [2, 3]), ("backup.json", [1, 2, 3])])
async def test_prune_never_takes_the_parent_of_an_unfinished_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: str, left: list[int]
) -> None:
    location = tmp_path / "backups"
    async with one_node() as (_, db):
        await save(db, location, "first")
        late = await save(db, location, "second", full_every=1)
        (location / late / "backup.json").rename(tmp_path / "held")

        def finish_and_prune() -> None:
            (tmp_path / "held").rename(location / late / "backup.json")
            prune(Catalog(DirectoryLocation(str(location))), Retention(1))

        before_first_write(monkeypatch, before, finish_and_prune)
        await save(db, location, "third")
        assert numbers(location) == left
        assert await read_saved(db, location) == "third"


async def test_overlapping_backup_is_refused_and_leaves_nothing(tmp_path: Path) -> None:
    async with one_node() as (seeds, db):
        await db.table("cart").put("key", "value")
        async with read_snapshot(db) as (_, records):
            with pytest.raises(Overloaded):
                await backups.create_backup(db, tmp_path)
            refused = await dynamo(seeds, "backup", "create", tmp_path)
            assert (refused.exit_code, "another client" in refused.stderr) == (1, True)
            assert len([row async for row in records]) == 1
    assert find_files(tmp_path, "*") == []


@pytest.mark.long
@pytest.mark.integration
async def test_schedule_does_not_wait_for_another_clusters_backup(tmp_path: Path) -> None:
    async with one_node() as (seeds, _), one_node("b") as (_, other):
        await backups.create_backup(other, tmp_path)
        options = ["backup", "schedule", str(tmp_path), "--every", "1d"]
        scheduler = Program(*CLIENT_COMMAND, "--seeds", seeds, *options)
        try:
            await until(lambda: "000002" in scheduler.all_output(), "its first backup")
        finally:
            assert await scheduler.stop(30) == 0
