"""`dynamo get`, `put`, `touch`, `increment`, `delete` and `outcome`."""

from typing import Annotated, Any

import typer

from dynamo.codecs.json_view import format_value
from dynamo.errors import InvalidRequest
from dynamo.records.codec import covers_values
from dynamo.toolkit.inputs.json_files import parse_json
from dynamo.transactions.table_model import DynamoDBModel, TableModel
from dynamo_client.cli.application import app
from dynamo_client.cli.commands import strong
from dynamo_client.cli.commands.transactional import items as transactional
from dynamo_client.cli.input import parse_item, parse_value, read_value
from dynamo_client.cli.output import (
    DONE,
    NOT_APPLIED,
    UNKNOWN,
    format_context,
    lenient_codec,
    parse_context,
)
from dynamo_client.cli.parameters import (
    Blind,
    KeyText,
    OwnerQuorum,
    ReadQuorum,
    SortKey,
    Strict,
    TableName,
)
from dynamo_client.cli.result import (
    CommandResult,
    Target,
    describe_expiry,
    not_found,
    note_expiry,
    note_partial,
    touch_result,
)
from dynamo_client.cli.runner import exit_on_error, run
from dynamo_client.cli.strong_options import check_quorum, refuse_context
from dynamo_client.cli.usage import NumericArgumentsCommand
from dynamo_client.database import Database
from dynamo_client.item import Item
from dynamo_client.table_kinds import find_model

VALUE_HELP = "Stored as text; - reads stdin. Put other values that start with - after --."
STORED_AS_TEXT = "stored as text; use --json-value to store a list or object"

ContextText = Annotated[
    str | None,
    typer.Option(
        "--context", metavar="C", help="Replace only the siblings that this context covers."
    ),
]
IfVersion = Annotated[
    int | None,
    typer.Option(
        "--if-version", min=0, metavar="V", help="Strong tables: require this version (0: absent)."
    ),
]
TtlText = Annotated[
    str | None,
    typer.Option(
        "--ttl", metavar="T", help="Time to live: 90s, 15m, 12h, 30d or never; for put also keep."
    ),
]
WriteQuorum = Annotated[
    int | None, typer.Option("--w", metavar="W", help="Durable copies to wait for.")
]


@app.command(cls=NumericArgumentsCommand)
def get(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    sort_key: SortKey = "",
    r: ReadQuorum = None,
    pr: OwnerQuorum = None,
    strict: Strict = False,
    blocking_repair: Annotated[
        bool,
        typer.Option("--blocking-repair", help="Wait until W owners have stored the result."),
    ] = False,
) -> None:
    """Print an item's value, or its siblings and their context."""
    target = Target(table, key, sort_key, strict)
    run(context, lambda db: _get(db, target, r, pr, blocking_repair))


async def _get(
    db: Database, target: Target, r: int | None, pr: int | None, blocking_repair: bool
) -> CommandResult:
    if model := await find_model(db, target.table):
        check_quorum(db, model, "--r", r)
        check_quorum(db, model, "--pr", pr)
        return await transactional.get(db, model, target)
    if db.is_strong(target.table):
        check_quorum(db, target.table, "--r", r)
        check_quorum(db, target.table, "--pr", pr)
        return await strong.get(db, target)
    table = db.table(target.table, lenient_codec(db, target.table), strict=target.strict)
    item = await table.get(
        target.key, sort_key=target.sort_key, r=r, pr=pr, blocking_repair=blocking_repair
    )
    return note_partial(_describe_item(target, item), is_partial=item.partial)


def _describe_item(target: Target, item: Item) -> CommandResult:
    report = {
        **target.as_json(),
        "found": item.found,
        "values": item.values,
        "context": format_context(item.context),
        **describe_expiry(item),
    }
    if not item.found:
        return not_found(target, report)
    if len(item.values) == 1:
        return CommandResult(DONE, report, [format_value(item.value)], note_expiry(report))
    merge = "to replace all siblings, put with this --context"
    return CommandResult(DONE, report, _format_siblings(item), (merge, *note_expiry(report)))


