"""Snapshot, backup, restore, export and import (docs/operate/backups.md). All raise DynamoError.

File I/O blocks the caller's event loop, so a server should use `dynamo_client.sync_backups` in a
separate thread or process.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path

from dynamo.errors import InvalidRequest, UnknownTable
from dynamo.messages.admin.commands import MarkRestored
from dynamo.transactions.upkeep.backfill import POLL_S
from dynamo_client._requests.arguments import as_flag
from dynamo_client.backups import users
from dynamo_client.backups.continuous import stopping
from dynamo_client.backups.continuous.periods import Period
from dynamo_client.backups.continuous.replay import load_timeline
from dynamo_client.backups.keys import choose_keyring, load_optional_keyring
from dynamo_client.backups.repository.layout import Backup
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.retention import Retention, prune_after_backup
from dynamo_client.backups.repository.writer import FULL_EVERY, take_backup
from dynamo_client.backups.restoring import restore_control, restorer, table_restorer
from dynamo_client.backups.restoring.restorer import Restored
from dynamo_client.backups.restoring.table_restorer import RestoredTable, TableOptions
from dynamo_client.backups.selection import open_backup_or_point, read_users
from dynamo_client.backups.single_table.on_demand import choose_on_demand, refuse_if_superseded
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.snapshots.snapshot_writer import take_snapshot
from dynamo_client.backups.users import RestoredUsers
from dynamo_client.database import Database
from dynamo_client.transfer.exporter import export_file
from dynamo_client.transfer.importer import import_file
from dynamo_client.transfer.progress import Progress, retry_transient
from dynamo_client.transfer.reader import ImportOptions


async def snapshot(
    db: Database,
    directory: str | Path,
    *,
    key_file: str | Path | None = None,
    plaintext: bool = False,
    from_regions: str | Sequence[str] | None = None,
    progress: Callable[[str], None] | None = None,
) -> Manifest:
    """Write an online snapshot of the whole cluster to a new directory.

    `db`: an open connection to the cluster.
    `directory`: the directory to create.
    `key_file`: the key file to encrypt with. An encrypted cluster needs this or `plaintext`.
    `plaintext`: True to allow an unencrypted copy of an encrypted cluster.
    `from_regions`: copy only the tables that are stored in one of these regions, or every table
      with `all`. The default is the client's region. The manifest's `regions` field lists what was
      not copied.
    `progress`: a function that gets a line of text every few seconds.
    """
    keyring = await choose_keyring(db, key_file, plaintext)
    return await take_snapshot(db, str(directory), _count_items(progress), keyring, from_regions)


async def create_backup(
    db: Database,
    location: str | Path,
    *,
    keep: int | None = None,
    keep_for: str | None = None,
    full_every: int = FULL_EVERY,
    key_file: str | Path | None = None,
    plaintext: bool = False,
    delete_versions: bool = False,
    from_regions: str | Sequence[str] | None = None,
    processes: int | None = None,
) -> Backup:
    """Back up the changes since the last backup to a directory or `s3://BUCKET/PREFIX`.

    With `keep` or `keep_for`, this cluster's older backups are deleted afterwards.

    `db`: an open connection to the cluster.
    `location`: the backup location: a directory or `s3://BUCKET/PREFIX`.
    `keep`: how many backups to keep.
    `keep_for`: how long to keep backups, such as `30d`.
    `full_every`: take a full backup after this many backups.
    `key_file`: the key file to encrypt with. An encrypted cluster needs this or `plaintext`.
    `plaintext`: True to allow an unencrypted copy of an encrypted cluster.
    `delete_versions`: True to also free the space of deleted backups in a versioned bucket.
    `from_regions`: copy only the tables that are stored in one of these regions, or every table
      with `all`. The default is the client's region. The manifest's `regions` field lists what was
      not copied.
    `processes`: how many processes share the partitions. By default it is up to four, depending
      on the cores and the amount of data.
    """
    retention, place = Retention(keep, keep_for, delete_versions), open_location(str(location))
    keyring = await choose_keyring(db, key_file, plaintext)
    backup = await take_backup(
        db, place, keyring, full_every, _count_items(), from_regions, processes=processes
    )
    await asyncio.to_thread(prune_after_backup, place, retention, backup)
    return backup


async def restore(
    db: Database,
    directory: str | Path,
    *,
    backup: str | None = None,
    key_file: str | Path | None = None,
    cluster: str | None = None,
    skip_users: bool = False,
    discard_existing: bool = False,
    map_regions: str | Mapping[str, str] | None = None,
    at: datetime | str | None = None,
    progress: Callable[[str], None] | None = None,
    processes: int | None = None,
) -> Restored:
    """Restore a snapshot or backup into a new cluster of any size. Call it again to resume.

    Without `backup` or `at`, it restores the newest state, including a continuous backup's log.
    Missing tables are created. The cluster serves nobody until the restore has finished. If items
    in the backup have expired by now, a warning names each affected table.

    `db`: an open connection to the cluster.
    `directory`: a snapshot's directory, or a backup location.
    `backup`: a backup's id or number, to restore that backup without its log.
    `key_file`: the key file, if the snapshot or backup is encrypted.
    `cluster`: a cluster's name or label, if several share the location.
    `skip_users`: True to leave out the saved users, roles, access keys and limits.
    `discard_existing`: True to delete the cluster's items. Otherwise a cluster that has items
      is refused.
    `map_regions`: maps the backup's regions to this cluster's regions, for the tables that the
      restore creates, as in `{"eu": "west"}`.
    `at`: the time to restore a continuous backup to, or `latest`; see `list_periods`.
    `progress`: a function that gets a line of text every few seconds.
    `processes`: how many processes share the partitions. By default it is up to four, depending
      on the cores and the amount of data.
    """
    name, keyring = str(directory), load_optional_keyring(key_file)
    if at is None:
        chosen = await asyncio.to_thread(choose_on_demand, name, backup, cluster, keyring)
        if chosen is not None:
            raise InvalidRequest(f"this backup holds one table; add --table {chosen.table}")
    source = await open_backup_or_point(db, name, backup, at, cluster, keyring, None, processes)
    return await restorer.restore_source(
        db, source, name, _count_items(progress), not skip_users, discard_existing, map_regions
    )


async def list_periods(
    db: Database, location: str | Path, *, table: str | None = None, cluster: str | None = None
) -> list[Period]:
    """Return the periods to which the cluster, or one table, can be restored; oldest first.

    `db`: an open connection to the cluster.
    `location`: the backup location: a directory or `s3://BUCKET/PREFIX`.
    `table`: a table's name; by default the whole cluster.
    `cluster`: a cluster's name or label, if several share the location.
    """
    timeline = await load_timeline(db, str(location), cluster)
    await asyncio.to_thread(timeline.drop_spans_with_missing_chunks)
    return timeline.list_periods(table)


async def stop_continuous(db: Database, location: str | Path) -> None:
    """Tell the nodes that a continuous backup has ended for good. Its files stay.

    First stop the backup's archivers, the processes that copy the nodes' logs to the location.
    Until you make this call, the nodes expect an archiver to return: they retain their logs for it,
    and report the backup as stalled.

    `db`: an open connection to the cluster.
    `location`: the backup location: a directory or `s3://BUCKET/PREFIX`.
    """
    await stopping.stop_continuous(db, str(location))


async def abort_restore(db: Database, table: str | None = None) -> bool:
    """End the unfinished restore of the cluster, or of one table; return False if there is none.

    Aborting the restore of a whole cluster leaves the cluster empty. Aborting the restore of one
    table drops the table if the restore created it. If the table existed before, the items that
    were restored so far remain in it.

    `db`: an open connection to the cluster.
    `table`: a table's name; by default the whole cluster.
    """
    if table is None:
        return await restorer.abort_restore(db)
    return await table_restorer.abort_table_restore(db, table) is not None


async def restore_users(
    db: Database,
    directory: str | Path,
    *,
    backup: str | None = None,
    key_file: str | Path | None = None,
    cluster: str | None = None,
) -> RestoredUsers:
    """Add the saved users, roles, access keys and limits that the cluster lacks, and count them.

    The cluster may be in service. Users, roles, keys and limits that you have deliberately removed
    since the backup are added again too.

    `db`: an open connection to the cluster.
    `directory`: a snapshot's directory, or a backup location.
    `backup`: a backup's id or number; by default the newest backup or restore point.
    `key_file`: the key file, if the snapshot or backup is encrypted.
    `cluster`: a cluster's name or label, if several share the location.
    """
    keyring = load_optional_keyring(key_file)
    saved = await read_users(db, str(directory), backup, cluster, keyring)
    return await users.restore_users(db, saved, str(directory))


async def mark_restored(db: Database, *, one_instant: bool = False) -> None:
    """Tell the cluster that its volumes or data directories were restored from copies.

    The items stay as they are. The version numbers of strong items jump forward, existing cursors
    and caches become invalid, and change logs start again. The call returns once the indexes are
    rebuilt. A single store that was always closed cleanly keeps its indexes.

    `db`: an open connection to the cluster, or an embedded store.
    `one_instant`: True if all copies were made while all nodes were stopped, or by one atomic
      snapshot. The indexes are then kept. If that is not so, index queries may miss items.
    """
    if as_flag("one_instant", one_instant):
        # An earlier rewind may not have discarded its torn indexes yet.
        await _wait_for_resets(db, with_indexes=False)
    await restore_control.decide(db, MarkRestored(bool(one_instant)), is_done=lambda _: False)
    await restore_control.fetch_topology(db)
    await _wait_for_resets(db, with_indexes=True)


async def _wait_for_resets(db: Database, *, with_indexes: bool) -> None:
    """A table can be described only once it has been reset (`transactions.upkeep.rewind`)."""
    for name in await retry_transient(db.transactions.list_tables):
        with suppress(UnknownTable):
            describe = partial(db.transactions.describe_table, name)
            while (await retry_transient(describe)).building and with_indexes:
                await asyncio.sleep(POLL_S)


async def restore_table(
    db: Database,
    directory: str | Path,
    table: str,
    *,
    as_table: str | None = None,
    overwrite: bool = False,
    backup: str | None = None,
    key_file: str | Path | None = None,
    cluster: str | None = None,
    map_regions: str | Mapping[str, str] | None = None,
    at: datetime | str | None = None,
    ignore_ttl: bool = False,
    progress: Callable[[str], None] | None = None,
    processes: int | None = None,
) -> RestoredTable:
    """Restore one table's items as new writes; the cluster may be in service.

    Without `backup` or `at`, it restores the table's newest state, including a continuous backup's
    log. The target table is created if needed.

    `db`: an open connection to the cluster.
    `directory`: a snapshot's directory, or a backup location.
    `table`: the table's name in the backup.
    `as_table`: the target table's name; by default the same.
    `overwrite`: True to restore into a table that has items. An item from the backup replaces the
      item with the same key, and the table's other items remain. With False, the target table must
      be empty.
    `backup`: a backup's id or number, or the id or ARN of a DynamoDB gateway's backup, to
      restore that backup without its log.
    `key_file`: the key file, if the snapshot or backup is encrypted.
    `cluster`: a cluster's name or label, if several share the location.
    `map_regions`: maps the backup's regions to this cluster's regions, for the tables that the
      restore creates, as in `{"eu": "west"}`.
    `at`: the time to restore a continuous backup to, or `latest`; see `list_periods`.
    `ignore_ttl`: True to restore the items that existed at the backup's time, without their
      expiry.
    `progress`: a function that gets a line of text every few seconds.
    `processes`: how many processes share the partitions. By default it is up to four, depending
      on the cores and the amount of data.
    """
    name, keyring = str(directory), load_optional_keyring(key_file)
    options = TableOptions(as_table, overwrite, ignore_ttl, map_regions)
    if at is None:
        chosen = await asyncio.to_thread(choose_on_demand, name, backup, cluster, keyring, table)
        if chosen is not None:
            if processes not in (None, 1):
                raise InvalidRequest("one process restores an on-demand backup; omit --processes")
            saved = await asyncio.to_thread(chosen.open)
            return await table_restorer.restore_items(db, saved, options, _count_items(progress))
    source = await open_backup_or_point(db, name, backup, at, cluster, keyring, table, processes)
    if at is None and backup is None and cluster is None:
        await asyncio.to_thread(refuse_if_superseded, name, table, source.manifest, keyring)
    return await table_restorer.restore_table(db, source, table, options, _count_items(progress))


async def export_table(db: Database, table: str, file: str | Path, *, resume: bool = False) -> int:
    """Write all items to a new file in the format of its extension, and return their number.

    `db`: an open connection to the cluster.
    `table`: the table's name.
    `file`: a path that ends in `.jsonl`, `.json`, `.csv`, `.tsv` or `.parquet`.
    `resume`: True to continue an interrupted export.
    """
    progress = _count_items()
    await export_file(db, table, str(file), resume, progress)
    return progress.count


async def import_table(
    db: Database,
    table: str,
    file: str | Path,
    *,
    skip: int = 0,
    key: str | None = None,
    sort_key: str | None = None,
    encoding: str | None = None,
    ignore_ttl: bool = False,
    keep_totals: bool = False,
    rows: str | None = None,
    skip_invalid: bool = False,
    dry_run: bool = False,
    skip_totals: bool = False,
    types: Mapping[str, str] | None = None,
    keep_last: bool = False,
) -> int:
    """Write a file's rows over the stored items, and return the number of unexpired rows.

    Warnings go to the logger `dynamo.inputs`.

    `db`: an open connection to the cluster.
    `table`: the name of an existing table.
    `file`: the path of an export, or of your own records.
    `skip`: how many rows to omit at the start, to continue an interrupted import.
    `key`: for a file that is not an export, the field (or dotted path) that holds each record's
      key. The whole record becomes the item's value.
    `sort_key`: the field that holds the sort key.
    `encoding`: the text encoding; by default UTF-8.
    `ignore_ttl`: True to drop the file's expiry times.
    `keep_totals`: True to import CSV and XLSX rows that may hold totals or units. By default, a
      file with such a row is refused.
    `rows`: the dotted path at which a JSON file holds its rows, either as an array or as an object
      keyed by id. By default, the path is detected.
    `skip_invalid`: True to log invalid rows and import the others.
    `dry_run`: True to check and count the rows without writing any.
    `skip_totals`: True to leave out the rows that may hold totals or units.
    `types`: the types of CSV or XLSX columns, such as `{"price": "decimal", "day": "date:dmy"}`.
      Other CSV columns stay text.
    `keep_last`: True to let a row replace a different, earlier row with the same key. By default,
      such a row stops the import.
    """
    options = ImportOptions(
        skip=skip,
        key=key,
        sort_key=sort_key,
        encoding=encoding,
        ignore_ttl=ignore_ttl,
        keep_totals=keep_totals,
        rows=rows,
        skip_invalid=skip_invalid,
        dry_run=dry_run,
        skip_totals=skip_totals,
        types=types,
        keep_last=keep_last,
    )
    return await import_file(db, table, str(file), options, _count_items())


def _count_items(report: Callable[[str], None] | None = None) -> Progress:
    return Progress(report or (lambda _: None), "items")
