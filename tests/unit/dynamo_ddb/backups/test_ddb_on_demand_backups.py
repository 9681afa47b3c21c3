"""CreateBackup, DescribeBackup, ListBackups, DeleteBackup and RestoreTableFromBackup."""

import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError
from drivers.ddb_backups import EVERY_TYPE, back_up, draw_name, read_items, restore, set_recovery
from drivers.ddb_clients import Client, build_index, create_client, create_table, refused, wire
from fakes.s3 import FakeS3
from timing.polling import poll

from dynamo_client.backups.single_table import TableArchive
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow

UNITS = {"ReadCapacityUnits": 3, "WriteCapacityUnits": 4}


@contextmanager
def other_gateway(seeds: str, options: BackupOptions) -> Iterator[Client]:
    with (
        ThreadedGateway(seeds, backups=options, timeout_ms=20_000) as gateway,
        closing(create_client(gateway.endpoint)) as client,
    ):
        yield client


def find_file(options: BackupOptions, arn: str, name: str) -> Path:
    (file,) = Path(str(options.location)).glob(f"dynamodb/{arn.rpartition('/')[2]}.*/{name}")
    return file


def test_a_restore_has_the_items_and_indexes_of_its_time(
    ddb: Client, options: BackupOptions
) -> None:
    table = create_table(
        ddb,
        {"owner": "S"},
        GlobalSecondaryIndexes=[build_index("by-owner", "owner")],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"},
        DeletionProtectionEnabled=True,
    )
    for item in (EVERY_TYPE, wire(pk="k" * 2000, owner="ann"), wire(pk="gone")):
        ddb.put_item(TableName=table, Item=item)
    ddb.delete_item(TableName=table, Key=wire(pk="gone"))
    saved, arn = read_items(ddb, table), back_up(ddb, table)
    ddb.put_item(TableName=table, Item=wire(pk="later", owner="bob"))

    described = ddb.describe_backup(BackupArn=arn)["BackupDescription"]
    assert described["SourceTableDetails"]["ItemCount"] == 2
    assert described["SourceTableFeatureDetails"]["StreamDescription"]["StreamEnabled"]
    assert b"ann" not in find_file(options, arn, "items.000000").read_bytes()
    copy = restore(ddb, arn)
    assert read_items(ddb, copy) == saved
    assert read_items(ddb, copy, IndexName="by-owner") == [wire(pk="k" * 2000, owner="ann")]
    restored = ddb.describe_table(TableName=copy)["Table"]
    assert restored["RestoreSummary"]["SourceBackupArn"] == arn
    assert not restored["RestoreSummary"]["RestoreInProgress"]
    assert "StreamSpecification" not in restored
    assert not restored["DeletionProtectionEnabled"]
    with refused("TableAlreadyExistsException"):
        ddb.restore_table_from_backup(TargetTableName=copy, BackupArn=arn)


@pytest.mark.long
def test_overrides_change_billing_and_leave_out_indexes(ddb: Client) -> None:
    kept, other = build_index("kept", "a"), build_index("other", "b")
    arn = back_up(
        ddb, create_table(ddb, {"a": "S", "b": "N"}, GlobalSecondaryIndexes=[kept, other])
    )
    billing = {"BillingModeOverride": "PROVISIONED", "ProvisionedThroughputOverride": UNITS}
    indexes = [kept | {"ProvisionedThroughput": UNITS}]
    copy = restore(ddb, arn, GlobalSecondaryIndexOverride=indexes, **billing)
    table = ddb.describe_table(TableName=copy)["Table"]
    assert [index["IndexName"] for index in table["GlobalSecondaryIndexes"]] == ["kept"]
    assert [each["AttributeName"] for each in table["AttributeDefinitions"]] == ["pk", "a"]
    assert table["ProvisionedThroughput"]["WriteCapacityUnits"] == 4
    for wrong in (
        {"GlobalSecondaryIndexOverride": [build_index("kept", "b")]},
        {"LocalSecondaryIndexOverride": [kept]},
        {"BillingModeOverride": "PROVISIONED"},
        {"SSESpecificationOverride": {"Enabled": True}},
    ):
        with refused("ValidationException"):
            ddb.restore_table_from_backup(TargetTableName="wrong", BackupArn=arn, **wrong)
    assert "wrong" not in ddb.list_tables()["TableNames"]


