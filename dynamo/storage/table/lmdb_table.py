"""The checkpoint table on LMDB: ordered keys, non-blocking readers, commits without the GIL.

Starting a transaction costs as much as a read, so one read transaction stays open. It is renewed
after each commit and pins no page for longer than a checkpoint slice. Every other transaction ends
with its call: LMDB reuses no page that was freed after its oldest reader began.
"""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, suppress
from functools import partial
from itertools import islice
from typing import Any, NoReturn

import lmdb

from dynamo.errors import CorruptData, StorageFailed
from dynamo.storage import system
from dynamo.storage.files import NO_ROOM, DiskFull, make_directory, sync_names
from dynamo.storage.table import long_keys, meta_rows
from dynamo.storage.table.before_images import remove_before_images
from dynamo.storage.table.heap import HEAD_BYTES, HEAP, Heap, RepackProgress, is_pointer, read_head
from dynamo.storage.table.leaves import refill_leaves
from dynamo.storage.table.long_keys import DIRECT_BYTES_MAX
from dynamo.storage.table.pages import HEADER_PAGES, PAGE_HEADER_BYTES, PageFile, Roots, parse_tree
from dynamo.storage.table.port import AFTER_ALL_KEYS, Items, TableUsage, ViewOwner
from dynamo.storage.table.reader_gate import ENTER_WAIT_S, ReaderGate
from dynamo.storage.table.repack_budget import RepackBudget
from dynamo.storage.table.views import OldRow, TableView
from dynamo.toolkit.process.files import PRIVATE_DIRECTORY

MAP_BYTES = 1 << 40
"""Address space, not disk: the file grows as pages are used."""

MAP_BYTES_MIN = 16 << 20
"""A map that the system refuses is halved, down to this size."""
RELEASE_PAGES = 16_384
"""Free pages released in one step. Raising it: checkpoints wait longer for the step."""
REPACK_ROW_BYTES = 96
"""What examining one key counts towards a step of repacking. Lowering it: longer steps."""

TAIL_BYTES = 4 << 20
"""A hole kept after the last page and cached as single pages; more than a slice usually appends."""
TAIL_FROM_BYTES = 32 << 20
"""A shorter file has no such hole."""

_CORRUPT = (lmdb.CorruptedError, lmdb.PageNotFoundError, lmdb.InvalidError)
_FULL = (lmdb.MapFullError, lmdb.DiskError)
SHORT_WRITE_BYTES = 16 << 20
"""LMDB reports a short write as EIO. With less free space than this it counts as a full disk, and
the transaction can be retried. A broken disk also fails the next log sync."""


def _choose_format(file: str) -> dict[str, Any]:
    """Return the options that create an LMDB 0.9 file, the only kind that `pages` can parse.

    A binding with two engines takes its default from the environment. It detects the format of an
    existing file.
    """
    is_new = not (os.path.exists(file) and os.path.getsize(file))
    return {"lib_version": 0} if is_new and hasattr(lmdb.Environment, "lib_version") else {}


class _Rollback(Exception):
    """Aborts the enclosing transaction."""


