"""The `dynamo-shop` command tree and the `serve` command."""

import os
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from importlib import metadata
from pathlib import Path
from typing import Annotated

import typer

from dynamo.toolkit.process.logs import log_as_json
from dynamo.toolkit.terminal.help import group_commands
from dynamo_shop.cli.analytics import analytics
from dynamo_shop.cli.catalog import export_products, import_products, reindex
from dynamo_shop.cli.credentials import credentials
from dynamo_shop.cli.demo import demo
from dynamo_shop.cli.fraud import train_fraud
from dynamo_shop.cli.gateway import gateway, roles
from dynamo_shop.cli.learn import forecast, learn
from dynamo_shop.cli.options import (
    DEFAULT_SEEDS,
    AllowUnauthenticated,
    Listen,
    MetricsPort,
    PeerOptions,
    Port,
    ReadyFile,
    Regions,
    Seeds,
    check_public_url,
    find_service,
    parse_peers,
    parse_regions,
)
from dynamo_shop.cli.payment import provider, replay, vault
from dynamo_shop.cli.rates import rates
from dynamo_shop.cli.rebuild import rebuild
from dynamo_shop.cli.regions import move_tables
from dynamo_shop.cli.restores import mark_restored
from dynamo_shop.cli.up import sink, up
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.hosting.process import run_server
from dynamo_shop.runtime.hosting.serve import ServeOptions, run_services
from dynamo_shop.security.credentials import VARIABLE
from dynamo_shop.services.email.settings import SENDER, MailSettings, SmtpTls
from dynamo_shop.services.notification.webhooks import Webhooks
from dynamo_shop.services.registry import DEFAULT_PEERS, SERVICES
from dynamo_shop.services.shipping.carriers import read_carrier_settings
from dynamo_shop.services.user.mails import PUBLIC_URL

ABOUT = "E-commerce services on a dynamo-kv cluster, over gRPC."

app = typer.Typer(
    name="dynamo-shop",
    cls=group_commands(
        {
            "Try the shop": ("up", "demo"),
            "Run services": ("serve", "gateway", "vault", "credentials"),
            "Analyze sales": ("learn", "forecast", "analytics"),
            "Simulate external systems": ("provider", "sink"),
            "Maintain data": (
                "import",
                "export",
                "rates",
                "roles",
                "replay",
                "rebuild",
                "reindex",
                "move-tables",
                "mark-restored",
                "train-fraud",
            ),
        }
    ),
    help=ABOUT,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


def _print_version(context: typer.Context, requested: bool) -> None:
    if requested and not context.resilient_parsing:  # as it is during shell completion
        typer.echo(f"dynamo-shop {metadata.version('dynamo-kv')}")
        raise typer.Exit


@app.callback(help=ABOUT)
def shop(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version and exit."
        ),
    ] = False,
    credentials_directory: Annotated[
        Path | None,
        typer.Option(
            "--credentials",
            metavar="DIR",
            envvar=VARIABLE,
            help="Certificates and store keys of a secured shop.",
        ),
    ] = None,
) -> None:
    """Apply the global options."""
    if credentials_directory is not None:
        os.environ[VARIABLE] = str(credentials_directory)


