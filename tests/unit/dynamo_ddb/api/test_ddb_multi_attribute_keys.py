"""Global indexes with up to four partition attributes and four sort attributes."""

import json
import operator
from pathlib import Path
from random import Random
from typing import Any

import pytest
from drivers.ddb_clients import Client, build_types, create_table, placeholders, refused, wire
from hypothesis import given, settings
from hypothesis import strategies as st
from timing.polling import poll
from typer.testing import CliRunner

from dynamo_client.cli import app
from dynamo_ddb.cli import main

pytestmark = pytest.mark.slow

TYPES = {"h1": "S", "h2": "N", "r1": "S", "r2": "N", "r3": "B"}
DOMAINS: dict[str, list[Any]] = {
    "h1": ["a", "a\0"],
    "h2": [-1, 10],
    "r1": ["a", "a\0", "ab"],
    "r2": [-10, -1, 0, 2, 10],
    "r3": [b"\0", b"\0\1", b"a", b"\xff", b"\xff\0"],
}
SORT = "r1", "r2", "r3"
OPERATORS = {
    "=": operator.eq,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_random = Random(1)
ROWS = [
    {"pk": f"k{at}", "other": at}
    | {name: _random.choice(values) for name, values in DOMAINS.items() if _random.random() < 0.97}
    for at in range(60)
]
INDEXED = {row["pk"]: row for row in ROWS if row.keys() >= TYPES.keys()}
KEY = {"h1": "a", "h2": 10, "r1": "a", "r2": 1, "r3": b"a"}


def define(roles: str, names: Any = TYPES, projection: str = "KEYS_ONLY") -> dict[str, Any]:
    """`roles` has an H or an R for each attribute."""
    keys = [
        {"AttributeName": name, "KeyType": {"H": "HASH", "R": "RANGE"}[role]}
        for name, role in zip(names, roles, strict=False)
    ]
    return {"IndexName": "wide", "KeySchema": keys, "Projection": {"ProjectionType": projection}}


def describe_index(ddb: Client, name: str) -> Any:
    return ddb.describe_table(TableName=name)["Table"]["GlobalSecondaryIndexes"][0]


def query(ddb: Client, name: str, condition: str, **values: Any) -> list[str]:
    pages = ddb.get_paginator("query").paginate(
        TableName=name,
        IndexName="wide",
        KeyConditionExpression=condition,
        ExpressionAttributeValues=placeholders(**values),
    )
    return [item["pk"]["S"] for page in pages for item in page["Items"]]


@pytest.fixture(scope="module")
def table(ddb: Client) -> str:
    """Half of its items, and one whose key has the wrong type, are older than the index."""
    name = create_table(ddb)
    older = [*ROWS[:30], {"pk": "violation", **KEY, "r2": "text"}]
    for row in older:
        ddb.put_item(TableName=name, Item=wire(**row))
    ddb.update_table(
        TableName=name,
        AttributeDefinitions=build_types(**TYPES),
        GlobalSecondaryIndexUpdates=[{"Create": define("HHRRR")}],
    )
    for row in ROWS[30:]:
        ddb.put_item(TableName=name, Item=wire(**row))
    poll(lambda: describe_index(ddb, name)["IndexStatus"] == "ACTIVE")
    return name


@st.composite
def key_conditions(draw: st.DrawFn) -> list[tuple[str, str, list[Any]]]:
    """Return the attribute, operator and values of each term."""
    names = list(DOMAINS)[: draw(st.integers(2, 5))]
    terms = [(name, "=", [draw(st.sampled_from(DOMAINS[name]))]) for name in names]
    if (last := names[-1]) in SORT:
        kind = draw(st.sampled_from([*OPERATORS, "BETWEEN", *["begins_with"] * (last != "r2")]))
        values = [draw(st.sampled_from(DOMAINS[last])) for _ in range(1 + (kind == "BETWEEN"))]
        terms[-1] = last, kind, sorted(values)
    return list(draw(st.permutations(terms)))


def holds(value: Any, kind: str, values: list[Any]) -> Any:
    if kind == "BETWEEN":
        return values[0] <= value <= values[1]
    return value.startswith(values[0]) if kind == "begins_with" else OPERATORS[kind](value, *values)


@settings(max_examples=30)
@given(key_conditions(), st.booleans())
def test_pages_give_what_sorted_tuples_give(
    ddb: Client, table: str, terms: list[tuple[str, str, list[Any]]], is_forward: bool
) -> None:
    forms = {"BETWEEN": "{0} BETWEEN :{0}0 AND :{0}1", "begins_with": "begins_with({0}, :{0}0)"}
    text = " AND ".join(
        forms.get(kind, "{0} {1} :{0}0").format(name, kind) for name, kind, _ in terms
    )
    values = {f"{name}{at}": each for name, _, given in terms for at, each in enumerate(given)}
    pages = ddb.get_paginator("query").paginate(
        TableName=table,
        IndexName="wide",
        KeyConditionExpression=text,
        ExpressionAttributeValues=placeholders(**values),
        ScanIndexForward=is_forward,
        Limit=4,
    )
    found = [item["pk"]["S"] for page in pages for item in page["Items"]]
    expected = {
        id: [row[name] for name in SORT]
        for id, row in INDEXED.items()
        if all(holds(row[name], kind, given) for name, kind, given in terms)
    }
    assert sorted(found) == sorted(expected)
    assert [expected[id] for id in found] == sorted(expected.values(), reverse=not is_forward)


def test_a_scan_has_the_keys_of_the_items_with_every_attribute(ddb: Client, table: str) -> None:
    assert describe_index(ddb, table)["KeySchema"] == define("HHRRR")["KeySchema"]
    pages = list(ddb.get_paginator("scan").paginate(TableName=table, IndexName="wide", Limit=20))
    assert pages[0]["LastEvaluatedKey"] == pages[0]["Items"][-1]
    found = [item for page in pages for item in page["Items"]]
    assert len(found) == len(INDEXED) < len(ROWS)
    for item in found:
        assert item | wire(other=INDEXED[item["pk"]["S"]]["other"]) == wire(
            **INDEXED[item["pk"]["S"]]
        )


def test_partiql_and_legacy_conditions_read_the_index(ddb: Client, table: str) -> None:
    expected = query(ddb, table, "h1 = :a AND h2 = :b AND r1 = :a", a="a", b=10)
    assert len(expected) > 2
    conditions = {
        name: {"ComparisonOperator": "EQ", "AttributeValueList": [value]}
        for name, value in wire(h1="a", h2=10, r1="a").items()
    }
    page = ddb.query(TableName=table, IndexName="wide", KeyConditions=conditions)
    assert [item["pk"]["S"] for item in page["Items"]] == expected
    where = "h1 = 'a' AND h2 = 10 AND r1 = 'a' ORDER BY r2 DESC"
    request = {"Statement": f'SELECT pk FROM "{table}"."wide" WHERE {where}', "Limit": 2}
    pages = [ddb.execute_statement(**request)]
    while token := pages[-1].get("NextToken"):
        pages.append(ddb.execute_statement(**request, NextToken=token))
    assert [item["pk"]["S"] for page in pages for item in page["Items"]] == expected[::-1]


@pytest.mark.parametrize(
    ("condition", "message"),
    [
        ("h1 = :s AND r2 = :n", "missed key schema element: h2"),
        ("h1 = :s AND h2 > :n", "not supported"),
        ("h1 = :s AND h2 = :n AND r2 = :n", "missed key schema element: r1"),
        ("h1 = :s AND h2 = :n AND r1 > :s AND r2 = :n", "r1 needs an equality condition"),
        ("h1 = :s AND h2 = :n AND pk = :s", "missed key schema element: r1"),
        ("h1 = :s AND h2 = :n AND r1 = :s AND r2 = :s", "does not match schema type"),
    ],
)
def test_bad_key_conditions(ddb: Client, table: str, condition: str, message: str) -> None:
    with refused("ValidationException", message):
        query(ddb, table, condition, s="a", n=1)


def test_bad_filters_and_starting_keys(ddb: Client, table: str) -> None:
    request = {
        "TableName": table,
        "IndexName": "wide",
        "KeyConditionExpression": "h1 = :a AND h2 = :b AND r1 = :a",
        "ExpressionAttributeValues": placeholders(a="a", b=10),
    }
    with refused("ValidationException", "Primary key attribute: r2"):
        ddb.query(**request, FilterExpression="r2 = :b")
    for start, message in [
        ({"h1": "a", "h2": 10, "r1": "a", "r2": 1}, "does not match the schema"),
        (KEY | {"h2": 1}, "outside query boundaries"),
        (KEY | {"r1": "a\0"}, "range key predicate"),
    ]:
        with refused("ValidationException", message):
            ddb.query(**request, ExclusiveStartKey=wire(pk="k", **start))


@pytest.mark.parametrize(
    ("attributes", "message"),
    [
        ({"r2": "text"}, "Type mismatch for Index Key r2"),
        ({"r3": b""}, "IndexKey: r3"),
        (KEY | {"r1": "x" * 600, "r3": b"x" * 600}, "size of all range keys"),
        (KEY | {"h1": "x" * 2048}, "Size of hashkey"),
    ],
)
def test_bad_items(ddb: Client, table: str, attributes: dict[str, Any], message: str) -> None:
    with refused("ValidationException", message):
        ddb.put_item(TableName=table, Item=wire(pk="bad", **attributes))


@pytest.mark.parametrize(
    ("roles", "names", "message"),
    [
        ("HHHHH", "abcde", "not 5 and 0"),
        ("HRRRRR", "abcdef", "not 1 and 5"),
        ("HHHHRRRRR", "abcdefghi", "less than or equal to 8"),
        ("HRH", "abc", "must come before"),
        ("RR", "ab", "not a HASH"),
        ("HHR", "aba", "Duplicate attribute a"),
    ],
)
def test_bad_key_schemas(ddb: Client, roles: str, names: str, message: str) -> None:
    with refused("ValidationException", message):
        create_table(ddb, dict.fromkeys(names, "S"), GlobalSecondaryIndexes=[define(roles, names)])


def test_a_local_index_has_two_attributes(ddb: Client) -> None:
    for roles, message in [("HRR", "less than or equal to 2"), ("HH", "not a RANGE")]:
        with refused("ValidationException", message):
            index = define(roles, ["pk", "a", "sk"])
            create_table(ddb, {"sk": "S", "a": "S"}, LocalSecondaryIndexes=[index])


@pytest.mark.long
def test_an_update_moves_an_item_within_the_widest_index(ddb: Client) -> None:
    row = {name: name * 256 for name in "abcdefgh"}
    index = define("HHHHRRRR", row, "ALL")
    name = create_table(ddb, dict.fromkeys(row, "S"), GlobalSecondaryIndexes=[index])
    for id in "12":
        ddb.put_item(TableName=name, Item=wire(pk=id, **row | {"h": id * 256}))
    del row["h"]
    condition = " AND ".join(f"{each} = :{each}" for each in row)
    assert query(ddb, name, condition, **row) == ["1", "2"]
    first = {"TableName": name, "Key": wire(pk="1")}
    ddb.update_item(
        **first, UpdateExpression="SET h = :h", ExpressionAttributeValues=placeholders(h="3")
    )
    assert query(ddb, name, condition, **row) == ["2", "1"]
    ddb.update_item(**first, UpdateExpression="REMOVE d")
    assert query(ddb, name, condition, **row) == ["2"]


@pytest.mark.long
def test_a_restore_and_an_import_keep_the_index(
    ddb: Client, seeds: str, table: str, tmp_path: Path
) -> None:
    backup = str(tmp_path / "backup")
    for words in (
        ["backup", "create", backup],
        ["restore", backup, "--table", table, "--as", "copy"],
    ):
        result = CliRunner().invoke(app, ["--seeds", seeds, *words])
        assert result.exit_code == 0, result.stderr
    expected = query(ddb, table, "h1 = :a AND h2 = :b", a="a", b=10)
    assert query(ddb, "copy", "h1 = :a AND h2 = :b", a="a", b=10) == expected

    definition, items = tmp_path / "table.json", tmp_path / "items.json"
    definition.write_text(json.dumps(ddb.describe_table(TableName=table), default=str))
    items.write_text(json.dumps({"Items": [wire(pk="k", **KEY) | {"r3": {"B": "AA=="}}]}))
    with pytest.raises(SystemExit) as caught:
        main(["import", "--seeds", seeds, "imported", str(items), "--definition", str(definition)])
    assert not caught.value.code
    assert query(ddb, "imported", "h1 = :a AND h2 = :b", a="a", b=10) == ["k"]


def test_an_unused_definition_is_ignored_beside_a_shared_key_attribute(ddb: Client) -> None:
    types = {"a": "S", "unused": "S"}
    with refused("ValidationException", "not used"):
        create_table(ddb, types, GlobalSecondaryIndexes=[define("H", ["a"])])
    name = create_table(ddb, types, GlobalSecondaryIndexes=[define("HH", ["a", "pk"])])
    described = ddb.describe_table(TableName=name)["Table"]
    assert described["AttributeDefinitions"] == build_types(pk="S", a="S")
