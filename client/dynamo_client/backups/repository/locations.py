"""The places that hold a repository's files. Every call blocks and may raise LocationError."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from dynamo.errors import InvalidRequest
from dynamo.toolkit.process.extras import format_install_line
from dynamo.toolkit.process.files import (
    create_directory,
    create_private_file,
    overwrite_private_file,
)
from dynamo_client.backups.repository.files import (
    LocationError,
    MissingFile,
    StoredFile,
    check_size,
)

MANIFEST = "backup.json"


class Location(Protocol):
    """Files named `BACKUP/FILE`. Only `replace` changes one."""

    name: str
    """The location as the user gave it."""
    keeps_deleted: bool
    """Whether a `delete` has only hidden a file, as in a versioned bucket."""

    def list_files(self) -> dict[str, StoredFile]:
        """Return at least the files of the folders whose names start with a digit."""

    def list_folder(self, folder: str) -> dict[str, StoredFile]:
        """Return the files in one folder, under their full names."""

    def read(self, file: str) -> bytes:
        """Return a file's content. Raises MissingFile."""

    def write(self, file: str, content: bytes) -> None:
        """Create a file atomically and durably."""

    def replace(self, file: str, content: bytes) -> None:
        """Like `write`, for a file that may exist."""

    def delete(self, file: str) -> None:
        """Delete a file if it exists."""

    def list_deleted(self) -> dict[str, int]:
        """Return the deleted files that still have versions, with their total sizes."""

    def purge(self, file: str) -> None:
        """Remove the versions of a file from the last `list_deleted` for good."""


def open_location(name: str) -> Location:
    """Return the location for a path or `s3://BUCKET/PREFIX`. Raises InvalidRequest."""
    if name.startswith("s3://"):
        try:
            from dynamo_client.backups.repository.s3 import S3Location
        except ImportError:
            raise InvalidRequest(f"S3 needs boto3; {format_install_line('backup')}") from None
        return S3Location(name)
    # A typo or pathlib turns s3:// into s3:/, which would silently be a local directory.
    if "://" in name or name.lower().startswith("s3:") or not name:
        raise InvalidRequest(f"cannot keep backups in {name!r}; use a path or s3://BUCKET/PREFIX")
    return DirectoryLocation(name)


class DirectoryLocation:
    """A local or mounted directory, which the first write creates."""

    keeps_deleted = False

    def __init__(self, name: str) -> None:
        self.name = name
        self._root = Path(name).expanduser()
        self._written_root: os.stat_result | None = None

    def list_files(self) -> dict[str, StoredFile]:
        files: dict[str, StoredFile] = {}
        with self._translate_errors("list", ""), suppress(FileNotFoundError):
            for backup in self._root.iterdir():
                if backup.name[0].isdigit():  # skips lost+found
                    files |= self._list_backup(backup)
        return files

    def list_folder(self, folder: str) -> dict[str, StoredFile]:
        files = {}
        with self._translate_errors("list", folder), suppress(FileNotFoundError):
            for path in (self._root / folder).iterdir():
                with suppress(FileNotFoundError):
                    files[f"{folder}/{path.name}"] = _describe_file(path)
        return files

    def read(self, file: str) -> bytes:
        with self._translate_errors("read", file):
            check_size(self.name, file, (self._root / file).stat().st_size)
            return (self._root / file).read_bytes()

    def write(self, file: str, content: bytes) -> None:
        with self._translate_errors("write", file):
            create_private_file(self._prepare(file), content)

    def replace(self, file: str, content: bytes) -> None:
        with self._translate_errors("write", file):
            overwrite_private_file(self._prepare(file), content)

    def delete(self, file: str) -> None:
        path = self._root / file
        with self._translate_errors("delete", file):
            path.unlink(missing_ok=True)
        with suppress(OSError):  # not empty yet
            path.parent.rmdir()

    def list_deleted(self) -> dict[str, int]:
        return {}

    def purge(self, file: str) -> None:
        """A deleted file has no versions."""

    def _prepare(self, file: str) -> Path:
        """Create a file's folder, unless that would silently begin anew under a mount point."""
        if self._has_vanished():
            raise LocationError(
                f"{self._root} has disappeared with its backups; mount its volume again, or "
                "restart this process to begin a new location there"
            )
        path = self._root / file
        create_directory(path.parent)
        self._written_root = self._root.stat()
        return path

    def _has_vanished(self) -> bool:
        """A volume that is mounted again may have a new identity, but it has its content."""
        if self._written_root is None:
            return False
        try:
            is_same = os.path.samestat(self._written_root, self._root.stat())
            return not is_same and not os.listdir(self._root)
        except FileNotFoundError:
            return True

    def _list_backup(self, backup: Path) -> dict[str, StoredFile]:
        """Tolerate files that another process renames or deletes meanwhile."""
        files = {}
        try:
            for name in os.listdir(backup):
                with suppress(FileNotFoundError):
                    files[f"{backup.name}/{name}"] = _describe_file(backup / name)
        except FileNotFoundError, NotADirectoryError:
            return {}
        except OSError:  # Reading the manifest then reports the cause, for this backup alone.
            return {f"{backup.name}/{MANIFEST}": StoredFile(0)}
        return files

    @contextmanager
    def _translate_errors(self, verb: str, file: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise (MissingFile if isinstance(error, FileNotFoundError) else LocationError)(
                f"cannot {verb} {self._root / file}: {error.strerror}; "
                "check the path, its permissions and the free space"
            ) from None


def _describe_file(path: Path) -> StoredFile:
    """Copying tools can keep the modification time, but not the change time."""
    status = path.stat()
    return StoredFile(status.st_size, stamp=f"{status.st_mtime_ns} {status.st_ctime_ns}")
