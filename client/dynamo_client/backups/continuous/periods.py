"""The periods to which a cluster or a table can be restored, from the spans' summaries."""

from collections.abc import Collection, Iterable, Sequence
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from dynamo.errors import DynamoError, InvalidRequest
from dynamo.transactions.storage.layout import name_items
from dynamo.util.durations import duration_ms
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.files import LocationOutage
from dynamo_client.backups.repository.layout import SUMMARY, Backup, name_mark
from dynamo_client.backups.repository.spans import (
    Summary,
    check_summary_not_lost,
    find_missing_chunk,
    read_damage_ms,
    read_summary,
)
from dynamo_client.backups.repository.suggestions import suggest_location

GAP_MS_MAX = 8000
"""The longest time between two points of one period."""
MARKING_MS_MAX = 2000
"""How much older than its time a point's state may be. With the gap, that makes 10 seconds."""
LAG_MS_MAX = 60_000
"""How far the points of a working archiver may trail, and how far two clocks may differ."""
LATEST = "latest"

_EPOCH = datetime.fromtimestamp(0, UTC)
_MS = timedelta(milliseconds=1)

Interval = tuple[int, int]
"""The times of a first and a last point, in Unix ms."""


class Period(NamedTuple):
    """Every time from `start` to `end` can be restored."""

    start: datetime
    end: datetime


class NotRestorable(InvalidRequest):
    """The time is outside the restorable periods. `nearest` is inside one, if there is any."""

    kind = "not restorable"
    nearest: datetime | None = None


class Span(NamedTuple):
    """A backup and the log that follows it."""

    backup: Backup
    summary: Summary
    intact_until_ms: int | None = None
    """The last time before damage that a verification has found."""

    def list_intervals(self, table: str | None) -> list[Interval]:
        """Return the stretches in which a table, or for None the cluster, is restorable."""
        return [
            interval
            for interval, names, incomplete in self.list_stretches()
            if is_restorable(table, names, incomplete)
        ]

    def list_stretches(self) -> list[tuple[Interval, set[str], set[str]]]:
        """Return the undamaged stretches, each with its tables and the incomplete ones."""
        names, found = set[str](), []
        for stretch in self.summary.stretches:
            names = names.difference(stretch.removed).union(stretch.added)
            last_ms = stretch.last_ms
            if self.intact_until_ms is not None:
                last_ms = min(last_ms, self.intact_until_ms)
            if stretch.first_ms <= last_ms:
                found.append(((stretch.first_ms, last_ms), names, {*stretch.incomplete}))
        return found


