"""`dynamo backup create|schedule|stop|list|verify|prune|delete`."""

import asyncio
import signal
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import Annotated, Any, NoReturn

import typer

from dynamo.encryption.keyring import Keyring
from dynamo.errors import DynamoError, InvalidRequest, Unavailable
from dynamo.toolkit.inputs.errors import warn
from dynamo.toolkit.process.platforms import wait_interruptibly
from dynamo.toolkit.process.signals import list_termination_signals
from dynamo.util.durations import duration_ms
from dynamo.util.quantities import format_count
from dynamo_client.backups import stop_continuous
from dynamo_client.backups.continuous.archiver import EVERY, Archiver
from dynamo_client.backups.continuous.periods import Timeline, format_time
from dynamo_client.backups.continuous.replay import verify_log
from dynamo_client.backups.continuous.restorable import (
    Restorable,
    describe_overdue,
    describe_times,
    find_restorable,
)
from dynamo_client.backups.continuous.trials import TrialSchedule, run_trial
from dynamo_client.backups.keys import choose_keyring, load_optional_keyring
from dynamo_client.backups.processes.pool import choose_processes
from dynamo_client.backups.regions.scope import describe_gaps
from dynamo_client.backups.repository import retention
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Cluster, Clusters, identify
from dynamo_client.backups.repository.deletion import delete_backups, find_descendants
from dynamo_client.backups.repository.layout import USERS, Backup
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.monitoring import find_age_s, is_superseded
from dynamo_client.backups.repository.retention import Retention
from dynamo_client.backups.repository.verification import verify_backup
from dynamo_client.backups.repository.writer import CHAIN_LENGTHS, FULL_EVERY, take_backup
from dynamo_client.cli.application import app
from dynamo_client.cli.commands.snapshot import (
    BackupId,
    ClusterName,
    FromRegions,
    KeyFile,
    Plaintext,
    Processes,
    describe_lacking,
    describe_regions,
)
from dynamo_client.cli.on_demand_backups import add_on_demand, delete_on_demand, verify_on_demand
from dynamo_client.cli.output import DONE, NOT_APPLIED, WRONG_USAGE, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import exit_on_error, finish, progress_reporter, run, show
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress

RETRY_S = 60.0
"""The pause after a scheduled backup fails, unless the interval is shorter."""
RECONNECT_S = 5.0
LAST_POINT_S = 5.0
"""How long a stopping archiver tries to store a last restore point."""

backup = typer.Typer(help="Take, list, verify and prune incremental backups.", no_args_is_help=True)
app.add_typer(backup, name="backup")

Location = Annotated[
    str, typer.Argument(metavar="LOCATION", help="A directory or s3://BUCKET/PREFIX.")
]
Keep = Annotated[int | None, typer.Option(min=1, metavar="N", help="Keep the newest N backups.")]
KeepFor = Annotated[
    str | None, typer.Option(metavar="AGE", help="Keep the backups younger than this, such as 30d.")
]
DeleteVersions = Annotated[
    bool,
    typer.Option(
        "--delete-versions", help="In a versioned bucket, also free the space of deleted backups."
    ),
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
    delete_versions: DeleteVersions = False,
    from_regions: FromRegions = None,
    processes: Processes = None,
) -> None:
    """Back up the changes since the last backup, then apply --keep and --keep-for."""
    with exit_on_error(context):
        policy = Retention(keep, keep_for, delete_versions)
    run(
        context,
        _Job(
            context, location, policy, full_every, key_file, plaintext, from_regions, processes
        ).back_up,
    )


