"""`dynamo load` and `dynamo log`."""

from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Annotated, Any

import msgspec
import typer

from dynamo.errors import InvalidRequest
from dynamo.model.load import WINDOW_S_MAX, WINDOW_S_MIN, SlowRequest
from dynamo.model.stale_reads import AGES_MS, StaleShare, format_age
from dynamo.model.workers import node_of
from dynamo.operations.load.summary import LoadReport, TableLoad, rank_items
from dynamo.util.quantities import format_bytes, format_decimal, format_elapsed, format_percentage
from dynamo_client.cli.application import app
from dynamo_client.cli.key_names import KeyNames, fetch_key_names, format_cell
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.database import Database

STALE_S = 10.0
"""The age from which a count of the items is mentioned."""

_KEY_LISTS = ("hottest", "largest", "most_siblings")
_LATENCIES = {"read": "read", "replica_read": "replica read", "write": "write", "query": "query"}

Row = tuple[str, ...]


@app.command("load")
def load_command(
    context: typer.Context,
    table: Annotated[str | None, typer.Argument(help="Show only this table.")] = None,
    seconds: Annotated[
        int, typer.Option(min=WINDOW_S_MIN, max=WINDOW_S_MAX, help="How far to look back.")
    ] = 10,
    wait_ms: Annotated[
        int, typer.Option(min=0, metavar="MS", help="How long to wait for the count of the items.")
    ] = 3000,
    internal: Annotated[
        bool, typer.Option("--internal", help="Include the tables behind transactional tables.")
    ] = False,
) -> None:
    """Show each table's size, rates, latency, stale reads and top keys, and the busiest clients.

    A figure with ~ is an estimate. Exits with 1 if a member did not report.
    """
    run(context, partial(_report_load, table, seconds, wait_ms, internal or table is not None))


@app.command("log")
def log_command(
    context: typer.Context,
    level: Annotated[
        str | None, typer.Option(metavar="debug|info|warning", help="Set the log level.")
    ] = None,
    slow_ms: Annotated[
        int | None,
        typer.Option(min=1, metavar="MS", help="Set the duration from which a request is slow."),
    ] = None,
    node: Annotated[
        str | None, typer.Option(metavar="NAME", help="Only this node and its workers.")
    ] = None,
    limit: Annotated[
        int | None, typer.Option(min=1, help="Slow requests to show. Default: 20.")
    ] = None,
) -> None:
    """Show the latest slow requests, or change the nodes' logging until they restart.

    Exits with 1 if a member did not answer.
    """
    if level is None and slow_ms is None:
        run(context, partial(_report_slow, node, limit or 20))
    elif limit is not None:
        raise typer.BadParameter("cannot be combined with a change", param_hint="--limit")
    else:
        run(context, partial(_configure_log, level, slow_ms, node))


async def _report_load(
    table: str | None, seconds: int, wait_ms: int, internal: bool, db: Database
) -> CommandResult:
    report = await db.load_report(table, seconds=seconds, wait_s=wait_ms / 1000)
    tables = {
        name: each for name, each in report.tables.items() if internal or not each.is_internal
    }
    keyed = [name for name, each in tables.items() if each.hottest or each.largest]
    names = await fetch_key_names(db, keyed)
    fields = _to_fields(msgspec.structs.replace(report, tables=tables))
    for name, each in fields["tables"].items():
        for item in (item for kind in _KEY_LISTS for item in each[kind]):
            names.convert(name, item)
    lines = [f"requests of the last {report.seconds:g} s; ~ marks an estimate"]
    lines += _format_section(
        ("table", "items", "bytes", "reads/s", "writes/s", "queries/s"),
        [_describe_table(name, each) for name, each in tables.items()],
    )
    lines += _format_section(
        ("latency at the nodes", "", "p50", "p99"),
        [
            (name, label, _format_ms(took.p50_ms), _format_ms(took.p99_ms))
            for name, each in tables.items()
            for operation, label in _LATENCIES.items()
            if (took := each.latency.get(operation))
        ],
    )
    lines += _format_staleness(tables, db)
    lines += _format_keys(tables, names) + _format_callers(report)
    notes = [note for name, each in tables.items() for note in _qualify_count(name, each)]
    notes += _qualify_staleness(tables)
    shown = {name: fields[name] for name in ("seconds", "tables", "clients", "users", "missing")}
    return _build_result(report.missing, shown, lines, notes)


async def _report_slow(node: str | None, limit: int, db: Database) -> CommandResult:
    members = [at for at in db.view().rings.members if node in (None, at, node_of(at))]
    if not members:
        raise InvalidRequest(f"{node!r} is not a member; `dynamo status` lists them")
    report = await db.load_report(wait_s=None)
    report = msgspec.structs.replace(
        report,
        slow=tuple(each for each in report.slow if each.node in members)[:limit],
        members={at: each for at, each in report.members.items() if at in members},
        missing={at: reason for at, reason in report.missing.items() if at in members},
    )
    names, fields = (
        await fetch_key_names(db, {each.table for each in report.slow}),
        _to_fields(report),
    )
    for item in fields["slow"]:
        names.convert(item["table"], item)
    header = ("time (UTC)", "node", "took", "request", "table", "key", "waited", "client")
    rows = [_describe_slow(each, names) for each in report.slow]
    lines = _format_settings(report) + (_format_section(header, rows) or ["", "no slow requests"])
    shown = {name: fields[name] for name in ("members", "slow", "missing")}
    return _build_result(report.missing, shown, lines)


