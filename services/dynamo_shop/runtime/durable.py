"""Create files and directories that survive a power loss. All functions raise OSError."""

import fcntl
import os
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile


def create_private_file(file: Path, content: bytes) -> None:
    """Atomically create a file that only its owner can read. An existing file is kept."""
    with NamedTemporaryFile(dir=file.parent, prefix=f".{file.name}.") as partial:
        partial.write(content)
        partial.flush()
        sync_path(Path(partial.name))
        with suppress(FileExistsError):
            os.link(partial.name, file)
    sync_path(file.parent)


def create_directory(directory: Path) -> None:
    """Create a directory and its missing parents."""
    missing = [path for path in (directory, *directory.parents) if not path.exists()]
    directory.mkdir(parents=True, exist_ok=True)
    for path in missing:
        sync_path(path.parent)


def sync_path(path: Path) -> None:
    """Flush a file's content, or a directory's entries, to the disk."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
        if sys.platform == "darwin":  # There, fsync stops at the drive's cache.
            with suppress(OSError):  # Not every file system supports it.
                fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    finally:
        os.close(descriptor)
