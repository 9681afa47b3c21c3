"""The commands that run a whole shop on this machine, and the mail server of one."""

from pathlib import Path
from typing import Annotated

import typer

from dynamo_shop.cli.options import Listen, Port, ReadyFile
from dynamo_shop.local.plan import APART_MAX, PORT_MAX, PORT_MIN, USUAL_DIRECTORY, USUAL_PORT, Plan
from dynamo_shop.local.run import UpOptions
from dynamo_shop.local.run import up as run_shop
from dynamo_shop.runtime.process import run_server
from dynamo_shop.services import SERVICES
from dynamo_shop.simulated.sink.server import serve_mailbox

STOCK_MAX = 1_000_000_000


def up(
    port: Annotated[
        int,
        typer.Option(min=PORT_MIN, max=PORT_MAX, help="Of all services; the rest is around it."),
    ] = USUAL_PORT,
    data: Annotated[
        Path, typer.Option(help="Directory of everything that is kept.")
    ] = USUAL_DIRECTORY,
    stock: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=STOCK_MAX,
            help="Have so many of each product. [default: plenty of what is new]",
        ),
    ] = None,
    apart: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Run this service also in a process of its own, which the others use: to kill it.",
        ),
    ] = None,
    ready_file: Annotated[
        Path | None,
        typer.Option(help="Written when the shop is open: one JSON object; removed at the end."),
    ] = None,
    verbose: Annotated[
        bool, typer.Option("--verbose", help="All that is logged, not warnings only.")
    ] = False,
) -> None:
    """Open a whole shop on this machine: store, services, vault, payment provider and mails.

    What dies is started again. Ctrl-C stops everything; the data is found again next time.
    """
    names = tuple(dict.fromkeys(apart or ()))
    if unknown := [name for name in names if name not in SERVICES]:
        raise typer.BadParameter(f"{unknown[0]!r} is none of {', '.join(SERVICES)}")
    if len(names) > APART_MAX:
        raise typer.BadParameter(f"{len(names)} services apart are more than {APART_MAX}")
    plan = Plan(port, data.absolute(), names)
    raise typer.Exit(run_shop(UpOptions(plan, stock, ready_file, verbose)))


def sink(
    directory: Annotated[Path, typer.Option(help="Where mails are kept.")] = Path("mails"),
    host: Listen = "127.0.0.1",
    port: Port = 7903,
    ready_file: ReadyFile = None,
) -> None:
    """Play the mail server: keep every mail as one file, however often it comes."""
    run_server(serve_mailbox(directory, host, port, ready_file))
