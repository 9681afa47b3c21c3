"""Find the items in DynamoDB's exports to S3 and in the output of `aws dynamodb scan`."""

from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from dynamo.inputs.errors import InputError
from dynamo.inputs.json_files import read_objects
from dynamo.inputs.source import ION_UNSUPPORTED, open_source

CURSOR_FIELDS = frozenset({"LastEvaluatedKey", "NextToken"})

_SCAN_FIELDS = {"Items", "Count", "ScannedCount", "ConsumedCapacity", "ResponseMetadata"}
_FILES, _SUMMARY = "manifest-files.json", "manifest-summary.json"
_STARTED = "_started"
"""DynamoDB writes this file when an export begins."""
_INCREMENTAL = "incremental DynamoDB exports are not supported; use a full one"
_INCOMPLETE = "get a complete copy of the export"


class DataFile(NamedTuple):
    path: Path
    item_count: int | None = None
    """According to the export's manifest."""

    def check_count(self, found: int) -> None:
        """Raise InputError if the manifest lists another number of items."""
        if self.item_count not in (None, found):
            problem = f"it has {found} items, but the manifest lists {self.item_count}"
            raise InputError(str(self.path), None, f"{problem}; {_INCOMPLETE}")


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
    if path.name == "data" and (path.parent / _FILES).is_file():
        path = path.parent
    if not path.is_dir():
        is_manifest = path.name in (_FILES, _SUMMARY)
        return _read_manifests(path.parent) if is_manifest else [DataFile(path)]
    places, names = ("", "*/", "AWSDynamoDB/*/"), (_FILES, _SUMMARY, _STARTED)
    patterns = [place + name for place in places for name in names]
    exports = sorted({file.parent for pattern in patterns for file in path.glob(pattern)})
    if len(exports) > 1:
        usable = [each for each in exports if not _find_problem(each)] or exports
        problem = f"it holds {len(exports)} exports; name one, such as {usable[-1]}"
        raise InputError(str(path), None, problem)
    if exports:
        return _read_manifests(exports[0])
    return _list_unlisted_files(path / "data") or _list_unlisted_files(path)


def _list_unlisted_files(directory: Path) -> list[DataFile]:
    """Return compressed data files, and those among them that a user has decompressed."""
    files = [*directory.glob("*.json.gz"), *directory.glob("*.ion.gz")]
    if files:
        stems = {file.stem for file in files}
        files += [file for file in directory.glob("*.json") if file.name not in stems]
    return [DataFile(file) for file in sorted(files)]


def _read_summary(export: Path) -> dict[str, Any]:
    if not (export / _SUMMARY).exists():
        return {}
    with open_source(export / _SUMMARY) as source:
        return next((summary for _, summary in read_objects(source)), {})


def _find_problem(export: Path) -> str:
    if not (export / _FILES).exists():
        return f"it has no {_FILES}, so the export may be unfinished; {_INCOMPLETE}"
    summary = _read_summary(export)
    if summary.get("exportType") == "INCREMENTAL_EXPORT":
        return _INCREMENTAL
    return ION_UNSUPPORTED if summary.get("outputFormat") == "ION" else ""


def _read_manifests(export: Path) -> list[DataFile]:
    if problem := _find_problem(export):
        raise InputError(str(export), None, problem)
    summary, files = _read_summary(export), []
    with open_source(export / _FILES) as source:
        for line, entry in read_objects(source):
            key, count = entry.get("dataFileS3Key"), entry.get("itemCount")
            if not isinstance(key, str) or not isinstance(count, int):
                problem = f"expected dataFileS3Key and itemCount; {_INCOMPLETE}"
                raise InputError(source.name, line, problem)
            listed = export / "data" / PurePosixPath(key).name
            found = [each for each in (listed, listed.with_suffix("")) if each.is_file()]
            if not found:
                raise InputError(source.name, line, f"{listed} is missing; {_INCOMPLETE}")
            files.append(DataFile(found[0], count))
    total = sum(file.item_count or 0 for file in files)
    if summary.get("itemCount", total) != total:
        problem = f"it lists {total} items, but {_SUMMARY} has {summary['itemCount']}"
        raise InputError(source.name, None, f"{problem}; {_INCOMPLETE}")
    return files
