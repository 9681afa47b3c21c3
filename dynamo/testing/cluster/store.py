"""A simulated disk under the production storage engine, whose jobs run in virtual time.

    put ─▶ engine ─▶ take_group ··· sync delay ··· run ─▶ durable ─▶ Persisted

`Disk.durable` is the checkers' record of every group whose `run` returned (with `interval`
durability, provided the power does not fail). Recovery must restore all of it, and only it counts
towards an acknowledgement. A hint may be removed only once its contents are durable on the owner.
"""

from collections import deque
from collections.abc import Callable, Collection, Hashable
from contextlib import suppress
from random import Random
from typing import Any, NamedTuple

from dynamo.errors import CorruptData, StorageFailed
from dynamo.merkle.tree import HashTree, leaf_of
from dynamo.model.keys import (
    is_register_key,
    item_of_register,
    partition_bounds,
    partition_of_key,
    register_bounds,
    table_of_key,
)
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.ports import Prefetcher, RecordStore
from dynamo.records.codec import decode_record
from dynamo.records.fingerprint import fingerprint
from dynamo.repair.handoff.hints import hint_key, is_hint_key, parse_hint_key
from dynamo.repair.recovery.boot import IDENTITY, decode_identity
from dynamo.storage.engine import LogEngine
from dynamo.storage.files import DiskFull
from dynamo.storage.port import EngineOptions, RunningCheckpoint, WriteGroup
from dynamo.storage.table.port import Items, MemoryTable
from dynamo.storage.wal.recovery import Recovery
from dynamo.strong.catch_up import hash_register
from dynamo.testing.cluster.disk import PowerLost, SimulatedFiles
from dynamo.testing.cluster.world import World

OPTIONS = EngineOptions(
    memory_bytes_max=1 << 20,
    segment_bytes=128 << 10,
    log_bytes_max=96 << 10,
    group_bytes_max=64 << 10,
    slice_bytes=8 << 10,
    disk_reserve_bytes=1 << 20,
    read_cache_bytes=0,  # so that a corrupted record is lost at once
)
"""Small, so that a short run sees many segments, checkpoints and slices."""

DurableRecords = dict[ItemKey | str, bytes | None]

SYNC_MS = 1.0
INTERVAL_MS = 40.0
"""The sync period with `interval` durability."""
SLICE_MS = 2.0
READ_DELAYS_MS = (0.0, 0.0, 0.0, 1.0, 4.0, 30.0)
"""The waits of reads from a cold disk."""
DISK_BYTES = 64 << 20
DISK_CHECK_MS = 100.0
"""The period of free-space checks."""
DISK_FULL_RETRY_MS = 50.0
"""The delay before a group that found the disk full is retried."""
JOB_CALLS_MAX = 4
"""A power loss during a job hits one of this many first disk calls."""


class Violation(AssertionError):
    """The system under test violated a guarantee."""


def find_stale_trees(store: RecordStore) -> set[PartitionId]:
    """Return the partitions whose Merkle trees differ from the hashes of their records."""
    stale: set[PartitionId] = set()
    for partition in store.forest.partitions():
        layout = store.forest.layout(partition).tables
        fresh = {n: HashTree() for n in layout.values()}
        for key, record in store.scan(*partition_bounds(partition), 1 << 30):
            if n := layout.get(table_of_key(key)):
                fresh[n].change_item(key, leaf_of(key), fingerprint(key, record))
        for n, tree in fresh.items():
            kept = store.forest.tree(partition, n)
            if (tree.dump(), tree.sketch.dump()) != (kept.dump(), kept.sketch.dump()):
                stale.add(partition)
    for partition in store.register_forest.partitions():
        layout, root = store.register_forest.layout(partition).tables, 0
        for key, record in store.scan(*register_bounds(partition), 1 << 30):
            if table_of_key(item := item_of_register(key)) in layout:
                root ^= hash_register(item, record)
        if root != store.register_forest.combined_root(partition):
            stale.add(partition)
    return stale


