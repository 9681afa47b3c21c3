"""Turn the records of an import file into rows."""

import reprlib
import sys
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs.dynamodb import DataFile, list_data_files
from dynamo.toolkit.inputs.errors import BadRecord, InputError, warn
from dynamo.toolkit.inputs.parquet_columns import drop_added_fields
from dynamo.toolkit.inputs.parquet_files import read_parquet
from dynamo.toolkit.inputs.parquet_folders import FolderColumns, find_folder_columns, list_parts
from dynamo.toolkit.inputs.parquet_probe import RowProbe
from dynamo.toolkit.inputs.records import Record, find_field, list_fields, respell_fields
from dynamo.toolkit.inputs.seen_keys import SeenKeys
from dynamo.toolkit.inputs.source import Source, open_source
from dynamo.toolkit.inputs.tables import MissingColumns, read_table
from dynamo.toolkit.inputs.totals import screen_totals
from dynamo.toolkit.inputs.wrapped_rows import KeyedRow, Rows, read_wrapped
from dynamo_client.transfer.column_types import convert_records
from dynamo_client.transfer.csv_format import parse_cells
from dynamo_client.transfer.dynamodb import convert_item, is_delete_request, list_items
from dynamo_client.transfer.export_files import STDIO, translate_os_errors
from dynamo_client.transfer.held_rows import hold_rows
from dynamo_client.transfer.key_fields import find_value, read_key
from dynamo_client.transfer.parquet_format import parse_columns
from dynamo_client.transfer.rows import FIELDS, Row, encode_field, parse_key, parse_record

_DEFAULT_KEYS = ("id", "_id")
_INVALID_ROWS_SHOWN = 100
_CHECKED_RECORDS = 1000
"""The first records, in which a misspelled field is looked for."""
_EXPORT_FIELDS = (*FIELDS, "value_format")
_KEY_HINT = "name the key with --key FIELD, and a sort key with --sort-key FIELD"


@dataclass(frozen=True)
class ImportOptions:
    """The options of `dynamo import`; see `backups.import_table`."""

    skip: int = 0
    key: str | None = None
    sort_key: str | None = None
    encoding: str | None = None
    ignore_ttl: bool = False
    keep_totals: bool = False
    rows: str | None = None
    skip_invalid: bool = False
    dry_run: bool = False
    skip_totals: bool = False
    types: Mapping[str, str] | None = None
    keep_last: bool = False


