"""No client can store a malformed item, and one that an earlier release stored breaks nothing."""

import gzip
import json
import time
from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from drivers.ddb_backups import back_up, export, restore, set_recovery
from drivers.ddb_clients import Client, build_index, create_client, create_table, refused, wire
from fakes.s3 import FakeS3
from timing.polling import poll

from dynamo.transactions.values import Unchecked
from dynamo_client import InvalidRequest, sync, sync_backups

pytestmark = pytest.mark.slow

GOOD = [wire(pk="p", sk=f"{at}", city="Oslo", later="x") for at in range(0, 30, 10)]


def build(sort_key: str, **more: Any) -> dict[Any, Any]:
    return wire(pk="p", sk=sort_key, city="Oslo", later="x") | more


MALFORMED = {
    "01": "text",
    "02": {"pk": "p", "sk": "02"},
    "03": build("03", n=5),
    "04": build("04", n={"N": "many"}),
    "05": build("05", n={"N": Decimal("sNaN")}, expires={"N": Decimal("sNaN")}),
    "11": build("11", b={"B": b"raw"}),
    "12": {**build("12"), b"name": {"S": "a"}},
    "13": build("13", m={"M": {1: {"S": "a"}}}),
    "14": build("14", s={"SS": []}, expires={"N": "1e999999999"}),
    "21": build("0"),
    "22": {"city": {"S": "Oslo"}},
}


@pytest.fixture(scope="module")
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        yield db


@pytest.fixture(scope="module")
def table(ddb: Client, db: sync.Database) -> str:
    name = create_table(
        ddb,
        {"sk": "S", "city": "S"},
        GlobalSecondaryIndexes=[build_index("by-city", "city", "sk")],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
    )
    for sort_key, value in MALFORMED.items():
        db.transactions.table(name).put("p", Unchecked(value), sort_key=sort_key)
    for item in GOOD:
        ddb.put_item(TableName=name, Item=item)
    return name


def read_all(ddb: Client, operation: str, **request: Any) -> list[Any]:
    pages = ddb.get_paginator(operation).paginate(**request)
    return sorted((item for page in pages for item in page["Items"]), key=lambda i: i["sk"]["S"])


def select(name: str, value: str) -> dict[str, Any]:
    values = {":v": {"S": value}}
    return {"KeyConditionExpression": f"{name} = :v", "ExpressionAttributeValues": values}


@pytest.mark.parametrize("uses_nodes", [False, True])
def test_python_clients_are_checked_as_put_item_is(
    seeds: str, table: str, uses_nodes: bool
) -> None:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        if uses_nodes:
            db.transactions.use_nodes()
        items = db.transactions.table(table)
        for sort_key, value in [*MALFORMED.items(), ("0", build("0", city={"N": "1"}))]:
            with pytest.raises(InvalidRequest, match="is a DynamoDB table"):
                items.put("p", value, sort_key=sort_key)
        with pytest.raises(InvalidRequest, match="is a DynamoDB table"):
            db.transact(lambda tx: [tx.put(items, key, "text", sort_key="0") for key in "qr"])
        assert [items.get(key, sort_key="0") for key in "pq"] == [GOOD[0], None]


@pytest.mark.parametrize("limit", [1, 2, 100])
def test_scans_and_queries_return_the_other_items(ddb: Client, table: str, limit: int) -> None:
    for index, key in (({}, select("pk", "p")), ({"IndexName": "by-city"}, select("city", "Oslo"))):
        assert read_all(ddb, "scan", TableName=table, Limit=limit, **index) == GOOD
        assert read_all(ddb, "query", TableName=table, Limit=limit, **index, **key) == GOOD
    assert ddb.execute_statement(Statement=f'SELECT * FROM "{table}"')["Items"] == GOOD


