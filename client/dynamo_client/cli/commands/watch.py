"""`dynamo watch` and `dynamo groups`."""

import json
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, TypeAlias

import typer

from dynamo.codecs.json_view import format_value, to_json_types
from dynamo.errors import InvalidRequest
from dynamo.security.transactional import QUALIFIER
from dynamo_client.cli.application import app
from dynamo_client.cli.change_printer import print_group, print_stream
from dynamo_client.cli.commands.transactional import watch as logs
from dynamo_client.cli.output import (
    DELETED,
    DONE,
    format_columns,
    format_context,
    lenient_codec,
    parse_context,
)
from dynamo_client.cli.parameters import TableName
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.codecs import MSGPACK
from dynamo_client.database import Database
from dynamo_client.streams.changes import Change, Changes
from dynamo_client.streams.group import Group, groups_key
from dynamo_client.streams.group_state import GroupState
from dynamo_client.streams.strong_changes import StrongChange, StrongChanges
from dynamo_client.table_kinds import find_model

LEASES = "ledger"
FIGURES = ("consumers", "slices", "left")

ChangeStream: TypeAlias = Changes | StrongChanges | Group[Change] | Group[StrongChange]
Leases = Annotated[
    str, typer.Option(metavar="TABLE", help="The strong table that stores consumer groups.")
]


@app.command()
def watch(
    context: typer.Context,
    table: TableName,
    cursor: Annotated[
        str | None, typer.Option(metavar="CURSOR", help="Resume after this cursor.")
    ] = None,
    existing: Annotated[
        bool, typer.Option("--existing", help="Print existing items first.")
    ] = False,
    limit: Annotated[
        int | None, typer.Option(min=1, metavar="N", help="Stop after N changes.")
    ] = None,
    group: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Join this consumer group."),
    ] = None,
    leases: Leases = LEASES,
) -> None:
    """Print a table's changes until interrupted.

    Lines are as for scan, with (deleted) for a deletion; --json prints one object per line. In a
    consumer group, a printed change counts as processed. A transactional or DynamoDB table needs
    its stream switched on.
    """

    async def action(db: Database) -> CommandResult:
        if group is None and leases != LEASES:
            raise InvalidRequest("--leases applies to a consumer group; add --group, or omit it")
        start = parse_context(cursor) if cursor else None
        if group is not None and start is not None:
            raise InvalidRequest("a group keeps its own cursors; omit --cursor")
        if model := await find_model(db, table):
            if group is None:
                await logs.watch(db, model, start, existing, limit, as_json=context.obj.json)
            else:
                items = db.transactions.table(model.info)
                joined = items.group(group, db.strong(leases), existing=existing)
                await logs.consume(db, model, joined, limit, as_json=context.obj.json)
            raise typer.Exit(DONE)
        opened = (
            db.strong(table, lenient_codec(db, table))
            if db.is_strong(table)
            else db.table(table, lenient_codec(db, table))
        )
        if group is not None:
            consumer: Group[Any] = opened.group(group, db.strong(leases), existing=existing)
            await print_group(consumer, limit, _choose_format(consumer, as_json=context.obj.json))
            raise typer.Exit(DONE)
        changes = opened.watch(start, existing=existing)
        form = _choose_format(changes, as_json=context.obj.json)
        await print_stream(changes, limit, form, start=start, shows_cursor=not context.obj.json)
        raise typer.Exit(DONE)

    run(context, action)


@app.command()
def groups(context: typer.Context, table: TableName, leases: Leases = LEASES) -> None:
    """List a table's consumer groups and their last reported lag."""

    async def action(db: Database) -> CommandResult:
        model = await find_model(db, table)
        name = QUALIFIER + model.info.name if model else db.view().table(table).name
        report = {}
        async for entry in db.strong(leases).with_codec(MSGPACK).query(groups_key(name)):
            _, members, slices = GroupState.read(entry.value)
            figures = len(members), len(slices), max(each.left for each in slices)
            report[format_value(entry.sort_key)] = dict(zip(FIGURES, figures, strict=True))
        rows = [(name, *map(str, each.values())) for name, each in report.items()]
        return CommandResult(
            DONE, {"table": table, "groups": report}, format_columns([("group", *FIGURES), *rows])
        )

    run(context, action)


def _choose_format(changes: ChangeStream, *, as_json: bool) -> Callable[[Any], str]:
    return partial(_format_json, changes) if as_json else _format_text


def _format_text(change: Change | StrongChange) -> str:
    names = f"{format_value(change.key)}\t{format_value(change.sort_key)}"
    values = map(format_value, change.values) if change.values else (DELETED,)
    return "\n".join(f"{names}\t{value}" for value in values)


def _format_json(changes: ChangeStream, change: Change | StrongChange) -> str:
    cursor = None if isinstance(changes, Group) else changes.cursor
    report = {
        "key": change.key,
        "sort_key": change.sort_key,
        "values": change.values,
        "version": change.version,
        **(
            {"context": format_context(change.context)}
            if isinstance(change, Change)
            else {"number": change.number}
        ),
        "cursor": cursor and format_context(cursor),
        "left": changes.left,
    }
    return json.dumps(to_json_types(report), ensure_ascii=False)
