"""What `dynamo snapshot`, `restore`, `export` and `import` do, for programs (docs/backups.md).

Files are the caller's, and are written in its loop: a server does this in a process or thread apart
(`dynamo_client.sync_backups`). All raise DynamoError.
"""

from itertools import islice
from pathlib import Path

from dynamo_client import carrying
from dynamo_client.database import Database
from dynamo_client.restore import Restored
from dynamo_client.restore import restore as put_back
from dynamo_client.row_files import last_row, read_rows, written
from dynamo_client.snapshot import take
from dynamo_client.snapshot_files import Manifest


async def snapshot(db: Database, directory: str | Path) -> Manifest:
    """Keep all that the cluster holds now in a new directory, while it serves."""
    return await take(db, str(directory), _quietly())


async def restore(db: Database, directory: str | Path) -> Restored:
    """Put a snapshot into a new cluster, of whatever size. Done again it goes on."""
    return await put_back(db, str(directory), _quietly())


async def export_table(db: Database, table: str, file: str | Path, *, resume: bool = False) -> int:
    """Write all items to a new file, JSON Lines or `.parquet`; how many. `resume`: go on where an
    earlier one was cut off."""
    db.view().table(table)
    behind, counted = last_row(str(file)) if resume else None, _quietly()
    with written(str(file), resume=resume) as rows:
        await carrying.export(db, table, rows, behind, counted)
    return counted.count


async def import_table(db: Database, table: str, file: str | Path, *, skip: int = 0) -> int:
    """Write the items of such a file, but for the first `skip`, in the place of what is there; how
    many."""
    counted = _quietly()
    await carrying.load(db, table, islice(read_rows(str(file)), skip, None), counted)
    return counted.count


def _quietly() -> carrying.Progress:
    return carrying.Progress(lambda _: None, "items")