class Table(MemoryTable):
    """The checkpoint table on a disk that may be full."""

    def __init__(self, files: SimulatedFiles) -> None:
        super().__init__()
        self._files = files

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        """Apply puts and deletes. Raises DiskFull."""
        if items and self._files.free_bytes() <= 0:
            raise DiskFull("no space left on the simulated disk")
        super().write(items, meta)

    def image(self, files: SimulatedFiles) -> Table:
        """Copy the table onto `files`."""
        copy = Table(files)
        # Skip the free-space check: a full disk can be imaged too.
        super(Table, copy).write(sorted(self.values.items()), dict(self.meta))
        return copy


class Image(NamedTuple):
    """A point-in-time copy of a disk."""

    files: SimulatedFiles
    table: Table
    durable: DurableRecords

    def identity(self) -> tuple[str, int, int]:
        """Return (incarnation, boot count, last unclean boot)."""
        return decode_identity(self.durable[IDENTITY])


class Disk:
    """Log files and the checkpoint table, plus the checkers' record of what is durable."""

    def __init__(self, world: World, name: str, options: EngineOptions = OPTIONS) -> None:
        self.options = options
        self.rng: Random = world.rng(f"disk {name}")
        self.world, self.name = world, name
        self.slowness = 1.0
        """Factor on every sync; a fault raises it."""
        self.next_sync_fails = False
        self.is_checked = True
        """False skips the checks of the node's invariants, some of which read all its data."""
        self.files = SimulatedFiles(DISK_BYTES)
        self.table = Table(self.files)
        self.durable: DurableRecords = {}
        self.lost: list[tuple[float, DurableRecords]] = []
        """Records destroyed by disk loss or corruption, with the time of the loss."""
        self.removing: dict[ItemKey, bytes] = {}
        """Tombstones being removed; a crash may or may not preserve the removal."""
        self.removed: dict[ItemKey, bytes] = {}
        """Each key's last removed tombstone, kept as evidence of its operations."""
        self.damaged: dict[ItemKey, None] = {}
        """Corrupt records that have not been rewritten."""
        self.is_rolled_back = False
        """Whether the disk was rolled back and the node has not detected it yet."""
        self.others: dict[str, Disk] = {}
        """All disks of the cluster by node name, including this one."""
        self.owners: Callable[[ItemKey], Collection[str]]
        self.is_dropped: Callable[[ItemKey], bool]
        self.dropping: set[ItemKey] = set()
        """Hints whose removal is not durable yet: after a crash they may be there or not."""
        self.hinted: set[ItemKey] = set()
        """Items for which this disk ever stored a hint."""

    def image(self) -> Image:
        files = self.files.image()
        return Image(files, self.table.image(files), dict(self.durable))

    def replace(self, image: Image | None = None) -> None:
        """Replace the disk with `image`, or with an empty one."""
        held: DurableRecords = dict(self.removed.items())
        held |= {key: record for key, record in self.durable.items() if record is not None}
        self.lost.append((self.world.now, held))
        self.removing, self.removed = {}, {}
        if image is None:
            files = SimulatedFiles(DISK_BYTES)
            image = Image(files, Table(files), {})
        self.files, self.table, self.durable = image
        self.files.capacity_bytes = DISK_BYTES
        self.is_rolled_back = bool(self.durable)
        self.damaged = {}

    def lose_record(self, key: ItemKey) -> None:
        """Note that a record was corrupted."""
        self.lost.append((self.world.now, {key: self.durable.pop(key)}))
        self.damaged[key] = None

    def records_since(self, key: ItemKey, since_ms: float) -> list[bytes]:
        """Return the key's durable record, removed tombstone and records lost since `since_ms`."""
        held = [lost.get(key) for lost_ms, lost in self.lost if lost_ms >= since_ms]
        held.append(self.removed.get(key))
        return [record for record in (self.durable.get(key), *held) if record is not None]

    def copies_since(
        self, key: ItemKey, owners: tuple[NodeId, ...], since_ms: float
    ) -> list[bytes]:
        """Like `records_since`, for the copies that count towards W: owned records and hints."""
        storage_keys = [hint_key(owner, key) for owner in owners] if key in self.hinted else []
        if self.name in owners:
            storage_keys.append(key)
        return [
            record
            for storage_key in storage_keys
            for record in self.records_since(storage_key, since_ms)
        ]

    def kept(self, key: ItemKey, owners: tuple[NodeId, ...]) -> list[bytes]:
        """Return the item's durable record and hints."""
        storage_keys = [hint_key(owner, key) for owner in owners] if key in self.hinted else []
        held = [self.durable.get(storage_key) for storage_key in (key, *storage_keys)]
        return [record for record in held if record is not None]

    def hints(self) -> int:
        """Count the durable hints."""
        return sum(
            isinstance(key, bytes) and is_hint_key(key) and record is not None
            for key, record in self.durable.items()
        )

    def check_delivered(
        self, storage_key: ItemKey, record: bytes | None, other_copies: list[bytes]
    ) -> None:
        """Raise Violation unless the hint's target has durably stored all of its dots.

        If the target is no longer an owner, `other_copies` on this disk count as well.
        """
        owner, key = parse_hint_key(storage_key)
        hinted = decode_record(record or b"").history
        held = self.others[owner].records_since(key, 0.0)
        if owner not in self.owners(key):
            held += other_copies
        histories = [decode_record(data).history for data in held]
        if not any(history.descends(hinted) for history in histories):
            raise Violation(f"{self.name} drops a hint of {key!r} that {owner} does not have")

    def sync_ms(self) -> float:
        """Draw the duration of one sync."""
        return SYNC_MS * self.slowness * (0.5 + self.rng.random())