@app.command(cls=NumericArgumentsCommand)
def put(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    value: Annotated[str | None, typer.Argument(metavar="VALUE", help=VALUE_HELP)] = None,
    sort_key: SortKey = "",
    context_option: ContextText = None,
    blind: Blind = False,
    w: WriteQuorum = None,
    if_version: IfVersion = None,
    strict: Strict = False,
    raw_file: Annotated[
        str | None, typer.Option(metavar="F", help="Store this file's bytes; - for stdin.")
    ] = None,
    json_value: Annotated[bool, typer.Option("--json-value", help="Parse VALUE as JSON.")] = False,
    ttl: TtlText = None,
) -> None:
    """Write a value, replacing the current one.

    A DynamoDB table takes the item as plain JSON or DynamoDB JSON.
    """
    target = Target(table, key, sort_key, strict)
    with exit_on_error(context):
        if json_value and raw_file is not None:
            raise InvalidRequest("pass --json-value or --raw-file, not both; VALUE - reads stdin")
        given = read_value(value, raw_file)
        written = parse_value(given) if json_value else given
    run(
        context,
        lambda db: _put(
            db,
            target,
            written,
            given,
            context=_parse_context(context_option, blind),
            blind=blind,
            w=w,
            if_version=if_version,
            ttl=ttl,
        ),
        is_write=True,
    )


async def _put(
    db: Database,
    target: Target,
    value: Any,
    given: str | bytes,
    context: bytes | None,
    blind: bool,
    w: int | None,
    if_version: int | None = None,
    ttl: str | None = None,
) -> CommandResult:
    model = await find_model(db, target.table)
    if isinstance(model, DynamoDBModel):
        value = parse_item(given)
    notes = (STORED_AS_TEXT,) if _looks_like_json(value) else ()
    if model is not None:
        transactional.refuse_options(model, context, if_version or None, ttl)
        _check_write_options(db, model, context, w)
        result = await transactional.put(db, model, target, value, if_absent=if_version == 0)
        return result._replace(notes=result.notes or notes)
    if db.is_strong(target.table):
        _check_write_options(db, target.table, context, w)
        result = await strong.put(db, target, value, if_version, ttl)
        return result._replace(notes=result.notes or notes)
    _reject_if_version(target, if_version)
    table = db.table(target.table, lenient_codec(db, target.table), strict=target.strict)
    is_partial = False
    if context is None and not blind:
        item = await table.get(target.key, sort_key=target.sort_key)
        context = item.context
        is_partial = item.partial
    after = await table.put(target.key, value, context, sort_key=target.sort_key, w=w, ttl=ttl)
    return note_partial(_applied(target, after)._replace(notes=notes), is_partial=is_partial)


@app.command(cls=NumericArgumentsCommand)
def touch(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    sort_key: SortKey = "",
    ttl: TtlText = None,
    w: WriteQuorum = None,
    pr: OwnerQuorum = None,
    if_version: IfVersion = None,
) -> None:
    """Extend an item's expiry to at least --ttl from now (default: the table's TTL)."""
    target = Target(table, key, sort_key)
    run(context, lambda db: _touch(db, target, ttl, w, pr, if_version), is_write=True)


async def _touch(
    db: Database,
    target: Target,
    ttl: str | None,
    w: int | None,
    pr: int | None,
    if_version: int | None,
) -> CommandResult:
    if db.is_strong(target.table):
        check_quorum(db, target.table, "--w", w)
        check_quorum(db, target.table, "--pr", pr)
        return await strong.touch(db, target, ttl, if_version)
    _reject_if_version(target, if_version)
    found = await db.table(target.table).touch(
        target.key, ttl=ttl, sort_key=target.sort_key, w=w, pr=pr
    )
    return touch_result(target, found)


@app.command(cls=NumericArgumentsCommand)
def increment(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    amount: Annotated[int, typer.Argument(metavar="AMOUNT", help="May be negative.")] = 1,
    minimum: Annotated[int | None, typer.Option(metavar="N", help="Refuse a lower sum.")] = None,
    maximum: Annotated[int | None, typer.Option(metavar="N", help="Refuse a higher sum.")] = None,
    must_exist: Annotated[
        bool, typer.Option("--must-exist", help="Do not create a missing item, which counts as 0.")
    ] = False,
    sort_key: SortKey = "",
    ttl: TtlText = None,
) -> None:
    """Add to an integer in a strong table and print the sum. Only a new item gets --ttl."""
    target = Target(table, key, sort_key)

    async def action(db: Database) -> CommandResult:
        return await strong.increment(
            db, target, amount, minimum=minimum, maximum=maximum, create=not must_exist, ttl=ttl
        )

    run(context, action, is_write=True)


