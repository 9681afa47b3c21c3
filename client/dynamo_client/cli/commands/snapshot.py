"""`dynamo snapshot` and `dynamo restore`: all of a cluster in a directory, and into a new one."""

from typing import Annotated

import typer

from dynamo_client.backups.progress import Progress
from dynamo_client.backups.restorer import restore
from dynamo_client.backups.snapshot_writer import take
from dynamo_client.cli.application import app, run
from dynamo_client.cli.commands.export import sayer
from dynamo_client.cli.output import DONE, NOT_APPLIED
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database

Directory = Annotated[str, typer.Argument(metavar="DIR", help="Where it is.")]


@app.command(name="snapshot")
def snapshot_(context: typer.Context, directory: Directory) -> None:
    """Keep all that the cluster holds now in a new directory, while it serves."""

    async def act(db: Database) -> CommandResult:
        made = await take(db, directory, Progress(sayer(context), "items"))
        told = {"directory": directory, "items": made.items, "bytes": made.bytes}
        notes = [f"without all of {node}: {why}" for node, why in made.lacking.items()]
        lines = [f"{made.items:,} items, {made.bytes:,} bytes"]
        return CommandResult(DONE, {**told, "lacking": made.lacking}, lines, tuple(notes))

    run(context, act)


@app.command(name="restore")
def restore_(context: typer.Context, directory: Directory) -> None:
    """Put a snapshot into a new cluster, of whatever size. Done again it goes on."""

    async def act(db: Database) -> CommandResult:
        made = await restore(db, directory, Progress(sayer(context), "items"))
        items, differing = made.manifest.items, made.differing
        told = {"directory": directory, "items": items, "differing": differing}
        lines = [f"{items:,} items, as of {made.manifest.taken}"]
        if not differing:
            return CommandResult(DONE, told, lines)
        note = f"{len(differing)} partitions hold something else too: somebody writes already"
        return CommandResult(NOT_APPLIED, told, lines, (note,))

    run(context, act)
