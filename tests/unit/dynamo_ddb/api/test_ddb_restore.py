"""`dynamo restore --table` for a DynamoDB table."""

from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from drivers.ddb_clients import Client, build_index, create_table, placeholders, wire
from typer.testing import CliRunner, Result

from dynamo_client.cli import app

pytestmark = pytest.mark.slow


def test_a_table_is_restored_from_a_backup(seeds: str, ddb: Client, tmp_path: Path) -> None:
    def dynamo(*words: object) -> Result:
        return CliRunner().invoke(app, ["--seeds", seeds, *map(str, words)])

    indexes = [build_index("by-kind", "kind")]
    name = create_table(ddb, {"sk": "N", "kind": "S"}, GlobalSecondaryIndexes=indexes)
    items = [wire(pk="ü", sk=number, kind="book", raw=b"\xff") for number in (-1, int("9" * 38))]
    for item in items:
        ddb.put_item(TableName=name, Item=item)
    created = dynamo("backup", "create", tmp_path)
    assert created.exit_code == 0, created.stderr
    ddb.delete_table(TableName=name)

    assert f"2 items in {name}" in dynamo("restore", tmp_path, "--table", name).stdout
    assert ddb.get_item(TableName=name, Key=wire(pk="ü", sk=-1))["Item"] == items[0]
    found = ddb.query(
        TableName=name,
        IndexName="by-kind",
        KeyConditionExpression="kind = :kind",
        ExpressionAttributeValues=placeholders(kind="book"),
    )
    assert sorted(found["Items"], key=lambda item: int(item["sk"]["N"])) == items

    other = create_table(ddb, {"sk": "S"})
    refused = dynamo("restore", tmp_path, "--table", name, "--as", other, "--overwrite")
    assert (refused.exit_code, "sk (N)" in refused.stderr) == (2, True)
    assert ddb.scan(TableName=other)["Count"] == 0


def test_a_scan_is_not_resumed_in_the_restored_table(
    seeds: str, ddb: Client, tmp_path: Path
) -> None:
    def dynamo(*words: object) -> None:
        result = CliRunner().invoke(app, ["--seeds", seeds, *map(str, words)])
        assert result.exit_code == 0, result.stderr

    name = create_table(ddb, {"kind": "S"}, GlobalSecondaryIndexes=[build_index("by-kind", "kind")])
    for number in range(12):
        ddb.put_item(TableName=name, Item=wire(pk=f"k{number}", kind=f"kind{number}"))
    scans = [{"TableName": name}, {"TableName": name, "IndexName": "by-kind"}]
    starts = [ddb.scan(**scan, Limit=3)["LastEvaluatedKey"] for scan in scans]
    select = f'SELECT * FROM "{name}"'
    token = ddb.execute_statement(Statement=select, Limit=5)["NextToken"]
    dynamo("backup", "create", tmp_path)
    ddb.delete_table(TableName=name)
    dynamo("restore", tmp_path, "--table", name)

    with pytest.raises(ClientError, match=r"ValidationException.*start the scan again"):
        ddb.execute_statement(Statement=select, NextToken=token)
    for scan, start in zip(scans, starts, strict=True):
        with pytest.raises(ClientError, match=r"ValidationException.*start the scan again"):
            ddb.scan(**scan, ExclusiveStartKey=start)
        pages = ddb.get_paginator("scan").paginate(**scan, Limit=1)
        assert len([item for page in pages for item in page["Items"]]) == 12
