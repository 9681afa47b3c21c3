"""Third-party clients against `dynamo-node up --dynamodb-port`, configured by environment only."""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import boto3
import pytest
from boto3.dynamodb.conditions import Attr, Key
from drivers.ddb_clients import build_key_schema, build_types, refused
from processes.cluster_process import ENVIRONMENT, ClusterProcess, free_port
from pynamodb.attributes import NumberAttribute, UnicodeAttribute, VersionAttribute
from pynamodb.connection import Connection
from pynamodb.exceptions import PutError, TransactWriteError
from pynamodb.indexes import AllProjection, GlobalSecondaryIndex, LocalSecondaryIndex
from pynamodb.models import Model
from pynamodb.transactions import TransactGet, TransactWrite

from dynamo_client import Tls, connect

pytestmark = [pytest.mark.slow, pytest.mark.integration]


@pytest.fixture(
    scope="module", autouse=True, params=["open", pytest.param("secure", marks=pytest.mark.long)]
)
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ClusterProcess]:
    options = ["--dynamodb-port", str(free_port(1)), *["--secure"] * (request.param == "secure")]
    cluster = ClusterProcess(tmp_path_factory.mktemp("sdks") / "data", 1, *options)
    with asyncio.Runner() as runner, pytest.MonkeyPatch.context() as patch:
        runner.run(cluster.__aenter__())
        try:
            for name in [name for name in os.environ if name.startswith(("AWS_", "DYNAMO_"))]:
                patch.delenv(name)
            for name, value in runner.run(build_environment(cluster)).items():
                patch.setenv(name, value)
            yield cluster
        finally:
            runner.run(cluster.__aexit__(None, None, None))


async def build_environment(cluster: ClusterProcess) -> dict[str, str]:
    endpoint, key, tls = cluster.facts["dynamodb"]["endpoint"], "dummy:dummy", {}
    if endpoint.startswith("https"):
        ca, root = (str(cluster.data / "certs" / name) for name in ("ca.crt", "client.root.crt"))
        async with connect(cluster.seeds, tls=Tls(Path(ca), Path(root)), timeout_ms=10_000) as db:
            await db.security.create_role("owner")
            await db.security.grant("owner", "admin", "*")
            await db.security.create_user("app", roles=["owner"])
            key = (await db.security.create_key("app")).reveal()
        tls = dict.fromkeys(("AWS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS", "DYNAMO_TLS_CA"), ca)
        tls["DYNAMO_TLS_CERT"] = root
    return {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_ACCESS_KEY_ID": key.partition(":")[0],
        "AWS_SECRET_ACCESS_KEY": key.partition(":")[2],
        "AWS_EC2_METADATA_DISABLED": "true",
        "NO_PROXY": "127.0.0.1",
        **dict.fromkeys(("AWS_REGION", "AWS_DEFAULT_REGION"), "eu-west-1"),
        **dict.fromkeys(("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"), os.devnull),
        **tls,
    }


