"""Choose the state that a restore returns: a snapshot, a backup or a restore point.

Invariant: unless the caller names a backup or a time, a restore returns the newest state that the
location holds, or refuses. It never silently settles for less.
"""

import asyncio
from datetime import datetime
from functools import partial
from typing import NamedTuple

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, InvalidRequest
from dynamo.model.restores import RESTORING_FLAG
from dynamo.model.system_tables import is_auxiliary
from dynamo.transactions.storage.layout import name_items
from dynamo_client.backups.continuous.node_logs import read_clock_ms
from dynamo_client.backups.continuous.periods import (
    LAG_MS_MAX,
    LATEST,
    NotRestorable,
    Span,
    Timeline,
    format_time,
    is_restorable,
    to_datetime,
)
from dynamo_client.backups.continuous.replay import (
    load_timeline,
    open_point,
    read_last_users,
    replay_span,
)
from dynamo_client.backups.processes.pool import choose_processes
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.last_copies import find_last_copies
from dynamo_client.backups.repository.layout import Backup
from dynamo_client.backups.repository.spans import find_summary
from dynamo_client.backups.sources import (
    Source,
    choose_backup,
    is_snapshot,
    open_source,
    read_backup,
)
from dynamo_client.database import Database

_TAKEN_PRECISION_MS = 1000
"""A backup's time is rounded down to a second."""


class _State(NamedTuple):
    """A backup, or with `span` a restore point in its log."""

    backup: Backup
    time_ms: int
    span: Span | None = None

    @classmethod
    def of_backup(cls, backup: Backup) -> _State:
        return cls(backup, round(backup.taken.timestamp() * 1000) + _TAKEN_PRECISION_MS - 1)

    @property
    def option(self) -> str:
        """What selects this state explicitly."""
        if self.span is None:
            return f"--backup {self.backup.id}"
        return f"--at {format_time(to_datetime(self.time_ms))}"

    def list_tables(self) -> set[str]:
        if self.span is None:
            return _list_tables(self.backup)
        stretches = self.span.list_stretches()
        return [names for (first_ms, _), names, _ in stretches if first_ms <= self.time_ms][-1]


async def open_backup_or_point(
    db: Database,
    name: str,
    backup: str | None,
    at: datetime | str | None,
    cluster: str | None,
    keyring: Keyring | None,
    table: str | None = None,
    processes: int | None = None,
) -> Source:
    """Read and verify what the options of a restore select. Raises DynamoError."""
    choose = partial(choose_processes, db, processes)
    if at is not None and backup is not None:
        raise InvalidRequest("--at chooses its backup itself; omit --backup")
    if at is not None and at != LATEST:
        return await open_point(db, name, at, keyring, table=table, cluster=cluster, choose=choose)
    if at is None and (backup is not None or is_snapshot(name)):
        backup = await choose_backup(db, name, backup, cluster, is_whole=table is None)
        return await asyncio.to_thread(open_source, name, backup, keyring, choose)
    timeline = await load_timeline(db, name, cluster, is_whole=table is None)
    catalog = timeline.catalog
    now_ms = read_clock_ms(db)

    def open_newest() -> Source:
        if at == LATEST:
            timeline.choose(None, table, now_ms)  # refuses a location without a usable log
        state = _find_newest(timeline, table, now_ms)
        if at is None and table is None:
            _require_every_table(timeline, state)
        if state.span is None:
            source = read_backup(catalog, state.backup, keyring, choose)
        else:
            source = replay_span(catalog, state.span, state.time_ms, keyring, table, choose)
        if at is None:
            _require_filled_tables(source, state, table)
        return source

    return await asyncio.to_thread(open_newest)


async def read_users(
    db: Database, name: str, backup: str | None, cluster: str | None, keyring: Keyring | None
) -> bytes | None:
    """Return the encoded users that the options of a restore select. Raises DynamoError."""
    if backup is not None or is_snapshot(name):
        backup = await choose_backup(db, name, backup, cluster, is_whole=False)
        return (await asyncio.to_thread(open_source, name, backup, keyring)).users
    timeline = await load_timeline(db, name, cluster)
    state = await asyncio.to_thread(_find_newest, timeline, None, read_clock_ms(db))
    # A point has the users even if it lacks some tables.
    later = (span for span, _ in _list_partial_stretches(timeline, state))
    span = max(later, key=lambda each: each.backup.id, default=state.span)
    if span is None:
        return (await asyncio.to_thread(read_backup, timeline.catalog, state.backup, keyring)).users
    return await asyncio.to_thread(read_last_users, timeline.catalog, span, keyring)


