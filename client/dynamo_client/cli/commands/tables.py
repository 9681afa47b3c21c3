"""`dynamo table create|alter|drop|list|describe`."""

import warnings
from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated, Any

import typer

from dynamo.config import TableConfig
from dynamo.errors import AccessDenied, DynamoError, InvalidRequest, Unavailable
from dynamo.model.ignored_settings import IgnoredSetting, describe_ignored
from dynamo.model.stale_reads import OWN_WRITES_WARNING
from dynamo.model.system_tables import CATALOG, is_internal
from dynamo.security.transactional import QUALIFIER, name_items, qualify
from dynamo.transactions.dynamodb.catalog_rules import check_spec
from dynamo.transactions.schema import TableSpec, normalize_spec
from dynamo.transactions.table_model import Description
from dynamo.transactions.tables import needs_backfill
from dynamo_client.cli import table_move, table_remains
from dynamo_client.cli.application import app
from dynamo_client.cli.commands.transactional import tables as transactional
from dynamo_client.cli.commands.transactional.definitions import SpecChanges, define_dynamodb
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.parameters import TableName
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import choose_change_timeout_ms, progress_reporter, run
from dynamo_client.database import Database
from dynamo_client.table_kinds import find_model

LISTED_FIELDS = ("id", "n", "r", "w", "conflict_rule", "sloppy", "pr", "settling")
_SPEC_OPTIONS = "indexes, --stream and --ttl-field"

table = typer.Typer(help="Create, alter, drop and list tables.", no_args_is_help=True)
app.add_typer(table, name="table")

Fields = Annotated[
    list[str] | None,
    typer.Argument(metavar="FIELD=VALUE", help="As in cluster.yml: n=3 r=2 w=2 regions=eu:3,us:3."),
]
Indexes = Annotated[
    list[str] | None,
    typer.Option(
        "--index",
        metavar="NAME=KEY[,SORT]",
        help="Add an index, such as by-status=status,total:number; a+b is a key of two fields. "
        "Repeatable.",
    ),
]
TtlField = Annotated[
    str | None,
    typer.Option(
        metavar="FIELD", help="Expire items at this field's time, in seconds since 1970; '': never."
    ),
]


class Kind(StrEnum):
    PLAIN = "plain"
    TRANSACTIONAL = "transactional"
    DYNAMODB = "dynamodb"


@table.command()
def create(
    context: typer.Context,
    name: TableName,
    fields: Fields = None,
    kind: Annotated[
        Kind, typer.Option(help="Only a plain table takes FIELD=VALUE, apart from `regions`.")
    ] = Kind.PLAIN,
    key: Annotated[
        str | None,
        typer.Option(
            metavar="NAME[:TYPE]", help="DynamoDB's key attribute: string, number or binary."
        ),
    ] = None,
    sort_key: Annotated[
        str | None, typer.Option(metavar="NAME[:TYPE]", help="DynamoDB's sort key attribute.")
    ] = None,
    indexes: Indexes = None,
    stream: Annotated[bool, typer.Option("--stream", help="Keep a log of changes.")] = False,
    ttl_field: TtlField = None,
) -> None:
    """Create a table."""

    async def action(db: Database) -> CommandResult:
        changes = SpecChanges(tuple(indexes or ()), (), stream or None, ttl_field)
        if kind is not Kind.DYNAMODB and (key, sort_key) != (None, None):
            raise InvalidRequest("--key and --sort-key need --kind dynamodb")
        if kind is Kind.PLAIN:
            if not changes.is_empty:
                raise InvalidRequest(f"{_SPEC_OPTIONS} need --kind transactional or dynamodb")
            await db.create_table(
                name, timeout_ms=choose_change_timeout_ms(db), **_parse_fields(fields)
            )
        elif others := [each for each in fields or () if not each.startswith("regions=")]:
            raise InvalidRequest(f"omit {others[0]}, and set it with `dynamo table alter`")
        else:
            spec = define_dynamodb(key, sort_key) if kind is Kind.DYNAMODB else TableSpec()
            check_spec(name, spec := normalize_spec(changes.apply(spec)))
            await db.transactions.create_table(name, **spec._asdict() | _parse_fields(fields))
        result = await _describe_table(db, name if kind is Kind.PLAIN else QUALIFIER + name)
        notes = [*result.notes, *_note_ignored(db, name, fields), *await _list_rules(db, name)]
        if {CATALOG, name, name_items(name)} <= db.view().by_name.keys():
            notes.append(
                f"in commands, grants and limits, {name} means the plain table; "
                f"the transactional one is {QUALIFIER}{name}"
            )
        return result._replace(notes=tuple(notes))

    with warnings.catch_warnings(action="ignore", category=IgnoredSetting):  # a note says it
        run(context, action)


