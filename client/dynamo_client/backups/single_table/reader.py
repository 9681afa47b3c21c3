"""Read the committed items of one transactional table from the nodes."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from dynamo.errors import Code, Failure, UnknownTable
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.storage import layout
from dynamo_client.backups.regions.plan import RegionFilter
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.restoring.committed_items import Batches, decide_items
from dynamo_client.backups.snapshots.snapshot_writer import read_snapshot
from dynamo_client.database import Database

BATCH_BYTES = 256 << 10
"""Records handed to the decoding thread at once."""


@asynccontextmanager
async def read_table(
    db: Database, table: TableInfo, from_regions: RegionFilter = None
) -> AsyncIterator[tuple[int, Batches]]:
    """Yield a time in ms, and the items as they are once every earlier write has been applied.

    Raises UnknownTable, Overloaded while the nodes serve another snapshot, or DynamoError.
    """
    items = layout.name_items(table.name)
    time_ms = db.time_ms()
    async with (
        db.clone() as reader,
        read_snapshot(reader, from_regions, only=(items, layout.COMMITS)) as (manifest, records),
    ):
        if (await db.transactions.describe_table(table.name)).id != table.id:
            raise UnknownTable(f"the table {table.name} has been dropped and created again")
        if all(saved["name"] != items for saved in manifest.tables):
            if manifest.regions and manifest.regions["skipped"].get(items) != "unreachable":
                problem = f"{table.name} is being moved; retry when it has arrived"
            else:
                problem = f"the regions of {table.name} are unreachable; retry when they recover"
            raise Failure(Code.NOT_SERVING, problem).error()
        yield time_ms, decide_items(manifest, table.name, _batch(records))


async def _batch(rows: AsyncIterator[Row]) -> AsyncIterator[list[Row]]:
    batch: list[Row] = []
    size = 0
    async for row in rows:
        batch.append(row)
        size += len(row[0]) + len(row[1])
        if size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    yield batch
