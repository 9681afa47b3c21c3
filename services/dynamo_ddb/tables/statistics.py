"""Counts the items and bytes that DescribeTable reports. As in DynamoDB, they are hours old."""

import asyncio
from collections import Counter

import structlog
from msgspec.structs import replace

from dynamo.dynamodb.definition import Statistics, TableDefinition
from dynamo.dynamodb.values import item_size
from dynamo.process import offload
from dynamo_client import DynamoError
from dynamo_ddb.clock import now_ms
from dynamo_ddb.errors import DynamoDBError
from dynamo_ddb.pacing import Pacer
from dynamo_ddb.tables.catalog import Catalog
from dynamo_ddb.tables.table import Table

COUNT_INTERVAL_MS = 6 * 3600 * 1000
"""Lowering it makes the figures fresher, and scans the tables that clients describe more often."""


class TableCounter:
    """Scans one table at a time, and only tables that somebody describes."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._due: asyncio.Queue[Table] = asyncio.Queue(1)

    def request(self, table: Table) -> None:
        """Have the table counted if its figures are old and no other table is waiting."""
        if _is_due(table) and not self._due.full():
            self._due.put_nowait(table)

    async def run(self) -> None:
        """Count the requested tables until cancelled."""
        while True:
            name = (await self._due.get()).name
            try:
                table = await self._catalog.find(name)
                if table is not None and _is_due(table):
                    await self._count(table)
            except (DynamoError, DynamoDBError) as error:
                structlog.get_logger().warning("table not counted", table=name, why=str(error))

    async def _count(self, table: Table) -> None:
        offload.enable()
        items, sizes, pacer = Counter[str](), Counter[str](), Pacer()
        async for record in table.store.scan():
            item, _ = await table.load_or_skip(record)
            entries = {name: each.find_entry(item) for name, each in table.indexes.items()}
            for name, entry in {"": item, **entries}.items():
                if entry is not None:
                    items[name] += 1
                    sizes[name] += (size := item_size(entry))
                    await pacer.pause_after(size)

        def store(definition: TableDefinition) -> TableDefinition:
            statistics = {name: Statistics(items[name], sizes[name]) for name in items}
            return replace(definition, statistics=statistics, counted_ms=now_ms())

        await self._catalog.change(table.name, store)


def _is_due(table: Table) -> bool:
    counted_ms = table.definition.counted_ms or table.info.created_ms
    return now_ms() - counted_ms >= COUNT_INTERVAL_MS