def _find_newest(timeline: Timeline, table: str | None, now_ms: int) -> _State:
    """Return the newest state of a table, or for None of the cluster. Blocks."""
    if timeline.list_periods(table):
        span, until_ms = timeline.choose_latest(table, now_ms)
        point = _State(span.backup, until_ms, span)
        state = _find_later_backup(timeline, point, table, now_ms) or point
    else:
        state = _State.of_backup(_find_newest_backup(timeline, table))
    _require_intact_logs(timeline, state)
    return state


def _find_newest_backup(timeline: Timeline, table: str | None) -> Backup:
    """If a lost region has kept `table` out of the newest backup, return the last that has it."""
    catalog = timeline.catalog
    newest = catalog.select(None, timeline.ids)
    if table is None or table in _list_tables(newest):
        return newest
    copies = find_last_copies(catalog.intact(timeline.ids))
    return copies.get(table) or copies.get(name_items(table)) or newest


def _find_later_backup(
    timeline: Timeline, point: _State, table: str | None, now_ms: int
) -> _State | None:
    """There is one if the archiver has given way to a schedule, or had just begun a new span."""
    catalog = timeline.catalog
    is_misdated = point.time_ms > now_ms + LAG_MS_MAX  # The clocks have been set back since.
    for id in reversed(timeline.ids):
        if id <= point.backup.id or not catalog.is_finished(id):
            continue
        if (backup := catalog.backups.get(id)) is not None:
            is_later = is_misdated or _State.of_backup(backup).time_ms >= point.time_ms
            if not (is_later and is_restorable(table, _list_tables(backup), ())):
                continue
        try:
            return _State.of_backup(catalog.select(id, timeline.ids))
        except (CorruptData, LocationError) as error:
            raise type(error)(f"{error}; the last restore point is {point.option}") from None
    return None


def _require_intact_logs(timeline: Timeline, state: _State) -> None:
    """Raise NotRestorable if a damaged log may hold later writes. Blocks."""
    for id, problem in timeline.problems.items():
        if id < state.backup.id:
            summary = find_summary(timeline.catalog.location, id)
            if not (summary and any(each.last_ms > state.time_ms for each in summary.stretches)):
                continue
        raise NotRestorable(
            f"the latest writes cannot be restored, because the log of {id} is unusable: "
            f"{problem}; to restore the last state before the damage, add {state.option}"
        )


def _require_every_table(timeline: Timeline, state: _State) -> None:
    """Raise InvalidRequest if the location has more of some table than this state of all tables."""
    ahead = {name for _, names in _list_partial_stretches(timeline, state) for name in names}
    left_out = find_last_copies(timeline.catalog.intact(timeline.ids)).keys() - state.list_tables()
    for names, problem, remedy in (
        (left_out, "only older backups have", "restore each of those tables"),
        (ahead, "the log has later writes only to", "drop each of those tables, and restore it"),
    ):
        if tables := ", ".join(sorted(name for name in names if not is_auxiliary(name))):
            raise InvalidRequest(
                f"{problem} {tables}; restore the cluster with {state.option}, "
                f"then {remedy} with --table"
            )


def _list_partial_stretches(timeline: Timeline, state: _State) -> list[tuple[Span, set[str]]]:
    """Return the stretches after `state` in which only some tables have points, and those."""
    return [
        (span, names - incomplete)
        for span in timeline.spans
        for (_, last_ms), names, incomplete in span.list_stretches()
        if incomplete and last_ms > state.time_ms
    ]


def _require_filled_tables(source: Source, state: _State, table: str | None) -> None:
    """Raise InvalidRequest if a wanted table was saved while a restore was filling it."""
    for saved in source.manifest.tables:
        name = saved["name"]
        is_wanted = not is_auxiliary(name) if table is None else name in (table, name_items(table))
        if is_wanted and saved.get(RESTORING_FLAG):
            raise InvalidRequest(
                f"table {name} was being restored during the backup, and may lack items; choose an "
                f"earlier state from `dynamo backup list`, or accept this one with {state.option}"
            )


def _list_tables(backup: Backup) -> set[str]:
    return {table["name"] for table in backup.snapshot.tables}
