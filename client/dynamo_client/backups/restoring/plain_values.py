"""Write the saved values of a table that is not transactional, as new versions."""

from collections.abc import AsyncIterator
from itertools import batched
from typing import Any

from dynamo.crdt.documents import list_crdts
from dynamo.crdt.entries import CHANGES_MAX, Entry, Kind, encode_changes
from dynamo.errors import InvalidRequest, Unavailable
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_document_value
from dynamo.records.expiry_times import NEVER
from dynamo_client.backups.continuous.node_logs import read_clock_ms
from dynamo_client.backups.processes.pool import Report
from dynamo_client.backups.restoring.expired_items import (
    find_taken_ms,
    has_expired_value,
    read_values,
)
from dynamo_client.backups.restoring.restored_ttls import had_own_ttl
from dynamo_client.backups.sources import Source
from dynamo_client.codecs import RAW
from dynamo_client.database import Database
from dynamo_client.transfer.importer import TableWriter, compute_ttl
from dynamo_client.transfer.progress import (
    CONCURRENT_ROWS,
    TRANSFER_TIMEOUT_MS,
    run_concurrently,
)
from dynamo_client.transfer.rows import ExactBytes, Row

BATCH_ROWS = 128


class SavedValues:
    """The rows to write for a table that is not transactional."""

    def __init__(
        self, db: Database, source: Source, table: dict[str, Any], ignore_ttl: bool
    ) -> None:
        self._db, self._source, self._ignore_ttl = db, source, ignore_ttl
        self._id, self._rule = table["id"], table["conflict_rule"]
        self._taken_ms = find_taken_ms(source.manifest, read_clock_ms(db))
        self.expired = 0
        """The items that have lost a value since the backup."""
        self._table = table
        self.own_until_ms = 0
        """The latest expiry of an item that had a TTL of its own."""

    async def read(self) -> AsyncIterator[list[Row]]:
        size = max(4 * BATCH_ROWS, CONCURRENT_ROWS * len(self._source.manifest.tables))
        async for batch in self._source.batches(size):
            now_ms = read_clock_ms(self._db)
            records = [each for each in batch if table_of_key(each[0]) == self._id]
            rows = [self._build_row(key, record, now_ms) for key, record in records]
            yield [row for row in rows if row.payloads]

    def _build_row(self, stored_key: ItemKey, record: bytes, now_ms: int) -> Row:
        _, _, key, sort_key = parse_item_key(stored_key)
        values = read_values(record, self._rule, self._taken_ms)
        if self._ignore_ttl:
            return Row(key, sort_key, values.payloads, (NEVER,) * len(values.expiries_ms))
        if has_expired_value(values, now_ms):
            self.expired += 1
            values = read_values(record, self._rule, now_ms)
        expiry_ms = max(values.expiries_ms, default=0)
        if expiry_ms > self.own_until_ms and had_own_ttl(self._table, record, expiry_ms):
            self.own_until_ms = expiry_ms
        return Row(key, sort_key, *values)


async def copy_values(
    db: Database, values: SavedValues, table: dict[str, Any], is_empty: bool, report: Report
) -> None:
    """`is_empty` promises that no item exists or can appear. Raises DynamoError."""
    target, rule = table["name"], table["conflict_rule"]
    writer = None if rule == "crdt" else TableWriter(db, target)
    async for rows in values.read():
        now_ms = read_clock_ms(db)
        count = len(rows)
        if is_empty and rule in ("siblings", "lww"):
            rows = await _insert_in_batches(db, target, rows, now_ms)
        for chunk in batched(rows, CONCURRENT_ROWS, strict=False):
            if writer is None:
                await run_concurrently(_write_document(db, target, row, now_ms) for row in chunk)
            else:
                await writer.write([*map(_keep_bytes, chunk)])
        report(count)


def _keep_bytes(row: Row) -> Row:
    """Saved values are in their table's codec already, so the writer must not convert them."""
    return row._replace(payloads=tuple(map(ExactBytes, row.payloads)))


async def _insert_in_batches(db: Database, name: str, rows: list[Row], now_ms: int) -> list[Row]:
    """Write the simple rows of an empty table without reading them. Return the rest."""
    simple, rest = list[Row](), list[Row]()
    for row in rows:
        (simple if len(row.payloads) == 1 else rest).append(row)

    async def insert(batch: list[Row]) -> None:
        writes = [
            (
                row.key,
                row.payloads[0],
                None,
                row.sort_key,
                compute_ttl(max(row.expiries_ms, default=NEVER), now_ms),
            )
            for row in batch
        ]
        try:
            results = await db.table(name, RAW).batch_put(writes, timeout_ms=TRANSFER_TIMEOUT_MS)
        except InvalidRequest, Unavailable:  # Single writes retry, or name the bad row.
            rest.extend(batch)
        else:
            rest.extend(
                row for row, each in zip(batch, results, strict=True) if not isinstance(each, bytes)
            )

    starts = range(0, len(simple), BATCH_ROWS)
    await run_concurrently(insert(simple[start : start + BATCH_ROWS]) for start in starts)
    return rest


async def _write_document(db: Database, name: str, row: Row, now_ms: int) -> None:
    """Delete the document first, so that neither its counters nor its expiry carry over."""
    ttl = compute_ttl(max(row.expiries_ms, default=NEVER), now_ms)
    table = db.table(name, RAW)
    root = table.map(row.key, sort_key=row.sort_key, timeout_ms=TRANSFER_TIMEOUT_MS, ttl=ttl)
    view = db.view()
    pr = view.table(name).r  # Increments that a partial read missed would add to the saved ones.
    await table.delete(row.key, sort_key=row.sort_key, pr=pr, timeout_ms=TRANSFER_TIMEOUT_MS)
    entries = _list_entries(row.payloads)
    size = view.table(name).value_bytes_max or view.limits.value_bytes_max
    while entries:
        count = _count_fitting(entries, size)
        await root.document.change(entries[:count], None)
        entries = entries[count:]


def _list_entries(payloads: tuple[bytes, ...]) -> list[Entry]:
    """Return changes that build the document's value in an empty item."""
    entries: list[Entry] = []
    paths = set()
    for path, kind, value in list_crdts(map(decode_document_value, payloads), bytes):
        # Concurrent writers can give a name several types. As in reads, the first one wins.
        if not any(path[:depth] in paths for depth in range(len(path) + 1)):
            paths.add(path)
            contents = sorted(value) if kind is Kind.SET else [value]
            entries += [Entry(path, kind, content) for content in contents]
    return entries


def _count_fitting(entries: list[Entry], size: int) -> int:
    """Return how many of the first entries one request of `size` bytes can carry."""
    count = min(len(entries), CHANGES_MAX)
    while count > 1 and len(encode_changes(entries[:count])) > size:
        count //= 2
    return count
