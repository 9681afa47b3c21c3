"""`dynamo watch`: what is written in a table, a line for each value as it comes; alone, or as one
consumer of a group. `dynamo groups`: how far behind those are."""

import json
from itertools import count
from typing import Annotated, TypeAlias

import typer

from dynamo.errors import InvalidRequest
from dynamo_client.cli.actions import columns
from dynamo_client.cli.application import TableName, app, run
from dynamo_client.cli.output import (
    DONE,
    context_from,
    context_text,
    lenient,
    plain,
    print_line,
    shown,
    tell,
)
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database
from dynamo_client.streams.changes import Change, Changes
from dynamo_client.streams.group import Group, groups_key
from dynamo_client.streams.group_state import State
from dynamo_client.streams.strong_changes import StrongChange, StrongChanges

DELETED = "(deleted)"
FIGURES = ("consumers", "slices", "left")

Followed: TypeAlias = Changes | StrongChanges | Group[Change] | Group[StrongChange]
Leases = Annotated[
    str, typer.Option(metavar="TABLE", help="The strong table that keeps the groups.")
]


@app.command()
def watch(
    context: typer.Context,
    table: TableName,
    cursor: Annotated[
        str | None, typer.Option(metavar="CURSOR", help="Go on where an earlier one has ended.")
    ] = None,
    existing: Annotated[bool, typer.Option("--existing", help="First all that is there.")] = False,
    limit: Annotated[
        int | None, typer.Option(min=1, metavar="N", help="End after so many changes.")
    ] = None,
    group: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="Share the changes with others of this group."),
    ] = None,
    leases: Leases = "ledger",
) -> None:
    """Print what is written in a table, until interrupted. With --json one object for each change,
    each on one line."""

    async def ask(db: Database) -> CommandResult:
        opened = db.strong(table, lenient()) if db.is_strong(table) else db.table(table, lenient())
        if group is not None:
            if cursor is not None:
                raise InvalidRequest("a group keeps its own cursors: leave out --cursor")
            async with opened.group(group, db.strong(leases), existing=existing) as shared:
                await _follow(shared, limit, as_json=context.obj.json)
            raise typer.Exit(DONE)
        behind = None if cursor is None else context_from(cursor)
        changes = opened.watch(behind, existing=existing)
        try:
            await _follow(changes, limit, as_json=context.obj.json)
        finally:
            if changes.cursor not in (None, behind) and not context.obj.json:
                tell((), (f"go on with: --cursor {context_text(changes.cursor)}",))
        raise typer.Exit(DONE)

    run(context, ask)


@app.command()
def groups(context: typer.Context, table: TableName, leases: Leases = "ledger") -> None:
    """The groups that follow a table, and how many writes each was behind when it last said so."""

    async def ask(db: Database) -> CommandResult:
        db.view().table(table)
        told = {}
        async for entry in db.strong(leases).query(groups_key(table)):
            _, members, slices = State.read(entry.value)
            figures = len(members), len(slices), max(each.left for each in slices)
            told[shown(entry.sort_key)] = dict(zip(FIGURES, figures, strict=True))
        rows = [(name, *map(str, each.values())) for name, each in told.items()]
        return CommandResult(
            DONE, {"table": table, "groups": told}, columns([("group", *FIGURES), *rows])
        )

    run(context, ask)


async def _follow(changes: Followed, limit: int | None, *, as_json: bool) -> None:
    for _ in count() if limit is None else range(limit):
        _tell(await changes.__anext__(), changes, as_json=as_json)


def _tell(change: Change | StrongChange, changes: Followed, *, as_json: bool) -> None:
    if as_json:
        cursor = None if isinstance(changes, Group) else changes.cursor
        told = {
            "key": change.key,
            "sort_key": change.sort_key,
            "values": change.values,
            "version": change.version,
            **(
                {"context": context_text(change.context)}
                if isinstance(change, Change)
                else {"number": change.number}
            ),
            "cursor": cursor and context_text(cursor),
            "left": changes.left,
        }
        print_line(json.dumps(plain(told), ensure_ascii=False), flush=True)
        return
    names = f"{shown(change.key)}\t{shown(change.sort_key)}"
    for value in map(shown, change.values) if change.values else (DELETED,):
        print_line(f"{names}\t{value}", flush=True)
