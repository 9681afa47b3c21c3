"""Shortcuts for tests of the DynamoDB gateway's backups, exports and imports."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import cache
from typing import Any
from uuid import uuid4

import boto3
import pytest
from fakes.s3 import FakeS3, fake_s3
from timing.polling import poll

from drivers.ddb_clients import Client, build_key_schema, build_types

EVERY_TYPE = {
    "pk": {"S": "every type \n'\"é🙂"},
    "number": {"N": "-1234567890123456789012345678901234567.8"},
    "tiny": {"N": "0.000000000000000000001"},
    "bytes": {"B": b"\x00\xff"},
    "flag": {"BOOL": False},
    "null": {"NULL": True},
    "sets": {"L": [{"SS": ["a", "b"]}, {"NS": ["1", "2.5"]}, {"BS": [b"a"]}, {"L": []}]},
    "a map": {
        "M": {"$ion_1_0": {"S": ""}, "$4": {"M": {}}, "\\'\"": {"S": "\0"}, "null": {"BOOL": True}}
    },
}


@cache
def _session() -> Any:
    return boto3.session.Session("test", "test-secret")


@contextmanager
def serve_bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    """Serve `s3://bucket` to the gateways of this process. They load the service model once."""
    monkeypatch.setattr(boto3, "Session", _session)
    with fake_s3(monkeypatch) as bucket:
        yield bucket


def draw_name() -> str:
    return f"_t.{uuid4().hex[:8]}"


def read_items(client: Client, table: str, **options: Any) -> list[Any]:
    pages = client.get_paginator("scan").paginate(TableName=table, **options)
    return sorted((item for page in pages for item in page["Items"]), key=lambda i: str(i["pk"]))


def wait_until_active(client: Client, table: str) -> Any:
    def describe() -> Any:
        found = client.describe_table(TableName=table)["Table"]
        return found["TableStatus"] == "ACTIVE" and found

    return poll(describe)


def back_up(client: Client, table: str, name: str = "nightly") -> str:
    """Return the ARN of a complete backup."""
    arn = client.create_backup(TableName=table, BackupName=name)["BackupDetails"]["BackupArn"]
    details = lambda: client.describe_backup(BackupArn=arn)["BackupDescription"]["BackupDetails"]  # noqa: E731
    poll(lambda: details()["BackupStatus"] == "AVAILABLE")
    return arn


def restore(client: Client, arn: str, **overrides: Any) -> str:
    """Return the name of the restored table, once it is active."""
    name = draw_name()
    client.restore_table_from_backup(TargetTableName=name, BackupArn=arn, **overrides)
    wait_until_active(client, name)
    return name


def set_recovery(client: Client, table: str, is_enabled: bool = True, **more: Any) -> Any:
    setting = {"PointInTimeRecoveryEnabled": is_enabled, **more}
    response = client.update_continuous_backups(
        TableName=table, PointInTimeRecoverySpecification=setting
    )
    return response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]


def wait_for_point(ddb: Client, table: str) -> datetime:
    """Return a restorable time that has every write so far."""
    after = datetime.now(UTC)

    def find_later() -> Any:
        found = ddb.describe_continuous_backups(TableName=table)["ContinuousBackupsDescription"]
        latest = found["PointInTimeRecoveryDescription"].get("LatestRestorableDateTime")
        return latest and latest > after and latest

    after = poll(find_later)  # This one may have been begun before the call.
    return poll(find_later)


def restore_to(ddb: Client, table: str, **time: Any) -> list[Any]:
    copy = draw_name()
    ddb.restore_table_to_point_in_time(SourceTableName=table, TargetTableName=copy, **time)
    assert wait_until_active(ddb, copy)["RestoreSummary"]["SourceTableArn"].endswith(table)
    return read_items(ddb, copy)


def export(client: Client, table: str, **options: Any) -> Any:
    """Return the description of an export that has ended."""
    arn = client.describe_table(TableName=table)["Table"]["TableArn"]
    request = {"TableArn": arn, "S3Bucket": "bucket"} | options
    arn = client.export_table_to_point_in_time(**request)["ExportDescription"]["ExportArn"]

    def describe() -> Any:
        found = client.describe_export(ExportArn=arn)["ExportDescription"]
        return found["ExportStatus"] != "IN_PROGRESS" and found

    return poll(describe)


def build_import(prefix: str, table: str = "", type: str = "S", **options: Any) -> dict[str, Any]:
    return {
        "S3BucketSource": {"S3Bucket": "bucket", "S3KeyPrefix": prefix},
        "InputFormat": "DYNAMODB_JSON",
        "TableCreationParameters": {
            "TableName": table or draw_name(),
            "KeySchema": build_key_schema("pk"),
            "AttributeDefinitions": build_types(pk=type),
            "BillingMode": "PAY_PER_REQUEST",
        },
    } | options


def wait_for_import(client: Client, started: Any) -> tuple[str, Any]:
    """Return the table's name and the description of the import, once it has ended."""
    arn = started["ImportTableDescription"]["ImportArn"]

    def describe() -> Any:
        found = client.describe_import(ImportArn=arn)["ImportTableDescription"]
        return "EndTime" in found and found

    ended = poll(describe)
    return ended["TableCreationParameters"]["TableName"], ended


def run_import(client: Client, prefix: str, **options: Any) -> tuple[str, Any]:
    return wait_for_import(client, client.import_table(**build_import(prefix, **options)))
