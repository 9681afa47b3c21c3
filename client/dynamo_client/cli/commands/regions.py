"""`dynamo region init|add|remove|evict`."""

from collections.abc import Awaitable, Callable
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from dynamo.errors import InvalidRequest
from dynamo.toolkit.process.extras import format_install_line
from dynamo_client.cli import member_change
from dynamo_client.cli.application import app
from dynamo_client.cli.commands.region_status import describe_unshipped, status
from dynamo_client.cli.output import DONE, NOT_APPLIED, print_text
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import choose_change_timeout_ms, run
from dynamo_client.database import Database

region = typer.Typer(help="Show, add, remove and evict regions.", no_args_is_help=True)
app.add_typer(region, name="region")
region.command()(status)

Name = Annotated[str, typer.Argument(metavar="NAME", help="The region's name, such as eu.")]
Wait = Annotated[bool, typer.Option("--wait/--no-wait", help="Wait until the change has finished.")]


@region.command()
def init(context: typer.Context, name: Name) -> None:
    """Make the cluster's nodes its first region. No data moves, and it cannot be undone."""
    _submit(
        context,
        name,
        lambda db: db.init_region(name, timeout_ms=choose_change_timeout_ms(db)),
        exists=True,
        wait=False,
    )


@region.command()
def add(
    context: typer.Context,
    name: Name,
    config: Annotated[
        Path, typer.Option(metavar="FILE", help="A cluster.yml that lists the region's nodes.")
    ],
    wait: Wait = True,
) -> None:
    """Add a region. Start its nodes with `dynamo-node run --join` first.

    No data moves until `dynamo table alter TABLE regions=…` names the region.
    """
    if find_spec("yaml") is None:
        raise InvalidRequest(f"reading cluster.yml needs PyYAML; {format_install_line('node')}")
    from dynamo_client.cli.cluster_file import read_region_nodes

    def submit(db: Database) -> Awaitable[str]:
        return db.add_region(
            name, read_region_nodes(config, name), timeout_ms=choose_change_timeout_ms(db)
        )

    _submit(context, name, submit, exists=True, wait=wait)


@region.command()
def remove(context: typer.Context, name: Name, wait: Wait = True) -> None:
    """Remove a region whose tables have moved. Stop its nodes once this has finished."""

    def submit(db: Database) -> Awaitable[str]:  # the shared tx- tables may have to leave first
        return db.remove_region(name, timeout_ms=member_change.choose_shrink_timeout_ms(db))

    _submit(context, name, submit, exists=False, wait=wait)


@region.command()
def evict(
    context: typer.Context,
    name: Name,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Evict the older of two regions, and drop tables that only NAME stored.",
        ),
    ] = False,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss", help="Continue although tables may lose acknowledged writes."
        ),
    ] = False,
    wait: Wait = False,
) -> None:
    """Permanently remove a lost region, so that the others resume full service.

    Stop its nodes first: writes that they accept are never merged. Local tables lose what the
    region had not replicated (see `dynamo region status`). Global tables lose nothing without
    --accept-loss, and serve requests while they are recopied. Their change streams may end, but
    those of strong tables normally continue if they catch up before any restart or further change.
    """

    async def submit(db: Database) -> str:
        losses = await describe_unshipped(db, name)
        text = await db.evict_region(
            name, force=force, accept_loss=accept_loss, timeout_ms=choose_change_timeout_ms(db)
        )
        print_text((), losses)
        return text

    _submit(context, name, submit, exists=False, wait=wait, follow=member_change.wait_for_copies)


def _submit(
    context: typer.Context,
    name: str,
    submit: Callable[[Database], Awaitable[str]],
    *,
    exists: bool,
    wait: bool,
    follow: Callable[[Database], Awaitable[object]] = member_change.wait_for_completion,
) -> None:
    """`exists` says whether the ring has the region once the change has finished."""

    async def action(db: Database) -> CommandResult:
        text = await submit(db)
        if wait:
            await follow(db)
            await db.tables()
        regions = [each.name for each in db.ring().regions]
        report = {"verdict": "won", "epoch": db.ring().epoch, "text": text, "regions": regions}
        if db.target() is not None:
            note = "the change is under way; follow it with `dynamo transfers --wait`"
            return CommandResult(DONE, report, [text], (note,))
        if (name in regions) != exists:
            return CommandResult(NOT_APPLIED, report, [], ("the change was cancelled",))
        return CommandResult(DONE, report, [text])

    run(context, action)
