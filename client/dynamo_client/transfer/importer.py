"""Write a file's rows to a table, many at a time and in bounded memory.

Each row replaces the stored item, so an interrupted import can be repeated. Rows with the same key
are never written concurrently, so with `keep_last` the last one wins.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from datetime import timedelta
from functools import partial
from itertools import islice

from dynamo.errors import InvalidRequest
from dynamo.model.system_tables import refuse_direct_write
from dynamo.records.expiry_times import NEVER
from dynamo.toolkit.inputs.errors import warn
from dynamo.transactions.table_model import DynamoDBModel
from dynamo.util.durations import TTL_MS_MAX, TTL_MS_MIN
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.ttl import Ttl
from dynamo_client.codecs import CODECS, MSGPACK, RAW, decode_value, encode_value
from dynamo_client.database import Database
from dynamo_client.table import Table
from dynamo_client.table_kinds import find_model
from dynamo_client.transfer.dynamodb_reader import DynamoDBReader
from dynamo_client.transfer.import_report import ImportReport
from dynamo_client.transfer.latest_writes import write_each
from dynamo_client.transfer.progress import CONCURRENT_ROWS, TRANSFER_TIMEOUT_MS, Progress
from dynamo_client.transfer.reader import ImportOptions, RowReader
from dynamo_client.transfer.rows import ExactBytes, Row, format_line
from dynamo_client.transfer.transactional import ItemWriter, format_item


async def import_file(
    db: Database,
    table: str,
    file: str,
    options: ImportOptions,
    progress: Progress,
    report: ImportReport | None = None,
    preview: Callable[[list[str]], Awaitable[None]] | None = None,
) -> int:
    """Import a file and return the number of rows, not counting expired ones.

    A dry run passes the rows to `preview` as JSON. Raises DynamoError; `report` has what was done.
    """
    report = report or ImportReport()
    refuse_direct_write(table, db.view().by_name)
    model = await find_model(db, table)
    writer = TableWriter(db, table, report) if model is None else ItemWriter(db, model, report)
    if isinstance(model, DynamoDBModel):
        reader: RowReader = DynamoDBReader(options, model)
    else:
        reader = RowReader(options, writer.check, model.named_fields if model else ())
    if options.ignore_ttl and model and (field := model.describe()["ttl_field"]):
        warn(file, f"despite --ignore-ttl, items of {table} expire by their field `{field}`")
    format_row = format_item if isinstance(model, DynamoDBModel) else format_line
    rows = reader.read(file)
    while True:
        chunk, error = await asyncio.to_thread(_read_chunk, rows)
        if not options.dry_run:
            report.is_writing = True
            await writer.write(chunk)
            report.is_writing = False
        elif (live := writer.drop_expired(chunk)) and preview:
            await preview([format_row(row).decode().removesuffix("\n") for row in live])
        report.position, report.invalid = reader.position, reader.invalid
        report.is_at_bad_row = reader.is_at_bad_row
        progress.add(len(chunk))
        if error is not None:
            raise error
        if not chunk:
            break
    if reader.invalid:
        if not progress.count and not options.skip:
            raise InvalidRequest(
                f"{file}: all {reader.invalid:,} rows are invalid; see the warnings"
            )
        if not options.skip_invalid:
            remedy = "correct them or pass --skip-invalid"
            raise InvalidRequest(f"{file}: invalid rows: {reader.invalid:,}; {remedy}")
        warn(file, f"invalid rows skipped: {reader.invalid:,}")
    if writer.expired:
        warn(file, f"expired rows skipped: {writer.expired:,}; --ignore-ttl imports them")
    return progress.count - writer.expired


def _read_chunk(rows: Iterator[Row]) -> tuple[list[Row], InvalidRequest | None]:
    """Return the next rows and the error of a bad row after them, so that none is left out."""
    chunk: list[Row] = []
    try:
        for row in islice(rows, CONCURRENT_ROWS):
            chunk.append(row)
    except InvalidRequest as error:
        return chunk, error
    return chunk, None


class TableWriter:
    """Checks and writes the rows of one table."""

    def __init__(self, db: Database, name: str, report: ImportReport | None = None) -> None:
        self._db, self._report = db, report or ImportReport()
        self._config = db.view().table(name)
        if self._config.conflict_rule == "crdt":
            raise InvalidRequest(
                f"cannot import into the CRDT table {name}; restore a snapshot or use another table"
            )
        self._router = db._require_router()
        self._operations = Operations(self._router, "client")
        self.expired = 0

    def check(self, row: Row) -> None:
        """Raise InvalidRequest if the table cannot hold the row. Safe in the reader's thread."""
        if len(row.payloads) > 1 and self._config.conflict_rule != "siblings":
            raise InvalidRequest(
                f"the row has siblings ({len(row.payloads)} values), but {self._config.name} "
                'keeps no siblings; to store one list, write "value": [...]'
            )
        place = self._operations.place(self._config.id, row.key, row.sort_key)
        for payload in self._encode(row).payloads:
            self._operations.check(place, payload)

    def _encode(self, row: Row) -> Row:
        """Return the row with its values in the table's codec. Raises CannotEncode."""
        codec = CODECS[self._config.codec or MSGPACK.name]
        payloads = [
            bytes(each)
            if codec is MSGPACK or isinstance(each, ExactBytes)
            else encode_value(codec, decode_value(MSGPACK, each))
            for each in row.payloads
        ]
        return row._replace(payloads=tuple(payloads))

    def drop_expired(self, rows: list[Row]) -> list[Row]:
        live = [row for row in rows if self._list_live_values(row)]
        self.expired += len(rows) - len(live)
        return live

    async def write(self, rows: list[Row]) -> None:
        live = map(self._encode, self.drop_expired(rows))
        if self._config.is_strong:
            await write_each(live, self._write_strong)
            return
        table = self._db.table(self._config.name, RAW)
        r = self._db.view().table(table.name).r  # An explicit R rules out a partial read.
        await write_each(live, partial(self._write_siblings, table, r))

    async def _write_siblings(self, table: Table[bytes], r: int, row: Row) -> None:
        found = await table.get(row.key, sort_key=row.sort_key, r=r, timeout_ms=TRANSFER_TIMEOUT_MS)
        if _is_unchanged(row, found.values):
            self._report.unchanged += 1
            return
        for payload, ttl in self._list_live_values(row):  # the shared context makes them siblings
            await table.put(
                row.key,
                payload,
                found.context,
                sort_key=row.sort_key,
                timeout_ms=TRANSFER_TIMEOUT_MS,
                ttl=ttl,
            )
        self._report.count_write(existed=bool(found.values))

    async def _write_strong(self, row: Row) -> None:
        table = self._db.strong(self._config.name, RAW)
        found = await table.get(row.key, sort_key=row.sort_key, timeout_ms=TRANSFER_TIMEOUT_MS)
        if _is_unchanged(row, [found.value] if found.found else []):
            self._report.unchanged += 1
            return
        for payload, ttl in self._list_live_values(row):
            await table.put(
                row.key, payload, sort_key=row.sort_key, timeout_ms=TRANSFER_TIMEOUT_MS, ttl=ttl
            )
        self._report.count_write(existed=found.found)

    def _list_live_values(self, row: Row) -> list[tuple[bytes, Ttl]]:
        """Return the unexpired siblings with their remaining TTLs, by the cluster's clock."""
        if not row.expiries_ms:
            return [(payload, row.ttl) for payload in row.payloads]
        now_ms = self._router.clock.wall_ms(self._router.calls.now_ms())
        return [
            (payload, compute_ttl(expires_ms, now_ms))
            for payload, expires_ms in zip(row.payloads, row.expiries_ms, strict=True)
            if expires_ms > now_ms
        ]


def compute_ttl(expires_ms: int, now_ms: int) -> Ttl:
    """Return the TTL that makes a write expire at `expires_ms`, or as near to it as allowed."""
    if expires_ms == NEVER:
        return "never"
    return timedelta(milliseconds=min(max(expires_ms - now_ms, TTL_MS_MIN), TTL_MS_MAX))


def _is_unchanged(row: Row, stored: list[bytes]) -> bool:
    return not row.expiries_ms and row.ttl is None and sorted(stored) == sorted(row.payloads)
