"""`dynamo export` and `dynamo import`: a table's items as a file that people and tools read."""

from collections.abc import Callable
from typing import Annotated

import typer

from dynamo.errors import InvalidRequest
from dynamo_client.backups.progress import Progress
from dynamo_client.backups.transfer.exporter import export_file
from dynamo_client.backups.transfer.importer import import_file
from dynamo_client.backups.transfer.json_format import STANDARD, can_resume, partial
from dynamo_client.backups.transfer.reader import ImportOptions
from dynamo_client.cli.application import TableName, app, run, told_errors
from dynamo_client.cli.input import standard_input
from dynamo_client.cli.output import DONE, tell
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database

ExportFile = Annotated[
    str,
    typer.Argument(
        metavar="FILE",
        help=".jsonl, .json, .csv, .tsv or .parquet, optionally with .gz; - for stdout.",
    ),
]
ImportFile = Annotated[
    str,
    typer.Argument(
        metavar="FILE",
        help="JSON Lines, JSON, CSV, TSV, XLSX, Parquet or a DynamoDB export; - for stdin.",
    ),
]


@app.command(name="export")
def export_(
    context: typer.Context,
    table: TableName,
    file: ExportFile,
    resume: Annotated[
        bool, typer.Option("--resume", help="Go on where an earlier one was cut off.")
    ] = False,
) -> None:
    """Write all items of a table to a file; writes go on meanwhile."""

    async def act(db: Database) -> CommandResult:
        if context.obj.json and file == STANDARD:
            raise InvalidRequest("with --json stdout holds one object; name a file")
        db.view().table(table)
        said = Progress(sayer(context), "items")
        try:
            await export_file(db, table, file, resume, said)
        except BaseException:
            if can_resume(file) and partial(file).exists():
                tell((), (f"stopped after {said.count:,} items; --resume goes on",))
            raise
        return _told({"table": table, "file": file, "items": said.count}, file == STANDARD)

    run(context, act)


@app.command(name="import")
def import_(
    context: typer.Context,
    table: TableName,
    file: ImportFile,
    skip: Annotated[int, typer.Option(min=0, metavar="N", help="Leave out the first N rows.")] = 0,
    key: Annotated[
        str | None,
        typer.Option(metavar="FIELD", help="Store each whole record under this field's value."),
    ] = None,
    sort_key: Annotated[
        str | None, typer.Option(metavar="FIELD", help="The field that holds the sort key.")
    ] = None,
    encoding: Annotated[
        str | None, typer.Option(metavar="NAME", help="The text encoding (default: detected).")
    ] = None,
    ignore_ttl: Annotated[
        bool, typer.Option("--ignore-ttl", help="Ignore the expiry times in the file.")
    ] = False,
) -> None:
    """Write all items of a file to a table, in the place of what is there."""
    options = ImportOptions(skip, key, sort_key, encoding, ignore_ttl)
    if file == STANDARD:
        with told_errors(context):
            standard_input("lines of JSON")

    async def act(db: Database) -> CommandResult:
        db.view().table(table)
        said = Progress(sayer(context), "items")
        try:
            items = await import_file(db, table, file, options, said)
        except BaseException as error:
            if said.count or not isinstance(error, InvalidRequest):
                tell((), (f"stopped; go on with --skip {skip + said.count}",))
            raise
        return _told({"table": table, "file": file, "items": items}, False)

    run(context, act)


def _told(told: dict[str, object], quiet: bool) -> CommandResult:
    """`quiet`: stdout is full of items."""
    line = f"{told['items']:,} items"
    return CommandResult(DONE, told, [] if quiet else [line], (line,) if quiet else ())


def sayer(context: typer.Context) -> Callable[[str], None]:
    """How progress is told: on stderr, and not to machines."""
    return lambda line: None if context.obj.json else tell((), (line,))
