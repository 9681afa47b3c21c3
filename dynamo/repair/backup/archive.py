"""Keeps the log for continuous backups, and serves it to their archivers.

Invariants: from the response to HOLD until RESUME, the node accepts no value for a transactional
table, and all that it accepted before are durable; otherwise RESUME reports that. The writes are
delayed, not refused. Node metadata, which includes secrets, is never served.

The oldest archiver of an archive gets its lease, so all nodes come to choose the same one.

See design/backups.md#continuous-backup.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, cast
from zlib import crc32

import msgspec

from dynamo.component import Component, Decision, Handler, OnDurable
from dynamo.config import TableConfig
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.archive import (
    HOLD,
    HOLD_MS,
    LOG_PAGE,
    LOG_POSITION,
    MARK,
    NO_TRIALS,
    RESUME,
    FollowLog,
    LogPage,
    LogPosition,
    MarkLog,
    ReadLog,
    ReportTables,
    ReportTrial,
    StopArchive,
    join_stream,
    split_stream,
)
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import failed
from dynamo.model.keys import find_item, table_of_key
from dynamo.model.system_tables import is_transactional
from dynamo.model.types import Actor, Instant, ItemKey, TableId
from dynamo.ports import ARCHIVES, BARRIER, RecordStore
from dynamo.repair.backup.offers import LogOffers
from dynamo.repair.backup.reports import TableReports, TrialReports

ARCHIVES_MAX = 8
"""Locations that may follow one node, and that may report trial restores to it."""
BOOTS_MAX = 16
"""Starts in the status. Raising it tells a copied disk from its original after more restarts."""
LEASE_MS = 6000.0
"""How long a silent archiver keeps others out. Raising it: a longer gap when one hangs."""
DELAYED_MAX = 4096
"""Writes that wait for RESUME. One more ends the hold, and the archiver loses that point."""
HELD = "a restore point is being marked"

Retry = Callable[[], Sequence[Decision]]


@dataclass
class _Archive:
    archiver: str = ""
    client: Source = -1
    lease_ends_ms: float = 0.0
    archived: int = 0
    restorable_ms: float | None = None
    """The latest restorable time, or else when this process first knew of the archive."""
    lease: str = ""
    offered: int | None = None
    """The position that is durably saved for this lease."""


class ArchiveService(Component):
    """Outlives epochs."""

    def __init__(
        self,
        store: RecordStore,
        actor: Actor,
        stream: str,
        bytes_max: int,
        epoch: Callable[[], int],
        policy: Callable[[], bytes],
        may_log_deleted_values: Callable[[], bool],
    ) -> None:
        """`stream` names the log, and must change whenever group numbers may be reused."""
        self._store, self._actor, self._stream, self._bytes_max = store, actor, stream, bytes_max
        self._epoch = epoch
        self._policy = policy
        self._archives: dict[str, _Archive] = {}
        self._holds: dict[str, float] = {}
        """When each archive's hold expires."""
        self._delayed: list[Retry] = []
        self._tables, self._trials = TableReports(), TrialReports(store)
        self._offers = LogOffers(store)
        self._origin: dict[str, Any] = {}
        self.may_log_deleted_values = may_log_deleted_values
        """While this returns True, no archiver gets the lease, as if the node were down."""
        self.up_since_ms = 0
        """Names a time in which some node has always run. A rolling restart keeps it."""
        self.ancestors: tuple[str, ...] = ()
        """The cluster's oldest incarnations (dynamo.repair.recovery.lineage)."""
        with suppress(CorruptData, msgspec.DecodeError):  # the archivers register again
            if stored := store.get_meta(ARCHIVES):
                names = msgspec.msgpack.decode(stored, type=list[str])
                self._archives = {name: _Archive() for name in names}
                self._retain()

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            FollowLog: self._follow,
            MarkLog: self._mark,
            StopArchive: self._stop,
            ReadLog: self._read,
            ReportTables: self._report_tables,
            ReportTrial: self._report_trial,
        }

    def identify_store(self, place: str, boots: Sequence[int], host_boot: str = "") -> None:
        """Publish what tells this store from a copy: where it lies, and its starts up to now."""
        self._origin = {"place": place, "boots": [*boots[-BOOTS_MAX:]], "host_boot": host_boot}

    def holds(self, table: TableConfig) -> str:
        """Return HELD if a strong table's accept must go to `delay`, or else an empty string."""
        return HELD if self._holds and is_transactional(table.name) else ""

    def delay(self, cause: str, retry: Retry) -> Sequence[Decision] | None:
        """Call `retry` when the holds have ended. Return None for another cause than HELD."""
        if cause != HELD:
            return None
        self._delayed.append(retry)
        if len(self._delayed) > DELAYED_MAX:
            self._holds.clear()
        return self._resume()

    def deadline(self) -> float | None:
        return min(self._holds.values(), default=0.0 if self._delayed else None)

    def advance(self, up: set[Any], now_ms: float) -> Sequence[Decision]:
        self._holds = {name: ends_ms for name, ends_ms in self._holds.items() if ends_ms > now_ms}
        return self._resume()

    def client_disconnected(self, client: int) -> None:
        for name, archive in self._archives.items():
            if archive.client == client:
                archive.lease_ends_ms = 0.0
                self._holds.pop(name, None)

    def fail_in_flight(self, now_ms: float) -> Sequence[Decision]:
        """Drop the delayed writes, whose epoch is over."""
        self._delayed.clear()
        return []

    def validate(self) -> None:
        assert len(self._archives) <= ARCHIVES_MAX, "too many archives"
        assert len(self._delayed) <= DELAYED_MAX, "too many delayed writes"

    def status(self, now_ms: float) -> dict[str, Any]:
        archives = {}
        for name, archive in self._archives.items():
            if archive.restorable_ms is None:
                archive.restorable_ms = now_ms
            archives[name] = {
                "lag_ms": int(now_ms - archive.restorable_ms),
                "has_archiver": now_ms < archive.lease_ends_ms,
                "kept_bytes": self._store.feed.kept_bytes(),
                "kept_bytes_max": self._bytes_max,
                **self._tables.describe(name, self._archives, now_ms),
            }
        trials = self._trials.describe(now_ms)
        parts = {"archives": archives, "trials": trials, "ancestors": [*self.ancestors]}
        store = self._origin and self._origin | {"up_since_ms": self.up_since_ms}
        return {key: part for key, part in (parts | {"store": store}).items() if part}

    def _follow(self, source: Source, request: FollowLog, now: Instant) -> Sequence[Decision]:
        name, now_ms = request.archive, now.monotonic_ms
        if self.may_log_deleted_values():
            return [self._describe(source, request.id, "")]
        if name not in self._archives:
            if len(self._archives) == ARCHIVES_MAX:
                problem = f"there are {ARCHIVES_MAX} continuous backups; see `dynamo backup stop`"
                return [Send(source, failed(request.id, Failure(Code.INVALID_REQUEST, problem)))]
            self._archives[name] = _Archive(restorable_ms=now_ms)
            self._save()
        archive = self._archives[name]
        if now_ms >= archive.lease_ends_ms or request.archiver <= archive.archiver:
            if archive.archiver != request.archiver:
                self._tables.forget(name)
            archive.archiver, archive.client = request.archiver, source
            grant = repr((request.archiver, request.id, source, now)).encode()
            archive.lease, archive.offered = sha256(grant).hexdigest()[:16], None
            archive.lease_ends_ms = now_ms + LEASE_MS
            self._holds.pop(name, None)
        return [self._describe(source, request.id, archive.archiver), *self._resume()]

    def _mark(self, source: Source, request: MarkLog, now: Instant) -> Sequence[Decision]:
        name, now_ms = request.archive, now.monotonic_ms
        archive = self._archives.get(name)
        if archive is not None and request.lag_ms >= 0 and self.may_log_deleted_values():
            archive.restorable_ms = now_ms - request.lag_ms
        if archive is None or (archive.archiver, archive.client) != (request.archiver, source):
            is_leased = archive and now_ms < archive.lease_ends_ms
            other = archive.archiver if archive and is_leased else ""
            return [self._describe(source, request.id, "" if other == request.archiver else other)]
        archive.lease_ends_ms = now_ms + LEASE_MS
        if request.lag_ms >= 0:
            archive.restorable_ms = now_ms - request.lag_ms
        if request.stream == self._stream and request.archived != archive.archived:
            archive.archived = request.archived
            self._retain()
        if request.step == HOLD:
            self._holds[name] = now_ms + HOLD_MS
        if request.step in (HOLD, MARK):
            return self._offer(source, request, archive)
        response = self._describe(source, request.id, request.archiver, name in self._holds)
        if request.step == RESUME:
            self._holds.pop(name, None)
        return [response, *self._resume()]

    def _offer(self, source: Source, request: MarkLog, archive: _Archive) -> Sequence[Decision]:
        """Respond with a saved position. HOLD always saves one, which is its write barrier."""
        lease, offered = archive.lease, archive.offered
        found = self._locate(request.id, request.archiver, request.archive in self._holds)
        found = found._replace(stream=join_stream(self._stream, lease))
        if request.step == MARK and offered is not None and self._offers.is_current(offered):
            return [Send(source, found._replace(position=offered))]

        def respond(now_ms: float) -> Sequence[Decision]:
            if archive.lease == lease:
                archive.offered = found.position
            return [Send(source, found)]

        self._offers.add(request.archive, lease, found.position, OnDurable(respond))
        return []

    def _stop(self, source: Source, request: StopArchive, now: Instant) -> Sequence[Decision]:
        archive = self._archives.get(request.archive)
        if archive is not None and now.monotonic_ms < archive.lease_ends_ms:
            return [self._describe(source, request.id, archive.archiver)]
        if self._archives.pop(request.archive, None) is not None:
            self._save()
        self._offers.forget(request.archive)
        self._tables.forget(request.archive)
        self._trials.forget(request.archive)
        respond = OnDurable(lambda _: [self._describe(source, request.id, "")])
        self._store.put_meta(BARRIER, b"", respond)
        return []

    def _report_tables(
        self, source: Source, request: ReportTables, now: Instant
    ) -> Sequence[Decision]:
        if request.archive in self._archives:
            self._tables.add(request, now.monotonic_ms)
        return [self._describe(source, request.id, "")]

    def _report_trial(
        self, source: Source, request: ReportTrial, now: Instant
    ) -> Sequence[Decision]:
        if request.due_in_ms == NO_TRIALS:
            self._trials.forget(request.archive)
        elif len({*self._trials.archives, request.archive}) > ARCHIVES_MAX:
            problem = f"{ARCHIVES_MAX} locations have trial restores; see `dynamo backup stop`"
            return [Send(source, failed(request.id, Failure(Code.INVALID_REQUEST, problem)))]
        else:
            self._trials.add(request, now.monotonic_ms)
        return [self._describe(source, request.id, "")]

    def _read(self, source: Source, request: ReadLog, now: Instant) -> Sequence[Decision]:
        groups = None
        stream, lease = split_stream(request.stream)
        is_undone = bool(lease) and not self._offers.covers(lease, request.until_group)
        if stream == self._stream and self._archives and not is_undone:
            groups = self._store.feed.read(request.after_group, request.until_group)
        if groups is None:
            return [Send(source, LogPage(LOG_PAGE, request.id, (), request.after_group, False))]
        items = _list_records(groups, frozenset(request.tables))
        page = LogPage(LOG_PAGE, request.id, items, request.after_group + len(groups), True)
        return [Send(source, page)]

    def _describe(self, source: Source, id: int, archiver: str, was_held: bool = False) -> Send:
        return Send(source, self._locate(id, archiver, was_held))

    def _locate(self, id: int, archiver: str, was_held: bool) -> LogPosition:
        log = self._stream, self._store.feed.position(), self._actor
        state = self._epoch(), crc32(self._policy())
        return LogPosition(LOG_POSITION, id, archiver, was_held, *log, *state)

    def _resume(self) -> list[Decision]:
        if self._holds:
            return []
        delayed, self._delayed = self._delayed, []
        return [decision for retry in delayed for decision in retry()]

    def _save(self) -> None:
        names = [*self._archives]
        self._store.put_meta(ARCHIVES, msgspec.msgpack.encode(names) if names else b"")
        self._retain()

    def _retain(self) -> None:
        after = min((archive.archived for archive in self._archives.values()), default=None)
        self._store.feed.retain(after, self._bytes_max)


def _list_records(
    groups: Iterable[Mapping[bytes | str, bytes | None]], tables: Collection[TableId]
) -> tuple[tuple[ItemKey, bytes], ...]:
    """Return each key's last record, which includes the earlier ones, and each before a removal.

    Removals themselves are left out: a delete is a tombstone, and handoff removes live records.
    """
    newest: dict[bytes | str, bytes | None] = {}
    removed: list[tuple[bytes | str, bytes | None]] = []
    for writes in groups:
        if not all(writes.values()):
            removed += [(key, newest.get(key)) for key, record in writes.items() if not record]
        newest.update(writes)
    rows = [row for row in (*removed, *newest.items()) if row[1] and type(row[0]) is bytes]
    records = cast("list[tuple[ItemKey, bytes]]", rows)
    if tables:
        records = [row for row in records if table_of_key(find_item(row[0])) in tables]
    return tuple(records)
