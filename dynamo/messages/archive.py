"""Messages of continuous backup.

FollowLog, MarkLog, StopArchive ─▶ LogPosition
ReportTables, ReportTrial ───────▶ LogPosition
ReadLog ─────────────────────────▶ LogPage

See design/backups.md#continuous-backup.
"""

from typing import Any, NamedTuple

from dynamo.messages.permissions import CLUSTER_ADMIN, READ_CLUSTER, unaudited
from dynamo.messages.registry import declare
from dynamo.messages.validation import are_all, are_records
from dynamo.model.table_config import TABLES_MAX
from dynamo.model.types import Actor, ItemKey, TableId

NAME_CHARS_MAX = 1024
"""Of a location's name, and of a reported problem."""
NO_TRIALS = -1
HOLD_MS = 3000.0
"""The longest time for which an archiver delays the writes of transactional tables."""
RENEW, HOLD, MARK, RESUME = range(4)
"""The steps of `MarkLog`. A restore point takes all four if there are transactional tables."""


def join_stream(name: str, lease: str) -> str:
    """Return the `stream` of a position that was offered under `lease`."""
    return f"{name}#{lease}" if lease else name


def split_stream(stream: str) -> tuple[str, str]:
    """Return the log's name, and the lease or an empty string."""
    name, _, lease = stream.partition("#")
    return name, lease


def _has_short_names(raw: tuple[Any, ...]) -> bool:
    return 0 < len(raw[2]) <= NAME_CHARS_MAX and len(raw[3]) <= 64


class FollowLog(NamedTuple):
    """Keep the log for `archive`, and lease it to `archiver` unless one with a lower name runs."""

    kind: int
    id: int
    archive: str
    archiver: str


FOLLOW_LOG = declare(
    FollowLog,
    300,
    check=_has_short_names,
    from_clients=True,
    permission=CLUSTER_ADMIN,
    expires=True,
)


class MarkLog(NamedTuple):
    """Renew the lease, take a step towards a restore point, and report progress.

    The archive has the groups of `stream` up to `archived`. Its latest restorable time is `lag_ms`
    ago, or unknown if that is negative.
    """

    kind: int
    id: int
    archive: str
    archiver: str
    step: int
    stream: str
    archived: int
    lag_ms: int


MARK_LOG = declare(
    MarkLog,
    301,
    check=lambda raw: RENEW <= raw[4] <= RESUME and raw[6] >= 0,
    from_clients=True,
    permission=unaudited(CLUSTER_ADMIN),
)


class StopArchive(NamedTuple):
    """Stop keeping the log for `archive`, unless an archiver is running."""

    kind: int
    id: int
    archive: str


STOP_ARCHIVE = declare(StopArchive, 302, from_clients=True, permission=CLUSTER_ADMIN, expires=True)


class LogPosition(NamedTuple):
    """Every write that the node has acknowledged is in the groups of `stream` up to `position`.

    `archiver` holds the lease, if anyone does. `was_held` tells whether its hold had lasted until
    this request. `policy` changes whenever the users and roles do. After HOLD and MARK, `stream`
    includes the lease (`join_stream`).
    """

    kind: int
    id: int
    archiver: str
    was_held: bool
    stream: str
    position: int
    actor: Actor
    epoch: int
    policy: int


LOG_POSITION = declare(LogPosition, 303)


class ReadLog(NamedTuple):
    """Request the records after one group and up to another, of `tables` or else of all.

    If `stream` includes a lease that was not offered `until_group`, the node reports a gap.
    """

    kind: int
    id: int
    stream: str
    after_group: int
    until_group: int
    tables: tuple[TableId, ...]


READ_LOG = declare(
    ReadLog,
    304,
    check=lambda raw: 0 <= raw[3] <= raw[4] and are_all(raw[5], int),
    from_clients=True,
    permission=unaudited(READ_CLUSTER),
)


class LogPage(NamedTuple):
    """Records, hints and registers up to group `upto`. `reaches` is false if groups are gone."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    upto: int
    reaches: bool


LOG_PAGE = declare(LogPage, 305, check=lambda raw: are_records(raw[2]))


def _are_table_names(names: tuple[Any, ...]) -> bool:
    return (
        len(names) <= TABLES_MAX
        and are_all(names, str)
        and all(len(name) <= NAME_CHARS_MAX for name in names)
    )


def _has_short_texts(raw: tuple[Any, ...]) -> bool:
    return 0 < len(raw[2]) <= NAME_CHARS_MAX and len(raw[3]) <= NAME_CHARS_MAX


class ReportTables(NamedTuple):
    """Say why `archive` is behind, if it is, and which of this node's tables it has `skipped`.

    `missed` are those that were not excluded on purpose. A standby reports there the tables that it
    would take, but the working archiver does not. The report lapses after `valid_ms`.
    """

    kind: int
    id: int
    archive: str
    problem: str
    skipped: tuple[str, ...]
    missed: tuple[str, ...]
    is_standby: bool
    valid_ms: int


REPORT_TABLES = declare(
    ReportTables,
    306,
    check=lambda raw: _has_short_texts(raw) and all(map(_are_table_names, raw[4:6])),
    from_clients=True,
    permission=unaudited(CLUSTER_ADMIN),
    expires=True,
)


class ReportTrial(NamedTuple):
    """Record why the last trial restore from `archive` failed, or else an empty string.

    The next result is overdue after `due_in_ms`. With NO_TRIALS, the node forgets the last one.
    """

    kind: int
    id: int
    archive: str
    failure: str
    due_in_ms: int


REPORT_TRIAL = declare(
    ReportTrial,
    307,
    check=lambda raw: _has_short_texts(raw) and raw[4] >= NO_TRIALS,
    from_clients=True,
    permission=unaudited(CLUSTER_ADMIN),
    expires=True,
)