def run(*command: str) -> str:
    path = ENVIRONMENT["PYTHONPATH"] if command[0] == sys.executable else ""  # aws has its own
    environment = {**os.environ, "PYTHONPATH": path}
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_boto3_resources_paginators_and_waiters() -> None:
    resource = boto3.Session().resource("dynamodb", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
    with closing(resource.meta.client) as client:
        table = resource.create_table(
            TableName="orders",
            KeySchema=build_key_schema("user", "number"),
            AttributeDefinitions=build_types(user="S", number="N"),
            ProvisionedThroughput={"ReadCapacityUnits": 5, "WriteCapacityUnits": 5},
        )
        table.wait_until_exists()
        items = [{"user": "a", "number": n, "total": Decimal(n) / 10} for n in range(30)]
        with table.batch_writer() as batch:
            for item in items:
                batch.put_item(item)
        pages = client.get_paginator("query").paginate(
            TableName="orders",
            KeyConditionExpression=Key("user").eq("a") & Key("number").gte(2),
            FilterExpression=Attr("total").ne(1),
            PaginationConfig={"PageSize": 7},
        )
        assert pages.build_full_result()["Items"] == items[2:10] + items[11:]
        scans = client.get_paginator("scan").paginate(TableName="orders", Limit=11)
        assert [page["Count"] for page in scans] == [11, 11, 8]
        with refused("ConditionalCheckFailedException"):
            table.put_item(Item=items[0], ConditionExpression=Attr("user").not_exists())
        table.delete()
        table.wait_until_not_exists()
        assert "orders" not in [each.name for each in resource.tables.all()]


def test_pynamodb_models_indexes_transactions_and_versions() -> None:
    class ByCity(GlobalSecondaryIndex):
        class Meta:
            projection = AllProjection()

        city = UnicodeAttribute(hash_key=True)

    class ByBalance(LocalSecondaryIndex):
        class Meta:
            projection = AllProjection()

        bank = UnicodeAttribute(hash_key=True)
        balance = NumberAttribute(range_key=True)

    class Account(Model):
        class Meta:
            table_name, billing_mode = "accounts", "PAY_PER_REQUEST"
            host = os.environ["AWS_ENDPOINT_URL"]

        bank = UnicodeAttribute(hash_key=True)
        owner = UnicodeAttribute(range_key=True)
        city, balance, version = UnicodeAttribute(), NumberAttribute(), VersionAttribute()
        by_city, by_balance = ByCity(), ByBalance()

    def transfer(source: Account, target: Account, amount: int) -> None:
        with TransactWrite(connection=connection) as transaction:
            debit = [Account.balance.add(-amount)]
            transaction.update(source, debit, condition=Account.balance >= amount)
            transaction.update(target, [Account.balance.add(amount)])

    connection = Connection(host=Account.Meta.host)
    with closing(connection.client), closing(Account._get_connection().connection.client):
        Account.create_table(wait=True)
        a, b = (Account("bank", owner, city="Oslo", balance=10) for owner in "ab")
        a.save()
        b.save()
        stale = Account.get("bank", "a")
        transfer(b, a, 7)
        with pytest.raises(TransactWriteError) as cancelled:
            transfer(b, a, 7)
        reasons = [reason and reason.code for reason in cancelled.value.cancellation_reasons]
        assert reasons == ["ConditionalCheckFailed", None]
        with pytest.raises(PutError, match="ConditionalCheckFailed"):
            stale.save()
        with TransactGet(connection=connection) as snapshot:
            futures = [snapshot.get(Account, "bank", owner) for owner in "ab"]
        assert [(each.get().balance, each.get().version) for each in futures] == [(17, 2), (3, 2)]
        assert [each.owner for each in Account.by_balance.query("bank", page_size=1)] == ["b", "a"]
        assert Account.by_city.count("Oslo") == 2


@pytest.mark.long
@pytest.mark.external
def test_the_aws_cli_and_an_import_of_its_output(cluster: ClusterProcess, tmp_path: Path) -> None:
    def aws(command: str, *options: str, table: str = "music") -> Any:
        endpoint = "--endpoint-url", os.environ["AWS_ENDPOINT_URL"]
        output = run(
            "aws", *endpoint, "dynamodb", *command.split(), "--table-name", table, *options
        )
        (tmp_path / command).write_text(output)
        return json.loads(output or "null")

    keys = "--key-schema", "AttributeName=id,KeyType=HASH"
    types = "--attribute-definitions", "AttributeName=id,AttributeType=N"
    aws("create-table", *keys, *types, "--billing-mode", "PAY_PER_REQUEST")
    aws("wait table-exists")
    for number in "12":
        aws("put-item", "--item", json.dumps({"id": {"N": number}, "tags": {"SS": ["é"]}}))
    aws("describe-table")
    items = aws("scan", "--page-size", "1")["Items"]
    assert len(items) == 2
    files = str(tmp_path / "scan"), "--definition", str(tmp_path / "describe-table")
    run(
        sys.executable, "-P", "-m", "dynamo_ddb", "import", "copy", *files, "--seeds", cluster.seeds
    )
    assert sorted(aws("scan", table="copy")["Items"], key=str) == sorted(items, key=str)


@pytest.mark.long
@pytest.mark.external
def test_the_javascript_sdk(monkeypatch: pytest.MonkeyPatch) -> None:
    assert shutil.which("node"), "install Node.js"
    if "NODE_PATH" not in os.environ:
        monkeypatch.setenv("NODE_PATH", run("npm", "root", "--global").strip())
    assert run("node", str(Path(__file__).with_name("ddb_javascript_sdk.cjs"))) == "ok\n"
