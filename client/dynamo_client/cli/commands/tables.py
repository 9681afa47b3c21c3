"""`dynamo table create|alter|drop|list|describe`: which tables there are, while the cluster runs.

Fields are said as in cluster.yml: `dynamo table create orders n=3 conflict_rule=lww`.
"""

import asyncio
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from dynamo.errors import InvalidRequest
from dynamo_client.cli.actions import columns
from dynamo_client.cli.application import TableName, app, run
from dynamo_client.cli.output import DONE, NOT_APPLIED
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database

LOOK_S = 0.25
"""Between two looks at whether an alteration is over."""
SHOWN = ("id", "n", "r", "w", "conflict_rule", "sloppy", "settling")

table = typer.Typer(help="Which tables there are.", no_args_is_help=True)
app.add_typer(table, name="table")

Fields = Annotated[
    list[str] | None,
    typer.Argument(metavar="FIELD=VALUE", help="As in cluster.yml: n=3 r=2 w=2 sloppy=false."),
]


@table.command()
def create(context: typer.Context, name: TableName, fields: Fields = None) -> None:
    """Have one more table, for everybody at once."""

    async def act(db: Database) -> CommandResult:
        await db.create_table(name, **_fields(fields))
        return await _described(db, name)

    run(context, act)


@table.command()
def alter(
    context: typer.Context,
    name: TableName,
    fields: Fields = None,
    wait: Annotated[bool, typer.Option("--wait", help="Return when it has settled.")] = False,
) -> None:
    """Change a table.

    Until its owners are in sync the stricter N, R, W and sloppy of before and after hold.
    """

    async def act(db: Database) -> CommandResult:
        await db.alter_table(name, **_fields(fields))
        while wait and (await db.tables()).get(name, {}).get("settling"):
            await asyncio.sleep(LOOK_S)
        return await _described(db, name)

    run(context, act)


@table.command()
def drop(
    context: typer.Context,
    name: TableName,
    yes: Annotated[bool, typer.Option("--yes", help="Do it: all that it holds is gone.")] = False,
) -> None:
    """Remove a table and all it holds."""

    async def act(db: Database) -> CommandResult:
        if not yes:
            await _described(db, name)
            losses = (f"all that {name} holds would be gone for ever; add --yes to do it",)
            return CommandResult(NOT_APPLIED, {"table": name, "dropped": False}, [], losses)
        await db.drop_table(name)
        return CommandResult(DONE, {"table": name, "dropped": True}, [f"{name} is gone"])

    run(context, act)


@table.command(name="list")
def list_(context: typer.Context) -> None:
    """Every table in a line."""

    async def act(db: Database) -> CommandResult:
        tables = await db.tables()
        rows: list[tuple[str, ...]] = [("table", *SHOWN)]
        rows += [(name, *(str(each[key]) for key in SHOWN)) for name, each in tables.items()]
        return CommandResult(DONE, {"tables": tables}, columns(rows))

    run(context, act)


@table.command()
def describe(context: typer.Context, name: TableName) -> None:
    """All fields of one table, and what an alteration waits for."""
    run(context, lambda db: _described(db, name))


async def _described(db: Database, name: str) -> CommandResult:
    tables = await db.tables()
    if name not in tables:
        raise InvalidRequest(f"no table is called {name!r}; there are {', '.join(tables)}")
    told = tables[name]
    lines = columns([(key, str(value)) for key, value in told.items()])
    waits = await _waits(db) if told["settling"] else []
    return CommandResult(DONE, {"table": name, **told, "waits_for": waits}, lines, tuple(waits))


async def _waits(db: Database) -> list[str]:
    """What altered tables wait for, as the member says that knows the newest epoch."""
    nodes = (await db.status())["nodes"].values()
    newest = max(nodes, key=lambda node: node.get("ring_epoch", 0))
    return [f"settles: {reason}" for reason in newest.get("tables_wait_for", ())]


def _fields(said: Sequence[str] | None) -> dict[str, Any]:
    """What was said as FIELD=VALUE. Raises InvalidRequest."""
    fields = {}
    for each in said or ():
        name, equals, text = each.partition("=")
        if not equals or not name:
            raise InvalidRequest(f"{each!r} is no FIELD=VALUE, such as n=3")
        words = {"true": True, "false": False, "null": None}
        fields[name] = int(text) if text.isdecimal() else words.get(text, text)
    return fields
