"""`dynamo count`, `add`, `remove` and `field`: change CRDT items."""

from collections.abc import Awaitable, Callable
from typing import Annotated

import typer

from dynamo.errors import InvalidRequest, Unavailable
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, make_lenient
from dynamo_client.cli.parameters import KeyText, SortKey, TableName
from dynamo_client.cli.result import CommandResult, Target
from dynamo_client.cli.runner import run
from dynamo_client.cli.usage import NumericArgumentsCommand
from dynamo_client.codecs import MSGPACK
from dynamo_client.database import Database
from dynamo_client.documents import Counter, Map, Set
from dynamo_client.session import Session

_FIELD = typer.Option("--field", metavar="F", help="A field of a map; repeat for nested maps.")
Fields = Annotated[list[str] | None, _FIELD]
FieldPath = Annotated[list[str], _FIELD]
Elements = Annotated[
    list[str], typer.Argument(metavar="ELEMENT", help="Text elements, applied atomically.")
]
Number = Annotated[float, typer.Argument(metavar="NUMBER")]

fields = typer.Typer(help="Change registers, flags and extremes in a map.", no_args_is_help=True)
app.add_typer(fields, name="field")


@app.command(cls=NumericArgumentsCommand)
def count(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    amount: Annotated[int, typer.Argument(metavar="AMOUNT", help="May be negative.")] = 1,
    field: Fields = None,
    sort_key: SortKey = "",
) -> None:
    """Add to a counter and print its value. The value includes concurrent increments."""
    report = {**Target(table, key, sort_key).as_json(), "outcome": "applied"}

    async def action(db: Database) -> CommandResult:
        _refuse_strong(db, table)
        # Without a session, a small R could miss the increment.
        session = db if context.obj.session else db.session()
        counter = _open_counter(session, table, key, sort_key, field or [])
        await counter.add(amount)
        try:
            value = await counter.get()
        except Unavailable as error:
            unread = f"cannot read the new value: {error}"
            return CommandResult(DONE, {**report, "value": None}, ["applied"], (unread,))
        return CommandResult(DONE, {**report, "value": value}, [f"applied: {value} now"])

    run(context, action, is_write=True)


@app.command(cls=NumericArgumentsCommand)
def add(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    elements: Elements,
    field: Fields = None,
    sort_key: SortKey = "",
) -> None:
    """Add elements to a set."""

    async def action(db: Database) -> None:
        async with _open_set(db, table, key, sort_key, field or []).atomic() as buffered:
            for element in elements:
                await buffered.add(element)

    _run_change(context, Target(table, key, sort_key), action)


@app.command(cls=NumericArgumentsCommand)
def remove(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    elements: Elements,
    field: Fields = None,
    sort_key: SortKey = "",
) -> None:
    """Remove elements from a set."""

    async def action(db: Database) -> None:
        async with _open_set(db, table, key, sort_key, field or []).atomic() as buffered:
            for element in elements:
                await buffered.remove(element)

    _run_change(context, Target(table, key, sort_key), action)


@fields.command("put", cls=NumericArgumentsCommand)
def put_register(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    value: Annotated[str, typer.Argument(metavar="VALUE", help="Written as text.")],
    path: FieldPath,
    sort_key: SortKey = "",
) -> None:
    """Replace the value of a register."""
    target = Target(table, key, sort_key)
    _change_map(context, target, path, lambda parent: parent.register(path[-1]).put(value))


@fields.command("enable", cls=NumericArgumentsCommand)
def enable_flag(
    context: typer.Context, table: TableName, key: KeyText, path: FieldPath, sort_key: SortKey = ""
) -> None:
    """Set a flag; `field remove` clears it."""
    target = Target(table, key, sort_key)
    _change_map(context, target, path, lambda parent: parent.flag(path[-1]).enable())


@fields.command("max", cls=NumericArgumentsCommand)
def put_maximum(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    number: Number,
    path: FieldPath,
    sort_key: SortKey = "",
) -> None:
    """Keep the largest number."""
    target = Target(table, key, sort_key)
    _change_map(context, target, path, lambda parent: parent.maximum(path[-1]).put(number))


@fields.command("min", cls=NumericArgumentsCommand)
def put_minimum(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    number: Number,
    path: FieldPath,
    sort_key: SortKey = "",
) -> None:
    """Keep the smallest number."""
    target = Target(table, key, sort_key)
    _change_map(context, target, path, lambda parent: parent.minimum(path[-1]).put(number))


@fields.command("remove", cls=NumericArgumentsCommand)
def remove_field(
    context: typer.Context, table: TableName, key: KeyText, path: FieldPath, sort_key: SortKey = ""
) -> None:
    """Remove a field of any type."""
    _change_map(context, Target(table, key, sort_key), path, lambda parent: parent.remove(path[-1]))


def _change_map(
    context: typer.Context,
    target: Target,
    path: list[str],
    change: Callable[[Map], Awaitable[None]],
) -> None:
    """Apply `change` to the map that contains the path's last field."""
    _run_change(context, target, lambda db: change(_open_map(db, *target[:3], path[:-1])))


def _run_change(
    context: typer.Context, target: Target, change: Callable[[Database], Awaitable[None]]
) -> None:
    async def action(db: Database) -> CommandResult:
        _refuse_strong(db, target.table)
        await change(db)
        return CommandResult(DONE, {**target.as_json(), "outcome": "applied"}, ["applied"])

    run(context, action, is_write=True)


def _refuse_strong(db: Database, table: str) -> None:
    if db.is_strong(table):
        raise InvalidRequest(
            f"{table} is a strong table: it has no counters or sets; use `increment` or `put`"
        )


def _open_counter(
    db: Database | Session, table: str, key: str, sort_key: str, fields: list[str]
) -> Counter:
    if not fields:
        return db.table(table).counter(key, sort_key=sort_key)
    return _open_map(db, table, key, sort_key, fields[:-1]).counter(fields[-1])


def _open_set(db: Database, table: str, key: str, sort_key: str, fields: list[str]) -> Set:
    if not fields:
        return db.table(table, make_lenient(MSGPACK)).set(key, sort_key=sort_key)
    return _open_map(db, table, key, sort_key, fields[:-1]).set(fields[-1])


def _open_map(
    db: Database | Session, table: str, key: str, sort_key: str, fields: list[str]
) -> Map:
    current = db.table(table, make_lenient(MSGPACK)).map(key, sort_key=sort_key)
    for name in fields:
        current = current.map(name)
    return current
