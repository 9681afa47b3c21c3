"""Read one transactional table as it was, from a continuous backup."""

import asyncio
from datetime import UTC, datetime

from dynamo.encryption.keyring import Keyring
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.storage import layout
from dynamo_client.backups.continuous.periods import Period
from dynamo_client.backups.continuous.replay import load_timeline, open_point
from dynamo_client.backups.restoring.committed_items import BATCH_RECORDS, Batches, decide_items
from dynamo_client.backups.restoring.transactional import find_table
from dynamo_client.database import Database


async def list_periods(db: Database, location: str, table: str) -> list[Period]:
    """Return the recorded periods. Checking a month's chunks would take too long for a request."""
    return (await load_timeline(db, location, is_own=True)).list_periods(table)


async def read_past_table(
    db: Database, location: str, keyring: Keyring | None, table: str, time_ms: int
) -> tuple[int, TableInfo | None, Batches]:
    """Return the last archived time up to `time_ms`, and the table of this name with its items.

    The items must not be read if there was no table. Raises NotRestorable or DynamoError.
    """
    at = datetime.fromtimestamp(time_ms / 1000, UTC)
    source = await open_point(db, location, at, keyring, table=table, is_own=True)
    names, saved = {each["name"] for each in source.manifest.tables}, None
    if names >= {layout.CATALOG, layout.name_items(table)}:
        saved = await asyncio.to_thread(find_table, source, layout.name_items(table))
    taken_ms = round(datetime.fromisoformat(source.manifest.taken).timestamp() * 1000)
    items = decide_items(source.manifest, table, source.batches(BATCH_RECORDS))
    return taken_ms, saved, items
