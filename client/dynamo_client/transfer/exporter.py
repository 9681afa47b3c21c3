"""Write a table's items to a file, in key order and in bounded memory."""

import asyncio
from typing import Any

from dynamo.model.keys import item_key
from dynamo.model.ranges import encode_cursor
from dynamo.model.types import ItemKey
from dynamo.records.expiry_times import NEVER
from dynamo.ring import partition_of, token_of
from dynamo_client._requests.expiry import build_unread_error
from dynamo_client.codecs import MSGPACK, RAW
from dynamo_client.database import Database
from dynamo_client.item import Entry
from dynamo_client.streams.entries import Entries
from dynamo_client.table_kinds import find_model
from dynamo_client.transfer.expiries import read_live_values
from dynamo_client.transfer.export_files import export_rows, recover_last_row
from dynamo_client.transfer.progress import TRANSFER_TIMEOUT_MS, Progress
from dynamo_client.transfer.rows import ExactBytes, Row
from dynamo_client.transfer.scanning import scan_in_batches
from dynamo_client.transfer.transactional import export_items


async def export_file(
    db: Database, table: str, file: str, resume: bool, progress: Progress
) -> None:
    """Export each item as a `get` during the export would find it. Raises DynamoError."""
    if model := await find_model(db, table):
        await export_items(db, model, file, resume, progress)
        return
    reader = _TableReader(db, table)
    entries = reader.scan(after=recover_last_row(file) if resume else None)
    async with (
        export_rows(file, resume=resume) as write,
        scan_in_batches(entries, entries.more) as batches,
    ):
        async for batch in batches:
            rows = await reader.build_rows(batch)
            await write(rows)
            progress.add(len(rows))


class _TableReader:
    """Scans a table and adds each item's expiry times."""

    def __init__(self, db: Database, name: str) -> None:
        self._db = db
        self._config = db.view().table(name)
        self._is_crdt = self._config.conflict_rule == "crdt"

    def scan(self, after: Row | None) -> Entries:
        name = self._config.name
        cursor = None if after is None else encode_cursor(self._build_key(after))
        if self._config.is_strong:
            return self._db.strong(name, RAW).scan(after=cursor, timeout_ms=TRANSFER_TIMEOUT_MS)
        table = self._db.table(name, MSGPACK if self._is_crdt else RAW)
        return table.scan(after=cursor, timeout_ms=TRANSFER_TIMEOUT_MS)

    async def build_rows(self, entries: list[Entry]) -> list[Row]:
        """Return the rows, without those that a second read finds deleted or expired."""
        again = await asyncio.gather(*map(self._read_row, filter(_lacks_expiries, entries)))
        rows = [
            again.pop(0)
            if _lacks_expiries(entry)
            else self._add_expiries(self._build_row(entry), (entry._expiry_ms,))
            for entry in entries
        ]
        found = [row for row in rows if row is not None]
        if self._config.codec in (None, MSGPACK.name):
            return found
        return [row._replace(payloads=tuple(map(ExactBytes, row.payloads))) for row in found]

    def _build_row(self, entry: Entry) -> Row:
        values = entry.values
        if self._is_crdt:
            values = [MSGPACK.encode(_sets_to_lists(document)) for document in values]
        return Row(entry.key, entry.sort_key, tuple(values))

    async def _read_row(self, entry: Entry) -> Row | None:
        row = self._build_row(entry)
        live = await read_live_values(self._db, self._config, self._build_key(row))
        if live is None:
            raise build_unread_error()
        if not live.expiries_ms:
            return None
        if not self._is_crdt:
            row = row._replace(payloads=live.payloads)
        return self._add_expiries(row, live.expiries_ms)

    def _add_expiries(self, row: Row, expiries_ms: tuple[int, ...]) -> Row:
        if self._config.ttl is None and set(expiries_ms) == {NEVER}:
            return row
        return row._replace(expiries_ms=expiries_ms)

    def _build_key(self, row: Row) -> ItemKey:
        partition = partition_of(token_of(self._config.id, row.key), self._db.ring().partitions)
        return item_key(partition, self._config.id, row.key, row.sort_key)


def _lacks_expiries(entry: Entry) -> bool:
    """A page has only the expiry of an item's last sibling."""
    return len(entry.values) > 1


def _sets_to_lists(document: Any) -> Any:
    if isinstance(document, dict):
        return {name: _sets_to_lists(field) for name, field in document.items()}
    return sorted(document, key=repr) if isinstance(document, set | frozenset) else document