@pytest.mark.long
def test_backups_are_listed_in_pages_until_they_are_deleted(
    ddb: Client, options: BackupOptions
) -> None:
    table = create_table(ddb)
    arns = [back_up(ddb, table, f"number-{number}") for number in range(3)]

    def list_arns(**request: Any) -> list[str]:
        pages = ddb.get_paginator("list_backups").paginate(TableName=table, Limit=2, **request)
        return [each["BackupArn"] for page in pages for each in page["BackupSummaries"]]

    assert list_arns() == arns
    assert list_arns(BackupType="SYSTEM") == list_arns(TimeRangeUpperBound=1) == []
    directory = find_file(options, arns[1], "backup.json").parent
    deleted = ddb.delete_backup(BackupArn=arns[1])["BackupDescription"]["BackupDetails"]
    assert deleted["BackupStatus"] == "DELETED"
    assert not directory.exists()
    assert list_arns() == [arns[0], arns[2]]
    for missing in (arns[1], arns[0].replace(table, "another")):
        with refused("BackupNotFoundException"):
            ddb.describe_backup(BackupArn=missing)
    with refused("ValidationException", "BackupArn"):
        ddb.delete_backup(BackupArn=arns[0] + "/../x")
    with refused("TableNotFoundException"):
        ddb.create_backup(TableName="missing", BackupName="nightly")


def test_a_damaged_backup_is_refused_and_can_be_deleted(
    ddb: Client, options: BackupOptions
) -> None:
    table = create_table(ddb)
    ddb.put_item(TableName=table, Item=wire(pk="a"))
    arn = back_up(ddb, table)
    part, manifest = (find_file(options, arn, name) for name in ("items.000000", "backup.json"))
    for damage, problem in (
        (lambda: part.write_bytes(part.read_bytes()[:-1]), "checksum"),
        (part.unlink, "missing"),
        (lambda: manifest.write_text("[]"), "damaged"),
    ):
        damage()
        with refused("ValidationException", problem):
            ddb.restore_table_from_backup(TargetTableName="damaged", BackupArn=arn)
    assert "damaged" not in ddb.list_tables()["TableNames"]
    assert ddb.list_backups(TableName=table)["BackupSummaries"] == []
    ddb.delete_backup(BackupArn=arn)
    assert not manifest.parent.exists()


