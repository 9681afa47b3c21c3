"""A snapshot on a disk, and whether it is still what was written.

    DIR/records          key, record, key, record, …: msgpack's `bin`, in the order of keys
    DIR/manifest.json    what it is of, and the sha256 of `records`; its own is its last field

It is called DIR.partial until it is whole. Nothing is read from one that was altered.
"""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from hashlib import file_digest, sha256
from pathlib import Path
from typing import Any, BinaryIO

import msgpack

from dynamo.errors import CorruptData, InvalidRequest
from dynamo.inputs.json_files import read_json
from dynamo.model.types import ItemKey

FORMAT = 1
RECORDS, MANIFEST = "records", "manifest.json"
BUFFER_BYTES_MAX = 64 << 20
"""No legal record is longer."""


@dataclass(frozen=True)
class Manifest:
    """What a snapshot is of."""

    taken: str
    """When, by the clock of who took it (ISO 8601)."""
    cluster: str
    """The fingerprint of the cluster, as `dynamo status` tells it."""
    partitions: int
    tables: list[dict[str, Any]]
    writers: dict[str, str]
    """By node the life of its disk: a restored cluster has others."""
    lacking: dict[str, str]
    """The nodes that could not tell all that they hold, and why."""
    items: int = 0
    bytes: int = 0
    sha256: str = ""
    format: int = field(default=FORMAT)


class Records:
    """Takes records for a new snapshot."""

    def __init__(self, file: BinaryIO) -> None:
        self._file, self._hash = file, sha256()
        self._pack = msgpack.Packer(autoreset=True).pack
        self.items = self.bytes = 0

    def write(self, key: ItemKey, record: bytes) -> None:
        """Add one."""
        data = self._pack(key) + self._pack(record)
        self._hash.update(data)
        self._file.write(data)
        self.items += 1
        self.bytes += len(data)

    def described(self, manifest: Manifest) -> Manifest:
        """With what was written."""
        return replace(manifest, items=self.items, bytes=self.bytes, sha256=self._hash.hexdigest())


@contextmanager
def new_snapshot(name: str, manifest: Manifest) -> Iterator[Records]:
    """A snapshot that exists when this ends, and not at all if something is raised. `manifest` may
    be changed until then. Raises InvalidRequest if there is something already."""
    directory, partial = Path(name), Path(f"{name}.partial")
    if directory.exists():
        raise InvalidRequest(f"{name} exists already")
    try:
        shutil.rmtree(partial, ignore_errors=True)  # of one that was killed
        partial.mkdir(parents=True)
        try:
            with (partial / RECORDS).open("wb") as file:
                records = Records(file)
                yield records
                sync_file(file)
            with (partial / MANIFEST).open("wb") as file:
                file.write(_told(records.described(manifest)))
                sync_file(file)
            sync_directory(partial)
            partial.rename(directory)
            sync_directory(directory.parent)
        except BaseException:
            shutil.rmtree(partial, ignore_errors=True)
            raise
    except OSError as error:
        raise InvalidRequest(f"{name} cannot be written: {error.strerror or error}") from None


def read_manifest(name: str) -> Manifest:
    """What a snapshot is of. Raises InvalidRequest if it is none, CorruptData if it was altered."""
    file = Path(name) / MANIFEST
    try:
        told = read_json(file)
        check = told.pop("check")
        if told["format"] > FORMAT:
            raise InvalidRequest(f"{name} is of format {told['format']}; take a newer `dynamo`")
        manifest = Manifest(**told)
    except OSError as error:
        raise InvalidRequest(f"{name} is no snapshot: {file}: {error.strerror}") from None
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise CorruptData(f"{file} is damaged: {error!r}") from None
    if _check(told) != check:
        raise CorruptData(f"{file} is damaged: it is not what was written")
    return manifest


def verify(name: str, manifest: Manifest) -> None:
    """Read all records. Raises CorruptData unless they are what was written."""
    file = Path(name) / RECORDS
    try:
        with file.open("rb") as records:
            found = file_digest(records, "sha256").hexdigest()
    except OSError as error:
        raise CorruptData(f"{file} cannot be read: {error.strerror}") from None
    if found != manifest.sha256:
        size = file.stat().st_size
        raise CorruptData(f"{file} is damaged: {size:,} bytes, written were {manifest.bytes:,}")


def read_records(name: str) -> Iterator[tuple[ItemKey, bytes]]:
    """The records of a snapshot that was verified, in the order of keys."""
    with (Path(name) / RECORDS).open("rb") as file:
        parts = iter(msgpack.Unpacker(file, max_buffer_size=BUFFER_BYTES_MAX))
        yield from zip(parts, parts, strict=True)


def _told(manifest: Manifest) -> bytes:
    told = asdict(manifest)
    return json.dumps({**told, "check": _check(told)}, indent=2, ensure_ascii=False).encode()


def _check(told: dict[str, Any]) -> str:
    return sha256(json.dumps(told, sort_keys=True).encode()).hexdigest()


def sync_file(file: BinaryIO) -> None:
    """Make everything written to the file durable."""
    file.flush()
    os.fsync(file.fileno())


def sync_directory(directory: Path) -> None:
    """As `dynamo.storage.files` does, which wants what only nodes have installed."""
    handle = os.open(directory, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)
