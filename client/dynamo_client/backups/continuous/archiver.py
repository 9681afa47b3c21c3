"""Runs a continuous backup (decision 280).

    mark points ─▶ queue ─▶ copy the logs into the span ─▶ commit
    take a backup when one is due, or a log has a gap ─▶ it begins the next span

Marking goes on while the location is down. Until a new backup is complete, its span and the
previous one are both written.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path

from dynamo.encryption.keyring import Keyring
from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.messages.archive import NAME_CHARS_MAX
from dynamo.model.types import NodeId
from dynamo.terminal import escape_controls
from dynamo.util.durations import duration_ms
from dynamo_client.backups.continuous.node_logs import (
    LeaseLost,
    NodeLogs,
    read_clock_ms,
    require_protocol,
)
from dynamo_client.backups.continuous.periods import LAG_MS_MAX, MARKING_MS_MAX, to_datetime
from dynamo_client.backups.continuous.points import PointMarker
from dynamo_client.backups.continuous.replay import load_timeline
from dynamo_client.backups.continuous.span_writer import Marked, SpanWriter
from dynamo_client.backups.keys import (
    check_plaintext_allowed,
    choose_keyring,
    load_optional_keyring,
)
from dynamo_client.backups.regions.plan import RegionFilter
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters, identify
from dynamo_client.backups.repository.layout import SUMMARY, Backup, describe_key
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.retention import Retention, prune_after_backup
from dynamo_client.backups.repository.spans import DamagedLog, Stream, Summary, read_summary
from dynamo_client.backups.repository.writer import FULL_EVERY, take_backup
from dynamo_client.backups.restoring.restore_control import fetch_topology
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress

EVERY = "6h"
"""The default interval between backups. Raising it: a restore has more log to replay."""
POINT_INTERVAL_S = 2.0
COMMIT_INTERVAL_S = 15.0
"""Raising it: fewer files, and the latest restorable time trails by that much more."""
RETRY_S, RETRY_S_MAX = 1.0, 300.0
"""The pause before a further backup doubles while each leaves the need for another."""
YIELD_AFTER_S = 60.0
"""How long an archiver may store nothing before it lets a standby try."""
POLL_S = 0.05

_KEEP_ALL = Retention()
_log = logging.getLogger("dynamo.backups")


class Archiver:
    """Backs up a cluster continuously to a directory or `s3://BUCKET/PREFIX`.

    Any number may run for one location: the oldest works, and the others stand by. A backup is
    taken `every` so often, and `retention` then deletes old ones with their logs. `on_backup`
    receives it and the deleted ids. The other arguments are those of `create_backup`.
    """

    def __init__(
        self,
        db: Database,
        location: str | Path,
        *,
        every: str = EVERY,
        retention: Retention = _KEEP_ALL,
        key_file: str | Path | None = None,
        plaintext: bool = False,
        from_regions: RegionFilter = None,
        full_every: int = FULL_EVERY,
        point_interval_s: float = POINT_INTERVAL_S,
        commit_interval_s: float = COMMIT_INTERVAL_S,
        on_backup: Callable[[Backup, list[str]], None] = lambda backup, pruned: None,
    ) -> None:
        try:
            self._every_s = duration_ms(every) / 1000
        except ValueError as error:
            raise InvalidRequest(f"every: {error}") from None
        self._caller = self._db = db
        self._location, self._archive = open_location(str(location)), name_archive(str(location))
        self.retention, self._full_every, self._on_backup = retention, full_every, on_backup
        self._key_file, self._plaintext, self._from_regions = key_file, plaintext, from_regions
        self._point_interval_s, self._commit_interval_s = point_interval_s, commit_interval_s
        self._writers: list[SpanWriter] = []
        self._latest: Marked | None = None
        self._has_resumed = False
        self._backup_key: str | None = None
        self._flush_ms = 0
        self._backup_due_s = self._stored_s = self._key_check_due_s = 0.0
        self._wake_marker, self._wake_writer = asyncio.Event(), asyncio.Event()
        self._storing = asyncio.Lock()
        self._problems: dict[str, str] = {}
        self.is_active = False
        """False while it stands by."""

    @property
    def problem(self) -> str:
        """Why the archive does not advance, or an empty string."""
        return next(iter(self._problems.values()), "")

    async def run(self) -> None:
        """Archive until cancelled, logging and retrying failures.

        Raises DynamoError at its start if the options, permissions or nodes rule it out.
        """
        async with AsyncExitStack() as stack:
            self._db = db = await self._connect(stack)
            await require_protocol(db)
            keyring = await choose_keyring(db, self._key_file, self._plaintext)
            self._logs = NodeLogs(db, self._archive, self._describe_progress)
            marker = PointMarker(db, self._logs, self._archive, self._from_regions, bool(keyring))
            with suppress(LeaseLost):
                await self._logs.renew(marker.select().nodes)
            while True:
                with suppress(LeaseLost), self._report("marking"):
                    await self._logs.renew(marker.select().nodes)
                    await self._lead(marker)
                await asyncio.sleep(self._point_interval_s)

    async def flush(self, timeout_s: float = 30.0) -> datetime:
        """Wait until all writes acknowledged so far are restorable; return a time that has them.

        Raises Unavailable after `timeout_s`.
        """
        self._flush_ms = wanted_ms = read_clock_ms(self._caller) + 1
        self._wake_marker.set()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while (found := await self._find_time_after(wanted_ms)) is None:
                    await asyncio.sleep(POLL_S if self.is_active else self._point_interval_s)
                return found
        cause = self.problem or "a backup is in progress, or too many nodes are down"
        problem = f"{self._location.name} has no new restore point after {timeout_s:g} s: {cause}"
        raise Failure(Code.DEADLINE_EXCEEDED, problem).error()

    async def _connect(self, stack: AsyncExitStack) -> Database:
        """Open a connection of its own, so that log pages delay none of the caller's requests."""
        while True:
            with self._report("connecting"):
                return await stack.enter_async_context(self._caller.clone())
            await asyncio.sleep(RETRY_S)

    async def _find_time_after(self, wanted_ms: int) -> datetime | None:
        if self.is_active:
            cuts = [each.restorable for each in self._writers if each.is_finished]
            times_ms = [cut.time_ms for cut in cuts if cut and cut.started_ms >= wanted_ms]
            return to_datetime(times_ms[-1]) if times_ms else None
        with suppress(DynamoError):
            timeline = await load_timeline(self._caller, self._location.name)
            # A period ends in the future if the clocks have been set back.
            limit = to_datetime(read_clock_ms(self._caller) + LAG_MS_MAX)
            for period in timeline.list_periods():
                if to_datetime(wanted_ms + MARKING_MS_MAX) <= period.end <= limit:
                    return period.end
        return None

    async def _lead(self, marker: PointMarker) -> None:
        """Work until the lease is lost."""
        self.is_active, self._stored_s = True, _now_s()
        jobs = self._mark_points(marker), self._store_points(), self._take_backups()
        tasks = [asyncio.create_task(job) for job in jobs]
        try:
            for task in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
                task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._writers, self._latest, self._has_resumed, self.is_active = [], None, False, False
            self._problems.clear()

    async def _mark_points(self, marker: PointMarker) -> None:
        while True:
            due_s = _now_s() + self._point_interval_s
            self._wake_marker.clear()
            writers = [writer for writer in self._writers if writer.id]
            with self._report("marking"):
                if marked := await marker.mark():
                    self._latest = marked
                    for writer in writers:
                        writer.enqueue(marked)
                    self._wake_writer.set()
            if self._problems.keys() & {"storing", "resuming"}:
                self._yield_if_stuck()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(due_s):
                    await self._wake_marker.wait()

    def _yield_if_stuck(self) -> None:
        if _now_s() - self._stored_s > YIELD_AFTER_S:
            self._stored_s = _now_s()
            self._logs.rename()

    async def _store_points(self) -> None:
        committed_s = _now_s()
        while True:
            await self._wake_writer.wait()
            self._wake_writer.clear()
            is_due = _now_s() - committed_s >= self._commit_interval_s
            is_stored = False
            with self._report("storing"):
                await self._require_key()
                async with self._storing:
                    for writer in [each for each in self._writers if each.id]:
                        await self._advance(writer, is_due)
                is_stored = True
            if is_stored and is_due:
                committed_s = self._stored_s = _now_s()
            if not is_stored:
                await asyncio.sleep(RETRY_S)
            if any(writer.waiting for writer in self._writers):
                self._wake_writer.set()

    async def _advance(self, writer: SpanWriter, is_due: bool) -> None:
        if writer.waiting:
            await writer.store_next()
        is_awaited = not writer.restorable or writer.restorable.started_ms < self._flush_ms
        if is_due or (is_awaited and not writer.waiting):
            await writer.commit()
        if writer.is_gone:
            _log.warning("backup %s is deleted, damaged or taken over; taking a new one", writer.id)
            self._writers.remove(writer)

    async def _take_backups(self) -> None:
        while True:
            with self._report("resuming"):
                await self._resume()
                break
            await asyncio.sleep(RETRY_S)
        self._has_resumed, pause_s = True, RETRY_S
        self._wake_marker.set()
        while True:
            if self._latest is None:
                await asyncio.sleep(POLL_S)
                continue
            with self._report("backing up"):
                if self._is_backup_due():
                    pause_s = min(2 * pause_s, RETRY_S_MAX)
                    await self._take_backup()
                else:
                    pause_s = RETRY_S
            await asyncio.sleep(min(pause_s, self._every_s))

    def _is_backup_due(self) -> bool:
        if not self._writers or self._writers[-1].needs_backup or _now_s() >= self._backup_due_s:
            return True
        return describe_key(load_optional_keyring(self._key_file)) != self._backup_key

    async def _resume(self) -> None:
        """Continue the cluster's newest span, if it has a usable one."""
        identity, keyring = identify(await self._db.status()), self._load_keyring()

        def find_span() -> tuple[Backup, Summary] | None:
            catalog = Catalog(self._location)
            own = Clusters(catalog).find_running(identity)
            for backup in reversed(catalog.intact(own.ids if own else ())):
                if f"{backup.id}/{SUMMARY}" in catalog.files[backup.id]:
                    with suppress(DamagedLog):
                        return backup, read_summary(self._location, backup.id)
                    break
            return None

        found = await asyncio.to_thread(find_span)
        if found is not None and found[1].is_encrypted == bool(keyring):
            backup, summary = found
            writer = SpanWriter(self._logs, self._location, summary, keyring)
            writer.resume(backup)
            self._writers, self._backup_key = [writer], backup.key
            age_s = max(self._db.time_ms() / 1000 - backup.taken.timestamp(), 0)
            self._backup_due_s = _now_s() + self._every_s - age_s

    async def _take_backup(self) -> None:
        await self._require_key()
        started_s, keyring = _now_s(), self._load_keyring()
        epoch, created = (await fetch_topology(self._db)).base_epoch, list[SpanWriter]()

        def begin() -> Callable[[str, Manifest], None]:
            writer = SpanWriter(self._logs, self._location, self._begin_span(epoch), keyring)
            created.append(writer)
            self._writers.append(writer)

            def attach(id: str, manifest: Manifest) -> None:
                skipped, view = (
                    manifest.regions["skipped"] if manifest.regions else {},
                    self._db.view(),
                )
                writer.summary.omitted.update(
                    t.id for t in view.tables.values() if t.name in skipped
                )
                writer.attach(id, manifest)
                self._wake_marker.set()

            return attach

        progress = Progress(lambda _: None, "items")
        options = keyring, self._full_every, progress, self._from_regions
        try:
            backup = await take_backup(self._db, self._location, *options, begin)
        except DynamoError:
            for writer in created:
                await self._abandon(writer)
            raise
        (writer,) = created
        async with self._storing:
            for earlier in self._writers[:-1]:
                with suppress(DynamoError):  # The new span has the points since its backup began.
                    while earlier.waiting:
                        await earlier.store_next()
                    await earlier.commit()
            writer.is_finished, self._writers, self._backup_key = True, [writer], backup.key
        self._backup_due_s = started_s + self._every_s
        pruned = await asyncio.to_thread(prune_after_backup, self._location, self.retention, backup)
        self._on_backup(backup, pruned)

    async def _require_key(self) -> None:
        """Raise InvalidRequest if there is no key, and a node has turned on encryption."""
        if self._key_file is None and not self._plaintext and _now_s() >= self._key_check_due_s:
            await check_plaintext_allowed(self._db)
            self._key_check_due_s = _now_s() + self._commit_interval_s

    def _load_keyring(self) -> Keyring | None:
        return load_optional_keyring(self._key_file)

    def _begin_span(self, epoch: int) -> Summary:
        """Start at the latest cut. A node that it lacks goes on from the previous span."""
        assert self._latest is not None, "a backup follows the first cut"
        cut, selection, _ = self._latest
        earlier = self._writers[-1].summary.streams if self._writers else {}
        streams: dict[str, Stream] = {}
        for node in selection.nodes:
            region = selection.find_region(node)
            if found := cut.positions.get(node):
                streams[node] = Stream(found.stream, found.position, region)
            else:
                streams[node] = earlier.get(node) or Stream("", 0, region, is_lost=True)
        return Summary(epoch, selection.view.window, self._key_file is not None, streams)

    async def _abandon(self, writer: SpanWriter) -> None:
        """Delete the log of a failed backup. Pruning removes any rest."""

        def delete() -> None:
            catalog = Catalog(self._location)
            if not catalog.is_finished(writer.id):
                catalog.delete(writer.id)

        async with self._storing:
            self._writers.remove(writer)
        if writer.id:
            with suppress(DynamoError):
                await asyncio.to_thread(delete)

    def _describe_progress(self, node: NodeId) -> tuple[str, int, int]:
        """Return how far a node may release its log, and the archive's lag."""
        found = self._latest.cut.positions.get(node) if self._latest else None
        cuts = [each.restorable for each in self._writers if each.is_finished and each.restorable]
        lag_ms = max(read_clock_ms(self._db) - cuts[-1].time_ms, 0) if cuts else -1
        if found is None or not self._has_resumed:
            return "", 0, lag_ms
        needed = [each.stored.get(node) or Stream(found.stream, 0, "") for each in self._writers]
        positions = [
            each.position for each in needed if each.name == found.stream and not each.is_lost
        ]
        return found.stream, min([found.position, *positions]), lag_ms

    @contextmanager
    def _report(self, activity: str) -> Iterator[None]:
        """Log a failure when it first occurs, and go on."""
        try:
            yield
        except DynamoError as error:
            if self._problems.get(activity) != str(error):
                _log.warning("continuous backup: %s; retrying", escape_controls(str(error)))
            self._problems[activity] = str(error)
        else:
            self._problems.pop(activity, None)


def name_archive(location: str) -> str:
    """Return the name under which the nodes know a location. Raises InvalidRequest."""
    is_bucket = location.startswith("s3://")
    name = location.rstrip("/") if is_bucket else os.path.abspath(Path(location).expanduser())
    if len(name) > NAME_CHARS_MAX:
        raise InvalidRequest(
            f"the location has {len(name)} characters; use {NAME_CHARS_MAX} at most"
        )
    return name.encode(errors="replace").decode()


def _now_s() -> float:
    return asyncio.get_running_loop().time()
