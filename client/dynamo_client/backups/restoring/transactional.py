"""Restore one transactional table: its settings and its committed values (decision 187).

Invariant: an item gets the value that a read would return after a restore of the whole snapshot.
A snapshot has each write's predecessors (decision 122), so an intent in it has committed exactly if
its primary in the same snapshot has the mark.
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from dynamo.errors import InvalidRequest, UnknownTable
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.strong.stored import read_register
from dynamo.transactions.engine.recovery import CommitStatus, find_status
from dynamo.transactions.errors import TableExists
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import (
    Envelope,
    Intent,
    decode_envelope,
    decode_image,
    unpack,
)
from dynamo.transactions.storage.port import Slot
from dynamo.transactions.values import Record, Unchecked
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.sources import Source
from dynamo_client.database import Database
from dynamo_client.errors import CannotDecode
from dynamo_client.transactions.table import TransactionalTable
from dynamo_client.transfer.progress import (
    CONCURRENT_ROWS,
    Progress,
    retry_transient,
    run_concurrently,
)


class SavedTable(NamedTuple):
    """A transactional table in a snapshot."""

    info: TableInfo
    primaries: frozenset[Slot]
    """The registers that decide its items' intents, by the snapshot's table ids."""


def find_table(source: Source, items_name: str) -> SavedTable | None:
    """Find the table whose items are in this strong table. Reads all records, and blocks.

    Raises InvalidRequest if the table was being created or dropped.
    """
    ids, info, primaries = _map_ids(source.manifest), None, set[Slot]()
    catalog, items = ids[layout.CATALOG], ids[items_name]
    for key, record in source.read_records():
        table = table_of_key(key)
        if table not in (catalog, items) or not (payload := _read_payload(record)):
            continue
        if table == catalog:
            name = parse_item_key(key)[2][:-1].decode()
            if layout.name_items(name) == items_name:
                info = unpack(payload, Definition).describe(name)
            continue
        with suppress(CannotDecode):  # a user's own table; otherwise the copy reports it
            if (intent := decode_envelope(payload).intent) is not None:
                primaries.add(_locate_primary(ids, intent))
    if info is None:
        return None
    if info.state != "active":
        raise InvalidRequest(f"{info.name} was {info.state} during this backup; use another one")
    return SavedTable(info, frozenset(primaries))


async def find_target(db: Database, saved: TableInfo, name: str) -> TransactionalTable | None:
    """Return the table to write, if it exists. Raises InvalidRequest if it has other keys."""
    try:
        info = await db.transactions.describe_table(name)
    except UnknownTable:
        return None
    if info.state != "active":
        return None
    if _describe_keys(info) != _describe_keys(saved):
        raise InvalidRequest(
            f"table {name} has {_describe_keys(info)}, but its backup has {_describe_keys(saved)}; "
            "drop the table, or restore under another name with --as"
        )
    return db.transactions.table(info)


async def open_target(
    db: Database, saved: TableInfo, name: str, regions: Mapping[str, int] | None = None
) -> TransactionalTable:
    """Return the table to write, which is created if needed. Raises DynamoError."""
    while (table := await find_target(db, saved, name)) is None:
        with suppress(TableExists):  # an interrupted creation, which this call has finished
            await db.transactions.create_table(name, **saved.spec._asdict(), regions=regions)
    return table


async def drop_table(db: Database, items_name: str) -> None:
    """Drop the table, if any, whose items are in this strong table. Raises DynamoError."""
    for name in await db.transactions.list_tables():
        if layout.name_items(name) == items_name:
            await db.transactions.drop_table(name)


async def copy_items(
    source: Source, saved: SavedTable, target: TransactionalTable, progress: Progress
) -> None:
    """Write the saved table's committed values. Raises DynamoError."""
    async for records in _read_committed(source, saved):
        for start in range(0, len(records), CONCURRENT_ROWS):
            chunk = records[start : start + CONCURRENT_ROWS]
            await run_concurrently(_write(target, record) for record in chunk)
        progress.add(len(records))


async def _read_committed(source: Source, saved: SavedTable) -> AsyncIterator[list[Record]]:
    """Yield the items in batches. Those with an intent come last, when all primaries are known."""
    ids = _map_ids(source.manifest)
    items = ids[layout.name_items(saved.info.name)]
    primaries: dict[Slot, Envelope] = {}
    claimed: list[tuple[Slot, Envelope, Intent]] = []
    async for batch in source.batches(CONCURRENT_ROWS * len(ids)):
        settled = []
        for key, record in batch:
            slot = Slot(*parse_item_key(key)[1:])
            is_primary = slot in saved.primaries
            if not (is_primary or slot.table == items) or not (payload := _read_payload(record)):
                continue
            envelope = decode_envelope(payload)
            if is_primary:
                primaries[slot] = envelope
            if slot.table == items and envelope.intent and envelope.intent.is_change:
                claimed.append((slot, envelope, envelope.intent))
            elif slot.table == items and envelope.image is not None:
                settled.append(_build_record(slot, envelope, envelope.image))
        yield settled
    decided = []
    for slot, envelope, intent in claimed:
        status = find_status(primaries.get(_locate_primary(ids, intent)), intent)
        image = intent.image if status is CommitStatus.COMMITTED else envelope.image
        if image is not None:
            decided.append(_build_record(slot, envelope, image))
    yield decided


async def _write(table: TransactionalTable, record: Record) -> None:
    value = Unchecked(record.value)
    await retry_transient(lambda: table.put(record.key, value, sort_key=record.sort_key))


def _map_ids(manifest: Manifest) -> dict[str, int]:
    return {table["name"]: table["id"] for table in manifest.tables}


def _read_payload(record: bytes) -> bytes | None:
    return read_register(record).payload


def _locate_primary(ids: dict[str, int], intent: Intent) -> Slot:
    table, key, sort_key = intent.primary.table, intent.primary.key, intent.primary.sort_key
    return Slot(ids[layout.name_items(table) if table else layout.COMMITS], key, sort_key)


def _build_record(slot: Slot, envelope: Envelope, image: bytes) -> Record:
    return Record(envelope.long_key or slot.key, slot.sort_key, decode_image(image))


def _describe_keys(info: TableInfo) -> str:
    """Describe the key schema, which the DynamoDB API keeps in a table's metadata."""
    metadata = info.spec.metadata
    if not isinstance(metadata, dict) or metadata.get("api") != "dynamodb":
        return "native keys"
    return "the key " + " and ".join(f"{name} ({type})" for name, type in metadata["keys"])
