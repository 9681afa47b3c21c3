"""Incremental backups, retention and restores, in a directory."""

import json
import os
import shutil
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import (
    back_up_and_restore,
    content,
    dynamo,
    find_files,
    flip_bit,
    numbers,
)
from processes.cluster_process import CLIENT_COMMAND, Program, until

from dynamo.encryption.errors import NoKeyFile, WrongKey
from dynamo.encryption.key_file import create_key_file, rotate_key
from dynamo.errors import CorruptData, InvalidRequest
from dynamo_client import Database, backups, connect
from dynamo_client.backups.repository import streams
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import RECORDS
from dynamo_client.backups.repository.locations import DirectoryLocation, open_location
from dynamo_client.backups.repository.retention import Retention, find_expired, prune
from dynamo_client.backups.restoring import table_shares
from dynamo_client.backups.snapshots.manifest import encode_fields
from dynamo_client.backups.sources import open_source
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[LocalCluster]:
    monkeypatch.setattr(streams, "PART_BYTES", 4096)
    async with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: LocalCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds, timeout_ms=20_000) as db:
        yield db


async def test_chain_in_a_directory(db: Database, tmp_path: Path) -> None:
    await back_up_and_restore(db, str(tmp_path / "backups"), None)


async def test_chain_holds_exactly_the_records_of_a_snapshot(db: Database, tmp_path: Path) -> None:
    for round in range(4):
        await db.create_table(f"table{round}")
        await db.table(f"table{round}").batch_put([(f"k{n}", round) for n in range(40)])
        await db.table("cart").batch_put([(f"k{n}", round) for n in range(0, 40, round + 1)])
        if round % 2:
            await db.drop_table(f"table{round - 1}")
        await backups.create_backup(db, tmp_path / "backups")
        await backups.snapshot(db, tmp_path / str(round))
    for round in range(4):
        chain = open_source(str(tmp_path / "backups"), str(round + 1), None)
        snapshot = open_source(str(tmp_path / str(round)), None, None)
        assert list(chain.read_records()) == list(snapshot.read_records())


async def test_restore_lowers_n_for_a_smaller_cluster(db: Database, tmp_path: Path) -> None:
    async with LocalCluster(3) as old, connect(old.seeds, timeout_ms=20_000) as large:
        await large.create_table("locks", conflict_rule="strong")
        await large.strong("locks").put("key", "value")
        await backups.snapshot(large, tmp_path / "snapshot")
    await backups.restore(db, tmp_path / "snapshot")
    assert (await db.tables())["locks"]["n"] == 1
    assert (await db.strong("locks").get("key")).value == "value"


async def test_refused_restore_creates_no_table(db: Database, tmp_path: Path) -> None:
    await db.create_table("extra")
    await db.table("cart").put("key", "value")
    await backups.create_backup(db, tmp_path)
    await db.drop_table("extra")
    with pytest.raises(InvalidRequest, match="new cluster, or one --table"):
        await backups.restore(db, tmp_path)
    assert "extra" not in await db.tables()


async def test_single_tables_return_to_a_cluster_in_service(
    cluster: LocalCluster, db: Database, tmp_path: Path
) -> None:
    cart, page = db.table("cart"), db.table("document").map("page")
    for key, value in [("siblings", 1), ("siblings", 2), ("deleted", 3)]:
        await cart.put(key, value)
    await cart.delete("deleted")
    await cart.put("expiring", 4, ttl="1h")
    await db.strong("ledger").put("total", 5)
    await page.counter("visits").add(7)
    await page.map("about").register("title").put("news")
    await page.flag("public").enable()
    for number in range(70):
        await page.set("tags").add(number)
    saved = await content(db, "cart"), await page.get()
    await backups.create_backup(db, tmp_path / "backups")
    await db.drop_table("cart")
    await page.counter("visits").add(1)

    async def restore(*words: str) -> Any:
        return await dynamo(cluster.seeds, "--json", "restore", tmp_path / "backups", *words)

    report = json.loads((await restore("--table", "cart")).stdout)
    assert (report["items"], report["created"]) == (2, True)
    assert "not empty" in (await restore("--table", "document")).stdout
    assert (await restore("--table", "document", "--overwrite")).exit_code == 0
    assert (await restore("--table", "ledger", "--as", "copy")).exit_code == 0
    for words in (["--table", "absent"], ["--table", "cart", "--as", "ledger"], ["--as", "x"]):
        assert (await restore(*words)).exit_code == 2
    await db.tables()
    assert (await content(db, "cart"), await page.get()) == saved
    assert (await db.strong("copy").get("total")).value == 5
    await backups.export_table(db, "cart", tmp_path / "cart.jsonl")
    rows = map(json.loads, (tmp_path / "cart.jsonl").read_text().splitlines())
    assert [row["key"] for row in rows if "expires_at" in row] == ["expiring"]


