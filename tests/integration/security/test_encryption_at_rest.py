"""Encryption at rest on real nodes and files, as an operator uses it."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from dynamo.config import SecurityConfig, builtin
from dynamo.encryption.errors import KeyFileError, NoKeyFile, WrongKey
from dynamo.encryption.key_file import create_key_file, retire_key, rotate_key
from dynamo.errors import InvalidRequest
from dynamo_client import Database, backups, connect
from dynamo_client.cli.commands.compaction import compact
from dynamo_node import LocalCluster
from dynamo_node.cli.commands import app
from dynamo_node.recovery import quarantine
from dynamo_node.runtime.directory import CannotStart, claim_directory

pytestmark = pytest.mark.slow

CANARY = "the canary must not be found"


def cluster_with(key_file: Path | str, path: Path, nodes: int = 1) -> LocalCluster:
    config = replace(builtin(nodes), security=SecurityConfig(encryption_key_file=str(key_file)))
    return LocalCluster(nodes, path, config)


def files_with_canary(path: Path) -> list[str]:
    files = [file for file in path.rglob("*") if file.is_file()]
    return [file.name for file in files if CANARY.encode() in file.read_bytes()]


async def write_canaries(db: Database) -> None:
    await db.table("cart").put("short", CANARY)
    await db.table("session").put("long", CANARY * 40)
    await db.table("document").set("tags").add(CANARY)
    await db.strong("ledger").put("strong", CANARY)


async def check_canaries(db: Database) -> None:
    assert (await db.table("cart").get("short")).value == CANARY
    assert (await db.table("session").get("long")).value == CANARY * 40
    assert await db.table("document").set("tags").get() == {CANARY}
    assert (await db.strong("ledger").get("strong")).value == CANARY


async def test_secure_cluster_leaves_the_canary_in_no_file(tmp_path: Path) -> None:
    key_file = tmp_path / "data" / "encryption.key"
    async with (
        LocalCluster(4, tmp_path / "data", secure=True) as cluster,
        connect(cluster.seeds, tls=cluster.tls, timeout_ms=20_000) as db,
    ):
        await write_canaries(db)
        await cluster.stop("n4")
        for number in range(12):
            await db.table("cart").put(f"hinted {number}", CANARY, w=3)
        nodes = (await db.status())["nodes"].values()
        assert any(node.get("hints") for node in nodes)
        with pytest.raises(InvalidRequest, match="--key-file"):
            await backups.snapshot(db, tmp_path / "snapshot")
        await backups.snapshot(db, tmp_path / "snapshot", key_file=key_file)
    assert files_with_canary(tmp_path) == []
    async with LocalCluster(1) as new, connect(new.seeds, timeout_ms=20_000) as db:
        with pytest.raises(NoKeyFile):
            await backups.restore(db, tmp_path / "snapshot")
        await backups.restore(db, tmp_path / "snapshot", key_file=key_file)
        await check_canaries(db)
    key_file.unlink()
    with pytest.raises(CannotStart, match="restore that file"):
        LocalCluster(4, tmp_path / "data", secure=True)
    assert not key_file.exists()


async def test_existing_node_is_encrypted_and_its_key_rotated(tmp_path: Path) -> None:
    data, key_file = tmp_path / "data", tmp_path / "key"
    async with cluster_with("", data) as cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        await write_canaries(db)
    assert "data.mdb" in files_with_canary(data)
    for key_id, change_keys in enumerate([create_key_file, rotate_key], 1):
        change_keys(key_file)
        async with cluster_with(key_file, data) as cluster, connect(cluster.seeds) as db:
            result = await compact(db, 60_000)
            assert result.lines[-1] == f"n1 is encrypted with key {key_id}"
        assert files_with_canary(data) == []
    retire_key(key_file, 1)
    async with cluster_with(key_file, data) as cluster, connect(cluster.seeds) as db:
        await check_canaries(db)


async def test_only_the_right_key_opens_verifies_and_recovers_a_node(tmp_path: Path) -> None:
    data, right, wrong = tmp_path / "data", tmp_path / "right", tmp_path / "wrong"
    keys = create_key_file(right), create_key_file(wrong)
    async with cluster_with(right, data) as cluster, connect(cluster.seeds) as db:
        await write_canaries(db)
    node = data / "n1"
    claim_directory(node, "local", "n1")
    (node / quarantine.SUSPECT_MARKER).write_text("a suspicion must not cost the data")
    for key_file, error in [("", NoKeyFile), (wrong, WrongKey), (tmp_path / "no", KeyFileError)]:
        with pytest.raises(error) as raised:
            await cluster_with(key_file, data).__aenter__()
        assert not any(each.keys[1].secret.hex() in str(raised.value) for each in keys)
    assert quarantine.list_stores(node) == []

    def run(command: str, *options: object) -> object:
        result = CliRunner().invoke(app, [command, str(node), *map(str, options)])
        return result.exception or result.exit_code

    assert "no key file was given" in str(run("verify"))
    assert run("verify", "--key-file", right) == 0
    quarantine.move_aside(node, "by mistake")
    assert "fingerprint" in str(run("recover", "--key-file", wrong))
    assert not (node / "table").exists()
    assert run("recover", "--key-file", right) == 0
    assert files_with_canary(data) == []
    shutil.rmtree(node / "recovered-1")
    async with cluster_with(right, data) as cluster, connect(cluster.seeds) as db:
        await check_canaries(db)


async def test_compression_is_a_table_setting(tmp_path: Path) -> None:
    async with cluster_with("", tmp_path) as cluster, connect(cluster.seeds) as db:
        await db.create_table("text")
        await db.table("text").put("key", CANARY * 40)
        with pytest.raises(InvalidRequest, match="zstd"):
            await db.alter_table("text", compression="gzip")
        for compression in ("zstd", "none"):
            await db.alter_table("text", compression=compression)
            assert (await db.tables())["text"]["compression"] == compression
            await compact(db, 60_000)
            stored = (tmp_path / "n1" / "table" / "data.mdb").read_bytes()
            assert (CANARY.encode() * 40 in stored) == (compression == "none")
            assert (await db.table("text").get("key")).value == CANARY * 40
