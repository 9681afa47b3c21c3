"""The `up` and `sink` commands."""

import os
from pathlib import Path
from typing import Annotated

import typer

from dynamo.toolkit.process.exposure import check_unauthenticated_listener
from dynamo_shop.cli.options import (
    AllowUnauthenticated,
    Listen,
    Port,
    ReadyFile,
    check_address,
    find_service,
    parse_regions,
)
from dynamo_shop.runtime.hosting.process import run_server
from dynamo_shop.tools.local.plan import (
    APART_MAX,
    DEFAULT_DIRECTORY,
    DEFAULT_PORT,
    PORT_MAX,
    PORT_MIN,
    ShopLayout,
)
from dynamo_shop.tools.local.run import UpOptions
from dynamo_shop.tools.local.run import up as run_shop
from dynamo_shop.tools.simulated.sink.server import WebhookSink, serve_mailbox

STOCK_MAX = 1_000_000_000


def up(
    port: Annotated[
        int,
        typer.Option(min=PORT_MIN, max=PORT_MAX, help="Service port; other ports derive from it."),
    ] = DEFAULT_PORT,
    data: Annotated[Path, typer.Option(help="Data directory.")] = DEFAULT_DIRECTORY,
    stock: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=STOCK_MAX,
            help="Set each sample product's stock. [default: 1,000,000, new products only]",
        ),
    ] = None,
    apart: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="Route this service to a separate process, so that it can be killed alone.",
        ),
    ] = None,
    ready_file: Annotated[
        Path | None,
        typer.Option(help="Write the addresses here as JSON when ready; removed on exit."),
    ] = None,
    verbose: Annotated[
        bool, typer.Option("--verbose", help="Show all log events, not only warnings.")
    ] = False,
    secure: Annotated[
        bool,
        typer.Option(
            "--secure",
            help="Use mutual TLS, a store user per service and encryption at rest. The data "
            "directory stays secured.",
        ),
    ] = False,
    smtp: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT",
            help="Send emails through this server instead of saving them. Needs DYNAMO_MAIL_FROM; "
            "the DYNAMO_SMTP_ variables set the login and TLS.",
        ),
    ] = None,
    regions: Annotated[
        str | None,
        typer.Option(
            metavar="NAME[,…]",
            help="Run three store nodes in each of these regions, such as eu,us,ap. The services "
            "use them in this order. The data directory keeps its regions.",
        ),
    ] = None,
    wan_ms: Annotated[
        float | None,
        typer.Option(min=0, metavar="RTT", help="Add this round-trip time between regions, in ms."),
    ] = None,
    seeds: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT[,…]",
            help="Use this running cluster instead of starting a store. The data directory keeps "
            "its seeds.",
        ),
    ] = None,
) -> None:
    """Run a complete shop on this machine.

    Starts the store, services, gateway, vault, payment provider and mail sink, and restarts any
    that exit. Ctrl-C stops them all; the data is kept. The DYNAMO_STRIPE_ variables make it take
    payments with Stripe.
    """
    names = tuple(find_service(name).name for name in dict.fromkeys(apart or ()))
    if len(names) > APART_MAX:
        raise typer.BadParameter(f"--apart accepts at most {APART_MAX} services, got {len(names)}")
    if smtp is not None:
        check_address(smtp, "--smtp")
        if not os.environ.get("DYNAMO_MAIL_FROM"):
            raise typer.BadParameter("--smtp needs a sender; set DYNAMO_MAIL_FROM to its address")
    plan = ShopLayout(port, data.absolute(), names, mail_server=smtp, wan_ms=wan_ms)
    if regions is None and plan.regions_file.exists():
        regions = plan.regions_file.read_text()
    if wan_ms is not None and regions is None:
        raise typer.BadParameter("--wan-ms needs --regions")
    plan = plan._replace(regions=parse_regions(regions))
    plan = plan._replace(secure=secure or plan.credentials.exists())
    if seeds is None and plan.seeds_file.exists():
        seeds = plan.seeds_file.read_text()
    if seeds is not None:
        plan = _use_cluster(plan, seeds)
    raise typer.Exit(run_shop(UpOptions(plan, stock, ready_file, verbose)))


def _use_cluster(plan: ShopLayout, seeds: str) -> ShopLayout:
    addresses = tuple(each.strip() for each in seeds.split(","))
    for address in addresses:
        check_address(address, "--seeds")
    if plan.store.exists():
        raise typer.BadParameter(
            f"the shop in {plan.directory} has its own store; omit --seeds, or change --data"
        )
    if plan.secure or plan.regions:
        raise typer.BadParameter(
            "--secure and --regions need the shop's own store; omit --seeds, or use `serve`"
        )
    return plan._replace(seeds=addresses)


def sink(
    directory: Annotated[Path, typer.Option(help="Directory for emails.")] = Path("mails"),
    host: Listen = "127.0.0.1",
    port: Port = 7903,
    allow_unauthenticated: AllowUnauthenticated = False,
    ready_file: ReadyFile = None,
    webhook_port: Annotated[
        int | None,
        typer.Option(min=1, max=65_535, help="Also receive SMS and push webhooks on this port."),
    ] = None,
    webhook_directory: Annotated[Path, typer.Option(help="Directory for webhooks.")] = Path(
        "webhooks"
    ),
    webhook_key: Annotated[
        Path, typer.Option(help="File with the key that signs webhooks; created if missing.")
    ] = Path("webhook.key"),
) -> None:
    """Run an SMTP server that saves each email as a file."""
    check_unauthenticated_listener(
        host,
        is_allowed=allow_unauthenticated,
        problem="the sink has no authentication, so anyone who reaches it can store emails",
        remedy="use a real mail server",
    )
    webhooks = WebhookSink(webhook_port, webhook_directory, webhook_key) if webhook_port else None
    run_server(serve_mailbox(directory, host, port, ready_file, webhooks))
