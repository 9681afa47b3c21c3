"""`dynamo query` and `dynamo scan`: items in the order of their keys, a line for each value."""

from typing import Annotated, Any

import typer

from dynamo.errors import InvalidRequest
from dynamo_client.cli.application import KeyText, TableName, app, run
from dynamo_client.cli.output import DONE, context_from, context_text, lenient, shown
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.usage import TakesNumbers
from dynamo_client.database import Database
from dynamo_client.item import Entry
from dynamo_client.streams.entries import Entries
from dynamo_client.streams.strong_entries import StrongEntry

Limit = Annotated[int, typer.Option(min=1, metavar="N", help="Items at most.")]
After = Annotated[
    str | None, typer.Option(metavar="CURSOR", help="Go on where an earlier one has ended.")
]
Replicas = Annotated[int | None, typer.Option("--r", metavar="R", help="As of get.")]


@app.command(cls=TakesNumbers)
def query(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    start: Annotated[str, typer.Option("--from", metavar="S", help="The first sort key.")] = "",
    stop: Annotated[
        str | None, typer.Option("--to", metavar="S", help="The first that is not wanted any more.")
    ] = None,
    prefix: Annotated[str, typer.Option(metavar="S", help="How sort keys must begin.")] = "",
    reverse: Annotated[bool, typer.Option("--reverse", help="The last one first.")] = False,
    limit: Limit = 100,
    after: After = None,
    r: Replicas = None,
) -> None:
    """Print the items of one key in the order of their sort keys."""

    async def ask(db: Database) -> CommandResult:
        wanted: dict[str, Any] = {"start": start, "stop": stop, "prefix": prefix}
        wanted |= {"reverse": reverse, "limit": limit, "after": _cursor(after)}
        if db.is_strong(table):
            entries: Entries = db.strong(table, lenient()).query(key, **wanted)
        else:
            entries = db.table(table, lenient()).query(key, **wanted, r=r)
        return await _told(entries, {"table": table, "key": key}, with_key=False)

    run(context, ask)


@app.command()
def scan(
    context: typer.Context,
    table: TableName,
    limit: Limit = 100,
    after: After = None,
    r: Replicas = None,
) -> None:
    """Print the items of a table, those of one key together."""

    async def ask(db: Database) -> CommandResult:
        wanted: dict[str, Any] = {"limit": limit, "after": _cursor(after)}
        if db.is_strong(table):
            entries: Entries = db.strong(table, lenient()).scan(**wanted)
        else:
            entries = db.table(table, lenient()).scan(**wanted, r=r)
        return await _told(entries, {"table": table}, with_key=True)

    run(context, ask)


async def _told(entries: Entries, of: dict[str, Any], *, with_key: bool) -> CommandResult:
    items: list[dict[str, Any]] = []
    lines: list[str] = []
    async for entry in entries:
        keys = {"key": entry.key, "sort_key": entry.sort_key}
        items.append({**keys, "values": entry.values, **_state(entry)})
        names = [shown(entry.key)] if with_key else []
        names.append(shown(entry.sort_key))
        lines += ["\t".join((*names, shown(value))) for value in entry.values]
    cursor = None if entries.cursor is None else context_text(entries.cursor)
    notes = () if cursor is None else (f"go on with: --after {cursor}",)
    return CommandResult(DONE, {**of, "items": items, "cursor": cursor}, lines, notes)


def _state(entry: Entry) -> dict[str, Any]:
    """What the next write is told of this one."""
    if isinstance(entry, StrongEntry):
        return {"version": entry.version}
    return {"context": context_text(entry.context)}


def _cursor(text: str | None) -> bytes | None:
    try:
        return None if text is None else context_from(text)
    except InvalidRequest:
        raise InvalidRequest("the cursor is not one that `dynamo` printed") from None
