"""Point-in-time recovery through the DynamoDB API."""

import asyncio
import time
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any

import pytest
from drivers.ddb_backups import (
    back_up,
    draw_name,
    export,
    read_items,
    restore,
    restore_to,
    set_recovery,
    wait_for_point,
    wait_until_active,
)
from drivers.ddb_clients import (
    Client,
    build_index,
    create_client,
    create_table,
    placeholders,
    refused,
    wire,
)
from fakes.s3 import FakeS3
from timing.polling import poll

from dynamo.transactions.dynamodb import catalog_rules
from dynamo_client import sync, sync_backups
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.single_table import Archiver, TableArchive
from dynamo_ddb.backups import archiving, service
from dynamo_ddb.backups.history import History
from dynamo_ddb.backups.options import temporary_backups
from dynamo_ddb.clock import now_ms
from dynamo_ddb.jobs import new_tables, runner
from dynamo_ddb.jobs.store import DAY_S, TABLE, draw_id
from dynamo_ddb.operations.backups import targets
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_the_setting_is_reported_and_bad_requests_are_refused(ddb: Client) -> None:
    table = create_table(ddb)
    source = {"SourceTableName": table, "TargetTableName": "copy"}
    with refused("PointInTimeRecoveryUnavailableException"):
        ddb.restore_table_to_point_in_time(**source, UseLatestRestorableTime=True)
    assert set_recovery(ddb, table, RecoveryPeriodInDays=7)["RecoveryPeriodInDays"] == 7
    assert set_recovery(ddb, table)["RecoveryPeriodInDays"] == 7
    for wrong in ({}, {"UseLatestRestorableTime": True, "RestoreDateTime": 1}):
        with refused("ValidationException"):
            ddb.restore_table_to_point_in_time(**source, **wrong)
    with refused("TableNotFoundException"):
        set_recovery(ddb, "missing")
    assert set_recovery(ddb, table, False) == {"PointInTimeRecoveryStatus": "DISABLED"}
    ddb.delete_table(TableName=table)
    with refused("TableNotFoundException"):
        ddb.restore_table_to_point_in_time(**source, UseLatestRestorableTime=True)


@pytest.mark.long
def test_a_table_is_restored_and_exported_as_it_was_even_after_its_deletion(
    ddb: Client, seeds: str, bucket: FakeS3
) -> None:
    table, good, bad = create_table(ddb), wire(pk="a", v="good"), wire(pk="a", v="bad")
    set_recovery(ddb, table)
    ddb.put_item(TableName=table, Item=good)
    before = wait_for_point(ddb, table)
    ddb.put_item(TableName=table, Item=bad)
    ddb.put_item(TableName=table, Item=wire(pk="b"))
    assert restore_to(ddb, table, UseLatestRestorableTime=True) == [bad, wire(pk="b")]
    assert restore_to(ddb, table, RestoreDateTime=before) == [good]
    assert export(ddb, table, ExportTime=before)["ItemCount"] == 1
    for wrong in (before - timedelta(days=1), before + timedelta(days=1)):
        with refused("InvalidRestoreTimeException", "nearest"):
            restore_to(ddb, table, RestoreDateTime=wrong)
        with refused("InvalidExportTimeException"):
            export(ddb, table, ExportTime=wrong)

    ddb.delete_item(TableName=table, Key=wire(pk="b"))
    ddb.delete_table(TableName=table)
    poll(lambda: table not in ddb.list_tables()["TableNames"])
    (last,) = ddb.list_backups(TableName=table, BackupType="SYSTEM")["BackupSummaries"]
    assert last["BackupName"] == f"{table}$DeletedTableBackup"
    assert last["BackupExpiryDateTime"] - last["BackupCreationDateTime"] == timedelta(days=35)
    with refused("ValidationException"):
        ddb.delete_backup(BackupArn=last["BackupArn"])
    assert read_items(ddb, restore(ddb, last["BackupArn"])) == [bad]
    assert restore_to(ddb, table, UseLatestRestorableTime=True) == [bad]
    create_table(ddb, TableName=table)
    assert restore_to(ddb, table, RestoreDateTime=before) == [good]
    with sync.connect(seeds) as db:
        poll(lambda: not [*db.transactions.table(TABLE).query("open")])


