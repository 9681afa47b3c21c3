"""The command `dynamo-node run`."""

import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dynamo.config import parse_workers
from dynamo.model.workers import index_of, node_of
from dynamo_node.config.loader import load
from dynamo_node.runtime.importing import importing_server

if TYPE_CHECKING:
    from dynamo_node.observability.logs import LogFormat, LogLevel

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

    # Imported late: only this command needs the servers.
    with importing_server():
        from dynamo.toolkit.process.liveness import find_timer
        from dynamo_node.runtime.auto_start import AutoOptions, check_options
        from dynamo_node.runtime.daemon import serve
        from dynamo_node.runtime.join import add_joining_node
        from dynamo_node.runtime.run import RunOptions
        from dynamo_node.runtime.run import run as run_node

    if join is not None:
        cluster = add_joining_node(cluster, name, address, region=region)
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
        sys.exit(run_node(options, partial(serve_watched, auto=how)))
    sys.exit(run_node(options, partial(serve_watched, join=join)))