@backup.command()
def schedule(
    context: typer.Context,
    location: Location,
    every: Annotated[
        str | None,
        typer.Option(
            metavar="TIME", help=f"The interval, such as 15m or 1d. With --continuous: {EVERY}."
        ),
    ] = None,
    continuous: Annotated[
        bool, typer.Option("--continuous", help="Also archive every write, for `restore --at`.")
    ] = False,
    trial_every: Annotated[
        str | None,
        typer.Option(
            metavar="TIME",
            help="Run `backup verify --trial` this often, such as 1d; `doctor` shows the result.",
        ),
    ] = None,
    keep: Keep = None,
    keep_for: KeepFor = None,
    full_every: FullEvery = FULL_EVERY,
    key_file: KeyFile = None,
    plaintext: Plaintext = False,
    delete_versions: DeleteVersions = False,
    from_regions: FromRegions = None,
    processes: Processes = None,
) -> None:
    """Run `backup create` at an interval, until stopped.

    The first backup is due one interval after the cluster's newest one. A failed backup is
    reported and tried again within a minute. SIGTERM lets a running backup finish.

    With --continuous, you may run this command several times for one location. One process works,
    and the others stand by. In this mode, SIGTERM stores a last restore point and abandons a
    running backup.
    """
    with exit_on_error(context):
        if every is None and not continuous:
            raise InvalidRequest("no interval is given; add --every, or --continuous")
        interval_s = _parse_seconds("--every", every := EVERY if every is None else every)
        policy = Retention(keep, keep_for, delete_versions)
        trials = None
        if trial_every is not None:
            _parse_seconds("--trial-every", trial_every)
            trials = TrialSchedule(location, trial_every, key_file, partial(_show_trial, context))
        load_optional_keyring(key_file)
        catalog = Catalog(open_location(location))
        clusters = Clusters(catalog)
    job = _Job(context, location, policy, full_every, key_file, plaintext, from_regions, processes)
    if continuous:
        _archive_until_stopped(job, every, trial_every)
    wait_s, is_first, may_wait = 0.0, True, True

    async def back_up_if_due(db: Database) -> CommandResult:
        own = clusters.find_running(identify(await db.status())) if may_wait else None
        age_s = None if own is None else find_age_s(catalog, own)
        if age_s is not None and age_s < interval_s:
            await run_trial_if_due(db)
            raise _NotDue(min(interval_s - age_s, interval_s))
        result = await job.back_up(db)
        await run_trial_if_due(db)
        return result

    async def run_trial_if_due(db: Database) -> None:
        if trials is not None:
            try:
                await trials.run_if_due(db, interval_s)
            except DynamoError as error:
                warn(location, f"`doctor` will not show the trial restore: {error}")

    stopping = threading.Event()
    _set_on_termination(stopping)
    while not wait_interruptibly(stopping.wait, max(wait_s, 0)):
        started_s, status = time.monotonic(), DONE
        try:
            run(context, back_up_if_due)
        except _NotDue as early:
            wait_s, may_wait = early.wait_s, False
            continue
        except typer.Exit as ended:
            status = ended.exit_code
        if is_first and status == WRONG_USAGE:
            raise typer.Exit(status)
        is_first = may_wait = False
        sys.stdout.flush()
        remaining_s = interval_s - (time.monotonic() - started_s)
        wait_s = remaining_s if status == DONE else min(interval_s, RETRY_S)


@backup.command()
def stop(context: typer.Context, location: Location) -> None:
    """End a continuous backup for good, after its archivers have stopped. Its files stay.

    Until you run this, the nodes keep their log for the backup, and report it as stalled.
    Afterwards they also no longer expect trial restores of this location.
    """

    async def action(db: Database) -> CommandResult:
        await stop_continuous(db, location)
        return CommandResult(DONE, {"stopped": location}, [f"no log is kept for {location}"])

    run(context, action)


