"""Take a backup: compare a snapshot with the previous backup's index and store the difference.

Invariant: overlaying a backup on its ancestors gives exactly the item versions of its snapshot.

An incremental backup skips a partition whose Merkle roots are unchanged. Otherwise one replica for
each distinct root scans the partition, and only the changed records are fetched. If over a quarter
of the partition has changed, or the partition is being rebuilt, the backup reads every replica.

After some events, the previous backup's hashes cannot show what has changed, so an incremental
backup reads every partition in full:

- The cluster was restored, or a disk was lost or reverted to an earlier state.
- A table's N or regions have changed.
- One of the two backups, this one or the previous one, is taken by the archiver of a continuous
  backup, and the other is not.
"""

import asyncio
import random
import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from hashlib import sha256

import msgspec

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, DynamoError, InvalidRequest
from dynamo.messages.snapshot import TOKEN_BYTES
from dynamo.model.types import ItemKey
from dynamo.toolkit.inputs.errors import warn
from dynamo_client.backups.incremental.holdings import (
    Difference,
    survey_holdings,
)
from dynamo_client.backups.incremental.index import UnusableParent
from dynamo_client.backups.incremental.saved_roots import RootComparison
from dynamo_client.backups.processes.pool import (
    Report,
    choose_processes,
    run_jobs,
    split_partitions,
)
from dynamo_client.backups.regions.plan import RegionFilter
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters, Identity, identify
from dynamo_client.backups.repository.files import LocationError, LocationOutage
from dynamo_client.backups.repository.layout import (
    FORMAT,
    INDEX,
    PARALLEL_FORMAT,
    RECORDS,
    ROOTS,
    SUMMARY,
    USERS,
    Backup,
    ChainCheck,
    build_id,
    describe_key,
    name_claim,
    name_mark,
    parse_number,
)
from dynamo_client.backups.repository.locations import MANIFEST, Location
from dynamo_client.backups.repository.ranges import (
    RangeBackup,
    RangeJob,
    SharedJob,
    StoredRange,
    Totals,
    store_shared_range,
)
from dynamo_client.backups.repository.spans import (
    DamagedLog,
    check_summary_not_lost,
    find_missing_chunk,
    read_summary,
)
from dynamo_client.backups.repository.streams import Extent, Part, StreamWriter
from dynamo_client.backups.repository.verification import (
    check_chain,
    digest_stamps,
    recording_damage,
)
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.snapshots.restarts import repeat_after_restarts
from dynamo_client.backups.snapshots.snapshot_writer import Snapshot, open_snapshot
from dynamo_client.backups.users import export_users
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress

FULL_EVERY = 24
"""The default length of a chain."""
CHAIN_LENGTHS = range(1, 101)
"""A reader holds one part of each backup of a chain in memory."""
COMPARISON_COST = 0.2
"""Of comparing a partition, relative to reading it."""
CLAIM_ATTEMPTS = 12
CLAIM_PAUSE_S = 0.25
"""The longest pause after a first conflict over an id. It grows by as much with each."""


async def take_backup(
    db: Database,
    location: Location,
    keyring: Keyring | None,
    full_every: int,
    progress: Progress,
    from_regions: RegionFilter = None,
    begin_span: Callable[[], Callable[[str, Manifest], None]] | None = None,
    *,
    processes: int | None = None,
) -> Backup:
    """Add a backup, which is full if its chain would exceed `full_every`. Raises DynamoError.

    For a continuous backup, `begin_span` is called before the nodes are pinned, and its result
    with the id afterwards. Its archiver repeats a failed attempt, with a new span.
    """
    if full_every not in CHAIN_LENGTHS:
        raise InvalidRequest(f"full_every must be 1 to {CHAIN_LENGTHS[-1]}, not {full_every!r}")
    choose_processes(db, processes, 0)  # refuses a wrong number before any work
    attempt = partial(
        _try_backup, db, location, keyring, progress, from_regions, begin_span, processes
    )
    if begin_span is not None:
        return await attempt(full_every)
    try:
        return await repeat_after_restarts(db, partial(attempt, full_every))
    except UnusableParent as error:
        warn(location.name, f"starting a new chain, because the last one failed: {error}")
        return await repeat_after_restarts(db, partial(attempt, 1))


async def _try_backup(
    db: Database,
    location: Location,
    keyring: Keyring | None,
    progress: Progress,
    from_regions: RegionFilter,
    begin_span: Callable[[], Callable[[str, Manifest], None]] | None,
    processes: int | None,
    full_every: int,
) -> Backup:
    catalog = await asyncio.to_thread(Catalog, location)
    identity, progress.count = identify(await db.status()), 0
    parent, check = await asyncio.to_thread(_choose_parent, catalog, identity, keyring, full_every)
    writer, attach_span = None, begin_span() if begin_span else None
    try:
        # The id is claimed while the nodes serve no other snapshot, so a cluster's ids are in the
        # order of its snapshots.
        async with open_snapshot(db, from_regions, keeps_ballots=bool(begin_span)) as snapshot:
            manifest = snapshot.manifest
            users = await export_users(db, manifest.writers, location.name, keyring is not None)
            identity = identity._replace(actors=frozenset(manifest.writers.values()))
            taken = datetime.fromisoformat(manifest.taken)
            id, parent = await _claim_id(catalog, identity, parent, taken)
            writer = _BackupWriter(catalog, id, parent, keyring)
            if attach_span is not None:
                attach_span(id, manifest)
            await asyncio.to_thread(writer.store_users, users)
            await writer.store_items(db, snapshot, processes, progress.add)
        return await asyncio.to_thread(writer.commit, manifest, check if parent else ChainCheck())
    except DynamoError as error:
        if writer is not None:
            await asyncio.to_thread(writer.discard)
        if parent is not None and isinstance(error, UnusableParent):
            await asyncio.to_thread(_record_index_damage, catalog, parent, keyring)
        raise


