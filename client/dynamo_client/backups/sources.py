"""What a restore reads: a snapshot directory, or a backup in a repository."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dynamo.encryption.keyring import Keyring
from dynamo.errors import InvalidRequest
from dynamo.model.keys import partition_of_key
from dynamo.toolkit.inputs.errors import warn
from dynamo_client.backups.processes.pool import Report, run_jobs
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Cluster, Clusters, Identity, identify
from dynamo_client.backups.repository.layout import RECORDS, USERS, Backup, parse_number
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.snapshots import manifest as snapshots
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.database import Database

BATCH_BYTES = 2 << 20

ReadRecords = Callable[[], Iterator[Row]]
type ShareJob[T] = Callable[[Database, "Source", Report], Awaitable[T]]
ChooseProcesses = Callable[[int], int]
"""Returns the number of processes for so many bytes of records."""


class Source(NamedTuple):
    """Verified records and their description."""

    manifest: Manifest
    read_records: ReadRecords
    users: bytes | None = None
    """The encoded users, roles, access keys and limits."""
    processes: int = 1
    shares: Sequence[ReadRecords] = ()
    """For several processes: picklable readers of separate partitions, which cover all records."""

    async def run[T](
        self, db: Database, job: ShareJob[T], report: Report = lambda _: None
    ) -> list[T]:
        """Run a picklable job on each share; with one process, on all records in this one."""
        readers = self.shares if self.processes > 1 else [self.read_records]
        shares = [Source(self.manifest, read) for read in readers]
        return await run_jobs(db, job, shares, self.processes, report=report)

    async def batches(self, items: int) -> AsyncIterator[list[Row]]:
        """Yield the records in key order, at most `items` at a time. Reads in a thread."""
        records = self.read_records()
        while batch := await asyncio.to_thread(_take_batch, records, items):
            yield batch


async def choose_backup(
    db: Database, name: str, backup: str | None, cluster: str | None, *, is_whole: bool
) -> str | None:
    """Return the id to give `open_source` for a snapshot or a named backup. Raises DynamoError."""
    if is_snapshot(name):
        if cluster is not None:
            raise InvalidRequest(f"{name} is a single snapshot; omit --cluster")
        return backup
    identity = identify(await db.status())

    def choose() -> str:
        catalog = Catalog(open_location(name))
        clusters = Clusters(catalog)
        chosen = None if cluster is None else clusters.choose(cluster)
        found = catalog.select(backup, clusters.list_candidates(chosen))
        if chosen is None and (owner := clusters.find_owner(found.id)) is not None:
            own = None if is_whole else clusters.find_running(identity)
            if _is_foreign(owner, identity, is_whole) or (own and found.id not in own.ids):
                warn(name, f"{found.id} is a backup of another cluster, {owner}")
        return found.id

    return await asyncio.to_thread(choose)


def choose_cluster(
    clusters: Clusters, identity: Identity, cluster: str | None, is_whole: bool, name: str
) -> Cluster | None:
    """Return the cluster to restore from. Raises InvalidRequest if it may be the wrong copy.

    In a shared location the default is the running cluster, or, if `is_whole`, the one it replaces.
    """
    if cluster is not None:
        return clusters.choose(cluster)
    own = clusters.find_running(identity)
    if own is not None and not is_whole:
        if own.is_overtaken:
            problem = f"the backups after {own.ids[-1]} are of a copy of this cluster's disks"
            warn(name, f"{problem}, or of a state that was rolled back; to use them, add --cluster")
        return own
    if (chosen := _find_replaced(clusters, identity, own)) is None:
        return None
    if clusters.is_diverged(clusters.find_newest(chosen), identity):
        raise InvalidRequest(
            f"{name} has only backups of a copy of this cluster's disks, or of a state that was "
            f"rolled back; to use them, add --cluster {chosen.label}"
        )
    if _is_foreign(chosen, identity, is_whole):
        problem = f"this is the backup of another cluster, {chosen}"
        if is_whole and identity.fingerprint.startswith(chosen.fingerprint):
            problem += "; if that one still runs, give this one its own cluster.id"
        warn(name, problem)
    elif chosen != own and len(chosen.series) > 1:
        problem = f"the newest backups are of a cluster that was rebuilt from {chosen.series[-2]}"
        warn(name, f"{problem}; if that was a clone, add --cluster {chosen.series[-2]}")
    return chosen


def open_source(
    name: str, backup: str | None, keyring: Keyring | None, choose: ChooseProcesses = lambda _: 1
) -> Source:
    """Read and verify all of a snapshot or backup. Blocks. Raises DynamoError."""
    if is_snapshot(name):
        if backup is not None:
            raise InvalidRequest(f"{name} is a single snapshot; omit --backup")
        manifest = snapshots.read_manifest(name)
        processes = choose(manifest.bytes)
        snapshots.verify(name, manifest)
        read = partial(snapshots.read_plain_records, name, manifest, keyring)
        next(read(), None)  # one key encrypts all records
        users = snapshots.read_users(name, manifest, keyring)
        shares = [partial(_read_stripe, read, at, processes) for at in range(processes)]
        return Source(manifest, read, users, processes, shares)
    catalog = Catalog(open_location(name))
    return read_backup(catalog, Clusters(catalog).select(backup, None), keyring, choose)


def read_backup(
    catalog: Catalog, backup: Backup, keyring: Keyring | None, choose: ChooseProcesses = lambda _: 1
) -> Source:
    """Read and verify a backup's records and users. Blocks. Raises DynamoError."""
    processes = choose(backup.snapshot.bytes)
    catalog.verify(backup, RECORDS, keyring, processes)
    users = next((users for _, users in catalog.read(backup, USERS, keyring)), None)
    read = partial(catalog.read, backup, RECORDS, keyring)
    shares = catalog.split(backup, RECORDS, keyring, processes)
    return Source(backup.snapshot, read, users, processes, shares)


def _read_stripe(read: ReadRecords, stripe: int, stripes: int) -> Iterator[Row]:
    """A snapshot has no index, so each process reads all of it and skips the others' records."""
    return (row for row in read() if partition_of_key(row[0]) % stripes == stripe)


def is_snapshot(name: str) -> bool:
    return any((Path(name) / file).exists() for file in (snapshots.MANIFEST, snapshots.RECORDS))


def _find_replaced(clusters: Clusters, identity: Identity, own: Cluster | None) -> Cluster | None:
    """A cluster that was founded again may have been backed up already, but needs what it lost."""
    earlier = [
        each
        for each in clusters.all
        if identity.fingerprint.startswith(each.fingerprint)
        and (own is None or parse_number(clusters.find_newest(each)) < parse_number(own.ids[0]))
    ]
    earlier = [each for each in earlier if each.origin.name in (identity.name, "")] or earlier
    return earlier[0] if len(earlier) == 1 else clusters.choose(None)


def _is_foreign(owner: Cluster, identity: Identity, is_whole: bool) -> bool:
    """A cluster that replaces another usually has a new id, but the same name."""
    names = {owner.origin.name, identity.name} - {""}
    return len(names) > 1 or not (is_whole or identity.fingerprint.startswith(owner.fingerprint))


def _take_batch(records: Iterator[Row], items: int) -> list[Row]:
    batch: list[Row] = []
    size = 0
    for row in records:
        batch.append(row)
        size += len(row[1])
        if len(batch) == items or size >= BATCH_BYTES:
            break
    return batch
