"""Backups in S3: faults on a fake server, and versioning and Object Lock on a real one."""

import asyncio
import pickle
import shutil
import socket
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import BotoCoreError, ClientError
from drivers.backup_checks import back_up_and_restore, content, dynamo, numbers, one_node
from fakes.s3 import CUT, DROP, FLIP, FakeS3, fake_s3, point_boto3_at
from processes.cluster_process import until
from scenarios.recovery_simulation import archiving

from dynamo.encryption.key_file import create_key_file
from dynamo.toolkit.process.child import ChildProcess, tie_to_parent
from dynamo_client import Database, backups
from dynamo_client.backups.repository import s3, streams
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationError, LocationOutage
from dynamo_client.backups.repository.locations import open_location

pytestmark = pytest.mark.slow

PLACE = "s3://bucket/prod"


@pytest.fixture
async def db(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Database]:
    monkeypatch.setattr(streams, "PART_BYTES", 4096)
    async with one_node() as (_, db):
        await db.table("cart").put("key", "value")
        yield db


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    monkeypatch.setattr(s3, "RETRY_PAUSES_S", (0.001,) * 5)
    with fake_s3(monkeypatch) as bucket:
        yield bucket


@pytest.mark.parametrize("fault", ["SlowDown", "InternalError", DROP])
def test_every_request_outlasts_a_brief_outage(bucket: FakeS3, fault: str) -> None:
    location, faults = open_location(PLACE), list[str]()
    bucket.fault = lambda method, key: faults.pop() if faults else None
    for request in (
        partial(location.write, "1/file", b"content"),
        partial(location.read, "1/file"),
        location.list_files,
        location.list_deleted,
        partial(location.delete, "1/file"),
    ):
        faults[:] = [fault] * 5
        request()
        faults[:] = [fault] * 12
        with pytest.raises(LocationOutage):
            request()
        faults[:] = ["AccessDenied"]
        with pytest.raises(LocationError, match="AccessDenied"):
            request()