@backup.command(name="list")
def list_(
    context: typer.Context,
    location: Location,
    max_age: Annotated[
        str | None,
        typer.Option(
            metavar="AGE",
            help="Exit with 1 unless every table can be restored to a time this recent.",
        ),
    ] = None,
    cluster: ClusterName = None,
    table: Annotated[
        str | None, typer.Option(metavar="NAME", help="Show this table's restorable periods.")
    ] = None,
) -> None:
    """List the backups, each table's latest restorable time, and the periods. Needs no cluster.

    Exits with 1 on known damage. A directory that does not exist is reported, but fails only with
    --max-age, so that a script can list before its first backup.
    """
    with exit_on_error(context):
        limit_s = None if max_age is None else _parse_seconds("--max-age", max_age)
        catalog = Catalog(open_location(location))
        clusters = Clusters(catalog)
        chosen = None if cluster is None else clusters.choose(cluster)
        ids, listed = clusters.list_candidates(chosen), [chosen] if chosen else clusters.all
        figures = [(each, find_restorable(catalog, each.ids, _read_clock_ms())) for each in listed]
        periods, damage = _list_periods(catalog, listed, table)
    columns = ("id", "kind", "cluster", "items", "changes", "bytes", "key")
    backups, rows = [], list[tuple[str, ...]]([columns])
    for each in catalog.intact(ids):
        owner = clusters.find_owner(each.id)
        backups.append(_describe(each) | _describe_owner(owner))
        rows.append(tuple(str((backups[-1] | {"cluster": owner})[name]) for name in columns))
    unusable = [id for id in ids if id in catalog.problems]
    overdue = [] if limit_s is None else _list_overdue(figures, limit_s, str(max_age))
    is_failing = overdue or not all(is_superseded(catalog, clusters, id) for id in unusable)
    notes = [*(f"{id} is unusable: {catalog.problems[id]}" for id in unusable), *overdue]
    is_failing, notes = is_failing or damage, [*notes, *damage]
    tables = [row | _describe_owner(each) for each, it in figures for row in _describe_tables(it)]
    report = {"backups": backups, "latest": tables, "periods": periods, "problems": notes}
    status = NOT_APPLIED if is_failing else DONE
    gaps = [
        f"{each.id}: {gap}"
        for each in catalog.intact(ids)
        for gap in describe_gaps(each.snapshot.regions, with_excluded=True)
    ]
    restorable = [
        f"restorable from {each['start']} to {each['end']}"
        + (f" (cluster {each['cluster_label']})" if len(listed) > 1 else "")
        for each in periods
    ]
    if table is not None and not periods:
        notes = [*notes, f"table {table} has no restorable period"]
    times = [
        line + (f" (cluster {each.label})" if len(listed) > 1 else "")
        for each, figure in figures
        for line in describe_times(figure.tables)
    ]
    lines = [*format_columns(rows), *gaps, *times, *restorable]
    result = CommandResult(status, report, lines, tuple(notes))
    finish(context, add_on_demand(result, location, cluster, table, bool(backups or unusable)))


@backup.command()
def verify(
    context: typer.Context,
    location: Location,
    backup: BackupId = None,
    key_file: KeyFile = None,
    cluster: ClusterName = None,
    trial: Annotated[
        bool,
        typer.Option(
            "--trial", help="Also replay and decode each table's latest state, as a restore would."
        ),
    ] = False,
    processes: Processes = None,
) -> None:
    """Read and check all files of a backup, its ancestors and its log. Needs no cluster.

    Without --backup, it checks the newest backup, and any other that is needed to restore a table
    to its latest restorable time. Damage is recorded in the location, where `backup list` and the
    archiver find it.
    """
    with exit_on_error(context):
        if result := verify_on_demand(location, backup, cluster, key_file):
            if trial:
                raise InvalidRequest("an on-demand backup has no trial restore; omit --trial")
            if processes not in (None, 1):
                raise InvalidRequest("one process verifies an on-demand backup; omit --processes")
            finish(context, result)
        catalog = Catalog(open_location(location))
        clusters = Clusters(catalog)
        chosen = clusters.select(backup, cluster)
        owner = None if backup is not None else clusters.choose(cluster)
        ids, keyring = owner.ids if owner else [chosen.id], load_optional_keyring(key_file)
        lines = [_verify(catalog, chosen, keyring, processes)]
        catalog = catalog.reload()  # A verification may have cleared a finding.
        figure = find_restorable(catalog, ids, _read_clock_ms())
        needed = {each.backup for each in figure.own_tables.values() if each} - {chosen.id}
        lines += [
            _verify(catalog, catalog.backups[id], keyring, processes) for id in sorted(needed)
        ]
        report = _describe(chosen) | {"latest": _describe_tables(figure)}
        lines += describe_times(figure.tables)
        if trial:
            report["trial_records"] = records = run_trial(catalog, figure, keyring)
            lines.append(f"trial restore: passed, {format_count(records, 'record')}")
    finish(context, CommandResult(DONE, report, lines))


