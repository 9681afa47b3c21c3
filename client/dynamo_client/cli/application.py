"""The command line of `dynamo`: what may be said and what it means."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from dynamo.errors import DynamoError, InvalidRequest
from dynamo_client.cli import actions, output
from dynamo_client.cli.commands import batches as many
from dynamo_client.cli.commands import compaction
from dynamo_client.cli.commands import repair as compare
from dynamo_client.cli.input import standard_input, value_of
from dynamo_client.cli.result import CommandResult, Target
from dynamo_client.cli.session import keep, token_in
from dynamo_client.cli.usage import Commands, TakesNumbers
from dynamo_client.database import Database, connect

CONNECT_MS = 1000
"""How long a seed may take to answer, at least: --timeout-ms may be shorter to try things out."""

app = typer.Typer(
    name="dynamo",
    cls=Commands,
    help="Read and write a dynamo-kv cluster.\n\nExit status: 0 done, 1 not applied or nobody "
    "answered, 2 wrong usage, 3 not found, 4 unknown whether applied.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)

TableName = Annotated[str, typer.Argument(metavar="TABLE", help="Such as cart.")]
KeyText = Annotated[str, typer.Argument(metavar="KEY", help="Partition key, as text.")]
SortKey = Annotated[str, typer.Option("--sort-key", metavar="S", help="Sort key, as text.")]
ContextText = Annotated[
    str | None,
    typer.Option(
        "--context", metavar="C", help="Replace what this context covers, not what is there now."
    ),
]
Blind = Annotated[
    bool, typer.Option("--blind", help="Neither read first nor replace anything known.")
]
Strict = Annotated[
    bool, typer.Option("--strict", help="No node stands in for an owner of the key.")
]
IfVersion = Annotated[
    int | None,
    typer.Option(
        "--if-version", min=0, metavar="V", help="Strong tables: only this version; 0: no value."
    ),
]
VALUE_HELP = (
    "Written as text; - is standard input, as it comes. Another one that begins with - and is no "
    "number goes after --."
)
Life = Annotated[
    str | None,
    typer.Option("--ttl", metavar="T", help="How long it lives: 90s, 15m, 12h, 30d or never."),
]
Writes = Annotated[int | None, typer.Option("--w", metavar="W", help="Durable copies to wait for.")]


def _say_version(asked: bool) -> None:
    if asked:
        from dynamo.wire.version import version_of  # here: only this needs the package's metadata

        typer.echo(version_of("dynamo"))
        raise typer.Exit


Version = Annotated[
    bool,
    typer.Option(
        "--version", callback=_say_version, is_eager=True, help="Say which version this is."
    ),
]


@dataclass(frozen=True)
class Wanted:
    """What was said before the command."""

    seeds: str
    json: bool
    timeout_ms: float
    session: Path | None


@app.callback()
def options(
    context: typer.Context,
    seeds: Annotated[
        str,
        typer.Option(envvar="DYNAMO_SEEDS", metavar="HOST:PORT[,…]", help="Where to begin."),
    ] = "127.0.0.1:7400",
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
    timeout_ms: Annotated[
        float, typer.Option(min=1, metavar="MS", help="How long an operation may take.")
    ] = 1000,
    session: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Read nothing older than commands with this file saw."),
    ] = None,
    version: Version = False,
) -> None:
    """Read and write a dynamo-kv cluster.

    Exit status: 0 done, 1 not applied or nobody answered, 2 wrong usage, 3 not found, 4 unknown
    whether applied.
    """
    context.obj = Wanted(seeds, as_json, timeout_ms, session)


@app.command(cls=TakesNumbers)
def put(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    value: Annotated[str | None, typer.Argument(metavar="VALUE", help=VALUE_HELP)] = None,
    sort_key: SortKey = "",
    seen: ContextText = None,
    blind: Blind = False,
    w: Writes = None,
    if_version: IfVersion = None,
    strict: Strict = False,
    raw_file: Annotated[
        str | None, typer.Option(metavar="F", help="The value: this file's bytes; - is stdin.")
    ] = None,
    json_value: Annotated[bool, typer.Option("--json-value", help="VALUE is JSON.")] = False,
    ttl: Life = None,
) -> None:
    """Write a value in place of what is there now."""
    target = Target(table, key, sort_key, strict)
    with told_errors(context):
        written = value_of(value, raw_file, json_value)
    run(
        context,
        lambda db: actions.put(
            db,
            target,
            written,
            _seen(seen, blind),
            blind,
            w,
            if_version,
            ttl,
        ),
        is_write=True,
    )


@app.command(cls=TakesNumbers)
def get(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    sort_key: SortKey = "",
    r: Annotated[
        int | None, typer.Option("--r", metavar="R", help="Replicas that must answer.")
    ] = None,
    strict: Strict = False,
    blocking_repair: Annotated[
        bool,
        typer.Option(
            "--blocking-repair", help="CommandResult once W owners hold durably what was found."
        ),
    ] = False,
) -> None:
    """Print the value, or all siblings and their context."""
    target = Target(table, key, sort_key, strict)
    run(context, lambda db: actions.get(db, target, r, blocking_repair))


@app.command(cls=TakesNumbers)
def touch(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    sort_key: SortKey = "",
    ttl: Life = None,
    w: Writes = None,
    if_version: IfVersion = None,
) -> None:
    """Let what is there live on: for so long from now at least, or as the table has it."""
    target = Target(table, key, sort_key)
    run(context, lambda db: actions.touch(db, target, ttl, w, if_version), is_write=True)


@app.command(cls=TakesNumbers)
def delete(
    context: typer.Context,
    table: TableName,
    key: KeyText,
    sort_key: SortKey = "",
    seen: ContextText = None,
    blind: Blind = False,
    w: Writes = None,
    if_version: IfVersion = None,
    strict: Strict = False,
) -> None:
    """Remove what is there now."""
    target = Target(table, key, sort_key, strict)
    run(
        context,
        lambda db: actions.delete(db, target, _seen(seen, blind), blind, w, if_version),
        is_write=True,
    )


@app.command("batch-get", cls=TakesNumbers)
def batch_get(
    context: typer.Context,
    table: TableName,
    keys: Annotated[list[str], typer.Argument(metavar="KEY", help="Partition keys, as text.")],
    strict: Strict = False,
) -> None:
    """Print the values of many keys, read together."""
    run(context, lambda db: many.get(db, table, keys, strict))


@app.command("batch-put")
def batch_put(
    context: typer.Context,
    table: TableName,
    blind: Blind = False,
    strict: Strict = False,
) -> None:
    """Write many items together: lines {"key": "alice", "value": 1} on stdin.

    Each replaces what is there now, or what its "context" covers.
    """
    with told_errors(context):
        batches = [*many.batched(standard_input('lines {"key": …, "value": …}'))]
    run(context, lambda db: many.put(db, table, batches, blind, strict), is_write=True)


@app.command()
def outcome(
    context: typer.Context,
    operation_id: Annotated[str, typer.Argument(metavar="ID", help="As an unknown write told.")],
) -> None:
    """What became of a write. Exit status: 0 applied, 1 not applied, 4 unknown."""
    run(context, lambda db: actions.outcome(db, operation_id))


@app.command()
def status(context: typer.Context) -> None:
    """How each node is, and which tables there are."""
    run(context, actions.status)


@app.command()
def repair(
    context: typer.Context,
    wait_ms: Annotated[
        float, typer.Option("--wait-ms", min=0, help="How long to wait until all owners agree.")
    ] = 60_000,
) -> None:
    """Let all owners compare what they hold, now. By themselves they do so all the time."""

    def say(line: str) -> None:
        if not context.obj.json:
            output.tell((), (line,))

    run(context, lambda db: compare.repair(db, wait_ms, say))


@app.command()
def compact(
    context: typer.Context,
    wait_ms: Annotated[
        float, typer.Option("--wait-ms", min=0, help="How long to wait for all nodes to finish.")
    ] = 600_000,
) -> None:
    """Return unused disk space to the file system on all nodes, while they keep serving."""
    run(context, lambda db: compaction.compact(db, wait_ms))


@app.command()
def hints(context: typer.Context) -> None:
    """Which node keeps records for nodes that are away."""
    run(context, actions.hints)


@app.command()
def ring(context: typer.Context) -> None:
    """Which node holds how much."""
    run(context, actions.ring)


def run(
    context: typer.Context,
    act: Callable[[Database], Awaitable[CommandResult]],
    is_write: bool = False,
) -> None:
    """Do it, say it, exit with its status."""
    wanted: Wanted = context.obj

    async def connected() -> CommandResult:
        timeout_ms = wanted.timeout_ms
        patience_ms = max(int(timeout_ms), CONNECT_MS)
        session = wanted.session is not None and token_in(wanted.session)
        async with connect(
            wanted.seeds, timeout_ms=timeout_ms, connect_timeout_ms=patience_ms, session=session
        ) as db:
            try:
                return await act(db)
            finally:
                if wanted.session is not None:
                    keep(wanted.session, db.token())

    with told_errors(context, is_write):
        answer = asyncio.run(connected())
    if wanted.json:
        output.emit(answer.json)
    else:
        output.tell(answer.lines, answer.notes)
    raise typer.Exit(answer.status)


@contextmanager
def told_errors(context: typer.Context, is_write: bool = False) -> Iterator[None]:
    """What goes wrong inside is said, and ends the command with its status."""
    try:
        yield
    except DynamoError as error:
        raise typer.Exit(output.failed(error, context.obj.json, is_write)) from None


def _seen(text: str | None, blind: bool) -> bytes | None:
    if text is None:
        return None
    if blind:
        raise InvalidRequest("--blind and --context contradict each other")
    return output.context_from(text)
