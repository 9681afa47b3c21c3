"""Export and import of transactional and DynamoDB tables, through `db.transactions`.

Items are read and written one at a time like any client's, so indexes and the stream follow.
"""

import sys
from functools import partial
from pathlib import Path
from typing import Any

from dynamo.codecs.values import MSGPACK, decode_value
from dynamo.errors import CannotDecode, InvalidRequest
from dynamo.records.expiry_times import NEVER
from dynamo.toolkit.inputs.errors import warn
from dynamo.toolkit.inputs.json_files import parse_json
from dynamo.toolkit.process.files import write_atomically
from dynamo.toolkit.process.tasks import finish_in_thread
from dynamo.transactions.dynamodb.stored_items import Checked, MalformedItem
from dynamo.transactions.expiry import check_expiry
from dynamo.transactions.storage.envelope import UNCOMPRESSED_BYTES_MAX, encode_image
from dynamo.transactions.table_model import DynamoDBModel, TableModel
from dynamo.transactions.values import KEEP, Record, Unchecked
from dynamo_client.database import Database
from dynamo_client.transfer.export_files import (
    can_resume,
    export_rows,
    partial_path,
    recover_last_line,
    translate_os_errors,
)
from dynamo_client.transfer.formats import choose_format
from dynamo_client.transfer.import_report import ImportReport
from dynamo_client.transfer.latest_writes import write_each
from dynamo_client.transfer.progress import Progress, retry_transient
from dynamo_client.transfer.rows import Row, format_line, format_record, parse_line
from dynamo_client.transfer.scanning import scan_in_batches

MALFORMED_SHOWN = 10


async def export_items(
    db: Database, model: TableModel, file: str, resume: bool, progress: Progress
) -> None:
    """Export each item's committed value. Raises DynamoError.

    A DynamoDB table's JSON has the lines of DynamoDB's own exports.
    """
    is_json = choose_format(file).extension in ("jsonl", "json")
    formatter = format_item if is_json and isinstance(model, DynamoDBModel) else format_line
    after = _recover_position(model, file) if resume else None
    records = db.transactions.table(model.info).scan(after=after)
    await retry_transient(records.more)  # a refusal must not leave a partial file
    is_order_saved, malformed = after is not None or not can_resume(file), 0
    if after is None and can_resume(file):
        _incomplete_path(file).unlink(missing_ok=True)
    async with (
        export_rows(file, resume=resume, format_row=formatter) as write,
        scan_in_batches(records, partial(retry_transient, records.more)) as batches,
    ):
        async for batch in batches:
            if not is_order_saved:
                await finish_in_thread(write_atomically, _order_path(file), str(batch[0].order))
                is_order_saved = True
            rows = []
            for record in batch:
                try:
                    rows.append(_build_row(model, record))
                except MalformedItem as error:
                    if (malformed := malformed + 1) <= MALFORMED_SHOWN:
                        warn(file, error.message)
            if len(rows) < len(batch) and can_resume(file):
                await finish_in_thread(write_atomically, _incomplete_path(file), "")
            await write(rows)
            progress.add(len(rows))
    left_out = f"{malformed:,}" if malformed else ""
    if can_resume(file):
        if after is not None and _incomplete_path(file).exists():
            left_out = f"at least {max(malformed, 1):,}"
        _order_path(file).unlink(missing_ok=True)
        _incomplete_path(file).unlink(missing_ok=True)
    if left_out:
        raise InvalidRequest(
            f"{file} is incomplete; malformed items left out: {left_out}. `dynamo scan` shows "
            "them; replace or delete them, and export again"
        )


