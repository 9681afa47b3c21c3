"""`dynamo snapshot` and `dynamo restore`."""

from typing import Annotated

import typer

from dynamo.errors import InvalidRequest
from dynamo.util.quantities import format_count
from dynamo_client.backups import restore_users
from dynamo_client.backups.continuous.replay import open_backup_or_point
from dynamo_client.backups.keys import choose_keyring, load_optional_keyring
from dynamo_client.backups.regions.scope import Scope
from dynamo_client.backups.restoring.restorer import abort_restore, restore_source
from dynamo_client.backups.restoring.table_restorer import abort_table_restore, restore_table
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.snapshots.snapshot_writer import take_snapshot
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import progress_reporter, run
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress

Directory = Annotated[str, typer.Argument(metavar="DIR", help="The snapshot directory.")]
KeyFile = Annotated[
    str | None,
    typer.Option(
        envvar="DYNAMO_BACKUP_KEY_FILE",
        metavar="FILE",
        help="The keys that encrypt the copy, from `dynamo-node keys create`.",
    ),
]
Plaintext = Annotated[
    bool, typer.Option("--plaintext", help="Allow an unencrypted copy of an encrypted cluster.")
]
FromRegions = Annotated[
    str | None,
    typer.Option(
        metavar="NAME[,…]",
        help="Take the tables stored in these regions, or in `all`. Default: the client's region.",
    ),
]
BackupId = Annotated[
    str | None, typer.Option(metavar="ID", help="A backup's id or number. Default: the newest.")
]
ClusterName = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        metavar="NAME",
        help="In a shared location: a cluster's name or fingerprint, from `dynamo backup list`.",
    ),
]


@app.command(name="snapshot")
def snapshot_(
    context: typer.Context,
    directory: Directory,
    key_file: KeyFile = None,
    plaintext: Plaintext = False,
    from_regions: FromRegions = None,
) -> None:
    """Write an online snapshot of the cluster to a new directory."""

    async def action(db: Database) -> CommandResult:
        keyring = await choose_keyring(db, key_file, plaintext)
        progress = Progress(progress_reporter(context), "items")
        manifest = await take_snapshot(db, directory, progress, keyring, from_regions)
        report = {"directory": directory, "items": manifest.items, "bytes": manifest.bytes}
        notes = describe_lacking(manifest)
        lines = [f"{manifest.items:,} items, {manifest.bytes:,} bytes"]
        return CommandResult(
            DONE,
            {**report, "lacking": manifest.lacking, **describe_regions(manifest)},
            lines,
            notes,
        )

    run(context, action)


