"""`dynamo snapshot` and `dynamo restore`."""

from typing import Annotated

import typer

from dynamo_client.backups.progress import Progress
from dynamo_client.backups.restorer import restore
from dynamo_client.backups.snapshot_writer import take_snapshot
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import progress_reporter, run
from dynamo_client.database import Database

Directory = Annotated[str, typer.Argument(metavar="DIR", help="The snapshot directory.")]


@app.command(name="snapshot")
def snapshot_(context: typer.Context, directory: Directory) -> None:
    """Write an online snapshot of the cluster to a new directory."""

    async def action(db: Database) -> CommandResult:
        manifest = await take_snapshot(db, directory, Progress(progress_reporter(context), "items"))
        report = {"directory": directory, "items": manifest.items, "bytes": manifest.bytes}
        notes = [
            f"incomplete data from {node}: {reason}" for node, reason in manifest.lacking.items()
        ]
        lines = [f"{manifest.items:,} items, {manifest.bytes:,} bytes"]
        return CommandResult(DONE, {**report, "lacking": manifest.lacking}, lines, tuple(notes))

    run(context, action)


@app.command(name="restore")
def restore_(context: typer.Context, directory: Directory) -> None:
    """Restore a snapshot into a new cluster of any size. Run it again to resume."""

    async def action(db: Database) -> CommandResult:
        restored = await restore(db, directory, Progress(progress_reporter(context), "items"))
        items, differing = restored.manifest.items, restored.differing
        report = {"directory": directory, "items": items, "differing": differing}
        lines = [f"{items:,} items, as of {restored.manifest.taken}"]
        if not differing:
            return CommandResult(DONE, report, lines)
        note = f"{len(differing)} partitions differ from the snapshot; a client is already writing"
        return CommandResult(NOT_APPLIED, report, lines, (note,))

    run(context, action)
