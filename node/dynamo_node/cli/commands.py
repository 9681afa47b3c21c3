"""The commands and options of `dynamo-node`."""

import os
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from dynamo.config import (
    NODES_MAX,
    ClusterConfig,
    SecurityConfig,
    builtin,
    parse_region_names,
)
from dynamo.toolkit.terminal.help import group_commands
from dynamo.wire.version import version_of
from dynamo_node.cli.certs import certs_app
from dynamo_node.cli.keys import keys_app
from dynamo_node.cli.run import AllowUnauthenticated, run
from dynamo_node.config.loader import load
from dynamo_node.recovery.commands import recover, verify
lazy from dynamo_node.config.renderer import render
lazy from dynamo_node.local.secure import secure_config
lazy from dynamo_node.local.up import UpOptions
lazy from dynamo_node.local.up import up as run_cluster
lazy from dynamo_node.local.wan import add_wan_delay

app = typer.Typer(
    name="dynamo-node",
    cls=group_commands(
        {
            "Run nodes": ("up", "run"),
            "Security": ("certs", "keys"),
            "Offline maintenance": ("verify", "recover"),
        }
    ),
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


def _print_version(context: typer.Context, requested: bool) -> None:
    if requested and not context.resilient_parsing:  # as it is during shell completion
        typer.echo(version_of("dynamo-node"))
        raise typer.Exit


@app.callback()
def options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Show the version and exit."
        ),
    ] = False,
) -> None:
    """Run and maintain dynamo-kv storage nodes."""


@app.command()
def up(
    nodes: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=NODES_MAX,
            help="Number of nodes (per region), named n1, n2, … "
            "[default: 3, or more if DATA has them]",
        ),
    ] = None,
    data: Annotated[
        Path, typer.Option(help="Data directory, with one subdirectory per node.")
    ] = Path("data"),
    port: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=65_535,
            help="Base port. Node i listens on PORT+i-1, gRPC +100, metrics +200. [default: 7400]",
        ),
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(help="Configuration file; replaces --nodes, --regions and --port."),
    ] = None,
    ready_file: Annotated[
        Path | None,
        typer.Option(help="Write addresses and pids here as JSON when ready; removed on exit."),
    ] = None,
    restart: Annotated[
        bool, typer.Option("--restart/--no-restart", help="Restart nodes that exit.")
    ] = True,
    verbose: Annotated[
        bool, typer.Option("--verbose", help="On a terminal, show all events, not only warnings.")
    ] = False,
    quiet: Annotated[
        bool, typer.Option("--quiet", help="Show only warnings, also without a terminal.")
    ] = False,
    secure: Annotated[
        bool,
        typer.Option(
            "--secure", help="Turn on every protection, with new secrets in DATA. It stays on."
        ),
    ] = False,
    dynamodb_port: Annotated[
        int | None,
        typer.Option(min=1, max=65_535, help="Also serve the DynamoDB API on this loopback port."),
    ] = None,
    dynamodb_cors_origin: Annotated[
        list[str] | None,
        typer.Option(
            metavar="ORIGIN",
            help="Let web pages from this origin call the DynamoDB API; repeatable.",
        ),
    ] = None,
    print_config: Annotated[
        bool, typer.Option("--print-config", help="Print the configuration and exit.")
    ] = False,
    regions: Annotated[
        str | None,
        typer.Option(
            metavar="NAME[,…]",
            help="Run these regions, such as eu,us,ap, with nodes named eu1, eu2, … and the "
            "tables replicated across them.",
        ),
    ] = None,
    wan_ms: Annotated[
        float | None,
        typer.Option(metavar="RTT", help="Add this round-trip time between regions, in ms."),
    ] = None,
    grow: Annotated[
        bool,
        typer.Option(
            "--grow",
            help="Add the nodes that DATA lacks, and copy the tables that were on every node to up "
            "to three. An embedded store becomes a cluster.",
        ),
    ] = False,
    exchange_interval_ms: Annotated[
        int | None,
        typer.Option(min=1, help="Anti-entropy interval; replaces timing.exchange_interval_ms."),
    ] = None,
    allow_unauthenticated: AllowUnauthenticated = False,
) -> None:
    """Run a cluster on this machine until Ctrl-C or SIGTERM.

    Data is kept between runs. Exit status: 0 clean stop, 1 failure, 2 invalid usage.
    """
    if quiet and verbose:
        raise typer.BadParameter("cannot be combined with --verbose", param_hint="--quiet")
    cluster = _choose_config(nodes, regions, data, port, config)
    if wan_ms is not None:
        cluster = add_wan_delay(cluster, wan_ms)
    if exchange_interval_ms is not None:
        timing = replace(cluster.timing, exchange_interval_ms=exchange_interval_ms)
        cluster = replace(cluster, timing=timing)
    if secure:
        if cluster.security != SecurityConfig():
            raise typer.BadParameter(f"{config} has its own `security`", param_hint="--secure")
        cluster = secure_config(cluster, data)
    if print_config:
        typer.echo(render(cluster), nl=False)
        return
    origins = tuple(dynamodb_cors_origin or ())
    if origins and dynamodb_port is None:
        raise typer.BadParameter("needs --dynamodb-port", param_hint="--dynamodb-cors-origin")
    chosen = UpOptions(
        cluster, data, ready_file, restart, verbose, dynamodb_port, origins, grow, quiet, config
    )
    raise typer.Exit(run_cluster(replace(chosen, allows_unauthenticated=allow_unauthenticated)))


app.command()(run)
app.command()(verify)
app.command()(recover)
app.add_typer(certs_app)
app.add_typer(keys_app)


def _choose_config(
    nodes: int | None, regions: str | None, data: Path, port: int | None, config: Path | None
) -> ClusterConfig:
    if config is None:
        names = () if regions is None else parse_region_names("--regions", regions)
        saved = load(file) if os.path.isfile(file := data / "cluster.yml") else None
        stored = len(saved.nodes) if saved and not (names or saved.regions) else 0
        chosen = builtin(nodes or max(3, stored), str(data), port or 7400, regions=names)
        if saved is None:
            return chosen
        # Q is fixed at creation, and a stored table keeps its kind of quorum.
        kept = {each.name: each for each in saved.tables}
        tables = tuple(
            replace(each, sloppy=kept.get(each.name, each).sloppy, pr=kept.get(each.name, each).pr)
            for each in chosen.tables
        )
        return replace(chosen, partitions=saved.partitions, tables=tables)
    if (nodes, regions, port) != (None, None, None):
        raise typer.BadParameter(
            "cannot be combined with --nodes, --regions or --port; set those in the file",
            param_hint="--config",
        )
    return load(config)
