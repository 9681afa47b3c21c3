"""For each table, the latest time that a location can restore (design/backups.md#verification).

Every report about a location derives from this figure: `backup list` and its `--max-age`,
`backup verify`, trial restores, and through the archiver `doctor`, the metrics and the alerts.

Invariant: a time counts only if its backup, that backup's ancestors and the log up to it have all
their files and no recorded damage. A trial restore proves their content.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import NamedTuple

from dynamo.model.restores import RESTORING_FLAG
from dynamo.model.system_tables import ITEMS_PREFIX, is_auxiliary, is_shortened
from dynamo_client.backups.continuous.periods import Span, Timeline, format_time, to_datetime
from dynamo_client.backups.regions.scope import Reason
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.layout import SUMMARY, Backup
from dynamo_client.backups.repository.monitoring import CLOCK_SKEW_S
from dynamo_client.backups.repository.spans import Summary, find_summary


class Latest(NamedTuple):
    """A time, and the backup that a restore to it starts from."""

    time_ms: int
    backup: str
    is_point: bool
    """Whether it is a restore point in that backup's log, rather than the backup itself."""

    @property
    def time(self) -> str:
        return format_time(to_datetime(self.time_ms))


class Restorable:
    """The figure of one cluster. Times that a wrong clock has dated ahead do not count."""

    def __init__(self, now_ms: int) -> None:
        self.now_ms = now_ms
        self.skipped: Mapping[str, Reason] = {}
        """The tables that the newest backup or point leaves out."""
        self.newest: Latest | None = None
        """The latest time of any table, or of a cluster without tables."""
        self._taken: set[str] = set()
        self._latest: dict[str, Latest] = {}
        self._state_ms = self._since_ms = 0

    @property
    def tables(self) -> dict[str, Latest | None]:
        """The cluster's tables as last seen, except those that are excluded on purpose."""
        missed = (name for name, reason in self.skipped.items() if reason != "excluded")
        names = sorted(name for name in {*self._taken, *missed} if not is_auxiliary(name))
        return {name: self._latest.get(name) for name in names}

    @property
    def own_tables(self) -> dict[str, Latest | None]:
        """`tables` without those of other regions, which another location may have."""
        tables = self.tables.items()
        return {name: each for name, each in tables if self.skipped.get(name) != "elsewhere"}

    def measure_lag_ms(self) -> int | None:
        """Return the age of the own table that is furthest behind; None without any backup.

        A table that cannot be restored at all is as old as the first backup.
        """
        found = [*self.own_tables.values()] or [self.newest]
        oldest_ms = min(each.time_ms if each else self._since_ms for each in found)
        return max(self.now_ms - oldest_ms, 0) if oldest_ms else None

    def is_recent(self, latest: Latest | None, limit_ms: float) -> bool:
        return latest is not None and self.now_ms - latest.time_ms <= limit_ms

    def add_backup(self, backup: Backup, *, is_intact: bool = True) -> None:
        saved, taken_ms = backup.snapshot, round(backup.taken.timestamp() * 1000)
        if self._is_ahead(taken_ms):
            return
        self._since_ms = min(self._since_ms or taken_ms, taken_ms)
        names = {table["name"] for table in saved.tables if not table.get(RESTORING_FLAG)}
        self._note_state(taken_ms, names, saved.regions["skipped"] if saved.regions else {})
        if is_intact:
            self._offer(names, Latest(taken_ms, backup.id, is_point=False))

    def add_span(self, span: Span) -> None:
        """Add the points of a span whose backup is intact, and which has all its chunks."""
        self._note_summary(span.backup, span.summary)
        for (_, last_ms), names, incomplete in span.list_stretches():
            if not self._is_ahead(last_ms) and (names - incomplete or not names):
                self._offer(names - incomplete, Latest(last_ms, span.backup.id, is_point=True))

    def add_location(self, catalog: Catalog, ids: Sequence[str]) -> None:
        """Add a cluster's backups, and as few of their logs as decide the figure. Blocks."""
        backups = [catalog.backups[id] for id in ids if id in catalog.backups]
        for backup in backups:
            self.add_backup(backup, is_intact=backup.id not in catalog.problems)
        logged = [each for each in backups if f"{each.id}/{SUMMARY}" in catalog.files[each.id]]
        for backup in logged[-1:]:  # Even an unusable log tells which tables there are.
            if summary := find_summary(catalog.location, backup.id):
                self._note_summary(backup, summary)
        pending = {*self.tables}
        for backup in reversed(logged):
            skipped = backup.snapshot.regions["skipped"] if backup.snapshot.regions else {}
            if backup is not logged[-1] and pending.issubset(skipped):
                continue
            timeline = Timeline(catalog, [backup.id])
            timeline.drop_spans_with_missing_chunks()
            for span in timeline.spans:
                self.add_span(span)
                for (_, last_ms), names, incomplete in span.list_stretches():
                    pending -= set() if self._is_ahead(last_ms) else names - incomplete

    def _note_summary(self, backup: Backup, summary: Summary) -> None:
        if summary.stretches and not self._is_ahead(last_ms := summary.stretches[-1].last_ms):
            *_, (_, names, _) = Span(backup, summary).list_stretches()
            skipped = backup.snapshot.regions["skipped"] if backup.snapshot.regions else {}
            skipped = skipped if summary.skipped is None else summary.skipped
            self._note_state(last_ms, names, {n: skipped[n] for n in skipped.keys() - names})

    def _note_state(self, time_ms: int, names: set[str], skipped: Mapping[str, Reason]) -> None:
        if time_ms >= self._state_ms or self._is_ahead(self._state_ms):
            self._state_ms, self._taken, self.skipped = time_ms, names, skipped

    def _offer(self, names: Iterable[str], latest: Latest) -> None:
        self.newest = self._choose(self.newest, latest)
        for name in names:
            self._latest[name] = self._choose(self._latest.get(name), latest)

    def _choose(self, known: Latest | None, other: Latest) -> Latest:
        return other if known is None or self._is_ahead(known.time_ms) else max(known, other)

    def _is_ahead(self, time_ms: int) -> bool:
        return time_ms > self.now_ms + 1000 * CLOCK_SKEW_S