class RowReader:
    """Reads one import. The first record decides between export rows and the user's own records."""

    _has_exact_numbers = False

    def __init__(
        self,
        options: ImportOptions,
        check: Callable[[Row], None] | None = None,
        named_fields: Sequence[str] = (),
    ) -> None:
        """`check` raises InvalidRequest for a row that the table cannot store.

        `named_fields` are those that its indexes and its TTL refer to.
        """
        if options.sort_key is not None and options.key is None:
            raise InvalidRequest("--sort-key needs --key")
        if options.keep_totals and options.skip_totals:
            raise InvalidRequest("give either --keep-totals or --skip-totals")
        self._options = options
        self._probe = RowProbe()
        self._check, self._named_fields = check, named_fields
        self._misspelled: set[str] = set()
        self._key, self._key_hint = options.key, _KEY_HINT
        self._seen = SeenKeys()
        self._count = 0
        self._is_key_chosen = options.key is not None
        self.position = options.skip
        """The rows that have been yielded or skipped."""
        self.invalid = 0
        """Bad rows that were skipped."""
        self.is_at_bad_row = False
        """Whether reading stopped at a row that can be skipped."""

    def read(self, name: str) -> Generator[Row]:
        """Yield the rows in order. Raises InvalidRequest with the position of a bad record."""
        try:
            with translate_os_errors(name), closing(self._probe), closing(self._seen):
                yield from filter(None, self._read_files(name))
        except MissingColumns as error:
            raise InvalidRequest(f"{error}; {self._key_hint}") from None
        except InputError as error:
            raise InvalidRequest(str(error)) from None

    def _read_files(self, name: str) -> Iterator[Row | None]:
        encoding = self._options.encoding or "utf-8"
        if name == STDIO:
            with open_source(sys.stdin.buffer, encoding) as source:
                yield from self._read_source({}, source)
            return
        for file, columns in _list_files(Path(name)):
            yield from replace(file, encoding=encoding).read(partial(self._read_source, columns))

    def _read_source(self, columns: FolderColumns, source: Source) -> Iterator[Row | None]:
        """Yield None for a skipped row, which a manifest counts too."""
        source = replace(source, marks_bad_records=True)
        unit = "row" if source.format in ("parquet", "xlsx") else "line"
        for number, record in self._read_records(columns, source):
            place = f"{source.name}, {unit} {number}"
            try:
                items = None if isinstance(record, KeyedRow) else list_items(record)
                for each in [record] if items is None else items:
                    self._count += 1
                    row = self._read_row(source, place, each, is_item=items is not None)
                    self.position = max(self.position, self._count)
                    yield row
            except InvalidRequest as error:
                error.args = (f"{place}: {error}",)
                raise

    def _read_records(self, columns: FolderColumns, source: Source) -> Rows:
        if self._options.types and source.format in ("json", "parquet"):
            raise InvalidRequest(f"{source.name} is not CSV or XLSX; omit --type")
        if source.format == "json":
            return read_wrapped(source, self._options.rows, self._is_row, self._has_exact_numbers)
        if self._options.rows is not None:
            raise InvalidRequest(f"{source.name} is not JSON; omit --rows")
        if source.format == "parquet":
            return enumerate(read_parquet(source, self._probe, columns), 1)
        return self._read_table(source)

    def _read_table(self, source: Source) -> Rows:
        table = read_table(source, *self._list_headers())
        if table.has(["value_format"]):  # from `dynamo export`, so every row is data
            if self._options.types:
                raise InvalidRequest(f"{source.name} is an export, which has types; omit --type")
        elif self._options.skip_totals:
            table = replace(table, rows=screen_totals(table, partial(warn, source.name)))
        elif not self._options.keep_totals:
            table = replace(table, rows=hold_rows(source.name, screen_totals(table, None)))
        return convert_records(table, self._options.types or {})

    def _list_headers(self) -> list[Sequence[str]]:
        """Return the alternative sets of fields that a row needs; each starts with the key."""
        named = [field for field in (self._key, self._options.sort_key) if field is not None]
        return [named] if named else [["key", "value"], ["key"], *zip(_DEFAULT_KEYS)]

    def _is_row(self, record: Record) -> bool:
        """Tell a row, or a page of DynamoDB items, from a wrapper."""
        keys = ["key_base64", *(names[0] for names in self._list_headers())]
        if any(find_value(record, key) for key in keys) or is_delete_request(record):
            return True
        try:
            return list_items(record) is not None
        except InvalidRequest:  # it is reported when the row is read
            return True

    def _read_row(self, source: Source, place: str, record: Any, is_item: bool) -> Row | None:
        """A wrong choice of key affects all rows, so its errors are never skipped."""
        problem = _find_problem(record)
        if not (self._is_key_chosen or problem or isinstance(record, KeyedRow)):
            self._choose_key(source, record, is_dynamodb=is_item)
        if self._count <= self._options.skip:
            if not (problem or self._options.keep_last):  # a later row may repeat its key
                with suppress(InvalidRequest):
                    self._remember(self._build_row(source, record, is_item))
            return None
        try:
            if problem:
                raise InvalidRequest(problem)
            row = self._build_row(source, record, is_item)
        except InvalidRequest as error:
            if not (self._options.skip_invalid or self._options.dry_run):
                self.is_at_bad_row = True
                raise
            self.invalid += 1
            if self.invalid <= _INVALID_ROWS_SHOWN:
                warn(place, f"record {self._count:,} is invalid: {error}")
            return None
        self._is_key_chosen = True
        if not self._options.keep_last and self._remember(row):
            key = row.key.decode(errors="replace")
            raise InvalidRequest(
                f"the key {key!r:.200} is not unique, so this row would replace an earlier one; "
                f"pass --keep-last, or start again without --skip: {self._key_hint}"
            )
        return row

    def _respell(self, source: Source, record: Record) -> Record:
        """Spell a header's names as the table does. In other formats, a name is data."""
        missing = [name for name in self._named_fields if name not in record]
        if missing and source.format in ("text", "xlsx"):
            return respell_fields(record, self._named_fields)
        for name in missing if self._count - self._options.skip <= _CHECKED_RECORDS else ():
            if name not in self._misspelled and (field := find_field(record, name)):
                self._misspelled.add(name)
                problem = f"the table's key, index or TTL uses `{name}`, and ignores `{field}`"
                warn(source.name, f"{problem}; rename that field")
        return record

    def _choose_key(self, source: Source, record: Record, is_dynamodb: bool) -> None:
        """A record without any key field leaves the choice to the next one."""
        ids = [name for name in _DEFAULT_KEYS if find_field(record, name)]
        has_key = find_field(record, "key") is not None
        self._is_key_chosen = has_key or bool(ids)
        if ids and not has_key:
            self._key = ids[0]
            warn(source.name, f"using the field `{ids[0]}` as the key; --key selects another")
        elif is_dynamodb:
            raise InvalidRequest(
                f"DynamoDB item with the fields {list_fields(record)}; {_KEY_HINT}"
            )

    def _build_row(self, source: Source, record: Record, is_item: bool) -> Row:
        record = convert_item(record) if is_item else record
        if isinstance(record, KeyedRow) and self._options.key is None:
            row = _parse_keyed_row(record.id, self._respell(source, record))
        elif self._key is None:
            row = parse_export_record(source, record)
        else:
            record = self._respell(source, record)
            row = _parse_own_record(record, self._key, self._options.sort_key)
        row = self._apply_options(row)
        if self._check is not None:
            self._check(row)
        return row

    def _apply_options(self, row: Row) -> Row:
        return row._replace(expiries_ms=(), ttl=None) if self._options.ignore_ttl else row

    def _remember(self, row: Row) -> bool:
        """Return whether an earlier row had this key, and was another record."""
        is_guessed = self._key != self._options.key  # even an equal row then shows a wrong guess
        return self._seen.add((row.key, row.sort_key), self._count if is_guessed else row)


