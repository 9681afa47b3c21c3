"""What `dynamo snapshot`, `restore`, `export` and `import` do, for programs (docs/guide/backups.md).

Files are the caller's, and are written in its loop: a server does this in a process or thread apart
(`dynamo_client.sync_backups`). All raise DynamoError.
"""

from pathlib import Path

from dynamo_client.backups import progress as carrying
from dynamo_client.backups.manifest import Manifest
from dynamo_client.backups.restorer import Restored
from dynamo_client.backups.restorer import restore as put_back
from dynamo_client.backups.snapshot_writer import take
from dynamo_client.backups.transfer.exporter import export_file
from dynamo_client.backups.transfer.importer import import_file
from dynamo_client.backups.transfer.reader import ImportOptions
from dynamo_client.database import Database


async def snapshot(db: Database, directory: str | Path) -> Manifest:
    """Keep all that the cluster holds now in a new directory, while it serves."""
    return await take(db, str(directory), _quietly())


async def restore(db: Database, directory: str | Path) -> Restored:
    """Put a snapshot into a new cluster, of whatever size. Done again it goes on."""
    return await put_back(db, str(directory), _quietly())


async def export_table(db: Database, table: str, file: str | Path, *, resume: bool = False) -> int:
    """Write all items to a new file in the format of its extension, and return their number.

    `resume` continues an interrupted export.
    """
    progress = _quietly()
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
    return await import_file(db, table, str(file), options, _quietly())


def _quietly() -> carrying.Progress:
    return carrying.Progress(lambda _: None, "items")
