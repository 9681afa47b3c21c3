"""The blocking interface to `dynamo_client.backups`."""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from pathlib import Path

from dynamo_client import backups
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client.backups.continuous.periods import Period
from dynamo_client.backups.repository.layout import Backup
from dynamo_client.backups.repository.writer import FULL_EVERY
from dynamo_client.backups.restoring.restorer import Restored
from dynamo_client.backups.restoring.table_restorer import RestoredTable
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.users import RestoredUsers
from dynamo_client.sync import Database

# Generated below this line by tools/generate_sync.py; do not edit.


def snapshot(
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
    return db.wait(
        lambda: backups.snapshot(
            db._database,
            directory,
            key_file=key_file,
            plaintext=plaintext,
            from_regions=from_regions,
            progress=require_blocking("progress", progress),
        )
    )


def create_backup(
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
    return db.wait(
        lambda: backups.create_backup(
            db._database,
            location,
            keep=keep,
            keep_for=keep_for,
            full_every=full_every,
            key_file=key_file,
            plaintext=plaintext,
            delete_versions=delete_versions,
            from_regions=from_regions,
            processes=processes,
        )
    )


def restore(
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
    return db.wait(
        lambda: backups.restore(
            db._database,
            directory,
            backup=backup,
            key_file=key_file,
            cluster=cluster,
            skip_users=skip_users,
            discard_existing=discard_existing,
            map_regions=map_regions,
            at=at,
            progress=require_blocking("progress", progress),
            processes=processes,
        )
    )


def list_periods(
    db: Database, location: str | Path, *, table: str | None = None, cluster: str | None = None
) -> list[Period]:
    """Return the periods to which the cluster, or one table, can be restored; oldest first.

    `db`: an open connection to the cluster.
    `location`: the backup location: a directory or `s3://BUCKET/PREFIX`.
    `table`: a table's name; by default the whole cluster.
    `cluster`: a cluster's name or label, if several share the location.
    """
    return db.wait(
        lambda: backups.list_periods(db._database, location, table=table, cluster=cluster)
    )


def stop_continuous(db: Database, location: str | Path) -> None:
    """Tell the nodes that a continuous backup has ended for good. Its files stay.

    First stop the backup's archivers, the processes that copy the nodes' logs to the location.
    Until you make this call, the nodes expect an archiver to return: they retain their logs for it,
    and report the backup as stalled.

    `db`: an open connection to the cluster.
    `location`: the backup location: a directory or `s3://BUCKET/PREFIX`.
    """
    db.wait(lambda: backups.stop_continuous(db._database, location))


def abort_restore(db: Database, table: str | None = None) -> bool:
    """End the unfinished restore of the cluster, or of one table; return False if there is none.

    Aborting the restore of a whole cluster leaves the cluster empty. Aborting the restore of one
    table drops the table if the restore created it. If the table existed before, the items that
    were restored so far remain in it.

    `db`: an open connection to the cluster.
    `table`: a table's name; by default the whole cluster.
    """
    return db.wait(lambda: backups.abort_restore(db._database, table))


def restore_users(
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
    return db.wait(
        lambda: backups.restore_users(
            db._database, directory, backup=backup, key_file=key_file, cluster=cluster
        )
    )


def mark_restored(db: Database, *, one_instant: bool = False) -> None:
    """Tell the cluster that its volumes or data directories were restored from copies.

    The items stay as they are. The version numbers of strong items jump forward, existing cursors
    and caches become invalid, and change logs start again. The call returns once the indexes are
    rebuilt. A single store that was always closed cleanly keeps its indexes.

    `db`: an open connection to the cluster, or an embedded store.
    `one_instant`: True if all copies were made while all nodes were stopped, or by one atomic
      snapshot. The indexes are then kept. If that is not so, index queries may miss items.
    """
    db.wait(lambda: backups.mark_restored(db._database, one_instant=one_instant))


def restore_table(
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
    return db.wait(
        lambda: backups.restore_table(
            db._database,
            directory,
            table,
            as_table=as_table,
            overwrite=overwrite,
            backup=backup,
            key_file=key_file,
            cluster=cluster,
            map_regions=map_regions,
            at=at,
            ignore_ttl=ignore_ttl,
            progress=require_blocking("progress", progress),
            processes=processes,
        )
    )


def export_table(db: Database, table: str, file: str | Path, *, resume: bool = False) -> int:
    """Write all items to a new file in the format of its extension, and return their number.

    `db`: an open connection to the cluster.
    `table`: the table's name.
    `file`: a path that ends in `.jsonl`, `.json`, `.csv`, `.tsv` or `.parquet`.
    `resume`: True to continue an interrupted export.
    """
    return db.wait(lambda: backups.export_table(db._database, table, file, resume=resume))


def import_table(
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
    return db.wait(
        lambda: backups.import_table(
            db._database,
            table,
            file,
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
    )
