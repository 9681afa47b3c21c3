"""Reads the items of export files, and finds those that a table cannot store."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dynamo.toolkit.inputs.dynamodb import CURSOR_FIELDS, DataFile, extract_items, list_data_files
from dynamo.toolkit.inputs.errors import InputError, warn
from dynamo.toolkit.inputs.json_files import read_objects
from dynamo.toolkit.inputs.seen_keys import SeenKeys
from dynamo.toolkit.inputs.sizes import GapMeter
from dynamo.toolkit.inputs.source import Source
from dynamo.transactions.dynamodb.definition import TableDefinition
from dynamo.transactions.dynamodb.stored_items import ItemCheck
from dynamo.transactions.dynamodb.values import item_size
from dynamo_client import Record
from dynamo_ddb.errors import DynamoDBError, SerializationException
from dynamo_ddb.http.messages import encode_json

BATCH_BYTES, BATCH_S = 256 << 10, 2.0
"""Items that are parsed at once. An import can be cancelled only between two batches."""
PROBLEMS_MAX = 20
"""The check stops after this many."""


class ImportedItem(NamedTuple):
    """An unchecked item and its position. `number` counts within a scan's page."""

    raw: object
    file: str
    line: int | None
    number: int | None

    def build_error(self, problem: str) -> InputError:
        prefix = f"item {self.number}: " if self.number else ""
        return InputError(self.file, self.line, prefix + problem)

    def parse[T](self, check: Callable[[object], T]) -> T:
        """Return what `check` makes of the item. Raises InputError."""
        try:
            return check(self.raw)
        except DynamoDBError as error:
            is_untyped = isinstance(error, SerializationException)
            hint = '; DynamoDB JSON looks like {"Item": {"id": {"N": "1"}}}' if is_untyped else ""
            raise self.build_error(error.message + hint) from None


class Batch(NamedTuple):
    """Items in the order of their input, and their size."""

    parsed: list[Record]
    item_bytes: int

    @property
    def item_count(self) -> int:
        return len(self.parsed)

    @property
    def records(self) -> list[Record]:
        """The last item of each key."""
        return [*{record[:2]: record for record in self.parsed}.values()]


async def read_batches(entries: Iterator[ImportedItem], check: ItemCheck) -> AsyncIterator[Batch]:
    """Yield the checked items, which a thread parses. Raises InputError."""
    while (batch := await asyncio.to_thread(_take_batch, entries, check)).parsed:
        yield batch


def _take_batch(entries: Iterator[ImportedItem], check: ItemCheck) -> Batch:
    records, size, deadline_s = [], 0, time.monotonic() + BATCH_S
    for entry in entries:
        record = entry.parse(check.build_record)
        records.append(record)
        size += item_size(record.value)
        if size >= BATCH_BYTES or time.monotonic() >= deadline_s:
            break
    return Batch(records, size)


def find_files(paths: Sequence[Path], encoding: str) -> list[DataFile]:
    """Return the data files of export directories, and other files as they are.

    `encoding` applies only to those others, because DynamoDB writes its exports in UTF-8.
    """
    files: list[DataFile] = []
    for path in paths:
        if not path.is_dir() and not path.is_file():
            problem = "not a regular file; save it first" if path.exists() else "no such file"
            raise InputError(str(path), None, problem)
        if not (found := list_data_files(path)):
            problem = "no manifest-files.json or data/*.json.gz here; name an export or its files"
            raise InputError(str(path), None, problem)
        is_export = found != [DataFile(str(path))] or path.name.endswith(".json.gz")
        files += found if is_export else [DataFile(str(path), encoding=encoding)]
    # A shell pattern such as `export/*` names the same files through both manifests.
    return list(dict.fromkeys(files))


def read_json_entries(
    source: Source, *, warns: bool = False, allows_bare: bool = True
) -> Iterator[ImportedItem]:
    """Yield export lines, the items of scan pages, or bare items. Raises InputError."""
    is_partial, gap = False, GapMeter(source.name)
    for line, record in read_objects(source):
        try:
            items = extract_items(record)
        except ValueError as error:
            raise InputError(source.name, line, str(error)) from None
        if items is None and not allows_bare:
            problem = 'expected one member named Item, as in {"Item": {"id": {"N": "1"}}}'
            raise InputError(source.name, line, problem)
        is_page = items is not None and "Items" in record
        is_partial = is_page and any(record.get(field) for field in CURSOR_FIELDS)
        gap.skip(0, line, lines=4)  # An empty page takes longer than a blank line.
        for number, raw in enumerate([record] if items is None else items, 1):
            gap.reset()
            yield ImportedItem(raw, source.name, line, number if is_page else None)
    if is_partial and warns:
        warn(source.name, "the scan stops before the table's end; import its other pages too")


def find_problems(files: Sequence[DataFile], table: TableDefinition) -> list[InputError]:
    """Read everything, and return the first problems that would prevent an exact import."""
    with closing(SeenKeys()) as seen:
        return _check_files(files, _build_check(table, seen))


def _check_files(
    files: Sequence[DataFile], check: Callable[[ImportedItem], None]
) -> list[InputError]:
    problems: list[InputError] = []
    for file in files:
        try:
            for entry in file.read(partial(read_json_entries, warns=True)):
                try:
                    check(entry)
                except InputError as error:
                    problems.append(error)
                if len(problems) >= PROBLEMS_MAX:
                    return problems
        except InputError as error:
            problems.append(error)
    return problems[:PROBLEMS_MAX]


def _build_check(table: TableDefinition, seen: SeenKeys) -> Callable[[ImportedItem], None]:
    item_check = ItemCheck(table)

    def check(entry: ImportedItem) -> None:
        key, sort_key, item = entry.parse(item_check.build_record)
        content = frozenset((name, encode_json(value)) for name, value in item.items())
        if seen.add((key, sort_key), content):
            shown = encode_json(item_check.schema.extract_key(item)).decode()[:200]
            raise entry.build_error(
                f"an earlier, different item has the key {shown}; "
                "check that the table has the source's partition key and sort key"
            )

    return check