class SimulatedPageCache(Prefetcher):
    """Makes random reads wait, in a run with cold disks."""

    def __init__(self, disk: Disk) -> None:
        self.is_active = disk.world.has_cold_disks
        self._disk, self._rng = disk, disk.world.rng(f"page cache {disk.name} {disk.world.now}")
        self._loads: dict[Hashable, tuple[float, float]] = {}
        """When each read in progress ends, and the disk's slowness when it began."""

    def load_keys(self, keys: tuple[ItemKey, ...]) -> bool:
        return self._load(keys)

    def load_range(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> bool:
        return self._load((after, until))

    def _load(self, read: Hashable) -> bool:
        if not self.is_active:
            return True
        now_ms = self._disk.world.now
        slowness = self._disk.slowness
        delay_ms = self._rng.choice(READ_DELAYS_MS) * slowness
        loaded_ms, first_slowness = self._loads.setdefault(read, (now_ms + delay_ms, slowness))
        if loaded_ms > now_ms and slowness >= first_slowness:  # healing a disk ends its slow reads
            return False
        del self._loads[read]
        return True


class TrackedEngine:
    """Tracks which writes are durable. It wraps the engine, because that may be compiled."""

    def __init__(self, disk: Disk) -> None:
        self.real = real = LogEngine(disk.files, disk.table, disk.options)
        self.get, self.head, self.get_meta, self.scan = (
            real.get,
            real.head,
            real.get_meta,
            real.scan,
        )
        self.refusal, self.damaged_keys = real.refusal, real.damaged_keys
        self.scan_keys, self.recent_keys = real.scan_keys, real.recent_keys
        self.has_repair_reserve = real.has_repair_reserve
        self.has_reserve, self.recent_registers = real.has_reserve, real.recent_registers
        self.register_forest = real.register_forest
        self.copy_room_bytes = real.copy_room_bytes
        self.due_index = real.due_index
        self.due_index.pages.store = self
        self.compact, self.disk_status = real.compact, real.disk_status
        self.is_durable, self.pinned = real.is_durable, real.pinned
        self.watch, self.unwatch = real.watch, real.unwatch
        self.changed, self.written, self.feed = real.changed, real.written, real.feed
        self.forest, self.prefetcher = real.forest, SimulatedPageCache(disk)
        self._disk = disk
        self._unsynced: deque[tuple[ItemKey | str, bytes | None]] = deque()

    def put(self, key: ItemKey, record: bytes, token: Hashable) -> None:
        self._unsynced.append((key, record))
        if is_hint_key(key):
            self._disk.hinted.add(parse_hint_key(key)[1])
        self.real.put(key, record, token)

    def delete(self, key: ItemKey, token: Hashable) -> None:
        """Delete a record, checking that a hint was delivered unless its table was dropped."""
        record = self._read_intact(key)
        if record is not None and is_hint_key(key):
            if self._disk.is_checked and not self._disk.is_dropped(parse_hint_key(key)[1]):
                self._disk.check_delivered(key, record, self._read_other_copies(key))
            self._disk.dropping.add(key)
        elif record is not None:
            self._disk.removing[key] = record
        self._unsynced.append((key, None))
        self.real.delete(key, token)

    def put_meta(self, name: str, value: bytes, token: Hashable | None = None) -> None:
        self._unsynced.append((name, value))
        self.real.put_meta(name, value, token)

    def _read_intact(self, key: ItemKey) -> bytes | None:
        try:
            return self.get(key)
        except CorruptData:
            return None

    def _read_other_copies(self, storage_key: ItemKey) -> list[bytes]:
        """Return the local record and the other hints of a hint's item."""
        owner, key = parse_hint_key(storage_key)
        others = [hint_key(NodeId(name), key) for name in self._disk.others if name != owner]
        found = [self._read_intact(other) for other in (key, *others)]
        return [record for record in found if record is not None]

    def mark_durable(self, group: WriteGroup) -> None:
        """Record a synced group's writes; it has one token per write."""
        durable, unsynced = self._disk.durable, self._unsynced
        for _ in group.tokens:  # type: ignore[attr-defined]
            key, record = unsynced.popleft()
            durable[key] = record
            if record is None and isinstance(key, bytes):
                self._disk.dropping.discard(key)
                if key in self._disk.removing:
                    self._disk.removed[key] = self._disk.removing.pop(key)
            self._disk.damaged.pop(key, None)  # type: ignore[arg-type]


class Store:
    """Schedules one process's log syncs and checkpoints."""

    def __init__(
        self,
        disk: Disk,
        post: Callable[..., None],
        persisted: Callable[[list[Any]], None],
        failed: Callable[[str], None],
    ) -> None:
        """`post` runs a call in the process's loop, unless the process is gone by then."""
        self.disk, self.engine = disk, TrackedEngine(disk)
        self._post, self._persisted, self._failed = post, persisted, failed
        self._group: WriteGroup | None = None
        self._syncing: WriteGroup | None = None
        self._slice: Callable[[], int] | None = None
        self._checkpointing = False
        self._stopped = False
        if disk.options.durability == "interval":
            disk.world.at(INTERVAL_MS, self._sync_interval)
        disk.world.at(DISK_CHECK_MS, self._check_disk)

    def open(self) -> Recovery:
        """Open the engine. Raises Violation if recovery mistakes a crash for corruption."""
        recovery = self.engine.real.open()
        if recovery.damaged:
            raise Violation(f"{self.disk.name}: a crash looks like damage to recovery")
        items = (item_of_register(k) if is_register_key(k) else k for k in self.disk.damaged)
        corrupt = set(map(partition_of_key, items))
        if stale := find_stale_trees(self.engine).difference(corrupt):
            raise Violation(f"{self.disk.name}: stale Merkle trees were restored: {sorted(stale)}")
        return recovery

    def write_through(self) -> None:
        """Sync all pending writes immediately."""
        while (group := self.engine.real.take_group()) is not None:
            group.run()
            self.engine.mark_durable(group)
            self.engine.real.sync()
            self.engine.real.synced(group)

    def kick(self) -> None:
        """Start syncing the pending writes, unless a sync is running."""
        if self._group is None and (group := self.engine.real.take_group()) is not None:
            self._group = self._syncing = group
            self.disk.world.at(self.disk.sync_ms(), self._sync, group)

    def idle(self) -> bool:
        return self._group is None and not self._checkpointing

    def stop_mid_job(self, rng: Random) -> None:
        """Run each active job up to a random disk call, at which the power fails."""
        self._stopped = True
        files = self.disk.files
        for job in (self._syncing.run if self._syncing else None, self._slice):
            if job is None:
                continue
            files.power_fails_at = files.calls + rng.randint(1, JOB_CALLS_MAX)
            with suppress(PowerLost, StorageFailed, DiskFull):
                job()
            files.power_fails_at = None

    def stop(self) -> None:
        """Cancel all jobs."""
        self._stopped = True

    def _sync(self, group: WriteGroup) -> None:
        """Sync a group. This models a system call, so it completes even during a pause."""
        if self._stopped:
            return
        self._syncing = None
        if self.disk.next_sync_fails:
            self.disk.next_sync_fails = False
            self.disk.files.fail_next("fdatasync")
        try:
            group.run()
        except DiskFull:
            self._syncing = group
            self.disk.world.at(DISK_FULL_RETRY_MS, self._sync, group)
            return
        except StorageFailed as error:
            self._stopped = True
            self._post(self._failed, str(error))
            return
        self.engine.mark_durable(group)
        self._post(self._synced, group)

    def _check_disk(self) -> None:
        """Refresh the free space, and retry a checkpoint that found the disk full."""
        if self._stopped:
            return
        self._post(self.engine.real.check_disk)
        self._post(self._checkpoint_if_due)
        self.disk.world.at(DISK_CHECK_MS, self._check_disk)

    def _sync_interval(self) -> None:
        if self._stopped:
            return
        try:
            self.engine.real.sync()
        except StorageFailed as error:
            self._stopped = True
            self._post(self._failed, str(error))
            return
        self.disk.world.at(INTERVAL_MS, self._sync_interval)

    def _synced(self, group: WriteGroup) -> None:
        tokens = self.engine.real.synced(group)
        self._group = None
        self.kick()
        self._persisted(tokens)
        self._checkpoint_if_due()

    def _checkpoint_if_due(self) -> None:
        if not self._checkpointing and self.engine.real.checkpoint_due():
            self._checkpoint()

    def _checkpoint(self) -> None:
        disk = self.disk
        checkpoint = disk.world.run_step(disk.name, "checkpoint", self.engine.real.begin_checkpoint)
        if checkpoint is None:
            return
        self._checkpointing = True
        slices = checkpoint.slices()

        def next_slice() -> None:
            self._slice = next(slices, None)
            if self._slice is None:
                self._checkpointing = False
                self.engine.real.checkpointed(checkpoint)
                return
            pause_ms = SLICE_MS * self.disk.slowness
            self.disk.world.at(pause_ms, self._run_slice, checkpoint, next_slice)

        next_slice()

    def _run_slice(self, checkpoint: RunningCheckpoint, done: Callable[[], None]) -> None:
        if self._stopped or self._slice is None:
            return
        job, self._slice = self._slice, None
        try:
            job()
        except DiskFull:
            self._post(self._checkpoint_failed, checkpoint)
            return
        except StorageFailed as error:
            self._stopped = True
            self._post(self._failed, str(error))
            return
        self._post(done)

    def _checkpoint_failed(self, checkpoint: RunningCheckpoint) -> None:
        self._checkpointing = False
        self.engine.real.checkpoint_failed(checkpoint)
