"""Malformed requests get a 400 that names the problem, never a 500."""

import asyncio
import copy
import json
import re
import zlib
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from drivers.ddb_clients import Client, build_index, build_key_schema, build_types, create_table

from dynamo.transactions.dynamodb.values import item_size, normalize_item
from dynamo.transactions.dynamodb.values.size import SizeBudget
from dynamo_ddb import pacing
from dynamo_ddb.errors import ValidationException
from dynamo_ddb.http.messages import JSON_ELEMENTS_MAX, count_elements
from dynamo_ddb.operations import batches
from dynamo_ddb.shapes.model import ENTRIES_MAX

pytestmark = pytest.mark.slow


@pytest.fixture
def connection(endpoint: str) -> Iterator[HTTPConnection]:
    with closing(HTTPConnection(endpoint.removeprefix("http://"), timeout=30)) as opened:
        yield opened


def post(
    connection: HTTPConnection, operation: str, body: bytes, **headers: str
) -> tuple[int, Any]:
    connection.request(
        "POST", "/", body, {"X-Amz-Target": f"DynamoDB_20120810.{operation}"} | headers
    )
    response = connection.getresponse()
    data = response.read()
    assert int(response.headers["x-amz-crc32"]) == zlib.crc32(data)
    return response.status, json.loads(data)


@pytest.mark.parametrize(
    ("body", "error"),
    [
        pytest.param(b"", "SerializationException", id="empty"),
        pytest.param(b'{"TableName": "abc"', "SerializationException", id="truncated"),
        pytest.param(b"[]", "SerializationException", id="array"),
        pytest.param(b'{"TableName": "\xff"}', "SerializationException", id="not UTF-8"),
        pytest.param(b'{"TableName": "\\ud800"}', "SerializationException", id="surrogate"),
        pytest.param(b'{"Key": 1e999999}', "SerializationException", id="huge number"),
        pytest.param(b'{"Key": ' + b"9" * 9000 + b"}", "SerializationException", id="long number"),
        pytest.param(b'{"TableName": 5, "Key": {}}', "SerializationException", id="wrong type"),
        *(
            pytest.param(b'{"Key":' * n + b"1" + b"}" * n, "ValidationException", id=f"{n} deep")
            for n in (5000, 50_000, 190_000)
        ),
        pytest.param(b"[" + b"{}," * JSON_ELEMENTS_MAX, "ValidationException", id="wide"),
    ],
)
def test_a_malformed_body_is_refused(connection: HTTPConnection, body: bytes, error: str) -> None:
    status, response = post(connection, "GetItem", body)
    assert (status, response["__type"].partition("#")[2]) == (400, error)


def test_punctuation_inside_strings_does_not_count_as_elements() -> None:
    value = {"text": '\\",{[' * JSON_ELEMENTS_MAX + "\\", "list": ["", ",", "a"] * 50_000}
    assert count_elements(json.dumps(value).encode()) == 3 + 149_999


@pytest.mark.parametrize(
    "value",
    [
        {"L": [{"L": []}] * 80_000},
        {"M": {f"{number:0500}": {"S": ""} for number in range(1000)}},
        {"SS": [f"{number:0500}" for number in range(3000)]},
    ],
    ids=["list", "map", "set"],
)
def test_validation_stops_at_the_size_limit(connection: HTTPConnection, value: Any) -> None:
    item = {"pad": {"S": "x" * 100_000}, "large": value, "unread": {"N": "invalid"}}
    _, response = post(
        connection, "PutItem", json.dumps({"TableName": "abc", "Item": item}).encode()
    )
    assert response["message"].startswith("Item size has exceeded")


def test_validation_counts_exactly_the_size_of_an_item() -> None:
    values = [{"S": "é"}, {"N": "-1.50e3"}, {"B": "AP8="}, {"BOOL": False}, {"NULL": True}]
    values += [{"SS": ["é", "a"]}, {"NS": [*map(str, range(3000))]}, {"BS": ["AA=="]}, {"M": {}}]
    raw = {"ü": {"L": values}, "map": {"M": {"ß": {"L": []}}}}
    size = item_size(normalize_item(raw))
    normalize_item(raw, SizeBudget(size, "too large"))
    with pytest.raises(ValidationException, match="too large"):
        normalize_item(raw, SizeBudget(size - 1, "too large"))


def test_a_parameter_has_a_bounded_number_of_entries(connection: HTTPConnection) -> None:
    names = [f"#{number}" for number in range(ENTRIES_MAX + 1)]
    for more in (
        {"AttributesToGet": names},
        {"ExpressionAttributeNames": dict.fromkeys(names, "a")},
    ):
        body = json.dumps({"TableName": "abc", "Key": {}, **more}).encode()
        assert f"the limit is {ENTRIES_MAX}" in post(connection, "GetItem", body)[1]["message"]


