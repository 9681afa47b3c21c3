"""The commands and options of `dynamo-node`."""

import os
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from dynamo.config import (
    NODES_MAX,
    ClusterConfig,
    SecurityConfig,
    builtin,
    parse_region_names,
    parse_workers,
)
from dynamo.model.workers import index_of, node_of
from dynamo.toolkit.terminal.help import group_commands
from dynamo.wire.version import version_of
from dynamo_node.cli.certs import certs_app
from dynamo_node.cli.keys import keys_app
from dynamo_node.config.loader import load
from dynamo_node.config.renderer import render
from dynamo_node.local.secure import secure_config
from dynamo_node.local.up import UpOptions
from dynamo_node.local.up import up as run_cluster
from dynamo_node.local.wan import add_wan_delay
from dynamo_node.observability.logs import LogFormat, LogLevel
from dynamo_node.recovery.commands import recover, verify
from dynamo_node.runtime.join import add_joining_node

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


Bootstrap = Annotated[
    bool,
    typer.Option(
        "--bootstrap",
        help="Start a new cluster: treat an empty directory as complete, unless a peer knows an "
        "earlier disk of this node. "
        "Without this flag, an empty node first rebuilds from its peers.",
    ),
]
Auto = Annotated[
    bool,
    typer.Option(
        "--auto",
        help="Safe on every start. An empty node founds the cluster if all nodes in --config are "
        "empty; otherwise it rebuilds, or joins by itself. With --join it never founds.",
    ),
]
Zone = Annotated[
    str, typer.Option(metavar="Z", help="With --auto: the zone in which this node enters the ring.")
]
Host = Annotated[
    str,
    typer.Option(
        metavar="H",
        envvar="DYNAMO_NODE_HOST",
        help="With --auto: the host with which this node enters the ring.",
    ),
]
JoinRegion = Annotated[
    str,
    typer.Option(
        metavar="R",
        envvar="DYNAMO_NODE_REGION",
        help="With --join: the region of a node for which --config names none.",
    ),
]
JoinSeed = Annotated[
    str | None,
    typer.Option(
        metavar="HOST:PORT[,…]",
        envvar="DYNAMO_NODE_JOIN",
        help="Members of a running cluster to join; finish with `dynamo member commit join`. "
        "List several, in case one is unavailable.",
    ),
]
WaitForCommit = Annotated[
    bool,
    typer.Option(
        "--wait-for-commit",
        envvar="DYNAMO_NODE_WAIT_FOR_COMMIT",
        help="With --join: a new node waits for `dynamo member commit`, even with --auto.",
    ),
]
NodeAddress = Annotated[
    str, typer.Option(metavar="HOST:PORT", help="Address of a joining node not listed in --config.")
]
AllowUnauthenticated = Annotated[
    bool,
    typer.Option(
        "--allow-unauthenticated",
        envvar="DYNAMO_NODE_ALLOW_UNAUTHENTICATED",
        help="Trust the network: listen beyond loopback without authenticating clients. Anyone "
        "who reaches a port can read and delete every table.",
    ),
]
UpgradeWithout = Annotated[
    str,
    typer.Option(
        metavar="NODE[,…]",
        envvar="DYNAMO_NODE_UPGRADE_WITHOUT",
        help="With data from before the last release: do not wait for these nodes, which cannot "
        "start. They can return only on the new release.",
    ),
]

Workers = Annotated[
    str | None,
    typer.Option(
        metavar="N|auto",
        envvar="DYNAMO_NODE_WORKERS",
        help="Override the number of worker processes; auto is one per core.",
    ),
]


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


@app.command()
def run(
    config: Annotated[Path, typer.Option(help="Configuration file (cluster.yml).")],
    name: Annotated[str, typer.Option(help="Name of the node to run.")],
    auto: Auto = False,
    bootstrap: Bootstrap = False,
    join: JoinSeed = None,
    address: NodeAddress = "",
    zone: Zone = "",
    host: Host = "",
    region: JoinRegion = "",
    workers: Workers = None,
    data: Annotated[Path | None, typer.Option(help="Override the node's data directory.")] = None,
    cluster_id: Annotated[
        str | None, typer.Option(metavar="HEX", help="Override the cluster id.")
    ] = None,
    log_format: Annotated[
        str, typer.Option(metavar="auto|json|text", help="auto: text on a terminal, else json.")
    ] = "auto",
    log_level: Annotated[
        str, typer.Option(metavar="debug|info|warning", help="Minimum log level.")
    ] = "info",
    watchdog_s: Annotated[
        int | None,
        typer.Option(
            metavar="SECONDS",
            min=1,
            max=86_400,
            envvar="DYNAMO_NODE_WATCHDOG_S",
            help="Exit if the node hangs this long, for a supervisor that only restarts on exit.",
        ),
    ] = None,
    lifeline_fd: Annotated[int | None, typer.Option(hidden=True)] = None,
    wait_for_commit: WaitForCommit = False,
    allow_unauthenticated: AllowUnauthenticated = False,
    upgrade_without: UpgradeWithout = "",
) -> None:
    """Run one node in the foreground; SIGTERM drains and stops it."""
    formats: dict[str, LogFormat] = {"auto": "auto", "json": "json", "text": "text"}
    if log_format not in formats:
        raise typer.BadParameter("must be auto, json or text", param_hint="--log-format")
    levels: dict[str, LogLevel] = {"debug": "debug", "info": "info", "warning": "warning"}
    if log_level not in levels:
        raise typer.BadParameter("must be debug, info or warning", param_hint="--log-level")
    if auto and bootstrap:
        raise typer.BadParameter("cannot be combined with --auto", param_hint="--bootstrap")
    if (zone or host) and not auto:
        raise typer.BadParameter("needs --auto", param_hint="--zone" if zone else "--host")
    if region and join is None:
        raise typer.BadParameter("needs --join", param_hint="--region")
    if wait_for_commit and join is None:
        raise typer.BadParameter("needs --join or DYNAMO_NODE_JOIN", param_hint="--wait-for-commit")
    if index_of(name):
        raise typer.BadParameter(f"names a worker; run {node_of(name)}", param_hint="--name")
    count = None if workers is None else parse_workers("--workers", workers)
    cluster = load(config)
    if join is not None:
        cluster = add_joining_node(cluster, name, address, region=region)

    # Imported late: only this command needs the servers.
    from dynamo.toolkit.process.liveness import find_timer
    from dynamo_node.runtime.auto_start import AutoOptions, check_options
    from dynamo_node.runtime.daemon import serve
    from dynamo_node.runtime.run import RunOptions
    from dynamo_node.runtime.run import run as run_node

    options = RunOptions(
        config=cluster,
        name=name,
        bootstrap=bootstrap,
        data=data,
        cluster_id=cluster_id,
        lifeline_fd=lifeline_fd,
        log_format=formats[log_format],
        log_level=levels[log_level],
        join=None if auto else join,
        workers=count,
        allows_unauthenticated=allow_unauthenticated,
    )
    given_up = [each.strip() for each in upgrade_without.split(",") if each]
    serve_watched = partial(
        serve, liveness=find_timer(watchdog_s), file_config=cluster, upgrade_without=given_up
    )
    if auto:
        how = AutoOptions(join or "", zone, host, region, wait_for_commit)
        check_options(how)
        raise typer.Exit(run_node(options, partial(serve_watched, auto=how)))
    raise typer.Exit(run_node(options, partial(serve_watched, join=join)))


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
