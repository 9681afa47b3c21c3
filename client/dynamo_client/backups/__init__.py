"""Snapshot, restore, export and import (docs/guide/backups.md). All raise DynamoError.

File I/O blocks the caller's event loop, so a server should use `dynamo_client.sync_backups` in a
separate thread or process.
"""

from pathlib import Path

from dynamo_client.backups import restorer
from dynamo_client.backups.manifest import Manifest
from dynamo_client.backups.progress import Progress
from dynamo_client.backups.restorer import Restored
from dynamo_client.backups.snapshot_writer import take_snapshot
from dynamo_client.backups.transfer.exporter import export_file
from dynamo_client.backups.transfer.importer import import_file
from dynamo_client.backups.transfer.reader import ImportOptions
from dynamo_client.database import Database


async def snapshot(db: Database, directory: str | Path) -> Manifest:
    """Write an online snapshot of the whole cluster to a new directory."""
    return await take_snapshot(db, str(directory), _silent_progress())


async def restore(db: Database, directory: str | Path) -> Restored:
    """Restore a snapshot into a new cluster of any size. Call it again to resume."""
    return await restorer.restore(db, str(directory), _silent_progress())


async def export_table(db: Database, table: str, file: str | Path, *, resume: bool = False) -> int:
    """Write all items to a new file in the format of its extension, and return their number.

    `resume` continues an interrupted export.
    """
    progress = _silent_progress()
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
) -> int:
    """Write a file's rows over the stored items, and return the number of unexpired rows.

    `skip` omits the first rows. `key` and `sort_key` name fields of your own records; each whole
    record becomes a value. `encoding` overrides the detected text encoding. `ignore_ttl` drops the
    file's expiry times. Warnings go to the logger `dynamo.inputs`.
    """
    options = ImportOptions(skip, key, sort_key, encoding, ignore_ttl)
    return await import_file(db, table, str(file), options, _silent_progress())


def _silent_progress() -> Progress:
    return Progress(lambda _: None, "items")
