"""Back up one range of partitions, in the process that pinned the nodes or in a worker."""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import chain, islice
from typing import NamedTuple

from dynamo.encryption.keyring import Keyring
from dynamo.model.keys import partition_bounds, partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo_client.backups.incremental.comparison import Changes, Comparison
from dynamo_client.backups.incremental.holdings import Difference
from dynamo_client.backups.incremental.index import DIGEST_BYTES, build_entry, read_index, read_size
from dynamo_client.backups.processes.pool import Report
from dynamo_client.backups.repository.chains import ChainReader
from dynamo_client.backups.repository.layout import INDEX, RECORDS, Backup
from dynamo_client.backups.repository.locations import Location
from dynamo_client.backups.repository.streams import REMOVED, Extent, Part, Row, StreamWriter
from dynamo_client.backups.snapshots.merger import Copies, Merger
from dynamo_client.backups.snapshots.runs import Area, KeyRun
from dynamo_client.backups.snapshots.views import ViewReader
from dynamo_client.database import Database
from dynamo_client.transfer.progress import read_ahead

BATCH_BYTES = 1 << 20
"""Records handed to the writing thread at once."""
BATCHES_AHEAD = 4
"""Batches read while that thread compresses a part. Raising it: more memory."""
FETCHED_KEYS = 2048
"""Changed keys of several partitions that are collected before they are fetched."""
PARTITIONS_AHEAD = 3
"""Partitions that the nodes list at once. Raising it: more memory, and more nodes at work."""
NUMBERS_PER_PARTITION = 1_000_000
"""A range numbers its parts from its first partition times this."""

_Merged = tuple[ItemKey, bytes, int]
"""A key, its merged record, and its Merkle hash."""


@dataclass(frozen=True)
class RangeJob:
    location: Location
    id: str
    ancestors: Sequence[Backup]
    keyring: Keyring | None
    merger: Merger
    partitions: range
    differences: Mapping[int, Difference] | None
    """None if every replica must be read."""


@dataclass
class Totals:
    changes: int = 0
    items: int = 0
    bytes: int = 0
    """This and `items` are relative to the parent if the job has `differences`."""


class StoredRange(NamedTuple):
    parts: dict[str, list[Part]]
    extents: dict[str, list[Extent]]
    totals: Totals
    unreadable: dict[NodeId, str]
    failed: set[NodeId]


class SharedJob(NamedTuple):
    """A job for a worker, with what it must know of the views."""

    job: RangeJob
    token: bytes
    unreadable: dict[NodeId, str]
    failed: set[NodeId]


async def store_shared_range(db: Database, shared: SharedJob, report: Report) -> StoredRange:
    """Run a job on views that another process has pinned."""
    views = ViewReader(db)
    views.unreadable, views.failed = shared.unreadable, shared.failed
    await views.join({area.node for area in shared.job.merger.areas}, shared.token)
    return await RangeBackup(views, shared.job, report).run()


