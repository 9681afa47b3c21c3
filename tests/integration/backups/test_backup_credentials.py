"""AWS credentials are resolved in one process, and renewed there."""

import os
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from botocore.credentials import (
    AssumeRoleCredentialFetcher,
)
from fakes.s3 import PAGE_KEYS, FakeS3, fake_s3
from fakes.sts import FakeSts, fake_sts

from dynamo_client.backups.processes.pool import run_offline
from dynamo_client.backups.repository import aws_credentials, s3
from dynamo_client.backups.repository.aws_credentials import KeySource
from dynamo_client.backups.repository.files import LocationError, LocationOutage
from dynamo_client.backups.repository.locations import open_location
from dynamo_ddb.migration.buckets import Bucket

pytestmark = pytest.mark.slow

PROGRAM = """
import os, sys
print(os.getppid(), file=open(sys.argv[1], "a"), flush=True)
print('{"Version": 1, "AccessKeyId": "test", "SecretAccessKey": "test-secret"}')
"""


def write_source_key(key: str) -> None:
    Path(os.environ["AWS_SHARED_CREDENTIALS_FILE"]).write_text(
        f"[host]\naws_access_key_id = {key}\naws_secret_access_key = dummy\n"
    )


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    with fake_s3(monkeypatch) as bucket:
        yield bucket


@pytest.fixture
def sts(bucket: FakeS3, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSts]:
    """The default profile is a role, which the profile `host` assumes."""
    (tmp_path / "config").write_text(
        "[default]\nrole_arn = arn:aws:iam::123456789012:role/backups\nsource_profile = host\n"
    )
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "keys"))
    write_source_key("first")
    with fake_sts(monkeypatch) as sts:
        yield sts


def test_workers_get_their_keys_from_the_parent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program, calls, config = (tmp_path / name for name in ("keys.py", "calls", "config"))
    program.write_text(PROGRAM)
    config.write_text(f"[default]\ncredential_process = {sys.executable} {program} {calls}\n")
    with fake_s3(monkeypatch):
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        monkeypatch.setenv("AWS_CONFIG_FILE", str(config))
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
        open_location("s3://bucket").write("file", b"content")
        read = open_location("s3://bucket").read
        assert run_offline(read, ["file"] * 3, 2) == [b"content"] * 3
        assert calls.read_text().split() == [str(os.getpid())]
        monkeypatch.setattr(aws_credentials, "STATIC_KEYS_S", 0)
        program.write_text("raise SystemExit('the vault is locked')")
        with pytest.raises(LocationError, match="the vault is locked"):
            run_offline(read, ["file"], 2)


def test_a_role_with_mfa_is_assumed_again_only_when_it_expires(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lifetimes_s = [3600, 60]

    def assume_role(_: object) -> dict[str, object]:
        expiry = datetime.now(UTC) + timedelta(seconds=lifetimes_s.pop())
        keys = {"AccessKeyId": f"{len(lifetimes_s)} left", "SecretAccessKey": "dummy"}
        return {"Credentials": keys | {"SessionToken": "dummy", "Expiration": expiry}}

    (config := tmp_path / "config").write_text(
        "[default]\nrole_arn = arn:aws:iam::123456789012:role/backups\nmfa_serial = device\n"
        "source_profile = person\n"
        "[profile person]\naws_access_key_id = dummy\naws_secret_access_key = dummy\n"
    )
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(config))
    monkeypatch.setattr(AssumeRoleCredentialFetcher, "_get_credentials", assume_role)
    source = KeySource()
    assert [source.read_keys().access_key for _ in range(3)] == ["1 left", "0 left", "0 left"]
    keys = source.read_keys()
    lifetimes_s += [3600, 3600]
    assert not source.replace_keys(keys, allows_prompt=False)
    assert source.replace_keys(keys, allows_prompt=True)


