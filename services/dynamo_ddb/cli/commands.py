"""The commands and options of `dynamo-ddb`."""

import asyncio
import ctypes
import gc
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
import uvloop

from dynamo.toolkit.process.logs import log_as_json
from dynamo.toolkit.process.readiness import ReadinessSocket
from dynamo.toolkit.process.signals import stop_signal
from dynamo.toolkit.process.streams import protect_standard_streams
from dynamo.toolkit.process.workers.cores import count_workers
from dynamo.toolkit.process.workers.pool import WORKERS_MAX
from dynamo.toolkit.terminal import escape_controls
from dynamo_client import Database, Tls, connect
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.cli.startup import connect_when_available
from dynamo_ddb.gateway import TIMEOUT_MS, Gateway, Listener, running_gateway
from dynamo_ddb.migration.importer import import_items
from dynamo_ddb.tables.replicas import ReplicaOptions
from dynamo_ddb.workers.roles import FirstWorker, Worker

DEFAULT_SEEDS = "127.0.0.1:7400"
LOCAL_BACKUPS = "dynamodb-backups"
"""Where `dynamo-node up` keeps them too, so that it can take over the directory."""
LOCAL_PARTITIONS = 16
"""Of a new store for `--data`. Each scan, new table and drop visits all; four nodes need these."""

Seeds = Annotated[
    str, typer.Option(envvar="DYNAMO_SEEDS", help="Nodes to connect to, as HOST:PORT[,...].")
]
Regions = Annotated[
    str | None,
    typer.Option(
        metavar="NAME[,...]",
        help="Its own region, then those to fail over to. [env: DYNAMO_REGIONS]",
    ),
]
TlsCa = Annotated[
    str | None, typer.Option(metavar="FILE", help="The cluster's CA. [env: DYNAMO_TLS_CA]")
]
TlsKey = Annotated[
    str | None,
    typer.Option(metavar="FILE", help="Its key, if not beside it. [env: DYNAMO_TLS_KEY]"),
]

_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3
"""Parameters of glibc's `mallopt`."""

