"""Transactional and DynamoDB tables as the CLI and the console present them.

Nothing here does I/O. Bad input raises InvalidRequest.

See design/transactions.md#the-cli-and-the-console.
"""

from dynamo.codecs.json_view import format_value
from dynamo.transactions.dynamodb.definition import is_definition
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.table_model.description import Description, summarize
from dynamo.transactions.table_model.dynamodb import DynamoDBModel
from dynamo.transactions.table_model.native import TableModel

__all__ = [
    "Description",
    "DynamoDBModel",
    "TableModel",
    "build_model",
    "format_reported_keys",
    "summarize",
]


def build_model(info: TableInfo) -> TableModel:
    """Return the model for the kind of table that a catalog entry describes."""
    return DynamoDBModel(info) if is_definition(info.spec.metadata) else TableModel(info)


def format_reported_keys(model: TableModel | None, key: bytes, sort_key: bytes) -> tuple[str, str]:
    """Like `format_keys`, for a request's keys: a query has no sort key, and any may be invalid."""
    if model is None:
        return format_value(key), format_value(sort_key)
    text = model.format_keys(key, sort_key)
    return text[0], text[1] if sort_key else ""