class RangeBackup:
    """Reads what may have changed in a range."""

    def __init__(self, views: ViewReader, job: RangeJob, report: Report) -> None:
        self._views, self._job, self._report = views, job, report
        self._index = ChainReader(job.location, job.ancestors, INDEX, job.keyring)
        self._writer = _ChangeWriter(job)

    async def run(self) -> StoredRange:
        """Raises DynamoError."""
        if self._job.differences is None:
            await self._store_partitions(self._job.partitions)
        else:
            await self._store_differences(self._job.differences)
        streams = self._writer.streams
        for stream in streams.values():
            await asyncio.to_thread(stream.flush)
        return StoredRange(
            {name: stream.parts for name, stream in streams.items()},
            {name: stream.extents for name, stream in streams.items()},
            self._writer.totals,
            self._views.unreadable,
            self._views.failed,
        )

    async def _store_differences(self, differences: Mapping[int, Difference]) -> None:
        waiting: Changes = {}
        async with aclosing(self._compare(differences)) as compared:
            async for partitions, changes in compared:
                waiting |= changes or {}
                if changes is None or len(waiting) >= FETCHED_KEYS:
                    await self._store_keys(waiting, differences)
                    waiting = {}
                if changes is None:
                    await self._store_partitions(partitions)
        await self._store_keys(waiting, differences)

    async def _compare(
        self, differences: Mapping[int, Difference]
    ) -> AsyncGenerator[tuple[range, Changes | None]]:
        """Yield each differing partition with its changes, or None if it must be read whole."""
        # A rebuilding node may have the parent's version of an item that is gone.
        rebuilding = frozenset[int]().union(*self._job.merger.rebuilding.values())
        differing = [PartitionId(each) for each in self._job.partitions if each in differences]
        later = (
            Comparison(self._views, p, differences[p]) for p in differing if p not in rebuilding
        )
        begun = deque[Comparison]()
        try:
            for partition in differing:
                alone, changes = range(partition, partition + 1), None
                if partition not in rebuilding:
                    begun.extend(islice(later, PARTITIONS_AHEAD - len(begun)))
                    changes = await begun[0].find_changes(self._read_index(alone))
                    begun.popleft().close()
                yield alone, changes
        finally:
            for comparison in begun:
                comparison.close()

    async def _read_index(self, partitions: range) -> AsyncIterator[list[Row]]:
        """Use a thread only to load parts: for a small partition it costs more than the rest."""
        batches, is_loaded = read_index(self._index, partitions), self._index.is_loaded(partitions)
        while (
            batch := next(batches, None)
            if is_loaded
            else await asyncio.to_thread(next, batches, None)
        ):
            yield batch

    async def _store_partitions(self, partitions: range) -> None:
        after = partition_bounds(PartitionId(partitions[0]))[0]
        until = partition_bounds(PartitionId(partitions[-1]))[1]
        entries = chain.from_iterable(read_index(self._index, partitions))
        await self._store(self._job.merger.read_range(self._views, after, until), entries)

    async def _store_keys(self, changes: Changes, differences: Mapping[int, Difference]) -> None:
        """Fetch every copy, so that a node may fail meanwhile."""
        keys, wanted = sorted(changes), defaultdict[Area, list[ItemKey]](list)
        for key in keys:
            for holding in differences[partition_of_key(key)].holdings:
                if table_of_key(key) in holding.tables:
                    wanted[holding.area].append(key)
        runs = [KeyRun(area, each) for area, each in wanted.items()]
        entries = ((key, entry) for key in keys if (entry := changes[key]))
        await self._store(self._job.merger.read_runs(self._views, runs), entries)

    async def _store(self, items: Copies, entries: Iterator[Row]) -> None:
        """Replace the parent's items that have these index entries."""
        await asyncio.to_thread(self._writer.begin, entries)
        async with read_ahead(self._build_batches(items), BATCHES_AHEAD) as batches:
            async for batch in batches:
                await asyncio.to_thread(self._writer.write, batch)
                self._report(len(batch))
        await asyncio.to_thread(self._writer.remove_before, None)

    async def _build_batches(self, items: Copies) -> AsyncIterator[list[_Merged]]:
        merger, batch, size = self._job.merger, list[_Merged](), 0
        async for key, copies in items:
            if (record := merger.build_record(key, copies)) is None:
                continue
            batch.append((key, record, merger.hash_item(key, copies, record)))
            size += len(key) + len(record)
            if size >= BATCH_BYTES:
                yield batch
                batch, size = [], 0
        yield batch


class _ChangeWriter:
    """Stores how records differ from entries of the parent's index. Every method blocks."""

    def __init__(self, job: RangeJob) -> None:
        first = job.partitions.start * NUMBERS_PER_PARTITION
        self.streams = {
            name: StreamWriter(job.location, f"{job.id}/{name}", job.keyring, first_number=first)
            for name in (RECORDS, INDEX)
        }
        self.totals, self._is_relative = Totals(), job.differences is not None
        self._entries: Iterator[Row] = iter(())
        self._next: Row | None = None

    def begin(self, entries: Iterator[Row]) -> None:
        self._entries, self._next = entries, next(entries, None)

    def write(self, records: list[_Merged]) -> None:
        for key, record, hashed in records:
            self.remove_before(key)
            known = self._take_entry() if self._next and self._next[0] == key else b""
            self._write_change(key, record, build_entry(key, record, hashed), known)
            self.totals.items += 1
            self.totals.bytes += len(key) + len(record)

    def remove_before(self, key: ItemKey | None) -> None:
        while self._next is not None and (key is None or self._next[0] < key):
            self._write_change(self._next[0], REMOVED, REMOVED, self._take_entry())

    def _take_entry(self) -> bytes:
        assert self._next is not None, "the caller has seen its key"
        entry, self._next = self._next[1], next(self._entries, None)
        if self._is_relative:
            self.totals.items -= 1
            self.totals.bytes -= read_size(entry)
        return entry

    def _write_change(self, key: ItemKey, record: bytes, entry: bytes, known: bytes) -> None:
        if entry != known:
            self.streams[INDEX].write(key, entry)
        if entry[:DIGEST_BYTES] != known[:DIGEST_BYTES]:
            self.streams[RECORDS].write(key, record)
            self.totals.changes += 1
