"""Runs a continuous backup (design/backups.md#continuous-backup).

    mark points ─▶ queue ─▶ copy the logs into the span ─▶ commit
    take a backup when one is due, a log has a gap or the chain is damaged ─▶ the next span
    tell the nodes which tables are behind or left out, and the result of trial restores

Marking goes on while the location is down. Until a new backup is complete, its span and the
previous one are both written.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path

from dynamo.encryption.keyring import Keyring
from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.messages.archive import NO_TRIALS, split_stream
from dynamo.model.types import NodeId
from dynamo.toolkit.terminal import escape_controls
from dynamo.util.durations import duration_ms
from dynamo_client._cluster.statuses import parse_statuses
from dynamo_client.backups.continuous.node_logs import (
    LeaseLost,
    NodeLogs,
    name_archive,
    read_clock_ms,
    report_trial,
)
from dynamo_client.backups.continuous.periods import LAG_MS_MAX, MARKING_MS_MAX, Span, to_datetime
from dynamo_client.backups.continuous.points import PointMarker
from dynamo_client.backups.continuous.replay import load_timeline
from dynamo_client.backups.continuous.reporting import TableReporter
from dynamo_client.backups.continuous.restorable import Restorable, find_restorable
from dynamo_client.backups.continuous.span_writer import Marked, SpanWriter
from dynamo_client.backups.continuous.trials import TrialSchedule
from dynamo_client.backups.incremental.index import UnusableParent
from dynamo_client.backups.keys import (
    check_plaintext_allowed,
    choose_keyring,
    load_optional_keyring,
)
from dynamo_client.backups.processes.pool import choose_processes
from dynamo_client.backups.regions.plan import RegionFilter
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters, Identity, Store, identify
from dynamo_client.backups.repository.layout import SUMMARY, Backup, decode_backup, describe_key
from dynamo_client.backups.repository.locations import MANIFEST, open_location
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
CHECK_EVERY = 2
"""Commit intervals between two listings of the backup's chain, and between two reports."""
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
    receives it and the deleted ids. With `trial_every`, such as `1d`, it reads the latest state
    back as a restore would; `on_trial` receives why that failed, or an empty string. The other
    arguments are those of `create_backup`.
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
        trial_every: str | None = None,
        on_trial: Callable[[str], None] = lambda failure: None,
        processes: int | None = None,
    ) -> None:
        try:
            self._every_s = duration_ms(every) / 1000
        except ValueError as error:
            raise InvalidRequest(f"every: {error}") from None
        self._caller = self._db = db
        self._processes, self._has_unusable_chain = processes, False
        self._location, self._archive = open_location(str(location)), name_archive(str(location))
        self.retention, self._full_every, self._on_backup = retention, full_every, on_backup
        self._key_file, self._plaintext, self._from_regions = key_file, plaintext, from_regions
        self._point_interval_s, self._commit_interval_s = point_interval_s, commit_interval_s
        self._check_interval_s, self._chain_check_due_s = CHECK_EVERY * commit_interval_s, 0.0
        self._trials: TrialSchedule | None = None
        if trial_every is not None:
            self._trials = TrialSchedule(str(location), trial_every, key_file, on_trial)
        self._restorable = Restorable(0)
        self._stores: dict[str, Store] = {}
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
            choose_processes(db, self._processes, 0)  # refuses a wrong number before any work
            keyring = await choose_keyring(db, self._key_file, self._plaintext)
            self._logs = NodeLogs(db, self._archive, self._describe_progress)
            marker = PointMarker(db, self._logs, self._archive, self._from_regions, bool(keyring))
            self._reporter = TableReporter(self._logs, self._check_interval_s)
            with suppress(LeaseLost):
                await self._logs.renew(marker.select().nodes)
            while True:
                with suppress(LeaseLost), self._report("marking"):
                    await self._logs.renew(marker.select().nodes)
                    await self._lead(marker)
                with self._report("standing by"):
                    await self._stand_by(marker)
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
            timeline = await load_timeline(self._caller, self._location.name, is_own=True)
            # A period ends in the future if the clocks have been set back.
            limit = to_datetime(read_clock_ms(self._caller) + LAG_MS_MAX)
            for period in timeline.list_periods():
                if to_datetime(wanted_ms + MARKING_MS_MAX) <= period.end <= limit:
                    return period.end
        return None

    async def _stand_by(self, marker: PointMarker) -> None:
        """Raise InvalidRequest if the working archiver leaves out tables that this one takes."""
        selection = marker.select()
        if selection.view.ring.regions:
            if _now_s() >= self._chain_check_due_s:
                await self._assess(identify(await self._db.status()))
                self._chain_check_due_s = _now_s() + self._check_interval_s
            if tables := await self._reporter.report_standby(selection, self._restorable):
                raise InvalidRequest(
                    f"another archiver works for {self._location.name}, and leaves out "
                    f"{', '.join(tables)}; give each region's archiver its own location"
                )

    async def _lead(self, marker: PointMarker) -> None:
        """Work until the lease is lost."""
        self.is_active, self._stored_s = True, _now_s()
        self._problems.pop("standing by", None)
        jobs = [self._mark_points(marker), self._store_points(), self._take_backups()]
        jobs += [self._watch(marker), *([self._run_trials(self._trials)] if self._trials else [])]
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
        self._note_stores(writer.summary)
        is_awaited = not writer.restorable or writer.restorable.started_ms < self._flush_ms
        if is_due or (is_awaited and not writer.waiting):
            is_flushed = is_awaited and writer.restorable is not None
            checks_chain = is_flushed or _now_s() >= self._chain_check_due_s
            if await writer.commit(checks_chain=checks_chain) and writer.is_finished:
                self._update_restorable().add_span(Span(writer.chain[0], writer.summary))
                if checks_chain:
                    self._chain_check_due_s = _now_s() + self._check_interval_s - POINT_INTERVAL_S
        if writer.is_gone:
            await self._assess(identify(await self._db.status()))
            _log.warning("backup %s is deleted, damaged or taken over; taking a new one", writer.id)
            self._writers.remove(writer)

    def _note_stores(self, summary: Summary) -> None:
        stores = [(actor, each) for actor, each in self._stores.items() if actor in summary.actors]
        summary.boots = {actor: store.boots[-1] for actor, store in stores}
        summary.places = {actor: store.place for actor, store in stores}

    async def _record_moves(self) -> None:
        """Store where the nodes are now. A backup in unknown places would begin another series."""
        self._stores |= identify(await self._db.status()).stores
        async with self._storing:
            for writer in self._writers:
                self._note_stores(writer.summary)
                if writer.summary.places != writer.stored_places:
                    await writer.commit()

    async def _assess(self, identity: Identity) -> None:
        """Compute the figure anew from the location. Between two calls, commits advance it."""

        def assess(now_ms: int) -> Restorable:
            catalog = Catalog(self._location)
            own = Clusters(catalog).find_running(identity)
            return find_restorable(catalog, own.ids if own else (), now_ms)

        self._restorable = await asyncio.to_thread(assess, read_clock_ms(self._db))

    def _update_restorable(self) -> Restorable:
        self._restorable.now_ms = read_clock_ms(self._db)
        return self._restorable

    async def _watch(self, marker: PointMarker) -> None:
        """Keep the nodes' view of the tables current, and the spans' view of the nodes."""
        while True:
            with self._report("reporting"):
                await self._reporter.report(
                    marker.select(), self._update_restorable(), self.problem
                )
            await asyncio.sleep(self._check_interval_s)
            with self._report("reading the status"):
                self._stores |= identify(await self._db.status()).stores

    async def _run_trials(self, trials: TrialSchedule) -> None:
        while True:
            if any(each.is_finished and each.restorable for each in self._writers):
                with self._report("reporting a trial restore"):
                    await trials.run_if_due(self._db, self._check_interval_s)
                await asyncio.sleep(self._check_interval_s)
            else:
                await asyncio.sleep(self._point_interval_s)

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
        """Continue the cluster's newest span, if it is usable and provably of these very nodes.

        Once every node has restarted, they may be running on a copy or an old image of their
        disks. Such a log goes on from the same positions, with another history.
        """
        status, keyring = await self._db.status(), self._load_keyring()
        identity, nodes = identify(status), parse_statuses(status).values()
        self._stores = dict(identity.stores)

        def find_span() -> tuple[list[Backup], Summary] | None:
            catalog = Catalog(self._location)
            own = Clusters(catalog).find_running(identity)
            for backup in reversed(catalog.intact(own.ids if own and not own.is_overtaken else ())):
                if f"{backup.id}/{SUMMARY}" in catalog.files[backup.id]:
                    with suppress(DamagedLog):
                        return catalog.chain(backup), read_summary(self._location, backup.id)
                    break
            return None

        found = await asyncio.to_thread(find_span)
        await self._assess(identity)
        if self._trials is None and any(self._archive in node.trials for node in nodes):
            await report_trial(self._db, self._archive, "", NO_TRIALS)
        if found is not None and found[1].is_encrypted == bool(keyring):
            chain, summary = found
            boots = {actor: store.boots[-1] for actor, store in self._stores.items()}
            if boots and summary.boots and summary.boots.items().isdisjoint(boots.items()):
                return
            backup, writer = chain[0], SpanWriter(self._logs, self._location, summary, keyring)
            writer.resume(chain)
            self._writers, self._backup_key = [writer], backup.key
            age_s = max(self._db.time_ms() / 1000 - backup.taken.timestamp(), 0)
            self._backup_due_s = _now_s() + self._every_s - age_s

    async def _take_backup(self) -> None:
        await self._require_key()
        with suppress(DynamoError):  # A span that cannot be written must not stop its successor.
            await self._record_moves()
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
        full_every = 1 if self._has_unusable_chain else self._full_every
        options = keyring, full_every, progress, self._from_regions
        try:
            backup = await take_backup(
                self._db, self._location, *options, begin, processes=self._processes
            )
            chain = await asyncio.to_thread(self._list_chain, backup)
        except DynamoError as error:
            self._has_unusable_chain |= isinstance(error, UnusableParent)
            for writer in created:
                await self._abandon(writer)
            raise
        (writer,) = created
        self._has_unusable_chain = False
        async with self._storing:
            for earlier in self._writers[:-1]:
                with suppress(DynamoError):  # The new span has the points since its backup began.
                    while earlier.waiting:
                        await earlier.store_next()
                    await earlier.commit()
            writer.chain, self._writers, self._backup_key = chain, [writer], backup.key
            self._update_restorable().add_backup(backup)
        self._backup_due_s = started_s + self._every_s
        pruned = await asyncio.to_thread(prune_after_backup, self._location, self.retention, backup)
        self._on_backup(backup, pruned)

    def _list_chain(self, backup: Backup) -> list[Backup]:
        chain = [backup]
        while (id := chain[-1].parent) is not None:
            chain.append(decode_backup(id, self._location.read(f"{id}/{MANIFEST}")))
        return chain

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
        cut, selection = self._latest.cut, self._latest.selection
        earlier = self._writers[-1].summary.streams if self._writers else {}
        streams: dict[str, Stream] = {}
        for node in selection.nodes:
            region = selection.find_region(node)
            if found := cut.positions.get(node):
                name, lease = split_stream(found.stream)
                streams[node] = Stream(name, found.position, region, lease=lease)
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
        measured_ms = self._update_restorable().measure_lag_ms() if self._has_resumed else None
        lag_ms = -1 if measured_ms is None else measured_ms
        if found is None or not self._has_resumed:
            return "", 0, lag_ms
        name, _ = split_stream(found.stream)
        needed = [each.stored.get(node) or Stream(name, 0, "") for each in self._writers]
        positions = [each.position for each in needed if each.name == name and not each.is_lost]
        return name, min([found.position, *positions]), lag_ms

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


def _now_s() -> float:
    return asyncio.get_running_loop().time()
