"""A copy of a cluster beside its original: restored from it, or started on copied directories."""

import json
import shutil
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from backup_checks import dynamo, numbers, one_node
from cluster_process import until
from recovery_simulation import archiving

from dynamo.config import builtin
from dynamo.process.ports import reserve_port
from dynamo_client import Database, InvalidRequest, backups, connect
from dynamo_client.backups.repository.retention import Retention
from dynamo_client.backups.single_table import expire_archive, list_periods
from dynamo_node import LocalCluster
from dynamo_node.runtime import assembly
from dynamo_node.runtime.node import Node

pytestmark = pytest.mark.slow

CONFIG = replace(builtin(1, id="a" * 16), partitions=16)


async def save(db: Database, location: Path, value: str, **options: Any) -> Any:
    await db.table("session").put("price", value)
    return await backups.create_backup(db, location, **options)


async def read_saved(db: Database, location: Path, **options: Any) -> Any:
    await backups.restore_table(db, location, "session", as_table="copy", overwrite=True, **options)
    return (await db.table("copy").get("price")).value


async def list_clusters(location: Path) -> list[list[int]]:
    found: dict[str, list[int]] = {}
    for each in json.loads((await dynamo("", "--json", "backup", "list", location)).stdout)[
        "backups"
    ]:
        found.setdefault(each["cluster_label"], []).append(int(each["id"][:6]))
    return sorted(found.values())


@pytest.mark.parametrize("name", ["local", "staging"], ids=["the same name", "another name"])
async def test_a_restored_clone_never_stands_in_for_an_archived_original(
    tmp_path: Path, name: str
) -> None:
    async with one_node() as (_, production), one_node(name=name) as (_, clone):
        await production.table("session").put("price", "real")
        async with archiving(production, tmp_path) as original:
            await backups.restore(clone, tmp_path, at="latest")
            assert not await list_periods(clone, str(tmp_path), "session"), "as a gateway asks"
            await clone.table("session").put("price", "test")
            async with archiving(clone, tmp_path, retention=Retention(1)) as other:
                await original.flush()
                at: datetime = await other.flush()
                await original.flush()
                await other.flush()
        assert await list_clusters(tmp_path) == [[1], [2]]
        for time in (at, "latest"):
            assert await read_saved(production, tmp_path, at=time) == "real"
            assert await read_saved(clone, tmp_path, at=time) == "test"
        await expire_archive(clone, str(tmp_path), None)
        assert numbers(tmp_path) == [1]


async def test_a_clone_that_looks_like_a_rebuild_takes_nothing_from_the_original(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with one_node() as (_, production), one_node() as (_, clone), one_node() as (_, new):
        for _ in range(2):
            await save(production, tmp_path, "real", full_every=1)
        await backups.restore(clone, tmp_path)
        await save(clone, tmp_path, "test", keep=1)
        assert await list_clusters(tmp_path) == [[1, 2, 3]]
        assert await read_saved(production, tmp_path) == "real"
        assert await read_saved(production, tmp_path, backup="3") == "test"
        assert "is a backup of another cluster" in caplog.text
        assert await read_saved(new, tmp_path) == "test"
        series = caplog.text.split("if that was a clone, add --cluster ")[1].split()[0]
        assert await read_saved(new, tmp_path, cluster=series) == "real"
        await expire_archive(clone, str(tmp_path), None)
        assert numbers(tmp_path) == [1, 2]


async def test_a_lost_cluster_is_restored_from_its_namesake(tmp_path: Path) -> None:
    async with one_node() as (_, production), one_node(name="staging") as (_, clone):
        await save(production, tmp_path, "real")
        await backups.restore(clone, tmp_path)
        await save(clone, tmp_path, "test", keep=1)
    assert await list_clusters(tmp_path) == [[1], [2]]
    async with one_node() as (_, new):
        await backups.restore(new, tmp_path)
        assert (await new.table("session").get("price")).value == "real"


@pytest.mark.parametrize("is_image", [False, True], ids=["copied files", "a machine image"])
async def test_copied_directories_are_another_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_image: bool
) -> None:
    location, data, copy = tmp_path / "backups", tmp_path / "data", tmp_path / "copy"
    if is_image:  # It has the original's address, path and inode.
        monkeypatch.setattr(assembly, "identify_place", lambda *_: "the same")
    async with LocalCluster(path=data, config=CONFIG) as cluster, connect(cluster.seeds) as db:
        await save(db, location, "real")
    shutil.copytree(data, copy)
    async with (
        LocalCluster(path=data, config=CONFIG) as original,
        LocalCluster(path=copy, config=CONFIG) as copied,
        connect(original.seeds) as production,
        connect(copied.seeds) as clone,
    ):
        await save(clone, location, "test", keep=1)
        assert await read_saved(production, location) == "real"
        await save(production, location, "still real")
        assert (await save(clone, location, "test")).parent.startswith("000002")
        assert (await save(production, location, "still real")).parent.startswith("000003")
        expected = [[1, 2, 4], [3, 5]] if is_image else [[1, 3, 5], [2, 4]]
        assert await list_clusters(location) == expected
        assert await read_saved(production, location) == "still real"
        assert await read_saved(clone, location) == "test"
        await save(clone, tmp_path / "other", "test")
        with pytest.raises(InvalidRequest, match="a copy of this cluster's disks"):
            await read_saved(production, tmp_path / "other")


async def test_a_clones_node_does_not_displace_a_running_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    accepted, opened = list[bool](), Node.opened

    def record(node: Node, link: Any, hello: Any) -> None:
        opened(node, link, hello)
        if node.me == "n2":
            accepted.append(link.is_open)

    monkeypatch.setattr(Node, "opened", record)
    async with LocalCluster(config=replace(builtin(2, id="a" * 16), partitions=16)) as cluster:
        n1, n2 = cluster.config.nodes  # The clone's cluster.yml still has the original's n2.
        clone = replace(cluster.config, nodes=(replace(n1, port=reserve_port()), n2))
        accepted.clear()
        async with assembly.running_node(clone, "n1", bootstrap=True):
            await until(lambda: len(accepted) > 2, "three attempts")
        assert not any(accepted)
        assert cluster.node("n2").is_linked("n1")
        assert not cluster.node("n1").failed.done()
