"""Several processes restore and verify separate partitions of each kind of source."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import dynamo
from scenarios.recovery_simulation import archiving

from dynamo.config import builtin
from dynamo.encryption.key_file import create_key_file
from dynamo_client import CorruptData, Database, Field, Index, InvalidRequest, backups, connect
from dynamo_client.backups.restoring import record_loader
from dynamo_client.backups.sources import Source
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.integration]

KEYS = [b"key-%d" % number for number in range(40)]
EXPECTED = {key: {"state": "new" if key in KEYS[:10] else "old"} for key in KEYS[1:]}


@asynccontextmanager
async def start(nodes: int = 1, partitions: int = 16) -> AsyncIterator[Database]:
    config = replace(builtin(nodes), partitions=partitions)
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as db:
        yield db


def open_tables(db: Database) -> list[Any]:
    return [db.table("plain"), db.strong("strong"), db.transactions.table("cases")]


async def write(db: Database, keys: list[bytes], state: str) -> None:
    for table in open_tables(db):
        await asyncio.gather(*(table.put(key, {"state": state}) for key in keys))
        await table.delete(KEYS[0])
    await db.transactions.flush()


async def save(kind: str, directory: Path) -> dict[str, Any]:
    """Save EXPECTED, encrypted and in two steps. Return the arguments of a restore."""
    location, key = directory / "saved", {"key_file": directory / "keys"}
    create_key_file(key["key_file"])
    async with start() as db:
        await db.create_table("plain", conflict_rule="lww")
        await db.create_table("strong", conflict_rule="strong")
        await db.transactions.create_table(
            "cases", indexes=[Index("state", "state")], change_log=True, expiry=Field("t", "number")
        )
        await write(db, KEYS, "old")
        if kind == "point":
            async with archiving(db, location, **key) as archiver:
                await write(db, KEYS[:10], "new")
                await archiver.flush(120)
        else:
            if kind == "chain":
                await backups.create_backup(db, location, **key)
            await write(db, KEYS[:10], "new")
            take = backups.create_backup if kind == "chain" else backups.snapshot
            await take(db, location, **key)
    return {"directory": location, "at": "latest" if kind == "point" else None, **key}


async def assert_restored(db: Database) -> None:
    for table in open_tables(db):
        assert {each.key: each.value async for each in table.scan()} == EXPECTED
    found = db.transactions.table("cases").query_index("state", "new")
    assert {each.key async for each in found} == {*KEYS[1:10]}
    log = (await db.transactions.describe_table("cases")).log
    pages = [await db.transactions.read_log(log, shard) for shard in range(log.shards)]
    logged = {each.key: each.new for page in pages for each in page.records}
    assert {key: value for key, value in logged.items() if value} == EXPECTED


@pytest.mark.rotating
@pytest.mark.parametrize(("kind", "nodes"), [("snapshot", 1), ("chain", 5), ("point", 1)])
async def test_a_cluster_of_another_shape(tmp_path: Path, kind: str, nodes: int) -> None:
    saved = await save(kind, tmp_path)
    async with start(nodes, partitions=32) as db:
        assert not (await backups.restore(db, **saved, processes=2)).differing
        await assert_restored(db)


@pytest.mark.parametrize("kind", ["snapshot", pytest.param("point", marks=pytest.mark.long)])
async def test_single_tables(tmp_path: Path, kind: str) -> None:
    saved = await save(kind, tmp_path)
    async with start() as db:
        for name in ("plain", "strong", "cases"):
            restored = await backups.restore_table(db, table=name, **saved, processes=2)
            assert restored.items == len(EXPECTED)
        await assert_restored(db)


async def test_a_passed_epoch_is_retried_and_a_skipped_share_is_not_a_success(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved, run, passes = await save("snapshot", tmp_path), Source.run, []

    async def run_badly(source: Source, db: Database, job: Any, report: Any) -> list[Any]:
        if not passes:
            job = partial(record_loader._load_share, job.args[0] - 1, *job.args[1:])
        passes.append(job)
        return await run(source._replace(shares=source.shares[1:]), db, job, report)

    async with start() as db:
        with monkeypatch.context() as patch:
            patch.setattr(Source, "run", run_badly)
            with pytest.raises(CorruptData):
                await backups.restore(db, **saved, processes=2)
        assert len(passes) == 2
        assert not (await backups.restore(db, **saved, processes=1)).differing
        await assert_restored(db)


async def test_damage_and_a_bad_count_are_refused_before_any_change(tmp_path: Path) -> None:
    saved = await save("chain", tmp_path)
    part = min(saved["directory"].glob("*/records.*"))
    part.write_bytes(part.read_bytes()[::-1])
    async with start() as db:
        epoch = db.ring().epoch
        for processes, error in ((0, InvalidRequest), (2, CorruptData)):
            with pytest.raises(error):
                await backups.restore(db, **saved, processes=processes)
        assert (await db.status())["ring_epoch"] == epoch
    options = "--key-file", saved["key_file"], "--processes=2"
    assert (await dynamo("", "backup", "verify", saved["directory"], *options)).exit_code
    assert part.with_name(f"damaged.{part.name}").exists()
