"""What a restore reads: a snapshot directory, or a backup in a repository."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dynamo.encryption.keyring import Keyring
from dynamo.errors import InvalidRequest
from dynamo.inputs.errors import warn
from dynamo.transactions.storage.layout import name_items
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Cluster, Clusters, Identity, identify
from dynamo_client.backups.repository.last_copies import find_last_copies
from dynamo_client.backups.repository.layout import RECORDS, SUMMARY, USERS, Backup, parse_number
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.snapshots import manifest as snapshots
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.database import Database

BATCH_BYTES = 2 << 20


class Source(NamedTuple):
    """Verified records and their description."""

    manifest: Manifest
    read_records: Callable[[], Iterator[Row]]
    users: bytes | None = None
    """The encoded users, roles, access keys and limits."""

    async def batches(self, items: int) -> AsyncIterator[list[Row]]:
        """Yield the records in key order, at most `items` at a time. Reads in a thread."""
        records = self.read_records()
        while batch := await asyncio.to_thread(_take_batch, records, items):
            yield batch


async def choose_backup(
    db: Database,
    name: str,
    backup: str | None,
    cluster: str | None,
    *,
    is_whole: bool,
    table: str | None = None,
) -> str | None:
    """Return the id to give `open_source` for a restore into `db`. Raises DynamoError.

    In a shared location the default is the cluster that `db` is, or, if `is_whole`, replaces.
    If a lost region has kept `table` out of the newest backup, it is the last one that has it.
    """
    if is_snapshot(name):
        if cluster is not None:
            raise InvalidRequest(f"{name} is a single snapshot; omit --cluster")
        return backup
    identity = identify(await db.status())

    def choose() -> str:
        catalog = Catalog(open_location(name))
        clusters = Clusters(catalog)
        chosen = None if cluster is None else clusters.choose(cluster)
        if chosen is None and backup is None:
            chosen = _find_default(clusters, identity, is_whole)
        found = catalog.select(backup, clusters.list_candidates(chosen))
        owner = clusters.find_owner(found.id)
        if backup is None and owner is not None:
            found = _consider_last_copies(catalog, owner, found, table, is_whole)
        if cluster is None and owner is not None and _is_foreign(owner, identity, is_whole):
            warn(name, f"{found.id} is a backup of another cluster, {owner}")
        if backup is None and f"{found.id}/{SUMMARY}" in catalog.files[found.id]:
            warn(name, f"{found.id} is followed by a log; for the later writes, add --at latest")
        return found.id

    return await asyncio.to_thread(choose)


def choose_cluster(
    clusters: Clusters, identity: Identity, cluster: str | None, is_whole: bool, name: str
) -> Cluster | None:
    """Return the cluster that `choose_backup` would take the newest backup of."""
    if cluster is not None:
        return clusters.choose(cluster)
    chosen = _find_default(clusters, identity, is_whole)
    if chosen is not None and _is_foreign(chosen, identity, is_whole):
        warn(name, f"this is the backup of another cluster, {chosen}")
    return chosen


def open_source(name: str, backup: str | None, keyring: Keyring | None) -> Source:
    """Read and verify all of a snapshot or backup. Blocks. Raises DynamoError."""
    if is_snapshot(name):
        if backup is not None:
            raise InvalidRequest(f"{name} is a single snapshot; omit --backup")
        manifest = snapshots.read_manifest(name)
        snapshots.verify(name, manifest)
        read = partial(snapshots.read_plain_records, name, manifest, keyring)
        next(read(), None)  # one key encrypts all records
        return Source(manifest, read, snapshots.read_users(name, manifest, keyring))
    catalog = Catalog(open_location(name))
    chosen = Clusters(catalog).select(backup, None)
    catalog.verify(chosen, RECORDS, keyring)
    users = next((users for _, users in catalog.read(chosen, USERS, keyring)), None)
    return Source(chosen.snapshot, partial(catalog.read, chosen, RECORDS, keyring), users)


def _consider_last_copies(
    catalog: Catalog, cluster: Cluster, newest: Backup, table: str | None, is_whole: bool
) -> Backup:
    """Return the last backup with `table`. For a whole restore, warn about missing tables."""
    if any(each["name"] == table for each in newest.snapshot.tables):
        return newest
    for name, last in find_last_copies(catalog.intact(cluster.ids)).items():
        if table is not None and name in (table, name_items(table)):
            warn(name, f"using {last.id}, the last backup from before it was left out or lost")
            return last
        if is_whole:
            remedy = f"afterwards, restore it with --table {name} --backup {last.id}"
            warn(name, f"{newest.id} lacks this table; {remedy}")
    return newest


def is_snapshot(name: str) -> bool:
    return any((Path(name) / file).exists() for file in (snapshots.MANIFEST, snapshots.RECORDS))


def _find_default(clusters: Clusters, identity: Identity, is_whole: bool) -> Cluster | None:
    """A cluster that was founded again may have been backed up already, but needs what it lost."""
    own = clusters.find_running(identity)
    if own is not None and not is_whole:
        return own
    earlier = [
        each
        for each in clusters.all
        if identity.fingerprint.startswith(each.fingerprint)
        and (own is None or parse_number(clusters.find_newest(each)) < parse_number(own.ids[0]))
    ]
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
