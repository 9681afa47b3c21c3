"""Take a backup: compare a snapshot with the previous backup's index and store the difference.

Invariants: overlaying a backup on its ancestors gives exactly the records of its snapshot, and
those ancestors have just been read back intact.
"""

import asyncio
import random
import secrets
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from hashlib import blake2b, sha256

import msgspec

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData, DynamoError, InvalidRequest
from dynamo.inputs.errors import warn
from dynamo.model.types import ItemKey
from dynamo_client.backups.regions.plan import RegionFilter
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters, Identity, identify
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.layout import (
    INDEX,
    RECORDS,
    SUMMARY,
    USERS,
    Backup,
    build_id,
    describe_key,
    name_claim,
    name_mark,
    parse_number,
)
from dynamo_client.backups.repository.locations import MANIFEST, Location
from dynamo_client.backups.repository.spans import (
    DamagedLog,
    check_summary_not_lost,
    find_missing_chunk,
    read_summary,
)
from dynamo_client.backups.repository.streams import REMOVED, Row, StreamWriter
from dynamo_client.backups.repository.verification import verify_backup
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.snapshots.snapshot_writer import read_snapshot
from dynamo_client.backups.users import export_users
from dynamo_client.database import Database
from dynamo_client.transfer.progress import Progress

FULL_EVERY = 24
"""The default length of a chain."""
CHAIN_LENGTHS = range(1, 101)
"""A reader holds one part of each backup of a chain in memory."""
BATCH_BYTES = 1 << 20
"""Records handed to the writing thread at once."""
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
) -> Backup:
    """Add a backup, which is full if its chain would exceed `full_every`. Raises DynamoError.

    For a continuous backup, `begin_span` is called before the nodes are pinned, and its result
    with the id afterwards.
    """
    if full_every not in CHAIN_LENGTHS:
        raise InvalidRequest(f"full_every must be 1 to {CHAIN_LENGTHS[-1]}, not {full_every!r}")
    catalog = await asyncio.to_thread(Catalog, location)
    identity = identify(await db.status())
    parent = await asyncio.to_thread(_choose_parent, catalog, identity, keyring, full_every)
    writer, attach_span = None, begin_span() if begin_span else None
    try:
        # The id is claimed while the nodes serve no other snapshot, so a cluster's ids are in the
        # order of its snapshots.
        async with read_snapshot(db, from_regions, keeps_ballots=bool(begin_span)) as snapshot:
            manifest, records = snapshot
            users = await export_users(db, manifest.writers, location.name, keyring is not None)
            identity = identity._replace(actors=frozenset(manifest.writers.values()))
            taken = datetime.fromisoformat(manifest.taken)
            id, parent = await _claim_id(catalog, identity, parent, taken)
            writer = _BackupWriter(catalog, id, parent, keyring)
            if attach_span is not None:
                attach_span(id, manifest)
            await asyncio.to_thread(writer.begin, users)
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
        if writer is not None:
            await asyncio.to_thread(writer.discard)
        raise


def _choose_parent(
    catalog: Catalog, identity: Identity, keyring: Keyring | None, full_every: int
) -> Backup | None:
    """Return the backup to build on. A chain has one key, so that retention can retire it."""
    newest = _find_latest(catalog, Clusters(catalog), identity)
    if newest is None or newest.key != describe_key(keyring):
        return None
    if len(catalog.chain(newest)) >= full_every:
        return None
    try:
        _check_logs(catalog, newest)
        verify_backup(catalog, newest, keyring)
    except (CorruptData, LocationError) as error:
        warn(catalog.location.name, f"starting a new chain, because {newest.id} failed: {error}")
        return None
    return newest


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
    """The blocking part of one backup."""

    def __init__(
        self, catalog: Catalog, id: str, parent: Backup | None, keyring: Keyring | None
    ) -> None:
        self._catalog, self._location = catalog, catalog.location
        self._id, self._parent, self._keyring = id, parent, keyring
        self._streams = {stream: self._open_stream(stream) for stream in (RECORDS, INDEX)}
        self._index: Iterator[Row] = catalog.read(parent, INDEX, keyring) if parent else iter(())
        self._next: Row | None = None
        self._items = self._bytes = self._changes = 0

    def begin(self, users: bytes | None) -> None:
        self._next = next(self._index, None)
        if users is not None:
            self._streams[USERS] = self._open_stream(USERS)
            self._streams[USERS].write(ItemKey(USERS.encode()), users)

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
            extents={name: stream.extents for name, stream in self._streams.items()},
        )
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

    def _open_stream(self, stream: str) -> StreamWriter:
        return StreamWriter(self._location, f"{self._id}/{stream}", self._keyring)

    def _remove_before(self, key: ItemKey | None) -> None:
        while self._next is not None and (key is None or self._next[0] < key):
            self._write_change(self._next[0], REMOVED, REMOVED)
            self._next = next(self._index, None)

    def _write_change(self, key: ItemKey, record: bytes, digest: bytes) -> None:
        self._streams[RECORDS].write(key, record)
        self._streams[INDEX].write(key, digest)
        self._changes += 1
