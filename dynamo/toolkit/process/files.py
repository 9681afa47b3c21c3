"""Directory locks, and atomic file operations that survive a power loss and raise OSError.

Whatever holds users' data or secrets is created private, whatever the umask. The umask itself
belongs to the program that has imported the library.
"""

import errno
import io
import os
import secrets
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

if sys.platform != "win32":
    import fcntl

UNSYNCED_BYTES = 4 << 20
"""Written to a large file between syncs. Raising it: each sync delays other processes' longer."""
BUFFER_BYTES = 256 << 10
PRIVATE_FILE = 0o600
PRIVATE_DIRECTORY = 0o700


def write_atomically(file: Path, text: str) -> None:
    """Replace a file so that readers see either the old text or the new."""
    with _stage(file, text.encode(), 0o666) as temporary:
        os.replace(temporary, file)


def create_file(file: Path, content: bytes, mode: int = 0o666) -> None:
    """Atomically create a file. An existing file is kept."""
    with _stage(file, content, mode) as temporary, suppress(FileExistsError):
        if sys.platform == "win32":  # It never replaces a file, and FAT volumes have no links.
            os.rename(temporary, file)
        else:
            os.link(temporary, file)


def create_private_file(file: Path, content: bytes) -> None:
    """Like `create_file`, but only the owner can read the file."""
    create_file(file, content, PRIVATE_FILE)


def overwrite_private_file(file: Path, content: bytes) -> None:
    """Atomically create or replace a file that only the caller can read."""
    with _stage(file, content, PRIVATE_FILE) as temporary:
        os.replace(temporary, file)


def replace_private_file(file: Path, content: bytes) -> None:
    """Atomically replace a file. Its owner and group can still read it, but no other user."""
    old = file.stat()
    with _stage(file, content, PRIVATE_FILE) as temporary:
        if sys.platform != "win32":
            os.chown(temporary, old.st_uid, old.st_gid)
        temporary.chmod(old.st_mode & 0o640)
        os.replace(temporary, file)


def create_directory(directory: Path, mode: int = 0o777) -> None:
    """Create a directory and its missing parents. Other processes may do so concurrently."""
    missing = [path for path in (directory, *directory.parents) if not path.exists()]
    directory.mkdir(mode, parents=True, exist_ok=True)
    for path in missing:
        sync_path(path.parent)


def create_private_directory(directory: Path) -> None:
    """Create a directory that only the caller can enter, or make an existing one so.

    A directory that other users share, such as /tmp or /srv, keeps its mode. The caller must
    therefore also make private what it puts there.
    """
    create_directory(directory, PRIVATE_DIRECTORY)
    with suppress(OSError):
        if not _is_shared(directory):
            restrict_to_owner(directory)


def _is_shared(directory: Path) -> bool:
    status = directory.stat()
    entries = (each for each in directory.iterdir() if each.name != "lost+found")
    is_sticky = bool(status.st_mode & stat.S_ISVTX)
    return is_sticky or any(each.lstat().st_uid != status.st_uid for each in entries)


def restrict_to_owner(path: Path) -> None:
    """Take all access from the group and other users, if the path exists and is the caller's.

    It never fails: a container's volume often belongs to root, and some file systems have no modes.
    """
    if sys.platform != "win32":
        with suppress(OSError):
            status = path.stat()
            if status.st_uid == os.geteuid() and status.st_mode & 0o077:
                path.chmod(stat.S_IMODE(status.st_mode) & ~0o077)


def open_private(file: Path | str, flags: int) -> int:
    """An `opener` for `open`: only the caller can read a file that it creates."""
    return os.open(file, flags, PRIVATE_FILE)


def open_large_file(file: Path, *, append: bool = False) -> BinaryIO:
    """Open a private file for writing, and sync it as it grows. The caller must sync its end.

    A single sync of all of it would stall the log of a node that uses the same disk.
    """
    restrict_to_owner(file)
    raw = _SyncingFile(file, "a" if append else "w", opener=open_private)
    return io.BufferedWriter(raw, BUFFER_BYTES)


class _SyncingFile(io.FileIO):
    _unsynced_bytes = 0

    def write(self, data: Any, /) -> int:
        written = super().write(data)
        self._unsynced_bytes += written
        if self._unsynced_bytes >= UNSYNCED_BYTES:
            self._unsynced_bytes = 0
            os.fsync(self.fileno())
        return written


def sync_file(file: BinaryIO) -> None:
    """Make everything written to the file durable."""
    file.flush()
    _sync_descriptor(file.fileno())


def sync_path(path: Path) -> None:
    """Flush a file's content, or a directory's entries, to the disk."""
    is_windows = sys.platform == "win32"  # it flushes only files that are open for writing
    if is_windows and path.is_dir():
        return
    descriptor = os.open(path, os.O_RDWR if is_windows else os.O_RDONLY)
    try:
        _sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def _sync_descriptor(descriptor: int) -> None:
    os.fsync(descriptor)
    if sys.platform == "darwin":  # There, fsync stops at the drive's cache.
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise


@contextmanager
def lock_directory(lock_file: Path, holder: str, error_type: type[Exception]) -> Iterator[None]:
    """Create the directory of `lock_file`, make it private and lock it, or raise `error_type`.

    `holder` names this kind of process in the error. The kernel releases the lock when the process
    exits. The file is never removed, because two processes could then lock different inodes.
    """
    directory = lock_file.parent
    try:
        create_private_directory(directory)
        descriptor = open_lock(lock_file)
    except OSError as error:
        reason = "it is a file, not a directory" if directory.is_file() else error.strerror
        raise error_type(f"{directory} cannot be used: {reason}; choose another --data") from error
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            pid = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
            raise error_type(
                f"{directory} is in use by another {holder} (pid {pid}); "
                "stop it or use another directory"
            ) from error
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
        yield
    finally:
        close_lock(descriptor)


def open_lock(file: Path | str) -> int:
    """Open or create a file for `flock`. A forked child does not keep the lock."""
    descriptor = open_private(file, os.O_RDWR | os.O_CREAT)
    _LOCKS.add(descriptor)
    return descriptor


def close_lock(descriptor: int) -> None:
    """Release the lock at once, even if a new child has yet to drop its descriptor."""
    _LOCKS.discard(descriptor)
    with suppress(OSError):
        fcntl.flock(descriptor, fcntl.LOCK_UN)
    os.close(descriptor)


def _drop_inherited_locks() -> None:
    """A lock lasts while any process has its descriptor, so a child could outlive the holder."""
    for descriptor in _LOCKS:
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), descriptor, inheritable=False)


_LOCKS: set[int] = set()
if sys.platform != "win32":
    os.register_at_fork(after_in_child=_drop_inherited_locks)


@contextmanager
def _stage(file: Path, content: bytes, mode: int) -> Iterator[Path]:
    """Yield a synced temporary file next to `file`; then remove it and sync the directory."""
    temporary = file.with_name(f".{file.name}.{secrets.token_hex(4)}")
    try:
        with open(temporary, "xb", opener=partial(os.open, mode=mode)) as stream:
            stream.write(content)
        sync_path(temporary)
        yield temporary
    finally:
        temporary.unlink(missing_ok=True)
    sync_path(file.parent)
