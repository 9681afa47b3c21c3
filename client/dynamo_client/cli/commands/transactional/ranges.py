"""`dynamo query` and `scan`."""

from collections.abc import Mapping
from typing import Any

from dynamo.codecs.json_view import format_value
from dynamo.transactions.table_model import DynamoDBModel, TableModel
from dynamo_client.cli.result import CommandResult, build_page
from dynamo_client.database import Database
from dynamo_client.transactions.records import Records


def query(
    db: Database,
    model: TableModel,
    key: str,
    index: str | None,
    bounds: Mapping[str, str],
    **paging: Any,
) -> Records:
    """`bounds` are texts by their names in `Bounds`."""
    table = db.transactions.table(model.info)
    options: dict[str, Any] = paging | model.parse_bounds(index, bounds)
    if index is None:
        return table.query(model.parse_key(key), **options)
    return table.query_index(index, model.parse_index_key(index, key), **options)


async def collect(
    model: TableModel, records: Records, header: dict[str, Any], *, with_key: bool
) -> CommandResult:
    items, lines = [], []
    async for key, sort_key, value in records:
        items.append(report_keys(model, key, sort_key) | {"values": [model.render_item(value)]})
        names = model.format_keys(key, sort_key)[0 if with_key else 1 :]
        lines.append("\t".join((*names, format_value(value))))
    return build_page(header, items, lines, records.cursor)


def report_keys(model: TableModel, key: bytes, sort_key: bytes) -> dict[str, Any]:
    """Return an item's keys for JSON output; a DynamoDB table's are as `get` takes them."""
    keys = model.format_keys(key, sort_key) if isinstance(model, DynamoDBModel) else (key, sort_key)
    return dict(zip(("key", "sort_key"), keys, strict=True))
