"""The write-ahead log: numbered groups in preallocated, recycled segments.

    log-7 (closed)     log-8 (current)          log-9 (spare)
    | 41 42 43 44 |    | 45 46 47 . . . . |     | . . . . . . . . |

Invariant: groups become durable in order. After a failed write or sync the kernel may have dropped
dirty pages, so the log refuses all further work and the process must exit.

A segment's name holds its generation. Groups of another generation are ignored, so a rename
recycles a segment. The log is rarely read, and evicts itself from the page cache;
groups are padded to a page boundary so that the kernel need not read pages back.

A segment that a checkpoint has covered is *kept* while a continuous backup lacks it, up to a bound.
A *retired* segment is deleted instead of recycled, because a rename keeps its old content.

`append` and `sync` must not overlap. `recycle` may run in another thread; the lock guards the
segment lists.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from threading import Lock
from typing import NamedTuple, Protocol

from dynamo.errors import DynamoError, StorageFailed
from dynamo.storage.files import SECTOR_BYTES, DiskFull, Files
from dynamo.storage.wal.segment import (
    GROUP_HEADER_BYTES,
    HEADER_BYTES,
    aligned,
    encode_group,
    header_block,
)

UNCACHE_BYTES = 2 << 20
"""The step in which the log is evicted from the page cache. Raising it: longer pauses of the log
thread; lowering it: more system calls."""

SMALL_SEGMENT_BYTES = 1 << 20
"""Used when a full segment does not fit: a waiting group would also block every checkpoint."""

_PREFIX = "log-"


class Segment(NamedTuple):
    """A closed or spare log file."""

    generation: int
    size: int
    last_number: int
    """The highest group number inside; 0 when there is none."""


class RecoveredLog(Protocol):
    """The result of replaying the log."""

    segments: list[Segment]
    last_number: int
    bytes: int


class Log:
    """Appends groups, rolls over to the spare segment, recycles what checkpoints have covered."""

    def __init__(self, files: Files, segment_bytes: int, *, spares_max: int) -> None:
        """`spares_max` should cover the segments filled between two checkpoints."""
        self._files = files
        self._spares_max = spares_max
        self._segment_bytes = segment_bytes
        self._lock = Lock()
        self.closed: deque[Segment] = deque()
        """The earlier segments that a checkpoint has yet to cover."""
        self._spares: deque[Segment] = deque()
        self._kept: deque[Segment] = deque()
        self.keep_after: int | None = None
        """The segments with higher group numbers are kept."""
        self.kept_bytes_max: int | None = None
        self._handle: int | None = None
        self._size = 0
        """That of the current segment; 0 without one or after a failure, so that no group fits."""
        self._offset = self._next_page = self._uncache_at = 0
        """The next group starts at `_offset`, or after the last one's padding at `_next_page`."""
        self._failed = ""
        self._reusable_from = 0
        self._retire_through = self._retired_through = -1
        """The group numbers of the last `retire_through`, and of the last that `append` applied."""
        self._retired_below = 0
        self.generation = 0
        """The current segment; lower generations are closed, higher ones are spares."""
        self.last_number = 0
        self.synced_number = 0
        self.appended_bytes = 0
        self.disk_full = False
        """Whether the last attempt to make a segment found no room."""
        self._rescued_number: int | None = None
        self.is_blocked = False
        """Whether a group waits for that room. All earlier groups are then synced."""

    def start(self, recovered: RecoveredLog, first_needed: int, *, reuse: bool = True) -> None:
        """Resume after recovery, even on a full disk.

        Always starts a new segment, so that groups after a torn tail cannot pass for new ones.
        Without `reuse` the existing segments are deleted instead of recycled, which would keep
        their old content.
        """
        self.last_number = self.synced_number = recovered.last_number
        self.appended_bytes = recovered.bytes
        self.generation = max([first_needed, *(s.generation for s in recovered.segments)])
        self._reusable_from = 0 if reuse else self.generation + 1
        for segment in recovered.segments:
            unused = segment.last_number == 0 and segment.generation != first_needed
            if segment.generation < first_needed and self.keep_after is not None:
                self._kept.append(segment._replace(last_number=self.last_number))
                self._reusable_from = max(self._reusable_from, first_needed)  # of unknown keys
            elif unused or segment.generation < first_needed:
                self._reuse_or_remove(segment)
            else:
                self._sync_replayed(segment)
                self.closed.append(segment)
        self._files.sync_directory()
        with suppress(DiskFull):
            if not self._spares:
                self._spares.append(self._create_spare(self._choose_size(), written=True))
                self._files.sync_directory()
            self._roll_over(0)

    def append(self, number: int, payload: bytes, checksum: int, syncs: bool) -> None:
        """Write one group, and with `syncs` sync it. Raises DiskFull (try again), StorageFailed."""
        assert number == self.last_number + 1, "groups are written in the order of their numbers"
        files, offset, size = self._files, self._offset, GROUP_HEADER_BYTES + len(payload)
        if self._next_page - offset <= (size - 1) % files.page_bytes:
            offset = self._next_page  # the sync then writes one page fewer; readers skip the zeros
        end = offset + size
        zeros = -end % files.page_bytes
        if end + zeros > self._size or self._retired_through < self._retire_through:
            offset = self._find_place(number, offset, size)
            end = offset + size
            zeros = min(-end % files.page_bytes, self._size - end)
        handle = self._handle
        assert handle is not None, "rolling over opens a segment or raises"
        group = encode_group(self.generation, number, self.synced_number, payload, checksum, zeros)
        try:
            files.pwrite(handle, group, offset)
            if syncs:
                files.fdatasync(handle)
        except DynamoError as error:
            raise self._failure(error) from error
        if end >= self._uncache_at:
            files.uncache(handle, 0, end - end % UNCACHE_BYTES)
            self._uncache_at = end - end % UNCACHE_BYTES + UNCACHE_BYTES
        self._offset, self._next_page = end + -end % SECTOR_BYTES, end + zeros
        self.appended_bytes += size
        self.last_number = number
        if syncs:
            self.synced_number = number

    def sync(self) -> None:
        """Make every group appended so far durable (for the durability `interval`)."""
        if self._failed:
            raise self._refusal()
        number = self.last_number
        if self._handle is None or self.synced_number == number:
            return
        try:
            self._files.fdatasync(self._handle)
        except DynamoError as error:
            raise self._failure(error) from error
        self.synced_number = number

    def first_needed(self, number: int) -> tuple[int, bool]:
        """Return the first generation that may hold groups above `number`, and whether it exists.

        It does not if the disk was too full to create a segment at startup.
        """
        with self._lock:
            for segment in self.closed:
                if segment.last_number > number:
                    return segment.generation, True
            exists = self._handle is not None
            return self.generation if exists else self.generation + 1, exists

    def recycle(self, first_needed: int) -> None:
        """Recycle or remove the segments before a generation, and prepare a spare.

        The segment named by the stored position must stay even if all its groups are checkpointed.
        """
        if self._failed:
            raise self._refusal()
        with self._lock:
            changed = False
            while self.closed and self.closed[0].generation < first_needed:
                # A segment from before a clean stop was not read, and has no last number.
                last_number = self.closed[0].last_number or self.last_number
                self._kept.append(self.closed[0]._replace(last_number=last_number))
                self.closed.popleft()  # only now, because `list_generations` takes no lock
            while self._kept and self._may_release():
                changed = True
                self._reuse_or_remove(self._kept.popleft())
            if not self._spares:
                with suppress(DiskFull):  # recorded in `disk_full`; no group is affected
                    self._spares.append(self._create_spare(self._choose_size(), written=True))
                    changed = True
            if changed:
                self._files.sync_directory()

    def trim_kept(self, free_bytes_min: int) -> None:
        """Delete kept segments to leave that much free, and one that is of no further use."""
        if not self._kept or not self._lock.acquire(blocking=False):
            return
        try:
            is_surplus = self.keep_after is None or len(self._kept) > self._spares_max
            is_surplus |= any(not self._is_reusable(segment) for segment in self._kept)
            if self._kept and is_surplus and self._may_release():
                self._files.remove(segment_name(self._kept.popleft().generation))
            while self._kept and self._files.free_bytes() < free_bytes_min:
                self._files.remove(segment_name(self._kept.popleft().generation))
        finally:
            self._lock.release()

    def note_rescued(self, number: int) -> int:
        """Note that the table has had the deletes up to a group. A checkpoint slice: returns 0.

        Once there are later groups, the log leaves the table room for their deletes.
        """
        self._rescued_number = number
        return 0

    def retire_through(self, number: int) -> None:
        """Retire every file that exists when a group above `number` is appended."""
        self._retire_through = number

    def is_retiring(self) -> bool:
        """Return whether a file that `retire_through` covers may still exist."""
        if not self._lock.acquire(blocking=False):
            return True
        try:
            is_left = any(each < self._retired_below for each in self.list_generations())
            return is_left or self._retired_through < self._retire_through
        finally:
            self._lock.release()

    def kept_bytes(self) -> int:
        """Return the size of the kept segments."""
        return sum(segment.size for segment in tuple(self._kept))

    def has_old_keys(self) -> bool:
        """Return whether a kept segment may be from before a change of keys."""
        return any(segment.generation < self._reusable_from for segment in tuple(self._kept))

    def list_generations(self) -> list[int]:
        """Return the segments that may hold groups, oldest first. Never waits for `recycle`."""
        current = [] if self._handle is None else [self.generation]
        closed = tuple(self.closed) + tuple(self._kept)
        return sorted({*current, *(segment.generation for segment in closed)})

    def trim_spares(self) -> int:
        """Delete all spare segments but one. A checkpoint slice: returns 0 bytes written."""
        with self._lock:
            while len(self._spares) > 1:
                self._files.remove(segment_name(self._spares.pop().generation))
                self._files.sync_directory()
        return 0

    def close(self) -> None:
        """Close the current segment without syncing it."""
        if self._handle is not None:
            self._files.close(self._handle)
            self._handle, self._size = None, 0

    def _may_release(self) -> bool:
        """Return whether the oldest kept segment is archived, or exceeds the bound."""
        after, bytes_max = self.keep_after, self.kept_bytes_max
        if after is None or self._kept[0].last_number <= after:
            return True
        return bytes_max is not None and self.kept_bytes() > bytes_max

    def _find_place(self, number: int, offset: int, size: int) -> int:
        """Return a group's offset. Roll over if it does not fit, or if the segment is retired."""
        through = self._retire_through
        retires = self._retired_through < through < number
        if offset + size <= self._size and not retires:
            return offset
        try:
            self._roll_over(size, retires=retires)
        except DiskFull:
            self.is_blocked = True
            raise
        self.is_blocked = False
        if retires:
            self._retired_through = through
        return HEADER_BYTES

    def _roll_over(self, size: int, *, retires: bool = False) -> None:
        """Switch to a spare segment with room for `size` bytes, creating one if needed."""
        self.sync()  # raises after a failure
        with self._lock:
            if retires or not self._spares or self._spares[0].size < HEADER_BYTES + size:
                self._make_room_for(size)
            spare = self._spares.popleft()
            if self._handle is not None:
                self._files.close(self._handle)
                self.closed.append(Segment(self.generation, self._size, self.last_number))
            self._handle = self._files.open(segment_name(spare.generation))
            self.generation, self._size = spare.generation, spare.size
            self._offset = self._next_page = HEADER_BYTES
            self._uncache_at = UNCACHE_BYTES
            if retires:
                self._retired_below = self.generation

    def _make_room_for(self, size: int) -> None:
        while self._spares:  # too small, and generations must be used in order
            self._files.remove(segment_name(self._spares.popleft().generation))
        segment_bytes = max(self._choose_size(), aligned(HEADER_BYTES + size))
        takes_rest = self._files.free_bytes() - segment_bytes < SMALL_SEGMENT_BYTES
        if takes_rest and self._rescued_number not in (None, self.last_number):
            self.disk_full = True
            raise DiskFull("the table needs the last free space to apply the logged deletes")
        self._spares.append(self._create_spare(segment_bytes, written=False))  # a group is waiting
        self._files.sync_directory()

    def _choose_size(self) -> int:
        """A new segment takes at most half of the free space, because checkpoints need the rest."""
        size = self._segment_bytes
        is_too_large = size > SMALL_SEGMENT_BYTES and 2 * size > self._files.free_bytes()
        return SMALL_SEGMENT_BYTES if is_too_large else size

    def _next_generation(self) -> int:
        return max([self.generation, *(spare.generation for spare in self._spares)]) + 1

    def _create_spare(self, size: int, *, written: bool) -> Segment:
        generation = self._next_generation()
        name = segment_name(generation)
        try:
            self._files.create(name, size, written=written)
        except DiskFull:
            self.disk_full = True
            raise
        self.disk_full = False
        self._write_header(name, size)
        return Segment(generation, size, 0)

    def _write_header(self, name: str, size: int) -> None:
        handle = self._files.open(name)
        self._files.pwrite(handle, header_block(size), 0)
        self._files.fdatasync(handle)
        self._files.close(handle)

    def _sync_replayed(self, segment: Segment) -> None:
        # After a process crash, replayed groups may exist only in the page cache.
        handle = self._files.open(segment_name(segment.generation))
        self._files.fdatasync(handle)
        self._files.close(handle)

    def _is_reusable(self, segment: Segment) -> bool:
        return segment.generation >= max(self._reusable_from, self._retired_below)

    def _reuse_or_remove(self, segment: Segment) -> None:
        name = segment_name(segment.generation)
        is_usable = segment.size == self._segment_bytes and self._is_reusable(segment)
        if len(self._spares) >= self._spares_max or not is_usable:
            self._files.remove(name)
            return
        generation = self._next_generation()
        self._files.rename(name, segment_name(generation))
        # A crash may have left the segment without a header.
        self._write_header(segment_name(generation), segment.size)
        self._spares.append(Segment(generation, segment.size, 0))

    def _refusal(self) -> StorageFailed:
        return StorageFailed(
            f"the write-ahead log is unusable after an earlier failure: {self._failed}; "
            "fix the cause and restart the node"
        )

    def _failure(self, error: Exception) -> StorageFailed:
        self._failed, self._size = str(error), 0
        return StorageFailed(f"the log cannot be trusted any more: {error}")


def segment_name(generation: int) -> str:
    """Return the file name; names sort by generation."""
    return f"{_PREFIX}{generation:016d}"


def generations(names: list[str]) -> Iterator[int]:
    """Yield the generations of the segment files among `names`."""
    for name in names:
        if name.startswith(_PREFIX) and name[len(_PREFIX) :].isdigit():
            yield int(name[len(_PREFIX) :])
