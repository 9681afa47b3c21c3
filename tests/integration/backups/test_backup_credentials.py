"""AWS credentials are resolved in one process, and renewed there."""

import os
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from botocore.credentials import (
    AssumeRoleCredentialFetcher,
)
from fake_s3 import fake_s3

from dynamo_client.backups.processes.pool import run_offline
from dynamo_client.backups.repository import aws_credentials
from dynamo_client.backups.repository.aws_credentials import KeySource
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.locations import open_location

PROGRAM = """
import os, sys
print(os.getppid(), file=open(sys.argv[1], "a"), flush=True)
print('{"Version": 1, "AccessKeyId": "test", "SecretAccessKey": "test-secret"}')
"""


@pytest.mark.slow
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


@pytest.mark.slow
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
