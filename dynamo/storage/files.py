"""The file interface of the log, and its operating system implementation.

The simulator implements `Files` too, to drop, tear and reorder unsynced writes. Data survives a
power loss after `fdatasync`, and before that only in whole sectors. Names survive after
`sync_directory`.

OS errors become `DiskFull` (retryable), `DirectoryInUse` or `StorageFailed` (fatal).
"""

import errno
import fcntl
import mmap
import os
from contextlib import suppress
from typing import Protocol

from dynamo.errors import DynamoError, StorageFailed
from dynamo.storage.system import preallocate, sync_data, sync_file
from dynamo.toolkit.process.files import PRIVATE_DIRECTORY, close_lock, open_lock, open_private

SECTOR_BYTES = 512
"""The unit that a disk writes atomically."""

FILL_BYTES = 2 << 20
"""The zeros written to a new file between two syncs. Raising it: a sync of the log waits longer
behind them, 200 ms for a whole segment; lowering it: more syncs."""

_ZEROS = bytes(FILL_BYTES)
NO_ROOM = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class DiskFull(DynamoError):
    """The disk is out of space; existing data is intact."""

    kind = "disk full"


class DirectoryInUse(StorageFailed):
    """Another process has this data directory open."""

    kind = "directory in use"


class Files(Protocol):
    """The operations on one directory of files, all of them blocking."""

    page_bytes: int
    """The page cache unit. Writing part of an uncached page makes the kernel read it first."""

    def list(self) -> "list[str]":
        """The names of all files, sorted."""

    def create(self, name: str, size: int, *, written: bool = True) -> None:
        """Create and sync a file of `size` zeros. Raises DiskFull, leaving no file.

        With `written=False` the space is only reserved: creation is fast, but the first sync of
        each block is slower. The name is durable after `sync_directory`.
        """

    def open(self, name: str) -> int:
        """Return a handle for `pwrite` and `fdatasync`."""

    def close(self, handle: int) -> None:
        """Close a handle."""

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        """Write all of `data`, within the file's existing length."""

    def fdatasync(self, handle: int) -> None:
        """Return once everything written through `handle` is on the disk."""

    def uncache(self, handle: int, offset: int, size: int) -> None:
        """Advise the kernel to drop a range from the page cache. Never fails."""

    def read(self, name: str) -> bytes:
        """Return the whole file."""

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        """Return up to `size` bytes of a file."""

    def size(self, name: str) -> int:
        """The file's length in bytes."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file; durable after `sync_directory`."""

    def remove(self, name: str) -> None:
        """Remove a file; durable after `sync_directory`."""

    def sync_directory(self) -> None:
        """Make all creations, renames and removals durable."""

    def free_bytes(self) -> int:
        """Return the free space on the file system."""

    def release(self) -> None:
        """Unlock the directory."""


