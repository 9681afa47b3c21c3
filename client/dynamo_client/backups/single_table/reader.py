"""Read the committed items of one transactional table from a snapshot, in one pass.

Invariant: as in `restoring.transactional`, an intent has committed exactly if its primary in the
same snapshot has the mark. That primary is an item of the same table, or a `tx-commits` register.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from dynamo.errors import Code, Failure, UnknownTable
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.strong.stored import read_register
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import Envelope, decode_envelope, decode_image
from dynamo.transactions.values import Record
from dynamo_client.backups.regions.plan import ALL
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.single_table.loader import Batches
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.snapshots.snapshot_writer import read_snapshot
from dynamo_client.database import Database

BATCH_BYTES = 256 << 10
"""Records handed to the decoding thread at once."""


@asynccontextmanager
async def read_table(db: Database, table: TableInfo) -> AsyncIterator[tuple[int, Batches]]:
    """Yield a time in ms, and the items as they are once every earlier write has been applied.

    Raises UnknownTable, Overloaded while the nodes serve another snapshot, or DynamoError.
    """
    items = layout.name_items(table.name)
    time_ms = db.time_ms()
    async with (
        db.clone() as reader,
        read_snapshot(reader, ALL, only=(items, layout.COMMITS)) as (manifest, records),
    ):
        if (await db.transactions.describe_table(table.name)).id != table.id:
            raise UnknownTable(f"the table {table.name} has been dropped and created again")
        if all(saved["name"] != items for saved in manifest.tables):
            problem = f"the regions of {table.name} are unreachable; retry when they have recovered"
            raise Failure(Code.NOT_SERVING, problem).error()
        yield time_ms, decide_items(manifest, table.name, _batch(records))


async def decide_items(
    manifest: Manifest, table: str, batches: AsyncIterator[list[Row]]
) -> Batches:
    """Yield a table's items. Those with an intent come last, when all marks are known."""
    decoder = _Decoder(manifest, table)
    async for batch in batches:
        yield await asyncio.to_thread(decoder.take_settled, batch)
    yield await asyncio.to_thread(decoder.take_claimed)


class _Decoder:
    def __init__(self, manifest: Manifest, table: str) -> None:
        ids = {saved["name"]: saved["id"] for saved in manifest.tables}
        self._items, self._commits = ids[layout.name_items(table)], ids.get(layout.COMMITS)
        self._committed: set[bytes] = set()
        self._claimed: list[tuple[bytes, bytes, Envelope]] = []

    def take_settled(self, rows: list[Row]) -> list[Record]:
        settled = []
        for stored_key, record in rows:
            table = table_of_key(stored_key)
            payload = table in (self._items, self._commits) and read_register(record).payload
            if not payload:
                continue
            envelope = decode_envelope(payload)
            self._committed.update(mark.transaction for mark in envelope.marks)
            if table == self._commits:
                continue
            _, _, key, sort_key = parse_item_key(stored_key)
            key = envelope.long_key or key
            if envelope.intent and envelope.intent.is_change:
                self._claimed.append((key, sort_key, envelope))
            elif envelope.image is not None:
                settled.append(Record(key, sort_key, decode_image(envelope.image)))
        return settled

    def take_claimed(self) -> list[Record]:
        decided = []
        for key, sort_key, envelope in self._claimed:
            intent, image = envelope.intent, envelope.image
            if intent is not None and intent.transaction in self._committed:
                image = intent.image
            if image is not None:
                decided.append(Record(key, sort_key, decode_image(image)))
        return decided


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
