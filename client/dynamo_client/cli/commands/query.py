"""`dynamo query` and `dynamo scan`."""

from typing import Annotated, Any

import typer

from dynamo.codecs.json_view import format_value
from dynamo.errors import InvalidRequest
from dynamo_client.cli.application import app
from dynamo_client.cli.commands.transactional import ranges
from dynamo_client.cli.output import format_context, lenient_codec, parse_context
from dynamo_client.cli.parameters import KeyText, OwnerQuorum, ReadQuorum, TableName
from dynamo_client.cli.result import CommandResult, build_page, describe_expiry, note_partial
from dynamo_client.cli.runner import run
from dynamo_client.cli.strong_options import check_quorum
from dynamo_client.cli.usage import NumericArgumentsCommand
from dynamo_client.database import Database
from dynamo_client.item import Entry
from dynamo_client.streams.entries import Entries
from dynamo_client.streams.strong_entries import StrongEntry
from dynamo_client.table_kinds import find_model

Limit = Annotated[int, typer.Option(min=1, metavar="N", help="Maximum number of items.")]
After = Annotated[str | None, typer.Option(metavar="CURSOR", help="Resume after this cursor.")]
IndexName = Annotated[
    str | None,
    typer.Option(
        "--index",
        metavar="NAME",
        help="Read this secondary index, by its own keys. A key of several fields is a JSON array.",
    ),
]


@app.command(cls=NumericArgumentsCommand)
def query(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    start: Annotated[str, typer.Option("--from", metavar="S", help="Inclusive lower bound.")] = "",
    stop: Annotated[
        str | None, typer.Option("--to", metavar="S", help="Exclusive upper bound.")
    ] = None,
    prefix: Annotated[str, typer.Option(metavar="S", help="Sort key prefix.")] = "",
    reverse: Annotated[bool, typer.Option("--reverse", help="Descending order.")] = False,
    limit: Limit = 100,
    after: After = None,
    r: ReadQuorum = None,
    pr: OwnerQuorum = None,
    index: IndexName = None,
) -> None:
    """List one partition key's items in sort key order.

    Prints a tab-separated line for each value: sort key, value. With --index, the key comes first.
    """
    index = index or None

    async def action(db: Database) -> CommandResult:
        header = {"table": table, "key": key}
        options: dict[str, Any] = {"reverse": reverse, "limit": limit}
        options["after"] = _parse_cursor(after)
        if model := await find_model(db, table):
            check_quorum(db, model, "--r", r)
            check_quorum(db, model, "--pr", pr)
            given = {"ge": start or None, "lt": stop, "prefix": prefix or None}
            bounds = {name: text for name, text in given.items() if text is not None}
            records = ranges.query(db, model, key, index, bounds, **options)
            return await ranges.collect(model, records, header, with_key=index is not None)
        _reject_index(db, table, index)
        options |= {"start": start, "stop": stop, "prefix": prefix}
        if db.is_strong(table):
            check_quorum(db, table, "--r", r)
            check_quorum(db, table, "--pr", pr)
            entries: Entries = db.strong(table, lenient_codec(db, table)).query(key, **options)
        else:
            entries = db.table(table, lenient_codec(db, table)).query(key, **options, r=r, pr=pr)
        return await _collect(entries, header, with_key=False)

    run(context, action)


@app.command()
def scan(
    context: typer.Context,
    table: TableName,
    limit: Limit = 100,
    after: After = None,
    r: ReadQuorum = None,
    index: IndexName = None,
) -> None:
    """List a table's items.

    Prints a tab-separated line for each value: key, sort key, value.
    """
    index = index or None

    async def action(db: Database) -> CommandResult:
        options: dict[str, Any] = {"limit": limit, "after": _parse_cursor(after)}
        if model := await find_model(db, table):
            check_quorum(db, model, "--r", r)
            records = db.transactions.table(model.info).scan(index=index, **options)
            return await ranges.collect(model, records, {"table": table}, with_key=True)
        _reject_index(db, table, index)
        if db.is_strong(table):
            check_quorum(db, table, "--r", r)
            entries: Entries = db.strong(table, lenient_codec(db, table)).scan(**options)
        else:
            entries = db.table(table, lenient_codec(db, table)).scan(**options, r=r)
        return await _collect(entries, {"table": table}, with_key=True)

    run(context, action)


async def _collect(entries: Entries, header: dict[str, Any], *, with_key: bool) -> CommandResult:
    items: list[dict[str, Any]] = []
    lines: list[str] = []
    async for entry in entries:
        keys = {"key": entry.key, "sort_key": entry.sort_key}
        items.append(
            {**keys, "values": entry.values, **_version_or_context(entry), **describe_expiry(entry)}
        )
        names = [format_value(entry.key)] if with_key else []
        names.append(format_value(entry.sort_key))
        lines += ["\t".join((*names, format_value(value))) for value in entry.values]
    return note_partial(
        build_page(header, items, lines, entries.cursor), is_partial=entries.partial
    )


def _reject_index(db: Database, table: str, index: str | None) -> None:
    if index is not None:
        db.view().table(table)
        raise InvalidRequest(f"{table} has no indexes; only transactional and DynamoDB tables do")


def _version_or_context(entry: Entry) -> dict[str, Any]:
    if isinstance(entry, StrongEntry):
        return {"version": entry.version}
    return {"context": format_context(entry.context)}


def _parse_cursor(text: str | None) -> bytes | None:
    try:
        return parse_context(text) if text else None
    except InvalidRequest:
        raise InvalidRequest("invalid cursor; copy it exactly as `dynamo` printed it") from None