class OsFiles:
    """`Files` on a real directory, held exclusively through its `LOCK` file."""

    page_bytes = mmap.PAGESIZE

    def __init__(self, path: str, *, is_pinned: bool = False) -> None:
        """Create the directory if needed and lock it. Raises DirectoryInUse, StorageFailed.

        `is_pinned` is that of `EngineOptions`.
        """
        self._path, self._is_pinned = path, is_pinned
        make_directory(path)
        try:
            self._directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
            self._lock = open_lock(f"{path}/LOCK")
        except OSError as error:
            raise _translated(error, "open", path) from error
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            close_lock(self._lock)
            os.close(self._directory)
            raise DirectoryInUse(f"{path} is in use by another process; stop it first") from error
        self._lock_status = os.fstat(self._lock)

    def list(self) -> "list[str]":
        """Return the names of all regular files except the lock."""
        with os.scandir(self._path) as entries:
            return sorted(e.name for e in entries if e.is_file() and e.name != "LOCK")

    def create(self, name: str, size: int, *, written: bool = True) -> None:
        """Reserve the space, then fill it with zeros.

        Without the zeros each fdatasync must journal newly written extents, which costs 40 % of log
        throughput. Free space is checked first because a failing allocation on ext4 briefly takes
        all of it, making other writes fail.
        """
        path = self._locate(name)
        if size > self.free_bytes():
            raise DiskFull(f"cannot create {path}: {os.strerror(errno.ENOSPC)}")
        try:
            handle = open_private(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC)
            try:
                reserved = preallocate(handle, size)
                offset = size if reserved and not written else 0
                while offset < size:
                    offset += os.pwrite(handle, _ZEROS[: size - offset], offset)
                    if offset < size:
                        sync_data(handle)
                sync_file(handle)
                # The zeros are cached in large folios, which every small write would have to walk.
                _uncache(handle, 0, size)
            except OSError:
                os.unlink(path)
                raise
            finally:
                os.close(handle)
        except OSError as error:
            raise _translated(error, "create", path) from error

    def open(self, name: str) -> int:
        path = self._locate(name)
        try:
            return os.open(path, os.O_RDWR | os.O_CLOEXEC)
        except OSError as error:
            raise _translated(error, "open", path) from error

    def close(self, handle: int) -> None:
        os.close(handle)

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        try:
            written = os.pwrite(handle, data, offset)
            while written < len(data):
                written += os.pwrite(handle, data[written:], offset + written)
        except OSError as error:
            raise _translated(error, "write", self._path) from error

    def fdatasync(self, handle: int) -> None:
        try:
            sync_data(handle)
        except OSError as error:
            raise _translated(error, "sync", self._path) from error
        if self._is_pinned:
            self._check_pin()

    def uncache(self, handle: int, offset: int, size: int) -> None:
        _uncache(handle, offset, size)

    def read(self, name: str) -> bytes:
        path = self._locate(name)
        try:
            with open(path, "rb") as file:
                return file.read()
        except OSError as error:
            raise _translated(error, "read", path) from error

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        path = self._locate(name)
        try:
            with open(path, "rb", buffering=0) as file:
                return os.pread(file.fileno(), size, offset)
        except OSError as error:
            raise _translated(error, "read", path) from error

    def size(self, name: str) -> int:
        path = self._locate(name)
        try:
            return os.stat(path).st_size
        except OSError as error:
            raise _translated(error, "stat", path) from error

    def rename(self, old: str, new: str) -> None:
        try:
            os.rename(self._locate(old), self._locate(new))
        except OSError as error:
            raise _translated(error, "rename", old) from error

    def remove(self, name: str) -> None:
        try:
            os.unlink(self._locate(name))
        except OSError as error:
            raise _translated(error, "remove", name) from error

    def sync_directory(self) -> None:
        try:
            sync_file(self._directory)
        except OSError as error:
            raise _translated(error, "sync", self._path) from error

    def free_bytes(self) -> int:
        """Return the space available to unprivileged users.

        Raises StorageFailed once the directory is deleted: writes to its open files would succeed.
        """
        try:
            if not os.fstat(self._lock).st_nlink:
                raise StorageFailed(f"{self._path} was deleted while the store was open")
            status = os.fstatvfs(self._directory)
        except OSError as error:
            raise _translated(error, "stat", self._path) from error
        return status.f_bavail * status.f_frsize

    def release(self) -> None:
        close_lock(self._lock)
        os.close(self._directory)

    def _locate(self, name: str) -> str:
        if self._is_pinned:
            self._check_pin()  # Another store may have the path now.
        return f"{self._path}/{name}"

    def _check_pin(self) -> None:
        require_in_place(f"{self._path}/LOCK", self._lock_status)


def require_in_place(file: str, opened: os.stat_result) -> None:
    """Raise StorageFailed unless an open file still has this path."""
    try:
        if os.path.samestat(os.stat(file), opened):
            return
    except FileNotFoundError:
        pass
    except OSError as error:
        raise _translated(error, "stat", file) from error
    raise StorageFailed(f"{file} was deleted, moved or replaced while the store was open")


def make_directory(path: str) -> None:
    """Durably create a private directory and its parents. Raises StorageFailed."""
    missing = []
    ancestor = os.path.abspath(path)
    while not os.path.isdir(ancestor):
        missing.append(ancestor)
        ancestor = os.path.dirname(ancestor)
    try:
        for directory in reversed(missing):
            os.mkdir(directory, PRIVATE_DIRECTORY)
            sync_names(os.path.dirname(directory))
    except OSError as error:
        raise _translated(error, "make", path) from error


def sync_names(path: str) -> None:
    """Make the names in a directory durable."""
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(handle)
    finally:
        os.close(handle)


def _uncache(handle: int, offset: int, size: int) -> None:
    if hasattr(os, "posix_fadvise"):
        with suppress(OSError):
            os.posix_fadvise(handle, offset, size, os.POSIX_FADV_DONTNEED)


def _translated(error: OSError, verb: str, what: str) -> DynamoError:
    message = f"cannot {verb} {what}: {error.strerror}"
    return DiskFull(message) if error.errno in NO_ROOM else StorageFailed(message)