def test_only_a_dense_request_is_parsed_outside_the_event_loop(
    ddb: Client, connection: HTTPConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    table, normalize, on_loop = create_table(ddb), batches.normalize_item, []

    def record(raw: object) -> Any:
        on_loop.append(asyncio._get_running_loop() is not None)
        return normalize(raw)

    monkeypatch.setattr(batches, "normalize_item", record)
    monkeypatch.setattr(pacing, "SLICE_S", 0)
    for length, is_dense in ((4000, True), (1000, False)):
        on_loop.clear()
        items = [{"pk": {"S": pk}, "list": {"L": [{"L": []}] * length}} for pk in "ab"]
        request = {"RequestItems": {table: [{"PutRequest": {"Item": item}} for item in items]}}
        assert post(connection, "BatchWriteItem", json.dumps(request).encode())[0] == 200
        assert on_loop == [not is_dense] * 2
        assert ddb.get_item(TableName=table, Key={"pk": {"S": "b"}})["Item"] == items[1]


def test_an_unknown_member_of_a_value_is_refused_by_name(connection: HTTPConnection) -> None:
    body = b'{"TableName": "abc", "Key": {"pk": {"S": "a", "N": null, "Vector": [1]}}}'
    assert "member Vector" in post(connection, "GetItem", body)[1]["message"]


def mutate(value: Any) -> Iterator[Any]:
    """Yield copies in which one node is missing or has another type."""
    yield from (None, "", -1, [], {}, [{}])
    if isinstance(value, dict | list):
        for key in list(value) if isinstance(value, dict) else range(len(value)):
            for replacement in mutate(value[key]):
                changed = copy.copy(value)
                changed[key] = replacement
                yield changed


def test_no_mutation_of_a_valid_request_is_a_server_error(
    ddb: Client, connection: HTTPConnection
) -> None:
    table = create_table(ddb, {"g": "N"}, GlobalSecondaryIndexes=[build_index("by_g", "g")])
    key = {"pk": {"S": "a"}}
    item = {"TableName": table, "Key": key}
    legacy = {"g": {"ComparisonOperator": "EQ", "AttributeValueList": [{"N": "1"}]}}
    statement = {"Statement": f'SELECT * FROM "{table}" WHERE pk = ?', "Parameters": [{"S": "a"}]}
    requests = {
        "UpdateItem": item | {"AttributeUpdates": {"g": {"Value": {"N": "1"}}}, "Expected": legacy},
        "Query": {
            "TableName": table,
            "IndexName": "by_g",
            "KeyConditions": legacy,
            "ExclusiveStartKey": key | {"g": {"N": "1"}},
        },
        "BatchGetItem": {"RequestItems": {table: {"Keys": [key], "AttributesToGet": ["g"]}}},
        "BatchWriteItem": {"RequestItems": {table: [{"PutRequest": {"Item": key}}]}},
        "TransactWriteItems": {"TransactItems": [{"Delete": item}]},
        "TransactGetItems": {"TransactItems": [{"Get": item}]},
        "BatchExecuteStatement": {"Statements": [statement]},
        "CreateTable": {
            "TableName": table,
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": build_key_schema("pk"),
            "AttributeDefinitions": build_types(pk="S"),
            "GlobalSecondaryIndexes": [build_index("by_pk", "pk")],
        },
    }
    for operation, request in requests.items():
        for changed in mutate(request):
            status, response = post(connection, operation, json.dumps(changed).encode())
            assert status in (200, 400), (operation, changed, response)


def test_web_pages_cannot_use_an_unsecured_gateway(connection: HTTPConnection) -> None:
    assert post(connection, "ListTables", b"{}")[0] == 200
    status, response = post(connection, "ListTables", b"{}", Origin="http://page.example")
    assert (status, response["__type"].partition("#")[2]) == (400, "AccessDeniedException")


def test_metrics_count_errors_without_labels_from_the_request(connection: HTTPConnection) -> None:
    post(connection, "Invented", b"{}")
    connection.request("GET", "/metrics")
    metrics = connection.getresponse().read().decode()
    assert 'dynamo_ddb_errors_total{operation="other",type="UnknownOperationException"}' in metrics
    assert "Invented" not in metrics
    reference = (Path(__file__).parents[4] / "docs/reference/metrics.md").read_text()
    served = set(re.findall(r"^# TYPE (dynamo_ddb_\w+) (?:counter|histogram)", metrics, re.M))
    assert set(re.findall(r"^\| `(dynamo_ddb_\w+)", reference, re.M)) == served
