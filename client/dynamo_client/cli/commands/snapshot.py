"""`dynamo snapshot`, `dynamo restore` and `dynamo mark-restored`."""

from typing import Annotated, Any

import typer

from dynamo.errors import InvalidRequest
from dynamo.util.quantities import format_count
from dynamo_client import backups
from dynamo_client.backups.processes.pool import PROCESS_COUNTS
from dynamo_client.backups.regions.scope import Scope
from dynamo_client.backups.restoring.restorer import Restored
from dynamo_client.backups.restoring.table_restorer import RestoredTable, abort_table_restore
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.users import RestoredUsers
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import progress_reporter, run
from dynamo_client.database import Database

Directory = Annotated[str, typer.Argument(metavar="DIR", help="The snapshot directory.")]
Processes = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=PROCESS_COUNTS[-1],
        metavar="N",
        help="Share the partitions among N processes. Default: up to 4, by cores and size.",
    ),
]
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
    str | None,
    typer.Option(metavar="ID", help="A backup's id, number or ARN. Default: the newest."),
]
ClusterName = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        metavar="NAME",
        help="In a shared location: a cluster's name or fingerprint, from `dynamo backup list`.",
    ),
]

_TABLE_OPTIONS = ("--as", "--overwrite", "--ignore-ttl")
_REFUSED_OPTIONS = {
    "": (_TABLE_OPTIONS, "{} applies to one table; add --table"),
    "--table": (("--discard-existing",), "{} applies to a whole cluster; see --overwrite"),
    "--only-users": (
        (
            *_TABLE_OPTIONS,
            "--table",
            "--at",
            "--skip-users",
            "--discard-existing",
            "--map-regions",
            "--processes",
        ),
        "--only-users restores no table; omit {}",
    ),
    "--abort": (
        (*_TABLE_OPTIONS, "--at", "--only-users", "--discard-existing", "--processes"),
        "--abort takes only --table, with the table that was written; omit {}",
    ),
}
"""For each form of `dynamo restore`, the options that contradict it, and the error."""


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
        manifest = await backups.snapshot(
            db,
            directory,
            key_file=key_file,
            plaintext=plaintext,
            from_regions=from_regions,
            progress=progress_reporter(context),
        )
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
    backup: Annotated[
        str | None,
        typer.Option(metavar="ID", help="A backup's id, number or ARN: that one, without its log."),
    ] = None,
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
    ignore_ttl: Annotated[
        bool,
        typer.Option("--ignore-ttl", help="With --table: restore the items without their expiry."),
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
    processes: Processes = None,
) -> None:
    """Restore a snapshot or backup into a new cluster of any size. Run it again to resume.

    Without --backup or --at, it restores the newest state, including a continuous backup's log.
    The cluster serves nobody until it has finished. With --table, only that table is closed.
    """
    if not (directory or abort):
        raise typer.BadParameter("name a snapshot, or the location of backups", param_hint="DIR")

    mode = (
        "--abort"
        if abort
        else "--only-users"
        if only_users
        else "--table"
        if table is not None
        else ""
    )
    given = {
        "--at": at is not None,
        "--table": table is not None,
        "--as": as_table is not None,
        "--overwrite": overwrite,
        "--ignore-ttl": ignore_ttl,
        "--only-users": only_users,
        "--skip-users": skip_users,
        "--discard-existing": discard_existing,
        "--map-regions": map_regions is not None,
        "--processes": processes is not None,
    }
    source: dict[str, Any] = {"backup": backup, "key_file": key_file, "cluster": cluster}
    options: dict[str, Any] = source | {
        "at": at,
        "processes": processes,
        "map_regions": map_regions,
        "progress": progress_reporter(context),
    }

    async def action(db: Database) -> CommandResult:
        refused, reason = _REFUSED_OPTIONS[mode]
        if option := next(filter(given.get, refused), None):
            raise InvalidRequest(reason.format(option))
        if abort:
            return await _abort(db, table)
        if only_users:
            return _report_users(directory, await backups.restore_users(db, directory, **source))
        if table is None:
            restored = await backups.restore(
                db, directory, skip_users=skip_users, discard_existing=discard_existing, **options
            )
            return _report_cluster(directory, restored)
        done = await backups.restore_table(
            db,
            directory,
            table,
            as_table=as_table,
            overwrite=overwrite,
            ignore_ttl=ignore_ttl,
            **options,
        )
        return _report_table(directory, done, may_keep_later_items=bool(at) and overwrite)

    run(context, action)


@app.command(name="mark-restored")
def mark_restored(
    context: typer.Context,
    one_instant: Annotated[
        bool,
        typer.Option(
            "--one-instant",
            help="Keep the indexes. Only for copies made while all nodes were stopped, or by one "
            "atomic snapshot; otherwise index queries may miss items.",
        ),
    ] = False,
) -> None:
    """Tell the cluster that its volumes or data directories were restored from copies.

    The items stay as they are. The version numbers of strong items jump forward, existing cursors
    and caches become invalid, and change logs start again. The command waits until the indexes are
    rebuilt.
    """

    async def action(db: Database) -> CommandResult:
        await backups.mark_restored(db, one_instant=one_instant)
        epoch = db.ring().epoch
        line = f"the restore has ended, and any indexes are ready (epoch {epoch})"
        return CommandResult(DONE, {"epoch": epoch}, [line])

    run(context, action)


def _report_cluster(directory: str, restored: Restored) -> CommandResult:
    items, taken, differing = restored.manifest.items, restored.manifest.taken, restored.differing
    report = {"directory": directory, "items": items, "differing": differing, "as_of": taken}
    lines = [f"{items:,} items, as of {taken}"]
    if not differing:
        return CommandResult(DONE, report, lines)
    note = (
        f"{len(differing)} partitions differ from the snapshot; "
        "run `dynamo restore --abort`, check the nodes with `dynamo doctor`, and restore again"
    )
    return CommandResult(NOT_APPLIED, report, lines, (note,))


def _report_table(directory: str, done: RestoredTable, may_keep_later_items: bool) -> CommandResult:
    report = {"table": done.table, "items": done.items, "created": done.created}
    note = (
        f"any items that were created in {done.table} after that time are still there; "
        "for an exact copy, drop the table first, or use --as"
    )
    return CommandResult(
        DONE,
        {"directory": directory, **report, "as_of": done.manifest.taken},
        [f"{done.items:,} items in {done.table}, as of {done.manifest.taken}"],
        (note,) if may_keep_later_items and not done.created else (),
    )


def _report_users(directory: str, added: RestoredUsers) -> CommandResult:
    counts = (format_count(count, noun[:-1]) for noun, count in added._asdict().items())
    report = {"directory": directory, **added._asdict()}
    return CommandResult(DONE, report, [f"added {', '.join(counts)}"])


async def _abort(db: Database, table: str | None) -> CommandResult:
    if table is None:
        is_aborted, outcome = (
            await backups.abort_restore(db),
            "the cluster serves again, without its data",
        )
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
