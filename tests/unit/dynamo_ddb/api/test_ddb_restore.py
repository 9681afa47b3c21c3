"""`dynamo restore --table` for a DynamoDB table."""

from pathlib import Path

import pytest
from ddb_clients import Client, build_index, create_table, placeholders, wire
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
