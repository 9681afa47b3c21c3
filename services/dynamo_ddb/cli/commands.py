"""The commands and options of `dynamo-ddb`."""

import ctypes
import gc
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import structlog
import typer
import uvloop

from dynamo.process.readiness import ReadinessSocket
from dynamo.process.signals import stop_signal
from dynamo.process.streams import protect_standard_streams
from dynamo_client import Database, Tls, connect
from dynamo_ddb.gateway import TIMEOUT_MS, Listener, running_gateway

_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3
"""Parameters of glibc's `mallopt`."""

app = typer.Typer(
    name="dynamo-ddb",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


@app.callback()
def options() -> None:
    """Serve the DynamoDB API from a dynamo-kv cluster."""


@app.command()
def serve(
    seeds: Annotated[
        str, typer.Option(envvar="DYNAMO_SEEDS", help="Nodes to connect to, as HOST:PORT[,...].")
    ] = "127.0.0.1:7400",
    host: Annotated[
        str, typer.Option(help="Address to listen on. Beyond loopback it needs a secured cluster.")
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
    tls_ca: Annotated[
        str | None, typer.Option(metavar="FILE", help="The cluster's CA. [env: DYNAMO_TLS_CA]")
    ] = None,
    tls_cert: Annotated[
        str | None,
        typer.Option(
            metavar="FILE",
            help="Client certificate of a user with admin on `*`; or set DYNAMO_ACCESS_KEY. "
            "[env: DYNAMO_TLS_CERT]",
        ),
    ] = None,
    tls_key: Annotated[
        str | None,
        typer.Option(metavar="FILE", help="Its key, if not beside it. [env: DYNAMO_TLS_KEY]"),
    ] = None,
    ignore_environment: Annotated[bool, typer.Option(hidden=True)] = False,
    lifeline_fd: Annotated[int | None, typer.Option(hidden=True)] = None,
) -> None:
    """Run a gateway until Ctrl-C or SIGTERM. Gateways keep no state, so run as many as you need.

    On a cluster with authorization, requests must be signed with its access keys. Otherwise any
    key is accepted. The port also serves /health and /metrics.
    """
    if https_key is not None and https_cert is None:
        raise typer.BadParameter("needs --https-cert", param_hint="--https-key")
    protect_standard_streams()
    supervisor = None if lifeline_fd is None else ReadinessSocket(lifeline_fd)
    _configure_logs()
    _return_large_buffers()
    files = {"CA": tls_ca, "CERT": tls_cert, "KEY": tls_key}
    if not ignore_environment:
        files = {name: file or os.getenv(f"DYNAMO_TLS_{name}") for name, file in files.items()}
    database = connect(
        seeds,
        timeout_ms=TIMEOUT_MS,
        tls=Tls.from_options(*files.values()) or False,
        access_key="" if ignore_environment else None,
    )
    listener = Listener(host, port, https_cert, https_key, allow_http)
    uvloop.run(_serve(database, listener, supervisor))


async def _serve(
    database: Database, listener: Listener, supervisor: ReadinessSocket | None
) -> None:
    async with database, running_gateway(database, listener) as gateway:
        stop = stop_signal()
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


def _configure_logs() -> None:
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            structlog.processors.JSONRenderer(default=str),
        ],
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
    )