def _record_index_damage(catalog: Catalog, backup: Backup, keyring: Keyring | None) -> None:
    with suppress(DynamoError), recording_damage(catalog, backup):
        catalog.verify(backup, INDEX, keyring)


def _choose_parent(
    catalog: Catalog, identity: Identity, keyring: Keyring | None, full_every: int
) -> tuple[Backup | None, ChainCheck]:
    """Return the backup to build on. A chain has one key, so that retention can retire it."""
    newest = _find_latest(catalog, Clusters(catalog), identity)
    if newest is None or newest.key != describe_key(keyring):
        return None, ChainCheck()
    if len(catalog.chain(newest)) >= full_every:
        return None, ChainCheck()
    try:
        _check_logs(catalog, newest)
        check = check_chain(catalog, newest)
        with recording_damage(catalog, newest):
            catalog.verify(newest, ROOTS, keyring)
    except LocationOutage:
        raise
    except (CorruptData, LocationError) as error:
        warn(catalog.location.name, f"starting a new chain, because {newest.id} failed: {error}")
        return None, ChainCheck()
    return newest, check


def _check_logs(catalog: Catalog, newest: Backup) -> None:
    """Raise DamagedLog for a chain with a damaged log. Raises LocationError.

    Such a backup is there to be deleted, which takes along all that build on it.
    """
    location, id = catalog.location, newest.id
    for each in catalog.chain(newest):
        if name_mark(f"{each.id}/{SUMMARY}") in catalog.files[each.id]:
            raise DamagedLog(f"the log of {each.id} has failed a verification")
    if f"{id}/{SUMMARY}" not in catalog.files[id]:
        check_summary_not_lost(location, id)
        return
    with suppress(InvalidRequest):  # The summary has a newer format.
        if file := find_missing_chunk(location, id, read_summary(location, id)):
            raise DamagedLog(f"{file} is missing or archived")


def _find_latest(catalog: Catalog, clusters: Clusters, identity: Identity) -> Backup | None:
    """Return the running cluster's newest backup, unless that has a problem."""
    own = clusters.find_running(identity)
    if own is None or own.is_overtaken:
        return None
    return next(iter(catalog.intact([clusters.find_newest(own)])), None)


async def _claim_id(
    catalog: Catalog, identity: Identity, parent: Backup | None, taken: datetime
) -> tuple[str, Backup | None]:
    """Reserve the next id. Return it, and `parent` unless a prune may be about to delete that."""
    for attempt in range(1, CLAIM_ATTEMPTS + 1):
        if claimed := await asyncio.to_thread(_try_claim, catalog, identity, parent, taken):
            return claimed
        await asyncio.sleep(random.uniform(0, attempt * CLAIM_PAUSE_S))
    name = catalog.location.name
    raise LocationError(f"other backups keep taking the next id in {name}; try again")


def _try_claim(
    catalog: Catalog, identity: Identity, parent: Backup | None, taken: datetime
) -> tuple[str, Backup | None] | None:
    """Write a claim, then list the location. Return None if another writer has the same number.

    Of two such writers at least one sees the other and withdraws. Likewise, a prune either sees the
    claim, or has seen a newer backup than `parent`, which the writer then sees too.
    """
    catalog = catalog.reload()
    series, origin = Clusters(catalog).plan_claim(identity, taken)
    number = max(map(parse_number, catalog.files), default=0) + 1
    id = build_id(number, taken)
    claim = name_claim(id, series, parent.id if parent else None, secrets.token_hex(8))
    catalog.location.write(claim, msgspec.json.encode(origin))
    catalog = catalog.reload()
    others = (file for files in catalog.files.values() for file in files if file != claim)
    if any(parse_number(file) == number for file in others):
        with suppress(LocationError):  # The credentials may not allow deletes.
            catalog.location.delete(claim)
        return None
    return id, parent if _find_latest(catalog, Clusters(catalog), identity) == parent else None