@backup.command()
def prune(
    context: typer.Context,
    location: Location,
    keep: Keep = None,
    keep_for: KeepFor = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Delete nothing.")] = False,
    cluster: ClusterName = None,
    delete_versions: DeleteVersions = False,
) -> None:
    """Verify the newest backup, then delete old ones that no kept one needs. Needs no cluster."""
    with exit_on_error(context):
        policy = Retention(keep, keep_for, delete_versions)
        if not policy.is_set:
            raise InvalidRequest("no retention is given; add --keep, --keep-for or both")
        catalog = Catalog(open_location(location))
        chosen = Clusters(catalog).choose(cluster)
        known = len(catalog.problems)
        ids = retention.prune(catalog, policy, chosen, dry_run=dry_run)
    status = DONE if len(catalog.problems) == known else NOT_APPLIED
    lines = [f"{'would delete' if dry_run else 'deleted'} {id}" for id in ids]
    report = {"pruned": ids, "dry_run": dry_run}
    finish(context, CommandResult(status, report, lines or ["nothing to delete"]))


@backup.command()
def delete(
    context: typer.Context,
    location: Location,
    backup: Annotated[
        str | None, typer.Option(metavar="ID", help="This backup and those that build on it.")
    ] = None,
    cluster: ClusterName = None,
    yes: Annotated[bool, typer.Option("--yes", help="Delete them; else only name them.")] = False,
    delete_versions: DeleteVersions = False,
) -> None:
    """Delete a damaged or on-demand backup, or all of a retired cluster. Needs no cluster."""
    with exit_on_error(context):
        options = {"yes": yes, "delete_versions": delete_versions}
        if result := delete_on_demand(location, backup, cluster, **options):
            finish(context, result)
        catalog = Catalog(open_location(location))
        clusters = Clusters(catalog)
        chosen = None if cluster is None else clusters.choose(cluster)
        if backup is not None:
            selected: tuple[str, ...] = (catalog.find(backup, clusters.list_candidates(chosen)),)
        elif chosen is not None:
            selected = chosen.ids
        else:
            raise InvalidRequest("nothing is selected; add --backup or --cluster")
        ids = find_descendants(catalog, selected)
        if not yes:
            raise InvalidRequest(f"this would delete {', '.join(ids)}; add --yes to do so")
        delete_backups(catalog, ids, delete_versions=delete_versions)
    finish(context, CommandResult(DONE, {"deleted": ids}, [f"deleted {id}" for id in ids]))


@dataclass(frozen=True)
class _Job:
    """The options of `create` and `schedule`."""

    context: typer.Context
    location: str
    policy: Retention
    full_every: int
    key_file: str | None
    plaintext: bool
    from_regions: str | None
    processes: int | None

    async def back_up(self, db: Database) -> CommandResult:
        place = open_location(self.location)
        keyring = await choose_keyring(db, self.key_file, self.plaintext)
        progress = Progress(progress_reporter(self.context), "items")
        made = await take_backup(
            db,
            place,
            keyring,
            self.full_every,
            progress,
            self.from_regions,
            processes=self.processes,
        )
        pruned = await asyncio.to_thread(retention.prune_after_backup, place, self.policy, made)
        return _report_backup(made, pruned)

    async def archive(self, db: Database, every: str, trial_every: str | None) -> CommandResult:
        """Run an archiver until SIGTERM."""
        archiver = Archiver(
            db,
            self.location,
            every=every,
            retention=self.policy,
            key_file=self.key_file,
            plaintext=self.plaintext,
            from_regions=self.from_regions,
            full_every=self.full_every,
            processes=self.processes,
            on_backup=lambda made, pruned: show(self.context, _report_backup(made, pruned)),
            trial_every=trial_every,
            on_trial=partial(_show_trial, self.context),
        )
        stopping = asyncio.Event()
        for number in list_termination_signals():
            with suppress(NotImplementedError):  # Windows sends no such signal
                asyncio.get_running_loop().add_signal_handler(number, stopping.set)
        tasks = [asyncio.create_task(archiver.run()), asyncio.create_task(stopping.wait())]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if tasks[0].done():
            await tasks[0]
        if archiver.is_active:
            with suppress(Unavailable):
                await archiver.flush(LAST_POINT_S)
        tasks[0].cancel()
        await asyncio.wait(tasks)
        return CommandResult(DONE, {"stopped": True}, [])


def _archive_until_stopped(job: _Job, every: str, trial_every: str | None) -> NoReturn:
    """Wait for a cluster that is not up yet, as a schedule does."""
    stopping = threading.Event()
    while True:
        try:
            run(job.context, lambda db: job.archive(db, every, trial_every))
        except typer.Exit as ended:
            if ended.exit_code in (DONE, WRONG_USAGE):
                raise
        _set_on_termination(stopping)
        if wait_interruptibly(stopping.wait, RECONNECT_S):
            raise typer.Exit(DONE)