class ItemWriter:
    """Checks and writes the rows of one table. Their keys are in the stored form."""

    expired = 0
    """The nodes expire these items by a field, so the import skips none."""

    def __init__(self, db: Database, model: TableModel, report: ImportReport) -> None:
        self._report = report
        self._model, self._table = model, db.transactions.table(model.info)
        self._started_ms = db.time_ms()
        self._register_bytes = db.view().limits.value_bytes_max

    def check(self, row: Row) -> None:
        """Raise InvalidRequest if the table cannot hold the row. Safe in the reader's thread."""
        item = self._model.build_item(decode_row(row, self._model), (row.key, row.sort_key))
        if _is_oversized(row):
            encode_image(item.value, self._register_bytes, row.payloads[0], bytes_max=sys.maxsize)
        if (expiry := self._model.info.spec.expiry) is not None:
            check_expiry(expiry, item.value, self._started_ms)

    def drop_expired(self, rows: list[Row]) -> list[Row]:
        return rows

    async def write(self, rows: list[Row]) -> None:
        await write_each(rows, self._put)

    async def _put(self, row: Row) -> None:
        """An unchanged item is kept, so that a repeated import adds nothing to the stream."""
        value, is_same = MSGPACK.decode(row.payloads[0]), self._model.is_same
        new = value
        if isinstance(self._model, DynamoDBModel):
            new = Checked(value)
        elif _is_oversized(row):
            new = Unchecked(value)
        existed: bool | None = None

        def replace(old: Any) -> Any:
            nonlocal existed
            if is_same(old, value):
                return KEEP
            existed = old is not None
            return new

        await self._table.update(row.key, replace, sort_key=row.sort_key)
        if existed is None:
            self._report.unchanged += 1
        else:
            self._report.count_write(existed)


def _is_oversized(row: Row) -> bool:
    """An export may hold such a value of an earlier release, so it need only fit compressed."""
    return len(row.payloads[0]) > UNCOMPRESSED_BYTES_MAX


def decode_row(row: Row, model: TableModel) -> Any:
    """Return a row's only value. Raises InvalidRequest if the table would lose a part of it."""
    name = model.info.name
    if len(row.payloads) > 1:
        raise InvalidRequest(
            f"the row has siblings ({len(row.payloads)} values), but {name} keeps no siblings; "
            'to store one list, write "value": [...]'
        )
    if row.ttl not in (None, "never") or set(row.expiries_ms) - {NEVER}:
        raise InvalidRequest(
            f"the row has an expiry time, but items of {name} expire only by their TTL field; "
            "--ignore-ttl imports it without one"
        )
    try:
        return decode_value(MSGPACK, row.payloads[0])
    except CannotDecode:
        raise InvalidRequest(
            f"the row holds raw bytes, but {name} stores only values of the default codec; "
            'write it as "value"'
        ) from None


def _build_row(model: TableModel, record: Record) -> Row:
    """Raises MalformedItem."""
    key, sort_key, value = record
    if isinstance(model, DynamoDBModel):
        value, _ = model.check.load(value, (key, sort_key))
        key, sort_key = (text.encode() for text in model.format_keys(key, sort_key))
    return Row(key, sort_key, (MSGPACK.encode(value),))


def format_item(row: Row) -> bytes:
    return format_record({"Item": MSGPACK.decode(row.payloads[0])})


def _order_path(file: str) -> Path:
    """The file that records the scan's order, which a restore of the table changes."""
    return Path(f"{partial_path(file)}.order")


def _incomplete_path(file: str) -> Path:
    """The file whose presence tells a resumed export that items were left out."""
    return Path(f"{partial_path(file)}.incomplete")


def _recover_position(model: TableModel, file: str) -> Record | None:
    """Return the last record of a partial export."""
    if not (line := recover_last_line(file)):
        return None
    try:
        with translate_os_errors(str(_order_path(file))):
            order = int(_order_path(file).read_text())
        if not isinstance(model, DynamoDBModel):
            keys = parse_line(line)[:2]
        elif line.startswith(b'{"Item"'):
            keys = model.schema.encode(parse_json(line)["Item"])
        else:
            keys = model.parse_keys(*(key.decode() for key in parse_line(line)[:2]))
    except InvalidRequest, ValueError, LookupError:
        raise InvalidRequest(
            f"{partial_path(file)} is not an interrupted export of {model.info.name}; omit --resume"
        ) from None
    return Record(*keys).with_order(order)