async def test_retention_never_breaks_a_chain(
    db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = tmp_path / "original"
    for number in range(8):
        await db.table("cart").put(f"k{number}", number)
        await backups.create_backup(db, original, full_every=3)
    (original / "000001-notes.txt").write_text("not ours")
    catalog, now = Catalog(open_location(str(original))), datetime.now(UTC)
    assert [len(find_expired(catalog, Retention(keep), now)) for keep in (2, 3, 6)] == [6, 3, 0]
    assert find_expired(catalog, Retention(1, "1h"), now) == []
    assert len(find_expired(catalog, Retention(None, "1h"), now + timedelta(days=1))) == 6
    damaged = shutil.copytree(original, tmp_path / "damaged")
    next(damaged.glob("000003-*/backup.json")).write_text("{")
    prune(Catalog(open_location(str(damaged))), Retention(1))
    assert numbers(damaged) == [1, 2, 7, 8]
    delete = DirectoryLocation.delete
    for deletes_before_crash in range(24):
        copy, budget = (
            shutil.copytree(original, tmp_path / "copy"),
            iter(range(deletes_before_crash)),
        )

        def delete_until_crash(self: Any, file: str, budget: Iterator[int] = budget) -> None:
            if next(budget, None) is None:
                raise LocationError("crash")
            delete(self, file)

        with monkeypatch.context() as patched:
            patched.setattr(DirectoryLocation, "delete", delete_until_crash)
            with pytest.raises(LocationError):
                prune(Catalog(open_location(str(copy))), Retention(1))
        after = Catalog(open_location(str(copy)))
        assert after.problems == {}
        prune(after, Retention(1))
        assert numbers(copy) == [7, 8]
        assert len(os.listdir(copy)) == 3
        shutil.rmtree(copy)


async def test_damaged_chain_is_not_extended_and_displaces_no_good_backup(
    cluster: LocalCluster, db: Database, tmp_path: Path
) -> None:
    await db.table("cart").put("key", "value")
    for _ in range(3):
        await backups.create_backup(db, tmp_path, full_every=1)
    intact = flip_bit(tmp_path, "000003-*/records.*")
    before = find_files(tmp_path, "*/*")
    planned = await dynamo("", "backup", "prune", tmp_path, "--keep", 1, "--dry-run")
    assert (planned.stdout.count("would delete"), "000001" in planned.stdout) == (1, True)
    assert find_files(tmp_path, "*/*") == before
    assert (await dynamo("", "backup", "prune", tmp_path, "--keep", 1)).exit_code == 1
    assert numbers(tmp_path) == [2]
    assert (await dynamo("", "backup", "list", tmp_path, "--max-age", "1h")).exit_code == 1
    find_files(tmp_path, "000003-*/records.*")[0].write_bytes(intact)
    assert (await dynamo("", "backup", "verify", tmp_path)).exit_code == 0
    assert (await backups.create_backup(db, tmp_path)).parent is not None
    assert numbers(tmp_path) == [2, 3, 4]

    flip_bit(tmp_path, "000003-*/records.*")
    assert (await backups.create_backup(db, tmp_path, keep=2)).parent is None
    assert numbers(tmp_path) == [2, 5]
    assert (await dynamo("", "backup", "delete", tmp_path, "--backup", 3)).exit_code == 2
    assert len(os.listdir(tmp_path)) == 4
    await dynamo("", "backup", "delete", tmp_path, "--backup", 3, "--yes")
    assert (await dynamo("", "backup", "list", tmp_path)).exit_code == 0
    assert len(os.listdir(tmp_path)) == 2


@pytest.mark.parametrize("has_checksum", [False, True], ids=["on disk", "while writing"])
async def test_verify_records_damage_for_the_alert(
    db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_checksum: bool
) -> None:
    await db.table("cart").put("key", "value")
    if has_checksum:
        monkeypatch.setattr(streams, "_compress", lambda *_, **__: b"garbage")
    await backups.create_backup(db, tmp_path)
    if not has_checksum:
        flip_bit(tmp_path, "*/records.*")
    commands = [["list", "--max-age", "1h"], ["verify"], ["list", "--max-age", "1h"]]
    results = [await dynamo("", "backup", *words, tmp_path) for words in commands]
    assert [result.exit_code for result in results] == [0, 1, 1]


@pytest.mark.parametrize("cause", ["newer format", "manifest is a directory", "symlink loop"])
async def test_unreadable_old_backup_blocks_no_other(
    db: Database, tmp_path: Path, cause: str
) -> None:
    await db.table("cart").put("key", "value")
    old, _ = [await backups.create_backup(db, tmp_path, full_every=1) for _ in range(2)]
    manifest = tmp_path / old.id / "backup.json"
    manifest.unlink()
    if cause == "newer format":
        manifest.write_bytes(encode_fields({"format": 99}))
    elif cause == "manifest is a directory":
        manifest.mkdir()
    else:
        manifest.symlink_to(manifest)
    assert (await backups.restore_table(db, tmp_path, "cart", as_table="copy")).items == 1
    await backups.create_backup(db, tmp_path, full_every=1, keep=1)
    assert numbers(tmp_path) == [3]
    assert list(Catalog(open_location(str(tmp_path))).problems) == [old.id]


async def test_prune_waits_for_a_table_restore(
    db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await db.table("cart").put("key", "value")
    await backups.create_backup(db, tmp_path)
    await db.drop_table("cart")

    async def fail(*_: object) -> None:
        raise LocationError("interrupted")

    with monkeypatch.context() as patched:
        patched.setattr(table_shares, "copy_values", fail)
        with pytest.raises(LocationError):
            await backups.restore_table(db, tmp_path, "cart")
    await backups.create_backup(db, tmp_path, full_every=1, keep=1)
    assert (await backups.restore_table(db, tmp_path, "cart", backup="1")).items == 1
    await backups.create_backup(db, tmp_path, full_every=1, keep=1)
    assert numbers(tmp_path) == [3]


async def test_backup_dated_in_the_future_does_not_silence_the_alert(
    db: Database, tmp_path: Path
) -> None:
    made = await backups.create_backup(db, tmp_path)
    ahead = replace(made.snapshot, taken=(made.taken + timedelta(days=365)).isoformat())
    (tmp_path / made.id / "backup.json").write_bytes(replace(made, snapshot=ahead).encode())
    assert (await dynamo("", "backup", "list", tmp_path, "--max-age", "1h")).exit_code == 1


@pytest.mark.parametrize("file", ["backup.json", "records.000000", "index.000000"])
@pytest.mark.parametrize("damage", ["flip", "remove"])
async def test_damage_is_named_before_anything_is_restored(
    cluster: LocalCluster, db: Database, tmp_path: Path, file: str, damage: str
) -> None:
    await db.table("cart").put("key", "value")
    full = await backups.create_backup(db, tmp_path)
    await backups.create_backup(db, tmp_path)
    path = tmp_path / full.id / file
    if damage == "flip":
        flip_bit(path.parent, file)
    else:
        path.unlink()
    verified = await dynamo(cluster.seeds, "backup", "verify", tmp_path)
    assert (verified.exit_code, full.id in verified.stderr) == (1, True)
    if (file, damage) != ("index.000000", "flip"):  # a restore needs no index
        with pytest.raises(CorruptData, match=full.id):
            await backups.restore(db, tmp_path)
    assert (await backups.create_backup(db, tmp_path, keep=1)).parent is None


async def test_new_key_starts_a_new_chain(db: Database, tmp_path: Path) -> None:
    location, key_file = tmp_path / "backups", tmp_path / "key"
    await db.table("cart").put("key", "value")
    create_key_file(key_file)
    made = [await backups.create_backup(db, location, key_file=key_file) for _ in range(2)]
    keyring = rotate_key(key_file)
    made.append(await backups.create_backup(db, location, key_file=key_file, keep=1))
    assert [backup.parent is None for backup in made] == [True, False, True]
    assert numbers(location) == [3]
    assert (location / made[2].id / "records.000000").read_bytes()[:3] == b"\xc1\x00\x02"
    catalog = Catalog(open_location(str(location)))
    assert len(list(catalog.read(made[2], RECORDS, keyring))) == 1
    with pytest.raises(NoKeyFile):
        await backups.restore(db, location)
    create_key_file(tmp_path / "other")
    rotate_key(tmp_path / "other")
    with pytest.raises(WrongKey):
        await backups.restore(db, location, key_file=tmp_path / "other")


async def test_wrong_usage_is_explained(cluster: LocalCluster, tmp_path: Path) -> None:
    for words, status, message in [
        (["create", "gs://bucket"], 2, "s3://BUCKET"),
        (["list", "s3:/bucket"], 2, "s3://BUCKET"),
        (["list", tmp_path / "typo"], 0, "does not exist, so it has no backups"),
        (["list", tmp_path / "typo", "--max-age", "1h"], 1, "does not exist"),
        (["create", tmp_path, "--keep-for", "month"], 2, "30d"),
        (["schedule", tmp_path, "--every", "5"], 2, "--every"),
        (["schedule", tmp_path, "--every", "1h", "--trial-every", "5"], 2, "--trial-every"),
        (["prune", tmp_path], 2, "--keep"),
        (["verify", tmp_path], 2, "no backups"),
        (["list", tmp_path, "--cluster", "prod"], 2, "no backups of the cluster"),
        (["delete", tmp_path, "--yes"], 2, "--backup or --cluster"),
        (["create", tmp_path, "--delete-versions"], 2, "--keep"),
        (["list", tmp_path, "--max-age", "1h"], 1, "no backup is younger"),
        (["list", __file__], 1, "Not a directory"),
    ]:
        result = await dynamo(cluster.seeds, "backup", *words)
        assert (result.exit_code, message in result.stderr) == (status, True), result.stderr
    assert os.listdir(tmp_path) == []


@pytest.mark.long
@pytest.mark.integration
async def test_schedule_outlives_an_outage(tmp_path: Path) -> None:
    options = [str(tmp_path / "backups"), "--every", "1s", "--keep", "2", "--full-every", "1"]
    async with LocalCluster(1, tmp_path / "data") as cluster:
        command = ["--seeds", cluster.seeds, "backup", "schedule", *options]
        scheduler = Program(*CLIENT_COMMAND, *command)
        try:
            await until(lambda: "000001" in scheduler.all_output(), "the first backup")
            await cluster.stop("n1")
            await until(lambda: "127.0.0.1" in scheduler.all_output(), "a failure")
            await cluster.start("n1")
            await until(lambda: "deleted 000001" in scheduler.all_output(), "retention")
        finally:
            status = await scheduler.stop(30)
    assert status == 0


@pytest.mark.long
@pytest.mark.integration
async def test_schedule_reports_its_trial_restores(
    cluster: LocalCluster, db: Database, tmp_path: Path
) -> None:
    options = [str(tmp_path), "--every", "1s", "--trial-every", "1s"]
    scheduler = Program(*CLIENT_COMMAND, "--seeds", cluster.seeds, "backup", "schedule", *options)
    try:
        await until(lambda: scheduler.all_output().count("trial restore: passed") > 1, "two trials")
    finally:
        assert await scheduler.stop(30) == 0
    assert [*(await db.status())["nodes"]["n1"]["trials"]] == [str(tmp_path)]
    await backups.stop_continuous(db, tmp_path)
    assert "trials" not in (await db.status())["nodes"]["n1"]