class LmdbTable:
    """`CheckpointTable` in a directory of its own."""

    def __init__(self, path: str, map_bytes: int = MAP_BYTES) -> None:
        """Open or create the table; the caller holds the lock. Raises CorruptData, DiskFull."""
        self.path = path
        self.on_write: Callable[[Items, dict[str, bytes]], None] | None = None
        """Called after each commit, in the writing thread."""
        self._map_bytes = min(
            map_bytes, system.address_space_limit() // 3, system.file_size_limit()
        )
        self._views: tuple[TableView, ...] = ()
        self._gate = ReaderGate()
        self._commits = 0
        self.written_rows = 0
        """Items passed to `write` so far."""
        self.gets = 0
        """Calls of `get` so far."""
        self._roots: Roots | None = None
        self.heap: Heap | None = None
        """Present from `start_packing` on."""
        self._split_prefixes: tuple[str, ...] = ()
        make_directory(path)
        remove_before_images(path)
        self._open()

    def _open(self) -> None:
        try:
            with ExitStack() as stack:
                self._environment = self._open_environment()
                stack.callback(self._environment.close)
                self._handle = os.open(f"{self.path}/data.mdb", os.O_RDWR)
                stack.callback(os.close, self._handle)
                self.has_cached_reads = system.enable_cached_reads(self._handle)
                self._page_bytes = self._environment.stat()["psize"]
                self._check_length()
                self._databases = long_keys.Databases(
                    keys=self._environment.open_db(b"keys"),
                    buckets=self._environment.open_db(b"buckets"),
                    counters=self._environment.open_db(b"counters"),
                )
                self._catalog = self._environment.open_db()
                self._meta = self._environment.open_db(b"meta")
                self.heap = None
                with suppress(lmdb.NotFoundError):
                    self.heap = Heap(self._environment, self._databases.counters, create=False)
                sync_names(self.path)  # LMDB syncs its file's content, not the name of a new one
                self._after_commit()
                self._begin_reading()
                self._resources = stack.pop_all()
        except (lmdb.Error, OSError) as error:
            self._raise(error)

    def get(self, key: bytes, needed_bytes: int = 0) -> bytes | memoryview | None:
        """Return the value; a view into the memory map is valid until the next call."""
        self.gets += 1
        if self._seen_commits != self._commits:
            self.refresh()
        try:
            if len(key) <= DIRECT_BYTES_MAX:
                value = self._get(key)
            else:
                value = long_keys.get(self._reading, self._databases, key)
            if value is not None and self.heap is not None and is_pointer(key, value):
                if 0 < needed_bytes <= HEAD_BYTES:
                    return read_head(value)
                return self.heap.read(self._reading, value)
            return value
        except lmdb.Error as error:
            self._raise(error)

    def get_concurrently(self, key: bytes) -> bytes | None:
        gate = self._gate
        try:  # The lock is taken inside, so that no interrupt can come between that and `finally`.
            if not gate.lock.acquire(True, ENTER_WAIT_S) or gate.shutters:
                raise StorageFailed(f"{self.path} is busy")
            with self._environment.begin(self._databases.keys) as reading:
                if len(key) <= DIRECT_BYTES_MAX:
                    value = reading.get(key)
                else:
                    value = long_keys.get(reading, self._databases, key)
                heap = self.heap
                if value is not None and heap is not None and is_pointer(key, value):
                    value = heap.read(reading, value)
            return value
        except lmdb.Error as error:
            self._raise(error)
        finally:
            try:  # noqa: SIM105 (`suppress` could be interrupted)
                gate.lock.release()
            except RuntimeError:
                pass

    def exclude_readers(self) -> AbstractContextManager[bool]:
        return self._gate.shut()

    def scan(
        self, after: bytes, until: bytes, limit: int, *, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` items, using a transaction of its own."""
        try:
            with self._environment.begin() as reading:
                if reverse:
                    found = long_keys.scan_down(reading, self._databases, after, until)
                    rows = list(islice(found, limit))
                else:
                    rows = long_keys.read_rows(reading, self._databases, after, until, limit)
                return rows if self.heap is None else self.heap.resolve_all(reading, rows)
        except lmdb.Error as error:
            self._raise(error)

    def scan_keys(self, after: bytes, until: bytes, limit: int) -> list[bytes]:
        """Return up to `limit` keys, without reading the heap."""
        try:
            with self._environment.begin() as reading:
                keys = long_keys.scan_keys(reading, self._databases, after, until)
                return list(islice(keys, limit))
        except lmdb.Error as error:
            self._raise(error)

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        """Commit one synced transaction, inserting short keys in bulk."""
        for view in self._views:
            if view.is_open:
                is_shadowed = view.owner.is_shadowed
                self._preserve(view, [item for item in items if not is_shadowed(item[0])])
        self._commit(items, meta)
        self.written_rows += len(items)

    def _preserve(self, view: TableView, items: Items) -> None:
        try:
            with self._environment.begin() as reading:
                view.preserve(self._read_old_rows(reading, items))
        except lmdb.Error as error:
            self._raise(error)

    def _read_old_rows(self, reading: "lmdb.Transaction[bytes]", items: Items) -> Iterator[OldRow]:
        next_key = b""
        try:
            for key, value in items:
                old = None if key < next_key else self._look_up(reading, key)
                if old is not None:
                    yield OldRow(key, old)
                elif value is not None:
                    if key >= next_key:
                        later = long_keys.scan_keys(reading, self._databases, key, AFTER_ALL_KEYS)
                        next_key = next(later, AFTER_ALL_KEYS[: len(key) + 1])
                    yield OldRow(key, None, next_key)
        except lmdb.Error as error:
            self._raise(error)

    def _look_up(self, reading: "lmdb.Transaction[bytes]", key: bytes) -> bytes | None:
        value = long_keys.get(reading, self._databases, key)
        if value is not None and self.heap is not None and is_pointer(key, value):
            return self.heap.read(reading, value)
        return value

    def _commit(self, items: Items, meta: dict[str, bytes]) -> None:
        try:
            with self._environment.begin(write=True) as writing:
                if self.heap is None:
                    self._write_rows(writing, items)
                else:
                    if writing.stat(self.heap.segments)["entries"]:  # else no row is a pointer
                        self.heap.release(writing, self._read_rows(writing, items))
                    self._write_rows(writing, self.heap.pack(writing, items))
                for name, value in meta.items():
                    is_split = name.startswith(self._split_prefixes)
                    piece_bytes = self._page_bytes - PAGE_HEADER_BYTES if is_split else None
                    meta_rows.write(writing.cursor(self._meta), name.encode(), value, piece_bytes)
        except lmdb.Error as error:
            self._raise(error)
        self._commits += 1
        if self.on_write is not None:
            self.on_write(items, meta)
        try:
            self._after_commit()
        except (lmdb.Error, OSError) as error:
            self._raise(error)

    def start_packing(self) -> None:
        """Create the heap. Values that are already stored move there when they are rewritten."""
        if self.heap is None:
            try:
                self.heap = Heap(self._environment, self._databases.counters, create=True)
            except lmdb.Error as error:
                self._raise(error)
            self._commits += 1

    def split_meta(self, prefixes: tuple[str, ...]) -> None:
        self._split_prefixes = prefixes

    def repack(
        self, after: bytes, until: bytes, size: int, share: float, budget: RepackBudget
    ) -> bytes | None:
        """Rewrite about `size` bytes of the values in segments of which less than `share` is live.

        Return the key to continue after, or None at the end. Raises like `write`.
        """
        assert self.heap is not None, "only a heap has garbage"
        items: Items = []
        last: bytes | None = None
        try:
            with self._environment.begin() as reading:
                rows = long_keys.scan(reading, self._databases, after, until)
                budget.release(partial(self.heap.has_segment, reading), checks_all=not after)
                examined = islice(rows, 1 + size // REPACK_ROW_BYTES)
                for key, value in self.heap.select_sparse(reading, examined, share, budget.admit):
                    last = key
                    if value is not None:
                        items.append((key, value))
                        size -= len(value)
                        if size <= 0:
                            break
        except lmdb.Error as error:
            self._raise(error)
        if items:
            self._commit(items, {})  # no value changes, so views save nothing
        return last

    def refill(self, after: bytes, size: int) -> bytes | None:
        """Refill the leaves of about `size` bytes of rows. Returns and raises like `repack`."""
        try:
            with self._environment.begin(write=True) as writing:
                last_key, may_commit = refill_leaves(writing, self._databases.keys, after, size)
                if not may_commit:
                    raise _Rollback
            self._commits += 1
            self._after_commit()
        except _Rollback:
            pass
        except (lmdb.Error, OSError) as error:
            self._raise(error)
        return last_key

    def read_repack_progress(self) -> RepackProgress:
        try:
            with self._environment.begin() as reading:
                return RepackProgress() if self.heap is None else self.heap.read_progress(reading)
        except lmdb.Error as error:
            self._raise(error)

    def write_repack_progress(self, progress: RepackProgress) -> None:
        """Commit one synced transaction. Raises like `write`."""
        assert self.heap is not None, "only a heap has garbage"
        try:
            with self._environment.begin(write=True) as writing:
                self.heap.write_progress(writing, progress)
            self._commits += 1
            self._after_commit()
        except (lmdb.Error, OSError) as error:
            self._raise(error)

    def get_meta(self, name: str) -> bytes | memoryview | None:
        if self._seen_commits != self._commits:
            self.refresh()
        try:
            return meta_rows.read(self._reading.cursor(self._meta), name.encode())
        except lmdb.Error as error:
            self._raise(error)

    def read_roots(self) -> Roots:
        """Return where a walk of the last commit's pages starts. Raises struct.error."""
        if self._seen_commits != self._commits:
            self.refresh()
        if self._roots is None:
            try:
                keys, heap = [self._get(name, b"", self._catalog) for name in (b"keys", HEAP)]
            except lmdb.Error as error:
                self._raise(error)
            self._roots = Roots(
                self._handle, self._page_bytes, parse_tree(keys), parse_tree(heap) if heap else None
            )
        return self._roots

    def pinned(self, owner: ViewOwner) -> TableView:
        view = TableView(self.path, self._read_page, owner)
        self._views = (*[each for each in self._views if each.is_open], view)
        return view

    def is_pinned(self) -> bool:
        """Return whether a view from `pinned` is still open."""
        return any(view.is_open for view in self._views)

    def _read_page(self, start: bytes, until: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Like `scan`, but including `start`."""
        value = self.get(start)
        first = [] if value is None else [(start, bytes(value))]
        return first + self.scan(start, until, limit - len(first))

    def read_slice(self, after: bytes, until: bytes, size: int) -> Items:
        """Return the next items, stopping once they reach `size` bytes. Safe in any thread."""
        items: Items = []
        try:
            with self._environment.begin() as reading:
                rows = long_keys.scan(reading, self._databases, after, until)
                for key, value in _resolve(self.heap, reading, rows):
                    items.append((key, value))
                    size -= len(key) + len(value)
                    if size <= 0:
                        break
        except lmdb.Error as error:
            self._raise(error)
        return items

    def read_meta_slice(self, after: bytes, bytes_max: int) -> dict[bytes, bytes]:
        """Return the next named values, in order. Safe in any thread."""
        found: dict[bytes, bytes] = {}
        try:
            with self._environment.begin() as reading:
                rows = reading.cursor(self._meta)
                has_rows = rows.set_range(after + meta_rows.AFTER_PIECES)
                for name, value in meta_rows.join(rows if has_rows else ()):
                    found[name] = value
                    if (bytes_max := bytes_max - len(value)) <= 0:
                        break
        except lmdb.Error as error:
            self._raise(error)
        return found

    def count_rows(self) -> int:
        """Return the number of physical rows that hold items. Safe in any thread."""
        with self._environment.begin() as reading:
            keys, buckets, _ = self._databases
            return reading.stat(keys)["entries"] + reading.stat(buckets)["entries"]

    def usage(self) -> TableUsage:
        """Return the sizes as of the last commit. Safe in any thread."""
        return self._usage

    def release_free_pages(self, cursor: int) -> int | None:
        """Punch holes over some free pages; return the next cursor, or None when done.

        Start with cursor -1. No write may run, and every reader must be at the last commit.
        Raises OSError, UnknownFormat, CorruptData.
        """
        with self._gate.shut() as is_empty:  # later readers start at the last commit
            if not is_empty:
                raise TimeoutError("another thread is still reading them")
        system.sync_data(self._handle)  # the previous commit becomes unreadable
        batch: list[int] = []
        next_cursor: int | None = None
        for transaction, pages in PageFile(self._handle).free_pages(cursor):
            batch += pages
            if len(batch) >= RELEASE_PAGES:
                next_cursor = transaction
                break
        for first, end in _consecutive_runs(sorted(batch)):
            size = (end - first) * self._page_bytes
            system.punch_hole(self._handle, first * self._page_bytes, size)
        # A commit that found no space may have written pages beyond the last one.
        length = self._full_length()
        size = os.fstat(self._handle).st_size - length
        if size > 0 and self._free_bytes() < SHORT_WRITE_BYTES:
            system.punch_hole(self._handle, length, size)
        self._measure()
        return next_cursor

    def replace_file(self, directory: str) -> None:
        """Atomically switch to the closed table in `directory`, which the caller then deletes."""
        with self._gate.shut():
            self._switch_to(directory)

    def _switch_to(self, directory: str) -> None:
        self._close_file()
        with suppress(OSError):  # keeps the slow deallocation of the old file out of this call
            os.link(f"{self.path}/data.mdb", f"{directory}/replaced.mdb")
        try:
            os.replace(f"{directory}/data.mdb", f"{self.path}/data.mdb")
            self._open()
        except (OSError, DiskFull) as error:
            raise StorageFailed(f"cannot switch to the compacted {self.path}: {error}") from error

    def refresh(self) -> None:
        """Move the read transaction to the newest commit."""
        self._reading.abort()
        self._begin_reading()

    def close(self) -> None:
        """Close the views and the environment."""
        for view in self._views:
            view.close()
        self._close_file()

    def _close_file(self) -> None:
        with suppress(lmdb.Error):  # already closed
            self._reading.abort()
        with self._gate.shut():
            self._resources.close()

    def _open_environment(self) -> lmdb.Environment:
        options = _choose_format(f"{self.path}/data.mdb")
        while True:
            try:
                return lmdb.open(
                    self.path,
                    map_size=self._map_bytes,
                    mode=PRIVATE_DIRECTORY,  # LMDB's files get it without the x bit
                    max_dbs=8,
                    max_readers=16,
                    readahead=False,
                    **options,
                )
            except lmdb.MemoryError as error:
                if self._map_bytes <= MAP_BYTES_MIN:
                    raise StorageFailed(
                        f"cannot map {self.path}/data.mdb: out of address space; raise `ulimit -v`"
                    ) from error
                self._map_bytes //= 2

    def _full_length(self) -> int:
        return (self._environment.info()["last_pgno"] + 1) * self._page_bytes

    def _check_length(self) -> None:
        """Reject a truncated file: reading a missing page would kill the process."""
        found, needed = os.fstat(self._handle).st_size, self._full_length()
        if found < needed and PageFile(self._handle).lacks_used_pages():
            raise CorruptData(
                f"{self.path}/data.mdb is truncated: it has {found} bytes of {needed}"
            )
        if needed > system.file_size_limit():
            raise StorageFailed(
                f"{self.path}/data.mdb has {needed} bytes, but the file size limit is "
                f"{system.file_size_limit()}; raise `ulimit -f`"
            )

    def _after_commit(self) -> None:
        # After a rollback, the previous release would discard a file that ends in unwritten pages.
        if os.fstat(self._handle).st_size < self._full_length():
            os.ftruncate(self._handle, self._full_length())
            system.sync_file(self._handle)
        system.flush_drive_cache(self._handle)
        with suppress(OSError):  # it only saves time
            self._extend_tail()
        self._measure()

    def _extend_tail(self) -> None:
        length, used = os.fstat(self._handle).st_size, self._full_length()
        end = min(used + TAIL_BYTES, self._map_bytes)
        if used >= TAIL_FROM_BYTES and end > length:
            os.ftruncate(self._handle, end)
            system.cache_single_pages(self._handle, length, end)

    def _measure(self) -> None:
        pages = HEADER_PAGES
        databases, garbage_bytes = [*self._databases, self._meta], 0
        with self._environment.begin() as reading:
            if self.heap is not None:
                databases += [self.heap.pages, self.heap.segments]
                garbage_bytes = self.heap.garbage_bytes(reading)
            for database in databases:
                tree = reading.stat(database)
                pages += tree["branch_pages"] + tree["leaf_pages"] + tree["overflow_pages"]
        file = os.fstat(self._handle)
        self._usage = TableUsage(
            used_bytes=pages * self._page_bytes,
            allocated_bytes=file.st_blocks * 512,
            file_bytes=file.st_size,
            limit_bytes=self._environment.info()["map_size"],
            garbage_bytes=garbage_bytes,
        )

    def _begin_reading(self) -> None:
        self._seen_commits = self._commits  # read first, so a concurrent commit forces a refresh
        self._reading = self._environment.begin(self._databases.keys, buffers=True)
        self._get = self._reading.get
        self._roots = None

    def _read_rows(
        self, writing: "lmdb.Transaction[bytes]", items: Items
    ) -> list[tuple[bytes, bytes]]:
        """Return the key tree's current rows for the keys of `items`."""
        short = [key for key, _ in items if len(key) <= DIRECT_BYTES_MAX]
        rows: list[tuple[bytes, bytes]] = writing.cursor(self._databases.keys).getmulti(short)
        for key, _ in items:
            if len(key) > DIRECT_BYTES_MAX:
                value = long_keys.get(writing, self._databases, key)
                if value is not None:
                    rows.append((key, value))
        return rows

    def _write_rows(self, writing: "lmdb.Transaction[bytes]", items: Items) -> None:
        short = [
            (key, value)
            for key, value in items
            if value is not None and len(key) <= DIRECT_BYTES_MAX
        ]
        # Deletes go first. They prevent splits, and LMDB merges a page only below a quarter full.
        if len(short) < len(items):
            for key, value in items:
                if value is None:
                    long_keys.delete(writing, self._databases, key)
                elif len(key) > DIRECT_BYTES_MAX:
                    long_keys.put(writing, self._databases, key, value)
        writing.cursor(self._databases.keys).putmulti(short)

    def _free_bytes(self) -> int:
        status = os.statvfs(self.path)
        return status.f_bavail * status.f_frsize

    def _raise(self, error: Exception) -> NoReturn:
        message = f"{self.path}: {error}"
        if isinstance(error, _CORRUPT):
            raise CorruptData(message) from error
        if isinstance(error, _FULL) or any(_has_errno(error, code) for code in NO_ROOM):
            raise DiskFull(message) from error
        if _has_errno(error, errno.EIO) and self._free_bytes() < SHORT_WRITE_BYTES:
            raise DiskFull(f"{message}, with no room left") from error
        raise StorageFailed(message) from error


def _resolve(
    heap: Heap | None, reading: "lmdb.Transaction[bytes]", rows: Iterator[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes]]:
    return rows if heap is None else heap.resolve(reading, rows)


def _has_errno(error: Exception, code: int) -> bool:
    if isinstance(error, OSError):
        return error.errno == code
    # Errors of lmdb 1.4 have no `code`, only the system's message.
    return getattr(error, "code", None) == code or str(error).endswith(os.strerror(code))


def _consecutive_runs(pages: list[int]) -> list[tuple[int, int]]:
    """Group ascending numbers into half-open ranges."""
    runs: list[tuple[int, int]] = []
    for page in pages:
        first = runs.pop()[0] if runs and runs[-1][1] == page else page
        runs.append((first, page + 1))
    return runs
