"""A release's regions, workers, continuous backup and DynamoDB backups still work."""

import json
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
from deployment import PORTS, Deployment, extract, wait_until
from describe_output import describe_regional_output, run_dynamo
from drivers.ddb_clients import Client
from dynamodb_sample import EVENTS, TABLE, check_dynamodb, open_clients, read_stream
from interface_facts import assert_same_output
from processes.cluster_process import free_port
from regional_sample import (
    ARCHIVE,
    DELETED,
    GATEWAY_OPTIONS,
    PARCELS,
    STAGES,
    UNSHIPPED_KEYS,
    build_parcel,
    query_parcels,
    wait_for_point,
    wait_until_active,
)
from store_sample import CHECKPOINTED, LOGGED, check_sample
from transaction_sample import check_transactions

from dynamo_client import sync, sync_backups

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.usefixtures("generous_timeouts"),
    pytest.mark.recorded("regional.tar.xz"),
]

DOWNTIME_S = 120

State = dict[str, Any]


@pytest.fixture(scope="module")
def state(release: Path) -> State:
    return json.loads((release / "regional-state.json").read_text())


@pytest.fixture(scope="module")
def upgraded(
    release: Path, state: State, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Deployment]:
    """The current code on the release's directories."""
    directory, now_s = tmp_path_factory.mktemp("regional"), state["stopped_s"] + DOWNTIME_S
    extract(release / "regional", directory)
    with Deployment(directory, 3, now_s, free_port(PORTS), regional=True) as deployment:
        deployment.start_nodes()
        yield deployment


@pytest.fixture
def db(upgraded: Deployment) -> Iterator[sync.Database]:
    with upgraded.connect(regions=["eu"]) as database:
        yield database


def read_restored(client: Client, table: str) -> list[Any]:
    wait_until_active(client, table)
    return query_parcels(client, table)


def is_member(db: sync.Database, name: str) -> bool:
    return any(member.node == name for member in db.ring().members)


def test_every_worker_keeps_its_store(upgraded: Deployment) -> None:
    assert upgraded.node_status().keys() == {"n1", "n1+1", "n2", "n3"}
    assert list(upgraded.directory.glob("data/**/damaged*")) == []


@pytest.mark.parametrize("region", ["eu", "us"])
def test_each_region_has_every_table_kind(upgraded: Deployment, region: str) -> None:
    with upgraded.connect(regions=[region]) as db:
        for key in (CHECKPOINTED, LOGGED):
            check_sample(db, key, month_passed=False)


def test_unshipped_writes_reach_the_other_region(upgraded: Deployment) -> None:
    with upgraded.connect(regions=["us"]) as db:
        wait_until(
            lambda: (
                [db.table("cart").get(key).values for key in UNSHIPPED_KEYS]
                == [[key] for key in UNSHIPPED_KEYS]
            ),
            "us has the writes that it missed",
        )


def test_interrupted_transactions_are_finished(db: sync.Database) -> None:
    check_transactions(db)


def test_the_gateway_has_its_global_table_and_restores_each_backup(
    upgraded: Deployment, state: State
) -> None:
    upgraded.start_dynamodb(*GATEWAY_OPTIONS)
    with open_clients(upgraded) as (client, streams):
        check_dynamodb(client)
        assert client.describe_table(TableName=TABLE)["Table"]["Replicas"]
        assert read_stream(streams, state["stream"])[0] == EVENTS
        assert query_parcels(client, PARCELS) == [build_parcel(STAGES[2])]

        (last,) = client.list_backups(TableName=DELETED, BackupType="SYSTEM")["BackupSummaries"]
        client.restore_table_from_backup(TargetTableName="first", BackupArn=state["backup"])
        client.restore_table_to_point_in_time(
            SourceTableName=PARCELS,
            TargetTableName="second",
            RestoreDateTime=datetime.fromisoformat(state["gateway archived at"]),
        )
        client.restore_table_from_backup(TargetTableName="third", BackupArn=last["BackupArn"])
        restored = [read_restored(client, table) for table in ("first", "second", "third")]
        assert restored == [[build_parcel(stage)] for stage in STAGES]
    upgraded.stop("dynamodb")


def test_the_continuous_backup_restores_a_table_and_goes_on(
    upgraded: Deployment, db: sync.Database, state: State
) -> None:
    upgraded.start_archiver(ARCHIVE)
    db.strong("ledger").put("stage", "upgraded")
    later = wait_for_point(upgraded, db)
    upgraded.stop("archiver")
    location = upgraded.directory / ARCHIVE
    for stage, at in (
        ("archived", datetime.fromisoformat(state["archived at"])),
        ("upgraded", later),
    ):
        sync_backups.restore_table(db, location, "ledger", as_table=stage, at=at)
        assert db.strong(stage).get("stage").value == stage


def test_commands_and_metrics_have_the_released_output(release: Path, upgraded: Deployment) -> None:
    assert_same_output(release, "regional-output.json", describe_regional_output(upgraded))


@pytest.mark.long
def test_the_continuous_backup_restores_a_new_cluster(
    release: Path, state: State, tmp_path: Path
) -> None:
    extract(release / "regional", tmp_path, ARCHIVE)
    now_s = state["stopped_s"] + DOWNTIME_S
    with Deployment(tmp_path, 3, now_s, free_port(PORTS), regional=True) as deployment:
        deployment.start_nodes(bootstrap=True)
        status, report = run_dynamo(deployment, f"restore {ARCHIVE} --at {state['archived at']}")
        assert status == 0, report
        with deployment.connect(regions=["eu"]) as db:
            # The second worker joins before or after the restore, and N=1 needs it meanwhile.
            wait_until(lambda: is_member(db, "n1+1"), "the second worker has its partitions")
            for key in (CHECKPOINTED, LOGGED):
                check_sample(db, key, month_passed=False)
            check_transactions(db)
            assert db.table("session").get("stage").value == STAGES[1]
        deployment.start_dynamodb("--regions=eu,us")
        with open_clients(deployment) as (client, _):
            check_dynamodb(client)
            assert query_parcels(client, PARCELS) == [build_parcel(STAGES[1])]
