"""Restore one table into a cluster that is in service.

The cluster may have collected the saved records' histories, and would drop the records as stale.
Their live values are therefore written as new versions, through the ordinary write path.
Until the last one is, the table is closed to every other client, maintainers included.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import permutations
from typing import Any, NamedTuple

from dynamo.config import ConflictRule
from dynamo.crdt.documents import list_crdts
from dynamo.crdt.entries import CHANGES_MAX, Entry, Kind, Removal, encode_changes
from dynamo.errors import AccessDenied, InvalidRequest, Unavailable
from dynamo.inputs.errors import warn
from dynamo.messages.snapshot import TRANSACTION_PREFIX
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.model.restores import Restore
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_document_value, decode_record
from dynamo.records.expiry_times import NEVER
from dynamo.strong.stored import read_register
from dynamo.transactions.storage import layout
from dynamo_client._cluster.statuses import fetch_statuses
from dynamo_client.backups.regions.mapping import RegionMap, Renames, build_region_map
from dynamo_client.backups.regions.scope import describe_gaps, narrow_scope
from dynamo_client.backups.regions.survey import list_away, wait_for_arrivals
from dynamo_client.backups.restoring import transactional
from dynamo_client.backups.restoring.closed_table import (
    close_tables,
    connect_as_restorer,
    find_table_restore,
    open_tables,
)
from dynamo_client.backups.restoring.restore_control import can_close_tables
from dynamo_client.backups.restoring.restorer import check_table, create_table, warn_if_partial
from dynamo_client.backups.snapshots.manifest import Manifest, describe_resume
from dynamo_client.backups.snapshots.table_settings import warn_if_misplaced
from dynamo_client.backups.sources import Source
from dynamo_client.codecs import RAW
from dynamo_client.database import Database
from dynamo_client.transfer.expiries import list_live_values
from dynamo_client.transfer.importer import TableWriter, compute_ttl
from dynamo_client.transfer.progress import (
    CONCURRENT_ROWS,
    TRANSFER_TIMEOUT_MS,
    Progress,
    run_concurrently,
)
from dynamo_client.transfer.rows import Row

BATCH_ROWS = 128


class RestoredTable(NamedTuple):
    """The result of restoring one table."""

    manifest: Manifest
    table: str
    """The table that was written."""
    items: int
    """The items written; deleted and expired ones are left out."""
    created: bool


async def restore_table(
    db: Database,
    source: Source,
    name: str,
    target: str | None,
    overwrite: bool,
    progress: Progress,
    map_regions: Renames = None,
) -> RestoredTable:
    """Copy the saved table `name` to `target`, which is created if needed. Raises DynamoError.

    A transactional table also goes by the name of its items' table, `tx.NAME`.
    """
    saved = {table["name"]: table for table in source.manifest.tables}
    has_catalog = layout.CATALOG in saved
    whole = [each for each in saved if not (has_catalog and layout.is_auxiliary(each))]
    items_name = name if name in whole else layout.name_items(name)
    warn_if_partial(saved.get(items_name, {}))
    regions = build_region_map(db, source.manifest, map_regions)
    scope = narrow_scope(source.manifest.regions, (name, items_name))
    for gap in describe_gaps(scope, with_excluded=True):
        if items_name not in saved:
            raise InvalidRequest(f"{gap}; choose another backup from `dynamo backup list`")
        warn("restore", gap)
    if has_catalog and name in whole and (other := layout.name_items(name)) in saved:
        warn(name, f"this is not the transactional table of that name; for it, use --table {other}")
    if has_catalog and items_name in saved and items_name.startswith(TRANSACTION_PREFIX):
        found = await asyncio.to_thread(transactional.find_table, source, items_name)
        if found is not None:
            return await _restore_transactional(
                db, source, found, target, regions, overwrite, progress
            )
    if name not in whole:
        problem = "is only a part of other tables" if name in saved else "is not in the backup"
        raise InvalidRequest(f"table {name!r} {problem}; choose one of {', '.join(whole)}")
    return await _restore_plain(
        db, source, saved[name], target or name, regions, overwrite, progress
    )


async def abort_table_restore(db: Database, name: str) -> Restore | None:
    """Open a table whose restore is unfinished, and return that restore, if there is one.

    A table that the restore created is dropped. Raises DynamoError.
    """
    restore = await find_table_restore(db, name)
    restore = restore or await find_table_restore(db, layout.name_items(name))
    if restore is None:
        return None
    if restore.created:
        async with connect_as_restorer(db, restore) as restorer:
            if len(restore.tables) > 1:
                await transactional.drop_table(restorer, restore.tables[0])
            elif restore.tables[0] in restorer.view().by_name:
                await restorer.drop_table(restore.tables[0], timeout_ms=TRANSFER_TIMEOUT_MS)
    await open_tables(db, restore)
    return restore


@asynccontextmanager
async def _close_target(
    db: Database,
    manifest: Manifest,
    tables: tuple[str, ...],
    check: Callable[[Database], Awaitable[bool]],
) -> AsyncIterator[tuple[Database, bool]]:
    """Yield the connection to write with, and whether the table is new. An error leaves it closed.

    `check` returns whether the table exists, and raises InvalidRequest if it must not be written.
    """
    if not await can_close_tables(db):
        warn(tables[0], "below protocol 11 other clients can use the table while it fills")
        yield db, not await check(db)
        return
    restore = await find_table_restore(db, tables[0])
    is_resumed = restore is not None
    if restore is None:
        restore = await close_tables(db, tables, manifest.sha256, is_new=not await check(db))
    elif restore.snapshot != manifest.sha256:
        raise InvalidRequest(
            f"table {tables[0]} has part of another backup; {describe_resume(restore.snapshot)}, "
            "or --abort it"
        )
    async with connect_as_restorer(db, restore) as restorer:
        try:  # another client may have been quicker than `close_tables`
            if not is_resumed and await check(restorer) and restore.created:
                raise InvalidRequest(f"table {tables[0]} has just been created; restore again")
        except InvalidRequest:
            await open_tables(db, restore)
            raise
        try:
            yield restorer, bool(restore.created)
        except (InvalidRequest, AccessDenied):
            if tables[0] not in restorer.view().by_name:  # it could not even be created
                await open_tables(db, restore)
            raise
    await open_tables(db, restore)


async def _restore_transactional(
    db: Database,
    source: Source,
    saved: transactional.SavedTable,
    target: str | None,
    regions: RegionMap,
    overwrite: bool,
    progress: Progress,
) -> RestoredTable:
    name = target or saved.info.name
    by_name = {each["name"]: each for each in source.manifest.tables}
    items = by_name[layout.name_items(saved.info.name)]
    # During a move, the index table has the regions to which the items are going.
    moved = by_name.get(layout.name_rows(saved.info.name), items).get("regions")
    items = items | {"regions": moved, "n": sum(n for _, n in moved)} if moved else items

    async def check(db: Database) -> bool:
        table = await transactional.find_target(db, saved.info, name)
        if table is not None and not overwrite and await table.scan(limit=1).more():
            raise _build_not_empty(name)
        if table is None:
            await _require_regions(db, items, regions)
        return table is not None

    tables = layout.name_items(name), layout.name_rows(name)
    async with _close_target(db, source.manifest, tables, check) as (restorer, is_new):
        placed = regions.place(items) if is_new else {}
        table = await transactional.open_target(restorer, saved.info, name, placed or None)
        if is_new and not placed:
            await _raise_n(restorer, tables[0], items["n"])
        if is_new and moved:
            await restorer.tables()  # refreshes the view
            warn_if_misplaced(items, restorer.view().table(tables[0]), regions)
        await transactional.copy_items(source, saved, table, progress)
        await restorer.transactions.flush()
    return RestoredTable(source.manifest, name, progress.count, is_new)


async def _raise_n(db: Database, items_name: str, saved_n: int) -> None:
    """Give a new transactional table its saved N, if that is above the default."""
    n = min(saved_n, db.ring().holders)
    if n > (await db.tables())[items_name]["n"]:
        try:
            await db.alter_table(items_name, n=n, timeout_ms=TRANSFER_TIMEOUT_MS)
        except InvalidRequest as error:
            warn(items_name, f"this table had N={saved_n} when it was backed up, but {error}")


async def _restore_plain(
    db: Database,
    source: Source,
    saved: dict[str, Any],
    target: str,
    regions: RegionMap,
    overwrite: bool,
    progress: Progress,
) -> RestoredTable:
    table = {**saved, "name": target}

    async def check(db: Database) -> bool:
        await db.tables()  # refreshes the view
        exists = check_table(db.view(), table)
        if exists and not overwrite and await _has_items(db, target):
            raise _build_not_empty(target)
        if not exists:
            await _require_regions(db, saved, regions)
        return exists

    async with _close_target(db, source.manifest, (target,), check) as (restorer, is_new):
        is_empty = not check_table(restorer.view(), table)
        if is_empty:
            await create_table(restorer, table, regions)
            if "regions" in table:
                warn_if_misplaced(table, restorer.view().table(target), regions)
        await _copy_values(restorer, source, table, is_empty and restorer is not db, progress)
        await _wait_for_regions(restorer, target)
    return RestoredTable(source.manifest, target, progress.count, is_new)


async def _require_regions(db: Database, saved: dict[str, Any], regions: RegionMap) -> None:
    """Raise DynamoError unless a new table has a place, and a quorum there."""
    if db.ring().regions:
        away = list_away(db.ring(), await fetch_statuses(db))
        regions.require_quorum(saved, [region.name for region in away])


async def _wait_for_regions(db: Database, name: str) -> None:
    """Keep a local table closed until its other regions have the items, or else warn."""
    table = db.view().table(name)
    if not isinstance(table, RegionalTable) or table.is_global or len(table.serving_slots) == 1:
        return
    statuses = await fetch_statuses(db)
    away = {region.slot for region in list_away(db.ring(), statuses)}
    routes = [route for route in permutations(table.serving_slots, 2) if route[0] not in away]
    arrivals = await wait_for_arrivals(db, statuses, routes)
    behind = {route[1] for route in routes if not arrivals.is_current(route)}
    if names := [region for region, slot in db.ring().slots if slot in behind]:
        problem = f"reads in {', '.join(names)} may miss items until the lag is back to normal"
        warn(name, f"{problem}; see `dynamo region status`")


async def _copy_values(
    db: Database, source: Source, table: dict[str, Any], is_empty: bool, progress: Progress
) -> None:
    target, rule = table["name"], table["conflict_rule"]
    writer = None if rule == "crdt" else TableWriter(db, target)
    router = db._require_router()
    async for batch in source.batches(
        max(4 * BATCH_ROWS, CONCURRENT_ROWS * len(source.manifest.tables))
    ):
        now_ms = router.clock.wall_ms(router.calls.now_ms())
        records = [row for row in batch if table_of_key(row[0]) == table["id"]]
        rows = [_build_row(key, record, rule, now_ms) for key, record in records]
        rows = [row for row in rows if row.payloads]
        count = len(rows)
        if is_empty and rule in ("siblings", "lww"):
            rows = await _insert_in_batches(db, target, rows, now_ms)
        for start in range(0, len(rows), CONCURRENT_ROWS):
            chunk = rows[start : start + CONCURRENT_ROWS]
            if writer is None:
                await run_concurrently(_write_document(db, target, row, now_ms) for row in chunk)
            else:
                await writer.write(chunk)
        progress.add(count)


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
        except (InvalidRequest, Unavailable):  # Single writes retry, or name the bad row.
            rest.extend(batch)
        else:
            rest.extend(
                row for row, each in zip(batch, results, strict=True) if not isinstance(each, bytes)
            )

    starts = range(0, len(simple), BATCH_ROWS)
    await run_concurrently(insert(simple[start : start + BATCH_ROWS]) for start in starts)
    return rest


def _build_not_empty(target: str) -> InvalidRequest:
    return InvalidRequest(
        f"table {target} is not empty; restore under another name with --as, "
        "or add --overwrite to replace the items that the backup has"
    )


async def _has_items(db: Database, name: str) -> bool:
    table = db.strong(name, RAW) if db.view().table(name).is_strong else db.table(name, RAW)
    async for _ in table.scan(limit=1, timeout_ms=TRANSFER_TIMEOUT_MS):
        return True
    return False


def _build_row(stored_key: ItemKey, record: bytes, rule: ConflictRule, now_ms: int) -> Row:
    _, _, key, sort_key = parse_item_key(stored_key)
    if rule != "strong":
        return Row(key, sort_key, *list_live_values(decode_record(record), rule, now_ms))
    register = read_register(record)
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
