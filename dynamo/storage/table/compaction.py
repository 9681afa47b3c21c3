"""Decides when the table's unused space returns to the file system (design/storage.md#compaction).

A pass flushes the memtable so that deletes reach the table, punches holes over free pages (which
needs no free space), and rewrites the file if that is worthwhile and a copy fits. Otherwise it
repacks the heap's sparse segments in place. A full disk also starts a walk that refills the leaves.
Its steps run as slices after a checkpoint or in place of one, so they never overlap a table write.

Under sustained writes a pass is *deferred* while there is room: free pages are about to be reused,
and segments to lose more of their values (design/storage.md#write-amplification).

A store that has just been opened may be closed again at once. It starts with repacking, which
resumes after a restart, and postpones a long rewrite, which does not.

Repacking normally starts before garbage reaches a fifth of the file. Punching holes starts when the
unused pages exceed both 16 MiB and a tenth of the data, or 1 MiB on a nearly full disk. A rewrite
starts if half of the file is unused, and the copy fits without using the reserve. A replaced value
counts as garbage after the next checkpoint, which comes within five minutes.

Compaction itself writes to the disk, so a node postpones it while clients write a sustained 32 KiB
a second or more. The node then leaves free pages in the LMDB file for reuse, and repacks only when
a third of the file is garbage. If garbage reaches 40 %, the node slows client writes so that
repacking can catch up.

The node postpones compaction only while the LMDB file has room to grow by half. It starts to return
the extra space within a minute after the writes stop.

While clients are active, a node limits checkpoints and compaction to an eighth of the elapsed time.
The node lowers that share while client requests are slower than usual, and raises it if checkpoints
and compaction could not otherwise keep up with the writes.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo.storage.files import DiskFull, Files
from dynamo.storage.port import EngineOptions
from dynamo.storage.table.checkpoint import SHORT_SLICE_BYTES, Slice
from dynamo.storage.table.heap import RepackProgress
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.pages import UnknownFormat
from dynamo.storage.table.port import AFTER_ALL_KEYS
from dynamo.storage.table.repack_budget import RepackBudget
from dynamo.storage.table.rescue import apply_shrinking_writes, create_ballast, release_ballast
from dynamo.storage.table.rewrite import Rewrite, remove_copy
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.segment import Writes

WASTE_BYTES_MIN = 16 << 20
"""Less unused space starts no automatic pass. Lowering it: more passes that gain little."""
LOW_DISK_WASTE_BYTES_MIN = 1 << 20
"""The same while the disk is low."""
FLUSH_AFTER_CHECKS = 10
"""Disk checks (one per second) until deletes are flushed. Lowering it: more checkpoints."""
DEFERRED_FLUSH_AFTER_CHECKS = 60
"""The same under sustained writes: with expiring items, the memtable always has deletes."""
LOW_DISK_FLUSH_AFTER_CHECKS = 2
"""The same while the disk is low; then any write counts, since tombstones free space too."""
WRITES_FLUSH_AFTER_CHECKS = 300
"""The same for any write: tombstones that never fill the memtable can replace gigabytes."""
YOUNG_CHECKS = 10
"""Disk checks after an opening until a rewrite may begin that takes more than one checkpoint."""
STEPS_PER_SAVE = 16
"""Steps of repacking between saves of its cursor. Raising it: a restart repeats more of them."""
STEPS_PER_CHECKPOINT = 64
"""Raising it: a pass ends sooner on an idle node, and a shutdown waits longer."""
REPACK_BYTES_MIN = 64 << 10
"""A step of repacking shrinks with the free space, down to this size."""
LOW_FREE_BYTES = 4 << 20
"""With less free space, a slice may not fit."""
REFILL_AFTER_SHARE = 1 / 64
"""The share of the rows that must have changed before a full disk refills the leaves again.
Lowering it: more walks that gain little."""
SPARSE_SHARE = 7 / 8
"""A segment with a smaller live share is repacked. Raising it: less space, more copying."""
DEFERRED_SPARSE_SHARE = 2 / 3
"""The same under sustained writes, when a pass also waits until the whole table is that sparse."""
BUSY_BYTES = 32 << 10
"""Log growth between two disk checks that counts as writing."""
BUSY_CHECKS = range(5, 60)
"""A count rises at each check with writing and falls at the others, up to the end of this range.
Within the range, writes are sustained."""
URGENT_GARBAGE_SHARE = 0.4
"""With this much garbage in the table, a pass no longer yields to writes, which then slow down.
Raising it: sustained overwrites run faster and use more space."""


def _defer_flush() -> int:
    raise DiskFull("the log has no room for the writes that a flush must wait for")


class Compactor:
    """Space accounting and compaction for one table. Only the slices run outside the event loop."""

    def __init__(
        self, table: LmdbTable, files: Files, options: EngineOptions, codec: ValueCodec
    ) -> None:
        self._codec = codec
        self._table = table
        self._files = files
        self._options = options
        self._pass: Iterator[Slice] | None = None
        self._rewrite: Rewrite | None = None
        self._punch_cursor: int | None = None
        self._requested = 0
        self._flushed = 0
        self._completed = 0
        """Counts of operator requests: received, covered by a checkpoint, and finished."""
        self.rewritten = 0
        """The last request whose pass has replaced the file."""
        self._checks = self._unflushed_checks = self._written_checks = self._overdue_checks = 0
        self._residue_bytes = 0
        """Unused space that the last pass could not release; it must not trigger another."""
        progress = table.read_repack_progress()
        self._garbage_residue_bytes = min(progress.residue_bytes, self._tolerated_garbage_bytes())
        """The same for garbage in segments that were not sparse enough to repack."""
        self._repack_cursor: bytes | None = progress.cursor
        self._budget = RepackBudget()
        self._refill_cursor: bytes | None = None
        self._next_refill_rows = 0
        """The table's count of written rows from which the next walk may begin."""
        self._may_refill = True
        """False from a step that found no space until the next check."""
        self._is_rewrite_postponed = False
        self._logged_bytes = self._busy_checks = 0
        self._was_deferring = False
        self._is_low = False
        self._is_wasteful = False
        self.has_old_keys = False
        """Whether the file has plaintext or data under an inactive key; a rewrite clears it."""
        self._warning = ""
        self._has_failed_flush = False
        remove_copy(table)
        create_ballast(files)

    def request(self) -> int:
        """Schedule a full pass that covers every write made so far; return the request's number."""
        self._requested += 1
        return self._requested

    def has_completed(self, request: int) -> bool:
        """Return whether a request's pass has ended, even without a rewrite."""
        return self._completed >= request

    def check(
        self, *, has_deletes: bool, has_writes: bool, is_full: bool, logged_bytes: int
    ) -> None:
        """Update the schedule, about once a second. `has_*` describe the memtable."""
        usage = self._table.usage()
        self._is_low = is_full or self._spare_bytes() < 0
        if has_deletes or (has_writes and self._is_low):
            self._unflushed_checks += 1
        self._may_refill = True
        if is_full:
            self._schedule_refill()
        self._checks += 1
        self._written_checks += has_writes
        step = 1 if logged_bytes - self._logged_bytes >= BUSY_BYTES else -1
        self._busy_checks = min(max(self._busy_checks + step, 0), BUSY_CHECKS[-1])
        self._logged_bytes = logged_bytes
        if self._is_deferring():
            self._was_deferring = True
        elif self._was_deferring and self._pass is None:  # what was left is now worth a pass
            self._was_deferring, self._residue_bytes, self._garbage_residue_bytes = False, 0, 0
        self._residue_bytes = min(self._residue_bytes, usage.unused_bytes)
        self._garbage_residue_bytes = min(self._garbage_residue_bytes, usage.garbage_bytes)
        has_unused_pages = usage.unused_bytes - self._residue_bytes >= self._threshold_bytes()
        self._is_wasteful = (has_unused_pages and self._wants_holes()) or self._has_new_garbage()
        self._is_wasteful |= self._is_rewrite_postponed and not self._is_young()
        self._overdue_checks = self._overdue_checks + 1 if self._is_urgent() else 0

    def reusable_bytes(self) -> int:
        """Return the disk space in free pages that the next checkpoints can overwrite."""
        return self._table.usage().unused_bytes

    def working_bytes(self) -> int:
        """Return the space that a transaction can take, including the reserve."""
        usage = self._table.usage()
        on_disk = self._files.free_bytes() + usage.unused_bytes
        return min(on_disk, usage.limit_bytes - usage.used_bytes)

    def live_bytes(self) -> int:
        """Return the size of the table without its garbage."""
        usage = self._table.usage()
        return usage.used_bytes - usage.garbage_bytes

    def table_room_bytes(self) -> int:
        """Return how large a memtable still fits within the table's size limit.

        An eighth of the limit is kept for deletes, and pages may be only half full.
        """
        usage = self._table.usage()
        return max(0, usage.limit_bytes * 7 // 8 - usage.used_bytes) // 2

    def has_table_reserve(self) -> bool:
        """Return whether half of the eighth that is kept for deletes is left."""
        usage = self._table.usage()
        return usage.used_bytes < usage.limit_bytes * 15 // 16

    def wants_checkpoint(self) -> bool:
        """Return whether a checkpoint should run even though the memtable has room."""
        has_work = self._pass is not None or self._is_wasteful or self._requested > self._completed
        return self._has_waiting_deletes() or has_work or self._is_refilling()

    def needs_flush(self) -> bool:
        """Return False if the checkpoint that is wanted can leave the memtable as it is."""
        is_pressed = self._is_low or self._has_failed_flush or self._has_waiting_deletes()
        return is_pressed or self._requested > self._flushed or not self.wants_checkpoint()

    def memtable_frozen(self) -> None:
        """Note that the next checkpoint covers all writes and requests so far."""
        self._flushed = self._requested
        self._unflushed_checks = self._written_checks = 0

    def before_flush(self, frozen: Writes) -> Iterator[Slice]:
        """Yield steps that make room on a low disk, where the flush itself may fail."""
        if self._spare_bytes() < 0:
            yield from self._drop_rewrite()
        if self._has_failed_flush:
            yield from self._rescue(frozen)
        yield partial(create_ballast, self._files)

    def during_flush(self, steps: Iterator[Slice]) -> Iterator[Slice]:
        """Return a flush's steps, with others that make room if the last flush found none."""
        return self._punch_between(steps) if self._has_failed_flush else steps

    def unblock_log(
        self, frozen: Writes, unsynced: set[bytes | str], on_rescued: Slice
    ) -> Iterator[Slice]:
        """Yield steps that make room for the log, which a flush waits for.

        The last one raises DiskFull, because the memtable is not flushed.
        """
        yield from self._drop_rewrite()
        yield from self._rescue({key: frozen[key] for key in frozen if key not in unsynced})
        yield partial(release_ballast, self._files)
        if not self._is_refilling():
            yield on_rescued
        yield _defer_flush

    def _drop_rewrite(self) -> Iterator[Slice]:
        if self._rewrite is not None:
            self._rewrite.failure = "the disk filled up"
            yield self._rewrite.clean_up

    def _rescue(self, frozen: Writes) -> Iterator[Slice]:
        """Apply the deletes and repack around them: a deleted value alone frees no heap page."""
        if self._rewrite is None:  # A suspended pass shares the cursors, and starts again later.
            self._pass = None
        yield from self._punch_between(self._shrink_table(frozen))
        yield from self._take_steps(self._punch_holes(), lambda: False)

    def _punch_between(self, steps: Iterator[Slice]) -> Iterator[Slice]:
        """Release the free pages whenever the steps have used half of the last free space.

        LMDB takes its oldest free pages first, and those that are holes need disk space again.
        """
        low_bytes = LOW_FREE_BYTES
        for step in steps:
            if self._files.free_bytes() < low_bytes:
                yield from self._take_steps(self._punch_holes(), lambda: False)
                low_bytes = 0
            low_bytes = max(low_bytes, min(LOW_FREE_BYTES, self._files.free_bytes() // 2))
            yield step

    def _shrink_table(self, frozen: Writes) -> Iterator[Slice]:
        yield from self._repack_for_room()
        yield from apply_shrinking_writes(self._table, self._files, frozen, self._codec)
        yield from self._repack_for_room()
        self._schedule_refill()
        if self._is_refilling():
            yield partial(release_ballast, self._files)
            yield from self._take_steps(self._refill_leaves(), lambda: False)

    def _repack_for_room(self) -> Iterator[Slice]:
        if self._has_new_garbage():
            yield partial(release_ballast, self._files)
            yield from self._take_steps(self._repack_heap(), lambda: False)

    def after_flush(self, trim_log: Slice, is_busy: Callable[[], bool]) -> Iterator[Slice]:
        """Yield the next steps of a pass, stopping early once the memtable needs a flush."""
        if self._has_failed_flush:
            self._has_failed_flush = False
            self._warning = ""
        if self._pass is None and (self._is_wasteful or self._flushed > self._completed):
            self._pass = self._run_pass(self._flushed)
        if self._is_low or self._pass is not None:
            yield trim_log
        if self._pass is not None:
            yield from self._take_steps(self._pass, lambda: is_busy() and not self._is_urgent())
        yield from self._take_steps(self._refill_leaves(), is_busy)

    def has_failed_flush(self) -> bool:
        """Return whether the last flush found no space."""
        return self._has_failed_flush

    def flush_failed(self) -> None:
        """Report that no pass can proceed because a checkpoint found no space."""
        self._warning = "no space to flush the memtable; free some space on this disk"
        self._completed = self._flushed
        self._has_failed_flush = True

    def status(self) -> dict[str, Any]:
        """Return sizes in bytes and the progress of compaction."""
        return {
            **self._table.usage()._asdict(),
            "free_bytes": self._files.free_bytes(),
            "reserve_bytes": self._options.disk_reserve_bytes,
            "compacting": self._pass is not None or self._requested > self._completed,
            "compaction_lag_ms": self._overdue_checks * 1000,
            "warning": self._warning,
        }

    def close(self) -> None:
        """Abandon the pass in progress."""
        if self._rewrite is not None:
            self._rewrite.clean_up()

    def _threshold_bytes(self) -> int:
        if self._is_low:
            return LOW_DISK_WASTE_BYTES_MIN
        return max(WASTE_BYTES_MIN, self._table.usage().used_bytes // 10)

    def _has_waiting_deletes(self) -> bool:
        delay = LOW_DISK_FLUSH_AFTER_CHECKS if self._is_low else FLUSH_AFTER_CHECKS
        if self._was_deferring and self._busy_checks in BUSY_CHECKS and not self._is_low:
            delay = DEFERRED_FLUSH_AFTER_CHECKS
        return self._unflushed_checks >= delay or self._written_checks >= WRITES_FLUSH_AFTER_CHECKS

    def _is_young(self) -> bool:
        return self._checks < YOUNG_CHECKS

    def _tolerated_garbage_bytes(self) -> int:
        return int(self._table.usage().used_bytes * (1 - SPARSE_SHARE))

    def _is_deferring(self) -> bool:
        """Return whether writes are sustained, and the table has room to grow by half."""
        if self._busy_checks not in BUSY_CHECKS or self._is_low or self._has_failed_flush:
            return False
        room_bytes = min(self._spare_bytes(), self.table_room_bytes())
        needed_bytes = self._table.usage().used_bytes // 2 + self._options.memory_bytes_max
        return room_bytes > needed_bytes and self._requested == self._completed

    def _wants_holes(self) -> bool:
        usage = self._table.usage()
        return usage.unused_bytes > usage.used_bytes // 2 or not self._is_deferring()

    def _has_new_garbage(self) -> bool:
        usage = self._table.usage()
        tolerated_bytes = usage.used_bytes * (1 - DEFERRED_SPARSE_SHARE)
        if usage.garbage_bytes < tolerated_bytes and self._is_deferring():
            return False
        new_bytes = usage.garbage_bytes - self._garbage_residue_bytes
        return new_bytes >= self._threshold_bytes() // 2  # unlike free pages, it is not reused

    def _is_urgent(self) -> bool:
        usage = self._table.usage()
        tolerated = max(self._options.memory_bytes_max, usage.used_bytes * URGENT_GARBAGE_SHARE)
        return usage.garbage_bytes > tolerated

    def _take_steps(self, steps: Iterator[Slice], is_busy: Callable[[], bool]) -> Iterator[Slice]:
        for _ in range(STEPS_PER_CHECKPOINT):
            # A page is free only in the newest commit, so no reader may be at an older one.
            self._table.refresh()
            if (step := next(steps, None)) is None:
                return
            yield step
            if is_busy():
                return

    def _run_pass(self, request: int) -> Iterator[Slice]:
        self._warning = ""
        is_requested = request > self._completed
        if is_requested:
            self._repack_cursor = b""
        elif self._is_young() and not self._is_low and self._has_new_garbage():
            yield from self._repack_heap()
        yield from self._punch_holes()
        usage = self._table.usage()
        is_oversized = usage.file_bytes >= 2 * usage.used_bytes
        is_long = usage.used_bytes > self._options.slice_bytes * STEPS_PER_CHECKPOINT // 2
        must_wait = is_long and self._is_young() and not is_requested
        self._is_rewrite_postponed = is_oversized and must_wait
        if (is_requested or is_oversized) and not must_wait:
            yield from self._rewrite_file(usage.used_bytes - usage.garbage_bytes, request)
        if self._has_new_garbage() or (is_requested and self._table.usage().garbage_bytes):
            yield from self._repack_heap()
            yield from self._punch_holes()
            usage = self._table.usage()
        # Pages freed by checkpoints during a rewrite are left for the next pass.
        self._residue_bytes = min(usage.unused_bytes, self._table.usage().unused_bytes)
        self._completed = max(self._completed, request)
        self._is_wasteful = False
        self._pass = None

    def _repack_heap(self) -> Iterator[Slice]:
        has_gained, steps = bool(self._repack_cursor), 0
        while self._repack_cursor is not None:
            before = self._table.usage().garbage_bytes
            size = self._options.slice_bytes
            if self._is_deferring() and not self._is_urgent():
                size = min(size, SHORT_SLICE_BYTES)
            share = DEFERRED_SPARSE_SHARE if self._is_deferring() else SPARSE_SHARE
            yield partial(self._repack_slice, size, share)
            has_gained |= self._table.usage().garbage_bytes != before
            steps += 1
            if steps % STEPS_PER_SAVE == 0:
                yield self._save_progress
        usage = self._table.usage()
        self._garbage_residue_bytes = usage.garbage_bytes
        if has_gained:  # garbage that arose behind the cursor counts towards the next pass
            self._garbage_residue_bytes = min(usage.garbage_bytes, self._tolerated_garbage_bytes())
        if self._budget.end_walk():
            self._garbage_residue_bytes = 0
        self._repack_cursor = b""
        yield self._save_progress

    def _save_progress(self) -> int:
        progress = RepackProgress(self._repack_cursor or b"", self._garbage_residue_bytes)
        with suppress(DiskFull):
            self._table.write_repack_progress(progress)
        return 0

    def _repack_slice(self, size: int, share: float) -> int:
        cursor = self._repack_cursor
        assert cursor is not None
        room_bytes = self.working_bytes()
        self._budget.bytes_max = room_bytes // 2
        size = min(size, max(room_bytes // 8, REPACK_BYTES_MIN))
        try:
            self._repack_cursor = self._table.repack(
                cursor, AFTER_ALL_KEYS, size, share, self._budget
            )
        except DiskFull:
            self._warning = "no space to repack the table; free some space on this disk"
            self._repack_cursor = None
        return size

    def _schedule_refill(self) -> None:
        written = self._table.written_rows
        if self._refill_cursor is None and written >= self._next_refill_rows:
            self._refill_cursor, rows = b"", self._table.count_rows()
            self._next_refill_rows = written + 1 + int(rows * REFILL_AFTER_SHARE)

    def _is_refilling(self) -> bool:
        return self._refill_cursor is not None and self._may_refill

    def _refill_leaves(self) -> Iterator[Slice]:
        while self._is_refilling():
            yield self._refill_slice

    def _refill_slice(self) -> int:
        assert self._refill_cursor is not None
        size = min(SHORT_SLICE_BYTES, max(self.working_bytes() // 16, REPACK_BYTES_MIN))
        try:
            self._refill_cursor = self._table.refill(self._refill_cursor, size)
        except DiskFull:
            self._may_refill = False
        return size

    def _punch_holes(self) -> Iterator[Slice]:
        self._punch_cursor = -1 if self._wants_holes() else None
        while self._punch_cursor is not None:
            yield self._punch_slice

    def _punch_slice(self) -> int:
        assert self._punch_cursor is not None
        try:
            self._punch_cursor = self._table.release_free_pages(self._punch_cursor)
        except (OSError, UnknownFormat) as error:
            self._warning = f"cannot release free pages: {error}"
            self._punch_cursor = None
        return 0

    def _rewrite_file(self, used_bytes: int, request: int) -> Iterator[Slice]:
        if self._table.is_pinned():  # the copy must not take the space that a backup may need
            used_bytes = 2 * used_bytes + self._options.segment_bytes
        if self._spare_bytes() < used_bytes:
            if self.has_old_keys:
                self._warning = f"re-encrypting needs {used_bytes:,} free bytes above the reserve"
            return
        rewrite = self._rewrite = Rewrite(self._table, self._options.slice_bytes, self._codec)
        while not (rewrite.is_complete or rewrite.failure):
            yield rewrite.copy_slice
        if rewrite.failure:
            self._warning = f"cannot rewrite the table: {rewrite.failure}"
        else:
            rewrite.install()
            self._warning = ""
        yield rewrite.clean_up
        self.has_old_keys &= bool(rewrite.failure)
        if not rewrite.failure:
            self.rewritten = request
        self._rewrite = None

    def _spare_bytes(self) -> int:
        return self._files.free_bytes() - self._options.disk_reserve_bytes