@app.command()
def serve(
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="NAME", help=f"Services to run (default: all): {', '.join(SERVICES)}."
        ),
    ] = None,
    peer: PeerOptions = None,
    seeds: Seeds = DEFAULT_SEEDS,
    host: Listen = "127.0.0.1",
    port: Port = 7900,
    allow_unauthenticated: AllowUnauthenticated = False,
    ready_file: ReadyFile = None,
    metrics_port: MetricsPort = None,
    search_index: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            envvar="DYNAMO_SEARCH_INDEX",
            help="Keep the search index here. By default it is built in memory at each start.",
        ),
    ] = None,
    require_address: Annotated[
        bool,
        typer.Option(
            "--require-address",
            envvar="DYNAMO_REQUIRE_ADDRESS",
            help="Reject purchases that omit the address.",
        ),
    ] = False,
    mail_from: Annotated[
        str, typer.Option(envvar="DYNAMO_MAIL_FROM", help="Sender of emails.")
    ] = SENDER,
    public_url: Annotated[
        str,
        typer.Option(
            envvar="DYNAMO_PUBLIC_URL",
            metavar="URL",
            callback=check_public_url,
            help="The storefront's address, for links in emails.",
        ),
    ] = PUBLIC_URL,
    smtp_user: Annotated[
        str | None,
        typer.Option(
            envvar="DYNAMO_SMTP_USER", help="SMTP login; put its password in DYNAMO_SMTP_PASSWORD."
        ),
    ] = None,
    smtp_tls: Annotated[
        SmtpTls,
        typer.Option(
            envvar="DYNAMO_SMTP_TLS",
            help="auto uses STARTTLS if offered, and requires it for a login.",
        ),
    ] = SmtpTls.AUTO,
    smtp_ca: Annotated[
        Path | None,
        typer.Option(envvar="DYNAMO_SMTP_CA", help="CA certificate of the mail server."),
    ] = None,
    carrier_url: Annotated[
        str | None,
        typer.Option(
            envvar="DYNAMO_CARRIER_URL",
            help="Post shipments to this carrier; put the shared secret in DYNAMO_CARRIER_SECRET.",
        ),
    ] = None,
    carrier: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=URL",
            help="Add a carrier for the rate table's routes; put its secret in "
            "DYNAMO_CARRIER_SECRET_NAME. Repeatable.",
        ),
    ] = None,
    simulate_carrier: Annotated[
        bool,
        typer.Option(
            "--simulate-carrier",
            help="For a demo: without --carrier-url, mark shipments delivered on a timer. "
            "Implies --simulate-warehouse.",
        ),
    ] = False,
    simulate_warehouse: Annotated[
        bool,
        typer.Option(
            "--simulate-warehouse",
            envvar="DYNAMO_SIMULATE_WAREHOUSE",
            help="For a demo: pack orders on a timer. Otherwise staff ship them.",
        ),
    ] = False,
    sms_webhook: Annotated[
        str | None,
        typer.Option(envvar="DYNAMO_SMS_WEBHOOK", metavar="URL", help="Post text messages here."),
    ] = None,
    push_webhook: Annotated[
        str | None,
        typer.Option(envvar="DYNAMO_PUSH_WEBHOOK", metavar="URL", help="Post push messages here."),
    ] = None,
    webhook_key: Annotated[
        Path | None,
        typer.Option(envvar="DYNAMO_WEBHOOK_KEY", help="File with the key that signs webhooks."),
    ] = None,
    regions: Regions = None,
) -> None:
    """Run some or all services in one process.

    Creates missing tables, then serves until Ctrl-C or SIGTERM.
    """
    log_as_json()
    services = [find_service(name) for name in names or SERVICES]
    try:
        password = os.environ.get("DYNAMO_SMTP_PASSWORD")
        mail = MailSettings(mail_from, smtp_user, password, smtp_tls, smtp_ca)
        carriers = read_carrier_settings(simulate_carrier, carrier_url, carrier or (), os.environ)
        webhooks = Webhooks({"sms": sms_webhook, "push": push_webhook}, webhook_key)
    except ShopError as error:
        raise typer.BadParameter(str(error)) from None
    options: dict[str, dict[str, object]] = {
        "email": {"settings": mail, "public_url": public_url},
        "user": {"public_url": public_url},
        "search": {"index_directory": search_index},
        "shipping": {"settings": carriers},
        "warehouse": {"is_demo": simulate_warehouse or simulate_carrier},
        "notification": {"webhooks": webhooks},
        "checkout": {"require_address": require_address},
    }
    services = [
        replace(each, make=partial(each.make, **options.get(each.name, {}))) for each in services
    ]
    others = {**DEFAULT_PEERS, **parse_peers(peer)}
    serving = ServeOptions(services, seeds, host, port, others, ready_file, metrics_port)
    serving = serving._replace(regions=parse_regions(regions))
    run_server(run_services(serving, allows_unauthenticated=allow_unauthenticated))


for command in (
    up,
    demo,
    learn,
    forecast,
    sink,
    gateway,
    roles,
    vault,
    credentials,
    provider,
    replay,
    rebuild,
    move_tables,
    mark_restored,
    train_fraud,
):
    app.command()(command)
app.add_typer(analytics)
app.command("import")(import_products)
app.command("export")(export_products)
app.command()(reindex)
app.command()(rates)


@cache
def build_command() -> Callable[..., object]:
    """Build the parser once, so that the processes that `up` forks share it."""
    return typer.main.get_command(app)
