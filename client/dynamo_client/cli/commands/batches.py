"""`dynamo batch-get`, `batch-delete` and `batch-put`, which reads JSON Lines.

    {"key": "alice", "value": ["apples"], "sort_key": "", "context": "AZQBgaxu…", "ttl": "30d"}

Only key and value are required. Strong tables take "if_version" instead of "context", and
transactional ones only "if_version": 0.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from io import DEFAULT_BUFFER_SIZE, BytesIO
from itertools import batched
from typing import IO, Annotated, Any

import typer

from dynamo.codecs.json_view import format_value
from dynamo.errors import DynamoError, InvalidRequest, KeyTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX, BATCH_ITEMS_MAX
from dynamo.toolkit.inputs.compression import join_pieces
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.parquet_columns import drop_added_fields
from dynamo.toolkit.inputs.records import Record, read_records, respell_fields
from dynamo.toolkit.inputs.source import open_source
from dynamo.transactions.errors import ConditionFailed
from dynamo.transactions.table_model import DynamoDBModel, TableModel
from dynamo_client._requests.batch.operations import Write
from dynamo_client._requests.ttl import parse_ttl_ms
from dynamo_client.cli.application import app
from dynamo_client.cli.commands.transactional import items as transactional
from dynamo_client.cli.input import open_stdin
from dynamo_client.cli.output import (
    DONE,
    NOT_FOUND,
    error_json,
    exit_status,
    format_context,
    lenient_codec,
    parse_context,
)
from dynamo_client.cli.parameters import Blind, Encoding, Strict, TableName
from dynamo_client.cli.result import PARTIAL_READ, CommandResult, describe_expiry
from dynamo_client.cli.runner import exit_on_error, run
from dynamo_client.cli.usage import NumericArgumentsCommand
from dynamo_client.database import Database
from dynamo_client.item import Item
from dynamo_client.strong import Conflict, StrongItem, StrongTable
from dynamo_client.table import Table
from dynamo_client.table_kinds import find_model
from dynamo_client.transfer.rows import encode_field, parse_key

FIELDS = ("key", "value", "sort_key", "context", "if_version", "ttl")


@app.command("batch-get", cls=NumericArgumentsCommand)
def batch_get(
    context: typer.Context,
    table: TableName,
    keys: Annotated[list[str], typer.Argument(metavar="KEY", help="Partition keys, as text.")],
    strict: Strict = False,
) -> None:
    """Read many items."""
    run(context, lambda db: _get_all(db, table, keys, strict))


@app.command("batch-put")
def batch_put(
    context: typer.Context,
    table: TableName,
    blind: Blind = False,
    strict: Strict = False,
    encoding: Encoding = "utf-8",
) -> None:
    """Write many items from stdin.

    Each line is JSON, such as {"key": "alice", "value": 1}, optionally with sort_key, ttl and
    context (strong tables: if_version). Without a context it replaces the current value.
    """
    with exit_on_error(context):
        stdin, copy = open_stdin('lines {"key": …, "value": …}'), BytesIO()
        batches = [*_read_batches(join_pieces(_copy_pieces(stdin, copy)), encoding)]

    async def action(db: Database) -> CommandResult:
        if (model := await find_model(db, table)) is None:
            return await _put_all(db, table, batches, blind, strict)
        if not isinstance(model, DynamoDBModel):
            return await _put_transactional(db, table, model, batches)
        copy.seek(0)  # floats have rounded its numbers of 38 digits
        exact = [*_read_batches(copy, encoding, is_exact=True)]
        return await _put_transactional(db, table, model, exact)

    run(context, action, is_write=True)


@app.command("batch-delete", cls=NumericArgumentsCommand)
def batch_delete(
    context: typer.Context,
    table: TableName,
    keys: Annotated[
        list[str] | None, typer.Argument(metavar="KEY", help="Partition keys, as text.")
    ] = None,
    strict: Strict = False,
    encoding: Encoding = "utf-8",
) -> None:
    """Delete many items.

    Without a KEY, each line of stdin is JSON, such as {"key": "alice"}, optionally with sort_key.
    """
    with exit_on_error(context):
        items = [(key, "") for key in keys or ()]
        items = items or _read_keys(open_stdin('lines {"key": …}'), encoding)
    run(context, lambda db: _delete_all(db, table, items, strict), is_write=True)


async def _delete_all(
    db: Database, table: str, items: list[tuple[str, str]], strict: bool
) -> CommandResult:
    if (model := await find_model(db, table)) is None:
        results: Sequence[Any] = await _open_table(db, table, strict).batch_delete(items)
    else:
        stored = [model.parse_keys(*item) for item in items]
        results = await db.transactions.table(model.info).batch_delete(stored)
    writes = [Write(key, None, sort_key=sort_key) for key, sort_key in items]
    return _report_writes(table, [*zip(writes, results, strict=True)])


async def _get_all(db: Database, table: str, keys: list[str], strict: bool) -> CommandResult:
    """Read in batches. The exit status is the highest of any item."""
    status, results, lines, notes = DONE, list[dict[str, Any]](), list[str](), list[str]()
    model = await find_model(db, table)
    for names in batched(keys, BATCH_ITEMS_MAX, strict=False):
        if model is None:
            items: Sequence[Any] = await _open_table(db, table, strict).batch_get(names)
            found = [each if isinstance(each, DynamoError) else _item_json(each) for each in items]
        else:
            found = await transactional.batch_get(db, model, list(names))
        for key, item in zip(names, found, strict=True):
            report: dict[str, Any] = {"key": key, "sort_key": ""}
            if not isinstance(item, DynamoError):
                report |= item
                lines += [f"{key}: {format_value(value)}" for value in report["values"]]
                if item.get("partial"):
                    notes.append(f"{key}: {PARTIAL_READ}")
                if not item["found"]:
                    notes.append(f"{key!r} is not in {table}")
                    status = max(status, NOT_FOUND)
            else:
                report |= error_json(item)
                notes.append(f"{key}: {item}")
                status = max(status, exit_status(item))
            results.append(report)
    return CommandResult(status, {"table": table, "results": results}, lines, tuple(notes))


async def _put_all(
    db: Database, table: str, batches: list[list[Write]], blind: bool, strict: bool
) -> CommandResult:
    outcomes: list[tuple[Write, Any]] = []
    opened = _open_table(db, table, strict)
    wrong, name = (int, "if_version") if isinstance(opened, Table) else (bytes, "context")
    if any(isinstance(write.context, wrong) for writes in batches for write in writes):
        raise InvalidRequest(
            f"{table} does not accept {name}; strong tables take if_version, others take context"
        )
    for writes in batches:
        if not blind and isinstance(opened, Table):
            writes = await _fill_contexts(opened, writes)
        written: Sequence[bytes | int | DynamoError] = await opened.batch_put(writes)
        outcomes += zip(writes, written, strict=True)
    return _report_writes(table, outcomes)


async def _put_transactional(
    db: Database, table: str, model: TableModel, batches: list[list[Write]]
) -> CommandResult:
    """Check every write before the first is sent."""
    stored = [[transactional.build_write(model, write) for write in writes] for writes in batches]
    opened, outcomes = db.transactions.table(model.info), list[tuple[Write, Any]]()
    for writes, items in zip(batches, stored, strict=True):
        outcomes += zip(writes, await opened.batch_put(items), strict=True)
    return _report_writes(table, outcomes, model)


def _report_writes(
    table: str, outcomes: list[tuple[Write, Any]], model: TableModel | None = None
) -> CommandResult:
    results, notes, status = list[dict[str, Any]](), list[str](), DONE
    for write, result in outcomes:
        report = {"key": write.key, "sort_key": write.sort_key}
        if isinstance(result, DynamoError):
            report |= error_json(result)
            if isinstance(result, Conflict):
                report |= {"outcome": "not applied", **_item_json(result.item)}
            elif isinstance(result, ConditionFailed) and model is not None:
                values = [model.render_item(result.value)]
                report |= {"outcome": "not applied", "found": True, "values": values}
            notes.append(f"{write.key}: {result}")
            status = max(status, exit_status(result))
        else:
            report["outcome"] = "applied"
            if isinstance(result, int):
                report["version"] = result
            elif isinstance(result, bytes):
                report["context"] = format_context(result)
        results.append(report)
    counts = Counter(str(report.get("outcome", "not applied")) for report in results)
    summary = [f"{count} {outcome}" for outcome, count in sorted(counts.items())]
    return CommandResult(status, {"table": table, "results": results}, summary, tuple(notes))


def _open_table(db: Database, table: str, strict: bool) -> Table | StrongTable:
    if db.is_strong(table):
        return db.strong(table, lenient_codec(db, table))
    return db.table(table, lenient_codec(db, table), strict=strict)


def _item_json(item: Item | StrongItem) -> dict[str, Any]:
    report = {"found": item.found, "values": item.values, **describe_expiry(item)}
    if isinstance(item, Item):
        report["context"] = format_context(item.context)
        return report | {"partial": True} if item.partial else report
    return report | {"version": item.version}


async def _fill_contexts(table: Table, writes: list[Write]) -> list[Write]:
    """Read the current context for each write that has none. Raises DynamoError."""
    unread = [write for write in writes if write.context is None]
    found = await table.batch_get([(write.key, write.sort_key) for write in unread])
    contexts = {}
    for write, item in zip(unread, found, strict=True):
        if not isinstance(item, Item):
            raise item
        contexts[write.key, write.sort_key] = item.context
    return [
        write._replace(context=contexts.get((write.key, write.sort_key), write.context))
        for write in writes
    ]


def _copy_pieces(stream: IO[bytes], copy: IO[bytes]) -> Iterator[bytes]:
    while piece := stream.read(DEFAULT_BUFFER_SIZE):
        copy.write(piece)
        yield piece


def _read_batches(
    stream: IO[bytes], encoding: str, *, is_exact: bool = False
) -> Iterator[list[Write]]:
    """Split the input into batches; a repeated item starts a new one. Raises InvalidRequest."""
    batch: list[Write] = []
    items: set[tuple[str, str]] = set()
    size = 0
    for write, write_size in _read_writes(stream, encoding, is_exact):
        item = (write.key, write.sort_key)
        size += write_size
        if batch and (item in items or len(batch) == BATCH_ITEMS_MAX or size > BATCH_BYTES_MAX):
            yield batch
            batch, items, size = [], set(), write_size
        batch.append(write)
        items.add(item)
    if batch:
        yield batch


def _read_writes(stream: IO[bytes], encoding: str, is_exact: bool) -> Iterator[tuple[Write, int]]:
    """Yield each record's write and its size in bytes. Raises InvalidRequest."""
    try:
        with open_source(stream, encoding) as source:
            records = read_records(source, ("key", "value"), exact_numbers=is_exact)
            for number, record in records:
                try:
                    write = _parse_write(respell_fields(drop_added_fields(record, FIELDS), FIELDS))
                    size = len(encode_field("value", list(write)))
                except InvalidRequest as error:
                    error.args = (f"line {number}: {error}",)
                    raise
                yield write, size
    except InputError as error:
        raise InvalidRequest(str(error)) from None