@table.command()
def alter(
    context: typer.Context,
    name: TableName,
    fields: Fields = None,
    wait: Annotated[
        bool,
        typer.Option(
            "--wait",
            help="Wait until the owners are in sync, backfills are done, and the regions that the "
            "table leaves have erased it.",
        ),
    ] = False,
    indexes: Indexes = None,
    dropped: Annotated[
        list[str] | None,
        typer.Option("--drop-index", metavar="NAME", help="Remove an index. Repeatable."),
    ] = None,
    stream: Annotated[
        bool | None, typer.Option("--stream/--no-stream", help="Switch the log of changes.")
    ] = None,
    ttl_field: TtlField = None,
) -> None:
    """Change a table's settings.

    Until the owners are in sync, the stricter of the old and new N, R, W and sloppy apply. A move
    to other regions may take several steps, and the command waits for all but the last. For a
    transactional or DynamoDB table, you can set n=N or regions=eu:2,us:2,ap:1, and change its
    indexes, its stream and its TTL field.
    """

    async def action(db: Database) -> CommandResult:
        settings, model = _parse_fields(fields), await find_model(db, name)
        changes = SpecChanges(tuple(indexes or ()), tuple(dropped or ()), stream, ttl_field)
        stored = name if model is None else name_items(model.info.name)
        if model is not None:  # a bad option must change nothing, not even the other settings
            check_spec(model.info.name, normalize_spec(changes.apply(model.info.spec)), model.info)
        elif not changes.is_empty:
            db.view().table(name)
            raise InvalidRequest(f"{_SPEC_OPTIONS} are for transactional and DynamoDB tables")
        if model is None:
            await table_move.alter_in_steps(db, name, settings, progress_reporter(context))
        elif settings:
            await transactional.alter_settings(db, model, settings)
        if model is not None and (not changes.is_empty or (wait and needs_backfill(model.info))):
            await db.transactions.alter_table(model.info.name, changes.apply, wait=wait)
        if wait:
            await table_move.wait_until_settled(db, stored, progress_reporter(context))
            table_move.require_arrival(name, (await db.tables()).get(stored, {}), settings)
            if "regions" in settings:
                await table_remains.wait_until_erased(db, stored, progress_reporter(context))
        result = await _describe_table(db, name)
        notes = _describe_quorums(name, settings, db.view().by_name.get(name))
        return result._replace(notes=(*result.notes, *notes, *_note_ignored(db, stored, fields)))

    with warnings.catch_warnings(action="ignore", category=IgnoredSetting):
        run(context, action)


@table.command()
def drop(
    context: typer.Context,
    name: TableName,
    yes: Annotated[bool, typer.Option("--yes", help="Confirm deleting all items.")] = False,
) -> None:
    """Drop a table and delete its items."""

    async def action(db: Database) -> CommandResult:
        model = await find_model(db, name)
        heirs: tuple[str, ...] = ()
        if model is None and {CATALOG, name_items(name)} <= db.view().by_name.keys():
            heirs = (
                f"the grants and the limit on {name} pass to the table {QUALIFIER}{name}",
                f"so does the name: a second `table drop {name}` would drop {QUALIFIER}{name}",
            )
        if not yes:
            await _describe_table(db, name)
            losses = (f"this permanently deletes all items of {name}; add --yes to confirm", *heirs)
            return CommandResult(NOT_APPLIED, {"table": name, "dropped": False}, [], losses)
        await (
            db.drop_table(name, timeout_ms=choose_change_timeout_ms(db))
            if model is None
            else db.transactions.drop_table(model.info.name)
        )
        notes = (*await _list_rules(db, name), *heirs)
        return CommandResult(DONE, {"table": name, "dropped": True}, [f"dropped {name}"], notes)

    run(context, action)


