"""`dynamo backup create|schedule|list|verify|prune`."""

import asyncio
import signal
import sys
import threading
import time
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from dynamo.errors import InvalidRequest
from dynamo.util.durations import duration_ms
from dynamo.util.quantities import format_count
from dynamo_client.backups.keys import choose_keyring, load_optional_keyring
from dynamo_client.backups.progress import Progress
from dynamo_client.backups.repository import retention
from dynamo_client.backups.repository.catalog import INDEX, RECORDS, Backup, Catalog
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.retention import Retention
from dynamo_client.backups.repository.writer import CHAIN_LENGTHS, FULL_EVERY, take_backup
from dynamo_client.cli.application import app
from dynamo_client.cli.commands.snapshot import BackupId, KeyFile, Plaintext, describe_lacking
from dynamo_client.cli.output import DONE, NOT_APPLIED, WRONG_USAGE, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import exit_on_error, finish, progress_reporter, run
from dynamo_client.database import Database

RETRY_S = 60.0
"""The pause after a scheduled backup fails, unless the interval is shorter."""

backup = typer.Typer(help="Take, list, verify and prune incremental backups.", no_args_is_help=True)
app.add_typer(backup, name="backup")

Location = Annotated[
    str, typer.Argument(metavar="LOCATION", help="A directory or s3://BUCKET/PREFIX.")
]
Keep = Annotated[int | None, typer.Option(min=1, metavar="N", help="Keep the newest N backups.")]
KeepFor = Annotated[
    str | None, typer.Option(metavar="AGE", help="Keep the backups younger than this, such as 30d.")
]
FullEvery = Annotated[
    int,
    typer.Option(
        min=1, max=CHAIN_LENGTHS[-1], metavar="N", help="Make every Nth backup a full one."
    ),
]


@backup.command()
def create(
    context: typer.Context,
    location: Location,
    keep: Keep = None,
    keep_for: KeepFor = None,
    full_every: FullEvery = FULL_EVERY,
    key_file: KeyFile = None,
    plaintext: Plaintext = False,
) -> None:
    """Back up the changes since the last backup, then apply --keep and --keep-for."""

    async def action(db: Database) -> CommandResult:
        policy, place = Retention(keep, keep_for), open_location(location)
        keyring = await choose_keyring(db, key_file, plaintext)
        progress = Progress(progress_reporter(context), "items")
        made = await take_backup(db, place, keyring, full_every, progress)
        pruned = await asyncio.to_thread(lambda: retention.prune(Catalog(place), policy))
        report = {**_describe(made), "lacking": made.snapshot.lacking, "pruned": pruned}
        line = (
            f"{made.id}: {report['kind']}, {format_count(made.snapshot.items, 'item')}, "
            f"{format_count(made.changes, 'change')}, {made.stored_bytes:,} bytes"
        )
        lines = [line, *(f"deleted {id}" for id in pruned)]
        return CommandResult(DONE, report, lines, describe_lacking(made.snapshot))

    run(context, action)


@backup.command()
def schedule(
    context: typer.Context,
    location: Location,
    every: Annotated[str, typer.Option(metavar="TIME", help="The interval, such as 15m or 1d.")],
    keep: Keep = None,
    keep_for: KeepFor = None,
    full_every: FullEvery = FULL_EVERY,
    key_file: KeyFile = None,
    plaintext: Plaintext = False,
) -> None:
    """Run `backup create` at an interval, until stopped.

    The first backup is due one interval after the newest existing one. A failed backup is
    reported and tried again within a minute. SIGTERM lets a running backup finish.
    """
    with exit_on_error(context):
        interval_s = _parse_seconds("--every", every)
        Retention(keep, keep_for)
        load_optional_keyring(key_file)
        age_s = _newest_age_s(Catalog(open_location(location)))
    wait_s = 0.0 if age_s is None else min(interval_s - age_s, interval_s)
    is_first = True
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    while not stopping.wait(max(wait_s, 0)):
        started_s, status = time.monotonic(), DONE
        try:
            create(context, location, keep, keep_for, full_every, key_file, plaintext)
        except typer.Exit as ended:
            status = ended.exit_code
        if is_first and status == WRONG_USAGE:
            raise typer.Exit(status)
        is_first = False
        sys.stdout.flush()
        remaining_s = interval_s - (time.monotonic() - started_s)
        wait_s = remaining_s if status == DONE else min(interval_s, RETRY_S)