def _read_keys(stream: IO[bytes], encoding: str) -> list[tuple[str, str]]:
    """Return each record's key and sort key. Raises InvalidRequest."""
    items: list[tuple[str, str]] = []
    try:
        with open_source(stream, encoding) as source:
            for number, raw in read_records(source, ("key",)):
                record = respell_fields(drop_added_fields(raw, ("key", "sort_key")), FIELDS)
                if record.keys() - {"sort_key"} != {"key"}:
                    raise InvalidRequest(
                        f"line {number}: expected key, and optionally sort_key; "
                        f"found {', '.join(record)}"
                    )
                items.append((_parse_text_key(record, "key"), _parse_text_key(record, "sort_key")))
    except InputError as error:
        raise InvalidRequest(str(error)) from None
    return items


def _parse_write(record: Record) -> Write:
    if not {"key", "value"} <= record.keys() <= set(FIELDS):
        raise InvalidRequest(
            f"expected key and value, and optionally {', '.join(FIELDS[2:])}; "
            f"found {', '.join(record)}. `dynamo import` reads other records"
        )
    key = _parse_text_key(record, "key")
    if not key:
        raise KeyTooLarge("`key` is empty; give a key of at least one byte")
    context, version, ttl = (
        None if record.get(field) == "" else record.get(field)
        for field in ("context", "if_version", "ttl")
    )
    if context is not None and not isinstance(context, str):
        raise InvalidRequest(f"context must be a string that `dynamo` printed, not {context!r}")
    if version is not None and (type(version) is not int or version < 0 or context is not None):
        raise InvalidRequest(
            "if_version must be an integer from 0, and cannot be used with context"
        )
    condition = version if context is None else parse_context(context)
    parse_ttl_ms(ttl)
    return Write(key, record["value"], condition, _parse_text_key(record, "sort_key"), ttl)


def _parse_text_key(record: Record, field: str) -> str:
    try:
        return parse_key(field, record.get(field)).decode()
    except UnicodeDecodeError:
        raise InvalidRequest(
            f"`{field}` is not text; use `dynamo import` for binary keys"
        ) from None
