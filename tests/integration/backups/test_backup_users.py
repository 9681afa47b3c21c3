"""Users, roles, access keys and limits in snapshots and backups."""

import json
from pathlib import Path
from typing import Any

import pytest
from clusters.secure_cluster import secure_cluster
from drivers.backup_checks import dynamo, flip_bit, one_node

from dynamo.encryption.key_file import create_key_file
from dynamo.errors import CorruptData, PermissionDenied, Unauthenticated
from dynamo_client import backups
from dynamo_client.backups.sources import open_source

pytestmark = pytest.mark.slow

SCOPE = "20300131/local/dynamodb"


@pytest.mark.parametrize(
    ("take", "is_encrypted"),
    [(backups.snapshot, True), (backups.create_backup, True), (backups.create_backup, False)],
)
async def test_keys_work_again_with_their_grants(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, take: Any, is_encrypted: bool
) -> None:
    place, key_file = tmp_path / "copy", tmp_path / "key" if is_encrypted else None
    create_key_file(tmp_path / "key")
    async with secure_cluster() as old:
        key = await old.add_user("app", ("write", "cart", "eu/"))
        revoked = await old.root.security.create_key("app")
        await old.root.security.revoke_key(revoked)
        await old.root.security.limit_user("app", 500)
        await old.root.security.limit_table("cart", 1)
        await old.root.table("cart").put("eu/1", "a book")
        await take(old.root, place, key_file=key_file, plaintext=not is_encrypted)
        saved = await old.root.security.describe()
        signer = await old.root.security.derive_signing_key(key.id, SCOPE)
    assert ("only hashes" in caplog.text) == (not is_encrypted)
    if not is_encrypted:
        assert key.secret.encode() not in open_source(str(place), None, None).users
    (stored,) = place.rglob("users.*")
    assert stored.stat().st_mode & 0o077 == 0
    async with secure_cluster(2) as new:
        await backups.restore(new.root, place, key_file=key_file)
        if not is_encrypted:
            saved["users"]["app"]["keys"][0]["is_hashed"] = True
        assert await new.root.security.describe() == saved
        found = await new.root.security.derive_signing_key(key.id, SCOPE)
        assert found == (signer if is_encrypted else None)
        await new.root.security.limit_table("cart", None)
        async with new.connect(key) as db:
            assert (await db.table("cart").get("eu/1")).value == "a book"
            with pytest.raises(PermissionDenied):
                await db.table("cart").get("us/1")
        with pytest.raises(Unauthenticated):
            async with new.connect(revoked) as db:
                await db.table("cart").get("eu/1")


async def test_a_user_who_may_write_restores_an_existing_table(tmp_path: Path) -> None:
    """Its requests normally go to the nodes' transaction service, which a closed table refuses."""
    async with secure_cluster() as cluster:
        key = await cluster.add_user("ops", ("write", "*", ""))
        orders = cluster.root.transactions.table(await cluster.root.transactions.create_table("t"))
        await orders.put("k", "saved")
        await backups.snapshot(cluster.root, tmp_path / "all", plaintext=True)
        await orders.put("k", "wrong")
        async with cluster.connect(key) as db:
            await backups.restore_table(db, tmp_path / "all", "t", overwrite=True)
            with pytest.raises(PermissionDenied):
                await backups.restore_table(db, tmp_path / "all", "t", as_table="new")
            assert not await backups.abort_restore(db, "new")
        assert await orders.get("k") == "saved"


async def test_restore_does_not_lock_out_its_admin(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with secure_cluster() as old:
        weak = await old.add_user("ops", ("read", "cart", ""))
        await old.add_user("app", ("write", "cart", ""))
        await old.root.security.limit_user("ops", 1)
        await backups.create_backup(old.root, tmp_path, plaintext=True)
    async with secure_cluster() as new:
        key = await new.add_user("ops", ("admin", "*", ""))
        before = await new.root.security.describe()
        async with new.connect(key) as db:
            await backups.restore(db, tmp_path, skip_users=True)
            assert await db.security.describe() == before
            assert await backups.restore_users(db, tmp_path) == (1, 1, 1, 0)
            assert await backups.restore_users(db, tmp_path) == (0, 0, 0, 0)
            after = await db.security.describe()
        assert all(after[part]["ops"] == before[part]["ops"] for part in ("users", "roles"))
        assert "user ops exists with further grants" in caplog.text
        assert weak.id not in repr(after)


async def test_reader_gets_no_users_and_both_ends_say_so(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with secure_cluster() as old:
        key = await old.add_user("backup", ("read", "*", ""))
        async with old.connect(key) as db:
            await backups.create_backup(db, tmp_path, plaintext=True)
        assert "they need admin" in caplog.text
        assert await old.root.security.read_audit("n1", "denials") == []
    assert open_source(str(tmp_path), None, None).users is None
    async with secure_cluster() as new:
        await backups.restore(new.root, tmp_path)
    assert "has no users or roles" in caplog.text


async def test_table_limits_return_without_authorization(tmp_path: Path) -> None:
    async with one_node() as (seeds, db):
        await db.security.limit_table("cart", 900)
        await backups.snapshot(db, tmp_path / "snapshot")
        await backups.create_backup(db, tmp_path / "backups")
        await db.security.limit_table("cart", None)
        restored = await dynamo(seeds, "--json", "restore", tmp_path / "backups", "--only-users")
        assert json.loads(restored.stdout)["limits"] == 1
        assert (await db.security.describe())["table_limits"] == {"cart": 900}
        for place in (tmp_path / "snapshot", tmp_path / "backups"):
            flip_bit(place, "**/users.*")
            with pytest.raises(CorruptData, match="users"):
                await backups.restore_users(db, place)
    assert (await dynamo("", "backup", "verify", tmp_path / "backups")).exit_code == 1
