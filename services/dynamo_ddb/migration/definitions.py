"""Defines the table of an import, from DynamoDB's description of it or from key names."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from dynamo.toolkit.inputs.dynamodb import DataFile
from dynamo.toolkit.inputs.errors import InputError, warn
from dynamo.toolkit.inputs.json_files import read_json
from dynamo.transactions.dynamodb.definition import TableDefinition
from dynamo.transactions.dynamodb.values import normalize_item, type_of
from dynamo_client import InvalidRequest
from dynamo_ddb.errors import DynamoDBError
from dynamo_ddb.migration.reader import read_json_entries
from dynamo_ddb.shapes.model import validate
from dynamo_ddb.shapes.tables import CREATE_TABLE
from dynamo_ddb.tables.description import describe_keys
from dynamo_ddb.tables.rules import define_table

_SETTINGS = "AttributeDefinitions", "KeySchema", "StreamSpecification", "DeletionProtectionEnabled"
_INDEX_LISTS = "LocalSecondaryIndexes", "GlobalSecondaryIndexes"
_INDEX_SETTINGS = "IndexName", "KeySchema", "Projection"
_UNSUPPORTED = "SSEDescription", "Replicas", "VectorIndexes", "OnDemandThroughput"


def read_definition(file: Path, encoding: str) -> TableDefinition:
    """Return the table in the output of `aws dynamodb describe-table`, billed per request."""
    try:
        document = read_json(file, encoding)
        table = document.get("Table", document) if isinstance(document, dict) else None
        request = _select(table, _SETTINGS)
        for member in _INDEX_LISTS:
            if indexes := _select(table, [member]).get(member):
                request[member] = [_select(index, _INDEX_SETTINGS) for index in indexes]
        for member, value in _select(table, _UNSUPPORTED).items():
            if value:
                warn(str(file), f"{member} is not supported by this command; it is left out")
        return _define(request)
    except InputError:
        raise
    except (DynamoDBError, TypeError, ValueError) as error:
        problem = f"{error}; expected the output of `aws dynamodb describe-table`"
        raise InputError(str(file), None, problem) from None


def infer_definition(names: Sequence[str], files: Sequence[DataFile]) -> TableDefinition:
    """Return a table with these key attributes, of the types that they have in the first item."""
    entry = next((entry for file in files for entry in file.read(read_json_entries)), None)
    if entry is None:
        raise InvalidRequest("there is no item to take the key's type from; pass --definition")
    item = entry.parse(normalize_item)
    for name in names:
        if name not in item:
            raise entry.build_error(f"no attribute {name!r}; there are {', '.join(item)[:500]}")
    keys = tuple((name, type_of(item[name])) for name in names)
    types = [{"AttributeName": name, "AttributeType": type} for name, type in keys]
    try:
        return _define({"AttributeDefinitions": types, "KeySchema": describe_keys(keys)})
    except DynamoDBError as error:
        raise entry.build_error(f"{' and '.join(names)} cannot be the key: {error}") from None


def _define(request: dict[str, Any]) -> TableDefinition:
    request["BillingMode"] = "PAY_PER_REQUEST"
    validate(CREATE_TABLE, request)
    return define_table(request)


def _select(members: object, names: Sequence[str]) -> dict[str, Any]:
    if not isinstance(members, dict):
        raise ValueError("a table or an index is not a JSON object")
    return {name: members[name] for name in names if name in members}