@app.command(name="restore")
def restore_(
    context: typer.Context,
    directory: Annotated[
        str,
        typer.Argument(metavar="DIR", help="A snapshot, or the location of backups."),
    ] = "",
    backup: BackupId = None,
    at: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="From a continuous backup: such as 2030-01-31T12:00:00Z, '5m ago' or latest.",
        ),
    ] = None,
    cluster: ClusterName = None,
    table: Annotated[
        str | None, typer.Option(metavar="NAME", help="Restore only this table's items.")
    ] = None,
    as_table: Annotated[
        str | None, typer.Option("--as", metavar="NAME", help="With --table: the table to write.")
    ] = None,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="With --table: write to a table that has items.")
    ] = False,
    skip_users: Annotated[
        bool, typer.Option("--skip-users", help="Leave out users, roles, access keys and limits.")
    ] = False,
    only_users: Annotated[
        bool, typer.Option("--only-users", help="Restore only those, into a cluster in service.")
    ] = False,
    discard_existing: Annotated[
        bool, typer.Option("--discard-existing", help="Delete all that the cluster has now.")
    ] = False,
    abort: Annotated[
        bool, typer.Option("--abort", help="Give up an unfinished restore; needs no DIR.")
    ] = False,
    key_file: KeyFile = None,
    map_regions: Annotated[
        str | None,
        typer.Option(metavar="OLD=NEW[,…]", help="Create the tables of a region in another one."),
    ] = None,
) -> None:
    """Restore a snapshot or backup into a new cluster of any size. Run it again to resume.

    The cluster serves nobody until it has finished. With --table, only that table is closed.
    """
    if not (directory or abort):
        raise typer.BadParameter("name a snapshot, or the location of backups", param_hint="DIR")

    async def restore_one(db: Database, name: str) -> CommandResult:
        keyring = load_optional_keyring(key_file)
        source = await open_backup_or_point(db, directory, backup, at, cluster, keyring, name)
        progress = Progress(progress_reporter(context), "items")
        done = await restore_table(db, source, name, as_table, overwrite, progress, map_regions)
        report = {"table": done.table, "items": done.items, "created": done.created}
        lines = [f"{done.items:,} items in {done.table}, as of {done.manifest.taken}"]
        note = (
            f"any items that were created in {done.table} after that time are still there; "
            "for an exact copy, drop the table first, or use --as"
        )
        return CommandResult(
            DONE,
            {"directory": directory, **report, "as_of": done.manifest.taken},
            lines,
            (note,) if at and overwrite and not done.created else (),
        )

    async def restore_policy(db: Database) -> CommandResult:
        if (
            table is not None
            or as_table is not None
            or overwrite
            or skip_users
            or map_regions
            or at
        ):
            raise InvalidRequest("--only-users restores no table; omit the other options")
        added = await restore_users(
            db, directory, backup=backup, key_file=key_file, cluster=cluster
        )
        counts = (format_count(count, noun[:-1]) for noun, count in added._asdict().items())
        report = {"directory": directory, **added._asdict()}
        return CommandResult(DONE, report, [f"added {', '.join(counts)}"])

    async def action(db: Database) -> CommandResult:
        if abort:
            if as_table is not None or overwrite or only_users or discard_existing or at:
                raise InvalidRequest("--abort takes only --table, with the table that was written")
            return await _abort(db, table)
        if discard_existing and (only_users or table is not None):
            raise InvalidRequest("--discard-existing applies to a whole cluster; see --overwrite")
        if only_users:
            return await restore_policy(db)
        if table is not None:
            return await restore_one(db, table)
        if as_table is not None or overwrite:
            raise InvalidRequest("--as and --overwrite apply to one table; add --table")
        progress = Progress(progress_reporter(context), "items")
        keyring = load_optional_keyring(key_file)
        source = await open_backup_or_point(db, directory, backup, at, cluster, keyring)
        restored = await restore_source(
            db, source, directory, progress, not skip_users, discard_existing, map_regions
        )
        items, differing = restored.manifest.items, restored.differing
        report = {
            "directory": directory,
            "items": items,
            "differing": differing,
            "as_of": restored.manifest.taken,
        }
        lines = [f"{items:,} items, as of {restored.manifest.taken}"]
        if not differing:
            return CommandResult(DONE, report, lines)
        note = (
            f"{len(differing)} partitions differ from the snapshot; "
            "run `dynamo restore --abort`, check the nodes with `dynamo doctor`, and restore again"
        )
        return CommandResult(NOT_APPLIED, report, lines, (note,))

    run(context, action)


async def _abort(db: Database, table: str | None) -> CommandResult:
    if table is None:
        is_aborted, outcome = await abort_restore(db), "the cluster serves again, without its data"
    else:
        restore = await abort_table_restore(db, table)
        is_aborted, outcome = restore is not None, f"{table} is open, with the items written so far"
        outcome = f"{table} was dropped" if restore and restore.created else outcome
    if not is_aborted:
        subject = "the cluster" if table is None else f"table {table}"
        raise InvalidRequest(f"no restore of {subject} is unfinished; see `dynamo status`")
    return CommandResult(DONE, {"aborted": True, "table": table}, [f"restore aborted: {outcome}"])


def describe_regions(manifest: Manifest) -> dict[str, Scope]:
    """Return the JSON field that says what a copy of a cluster with regions lacks."""
    return {"regions": manifest.regions} if manifest.regions else {}


def describe_lacking(manifest: Manifest) -> tuple[str, ...]:
    """Return a note for each node that could not be read completely."""
    return tuple(f"incomplete data from {node}: {why}" for node, why in manifest.lacking.items())