@backup.command(name="list")
def list_(
    context: typer.Context,
    location: Location,
    max_age: Annotated[
        str | None,
        typer.Option(metavar="AGE", help="Exit with 1 unless a usable backup is this recent."),
    ] = None,
) -> None:
    """List the backups. Exits with 1 if one lacks files. Needs no cluster."""
    with exit_on_error(context):
        limit_s = None if max_age is None else _parse_seconds("--max-age", max_age)
        catalog = Catalog(open_location(location))
    backups = [_describe(each) for each in catalog.intact()]
    columns = ("id", "kind", "cluster", "items", "changes", "bytes", "key")
    rows = [columns, *(tuple(str(each[name]) for name in columns) for each in backups)]
    notes = [f"{id} is unusable: {problem}" for id, problem in catalog.problems.items()]
    age_s = _newest_age_s(catalog)
    if limit_s is not None and (age_s is None or age_s > limit_s):
        notes.append(f"no backup is younger than {max_age}; check `dynamo backup schedule`")
    report = {"backups": backups, "problems": notes}
    status = NOT_APPLIED if notes else DONE
    if not backups and not catalog.problems:
        notes = [f"{location} has no backups; check the path", *notes]
    finish(context, CommandResult(status, report, format_columns(rows), tuple(notes)))


@backup.command()
def verify(
    context: typer.Context, location: Location, backup: BackupId = None, key_file: KeyFile = None
) -> None:
    """Read and check all files of a backup and its ancestors. Needs no cluster."""
    with exit_on_error(context):
        catalog = Catalog(open_location(location))
        chosen = catalog.select(backup)
        keyring = load_optional_keyring(key_file)
        for stream in (RECORDS, INDEX):
            catalog.verify(chosen, stream, keyring)
    line = f"{chosen.id}: intact, {chosen.snapshot.items:,} items"
    finish(context, CommandResult(DONE, _describe(chosen), [line]))


@backup.command()
def prune(
    context: typer.Context,
    location: Location,
    keep: Keep = None,
    keep_for: KeepFor = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Delete nothing.")] = False,
) -> None:
    """Delete old backups, except those that a kept one builds on. Needs no cluster."""
    with exit_on_error(context):
        policy = Retention(keep, keep_for)
        if not policy.is_set:
            raise InvalidRequest("no retention is given; add --keep, --keep-for or both")
        catalog = Catalog(open_location(location))
        if dry_run:
            ids = retention.find_expired(catalog, policy, datetime.now(UTC))
        else:
            ids = retention.prune(catalog, policy)
    lines = [f"{'would delete' if dry_run else 'deleted'} {id}" for id in ids]
    report = {"pruned": ids, "dry_run": dry_run}
    finish(context, CommandResult(DONE, report, lines or ["nothing to delete"]))


def _describe(backup: Backup) -> dict[str, Any]:
    return {
        "id": backup.id,
        "kind": "incremental" if backup.parent else "full",
        "parent": backup.parent,
        "taken": backup.snapshot.taken,
        "cluster": backup.snapshot.cluster[:8],
        "tables": [table["name"] for table in backup.snapshot.tables],
        "items": backup.snapshot.items,
        "changes": backup.changes,
        "bytes": backup.stored_bytes,
        "key": backup.key or "none",
    }


def _newest_age_s(catalog: Catalog) -> float | None:
    intact = catalog.intact()
    return (datetime.now(UTC) - intact[-1].taken).total_seconds() if intact else None


def _parse_seconds(option: str, text: str) -> float:
    try:
        return duration_ms(text) / 1000
    except ValueError as error:
        raise InvalidRequest(f"{option}: {error}") from None
