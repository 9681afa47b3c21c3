"""The settings, ARNs, counts and errors of backups, restores, imports and exports."""

from typing import Any

import pytest
from drivers.ddb_backups import (
    back_up,
    build_import,
    draw_name,
    export,
    read_items,
    restore,
    run_import,
    set_recovery,
    wait_until_active,
)
from drivers.ddb_clients import Client, build_index, create_table, placeholders, refused, wire
from fakes.s3 import FakeS3, Version

pytestmark = [pytest.mark.slow, pytest.mark.long]


def describe(ddb: Client, table: str) -> Any:
    return ddb.describe_table(TableName=table)["Table"]


def build_units(reads: int, writes: int) -> dict[str, Any]:
    return {"ProvisionedThroughput": {"ReadCapacityUnits": reads, "WriteCapacityUnits": writes}}


def test_a_restore_keeps_capacity_class_and_both_kinds_of_index(ddb: Client) -> None:
    table = create_table(
        ddb,
        {"sk": "S", "other": "N"},
        BillingMode="PROVISIONED",
        TableClass="STANDARD_INFREQUENT_ACCESS",
        GlobalSecondaryIndexes=[build_index("global", "other") | build_units(3, 4)],
        LocalSecondaryIndexes=[build_index("local", "pk", "other", projection="KEYS_ONLY")],
        **build_units(7, 8),
    )
    source, copy = describe(ddb, table), describe(ddb, restore(ddb, back_up(ddb, table)))
    for member in ("ProvisionedThroughput", "TableClassSummary", "AttributeDefinitions"):
        assert copy[member] == source[member]
    for member in ("GlobalSecondaryIndexes", "LocalSecondaryIndexes"):
        assert copy[member][0] | {"IndexArn": ""} == source[member][0] | {"IndexArn": ""}


def test_a_table_arn_names_the_table_of_a_backup(ddb: Client) -> None:
    arn = describe(ddb, table := create_table(ddb))["TableArn"]
    backups = [back_up(ddb, arn, "same-name") for _ in range(2)]
    listed = ddb.list_backups(TableName=arn)["BackupSummaries"]
    assert [(each["TableName"], each["BackupArn"]) for each in listed] == [
        (table, each) for each in backups
    ]
    assert {each.rpartition("/")[0] for each in backups} == {f"{arn}/backup"}


def test_the_arn_of_another_account_names_no_backup(ddb: Client) -> None:
    arn = back_up(ddb, create_table(ddb))
    for call in (ddb.describe_backup, ddb.delete_backup):
        with refused("AccessDeniedException"):
            call(BackupArn=arn.replace("123456789012", "999999999999"))
    assert ddb.describe_backup(BackupArn=arn)


def test_a_backup_shares_no_items_with_its_table_or_its_copies(ddb: Client) -> None:
    table, item = create_table(ddb), wire(pk="a", v=1)
    ddb.put_item(TableName=table, Item=item)
    arn = back_up(ddb, table)
    ddb.put_item(TableName=restore(ddb, arn), Item=wire(pk="a", v=2))
    ddb.delete_table(TableName=table)
    ddb.restore_table_from_backup(TargetTableName=table, BackupArn=arn)
    wait_until_active(ddb, table)
    assert read_items(ddb, table) == [item]


def test_a_maximum_does_not_return_after_a_period_of_provisioned_billing(ddb: Client) -> None:
    maximum = {"OnDemandThroughput": {"MaxReadRequestUnits": 200}}
    indexes = [build_index("global", "other") | maximum]
    table = create_table(ddb, {"other": "S"}, GlobalSecondaryIndexes=indexes, **maximum)
    copy = describe(ddb, restore(ddb, back_up(ddb, table)))
    assert copy["GlobalSecondaryIndexes"][0].items() >= maximum.items() <= copy.items()
    ddb.update_table(
        TableName=table,
        BillingMode="PROVISIONED",
        GlobalSecondaryIndexUpdates=[{"Update": {"IndexName": "global", **build_units(5, 5)}}],
        **build_units(5, 5),
    )
    found = ddb.update_table(TableName=table, BillingMode="PAY_PER_REQUEST")["TableDescription"]
    assert "OnDemandThroughput" not in found | found["GlobalSecondaryIndexes"][0]


