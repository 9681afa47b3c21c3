"""`dynamo_client.backups` without await: the same names, arguments and errors."""

from pathlib import Path

from dynamo_client import backups
from dynamo_client.backups.manifest import Manifest
from dynamo_client.backups.restorer import Restored
from dynamo_client.sync import Database


def snapshot(db: Database, directory: str | Path) -> Manifest:
    """Keep all that the cluster holds now in a new directory, while it serves."""
    return db.wait(lambda: backups.snapshot(db._database, directory))


def restore(db: Database, directory: str | Path) -> Restored:
    """Put a snapshot into a new cluster, of whatever size."""
    return db.wait(lambda: backups.restore(db._database, directory))


def export_table(db: Database, table: str, file: str | Path, *, resume: bool = False) -> int:
    """Write all items to a new file; how many."""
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
    """Write the items of a file in the place of what is there; how many."""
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
