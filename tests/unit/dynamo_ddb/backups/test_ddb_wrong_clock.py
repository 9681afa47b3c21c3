"""A node, a gateway and a backup job on one machine whose clock jumps by years."""

import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from drivers.ddb_backups import back_up, read_items
from drivers.ddb_clients import create_client, create_table, wire
from timing.polling import poll

from dynamo_client import backups, connect
from dynamo_client.backups.repository import retention
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.locations import open_location
from dynamo_ddb.backups.options import temporary_backups
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import LocalCluster, ThreadedCluster

pytestmark = pytest.mark.slow

YEAR_S = 365 * 86_400


def step_clock(monkeypatch: pytest.MonkeyPatch, step_s: int) -> None:
    time_s, time_ns = time.time, time.time_ns
    monkeypatch.setattr(time, "time", lambda: time_s() + step_s)
    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + step_s * 10**9)


def test_only_items_that_are_due_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        ThreadedCluster(1) as cluster,
        temporary_backups() as options,
        ThreadedGateway(cluster.seeds, backups=options, timeout_ms=20_000) as gateway,
        closing(create_client(gateway.endpoint)) as ddb,
    ):
        table, now_s = create_table(ddb), int(time.time())
        expiry = {"Enabled": True, "AttributeName": "expires"}
        ddb.update_time_to_live(TableName=table, TimeToLiveSpecification=expiry)
        ddb.put_item(TableName=table, Item=wire(pk="live", expires=now_s + 480))
        step_clock(monkeypatch, 2 * YEAR_S)
        ddb.put_item(TableName=table, Item=wire(pk="due", expires=now_s))
        poll(lambda: len(read_items(ddb, table)) < 2)
        assert [item["pk"]["S"] for item in read_items(ddb, table)] == ["live"]
        details = ddb.describe_backup(BackupArn=back_up(ddb, table))["BackupDescription"]
        created = details["BackupDetails"]["BackupCreationDateTime"]
        assert abs(created.timestamp() - now_s) < 480
        monkeypatch.undo()


@pytest.mark.parametrize("step_s", [2 * YEAR_S, -2 * YEAR_S])
async def test_retention_counts_in_cluster_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step_s: int
) -> None:
    class WrongDatetime(datetime):
        @classmethod
        def now(cls, tz: object = None) -> WrongDatetime:
            return cls.fromtimestamp(time.time(), UTC)

    monkeypatch.setattr(retention, "datetime", WrongDatetime)
    async with LocalCluster(1) as cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        for is_wrong in (False, True, False, True):
            with monkeypatch.context() as patch:
                step_clock(patch, step_s if is_wrong else 0)
                await backups.create_backup(db, tmp_path, full_every=1, keep_for="1d")
    catalog = Catalog(open_location(str(tmp_path)))
    ages = [datetime.now(UTC) - each.taken for each in catalog.backups.values()]
    assert [abs(age) < timedelta(hours=1) for age in ages] == [True] * 4
    step_clock(monkeypatch, step_s)
    assert retention.prune(catalog, retention.Retention(keep_for="1d")) == []
