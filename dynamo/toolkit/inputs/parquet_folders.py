"""Find the parts of a Parquet data set, and the columns that are only in its folders' names.

The layout is Hive's, which Spark, pandas and DuckDB write too: `sales/year=2024/part-0.parquet`.

`pyarrow.dataset` could replace only the parsing of names, so just the tests use it, as a model:

- It decodes without the limits of `parquet_probe`, and drops the columns that the first part lacks.
- It skips files by prefix, so it either loses `_id=7/` or fails on an unlisted marker such as
  `_committed_1`. Its option to exclude invalid files also drops a truncated part.
- It reads `zip=01234` as 1234, unless it is given the columns' names beforehand, as strings. It
  then refuses a part that also stores such a column as a number.
"""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, takewhile
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.json_files import read_json

FILES_MAX = 1_000_000
"""Raising it admits larger data sets, and lets a wrong folder take longer to be refused."""

type FolderColumns = dict[str, str | int | None]

_NULL = "__HIVE_DEFAULT_PARTITION__"
_WRITES_NULL = re.compile(r"DuckDB(?: version v(?:0|1\.[0-4])\..*)?")
"""The writers that name a null partition `NULL` instead."""
_TRANSACTION = re.compile(r"-tid-(\d+)-")
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,17}")
_VERSIONED = "so some of its files may hold deleted rows; write its rows to plain Parquet first"
_UNFINISHED = "shows that the writer has not finished; run it again"
_UNUSABLE = {
    "_delta_log": f"it is a Delta Lake table, {_VERSIONED}",
    ".hoodie": f"it is a Hudi table, {_VERSIONED}",
    "metadata/*.metadata.json": f"it is an Iceberg table, {_VERSIONED}",
    "_spark_metadata": f"it is the output of Spark's streaming, {_VERSIONED}",
    f"base_{'[0-9]' * 7}*/": f"it is a transactional Hive table, {_VERSIONED}",
    f"delta_{'[0-9]' * 7}_*/": f"it is a transactional Hive table, {_VERSIONED}",
    "_temporary/*": f"its `_temporary` folder {_UNFINISHED}",
    ".spark-staging-*/*": f"its `.spark-staging` folder {_UNFINISHED}",
}


class Part(NamedTuple):
    """A file, and the values that its folders give to all its rows."""

    path: Path
    columns: FolderColumns


def list_parts(folder: Path) -> list[Part]:
    """Return the parts in a fixed order, or none if there is no Parquet file.

    Raises InputError or OSError.
    """
    files = [*islice(_walk(folder), FILES_MAX + 1)]
    others = [file for file in files if not _is_parquet(file)]
    if len(others) == len(files):
        return []
    for path in (Path(os.path.abspath(folder)), folder.resolve()):
        # A table's root is above its partitions, and above Iceberg's `data`.
        while "=" in path.name or path.name == "data":
            path = path.parent
            _check_usable(path)
    if len(files) > FILES_MAX:
        raise InputError(str(folder), None, f"it has over {FILES_MAX:,} files; name its subfolders")
    if others:
        problem = f"{others[0]} is not Parquet, unlike other files here; move it, or name one file"
        raise InputError(str(folder), None, problem)
    outer = _list_outer_names(folder)
    columns = [_parse_names(file, [*outer, *file.relative_to(folder).parts[:-1]]) for file in files]
    _convert_integers(columns)
    return [*map(Part, files, columns, strict=False)]


def find_folder_columns(file: Path) -> FolderColumns:
    """Return the columns of a part that is read alone."""
    columns = _parse_names(file, _list_outer_names(file.parent))
    _convert_integers([columns])
    return columns


def _check_usable(folder: Path) -> None:
    for pattern, problem in _UNUSABLE.items():
        if any(folder.glob(pattern)):
            raise InputError(str(folder), None, problem)


def _check_commits(folder: Path, names: list[str]) -> None:
    """Databricks leaves aborted and replaced parts, and lists the valid ones in `_committed_ID`."""
    added: set[str] = set()
    removed: set[str] = set()
    markers = [name for name in names if name.startswith(("_started_", "_committed_"))]
    transactions = {name.rpartition("_")[2] for name in markers}
    for name in markers:
        if name.startswith("_committed_"):
            try:
                commit = read_json(folder / name)
                added.update(commit["added"])
                removed.update(commit["removed"])
            except LookupError, TypeError, ValueError:
                raise InputError(str(folder), None, f"its damaged {name} {_UNFINISHED}") from None
    for name in names:
        found = None if name.startswith(".") else _TRANSACTION.search(name)
        if name in removed or (found and found[1] in transactions and name not in added):
            problem = f"Databricks has replaced {name}, or never committed it"
            raise InputError(str(folder), None, f"{problem}; run VACUUM, or write the rows anew")


def _walk(folder: Path) -> Iterator[Path]:
    """Skip what writers leave beside the parts: `_SUCCESS`, `.crc` files and empty markers."""
    paths = sorted(folder.iterdir())
    _check_usable(folder)
    _check_commits(folder, [path.name for path in paths])
    for path in paths:
        if path.name.startswith(".") or (path.name.startswith("_") and "=" not in path.name):
            continue
        if path.is_dir():
            yield from _walk(path)
        elif path.stat().st_size or path.suffix == ".parquet":
            yield path


def _is_parquet(file: Path) -> bool:
    """Hive's parts have no extension."""
    with file.open("rb") as stream:
        return stream.read(4) == b"PAR1"


def _list_outer_names(folder: Path) -> list[str]:
    """Return the `name=value` folders at the end of the path."""
    names = Path(os.path.abspath(folder)).parts  # a link keeps its own name
    return [*takewhile(lambda name: "=" in name, reversed(names))][::-1]


def _parse_names(file: Path, names: list[str]) -> FolderColumns:
    columns: FolderColumns = {}
    for each in names:
        name, separator, value = each.partition("=")
        if name and separator:
            is_null = value == _NULL or (value == "NULL" and _writes_null(file))
            columns[unquote(name)] = None if is_null else unquote(value)
    return columns


def _writes_null(file: Path) -> bool:
    with suppress(ImportError, OSError, ValueError):  # reading its rows reports these
        import pyarrow.parquet

        return bool(_WRITES_NULL.fullmatch(pyarrow.parquet.read_metadata(file).created_by or ""))
    return False


def _convert_integers(parts: list[FolderColumns]) -> None:
    """A column stays text unless each of its values is exactly how an integer is written."""
    texts = {
        name
        for columns in parts
        for name, value in columns.items()
        if isinstance(value, str) and not _INTEGER.fullmatch(value)
    }
    for columns in parts:
        for name, value in columns.items():
            if value is not None and name not in texts:
                columns[name] = int(value)
