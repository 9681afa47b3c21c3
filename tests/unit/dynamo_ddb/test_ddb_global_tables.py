"""UpdateTable and DescribeTable on a cluster with a node in each of three regions."""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from drivers.ddb_clients import Client, create_client, create_table, refused, wire
from timing.polling import poll

from dynamo_client import sync
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow

STRONG = {"MultiRegionConsistency": "STRONG"}


def replicas(action: str, *regions: str, **settings: Any) -> dict[str, Any]:
    return {"ReplicaUpdates": [{action: {"RegionName": each, **settings}} for each in regions]}


def witness(action: str, region: str) -> dict[str, Any]:
    return {"GlobalTableWitnessUpdates": [{action: {"RegionName": region}}]}


def wait_until_active(ddb: Client, table: str) -> dict[str, Any]:
    poll(lambda: ddb.describe_table(TableName=table)["Table"]["TableStatus"] == "ACTIVE")
    return ddb.describe_table(TableName=table)["Table"]


@pytest.fixture(scope="module")
def seeds(patient_nodes: None) -> Iterator[str]:
    with ThreadedCluster(1, regions="eu,us,ap") as cluster:
        yield cluster.seeds


@pytest.fixture(scope="module")
def ddb(seeds: str) -> Iterator[Client]:
    with (
        ThreadedGateway(seeds, timeout_ms=20_000, regions="us,eu") as gateway,
        closing(create_client(gateway.endpoint)) as client,
    ):
        yield client


def test_bad_replica_updates_change_nothing(ddb: Client, seeds: str) -> None:
    table = create_table(ddb)
    for request, problem in (
        (replicas("Create", "eu"), "--eventual-as-strong"),
        (replicas("Create", "mars") | STRONG, "no region mars"),
        (replicas("Create", "us") | STRONG, "there already"),
        (replicas("Create", "eu", "eu") | STRONG, "several actions"),
        (replicas("Create", "eu", KMSMasterKeyId="k") | STRONG, "KMSMasterKeyId"),
        (replicas("Create", "eu") | STRONG | {"TableClass": "STANDARD"}, "combined"),
        (replicas("Delete", "eu"), "there is none"),
        (replicas("Delete", "us"), "at least one replica"),
        (replicas("Update", "us") | STRONG, "only with a Create"),
        (witness("Create", "ap") | STRONG, "two beside a witness"),
        ({"ReplicaUpdates": [{}]}, "one action"),
        (STRONG, "is required"),
    ):
        with refused("ValidationException", problem):
            ddb.update_table(TableName=table, **request)
    assert "Replicas" not in ddb.describe_table(TableName=table)["Table"]
    with sync.connect(seeds) as db:
        assert db.transactions.describe_regions(table) == ({"us": 1}, False)


@pytest.mark.long
def test_a_replica_has_its_own_protection_and_maximum(ddb: Client, seeds: str) -> None:
    table = create_table(ddb, DeletionProtectionEnabled=True)
    maximum = {"OnDemandThroughputOverride": {"MaxReadRequestUnits": 1}}
    ddb.put_item(TableName=table, Item=wire(pk="a", text="x" * 300_000))
    ddb.update_table(TableName=table, **replicas("Create", "eu", **maximum), **STRONG)
    wait_until_active(ddb, table)
    with (
        ThreadedGateway(seeds, timeout_ms=20_000, regions="eu,us") as gateway,
        closing(create_client(gateway.endpoint, region="eu")) as eu,
    ):
        read = {"TableName": table, "Key": wire(pk="a"), "ConsistentRead": True}
        for client in (ddb, ddb, eu):
            client.get_item(**read)
        with refused("ThrottlingException"):
            eu.get_item(**read)

        for is_protected in (False, True):
            eu.update_table(TableName=table, DeletionProtectionEnabled=is_protected)
            assert wait_until_active(eu, table)["DeletionProtectionEnabled"] == is_protected
            assert wait_until_active(ddb, table)["DeletionProtectionEnabled"]
    with refused("ValidationException", "protected"):
        ddb.update_table(TableName=table, **replicas("Delete", "eu"))
    ddb.update_table(TableName=table, DeletionProtectionEnabled=False)
    ddb.update_table(TableName=table, **replicas("Delete", "us"))
    assert wait_until_active(ddb, table)["DeletionProtectionEnabled"]


@pytest.mark.long
def test_a_table_gains_and_loses_a_replica_and_a_witness(ddb: Client) -> None:
    table = create_table(ddb)
    ddb.put_item(TableName=table, Item=wire(pk="a"))
    request = replicas("Create", "eu") | witness("Create", "ap") | STRONG
    ddb.update_table(TableName=table, **request)
    found = wait_until_active(ddb, table)
    assert found["Replicas"] == [{"RegionName": "eu", "ReplicaStatus": "ACTIVE"}]
    assert found["GlobalTableWitnesses"] == [{"RegionName": "ap", "WitnessStatus": "ACTIVE"}]
    assert (found["GlobalTableVersion"], found["MultiRegionConsistency"]) == (
        "2019.11.21",
        "STRONG",
    )
    with refused("ValidationException", "every region"):
        ddb.delete_table(TableName=table)

    update = replicas("Update", "eu", TableClassOverride="STANDARD_INFREQUENT_ACCESS")
    (replica,) = ddb.update_table(TableName=table, **update)["TableDescription"]["Replicas"]
    assert replica["ReplicaTableClassSummary"] == {"TableClass": "STANDARD_INFREQUENT_ACCESS"}

    ddb.update_table(TableName=table, **replicas("Delete", "eu"), **witness("Delete", "ap"))
    assert not wait_until_active(ddb, table).keys() & {"Replicas", "GlobalTableWitnesses"}
    assert ddb.get_item(TableName=table, Key=wire(pk="a"))["Item"] == wire(pk="a")
    ddb.delete_table(TableName=table)