@table.command(name="list")
def list_(
    context: typer.Context,
    show_all: Annotated[
        bool, typer.Option("--all", help="Also list the internal tables, as --json always does.")
    ] = False,
) -> None:
    """List the tables."""

    async def action(db: Database) -> CommandResult:
        tables, notes = await db.tables(), []
        described: dict[str, Description] = {}
        try:
            if CATALOG in tables:
                described = await transactional.describe_all(db)
        except (Unavailable, AccessDenied) as error:  # the other tables are known without a quorum
            notes.append(f"cannot list the transactional and DynamoDB tables: {error}")
        placement = ("quorum", "regions") if db.ring().regions else ()
        rows: list[tuple[str, ...]] = [("table", *LISTED_FIELDS, "kind", *placement)]
        for name, settings in tables.items():
            if CATALOG not in tables or not is_internal(name):
                rows.append(_build_row(name, settings, "plain"))
            elif show_all or notes:
                rows.append(_build_row(name, settings, "internal"))
        for name, description in described.items():
            settings = tables.get(name_items(name), {})
            rows.append(_build_row(qualify(name, tables), settings, description["kind"]))
        report = {"tables": tables, "transactional": described}
        return CommandResult(DONE, report, format_columns(rows), tuple(notes))

    run(context, action)


@table.command()
def describe(context: typer.Context, name: TableName) -> None:
    """Show a table's settings, indexes, stream, TTL and any pending alteration or backfill."""
    run(context, lambda db: _describe_table(db, name))


def _build_row(name: str, settings: dict[str, Any], kind: str) -> tuple[str, ...]:
    shown = table_move.format_settings(settings)
    placement = (shown["quorum"], shown["regions"]) if "regions" in shown else ()
    return (name, *(shown.get(key, "-") for key in LISTED_FIELDS), kind, *placement)


async def _describe_table(db: Database, name: str) -> CommandResult:
    model, tables = await find_model(db, name), await db.tables()
    if model is not None:
        result = await transactional.describe(db, model.info.name, tables)
    else:
        db.view().table(name)
        settings = tables[name]
        lines = format_columns([*table_move.format_settings(settings).items()])
        result = CommandResult(DONE, {"table": name, **settings}, lines)
    waits = await _fetch_blockers(db) if result.json.get("settling") else []
    stored = name if model is None else name_items(model.info.name)
    remains = [each.text for each in await table_remains.find_remains(db, stored)]
    report = {**result.json, "waits_for": waits, "remains": remains}
    return result._replace(json=report, notes=(*waits, *remains))


def _note_ignored(db: Database, name: str, fields: list[str] | None) -> list[str]:
    table = db.view().by_name.get(name)
    warning = table and describe_ignored(table, _parse_fields(fields))
    return [warning] if warning else []


def _describe_quorums(name: str, changes: dict[str, Any], table: TableConfig | None) -> list[str]:
    """Point out quorums that do not overlap. `table` may still have the stricter ones."""
    changed = changes.keys() & {"n", "r", "w", "regions", "quorum"}
    if table is None or table.is_global or not changed:
        return []
    n, r, w = (changes.get(field, getattr(table, field)) for field in "nrw")
    if r + w > n:
        return []
    majorities = (
        f"R and W are unchanged, so reads may miss acknowledged writes; for majorities, run "
        f"`dynamo table alter {name} r={n // 2 + 1} w={n // 2 + 1}`"
    )
    return [majorities, OWN_WRITES_WARNING] if changed == {"n"} else [OWN_WRITES_WARNING]


async def _list_rules(db: Database, name: str) -> tuple[str, ...]:
    """Describe the grants and the rate limit on a name, which outlast each table of that name."""
    try:
        policy = await db.security.describe()
    except DynamoError:  # only a cluster's administrators may see them
        return ()
    roles = [
        role for role, grants in policy["roles"].items() if any(g["table"] == name for g in grants)
    ]
    notes = []
    if roles:
        notes.append(
            f"the grants of {', '.join(roles)} apply to every table named {name}; "
            "`dynamo role revoke` removes one"
        )
    if rate := policy["table_limits"].get(name):
        notes.append(f"a limit of {rate} items per second applies to every table named {name}")
    return tuple(notes)


async def _fetch_blockers(db: Database) -> list[str]:
    """Return what alterations are waiting for, according to the member with the newest epoch."""
    newest = await table_move.fetch_newest_status(db)
    return [f"settles: {reason}" for reason in newest.get("tables_wait_for", ())]


def _parse_fields(arguments: Sequence[str] | None) -> dict[str, Any]:
    fields = {}
    for each in arguments or ():
        name, equals, text = each.partition("=")
        if not equals or not name:
            raise InvalidRequest(f"{each!r} is not FIELD=VALUE, such as n=3")
        literals = {"true": True, "false": False, "null": None}
        name = name.lower() if name in ("N", "R", "W") else name
        fields[name] = int(text) if text.isdecimal() else literals.get(text, text)
    return fields