@pytest.mark.long
def test_a_table_whose_last_backup_fails_is_not_deleted(
    ddb: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise LocationError("the disk is full")

    table = create_table(ddb)
    ddb.put_item(TableName=table, Item=wire(pk="a"))
    set_recovery(ddb, table)
    monkeypatch.setattr(TableArchive, "commit", fail)
    monkeypatch.setattr(runner, "SETBACKS_MAX", 1)
    ddb.delete_table(TableName=table)
    wait_until_active(ddb, table)
    assert read_items(ddb, table) == [wire(pk="a")]
    assert ddb.list_backups(TableName=table, BackupType="ALL")["BackupSummaries"] == []
    set_recovery(ddb, table, False)


@pytest.mark.long
def test_a_second_attempt_restores_the_same_point_with_its_multi_attribute_index(
    ddb: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    roles = {"a": "HASH", "b": "HASH", "c": "RANGE", "d": "RANGE"}
    keys = [{"AttributeName": name, "KeyType": role} for name, role in roles.items()]
    indexes = [build_index("wide") | {"KeySchema": keys}]
    table = create_table(ddb, dict.fromkeys(roles, "N"), GlobalSecondaryIndexes=indexes)
    set_recovery(ddb, table)
    items = [wire(pk=f"k{at}", a=1, b=2, c=c, d=d) for at, (c, d) in enumerate([(2, 9), (10, -1)])]
    for item in (*items, wire(pk="sparse", a=1, b=2, c=3)):
        ddb.put_item(TableName=table, Item=item)
    has_filled, may_fail, fill_table = Event(), Event(), new_tables.fill_table

    async def fail_once(*arguments: Any) -> None:
        await fill_table(*arguments)
        if not has_filled.is_set():
            has_filled.set()
            await asyncio.to_thread(may_fail.wait, 60)
            raise LocationError("the bucket is away")

    monkeypatch.setattr(new_tables, "fill_table", fail_once)
    source = {"SourceTableName": table, "TargetTableName": (copy := draw_name())}
    ddb.restore_table_to_point_in_time(**source, UseLatestRestorableTime=True)
    assert has_filled.wait(60)
    ddb.put_item(TableName=table, Item=items[0] | wire(pk="later"))
    wait_for_point(ddb, table)
    may_fail.set()
    assert wait_until_active(ddb, copy)["GlobalSecondaryIndexes"][0]["KeySchema"] == keys
    query = {"KeyConditionExpression": "a = :a AND b = :b", "IndexName": "wide"}
    found = ddb.query(TableName=copy, ExpressionAttributeValues=placeholders(a=1, b=2), **query)
    assert (found["Items"], len(read_items(ddb, copy))) == (items, 3)
    set_recovery(ddb, table, False)


@pytest.mark.long
def test_the_archive_outlives_an_error_and_expires_after_recovery_is_off(
    patient_nodes: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, errors = Archiver.run, [RuntimeError("unforeseen")]

    async def fail_once(archiver: Archiver) -> None:
        if errors:
            raise errors.pop()
        await run(archiver)

    monkeypatch.setattr(Archiver, "run", fail_once)
    monkeypatch.setattr(archiving, "RETRY_S", 0.1)
    monkeypatch.setattr(service, "FIRST_UPKEEP_S", 3600.0)
    with ThreadedCluster(1) as cluster, temporary_backups() as options:
        gateway = partial(ThreadedGateway, cluster.seeds, backups=options, timeout_ms=20_000)
        archive = Path(f"{options.location}/dynamodb-recovery")
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
            with gateway() as first, closing(create_client(first.endpoint)) as ddb:
                set_recovery(ddb, table := create_table(ddb), RecoveryPeriodInDays=2)
                poll(lambda: [*archive.glob("*/backup.json")])
                set_recovery(ddb, table, False)
                poll(lambda: not [*db.transactions.table(TABLE).query("open")])
            assert [*archive.glob("*/backup.json")]
            monkeypatch.setattr(service, "FIRST_UPKEEP_S", 0.0)
            monkeypatch.setattr(archiving, "now_ms", lambda: now_ms() + 3 * DAY_S * 1000)
            with gateway():
                poll(lambda: db.transactions.table(TABLE).get("retention") is None)
        assert [path for path in archive.rglob("*") if path.is_file()] == []


def change_definition(seeds: str, table: str, change: Callable[[Any], Any]) -> None:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        db.transactions.alter_table(
            table, lambda spec: spec._replace(metadata=change(spec.metadata))
        )


@pytest.mark.long
def test_a_deletion_whose_job_is_gone_takes_its_backup_again(ddb: Client, seeds: str) -> None:
    table = create_table(ddb)
    set_recovery(ddb, table)
    lost = {"transition": {"status": "DELETING", "job": draw_id()}}
    change_definition(seeds, table, lambda metadata: metadata | lost)
    ddb.delete_table(TableName=table)
    poll(lambda: table not in ddb.list_tables()["TableNames"])
    assert ddb.list_backups(TableName=table, BackupType="SYSTEM")["BackupSummaries"]


@pytest.mark.long
def test_settings_survive_a_rewrite_by_the_last_release(ddb: Client, seeds: str) -> None:
    known = "api", "keys", "indexes", "throughput", "tags", "counted_ms", "statistics"
    maximum, tags = {"MaxReadRequestUnits": 500}, [{"Key": "team", "Value": "a"}]
    table = create_table(ddb, OnDemandThroughput=maximum, Tags=tags)
    set_recovery(ddb, table, RecoveryPeriodInDays=3)
    change_definition(seeds, table, lambda metadata: {name: metadata[name] for name in known})
    assert set_recovery(ddb, table)["RecoveryPeriodInDays"] == 3
    found = ddb.describe_table(TableName=table)["Table"]
    assert found["OnDemandThroughput"] == maximum
    assert ddb.list_tags_of_resource(ResourceArn=found["TableArn"])["Tags"] == tags
    set_recovery(ddb, table, False)


@pytest.mark.long
def test_a_restore_that_lost_its_job_while_it_began_leaves_no_table(
    ddb: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_table, arn = targets.add_table, back_up(ddb, create_table(ddb))

    async def add_slowly(context: Any, *arguments: Any) -> Any:
        store = context.backups.store
        (job,) = await store.list_open("restore")
        await context.backups.jobs.start(job, 60)  # as another gateway does after the lease
        return await add_table(context, *arguments)

    monkeypatch.setattr(targets, "add_table", add_slowly)
    with refused("ServiceUnavailable", "retry"):
        ddb.restore_table_from_backup(TargetTableName="slow", BackupArn=arn)
    assert "slow" not in ddb.list_tables()["TableNames"]


@pytest.mark.long
def test_a_global_table_has_a_setting_in_each_region(patient_nodes: None) -> None:
    with (
        ThreadedCluster(1, regions="home,eu-west-1,third") as cluster,
        ThreadedGateway(cluster.seeds, timeout_ms=20_000, regions="home") as gateway,
        closing(create_client(gateway.endpoint)) as ddb,  # It signs for eu-west-1.
    ):
        table = create_table(ddb)
        ddb.put_item(TableName=table, Item=wire(pk="a"))
        set_recovery(ddb, table)
        replicas = [{"Create": {"RegionName": name}} for name in ("eu-west-1", "third")]
        ddb.update_table(TableName=table, ReplicaUpdates=replicas, MultiRegionConsistency="STRONG")
        wait_until_active(ddb, table)
        assert set_recovery(ddb, table, False)["PointInTimeRecoveryStatus"] == "DISABLED"
        assert read_items(ddb, restore(ddb, back_up(ddb, table))) == [wire(pk="a")]
        assert restore_to(ddb, table, UseLatestRestorableTime=True) == [wire(pk="a")]

        set_recovery(ddb, table, RecoveryPeriodInDays=5)
        ddb.update_table(TableName=table, ReplicaUpdates=[{"Delete": {"RegionName": "home"}}])
        found = ddb.describe_continuous_backups(TableName=table)["ContinuousBackupsDescription"]
        assert found["PointInTimeRecoveryDescription"]["RecoveryPeriodInDays"] == 5
        with refused("ContinuousBackupsUnavailableException", "this gateway is in home"):
            set_recovery(ddb, table)


def test_a_stopping_gateway_stores_a_last_restore_point(
    patient_nodes: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    intervals = {"point_interval_s": 0.1, "commit_interval_s": 3600.0}
    monkeypatch.setattr(archiving, "_LOCAL_INTERVALS", intervals)
    monkeypatch.setattr(archiving, "LAST_POINT_S", 30.0)
    with ThreadedCluster(1) as cluster, temporary_backups() as options:
        with (
            ThreadedGateway(cluster.seeds, backups=options, timeout_ms=20_000) as gateway,
            closing(create_client(gateway.endpoint)) as ddb,
        ):
            table = create_table(ddb)
            poll(lambda: "LatestRestorableDateTime" in set_recovery(ddb, table))
            ddb.put_item(TableName=table, Item=wire(pk="last"))
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
            archive, key = f"{options.location}/dynamodb-recovery", options.key_file
            sync_backups.restore_table(
                db, archive, table, as_table="copy", at="latest", key_file=key
            )
            assert [each.value for each in db.transactions.table("copy").scan()] == [
                wire(pk="last")
            ]


def test_the_reported_times_include_no_gap(ddb: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    async def list_periods(*_: object) -> list[tuple[int, int]]:
        return [(1000, 2000), (30_000, 40_000)]

    monkeypatch.setattr(History, "list_periods", list_periods)
    found = set_recovery(ddb, table := create_table(ddb))
    assert found["EarliestRestorableDateTime"].timestamp() == 30
    set_recovery(ddb, table, False)


def test_an_export_has_exactly_the_writes_before_the_time_that_it_reports(
    ddb: Client, bucket: FakeS3
) -> None:
    table = create_table(ddb)
    poll(lambda: "LatestRestorableDateTime" in set_recovery(ddb, table))
    writes = []
    for number in range(3):
        sent_s = time.time()
        ddb.put_item(TableName=table, Item=wire(pk=f"k{number}"))
        writes.append((sent_s, time.time()))
    done = export(ddb, table, ExportTime=time.time() + 0.002)
    reported_s = done["ExportTime"].timestamp()
    least, most = (sum(write[side] < reported_s for write in writes) for side in (1, 0))
    assert least <= done["ItemCount"] <= min(most + 1, 3)  # One may overlap the point.

    idle = wait_for_point(ddb, table) + timedelta(milliseconds=1)
    done = export(ddb, table, ExportTime=idle)
    assert (done["ExportTime"], done["ItemCount"]) == (idle, 3)
    set_recovery(ddb, table, False)


MALFORMED_SETTINGS = [
    {"recovery": {"since_ms": 0, "days": {}}},
    {"recovery": {"since_ms": 0, "days": {"": -1}}},
    {"recovery": {"since_ms": 1 << 62, "days": {"": 1 << 62}}},
    {"tags": {"aws:dynamo-kv:settings": '{"a":' + "[" * 10_000}},
]


def test_malformed_settings_and_jobs_stop_no_other_tables_recovery(patient_nodes: None) -> None:
    with (
        ThreadedCluster(1) as cluster,
        sync.connect(cluster.seeds, timeout_ms=20_000) as db,
        ThreadedGateway(cluster.seeds, timeout_ms=20_000) as gateway,
        closing(create_client(gateway.endpoint)) as ddb,
    ):
        for setting in MALFORMED_SETTINGS:
            with pytest.MonkeyPatch.context() as patch:  # as the nodes of release 0.3.0 did
                patch.setattr(catalog_rules, "check_spec", lambda *_: None)
                table = create_table(ddb)
                change_definition(cluster.seeds, table, lambda old, new=setting: old | new)
        back_up(ddb, table := create_table(ddb))  # creates the jobs table
        broken = {"kind": "export", "id": draw_id(), "table": table, "table_id": "", "task": {}}
        db.transactions.table(TABLE).put(
            "open", broken | {"is_leased": False}, sort_key=broken["id"]
        )
        poll(lambda: "LatestRestorableDateTime" in set_recovery(ddb, table))
        ddb.put_item(TableName=table, Item=wire(pk="a"))
        assert restore_to(ddb, table, UseLatestRestorableTime=True) == [wire(pk="a")]
        assert db.transactions.table(TABLE).get("retention")["days"] == 35
        assert poll(lambda: db.transactions.table(TABLE).get("export", sort_key=broken["id"]))[
            "failure"
        ]
