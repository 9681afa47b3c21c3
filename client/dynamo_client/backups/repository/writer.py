"""Take a backup: compare a snapshot with the previous backup's index and store the difference.

Invariant: overlaying a backup on its ancestors gives exactly the records of its snapshot.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from hashlib import blake2b, sha256

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, DynamoError, InvalidRequest
from dynamo.model.types import ItemKey
from dynamo_client.backups.manifest import Manifest
from dynamo_client.backups.progress import Progress
from dynamo_client.backups.repository.catalog import (
    INDEX,
    MANIFEST,
    RECORDS,
    Backup,
    Catalog,
    describe_key,
)
from dynamo_client.backups.repository.locations import Location, LocationError
from dynamo_client.backups.repository.streams import REMOVED, Row, StreamWriter
from dynamo_client.backups.snapshot_writer import read_snapshot
from dynamo_client.database import Database

FULL_EVERY = 24
"""The default length of a chain."""
CHAIN_LENGTHS = range(1, 101)
"""A reader holds one part of each backup of a chain in memory."""
BATCH_BYTES = 1 << 20
"""Records handed to the writing thread at once."""


async def take_backup(
    db: Database, location: Location, keyring: Keyring | None, full_every: int, progress: Progress
) -> Backup:
    """Add a backup, which is full if its chain would exceed `full_every`. Raises DynamoError."""
    if full_every not in CHAIN_LENGTHS:
        raise InvalidRequest(f"full_every must be 1 to {CHAIN_LENGTHS[-1]}, not {full_every!r}")
    catalog = await asyncio.to_thread(Catalog, location)
    parent = await asyncio.to_thread(_choose_parent, catalog, db.fingerprint(), keyring, full_every)
    writer = await asyncio.to_thread(_BackupWriter, catalog, parent, keyring)
    try:
        async with read_snapshot(db) as (manifest, records):
            batch: list[Row] = []
            size = 0
            async for key, record in records:
                batch.append((key, record))
                size += len(key) + len(record)
                if size >= BATCH_BYTES:
                    await asyncio.to_thread(writer.write, batch)
                    progress.add(len(batch))
                    batch, size = [], 0
        await asyncio.to_thread(writer.write, batch)
        progress.add(len(batch))
        return await asyncio.to_thread(writer.commit, manifest)
    except DynamoError:
        await asyncio.to_thread(writer.discard)
        raise


def _choose_parent(
    catalog: Catalog, cluster: str, keyring: Keyring | None, full_every: int
) -> Backup | None:
    """Return the backup to build on. A chain has one key, so that retention can retire it."""
    newest = next(reversed(catalog.intact(cluster)), None)
    if newest is None or newest.key != describe_key(keyring):
        return None
    if len(catalog.chain(newest)) >= full_every:
        return None
    try:
        catalog.verify(newest, INDEX, keyring)
    except CorruptData:
        return None
    return newest


class _BackupWriter:
    """The blocking part of one backup."""

    def __init__(self, catalog: Catalog, parent: Backup | None, keyring: Keyring | None) -> None:
        self._location, self._parent, self._keyring = catalog.location, parent, keyring
        self._id = catalog.next_id()
        self._streams = {
            stream: StreamWriter(catalog.location, f"{self._id}/{stream}", keyring)
            for stream in (RECORDS, INDEX)
        }
        self._index: Iterator[Row] = catalog.read(parent, INDEX, keyring) if parent else iter(())
        self._next = next(self._index, None)
        self._items = self._bytes = self._changes = 0

    def write(self, records: list[Row]) -> None:
        for key, record in records:
            self._remove_before(key)
            digest, known = blake2b(record, digest_size=16).digest(), None
            if self._next is not None and self._next[0] == key:
                known, self._next = self._next[1], next(self._index, None)
            if digest != known:
                self._write_change(key, record, digest)
            self._items += 1
            self._bytes += len(key) + len(record)

    def commit(self, manifest: Manifest) -> Backup:
        self._remove_before(None)
        for stream in self._streams.values():
            stream.flush()
        parts = {name: stream.parts for name, stream in self._streams.items()}
        identity = sha256(repr((manifest.cluster, self._id, parts)).encode()).hexdigest()
        backup = Backup(
            id=self._id,
            parent=self._parent.id if self._parent else None,
            key=describe_key(self._keyring),
            snapshot=replace(manifest, items=self._items, bytes=self._bytes, sha256=identity),
            changes=self._changes,
            parts=parts,
        )
        self._location.write(f"{self._id}/{MANIFEST}", backup.encode())
        if backup not in Catalog(self._location).intact():
            raise LocationError(
                f"files that backup {self._id} needs in {self._location.name} changed while it was "
                "written; run one backup or prune at a time"
            )
        return backup

    def discard(self) -> None:
        """Delete what was written, unless it is a complete backup. Pruning removes any rest."""
        if not any(stream.parts for stream in self._streams.values()):
            return  # a concurrent backup, which the nodes preferred, may have the same id
        with suppress(DynamoError):
            catalog = Catalog(self._location)
            if self._id not in catalog.backups or self._id in catalog.problems:
                catalog.delete(self._id)

    def _remove_before(self, key: ItemKey | None) -> None:
        while self._next is not None and (key is None or self._next[0] < key):
            self._write_change(self._next[0], REMOVED, REMOVED)
            self._next = next(self._index, None)

    def _write_change(self, key: ItemKey, record: bytes, digest: bytes) -> None:
        self._streams[RECORDS].write(key, record)
        self._streams[INDEX].write(key, digest)
        self._changes += 1
