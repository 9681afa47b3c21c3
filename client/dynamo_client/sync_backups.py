"""The blocking interface to `dynamo_client.backups`."""

from pathlib import Path

from dynamo_client import backups
from dynamo_client.backups.manifest import Manifest
from dynamo_client.backups.restorer import Restored
from dynamo_client.sync import Database

# Generated below this line by tools/generate_sync.py; do not edit.


def snapshot(db: Database, directory: str | Path) -> Manifest:
    """Write an online snapshot of the whole cluster to a new directory."""
    return db.wait(lambda: backups.snapshot(db._database, directory))


def restore(db: Database, directory: str | Path) -> Restored:
    """Restore a snapshot into a new cluster of any size. Call it again to resume."""
    return db.wait(lambda: backups.restore(db._database, directory))


def export_table(db: Database, table: str, file: str | Path, *, resume: bool = False) -> int:
    """Write all items to a new file in the format of its extension, and return their number."""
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
) -> int:
    """Write a file's rows over the stored items, and return the number of unexpired rows."""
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
        )
    )
