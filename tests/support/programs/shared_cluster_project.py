"""A user's tests on a shared cluster, which `test_pytest_plugin.py` runs in this order.

Each first checks that it sees nothing of the others, and then leaves behind all that it can.
"""

import asyncio
import time
from contextlib import closing

import pytest
from drivers.ddb_clients import create_client
from timing.polling import poll

from dynamo.wire.certificates import CertificateDirectory
from dynamo_client import connect, sync

TABLE = {
    "TableName": "users",
    "BillingMode": "PAY_PER_REQUEST",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
}
STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"}
ROOT = CertificateDirectory("certs").client_files()
twice = pytest.mark.parametrize("repeat", range(2))
clusters = []


@pytest.fixture
def is_reused(dynamo_cluster):
    clusters.append(dynamo_cluster)
    return clusters[-2:] == [dynamo_cluster] * 2


@pytest.fixture
def client(dynamodb_endpoint):
    with closing(create_client(dynamodb_endpoint)) as client:
        assert client.list_tables()["TableNames"] == []
        assert client.list_backups(BackupType="ALL")["BackupSummaries"] == []
        yield client


@twice
def test_dynamodb(client, dynamodb_endpoint, is_reused, repeat):
    assert is_reused == bool(repeat)
    with closing(create_client(dynamodb_endpoint, "dynamodbstreams")) as streams:
        assert streams.list_streams()["Streams"] == []
        table = client.create_table(**TABLE, StreamSpecification=STREAM)["TableDescription"]
        assert client.scan(TableName="users")["Items"] == []
        item = {"id": {"S": f"u{repeat}"}}
        put = {"Put": {"TableName": "users", "Item": item}}
        client.transact_write_items(TransactItems=[put], ClientRequestToken="same")
        assert client.scan(TableName="users")["Items"] == [item]

        def read_stream():
            arn = {"StreamArn": table["LatestStreamArn"]}
            for shard in streams.describe_stream(**arn)["StreamDescription"]["Shards"]:
                start = streams.get_shard_iterator(
                    **arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
                )
                for record in streams.get_records(ShardIterator=start["ShardIterator"])["Records"]:
                    yield record["dynamodb"]["NewImage"]

        poll(lambda: list(read_stream()) == [item])
    ttl = client.describe_time_to_live(TableName="users")["TimeToLiveDescription"]
    assert ttl == {"TimeToLiveStatus": "DISABLED"}
    client.update_time_to_live(
        TableName="users", TimeToLiveSpecification={"Enabled": True, "AttributeName": "until"}
    )
    client.put_item(TableName="users", Item={**item, "until": {"N": str(int(time.time()) - 1)}})
    poll(lambda: client.scan(TableName="users")["Items"] == [])
    client.put_item(TableName="users", Item=item)
    backup = client.create_backup(TableName="users", BackupName="last")["BackupDetails"]
    describe = lambda: client.describe_backup(BackupArn=backup["BackupArn"])  # noqa: E731
    poll(lambda: describe()["BackupDescription"]["BackupDetails"]["BackupStatus"] == "AVAILABLE")


@twice
def test_native(dynamo_db, is_reused, repeat):
    assert is_reused
    tables = dynamo_db.tables()
    assert tables.keys() == {"cart", "session", "catalog", "document", "ledger"}
    assert (tables["catalog"]["ttl"], tables["document"]["conflict_rule"]) == (None, "crdt")
    cart, ledger = dynamo_db.table("cart"), dynamo_db.strong("ledger")
    assert len(cart.get("deleted").context) == len(cart.get("never written").context)
    assert not ledger.get("a").found
    assert dynamo_db.table("document").counter("visits").get() == 0
    assert dynamo_db.transactions.list_logs() == []
    cart.delete("deleted", cart.put("deleted", 1))
    assert len(cart.get("deleted").context) > len(cart.get("never written").context)
    ledger.put("a", 1)
    dynamo_db.table("document").counter("visits").add(1)
    dynamo_db.alter_table("catalog", ttl="1h")
    dynamo_db.drop_table("session")
    dynamo_db.create_table("extra")
    dynamo_db.transactions.create_table("accounts", change_log=True)


