"""The places that hold a repository's files. Every call blocks and may raise LocationError."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from dynamo.errors import DynamoError, InvalidRequest
from dynamo.process.files import create_directory, create_private_file


class LocationError(DynamoError):
    """The directory or bucket cannot be read or written."""

    kind = "backup location"


class Location(Protocol):
    """Immutable files named `BACKUP/FILE`."""

    name: str
    """The location as the user gave it."""

    def list_sizes(self) -> dict[str, int]:
        """Return the size of every file."""

    def read(self, file: str) -> bytes:
        """Return a file's content."""

    def write(self, file: str, content: bytes) -> None:
        """Create a file atomically and durably."""

    def delete(self, file: str) -> None:
        """Delete a file if it exists."""


def open_location(name: str) -> Location:
    """Return the location for a path or `s3://BUCKET/PREFIX`. Raises InvalidRequest."""
    if name.startswith("s3://"):
        try:
            from dynamo_client.backups.repository.s3 import S3Location
        except ImportError:
            raise InvalidRequest("S3 needs boto3; pip install 'dynamo-kv[backup]'") from None
        return S3Location(name)
    # A typo or pathlib turns s3:// into s3:/, which would silently be a local directory.
    if "://" in name or name.lower().startswith("s3:") or not name:
        raise InvalidRequest(f"cannot keep backups in {name!r}; use a path or s3://BUCKET/PREFIX")
    return DirectoryLocation(name)


class DirectoryLocation:
    """A local or mounted directory, which the first write creates."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._root = Path(name).expanduser()

    def list_sizes(self) -> dict[str, int]:
        sizes: dict[str, int] = {}
        with self._translate_errors("list", ""), suppress(FileNotFoundError):
            for backup in self._root.iterdir():
                if backup.name[0].isdigit() and backup.is_dir():  # skips lost+found
                    sizes |= self._list_backup(backup)
        return sizes

    def read(self, file: str) -> bytes:
        with self._translate_errors("read", file):
            return (self._root / file).read_bytes()

    def write(self, file: str, content: bytes) -> None:
        path = self._root / file
        with self._translate_errors("write", file):
            create_directory(path.parent)
            create_private_file(path, content)

    def delete(self, file: str) -> None:
        path = self._root / file
        with self._translate_errors("delete", file):
            path.unlink(missing_ok=True)
        with suppress(OSError):  # not empty yet
            path.parent.rmdir()

    def _list_backup(self, backup: Path) -> dict[str, int]:
        """Tolerate files that another process renames or deletes meanwhile."""
        sizes = {}
        with suppress(FileNotFoundError):
            for name in os.listdir(backup):
                with suppress(FileNotFoundError):
                    sizes[f"{backup.name}/{name}"] = (backup / name).stat().st_size
        return sizes

    @contextmanager
    def _translate_errors(self, verb: str, file: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise LocationError(
                f"cannot {verb} {self._root / file}: {error.strerror}; "
                "check the path, its permissions and the free space"
            ) from None