def test_only_an_endpoint_that_has_answered_is_waited_for(
    bucket: FakeS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("botocore.endpoint.time.sleep", lambda seconds: None)
    monkeypatch.setattr(s3, "_reached_endpoints", set())
    location, faults = open_location(PLACE), [DROP] * 5
    bucket.fault = lambda method, key: faults.pop() if faults else None
    with pytest.raises(LocationOutage, match="AWS_ENDPOINT_URL"):
        location.list_files()
    assert location.list_files() == {}
    sent_to_worker = pickle.dumps(location)
    s3._reached_endpoints.clear()
    faults += [DROP] * 5
    assert pickle.loads(sent_to_worker).list_files() == {}


async def test_a_long_outage_is_not_taken_for_damage(
    bucket: FakeS3, db: Database, caplog: pytest.LogCaptureFixture
) -> None:
    def fail_reads(name: str, fault: str = "SlowDown") -> None:
        bucket.fault = lambda method, key: fault if method == "GET" and name in key else None

    await backups.create_backup(db, PLACE)
    newest = await backups.create_backup(db, PLACE, full_every=1)
    await db.table("cart").put("key", "changed")
    for file in ("backup.json", "claim", "records", "index", "roots"):
        fail_reads(f"{newest.id}/{file}")
        with pytest.raises(LocationOutage):
            await backups.create_backup(db, PLACE)
    fail_reads(f"{newest.id}/records")
    for command in (("verify", PLACE), ("prune", PLACE, "--keep", 1)):
        assert (await dynamo("", "backup", *command)).exit_code == 1
    assert "new chain" not in caplog.text
    bucket.fault = lambda method, key: None
    assert numbers(PLACE) == [1, 2]
    newest, parent = await backups.create_backup(db, PLACE), newest
    assert newest.parent == parent.id
    fail_reads(f"{newest.id}/backup.json", "InternalError")
    assert (await backups.create_backup(db, PLACE)).parent is None, "one lost file is no outage"


async def test_restore_verify_and_prune_outlast_an_outage_at_each_file(
    bucket: FakeS3, db: Database
) -> None:
    attempts = Counter[tuple[str, str]]()

    def fail_first_attempts(method: str, key: str) -> str | None:
        """botocore alone makes three attempts."""
        attempts[method, key] += 1
        return "SlowDown" if attempts[method, key] <= 3 else None

    await backups.create_backup(db, PLACE)
    await backups.create_backup(db, PLACE, full_every=1)
    await db.table("cart").put("key", "changed")
    await backups.create_backup(db, PLACE)
    bucket.fault = fail_first_attempts
    async with one_node("b") as (_, other):
        assert (await backups.restore(other, PLACE)).differing == []
        assert await content(other, "cart") == await content(db, "cart")
    assert any("/records." in key for _, key in attempts)
    for command in (("verify", PLACE), ("prune", PLACE, "--keep", 1)):
        attempts.clear()
        assert (await dynamo("", "backup", *command)).exit_code == 0
        assert attempts
    assert (numbers(PLACE), bucket.stored_ids()) == ([2, 3], {2, 3})


async def test_a_restore_that_a_long_outage_has_failed_can_be_repeated(
    bucket: FakeS3, db: Database
) -> None:
    await backups.create_backup(db, PLACE)
    await db.table("cart").put("key", "changed")
    await backups.create_backup(db, PLACE)
    async with one_node("b") as (_, other):
        bucket.fault = lambda method, key: "SlowDown" if "/records." in key else None
        with pytest.raises(LocationOutage):  # It must not fall back to an older backup.
            await backups.restore(other, PLACE)
        bucket.fault = lambda method, key: None
        await backups.restore(other, PLACE)
        assert await content(other, "cart") == await content(db, "cart")


async def test_broken_downloads_are_repeated(bucket: FakeS3, db: Database) -> None:
    await backups.create_backup(db, PLACE)
    reads = Counter[str]()

    def break_first_reads(method: str, key: str) -> str | None:
        reads[key] += 1
        return {1: CUT, 2: CUT, 3: FLIP}.get(reads[key]) if "/records." in key else None

    bucket.fault = break_first_reads
    await backups.restore_table(db, PLACE, "cart", as_table="copy")
    assert await content(db, "copy") == await content(db, "cart")
    bucket.fault = lambda method, key: CUT if "/records." in key else None
    with pytest.raises(LocationError, match=r"records\.000000"):
        await backups.restore_table(db, PLACE, "cart", as_table="again")
    assert (await dynamo("", "backup", "verify", PLACE)).exit_code == 1
    assert numbers(PLACE) == [1], "a failed download is no damage"


@pytest.mark.long
async def test_continuous_backup_outlasts_an_outage_and_is_deleted_whole(
    bucket: FakeS3, db: Database
) -> None:
    bucket.is_versioned = True
    async with archiving(db, PLACE) as archiver:
        bucket.fault = lambda method, key: "AccessDenied"
        await db.table("cart").put("during the outage", "value")
        await until(lambda: "AccessDenied" in archiver.problem, "the outage is noticed")
        with pytest.raises(LocationError, match="check the credentials"):
            await backups.restore_table(db, PLACE, "cart", as_table="copy", at="latest")
        bucket.fault = lambda method, key: None
        at = await archiver.flush()
    bucket.fault = lambda method, key: CUT if "/continuous/" in key else None
    with pytest.raises(LocationError, match="continuous/"):
        await backups.restore_table(db, PLACE, "cart", as_table="copy", at=at)
    assert "copy" not in await db.tables()
    bucket.fault = lambda method, key: None
    await backups.restore_table(db, PLACE, "cart", as_table="copy", at=at)
    assert await content(db, "copy") == await content(db, "cart")
    options = ("--backup", "1", "--yes", "--delete-versions")
    assert (await dynamo("", "backup", "delete", PLACE, *options)).exit_code == 0
    assert not bucket.stored_ids()


@pytest.mark.parametrize("files", ["", "records"], ids=["all files", "only large files"])
async def test_archived_backup_blocks_no_other_and_expires(
    bucket: FakeS3, db: Database, files: str
) -> None:
    first = await backups.create_backup(db, PLACE)
    bucket.archived = {key for key in bucket.current() if f"{first.id}/{files}" in key}
    assert (await dynamo("", "backup", "list", PLACE, "--max-age", "1h")).exit_code == 1
    with pytest.raises(LocationError, match="from the archive"):
        await backups.restore_table(db, PLACE, "cart", as_table="copy")
    assert (await backups.create_backup(db, PLACE, keep=2)).parent is None
    assert (await backups.restore_table(db, PLACE, "cart", as_table="copy")).items == 1
    listed = await dynamo("", "backup", "list", PLACE, "--max-age", "1h")
    assert (listed.exit_code, f"{first.id} is unusable" in listed.stderr) == (0, True)
    assert bucket.stored_ids() == {1, 2}
    await backups.create_backup(db, PLACE, keep=2)
    assert bucket.stored_ids() == {2, 3}


async def test_unreadable_newest_backup_is_no_survivor(bucket: FakeS3, db: Database) -> None:
    for _ in range(2):
        newest = await backups.create_backup(db, PLACE, full_every=1)
    bucket.fault = lambda method, key: "KMS.Disabled" if f"{newest.id}/records" in key else None
    await dynamo("", "backup", "prune", PLACE, "--keep", 1)
    assert bucket.stored_ids() == {1, 2}


async def test_refused_deletes_fail_no_backup_and_break_no_chain(
    bucket: FakeS3, db: Database, caplog: pytest.LogCaptureFixture
) -> None:
    made = [await backups.create_backup(db, PLACE, full_every=2) for _ in range(4)]
    bucket.fault = lambda method, key: (
        "AccessDenied" if method == "DELETE" and made[3].id in key else None
    )
    await backups.create_backup(db, PLACE, full_every=2, keep=1)
    assert "2 backups could not be deleted" in caplog.text
    assert numbers(PLACE) == [3, 4, 5]
    assert (await dynamo("", "backup", "prune", PLACE, "--keep", 1)).exit_code == 1


async def test_versioned_bucket_frees_space_or_says_that_it_does_not(
    bucket: FakeS3, db: Database, caplog: pytest.LogCaptureFixture
) -> None:
    bucket.is_versioned = bucket.is_locked = True
    async with one_node("b") as (_, other):
        for each in (other, db, other, db):
            await backups.create_backup(each, PLACE, full_every=1, keep=1)
    assert (numbers(PLACE), bucket.stored_ids()) == ([3, 4], {1, 2, 3, 4})
    assert "the bucket is versioned" in caplog.text
    await backups.create_backup(db, PLACE, full_every=1, keep=1, delete_versions=True)
    assert (numbers(PLACE), bucket.stored_ids()) == ([3, 5], {1, 2, 3, 4, 5})
    assert "until a later prune can free them" in caplog.text
    bucket.is_locked = False
    options = "--keep", 1, "--delete-versions", "--cluster", db.fingerprint()
    assert (await dynamo("", "backup", "prune", PLACE, *options)).exit_code == 0
    assert (numbers(PLACE), bucket.stored_ids()) == ([3, 5], {1, 3, 5})


async def test_versions_of_backups_deleted_by_mistake_stay(bucket: FakeS3, db: Database) -> None:
    bucket.is_versioned = True
    first = await backups.create_backup(db, PLACE)
    await backups.create_backup(db, PLACE, full_every=1)
    Catalog(open_location(PLACE)).delete(first.id)
    for retention in (("--keep", 2), ("--keep-for", "1d")):
        await dynamo("", "backup", "prune", PLACE, *retention, "--delete-versions")
    assert bucket.stored_ids() == {1, 2}


@pytest.fixture
async def s3_bucket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[str]:
    """A bucket on a SeaweedFS server that listens on loopback and checks signatures."""
    if (weed := shutil.which("weed")) is None:
        pytest.skip("needs SeaweedFS (`weed`) on PATH")
    names = [
        f"-{service}.port{kind}"
        for service in ("master", "volume", "filer", "s3")
        for kind in ("", ".grpc")
    ]
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in names]
        ports = {name: probe.getsockname()[1] for name, probe in zip(names, probes, strict=True)}
    point_boto3_at(ports["-s3.port"], monkeypatch)
    directory = tmp_path / "weed"
    directory.mkdir()
    command = [weed, "server", "-s3", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
    command += ["-master.volumeSizeLimitMB=16", "-volume.max=20", "-s3.port.iceberg=0"]
    command += ["-master.telemetry=false", "-volume.minFreeSpace=0"]
    command += [f"{name}={port}" for name, port in ports.items()]
    server = ChildProcess(tie_to_parent(command), cwd=directory)  # takes its keys from AWS_*
    try:
        await until(lambda: server.status is not None or _create_bucket("backups"), "S3", 120)
        assert server.status is None, server.output_tail()
        yield "s3://backups"
    finally:
        await server.stop(1)


def _create_bucket(name: str) -> bool:
    try:
        boto3.Session().client("s3").create_bucket(Bucket=name)
    except BotoCoreError, ClientError:
        return False
    return True


@pytest.mark.long
@pytest.mark.external
@pytest.mark.integration
async def test_encrypted_chain_in_s3(
    s3_bucket: str, db: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location, key_file = f"{s3_bucket}/prod", tmp_path / "key"
    create_key_file(key_file)
    await backups.create_backup(db, f"{location}-other")
    await back_up_and_restore(db, location, key_file)
    newest = await backups.create_backup(db, location, key_file=key_file, full_every=1, keep=1)
    assert list(Catalog(open_location(location)).files) == [newest.id]
    assert len(Catalog(open_location(f"{location}-other/")).intact()) == 1
    with pytest.raises(LocationError, match="NoSuchBucket"):
        await backups.create_backup(db, "s3://absent")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong-secret")
    with pytest.raises(LocationError, match="SignatureDoesNotMatch") as raised:
        await backups.create_backup(db, location)
    assert "wrong-secret" not in str(raised.value)


@pytest.mark.long
@pytest.mark.external
@pytest.mark.integration
async def test_object_lock_and_concurrent_clusters_in_s3(
    s3_bucket: str, db: Database, caplog: pytest.LogCaptureFixture
) -> None:
    client = boto3.Session().client("s3")
    client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    client.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
    client.put_bucket_versioning(Bucket="backups", VersioningConfiguration={"Status": "Enabled"})

    def list_stored(bucket: str) -> set[int]:
        page = client.list_object_versions(Bucket=bucket)
        entries = [*page.get("Versions", ()), *page.get("DeleteMarkers", ())]
        return {int(entry["Key"][:6]) for entry in entries if "/claim." not in entry["Key"]}

    for bucket, stored in (("backups", {3}), ("locked", {1, 2, 3})):
        caplog.clear()
        place = f"s3://{bucket}"
        for _ in range(2):
            await backups.create_backup(db, place, full_every=1, keep=1)
        assert ("is versioned" in caplog.text, list_stored(bucket)) == (True, {1, 2})
        await backups.create_backup(db, place, full_every=1, keep=1, delete_versions=True)
        assert (numbers(place), list_stored(bucket)) == ([3], stored)
        assert ("until a later prune" in caplog.text) == (bucket == "locked")
        assert (await backups.restore_table(db, place, "cart", as_table=bucket)).items == 1

    async with one_node() as (_, twin):
        await twin.table("cart").put("key", "the twin's")
        for turn in range(3):
            await asyncio.gather(
                *(backups.create_backup(each, "s3://locked/both", keep=1) for each in (db, twin))
            )
            for each in (db, twin):
                await backups.restore_table(each, "s3://locked/both", "cart", as_table=f"t{turn}")
                assert await content(each, f"t{turn}") == await content(each, "cart")