async def _configure_log(
    level: str | None, slow_ms: int | None, node: str | None, db: Database
) -> CommandResult:
    report = await db.configure_log(level=level, slow_ms=slow_ms, node=node)
    fields = {"members": _to_fields(report)["members"], "missing": report.missing}
    return _build_result(report.missing, fields, _format_settings(report))


def _to_fields(report: LoadReport) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(report, builtin_types=[bytes])
    return fields


def _build_result(
    missing: dict[str, str], fields: dict[str, Any], lines: list[str], notes: Sequence[str] = ()
) -> CommandResult:
    silent = [f"{name} is left out: {reason}" for name, reason in missing.items()]
    return CommandResult(NOT_APPLIED if missing else DONE, fields, lines, (*notes, *silent))


def _format_section(header: Row, rows: Sequence[Row]) -> list[str]:
    return ["", *format_columns([header, *rows])] if rows else []


def _describe_table(name: str, table: TableLoad) -> Row:
    size, mark = ("?", "?"), "" if table.counted_share == 1 else "~"
    if table.items is not None and table.bytes is not None:
        size = f"{mark}{table.items:,}", mark + format_bytes(table.bytes)
    rates = table.reads_per_s, table.writes_per_s, table.queries_per_s
    return name, *size, *map(format_decimal, rates)


def _format_staleness(tables: dict[str, TableLoad], db: Database) -> list[str]:
    def build_rows(name: str, r: int, samples: int, *lists: tuple[StaleShare, ...]) -> list[Row]:
        return [
            (name, label, f"{samples:,}", *(each.describe(samples) for each in shares))
            for label, shares in zip((f"R={r}", "if R=1"), lists[:r], strict=False)
            if samples
        ]

    writes: list[Row] = []
    gets: list[Row] = []
    for name, table in tables.items():
        if (found := table.staleness) and (config := db.view().by_name.get(name)):
            after_write = found.after_write, found.after_write_at_r1
            writes += build_rows(name, config.r, found.write_samples, *after_write)
            gets += build_rows(name, config.r, found.samples, found.by_age, found.by_age_at_r1)
    after = (f"after {format_age(age_ms)}" for age_ms in AGES_MS)
    ages = (f"by {format_age(age_ms)} or more" for age_ms in AGES_MS)
    return [
        *_format_section(("stale after a write, at most", "", "samples", *after), writes),
        *_format_section(("outdated, of all gets", "", "samples", *ages), gets),
    ]


def _qualify_staleness(tables: dict[str, TableLoad]) -> list[str]:
    behind = sorted({member for table in tables.values() for member in table.catching_up})
    notes = [f"catching up, so reads ask them last: {', '.join(behind)}"] if behind else []
    return notes + [
        f"{name}: too few owners answered to check {found.describe_unverified()} of the sampled "
        "reads"
        for name, table in tables.items()
        if (found := table.staleness) and found.unverified_share
    ]


def _qualify_count(name: str, table: TableLoad) -> list[str]:
    if table.counted_share < 1:
        return [f"{name}: sizes are from {table.counted_share:.0%} of its partitions so far"]
    if table.counted_age_s >= STALE_S:
        return [f"{name}: sizes were counted {format_elapsed(table.counted_age_s)} ago"]
    return []


def _format_keys(tables: dict[str, TableLoad], names: KeyNames) -> list[str]:
    def rank(kind: str, field: str) -> list[tuple[str, str, Any]]:
        ranked = rank_items(tables, kind, field)
        return [(at, names.format(at, item.key, item.sort_key), item) for at, item in ranked]

    hottest = [
        (at, key, f"~{format_decimal(item.per_s)}", f"~{format_percentage(item.share)}")
        for at, key, item in rank("hottest", "per_s")
    ]
    largest = [(at, key, format_bytes(item.bytes)) for at, key, item in rank("largest", "bytes")]
    siblings = [
        (at, key, str(item.siblings)) for at, key, item in rank("most_siblings", "siblings")
    ]
    return [
        *_format_section(("hottest in", "key", "requests/s", "of the table"), hottest),
        *_format_section(("largest in", "key", "size"), largest),
        *_format_section(("most siblings in", "key", "siblings"), siblings),
    ]


def _format_callers(report: LoadReport) -> list[str]:
    clients = [
        (format_cell(f"{at.host} {at.program}") if at.host else "(others)", at.user, at.per_s)
        for at in report.clients
    ]
    users = [(each.user, format_decimal(each.per_s)) for each in report.users]
    rows = [(client, user or "-", format_decimal(per_s)) for client, user, per_s in clients]
    return [
        *_format_section(("client", "user", "requests/s to all tables"), rows),
        *_format_section(("user", "requests/s to all tables"), users),
    ]


def _format_settings(report: LoadReport) -> list[str]:
    rows = [(name, each.level, f"{each.slow_ms:g} ms") for name, each in report.members.items()]
    return format_columns([("node", "log level", "slow from"), *rows])


def _describe_slow(slow: SlowRequest, names: KeyNames) -> Row:
    items = f" of {slow.items}" if slow.items > 1 else ""
    return (
        f"{datetime.fromtimestamp(slow.time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S}",
        slow.node,
        _format_ms(slow.took_ms),
        ("failed " if slow.failed else "") + slow.operation.replace("_", " ") + items,
        slow.table,
        "-" if slow.key is None else names.format(slow.table, slow.key, slow.sort_key),
        slow.phase + (f": {', '.join(slow.waited_for)}" if slow.waited_for else ""),
        format_cell(" ".join(filter(None, (slow.user, slow.host, slow.program)))) or "-",
    )


def _format_ms(value: float) -> str:
    return f"{format_decimal(value)} ms"