def test_every_partition_attribute_counts_and_pages_pass_equal_keys(ddb: Client) -> None:
    keys = [{"AttributeName": name, "KeyType": "HASH"} for name in "ab"]
    indexes = [build_index("wide") | {"KeySchema": keys}]
    table = create_table(ddb, {"a": "S", "b": "S"}, GlobalSecondaryIndexes=indexes)
    for at in range(6):
        ddb.put_item(TableName=table, Item=wire(pk=str(at), a="x", b="yz"[at % 2]))
    request = {"TableName": table, "IndexName": "wide", "Limit": 1}
    pages = ddb.get_paginator("query").paginate(
        KeyConditionExpression="a = :a AND b = :b",
        ExpressionAttributeValues=placeholders(a="x", b="y"),
        **request,
    )
    assert sorted(item["pk"]["S"] for page in pages for item in page["Items"]) == ["0", "2", "4"]
    with refused("ValidationException"):
        values = placeholders(a="x")
        ddb.query(KeyConditionExpression="a = :a", ExpressionAttributeValues=values, **request)


def test_a_spreadsheets_csv_with_a_numeric_key_is_imported_and_counted(
    ddb: Client, bucket: FakeS3
) -> None:
    bucket.versions["in/a.csv"] = [Version("", "\ufeffpk,name\r\n1,Zoë\r\n2,\r\n".encode())]
    table, found = run_import(ddb, "in/", type="N", InputFormat="CSV")
    counts = [found[name] for name in ("ProcessedItemCount", "ImportedItemCount", "ErrorCount")]
    assert (counts, read_items(ddb, table)) == ([2, 2, 0], [wire(pk=1, name="Zoë"), wire(pk=2)])


def test_the_counts_of_a_failed_import_add_up(ddb: Client, bucket: FakeS3) -> None:
    bucket.versions["in/a.json"] = [Version("", b'{"Item": {"pk": {"S": "a"}}}\n{"no": "item"}\n')]
    found = run_import(ddb, "in/")[1]
    assert (found["ImportStatus"], found["ErrorCount"]) == ("FAILED", 1)
    assert found["ProcessedItemCount"] >= found["ImportedItemCount"] + found["ErrorCount"]


def test_recovery_has_its_default_period_and_an_export_needs_its_bucket(
    ddb: Client, bucket: FakeS3
) -> None:
    table = create_table(ddb)
    with refused("PointInTimeRecoveryUnavailableException"):
        export(ddb, table)
    assert set_recovery(ddb, table)["RecoveryPeriodInDays"] == 35
    bucket.fault = lambda method, key: "NoSuchBucket"
    found = export(ddb, table)
    assert (found["ExportStatus"], found["FailureCode"]) == ("FAILED", "S3NoSuchBucket")
    set_recovery(ddb, table, False)


def test_odd_values_are_the_callers_error(ddb: Client, bucket: FakeS3) -> None:
    arn = describe(ddb, table := create_table(ddb))["TableArn"]
    restoring = {"BackupArn": back_up(ddb, table), "TargetTableName": draw_name()}
    for call, request in (
        (ddb.restore_table_from_backup, restoring | {"GlobalSecondaryIndexOverride": [{}]}),
        (ddb.restore_table_from_backup, restoring | {"BillingModeOverride": "PROVISIONED"}),
        (ddb.restore_table_from_backup, restoring | {"OnDemandThroughputOverride": {}}),
        (ddb.describe_backup, {"BackupArn": f"{arn}/backup/../../key"}),
        (ddb.list_exports, {"NextToken": "ff"}),
        (ddb.import_table, build_import("a/../b")),
        (ddb.import_table, build_import("in/", TableCreationParameters={"TableName": "abc"})),
    ):
        with refused("ValidationException"):
            call(**request)
    with refused("SerializationException"):
        ddb.import_table(**build_import("\ud800"))