app = typer.Typer(
    name="dynamo-ddb",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


@app.callback()
def options() -> None:
    """Serve the DynamoDB API from a dynamo-kv cluster."""


@app.command()
def serve(
    context: typer.Context,
    seeds: Seeds = DEFAULT_SEEDS,
    data: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR",
            help="Instead of connecting to a cluster, run one node in this process, with its data "
            "and backups in this directory.",
        ),
    ] = None,
    host: Annotated[
        str,
        typer.Option(
            help="Address to listen on. Beyond loopback it needs a secured cluster, or "
            "--allow-unauthenticated."
        ),
    ] = "127.0.0.1",
    port: Annotated[
        int, typer.Option(min=0, max=65_535, help="Port to listen on; 0 picks a free one.")
    ] = 8000,
    https_cert: Annotated[
        Path | None, typer.Option(help="Serve HTTPS with this PEM certificate chain.")
    ] = None,
    https_key: Annotated[
        Path | None, typer.Option(help="Its key, if not beside it with the suffix .key.")
    ] = None,
    allow_http: Annotated[
        bool,
        typer.Option("--allow-http", help="Serve plain HTTP beyond loopback, behind a TLS proxy."),
    ] = False,
    allow_unauthenticated: Annotated[
        bool,
        typer.Option(
            "--allow-unauthenticated",
            help="Accept any key beyond loopback, for development in a container. Anyone who "
            "reaches the port can read and delete every table.",
        ),
    ] = False,
    cors_origin: Annotated[
        list[str] | None,
        typer.Option(
            metavar="ORIGIN",
            help="Let web pages from this origin call the API; repeatable. `*` needs a secured "
            "cluster.",
        ),
    ] = None,
    tls_ca: TlsCa = None,
    tls_cert: Annotated[
        str | None,
        typer.Option(
            metavar="FILE",
            help="Client certificate of a user with admin on `*`; or set DYNAMO_ACCESS_KEY. "
            "[env: DYNAMO_TLS_CERT]",
        ),
    ] = None,
    tls_key: TlsKey = None,
    regions: Regions = None,
    eventual_as_strong: Annotated[
        bool,
        typer.Option(
            "--eventual-as-strong",
            help="Create a strongly consistent global table when asked for an EVENTUAL one.",
        ),
    ] = False,
    allow_stale_reads: Annotated[
        bool,
        typer.Option(
            "--allow-stale-reads",
            help="Let one replica answer reads by key that lack ConsistentRead, with a committed "
            "value that is at most 5 s out of date.",
        ),
    ] = False,
    backup_location: Annotated[
        str | None,
        typer.Option(
            metavar="DIR|s3://BUCKET/PREFIX",
            envvar="DYNAMO_BACKUP_LOCATION",
            help="Where backups are kept. It must be the same on all gateways of a region.",
        ),
    ] = None,
    backup_key_file: Annotated[
        Path | None,
        typer.Option(envvar="DYNAMO_BACKUP_KEY_FILE", help="Encrypt backups with this key file."),
    ] = None,
    backup_plaintext: Annotated[
        bool,
        typer.Option(
            "--backup-plaintext", help="Allow unencrypted backups of an encrypted cluster."
        ),
    ] = False,
    backup_from_regions: Annotated[
        str | None,
        typer.Option(
            metavar="NAME[,...]|all",
            envvar="DYNAMO_BACKUP_FROM_REGIONS",
            help="Back up, export and restore the tables of these regions; by default only those "
            "of its own.",
        ),
    ] = None,
    allow_bucket: Annotated[
        list[str] | None,
        typer.Option(
            metavar="BUCKET[/PREFIX]",
            envvar="DYNAMO_ALLOW_BUCKETS",
            help="Allow exports to this place and imports from it, with the gateway's AWS "
            "credentials; repeatable.",
        ),
    ] = None,
    local: Annotated[bool, typer.Option("--local", hidden=True)] = False,
    workers: Annotated[
        str,
        typer.Option(
            metavar="N|auto",
            envvar="DYNAMO_DDB_WORKERS",
            help="Processes that share the port, the metrics and the rate limits; auto is one per "
            "core, if each has 512 MiB of memory.",
        ),
    ] = "1",
    wait_s: Annotated[
        int,
        typer.Option(
            metavar="SECONDS",
            min=0,
            max=86_400,
            help="At the start, wait this long for a node to answer; 0 tries once.",
        ),
    ] = 300,
    ignore_environment: Annotated[bool, typer.Option(hidden=True)] = False,
    lifeline_fd: Annotated[int | None, typer.Option(hidden=True)] = None,
) -> None:
    """Run a gateway until Ctrl-C or SIGTERM. Gateways keep no state, so run as many as you need.

    On a cluster with authorization, requests must be signed with its access keys. Otherwise any
    key is accepted. The port also serves /health and /metrics.
    """
    if https_key is not None and https_cert is None:
        raise typer.BadParameter("needs --https-cert", param_hint="--https-key")
    if backup_plaintext and backup_key_file is not None:
        raise typer.BadParameter("contradicts --backup-key-file", param_hint="--backup-plaintext")
    if data is not None:
        _refuse_cluster_options(context)
        backup_location = backup_location or str(data.expanduser().absolute() / LOCAL_BACKUPS)
        local, regions, workers, wait_s = True, "", "1", 0
    buckets = tuple(allow_bucket or ())
    backups = BackupOptions(
        backup_location, backup_key_file, backup_plaintext, buckets, local, backup_from_regions
    )
    count = _count_workers(workers)
    if regions is None:
        regions = "" if ignore_environment else os.getenv("DYNAMO_REGIONS", "")
    connect_to = partial(_connect, seeds, tls_ca, tls_cert, tls_key, regions, ignore_environment)
    if data is not None:
        connect_to = partial(_open_directory, data)
    region = regions.split(",")[0].strip() or None
    replicas = ReplicaOptions(region, eventual_as_strong, allow_stale_reads)
    listener = Listener(
        host,
        port,
        https_cert,
        https_key,
        allow_http,
        tuple(cors_origin or ()),
        allow_unauthenticated,
    )
    run_worker = partial(_run_worker, connect_to, listener, replicas, backups)
    protect_standard_streams()
    run_worker(FirstWorker(count, run_worker) if count > 1 else None, lifeline_fd, wait_s)


@app.command("import")
def import_(
    table: Annotated[str, typer.Argument(help="The DynamoDB table to write to.")],
    paths: Annotated[
        list[Path],
        typer.Argument(help="Export directories, data files, or `aws dynamodb scan` output."),
    ],
    definition: Annotated[
        Path | None,
        typer.Option(help="Create the table from this output of `aws dynamodb describe-table`."),
    ] = None,
    key: Annotated[
        str | None, typer.Option(help="Or create it with this attribute as the partition key.")
    ] = None,
    sort_key: Annotated[str | None, typer.Option(help="And this one as the sort key.")] = None,
    encoding: Annotated[
        str,
        typer.Option(
            metavar="NAME", help="The text encoding of the definition, and of a scan's output."
        ),
    ] = "utf-8",
    seeds: Seeds = DEFAULT_SEEDS,
    tls_ca: TlsCa = None,
    tls_cert: Annotated[
        str | None, typer.Option(metavar="FILE", help="Client certificate. [env: DYNAMO_TLS_CERT]")
    ] = None,
    tls_key: TlsKey = None,
    regions: Regions = None,
) -> None:
    """Import DynamoDB JSON, keeping every type and digit. It needs no gateway.

    All input is checked before anything is written. Items replace those with the same key, so an
    interrupted import can be run again.
    """
    if sort_key is not None and key is None:
        raise typer.BadParameter("needs --key", param_hint="--sort-key")
    if key is not None and definition is not None:
        raise typer.BadParameter("cannot be combined with --definition", param_hint="--key")
    key_names = [name for name in (key, sort_key) if name is not None]

    async def run() -> int:
        async with _connect(seeds, tls_ca, tls_cert, tls_key, regions) as database:
            return await import_items(database, table, paths, definition, key_names, encoding)

    count = uvloop.run(run())
    print(f"imported {count:,} item{'' if count == 1 else 's'} into {escape_controls(table)}")