def find_restorable(catalog: Catalog, ids: Sequence[str], now_ms: int) -> Restorable:
    """Return the figure of the cluster with these backups. Blocks."""
    restorable = Restorable(now_ms)
    restorable.add_location(catalog, ids)
    return restorable


def describe_times(tables: Mapping[str, Latest | None]) -> list[str]:
    """Return a line for each group of tables with the same latest time, oldest first."""
    groups: dict[Latest | None, list[str]] = {}
    for name, latest in sorted(tables.items(), key=lambda each: each[1].time_ms if each[1] else 0):
        groups.setdefault(latest, []).append(_name_for_restore(name, tables))
    return [
        f"{', '.join(sorted(names))}: "
        + (f"latest restorable time {latest.time}" if latest else "no restorable time")
        for latest, names in groups.items()
    ]


def _name_for_restore(stored: str, tables: Container[str]) -> str:
    """Return a transactional table's own name, if `restore --table` finds it by that."""
    name = stored.removeprefix(ITEMS_PREFIX)
    return stored if name in tables or is_shortened(name) else name


def describe_overdue(restorable: Restorable, limit_ms: float, limit: str) -> str | None:
    """Return a sentence unless every table can be restored to a time within the limit."""
    if not restorable.is_recent(restorable.newest, limit_ms):
        return (
            f"no backup is younger than {limit}, nor is a restore point; "
            "check `dynamo backup schedule` and the clocks"
        )
    tables = restorable.tables.items()
    if not (late := [name for name, each in tables if not restorable.is_recent(each, limit_ms)]):
        return None
    return (
        f"no backup younger than {limit} has {', '.join(late)}, nor has a restore point; "
        "check the nodes and regions, or choose the tables with --from-regions"
    )
