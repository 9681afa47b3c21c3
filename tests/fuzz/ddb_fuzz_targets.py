"""Fuzz targets for the DynamoDB API: any text gives a result or an error for the client."""

import json
import re
from collections.abc import Callable
from contextlib import suppress

from dynamo.transactions.dynamodb.values import (
    KeyAttribute,
    KeySchema,
    item_size,
    items_equal,
    normalize_item,
)
from dynamo_ddb.errors import SerializationException, ValidationException
from dynamo_ddb.expressions import Update, matches, parse_expressions, plan_query
from dynamo_ddb.partiql import SelectPlan, UpdatePlan, parse_statement, plan_statement

SCHEMA = KeySchema((KeyAttribute("p", "N"), KeyAttribute("s", "S")))
ITEM = {
    "p": {"N": "1"},
    "s": {"S": "é"},
    "n": {"N": "-0.5"},
    "b": {"B": "/w=="},
    "t": {"SS": ["a", "b"]},
    "u": {"NS": ["1"]},
    "l": {"L": [{"NULL": True}, {"BS": ["YQ=="]}]},
    "m": {"M": {"a": {"BOOL": False}, "l": {"L": []}}},
}
PARAMETERS = (
    ("UpdateItem", "UpdateExpression"),
    ("Scan", "FilterExpression"),
    ("Query", "KeyConditionExpression"),
    ("GetItem", "ProjectionExpression"),
)
SEEDS = {
    "value": [json.dumps(ITEM), '{"a": {"N": "-01.50e+12", "S": null}}'],
    "expression": [
        "SET n = if_not_exists ( n , :n ) + :p , m . l = list_append ( l , :l ) REMOVE l [ 0 ]",
        "ADD t :t , #n :n DELETE u :u",
        "( size ( l ) > :p OR NOT contains ( t , :s ) ) AND n IN ( :n , :p ) AND b <> :b",
        "attribute_exists ( m . a ) AND n BETWEEN :n AND :p OR attribute_type ( n , :s )",
        "p = :p AND begins_with ( s , :s )",
        "#s , m . a , l [ 1 ]",
    ],
    "partiql": [
        "SELECT m . a , size ( l ) + 1 FROM t WHERE p IN [ 1 , ? ] AND s > 'a' ORDER BY p DESC",
        'SELECT * FROM "t" . "i" WHERE NOT ( n IS MISSING OR begins_with ( s , \'a\' ) )',
        "INSERT INTO t VALUE { 'p' : 1 , 's' : 'a' , 'l' : [ NULL , TRUE , << - 1e3 >> ] }",
        "UPDATE t SET n = n - 1 , u = set_add ( u , << 2 >> ) REMOVE l [ 0 ] "
        "SET t = set_delete ( t , << 'a' >> ) WHERE p = 1 AND s = 'a' RETURNING ALL NEW *",
        "DELETE FROM t WHERE p = 1 AND s = 'a' AND n BETWEEN 1 AND 2 RETURNING ALL OLD *",
        "EXISTS ( SELECT * FROM t WHERE p = 1 AND s = 'a' AND n != 2 )",
    ],
}


def fuzz_value(text: str) -> None:
    """An accepted item is in normal form and can be sent back."""
    try:
        raw = json.loads(text)
    except ValueError, RecursionError:
        return
    with suppress(ValidationException, SerializationException):
        item = normalize_item(raw)
        assert items_equal(normalize_item(item), item)
        assert item_size(item) >= len(item)
        json.dumps(item, ensure_ascii=False).encode()


def fuzz_expression(text: str) -> None:
    """The text is refused or evaluated, as each kind of expression."""
    names = {key: key[1:] for key in re.findall(r"#[a-z]\b", text)}
    values = {key: ITEM[key[1]] for key in re.findall(r":[psnbtulm]\b", text)}
    request = {
        "ExpressionAttributeNames": names or None,
        "ExpressionAttributeValues": values or None,
    }
    for operation, parameter in PARAMETERS:
        with suppress(ValidationException):
            parsed = parse_expressions(operation, {**request, parameter: text})
            matches(parsed.filter, ITEM)
            if parsed.update:
                _check_update(parsed.update)
            if parsed.projection:
                assert item_size(parsed.projection.apply(ITEM)) <= item_size(ITEM)
            if parsed.key_condition:
                plan_query(parsed.key_condition, SCHEMA)


def fuzz_partiql(text: str) -> None:
    """The statement is refused, or planned and evaluated."""
    with suppress(ValidationException):
        plan = plan_statement(parse_statement(text, [ITEM["p"]] * text.count("?")), SCHEMA)
        matches(getattr(plan, "condition", None), ITEM)
        if isinstance(plan, UpdatePlan):
            _check_update(plan.update)
        if isinstance(plan, SelectPlan):
            plan.project(ITEM)
            if matches(plan.filter, ITEM) and plan.ranges is not None:
                ranges = [each for each in plan.ranges if each.partition == SCHEMA.encode(ITEM)[0]]
                assert sum(each.contains(SCHEMA.encode(ITEM)[1]) for each in ranges) == 1


TARGETS: dict[str, Callable[[str], None]] = {
    "value": fuzz_value,
    "expression": fuzz_expression,
    "partiql": fuzz_partiql,
}


def decode_input(data: bytes) -> str:
    """Return the text of a fuzzer's input. Invalid bytes become lone surrogates."""
    return data.decode(errors="surrogateescape")


def _check_update(update: Update) -> None:
    before = repr(ITEM)
    new = update.apply(ITEM)
    for result in (new, update.select(ITEM), update.select(new)):
        try:
            assert normalize_item(result) == result
        except ValidationException as error:
            raise AssertionError(f"the update made an invalid item: {result}") from error
    assert repr(ITEM) == before
