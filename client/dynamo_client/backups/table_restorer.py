"""Restore one table into a cluster that is in service.

The cluster may have collected the saved records' histories, and would drop the records as stale.
Their live values are therefore written as new versions, through the ordinary write path.
"""

from typing import NamedTuple

from dynamo.config import ConflictRule
from dynamo.crdt.documents import list_crdts
from dynamo.crdt.entries import CHANGES_MAX, Entry, Kind, Removal, encode_changes
from dynamo.errors import InvalidRequest
from dynamo.messages.snapshot import TRANSACTION_CATALOG, TRANSACTION_PREFIX
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_document_value, decode_record
from dynamo.records.expiry_times import NEVER
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import decode_register
from dynamo_client.backups.manifest import Manifest
from dynamo_client.backups.progress import (
    CONCURRENT_ROWS,
    TRANSFER_TIMEOUT_MS,
    Progress,
    run_concurrently,
)
from dynamo_client.backups.restorer import check_table, create_table
from dynamo_client.backups.sources import Source
from dynamo_client.backups.transfer.expiries import list_live_values
from dynamo_client.backups.transfer.importer import TableWriter, compute_ttl
from dynamo_client.backups.transfer.rows import Row
from dynamo_client.codecs import RAW
from dynamo_client.database import Database


class RestoredTable(NamedTuple):
    """The result of restoring one table."""

    manifest: Manifest
    table: str
    """The table that was written."""
    items: int
    """The items written; deleted and expired ones are left out."""
    created: bool


async def restore_table(
    db: Database, source: Source, name: str, target: str, overwrite: bool, progress: Progress
) -> RestoredTable:
    """Copy the saved table `name` to `target`, which is created if needed. Raises DynamoError."""
    saved = {table["name"]: table for table in source.manifest.tables}
    if name not in saved:
        raise InvalidRequest(f"the backup has no table {name!r}; it has {', '.join(saved)}")
    if TRANSACTION_CATALOG in saved and name.startswith((TRANSACTION_PREFIX, "tx-")):
        raise InvalidRequest(
            f"{name} is a part of the transactional tables and is not consistent by itself; "
            "restore the whole backup into a new cluster, and copy the items from there"
        )
    table, rule = {**saved[name], "name": target}, saved[name]["conflict_rule"]
    await db.tables()  # refreshes the view
    exists = check_table(db.view(), table)
    if not exists:
        await create_table(db, table)
    elif not overwrite and await _has_items(db, target):
        raise InvalidRequest(
            f"table {target} is not empty; restore under another name with --as, "
            "or add --overwrite to replace the items that the backup has"
        )
    writer = None if rule == "crdt" else TableWriter(db, target)
    router = db._require_router()
    async for batch in source.batches(CONCURRENT_ROWS * len(saved)):
        now_ms = router.clock.wall_ms(router.calls.now_ms())
        records = [row for row in batch if table_of_key(row[0]) == table["id"]]
        rows = [_build_row(key, record, rule, now_ms) for key, record in records]
        rows = [row for row in rows if row.payloads]
        for start in range(0, len(rows), CONCURRENT_ROWS):
            chunk = rows[start : start + CONCURRENT_ROWS]
            if writer is None:
                await run_concurrently(_write_document(db, target, row, now_ms) for row in chunk)
            else:
                await writer.write(chunk)
        progress.add(len(rows))
    return RestoredTable(source.manifest, target, progress.count, not exists)


async def _has_items(db: Database, name: str) -> bool:
    table = db.strong(name, RAW) if db.view().table(name).is_strong else db.table(name, RAW)
    async for _ in table.scan(limit=1, timeout_ms=TRANSFER_TIMEOUT_MS):
        return True
    return False


def _build_row(stored_key: ItemKey, record: bytes, rule: ConflictRule, now_ms: int) -> Row:
    _, _, key, sort_key = parse_item_key(stored_key)
    if rule != "strong":
        return Row(key, sort_key, *list_live_values(decode_record(record), rule, now_ms))
    register = decode_register(Acceptor.decoded(record).value)
    expires_ms = register.expires_ms or NEVER
    if register.payload is None or expires_ms <= now_ms:
        return Row(key, sort_key, ())
    return Row(key, sort_key, (register.payload,), (expires_ms,))


async def _write_document(db: Database, name: str, row: Row, now_ms: int) -> None:
    """Clear the document first, so that a repeated restore does not add to its counters."""
    ttl = compute_ttl(max(row.expiries_ms, default=NEVER), now_ms)
    table = db.table(name, RAW)
    root = table.map(row.key, sort_key=row.sort_key, timeout_ms=TRANSFER_TIMEOUT_MS, ttl=ttl)
    await root.document.remove(Removal(()))
    entries = _list_entries(row.payloads)
    view = db.view()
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
