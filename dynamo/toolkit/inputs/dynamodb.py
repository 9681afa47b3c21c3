"""Find the items in DynamoDB's exports to S3 and in the output of `aws dynamodb scan`.

Every importer lists an export with `Export`, and reads its files with `DataFile.read`.

A data file's checksum is verified before its first row, unless the user has decompressed the file.
Its number of items is compared with the manifest's after the last row.
"""

import os
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import cached_property, partial
from hashlib import file_digest, md5
from pathlib import Path
from typing import IO, Any, Protocol

from dynamo.toolkit.inputs.compression import is_compressed
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.json_files import parse_json
from dynamo.toolkit.inputs.source import ION_UNSUPPORTED, Source, open_source
from dynamo.toolkit.inputs.text import decode_text

CURSOR_FIELDS = frozenset({"LastEvaluatedKey", "NextToken"})
FILES, SUMMARY = "manifest-files.json", "manifest-summary.json"
STARTED = "_started"
"""DynamoDB writes this file when an export begins."""
MANIFEST_BYTES_MAX, DATA_FILES_MAX = 48 << 20, 100_000
"""Twice as many files as DynamoDB imports."""

_ENTRY_CHARS = 1 << 14
_SCAN_FIELDS = {"Items", "Count", "ScannedCount", "ConsumedCapacity", "ResponseMetadata"}
_INCREMENTAL = "incremental DynamoDB exports are not supported; use a full one"
_INCOMPLETE = "get a complete copy of the export"


class Folder(Protocol):
    """Files by their full names, on a disk or in a bucket."""

    def has(self, name: str, /) -> bool:
        """Return whether a file exists."""

    def open(self, name: str, /) -> AbstractContextManager[IO[bytes]]:
        """Open a file at its start. It is seekable if it is part of an export."""


@dataclass(frozen=True)
class LocalFolder:
    """The file system."""

    def has(self, name: str) -> bool:
        return Path(name).is_file()

    def open(self, name: str) -> IO[bytes]:
        return Path(name).open("rb")


@dataclass(frozen=True)
class DataFile:
    """A file of items, with what its export's manifest says about it."""

    name: str
    folder: Folder = LocalFolder()
    item_count: int | None = None
    checksum: str | None = None
    encoding: str | None = None
    """See `Source.encoding`."""

    def read[T](self, parse: Callable[[Source], Iterable[T]]) -> Iterator[T]:
        """Yield what `parse` does, which is one value for each item. Raises InputError.

        The checksum is checked first, and the count at the end.
        """
        count = 0
        with self.folder.open(self.name) as file:
            self._verify(file)
            with open_source(file, self.encoding, self.name) as source:
                for entry in parse(source):
                    count += 1
                    yield entry
        if self.item_count not in (None, count):
            problem = f"it has {count} items, but the manifest lists {self.item_count}"
            raise InputError(self.name, None, f"{problem}; {_INCOMPLETE}")

    def _verify(self, file: Any) -> None:
        """A download may have decompressed the file, and kept its name."""
        if self.checksum is None:
            return
        head = file.read(4)
        file.seek(0)
        if is_compressed(head) or not self.name.endswith(".gz"):
            digest = file_digest(file, partial(md5, usedforsecurity=False)).digest()
            if b64encode(digest).decode() != self.checksum:
                problem = f"its checksum is not the manifest's; {_INCOMPLETE}"
                raise InputError(
                    self.name, None, f"{problem}, or decompress a file that you edited"
                )
            file.seek(0)