class Timeline:
    """The spans of some backups. Creating it blocks."""

    def __init__(self, catalog: Catalog, ids: Sequence[str]) -> None:
        self.catalog, self.ids, self._name = catalog, ids, catalog.location.name
        self.spans: list[Span] = []
        """Oldest first."""
        self.problems: dict[str, str] = {}
        """Why a backup's log, or a part of it, cannot be used."""
        for id in ids:
            files, summary = catalog.files[id], f"{id}/{SUMMARY}"
            if summary not in files or not catalog.is_finished(id):
                continue
            if id in catalog.problems:
                self.problems[id] = catalog.problems[id]
                continue
            try:
                span = Span(catalog.backups[id], read_summary(catalog.location, id))
                if name_mark(summary) in files:
                    span = span._replace(intact_until_ms=read_damage_ms(catalog.location, id))
                    self.problems[id] = "a part of it has failed a verification"
                self.spans.append(span)
            except LocationOutage:
                raise
            except DynamoError as error:
                self.problems[id] = str(error)
        # Only the newest log decides what `latest` means, and each check costs a listing.
        for id in [*filter(catalog.is_finished, ids)][-1:]:
            if f"{id}/{SUMMARY}" not in catalog.files[id]:
                try:
                    check_summary_not_lost(catalog.location, id)
                except LocationOutage:
                    raise
                except DynamoError as error:
                    self.problems[id] = str(error)

    def drop_spans_with_missing_chunks(self) -> None:
        """List every span's chunks. Blocks. Only a verification can tell how much is left."""
        for span in [each for each in self.spans if each.intact_until_ms is None]:
            id = span.backup.id
            try:
                if file := find_missing_chunk(self.catalog.location, id, span.summary):
                    self.problems[id] = (
                        f"{file} is missing or archived; `dynamo backup verify --backup {id}` "
                        "finds the times that are left"
                    )
            except LocationOutage:
                raise
            except DynamoError as error:
                self.problems[id] = str(error)
        self.spans = [
            span
            for span in self.spans
            if span.intact_until_ms is not None or span.backup.id not in self.problems
        ]

    def list_periods(self, table: str | None = None) -> list[Period]:
        """Return the periods of a table, or of the whole cluster, oldest first."""
        intervals = (each for span in self.spans for each in span.list_intervals(table))
        return [Period(*map(to_datetime, each)) for each in _join(intervals)]

    def choose(self, at: datetime | None, table: str | None, now_ms: int) -> tuple[Span, int]:
        """Return the span for a time (None: the latest), and how far to replay it.

        `now_ms` is the cluster's time. Raises NotRestorable.
        """
        periods = self.list_periods(table)
        if at is None and periods and not self.problems.keys() - self._list_ids_before_last():
            return self.choose_latest(table, now_ms)
        if at is None or not any(start <= at <= end for start, end in periods):
            raise self._refuse(at, table, periods, now_ms)
        at_ms = (at - _EPOCH) // _MS
        until_ms, index = max(
            (min(last_ms, at_ms), index)
            for index, span in enumerate(self.spans)
            for first_ms, last_ms in span.list_intervals(table)
            if first_ms <= at_ms
        )
        return self.spans[index], until_ms

    def choose_latest(self, table: str | None, now_ms: int) -> tuple[Span, int]:
        """Return the last intact point of a table or cluster that has a period.

        An older span that ends in the future was written before the clocks were set back.
        """
        ends = [
            (intervals[-1][1], index)
            for index, span in enumerate(self.spans)
            if (intervals := span.list_intervals(table))
        ]
        until_ms, index = max([ends[-1], *(end for end in ends if end[0] <= now_ms + LAG_MS_MAX)])
        return self.spans[index], until_ms

    def _list_ids_before_last(self) -> set[str]:
        """`latest` must not silently mean the last time before some damage."""
        return {id for id in self.problems if id < self.spans[-1].backup.id}

    def _refuse(
        self, at: datetime | None, table: str | None, periods: list[Period], now_ms: int
    ) -> NotRestorable:
        subject = "the cluster" if table is None else f"table {table}"
        problems = [*self.problems.items()]
        if periods and (at is None or at > periods[-1].end):  # Earlier damage is not the cause.
            last = max(span.backup.id for span in self.spans if span.list_intervals(table))
            problems = [(id, problem) for id, problem in problems if id >= last]
        damage = "".join(f"; the log of {id} is unusable: {problem}" for id, problem in problems)
        if not periods:
            remedy = "check the name" if self.spans else self._explain_lack_of_logs()
            return NotRestorable(
                f"{self._name} has no restore point of {subject}{damage}; {remedy}"
            )
        ends = [end for period in periods for end in period]
        nearest = ends[-1] if at is None else min(ends, key=lambda end: abs(end - at))
        remedy = "see `dynamo backup list`"
        if at is not None and at > ends[-1] and not damage:
            if at > to_datetime(now_ms):
                remedy = f"the cluster's time is only {format_time(to_datetime(now_ms))}"
            elif ends[-1] >= to_datetime(now_ms - LAG_MS_MAX):
                remedy = "a running archiver stores later times within a minute, so try again"
        error = NotRestorable(
            f"{subject} cannot be restored to {LATEST if at is None else format_time(at)}{damage}; "
            f"the nearest restorable time is {format_time(nearest)}; {remedy}"
        )
        error.nearest = nearest
        return error

    def _explain_lack_of_logs(self) -> str:
        first = "omit --at for its newest backup" if self.catalog.backups else "check the path"
        usual = f"{first}, or see `dynamo backup schedule --continuous`"
        return suggest_location(self._name) or usual


def is_restorable(table: str | None, names: Collection[str], incomplete: Collection[str]) -> bool:
    """Return whether a point with these tables can restore `table`, or for None the cluster."""
    if table is None:
        return not incomplete
    stored = table if table in names else name_items(table)
    return stored in names and stored not in incomplete


def parse_time(at: datetime | str, now_ms: int | None = None) -> datetime | None:
    """Parse ISO 8601, `latest` (None), or an age such as `5m ago`, which counts back from `now_ms`.

    Raises InvalidRequest.
    """
    if at == LATEST:
        return None
    try:
        if isinstance(at, str) and at.endswith(" ago"):
            now = datetime.now(UTC) if now_ms is None else to_datetime(now_ms)
            return now - duration_ms(at.removesuffix(" ago")) * _MS
        time = at if isinstance(at, datetime) else datetime.fromisoformat(at)
        if time.utcoffset() is not None:
            return time.astimezone(UTC)
        problem = f"the time {at} has no zone"
    except OverflowError, TypeError, ValueError:
        problem = f"{at!r} is not a time"
    raise InvalidRequest(f"{problem}; use a form such as 2030-01-31T12:00:00Z, '5m ago' or latest")


def to_datetime(time_ms: int) -> datetime:
    return _EPOCH + time_ms * _MS


def format_time(time: datetime) -> str:
    """Return a time as `--at` takes it."""
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _join(intervals: Iterable[Interval]) -> list[Interval]:
    joined: list[Interval] = []
    for first_ms, last_ms in sorted(intervals):
        if joined and first_ms - joined[-1][1] <= GAP_MS_MAX:
            joined[-1] = joined[-1][0], max(joined[-1][1], last_ms)
        else:
            joined.append((first_ms, last_ms))
    return joined