@pytest.mark.parametrize(
    "code", ["ExpiredToken", "InvalidToken", "TokenRefreshRequired", "AccessDenied", "Unauthorized"]
)
def test_a_rejected_session_fails_no_upload(bucket: FakeS3, sts: FakeSts, code: str) -> None:
    bucket.rejected_keys["session1"] = code
    open_location("s3://bucket").write("backup", b"one")
    bucket.rejected_keys["session2"] = code
    Bucket("bucket", None).upload("export", b"two")
    assert (bucket.current(), sts.sessions) == ({"backup": b"one", "export": b"two"}, 3)


def test_a_listing_outlasts_its_session(bucket: FakeS3, sts: FakeSts) -> None:
    location = open_location("s3://bucket")
    files = [f"log/{number:02}" for number in range(2 * PAGE_KEYS + 1)]
    for file in files:
        location.write(file, b"")

    def end_session(*_: str) -> None:
        bucket.rejected_keys[f"session{sts.sessions}"] = "ExpiredToken"

    bucket.fault = end_session
    assert (list(location.list_folder("log")), sts.sessions) == (files, 3)


def test_workers_share_one_new_session(bucket: FakeS3, sts: FakeSts) -> None:
    location = open_location("s3://bucket")
    location.write("file", b"content")
    bucket.rejected_keys["session1"] = "ExpiredToken"
    assert run_offline(location.read, ["file"] * 4, 2) == [b"content"] * 4
    assert sts.sessions == 2


def test_a_late_rejection_keeps_the_new_session(sts: FakeSts) -> None:
    source = KeySource()
    old = source.read_keys()
    assert all(source.replace_keys(old, allows_prompt=True) for _ in range(2))
    assert source.read_keys().access_key == "session2"


@pytest.mark.parametrize("code", ["InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken"])
def test_a_rejected_key_is_read_from_its_file_again(
    bucket: FakeS3, sts: FakeSts, monkeypatch: pytest.MonkeyPatch, code: str
) -> None:
    monkeypatch.setenv("AWS_PROFILE", "host")
    location = open_location("s3://bucket")
    location.write("file", b"content")
    bucket.rejected_keys["first"] = code
    with pytest.raises(LocationError, match=code):
        location.read("file")
    write_source_key("second")
    assert location.read("file") == b"content"


def test_a_role_is_renewed_with_a_rotated_source_key(sts: FakeSts) -> None:
    source, sts.lifetime_s = KeySource(), 30
    source.read_keys()
    sts.source_key, sts.lifetime_s = "second", 3600
    write_source_key("second")
    assert source.read_keys().access_key == "session2"


@pytest.mark.parametrize("code", ["ExpiredToken", "AccessDenied"])
def test_a_request_tries_only_one_new_session(bucket: FakeS3, sts: FakeSts, code: str) -> None:
    bucket.rejected_keys = {"session1": code, "session2": code}
    location = open_location("s3://bucket")
    with pytest.raises(LocationError, match=code):
        location.list_files()
    assert sts.sessions == 2
    assert location.list_files() == {}


def test_an_sts_outage_is_temporary_and_hides_no_denial(
    bucket: FakeS3, sts: FakeSts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    location = open_location("s3://bucket")
    location.write("file", b"content")
    sts.is_down = True
    bucket.fault = lambda method, _: "AccessDenied" if method == "DELETE" else None
    with pytest.raises(LocationError, match="AccessDenied"):
        location.delete("file")
    assert location.read("file") == b"content"
    bucket.rejected_keys["session1"] = "ExpiredToken"
    with pytest.raises(LocationOutage):
        location.read("file")
    sts.is_down = False
    assert location.read("file") == b"content"


def test_status_408_is_an_outage(bucket: FakeS3, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3, "RETRY_PAUSES_S", (0.0,) * 5)
    location, faults = open_location("s3://bucket"), ["Timeout"] * 11
    bucket.fault = lambda *_: faults.pop() if faults else None
    with pytest.raises(LocationOutage):
        location.write("file", b"content")
    location.write("file", b"content")
    assert bucket.current() == {"file": b"content"}