def test_the_stream_has_the_other_items(ddb: Client, table: str) -> None:
    arn = ddb.describe_table(TableName=table)["Table"]["LatestStreamArn"]
    with closing(create_client(ddb.meta.endpoint_url, "dynamodbstreams")) as streams:

        def read() -> Iterator[Any]:
            for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
                start = {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
                iterator = streams.get_shard_iterator(StreamArn=arn, **start)["ShardIterator"]
                for record in streams.get_records(ShardIterator=iterator)["Records"]:
                    yield record["dynamodb"]["NewImage"]

        poll(lambda: sorted(read(), key=lambda item: item["sk"]["S"]) == GOOD)


def test_exports_leave_them_out_and_say_so(
    ddb: Client,
    db: sync.Database,
    table: str,
    bucket: FakeS3,
    tmp_path: Path,
) -> None:
    file = tmp_path / "items.jsonl"
    with pytest.raises(InvalidRequest, match=f"malformed items left out: {len(MALFORMED)}"):
        sync_backups.export_table(db, table, file)
    set_recovery(ddb, table)
    summary = export(ddb, table)["ExportManifest"]
    set_recovery(ddb, table, False)
    assert json.loads(bucket.current()[summary])["malformedItemCount"] == len(MALFORMED)
    (data,) = [content for key, content in bucket.current().items() if key.endswith(".gz")]
    for lines in (file.read_bytes(), gzip.decompress(data)):
        assert [json.loads(line)["Item"] for line in lines.splitlines()] == GOOD


def test_a_restored_copy_is_indexed_swept_and_repaired(
    ddb: Client, db: sync.Database, table: str
) -> None:
    copy = restore(ddb, back_up(ddb, table))
    items = db.transactions.table(copy)
    assert len([*items.scan()]) == len(GOOD) + len(MALFORMED)
    ddb.put_item(TableName=copy, Item=build("9", expires={"N": str(int(time.time()) - 60)}))
    ttl = {"Enabled": True, "AttributeName": "expires"}
    ddb.update_time_to_live(TableName=copy, TimeToLiveSpecification=ttl)
    ddb.update_table(
        TableName=copy,
        AttributeDefinitions=[{"AttributeName": "later", "AttributeType": "S"}],
        GlobalSecondaryIndexUpdates=[{"Create": build_index("by-later", "later")}],
    )
    db.transactions.sweep(copy)
    poll(lambda: items.get("p", sort_key="9") is None)
    indexes = lambda: ddb.describe_table(TableName=copy)["Table"]["GlobalSecondaryIndexes"]  # noqa: E731
    poll(lambda: all(index["IndexStatus"] == "ACTIVE" for index in indexes()))
    assert read_all(ddb, "scan", TableName=copy, IndexName="by-later") == GOOD

    returns = {"TableName": copy, "ReturnValues": "ALL_OLD", "ReturnConsumedCapacity": "INDEXES"}
    for at, sort_key in enumerate(MALFORMED):
        key = wire(pk="p", sk=sort_key)
        with refused("ValidationException", "is malformed"):
            ddb.get_item(TableName=copy, Key=key)
        with refused("ValidationException", "is malformed"):
            ddb.batch_get_item(RequestItems={copy: {"Keys": [key]}})
        with refused("ValidationException", "is malformed"):
            ddb.update_item(TableName=copy, Key=key, UpdateExpression="REMOVE n")
        done = ddb.put_item(Item=key, **returns) if at % 2 else ddb.delete_item(Key=key, **returns)
        assert "Attributes" not in done
        assert items.get("p", sort_key=sort_key) == (key if at % 2 else None)


def test_a_key_of_the_wrong_type_is_refused_not_missing(ddb: Client, db: sync.Database) -> None:
    name = "numeric-keys"
    ddb.create_table(
        TableName=name,
        KeySchema=[
            {"AttributeName": "id", "KeyType": "HASH"},
            {"AttributeName": "line", "KeyType": "RANGE"},
        ],
        AttributeDefinitions=[{"AttributeName": at, "AttributeType": "N"} for at in ("id", "line")],
        BillingMode="PAY_PER_REQUEST",
    )
    item = wire(id=7, line=1)
    ddb.put_item(TableName=name, Item=item)
    table, seven, one = db.transactions.table(name), sync.encode_number(7), sync.encode_number(1)
    for key, sort_key in (("7", one), (seven, "1"), (seven, b"")):
        calls = [
            partial(table.get, key, sort_key=sort_key),
            partial(table.delete, key, sort_key=sort_key),
            partial(table.update, key, lambda _: sync.KEEP, sort_key=sort_key),
            partial(db.transactions.read, [(table, key, sort_key)]),
        ]
        for call in calls:
            with pytest.raises(InvalidRequest, match=r"is a number|pass sort_key"):
                call()
        for batch in (table.batch_get, table.batch_delete):
            wrong, missing = batch([(key, sort_key), (one, one)])
            assert isinstance(wrong, InvalidRequest)
            assert not isinstance(missing, Exception)
    for records in (table.query("7"), table.query(seven, ge="1")):
        with pytest.raises(InvalidRequest, match="is a number"):
            list(records)
    assert table.get(seven, sort_key=one) == item
    assert [each.value for each in table.query(seven, ge=one)] == [item]


def test_a_resumed_export_reports_what_an_earlier_run_left_out(
    ddb: Client, db: sync.Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, file = create_table(ddb, {"sk": "S"}), tmp_path / "items.jsonl"
    db.transactions.table(name).put("p", Unchecked("text"), sort_key="01")
    ddb.put_item(TableName=name, Item=build("02"))

    def interrupt(name: str) -> None:
        raise RuntimeError

    with monkeypatch.context() as patch:
        patch.setattr("dynamo_client.transfer.export_files._publish", interrupt)
        with pytest.raises(RuntimeError):
            sync_backups.export_table(db, name, file)
    with pytest.raises(InvalidRequest, match="left out: at least 1"):
        sync_backups.export_table(db, name, file, resume=True)
    assert list(tmp_path.glob("items.*")) == [file]