def test_dynamodb_on_new_system_tables(client, dynamodb_endpoint, is_reused):
    test_dynamodb(client, dynamodb_endpoint, is_reused, 2)


@twice
def test_a_large_table_with_a_stream(client, is_reused, repeat):
    assert is_reused
    client.create_table(**TABLE, StreamSpecification=STREAM)
    assert client.scan(TableName="users")["Items"] == []
    for first in range(0, 0 if repeat else 300, 25):
        puts = [{"PutRequest": {"Item": {"id": {"S": str(first + n)}}}} for n in range(25)]
        client.batch_write_item(RequestItems={"users": puts})


@twice
def test_a_protected_table(client, is_reused, repeat):
    assert is_reused != bool(repeat)
    client.create_table(**TABLE, DeletionProtectionEnabled=True)


@pytest.mark.dynamo(nodes=2)
@twice
def test_a_stopped_node(dynamo_cluster, dynamo_db, is_reused, repeat):
    assert not is_reused
    assert not dynamo_db.table("cart").get("a").found
    dynamo_db.table("cart").put("a", 1)
    dynamo_cluster.stop("n2")


@pytest.fixture
def root_in_environment(monkeypatch):
    for name in "ca", "cert", "key":
        monkeypatch.setenv(f"DYNAMO_TLS_{name.upper()}", str(getattr(ROOT, name)))


def change_users(cluster, change):
    with sync.connect(cluster.seeds, tls=ROOT, timeout_ms=30_000, connect_timeout_ms=30_000) as db:
        found = db.security.describe()
        assert found["users"] == found["roles"] == found["table_limits"] == {}
        if change == "user":
            db.security.create_user("ann")
        elif change == "role":
            db.security.create_role("reader")
        elif change == "limit":
            db.security.limit_table("catalog", 1)


@pytest.mark.dynamo(config="shared_cluster_users.yml")
@twice
def test_changed_users_that_the_plugin_cannot_see(dynamo_cluster, is_reused, repeat):
    assert not is_reused
    change_users(dynamo_cluster, "user")


@pytest.mark.dynamo(config="shared_cluster_users.yml")
@pytest.mark.parametrize("change", ["user", "role", "limit", "nothing", "nothing again"])
def test_changed_users(root_in_environment, dynamo_cluster, is_reused, change):
    assert is_reused == (change == "nothing again")
    change_users(dynamo_cluster, change)


@pytest.mark.dynamo(nodes=2)
@pytest.mark.parametrize("change", ["begun", "finished", "nothing", "nothing again"])
def test_changed_members(dynamo_url, dynamo_db, is_reused, change):
    assert is_reused == (change == "nothing again")
    assert dynamo_db.target() is None
    assert [member.weight for member in dynamo_db.ring().members] == [1, 1]
    assert not dynamo_db.table("cart").get("a").found
    dynamo_db.table("cart").put("a", 1)

    async def change_weight():
        async with connect(dynamo_url) as db:
            response = await db.change_members("weight", "n2", 2.0, timeout_ms=30_000)
            assert response.verdict == "won"

    if change in ("begun", "finished"):
        asyncio.run(change_weight())
    if change == "finished":
        poll(lambda: dynamo_db.ring().members[1].weight == 2 and dynamo_db.target() is None)


@pytest.mark.dynamo(nodes=1, regions="eu,us")
@twice
def test_regions(dynamo_db, is_reused, repeat):
    assert is_reused == bool(repeat)
    assert dynamo_db.tables()["cart"]["regions"] == {"eu": 1, "us": 1}
    for table in dynamo_db.table("cart"), dynamo_db.strong("ledger"):
        assert not table.get("a").found
        table.put("a", 1)


@pytest.mark.dynamo(nodes=1, shared=False)
@twice
def test_a_cluster_of_its_own(is_reused, repeat):
    assert not is_reused