def _list_files(path: Path) -> list[tuple[DataFile, FolderColumns]]:
    """Return the files of a DynamoDB export or a Parquet data set, or the one that is named."""
    files = [(file, find_folder_columns(Path(file.name))) for file in list_data_files(path)]
    files = files or [(DataFile(str(part.path)), part.columns) for part in list_parts(path)]
    if not files:
        raise InvalidRequest(
            f"{path} is a directory without Parquet files or DynamoDB export files "
            "(data/*.json.gz); name a file, or use `dynamo restore` for a snapshot"
        )
    return files


def parse_export_record(source: Source, record: Record) -> Row:
    """Parse a record of `dynamo export`, in any format. Raises InvalidRequest."""
    record = respell_fields(drop_added_fields(record, _EXPORT_FIELDS), _EXPORT_FIELDS)
    if "value_format" in record:
        record = parse_cells(record)
    elif source.format == "parquet":
        record = parse_columns(record)
    return parse_record(record)


def _parse_own_record(record: Record, key_field: str, sort_field: str | None) -> Row:
    key = read_key(record, key_field)
    if not key:
        raise InvalidRequest(f"the key field `{key_field}` is empty; every record needs a key")
    sort_key = b"" if sort_field is None else read_key(record, sort_field)
    return Row(key, sort_key, (encode_field("value", dict(record)),))


def _parse_keyed_row(id: str, record: Record) -> Row:
    if not id:
        raise InvalidRequest("the row's id is empty; every record needs a key")
    return Row(parse_key("id", id), b"", (encode_field("value", dict(record)),))


def _find_problem(record: object) -> str:
    """Return why no table could store a record, or ""."""
    if isinstance(record, BadRecord):
        return record.error.problem
    if isinstance(record, KeyedRow):
        return ""
    if not isinstance(record, dict):
        return f"invalid DynamoDB JSON: expected an object, not {reprlib.repr(record)}"
    return "it is a DeleteRequest, but an import only writes" if is_delete_request(record) else ""