def _connect(
    seeds: str,
    ca: str | None,
    cert: str | None,
    key: str | None,
    regions: str | None,
    ignore_environment: bool = False,
) -> Database:
    files = {"CA": ca, "CERT": cert, "KEY": key}
    if not ignore_environment:
        files = {name: file or os.getenv(f"DYNAMO_TLS_{name}") for name, file in files.items()}
    return connect(
        seeds,
        timeout_ms=TIMEOUT_MS,
        tls=Tls.from_options(*files.values()) or False,
        access_key="" if ignore_environment else None,
        regions=regions,
    )


def _refuse_cluster_options(context: typer.Context) -> None:
    for name in "seeds", "tls_ca", "tls_cert", "tls_key", "regions", "workers", "wait_s":
        source = context.get_parameter_source(name)
        if source is not None and source.name == "COMMANDLINE":
            option = f"--{name.replace('_', '-')}"
            raise typer.BadParameter("cannot be combined with --data", param_hint=option)


def _open_directory(directory: Path) -> Database:
    from dynamo_node import Embedded  # slow to import

    store = Embedded(directory, shared=True, initial_partitions=LOCAL_PARTITIONS)
    return connect(store, timeout_ms=TIMEOUT_MS)


def _count_workers(text: str) -> int:
    if text == "auto":
        return min(count_workers(), WORKERS_MAX)
    if not (text.isascii() and text.isdigit() and len(text) < 10 and 1 <= int(text) <= WORKERS_MAX):
        problem = f"must be auto or a number from 1 to {WORKERS_MAX}"
        raise typer.BadParameter(problem, param_hint="--workers")
    return int(text)


def _run_worker(
    connect_to: Callable[[], Database],
    listener: Listener,
    replicas: ReplicaOptions,
    backups: BackupOptions,
    worker: Worker | None,
    lifeline_fd: int | None,
    wait_s: int = 0,
) -> None:
    """Only the first worker waits for the cluster. It restarts a further worker that exits."""
    supervisor = None if lifeline_fd is None else ReadinessSocket(lifeline_fd)
    log_as_json()
    _return_large_buffers()
    connection = connect_when_available(connect_to, wait_s)
    uvloop.run(_serve(connection, listener, replicas, backups, worker, supervisor))


async def _serve(
    connection: AbstractAsyncContextManager[Database],
    listener: Listener,
    replicas: ReplicaOptions,
    backups: BackupOptions,
    worker: Worker | None,
    supervisor: ReadinessSocket | None,
) -> None:
    async def start() -> Gateway:
        database = await stack.enter_async_context(connection)
        running = running_gateway(database, listener, replicas, backups, worker)
        return await stack.enter_async_context(running)

    async with AsyncExitStack() as stack:
        stop = stop_signal()  # the first worker already serves while it starts the others
        starting = asyncio.create_task(start())
        stop.add_done_callback(lambda _: starting.cancel())
        await asyncio.wait([starting])
        if starting.cancelled():
            return
        gateway = starting.result()
        # Requests allocate many short-lived containers and almost no cycles.
        gc.freeze()
        gc.set_threshold(20_000)
        if supervisor is None:
            keys = "the cluster's access keys" if gateway.is_authenticated else "any access key"
            print(f"DynamoDB API at {gateway.endpoint}, for {keys}", flush=True)
        else:
            supervisor.ready({"pid": os.getpid(), **gateway._asdict()})
        await stop


def _return_large_buffers() -> None:
    """glibc otherwise raises both thresholds after one large request, and keeps its memory."""
    with suppress(AttributeError, OSError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_MMAP_THRESHOLD, 288 << 10)  # Above the 256 KiB that each TLS read allocates.
        mallopt(_TRIM_THRESHOLD, 8 << 20)
