"""The command line of `dynamo-shop`: what may be said and what it means."""

from importlib import metadata
from typing import Annotated

import typer

from dynamo_shop.cli.demo import demo, learn
from dynamo_shop.cli.options import (
    Listen,
    MetricsPort,
    PeerOptions,
    Port,
    ReadyFile,
    Seeds,
    log_as_json,
    peers_of,
)
from dynamo_shop.cli.payment import provider, replay, vault
from dynamo_shop.cli.rebuild import rebuild
from dynamo_shop.cli.up import sink, up
from dynamo_shop.runtime.process import run_server
from dynamo_shop.runtime.serve import ServeOptions
from dynamo_shop.runtime.serve import serve as run_services
from dynamo_shop.runtime.service import Service
from dynamo_shop.services import ELSEWHERE, SERVICES

ABOUT = "E-commerce services on a dynamo-kv cluster, over gRPC."

app = typer.Typer(
    name="dynamo-shop",
    help=ABOUT,
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


def _say_version(asked: bool) -> None:
    if asked:
        typer.echo(f"dynamo-shop {metadata.version('dynamo-kv')}")
        raise typer.Exit


@app.callback(help=ABOUT)
def shop(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_say_version, is_eager=True, help="Say which version this is."
        ),
    ] = False,
) -> None:
    """Every command stands on its own."""


@app.command()
def serve(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="NAME", help=f"Which services: {', '.join(SERVICES)}. All."),
    ] = None,
    peer: PeerOptions = None,
    seeds: Seeds = "127.0.0.1:7400",
    host: Listen = "127.0.0.1",
    port: Port = 7900,
    ready_file: ReadyFile = None,
    metrics_port: MetricsPort = None,
) -> None:
    """Serve some services, or all, in one process until Ctrl-C or SIGTERM.

    Tables that they need and the cluster does not have are created.
    """
    log_as_json()
    services = [_service(name) for name in names or SERVICES]
    others = {**ELSEWHERE, **peers_of(peer)}
    run_server(
        run_services(ServeOptions(services, seeds, host, port, others, ready_file, metrics_port))
    )


for command in (up, demo, learn, sink, vault, provider, replay, rebuild):
    app.command()(command)


def _service(name: str) -> Service:
    if name not in SERVICES:
        raise typer.BadParameter(f"no service is called {name!r}; there are {', '.join(SERVICES)}")
    return SERVICES[name]
