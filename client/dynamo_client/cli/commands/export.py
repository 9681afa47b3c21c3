"""`dynamo export` and `dynamo import`."""

import sys
from typing import Annotated

import typer

from dynamo.errors import InvalidRequest
from dynamo.toolkit.terminal.output_thread import drain_output
from dynamo_client.cli.application import app
from dynamo_client.cli.input import open_stdin
from dynamo_client.cli.output import DONE, print_text
from dynamo_client.cli.parameters import Encoding, TableName
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import exit_on_error, progress_reporter, run
from dynamo_client.database import Database
from dynamo_client.table_kinds import find_model
from dynamo_client.transfer.column_types import parse_type_options
from dynamo_client.transfer.export_files import STDIO, can_resume, partial_path
from dynamo_client.transfer.exporter import export_file
from dynamo_client.transfer.import_report import ImportReport
from dynamo_client.transfer.importer import import_file
from dynamo_client.transfer.progress import CONCURRENT_ROWS, Progress
from dynamo_client.transfer.reader import ImportOptions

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
        help="JSON Lines, JSON, CSV, TSV, XLSX, a Parquet file or folder, or a DynamoDB export; "
        "- for stdin.",
    ),
]


@app.command(name="export")
def export_(
    context: typer.Context,
    table: TableName,
    file: ExportFile,
    resume: Annotated[bool, typer.Option("--resume", help="Resume an interrupted export.")] = False,
) -> None:
    """Export a table's items and expiry times to a file."""

    async def action(db: Database) -> CommandResult:
        if context.obj.json and file == STDIO:
            raise InvalidRequest("--json cannot share stdout with the export; name a file")
        if file == STDIO and sys.stdout is None:
            raise InvalidRequest("standard output is closed; pipe or redirect it, or name a file")
        if not await find_model(db, table):
            db.view().table(table)
        progress = Progress(progress_reporter(context), "items")
        try:
            await export_file(db, table, file, resume, progress)
        except BaseException:
            if can_resume(file) and partial_path(file).exists():
                print_text((), (f"stopped after {progress.count:,} items; continue with --resume",))
            raise
        return _summarize({"table": table, "file": file, "items": progress.count}, file == STDIO)

    run(context, action)


@app.command(name="import")
def import_(
    context: typer.Context,
    table: TableName,
    file: ImportFile,
    skip: Annotated[int, typer.Option(min=0, metavar="N", help="Skip the first N rows.")] = 0,
    key: Annotated[
        str | None,
        typer.Option(
            metavar="FIELD", help="Store each whole record under this field, such as id or user.id."
        ),
    ] = None,
    sort_key: Annotated[
        str | None, typer.Option(metavar="FIELD", help="The field that holds the sort key.")
    ] = None,
    types: Annotated[
        list[str] | None,
        typer.Option(
            "--type",
            metavar="COLUMN=TYPE",
            help="The type of a CSV or XLSX column: text, bool, int, float, decimal, date or "
            "datetime. Repeatable.",
        ),
    ] = None,
    encoding: Encoding = "utf-8",
    ignore_ttl: Annotated[
        bool, typer.Option("--ignore-ttl", help="Ignore the expiry times in the file.")
    ] = False,
    keep_totals: Annotated[
        bool, typer.Option("--keep-totals", help="Import rows that may hold totals or units.")
    ] = False,
    skip_totals: Annotated[
        bool, typer.Option("--skip-totals", help="Leave out rows that may hold totals or units.")
    ] = False,
    keep_last: Annotated[
        bool, typer.Option("--keep-last", help="Of different rows with one key, keep the last.")
    ] = False,
    rows: Annotated[
        str | None,
        typer.Option(
            metavar="PATH",
            help="The JSON array of rows, or the object that has them by id, such as data.items; "
            ". is the whole document (default: detected).",
        ),
    ] = None,
    skip_invalid: Annotated[
        bool, typer.Option("--skip-invalid", help="Import the valid rows even if others are not.")
    ] = False,
    dry_run: Annotated[
        bool,
        typer.Option("--dry-run", help="Check and print the rows as JSON lines; import nothing."),
    ] = False,
) -> None:
    """Import a file, replacing items with the same keys."""
    with exit_on_error(context):
        options = ImportOptions(
            skip=skip,
            key=key,
            sort_key=sort_key,
            encoding=encoding,
            ignore_ttl=ignore_ttl,
            keep_totals=keep_totals,
            rows=rows,
            skip_invalid=skip_invalid,
            dry_run=dry_run,
            skip_totals=skip_totals,
            types=parse_type_options(types or ()),
            keep_last=keep_last,
        )
        if file == STDIO:
            open_stdin("lines of JSON")

    async def action(db: Database) -> CommandResult:
        if not await find_model(db, table):
            db.view().table(table)
        progress = Progress(progress_reporter(context), "items")
        report = ImportReport(position=skip)
        preview = None if context.obj.json else _print_rows
        try:
            items = await import_file(db, table, file, options, progress, report, preview)
        except BaseException as error:
            has_begun = progress.count or report.is_at_bad_row or report.is_writing
            if not dry_run and (has_begun or not isinstance(error, InvalidRequest)):
                print_text((), _describe_stop(report))
            raise
        summary = {"table": table, "file": file, "items": items}
        if skip_invalid:
            summary["invalid"] = report.invalid
        if dry_run:
            note = f"{items:,} items; dry run, nothing was written"
            return CommandResult(DONE, summary | {"dry_run": True}, [], (note,))
        return _summarize(summary, False)

    run(context, action)


async def _print_rows(lines: list[str]) -> None:
    print_text(["\n".join(lines)])
    await drain_output()


def _describe_stop(report: ImportReport) -> tuple[str, ...]:
    done = (
        f"items written: {report.created:,} new "
        f"and {report.replaced:,} replaced; {report.unchanged:,} were unchanged"
    )
    if report.is_writing:
        done += f"; up to {CONCURRENT_ROWS} more may have been written"
    resume = f"stopped; continue with --skip {report.position}"
    if not report.is_at_bad_row:
        return done, resume
    past = f"--skip {report.position + 1} or --skip-invalid"
    return done, f"correct the invalid row first, or leave it out with {past}", resume


def _summarize(report: dict[str, object], quiet: bool) -> CommandResult:
    """`quiet` sends the summary to stderr, because stdout has the items."""
    line = f"{report['items']:,} items"
    return CommandResult(DONE, report, [] if quiet else [line], (line,) if quiet else ())
