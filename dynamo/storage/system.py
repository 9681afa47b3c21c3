"""File operations that differ between Linux and macOS, and the process limits on files."""

import ctypes
import errno
import fcntl
import os
import resource
import struct
import sys

from dynamo.toolkit.process import libc

READAHEAD_BYTES = 128 << 10
"""Linux truncates a larger request to the device's readahead size."""

_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.ENOTTY, errno.EINVAL)
_FALLOC_FL_KEEP_SIZE = 1
_FALLOC_FL_PUNCH_HOLE = 2
_F_PUNCHHOLE = 99


def flush_drive_cache(handle: int) -> bool:
    """Sync with F_FULLFSYNC, because fsync on macOS stops at the drive's volatile cache.

    Return False if the system or the file system has no such call. Raises OSError.
    """
    command = getattr(fcntl, "F_FULLFSYNC", None)
    if command is None:
        return False
    try:
        fcntl.fcntl(handle, command)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def sync_file(handle: int) -> None:
    """Make a file or directory durable, including its metadata. Raises OSError."""
    if not flush_drive_cache(handle):
        os.fsync(handle)


def sync_data(handle: int) -> None:
    """Make a file's content durable. Raises OSError."""
    if sys.platform == "linux":
        os.fdatasync(handle)
    else:
        sync_file(handle)


def preallocate(handle: int, size: int) -> bool:
    """Reserve `size` bytes. Return False if that is unsupported. Raises OSError."""
    if not hasattr(os, "posix_fallocate"):
        return False
    try:
        os.posix_fallocate(handle, 0, size)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def punch_hole(handle: int, offset: int, size: int) -> None:
    """Deallocate a byte range and keep the file's length. Raises OSError, also if unsupported."""
    if sys.platform == "linux":
        mode = _FALLOC_FL_PUNCH_HOLE | _FALLOC_FL_KEEP_SIZE
        libc.call("fallocate", handle, mode, ctypes.c_int64(offset), ctypes.c_int64(size))
    elif sys.platform == "darwin":
        fcntl.fcntl(handle, _F_PUNCHHOLE, struct.pack("IIqq", 0, 0, offset, size))
    else:
        raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))


def enable_cached_reads(handle: int) -> bool:
    """Turn off readahead, and return whether `read_cached` works for this file."""
    if sys.platform != "linux":
        return False
    try:
        os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_RANDOM)
        read_cached(handle, 0, 1)
    except OSError, NotImplementedError:
        return False
    return True


def cache_single_pages(handle: int, offset: int, end: int) -> None:
    """Put a range into the page cache as single pages, which later writes then use. Raises OSError.

    A long write to an uncached range makes one large folio. Each later write of a page in it
    dirties all of it, which doubles the CPU time and multiplies the process's `write_bytes`.
    """
    if sys.platform == "linux":
        for start in range(offset, end, READAHEAD_BYTES):
            size = min(READAHEAD_BYTES, end - start)
            os.posix_fadvise(handle, start, size, os.POSIX_FADV_WILLNEED)


def read_cached(handle: int, offset: int, size: int) -> bytes | None:
    """Read from the page cache; return None instead of waiting for the disk. Raises OSError.

    Beyond the end of the file the result is zeros.
    """
    buffer = bytearray(size)
    try:
        count = libc.read_nowait(handle, buffer, offset)
    except BlockingIOError:
        return None
    return bytes(buffer) if count == size or not count else None


def count_pages_read() -> int:
    """Return the 4 KiB pages that the calling thread has requested from disks. Linux only."""
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock // 8


def file_size_limit() -> int:
    """Return RLIMIT_FSIZE in bytes, or `sys.maxsize` if unlimited."""
    return _soft_limit(resource.RLIMIT_FSIZE)


def address_space_limit() -> int:
    """Return RLIMIT_AS in bytes, or `sys.maxsize` if unlimited."""
    return _soft_limit(resource.RLIMIT_AS)


def _soft_limit(which: int) -> int:
    soft, _ = resource.getrlimit(which)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft
