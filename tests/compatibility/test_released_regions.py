"""A release's cluster gains regions, and its backups restore into a cluster that has them."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from deployment import PORTS, Deployment, extract, wait_until
from describe_output import run_dynamo
from drivers.ddb_clients import wire
from dynamodb_sample import EVENTS, TABLE, check_dynamodb, open_clients, read_stream
from processes.cluster_process import free_port
from store_sample import CHECKPOINTED, LOGGED, check_sample
from transaction_sample import ACCOUNTS, BALANCE_CHANGES, check_transactions, read_balance_changes

pytestmark = [
    pytest.mark.integration,
    pytest.mark.long,
    pytest.mark.recorded("dynamodb-output.json"),
    pytest.mark.usefixtures("generous_timeouts"),
]


@pytest.fixture
def state(release: Path) -> dict[str, Any]:
    return json.loads((release / "state.json").read_text())


@pytest.fixture
def regional(release: Path, tmp_path: Path) -> Iterator[Deployment]:
    """An empty cluster with a node in each of eu and us."""
    stopped_s = json.loads((release / "secured-state.json").read_text())["stopped_s"]
    with Deployment(tmp_path, 1, stopped_s + 31 * 86_400, free_port(PORTS)) as deployment:
        deployment.start_nodes(bootstrap=True)
        add_regions(deployment)
        yield deployment


def add_regions(deployment: Deployment) -> None:
    run(deployment, "region init eu")
    deployment.start_joining_node("us1", "us", free_port(1))
    run(deployment, "region add us --config us1.yml")


def run(deployment: Deployment, command: str) -> None:
    status, *output = run_dynamo(deployment, command)
    assert status == 0, (command, output)


def make_global(deployment: Deployment) -> None:
    with open_clients(deployment) as (client, _):
        updates = [{"Create": {"RegionName": "us"}}]
        client.update_table(
            TableName=TABLE, ReplicaUpdates=updates, MultiRegionConsistency="STRONG"
        )
        wait_until(
            lambda: client.describe_table(TableName=TABLE)["Table"]["TableStatus"] == "ACTIVE",
            "the replica is active",
        )
        assert client.describe_table(TableName=TABLE)["Table"]["Replicas"]
        check_dynamodb(client)


def test_a_dynamodb_table_becomes_global_and_every_stream_continues(
    release: Path, state: dict[str, Any], tmp_path: Path
) -> None:
    extract(release / "data", tmp_path, "data")
    with Deployment(tmp_path, 4, state["stopped_s"] + 120, free_port(PORTS)) as deployment:
        deployment.start_nodes()
        run(deployment, "upgrade finalize")
        add_regions(deployment)
        deployment.start_dynamodb()
        make_global(deployment)
        with open_clients(deployment) as (client, streams):
            client.put_item(TableName=TABLE, Item=wire(customer="cy", number=99))
            later, resumed = sorted([*EVENTS[4:], ("INSERT", 99)]), state["stream checkpoints"]
            wait_until(
                lambda: read_stream(streams, state["stream"], resumed)[0] == later,
                "the stream continues",
            )
        with deployment.connect() as db:
            assert db.tables()["tx-log.accounts"]["regions"].keys() == {"eu"}
            check_transactions(db)
            db.transactions.flush()
            assert read_balance_changes(db) == BALANCE_CHANGES


def test_a_snapshot_restores_into_regions(release: Path, regional: Deployment) -> None:
    extract(release / "data", regional.directory, "snapshot")
    run(regional, "table alter cart regions=eu:1,us:1 --wait")
    run(regional, "restore snapshot")
    with regional.connect(regions=["us"]) as db:
        for key in (CHECKPOINTED, LOGGED):
            check_sample(db, key, month_passed=True)
        check_transactions(db)
    regional.start_dynamodb()
    make_global(regional)


def test_an_encrypted_chain_restores_into_regions(release: Path, regional: Deployment) -> None:
    extract(release / "secured", regional.directory, "encrypted-backups", "data.key")
    run(regional, "restore encrypted-backups --key-file data.key")
    run(regional, "restore encrypted-backups --key-file data.key --table accounts --as copy")
    with regional.connect() as db:
        check_transactions(db)
        assert {
            each.key.decode(): each.value for each in db.transactions.table("copy").scan()
        } == ACCOUNTS