def _set_on_termination(stopping: threading.Event) -> None:
    for number in list_termination_signals():
        signal.signal(number, lambda *_: stopping.set())


def _report_backup(made: Backup, pruned: list[str]) -> CommandResult:
    report = {**_describe(made), "lacking": made.snapshot.lacking, "pruned": pruned}
    line = (
        f"{made.id}: {report['kind']}, {format_count(made.snapshot.items, 'item')}, "
        f"{format_count(made.changes, 'change')}, {made.stored_bytes:,} bytes"
    )
    listed, read = made.check.listed_bytes, made.check.read_bytes
    report |= {"ancestor_bytes": listed, "ancestor_bytes_verified": read}
    if made.parent:
        line += f"; verified {read:,} of its ancestors' {listed:,} bytes"
        line += ", and the sizes and modification times of the rest" if read < listed else ""
    lines = [line, *(f"deleted {id}" for id in pruned)]
    return CommandResult(DONE, report, lines, describe_lacking(made.snapshot))


def _show_trial(context: typer.Context, failure: str) -> None:
    report = {"trial": "failed" if failure else "passed", "problem": failure}
    lines, notes = [f"trial restore: {report['trial']}"], (failure,) if failure else ()
    show(context, CommandResult(DONE, report, lines, notes))


def _verify(
    catalog: Catalog, backup: Backup, keyring: Keyring | None, processes: int | None
) -> str:
    processes = choose_processes(None, processes, backup.snapshot.bytes)
    verify_backup(catalog, backup, keyring, processes)
    points = verify_log(catalog, backup.id, keyring)
    line = f"{backup.id}: intact, {backup.snapshot.items:,} items"
    return line if points is None else f"{line}, {format_count(points, 'restore point')}"


def _list_overdue(
    figures: list[tuple[Cluster, Restorable]], limit_s: float, limit: str
) -> list[str]:
    """Return a sentence for each cluster that is overdue. A location without any is, too."""
    if len(figures) <= 1:
        figure = figures[0][1] if figures else Restorable(_read_clock_ms())
        return [*filter(None, [describe_overdue(figure, 1000 * limit_s, limit)])]
    return [
        f"cluster {cluster}: {problem}, or watch only another with --cluster"
        for cluster, figure in figures
        if (problem := describe_overdue(figure, 1000 * limit_s, limit))
    ]


def _describe_tables(restorable: Restorable) -> list[dict[str, Any]]:
    return [
        {
            "table": name,
            "time": each.time if each else None,
            "backup": each.backup if each else None,
        }
        for name, each in restorable.tables.items()
    ]


def _read_clock_ms() -> int:
    """These commands have no cluster to ask for the time."""
    return round(datetime.now(UTC).timestamp() * 1000)


def _list_periods(
    catalog: Catalog, clusters: list[Cluster], table: str | None
) -> tuple[list[dict[str, str]], list[str]]:
    """Return the restorable periods, and a sentence for each damaged log."""
    periods, damage = [], []
    for cluster in clusters:
        timeline = Timeline(catalog, cluster.ids)
        timeline.drop_spans_with_missing_chunks()
        periods += [
            {"start": format_time(start), "end": format_time(end), **_describe_owner(cluster)}
            for start, end in timeline.list_periods(table)
        ]
        damage += [
            f"the log of {id} is unusable: {problem}"
            for id, problem in timeline.problems.items()
            if id not in catalog.problems
        ]
    return periods, damage


class _NotDue(Exception):
    """The cluster has a backup that is younger than the schedule's interval."""

    def __init__(self, wait_s: float) -> None:
        self.wait_s = wait_s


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
        "has_users": USERS in backup.parts,
        **describe_regions(backup.snapshot),
    }


def _describe_owner(cluster: Cluster | None) -> dict[str, str]:
    return {"cluster_label": cluster.label, "cluster_name": cluster.origin.name} if cluster else {}


def _parse_seconds(option: str, text: str) -> float:
    try:
        return duration_ms(text) / 1000
    except ValueError as error:
        raise InvalidRequest(f"{option}: {error}") from None