class _BackupWriter:
    """Divides one backup into ranges, and writes its manifest. The plain methods block."""

    def __init__(
        self, catalog: Catalog, id: str, parent: Backup | None, keyring: Keyring | None
    ) -> None:
        self._catalog, self._location = catalog, catalog.location
        self._id, self._parent, self._keyring = id, parent, keyring
        self._parts: dict[str, list[Part]] = {RECORDS: [], INDEX: []}
        self._extents: dict[str, list[Extent]] = {RECORDS: [], INDEX: []}
        self._totals, self._format = Totals(), FORMAT

    def store_users(self, users: bytes | None) -> None:
        if users is not None:
            stream = self._open_stream(USERS)
            stream.write(ItemKey(USERS.encode()), users)
            stream.flush()

    async def store_items(
        self, db: Database, snapshot: Snapshot, wanted_processes: int | None, report: Report
    ) -> None:
        await snapshot.read_floors()
        survey, parent = await survey_holdings(snapshot.nodes, snapshot.merger), self._parent
        saved = self._catalog.read(parent, ROOTS, self._keyring) if parent else ()
        roots = await asyncio.to_thread(RootComparison, snapshot, survey, saved)
        # A parent that an earlier release has written inherits roots that do not describe it.
        differences = roots.list_differences() if parent and ROOTS in parent.parts else None
        if parent and differences is not None:
            self._totals = Totals(items=parent.snapshot.items, bytes=parent.snapshot.bytes)
        processes = choose_processes(db, wanted_processes, _estimate_bytes(snapshot, differences))
        await self._store_ranges(db, snapshot, differences, processes, report)
        await asyncio.to_thread(roots.write_changes, self._open_stream(ROOTS))

    async def _store_ranges(
        self,
        db: Database,
        snapshot: Snapshot,
        differences: dict[int, Difference] | None,
        processes: int,
        report: Report,
    ) -> None:
        ancestors = self._catalog.chain(self._parent) if self._parent else []
        common = self._location, self._id, ancestors, self._keyring, snapshot.merger
        jobs = [
            RangeJob(*common, partitions, differences)
            for partitions in split_partitions(snapshot.manifest.partitions, processes)
            if differences is None or not differences.keys().isdisjoint(partitions)
        ]
        if processes == 1:
            stored = [await RangeBackup(snapshot.nodes, job, report).run() for job in jobs]
        else:
            stored = await _share_jobs(db, snapshot, jobs, processes, report)
            self._format = PARALLEL_FORMAT
        for each in stored:
            for name in each.parts:
                self._parts[name] += each.parts[name]
                self._extents[name] += each.extents[name]
            self._totals.changes += each.totals.changes
            self._totals.items += each.totals.items
            self._totals.bytes += each.totals.bytes

    def commit(self, manifest: Manifest, check: ChainCheck) -> Backup:
        identity = sha256(repr((manifest.cluster, self._id, self._parts)).encode()).hexdigest()
        totals = self._totals
        backup = Backup(
            id=self._id,
            parent=self._parent.id if self._parent else None,
            key=describe_key(self._keyring),
            snapshot=replace(manifest, items=totals.items, bytes=totals.bytes, sha256=identity),
            changes=totals.changes,
            parts=self._parts,
            format=self._format,
            extents=self._extents,
        )
        own = {self._id: digest_stamps(backup, self._location.list_folder(self._id))}
        backup = replace(backup, check=replace(check, stamps=check.stamps | own))
        self._location.write(f"{self._id}/{MANIFEST}", backup.encode())
        catalog = self._catalog.reload()
        if self._id in catalog.problems:
            raise LocationError(f"backup {self._id} is unusable: {catalog.problems[self._id]}")
        if catalog.backups.get(self._id) != backup:
            raise LocationError(
                f"files that backup {self._id} needs in {self._location.name} changed while it was "
                "written; take another backup"
            )
        return backup

    def discard(self) -> None:
        """Delete what was written, unless it is a complete backup. Pruning removes any rest."""
        with suppress(DynamoError):
            catalog = self._catalog.reload()
            if not catalog.is_finished(self._id) or self._id in catalog.damaged:
                catalog.delete(self._id)

    def _open_stream(self, name: str) -> StreamWriter:
        stream = StreamWriter(self._location, f"{self._id}/{name}", self._keyring)
        self._parts[name] = stream.parts
        return stream


def _estimate_bytes(snapshot: Snapshot, differences: dict[int, Difference] | None) -> int:
    """Return the size of a full backup that would be as much work, assuming three replicas."""
    sizes = [each.disk.used_bytes for each in snapshot.statuses.values()]
    size = sum(sizes) // min(3, len(sizes))
    if differences is None:
        return size
    return int(size * COMPARISON_COST * len(differences) / snapshot.manifest.partitions)


async def _share_jobs(
    db: Database, snapshot: Snapshot, jobs: list[RangeJob], processes: int, report: Report
) -> list[StoredRange]:
    """Run the jobs in workers. Raises Unavailable if they could not read enough nodes."""
    nodes, token = snapshot.nodes, secrets.token_bytes(TOKEN_BYTES)

    def add_failures(stored: StoredRange) -> None:
        nodes.failed |= stored.failed
        for node, reason in stored.unreadable.items():
            nodes.add_unreadable(node, reason)

    await nodes.join({area.node for area in snapshot.merger.areas}, token)
    shared = (SharedJob(job, token, nodes.unreadable, nodes.failed) for job in jobs)
    return await run_jobs(
        db, store_shared_range, shared, processes, report=report, on_result=add_failures
    )
