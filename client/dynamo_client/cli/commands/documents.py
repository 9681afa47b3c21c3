"""`dynamo count`, `add`, `remove` and `field`: changes of items that merge by themselves.

`get` and `delete` are as for all other items.
"""

from collections.abc import Awaitable, Callable
from typing import Annotated

import typer

from dynamo.errors import Unavailable
from dynamo_client.cli.application import KeyText, SortKey, TableName, run
from dynamo_client.cli.commands.members import app
from dynamo_client.cli.output import DONE, lenient
from dynamo_client.cli.result import CommandResult, Target
from dynamo_client.cli.usage import TakesNumbers
from dynamo_client.database import Database
from dynamo_client.documents import Counter, Map, Set
from dynamo_client.session import Session

__all__ = ["app"]

Fields = Annotated[
    list[str] | None,
    typer.Option("--field", metavar="F", help="A field of a map; again for one in a map in it."),
]
Elements = Annotated[
    list[str], typer.Argument(metavar="ELEMENT", help="Written as text; several are one change.")
]
Path = Annotated[
    list[str],
    typer.Option("--field", metavar="F", help="The field; again for one in a map in it."),
]
Number = Annotated[float, typer.Argument(metavar="NUMBER")]

fields = typer.Typer(help="Registers, flags and extremes in a map.", no_args_is_help=True)
app.add_typer(fields, name="field")


@app.command(cls=TakesNumbers)
def count(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    amount: Annotated[int, typer.Argument(metavar="AMOUNT", help="May be negative.")] = 1,
    field: Fields = None,
    sort_key: SortKey = "",
) -> None:
    """Add to a counter, then read it: what others count meanwhile is in it as well."""
    told = {**Target(table, key, sort_key).as_json(), "outcome": "applied"}

    async def counted(db: Database) -> CommandResult:
        # In a session, or a small R might show what was before.
        session = db if context.obj.session else db.session()
        counter = _counter(session, table, key, sort_key, field or [])
        await counter.add(amount)
        try:
            value = await counter.get()
        except Unavailable as error:
            unread = f"what it is now could not be read: {error}"
            return CommandResult(DONE, {**told, "value": None}, ["applied"], (unread,))
        return CommandResult(DONE, {**told, "value": value}, [f"applied: {value} now"])

    run(context, counted, is_write=True)


@app.command(cls=TakesNumbers)
def add(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    elements: Elements,
    field: Fields = None,
    sort_key: SortKey = "",
) -> None:
    """Put elements into a set."""

    async def added(db: Database) -> None:
        async with _set(db, table, key, sort_key, field or []).atomic() as there:
            for element in elements:
                await there.add(element)

    _change(context, Target(table, key, sort_key), added)


@app.command(cls=TakesNumbers)
def remove(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    elements: Elements,
    field: Fields = None,
    sort_key: SortKey = "",
) -> None:
    """Take elements out of a set, if they are there."""

    async def removed(db: Database) -> None:
        async with _set(db, table, key, sort_key, field or []).atomic() as there:
            for element in elements:
                await there.remove(element)

    _change(context, Target(table, key, sort_key), removed)


@fields.command("put", cls=TakesNumbers)
def put_register(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    value: Annotated[str, typer.Argument(metavar="VALUE", help="Written as text.")],
    path: Path,
    sort_key: SortKey = "",
) -> None:
    """Replace the value of a register."""
    _change_map(
        context, Target(table, key, sort_key), path, lambda at: at.register(path[-1]).put(value)
    )


@fields.command("enable", cls=TakesNumbers)
def enable_flag(
    context: typer.Context, table: TableName, key: KeyText, path: Path, sort_key: SortKey = ""
) -> None:
    """Raise a flag; `field remove` lowers it."""
    _change_map(context, Target(table, key, sort_key), path, lambda at: at.flag(path[-1]).enable())


@fields.command("max", cls=TakesNumbers)
def put_maximum(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    number: Number,
    path: Path,
    sort_key: SortKey = "",
) -> None:
    """Keep the largest number."""
    _change_map(
        context, Target(table, key, sort_key), path, lambda at: at.maximum(path[-1]).put(number)
    )


@fields.command("min", cls=TakesNumbers)
def put_minimum(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    number: Number,
    path: Path,
    sort_key: SortKey = "",
) -> None:
    """Keep the smallest number."""
    _change_map(
        context, Target(table, key, sort_key), path, lambda at: at.minimum(path[-1]).put(number)
    )


@fields.command("remove", cls=TakesNumbers)
def remove_field(
    context: typer.Context, table: TableName, key: KeyText, path: Path, sort_key: SortKey = ""
) -> None:
    """Take a field out, of whatever kind, with all that is in it now."""
    _change_map(context, Target(table, key, sort_key), path, lambda at: at.remove(path[-1]))


def _change_map(
    context: typer.Context, target: Target, path: list[str], act: Callable[[Map], Awaitable[None]]
) -> None:
    """`act` gets the map that the last field of the path is in."""
    _change(context, target, lambda db: act(_map(db, *target[:3], path[:-1])))


def _change(
    context: typer.Context, target: Target, act: Callable[[Database], Awaitable[None]]
) -> None:
    async def done(db: Database) -> CommandResult:
        await act(db)
        return CommandResult(DONE, {**target.as_json(), "outcome": "applied"}, ["applied"])

    run(context, done, is_write=True)


def _counter(
    db: Database | Session, table: str, key: str, sort_key: str, fields: list[str]
) -> Counter:
    if not fields:
        return db.table(table).counter(key, sort_key=sort_key)
    return _map(db, table, key, sort_key, fields[:-1]).counter(fields[-1])


def _set(db: Database, table: str, key: str, sort_key: str, fields: list[str]) -> Set:
    if not fields:
        return db.table(table, lenient()).set(key, sort_key=sort_key)
    return _map(db, table, key, sort_key, fields[:-1]).set(fields[-1])


def _map(db: Database | Session, table: str, key: str, sort_key: str, fields: list[str]) -> Map:
    found = db.table(table, lenient()).map(key, sort_key=sort_key)
    for name in fields:
        found = found.map(name)
    return found