@app.command(cls=NumericArgumentsCommand)
def delete(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    sort_key: SortKey = "",
    context_option: ContextText = None,
    blind: Blind = False,
    w: WriteQuorum = None,
    pr: OwnerQuorum = None,
    if_version: IfVersion = None,
    strict: Strict = False,
) -> None:
    """Delete an item."""
    target = Target(table, key, sort_key, strict)
    run(
        context,
        lambda db: _delete(
            db, target, _parse_context(context_option, blind), blind, w, if_version, pr
        ),
        is_write=True,
    )


async def _delete(
    db: Database,
    target: Target,
    context: bytes | None,
    blind: bool,
    w: int | None,
    if_version: int | None = None,
    pr: int | None = None,
) -> CommandResult:
    if model := await find_model(db, target.table):
        transactional.refuse_options(model, context, if_version)
        _check_write_options(db, model, context, w)
        check_quorum(db, model, "--pr", pr)
        return await transactional.delete(db, model, target)
    if db.is_strong(target.table):
        _check_write_options(db, target.table, context, w)
        check_quorum(db, target.table, "--pr", pr)
        return await strong.delete(db, target, if_version)
    _reject_if_version(target, if_version)
    table = db.table(target.table, lenient_codec(db, target.table), strict=target.strict)
    config = db.view().table(target.table)
    rule = config.conflict_rule
    # Without a context, a delete removes only a last-write-wins value.
    if blind and rule != "lww":
        raise InvalidRequest(f"a blind delete removes nothing from a {rule} table; omit --blind")
    is_partial = False
    if context is None and not blind:
        if rule != "lww" and not target.strict and (config.pr if pr is None else pr) == 0:
            pr = 1  # It removes only what it has read.
        item = await table.get(target.key, sort_key=target.sort_key, pr=pr)
        context = item.context
        is_partial = item.partial
        # Under `lww`, a tombstone also beats a value that a partial read has missed.
        if not (item.found or (is_partial and rule == "lww")):
            # End an emptied document's expiry, or an `lww` value that was touched elsewhere.
            if rule in ("crdt", "lww") and covers_values(context):
                await table.delete(target.key, context, sort_key=target.sort_key, w=w)
            report = {
                **target.as_json(),
                "outcome": "not found",
                "context": format_context(context),
            }
            return note_partial(not_found(target, report), is_partial=is_partial)
    after = await table.delete(target.key, context or b"", sort_key=target.sort_key, w=w, pr=pr)
    return note_partial(_applied(target, after), is_partial=is_partial)


@app.command()
def outcome(
    context: typer.Context,
    operation_id: Annotated[
        str, typer.Argument(metavar="ID", help="The id that the write printed.")
    ],
) -> None:
    """Check whether a write was applied. Exit status: 0 applied, 1 not applied, 4 unknown."""
    run(context, lambda db: _outcome(db, operation_id))


async def _outcome(db: Database, operation_id: str) -> CommandResult:
    state = await db.outcome(operation_id)
    status = {"applied": DONE, "not applied": NOT_APPLIED}.get(state, UNKNOWN)
    return CommandResult(status, {"operation_id": operation_id, "outcome": state}, [state])


def _looks_like_json(value: Any) -> bool:
    if not isinstance(value, str) or value[:1] not in ("[", "{"):
        return False
    try:
        parse_json(value)
    except ValueError:
        return False
    return True


def _check_write_options(
    db: Database, table: str | TableModel, context: bytes | None, w: int | None
) -> None:
    refuse_context(table if isinstance(table, str) else table.info.name, context)
    check_quorum(db, table, "--w", w)


def _reject_if_version(target: Target, if_version: int | None) -> None:
    if if_version is not None:
        raise InvalidRequest(f"{target.table} is not a strong table; omit --if-version")


def _applied(target: Target, context: bytes) -> CommandResult:
    report = {**target.as_json(), "outcome": "applied", "context": format_context(context)}
    return CommandResult(DONE, report, ["applied"])


def _format_siblings(item: Item) -> list[str]:
    lines = [f"{len(item.values)} siblings:"]
    lines += [f"{number}: {format_value(value)}" for number, value in enumerate(item.values, 1)]
    lines.append(f"context: {format_context(item.context)}")
    return lines


def _parse_context(text: str | None, blind: bool) -> bytes | None:
    if not text:
        return None
    if blind:
        raise InvalidRequest("pass --blind or --context, not both")
    return parse_context(text)