@dataclass(frozen=True)
class Export:
    """The manifests of an export. Reading them may raise InputError."""

    prefix: str
    """Of the names of all its files."""
    folder: Folder = LocalFolder()

    @cached_property
    def summary(self) -> dict[str, Any]:
        """Empty if there is none."""
        if not self.folder.has(self.prefix + SUMMARY):
            return {}
        return _parse_object(self._read(SUMMARY), self.prefix + SUMMARY, None)

    def find_problem(self, *, reads_ion: bool = False) -> str:
        """Return why it cannot be imported, or an empty string."""
        if not self.folder.has(self.prefix + FILES):
            return f"it has no {FILES}, so the export may be unfinished; {_INCOMPLETE}"
        if self.summary.get("exportType") == "INCREMENTAL_EXPORT":
            return _INCREMENTAL
        is_ion = self.summary.get("outputFormat") == "ION"
        return ION_UNSUPPORTED if is_ion and not reads_ion else ""

    def list_files(self, prefix: str = "", *, reads_ion: bool = False) -> list[DataFile]:
        """Return the data files whose names start with `prefix`."""
        if problem := self.find_problem(reads_ion=reads_ion):
            raise InputError(self.prefix, None, problem)
        listed: dict[str, DataFile] = {}
        manifest = self.prefix + FILES
        lines = self._read(FILES).rstrip().split("\n", DATA_FILES_MAX)
        if len(lines) > DATA_FILES_MAX:
            problem = f"it lists over {DATA_FILES_MAX:,} files; import them in parts"
            raise InputError(manifest, None, problem)
        for line, text in enumerate(lines, 1):
            if text.strip():
                file = self._parse_entry(_parse_object(text, manifest, line), line)
                if listed.setdefault(file.name, file) is not file:
                    raise InputError(manifest, line, f"{file.name} is listed twice")
        total = sum(file.item_count or 0 for file in listed.values())
        if (expected := self.summary.get("itemCount", total)) != total:
            problem = f"it lists {total} items, but {SUMMARY} has {expected!r:.30}"
            raise InputError(manifest, None, f"{problem}; {_INCOMPLETE}")
        return [self._locate(file) for name, file in listed.items() if name.startswith(prefix)]

    def _parse_entry(self, entry: dict[str, Any], line: int) -> DataFile:
        """The entry has the key at which the file was written, but the export may have moved."""
        match entry, entry.get("md5Checksum"):
            case {"dataFileS3Key": str(key), "itemCount": int(count)}, str() | None as checksum:
                name = key.replace(os.sep, "/").rpartition("/")[2]
                if 0 <= count < 1 << 63 and len(name.encode(errors="replace")) < 256:
                    return DataFile(f"{self.prefix}data/{name}", self.folder, count, checksum)
        problem = f"expected dataFileS3Key and itemCount; {_INCOMPLETE}"
        raise InputError(self.prefix + FILES, line, problem)

    def _locate(self, file: DataFile) -> DataFile:
        if self.folder.has(file.name):
            return file
        if self.folder.has(decompressed := file.name.removesuffix(".gz")):
            return replace(file, name=decompressed, checksum=None)
        raise InputError(self.prefix + FILES, None, f"{file.name} is missing; {_INCOMPLETE}")

    def _read(self, manifest: str) -> str:
        name = self.prefix + manifest
        with self.folder.open(name) as file:
            content = file.read(MANIFEST_BYTES_MAX + 1)
        if len(content) > MANIFEST_BYTES_MAX:
            raise InputError(name, None, f"a manifest can have {MANIFEST_BYTES_MAX >> 20} MiB")
        return decode_text(content, name)


def _parse_object(text: str, name: str, line: int | None) -> dict[str, Any]:
    if len(text) > _ENTRY_CHARS:
        raise InputError(name, line, f"longer than {_ENTRY_CHARS:,} characters; {_INCOMPLETE}")
    try:
        value = parse_json(text)
    except ValueError as error:
        raise InputError(name, line, f"invalid JSON: {error}; {_INCOMPLETE}") from None
    if not isinstance(value, dict):
        raise InputError(name, line, f"expected a JSON object; {_INCOMPLETE}")
    return value


def extract_items(record: dict[str, Any]) -> list[Any] | None:
    """Return the unchecked items of an export's line or a scan's page, or else None.

    Raises ValueError for a line of an incremental export.
    """
    match record:
        case {"Item": dict() as item} if len(record) == 1:
            return [item]
        case {"Items": list() as items} if record.keys() <= _SCAN_FIELDS | CURSOR_FIELDS:
            return items
        case {"Metadata": {"WriteTimestampMicros": _}, "Keys": _}:
            raise ValueError(_INCREMENTAL)
    return None


def list_data_files(path: Path) -> list[DataFile]:
    """Return the data files of an export's directory or manifest; any other file is its own data.

    The list is empty for a directory without an export. Raises InputError or OSError.
    """
    if path.name == "data" and (path.parent / FILES).is_file():
        path = path.parent
    if not path.is_dir():
        is_manifest = path.name in (FILES, SUMMARY)
        return Export(f"{path.parent}/").list_files() if is_manifest else [DataFile(str(path))]
    places, names = ("", "*/", "AWSDynamoDB/*/"), (FILES, SUMMARY, STARTED)
    patterns = [place + name for place in places for name in names]
    found = sorted({file.parent for pattern in patterns for file in path.glob(pattern)})
    exports = [Export(f"{each}/") for each in found]
    if len(exports) > 1:
        usable = [each for each in exports if not each.find_problem()] or exports
        problem = f"it holds {len(exports)} exports; name one, such as {usable[-1].prefix}"
        raise InputError(str(path), None, problem)
    if exports:
        return exports[0].list_files()
    return _list_unlisted_files(path / "data") or _list_unlisted_files(path)


def _list_unlisted_files(directory: Path) -> list[DataFile]:
    """Return compressed data files, and those among them that a user has decompressed."""
    files = [*directory.glob("*.json.gz"), *directory.glob("*.ion.gz")]
    if files:
        stems = {file.stem for file in files}
        files += [file for file in directory.glob("*.json") if file.name not in stems]
    return [DataFile(str(file)) for file in sorted(files)]