@pytest.mark.long
def test_damage_that_is_found_late_drops_the_table_and_is_reported(
    ddb: Client, options: BackupOptions, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def skip(*_: object) -> None:
        pass

    monkeypatch.setattr(TableArchive, "verify", skip)
    table, copy = create_table(ddb), draw_name()
    ddb.put_item(TableName=table, Item=wire(pk="a"))
    arn = back_up(ddb, table)
    find_file(options, arn, "items.000000").write_bytes(b"damaged")
    ddb.restore_table_from_backup(TargetTableName=copy, BackupArn=arn)

    def find_error() -> str:
        try:
            assert ddb.describe_table(TableName=copy)["Table"]["TableStatus"] != "ACTIVE"
        except ClientError as error:
            return str(error)
        return ""

    assert "checksum mismatch" in poll(find_error)


@pytest.mark.long
def test_a_gateway_without_a_usable_location_says_so(
    ddb: Client, seeds: str, options: BackupOptions, tmp_path: Path
) -> None:
    table = create_table(ddb)
    ddb.put_item(TableName=table, Item=wire(pk="a"))
    arn = back_up(ddb, table)
    with other_gateway(seeds, BackupOptions()) as other:
        assert other.list_backups()["BackupSummaries"] == []
        assert set_recovery(other, table, False) == {"PointInTimeRecoveryStatus": "DISABLED"}
        with refused("ContinuousBackupsUnavailableException", "--backup-location"):
            other.create_backup(TableName=table, BackupName="nightly")
        with refused("ContinuousBackupsUnavailableException", "--backup-location"):
            set_recovery(other, table)
        with refused("BackupNotFoundException", "--backup-location"):
            other.restore_table_from_backup(TargetTableName="copy", BackupArn=arn)
    (tmp_path / "file").touch()
    with (
        other_gateway(seeds, BackupOptions(f"{tmp_path}/file")) as other,
        refused("ContinuousBackupsUnavailableException", str(tmp_path)),
    ):
        other.create_backup(TableName=table, BackupName="nightly")
    with (
        other_gateway(seeds, options._replace(key_file=None)) as other,
        refused("ValidationException", "--backup-key-file"),
    ):
        other.restore_table_from_backup(TargetTableName="copy", BackupArn=arn)


@pytest.mark.long
def test_a_new_cluster_restores_from_the_bucket_of_a_lost_one(seeds: str, bucket: FakeS3) -> None:
    options = BackupOptions("s3://bucket/backups", is_plaintext=True)
    with ThreadedCluster(1, encrypted=True) as lost:
        with other_gateway(lost.seeds, options) as client:
            table = create_table(client, SSESpecification={"Enabled": True})
            client.put_item(TableName=table, Item=EVERY_TYPE)
            arn = back_up(client, table)
        with (
            other_gateway(lost.seeds, options._replace(is_plaintext=False)) as client,
            refused("ContinuousBackupsUnavailableException", "--backup-key-file"),
        ):
            client.create_backup(TableName=table, BackupName="plain")
    with other_gateway(seeds, options) as client:
        with refused("ValidationException", "encryption"):
            restore(client, arn)
        copy = restore(client, arn, SSESpecificationOverride={"Enabled": False})
        assert read_items(client, copy) == [EVERY_TYPE]
        bucket.fault = lambda method, key: "AccessDenied"
        with refused("ServiceUnavailable", "s3://bucket/backups"):
            client.list_backups()


@pytest.mark.long
def test_backups_under_load_have_whole_transactions(options: BackupOptions) -> None:
    with ThreadedCluster(3) as cluster, other_gateway(cluster.seeds, options) as client:
        table, other, is_done = create_table(client), create_table(client), threading.Event()

        def add(table: str, key: int, amount: int) -> dict[str, Any]:
            values = {"ExpressionAttributeValues": {":n": {"N": str(amount)}}}
            update = {"TableName": table, "Key": wire(pk=str(key)), "UpdateExpression": "ADD n :n"}
            return {"Update": update | values}

        def transfer(first: int) -> None:
            while not is_done.is_set():
                actions = [add(table, first, 3), *(add(table, first + k, -1) for k in (1, 2, 3))]
                with suppress(ClientError):
                    client.transact_write_items(
                        TransactItems=actions + [add(other, first, 1)] * (first == 0)
                    )

        threads = [threading.Thread(target=transfer, args=(first,)) for first in (0, 10)]
        for thread in threads:
            thread.start()
        try:
            poll(lambda: len(read_items(client, table)) == 8)
            arns = [back_up(client, table) for _ in range(6)]
        finally:
            is_done.set()
            for thread in threads:
                thread.join()
        for arn in arns:
            amounts = [int(item["n"]["N"]) for item in read_items(client, restore(client, arn))]
            assert (len(amounts), sum(amounts)) == (8, 0)


@pytest.mark.long
def test_a_restore_keeps_multi_attribute_keys(ddb: Client) -> None:
    roles = {"a": "HASH", "b": "HASH", "c": "RANGE", "d": "RANGE"}
    keys = [{"AttributeName": name, "KeyType": role} for name, role in roles.items()]
    indexes = [build_index("wide") | {"KeySchema": keys}]
    name = create_table(ddb, dict.fromkeys(roles, "N"), GlobalSecondaryIndexes=indexes)
    whole = wire(pk="whole", a=1, b=2, c=3, d=4)
    for item in (whole, wire(pk="sparse", a=1, b=2, c=3)):
        ddb.put_item(TableName=name, Item=item)
    copy = restore(ddb, back_up(ddb, name))
    (index,) = ddb.describe_table(TableName=copy)["Table"]["GlobalSecondaryIndexes"]
    assert (index["KeySchema"], read_items(ddb, copy, IndexName="wide")) == (keys, [whole])
