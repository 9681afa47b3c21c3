"""`dynamo-node run`: one daemon in the foreground."""

import asyncio
import os
import secrets
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol

import structlog
import uvloop

from dynamo.config import (
    LOCAL_ID,
    ClusterConfig,
    ConfigError,
    NodeConfig,
    WorkerCount,
    check_cluster_id,
)
from dynamo.errors import DynamoError
from dynamo.kernel.handshake import RolledBack
from dynamo.kernel.node_core import RejoinRequired
from dynamo.limits import NodeLimits
from dynamo.model.workers import index_of
from dynamo.toolkit.process import real_time
from dynamo.toolkit.process.readiness import ReadinessSocket
from dynamo.toolkit.process.streams import protect_standard_streams
from dynamo.toolkit.process.workers.cores import WORKER_BYTES, count_workers
from dynamo.util.build import BUILD
from dynamo_node.local.ports import require_free
from dynamo_node.network.exposure import check_exposure
from dynamo_node.network.loopback import describe_loopback_listener, is_loopback
from dynamo_node.network.tls import NodeTls
from dynamo_node.observability import logs
from dynamo_node.observability.otlp import start_exporting
from dynamo_node.runtime.directory import (
    CLUSTER_ID,
    HasLeft,
    claim_directory,
    cluster_id,
    is_owned,
    node_directory,
)
from dynamo_node.runtime.join import fetch_topology
from dynamo_node.runtime.threads import require_threads

AUTO_WORKERS_MAX = 100
"""The most workers that `auto` gives: by default, the gRPC port is 100 above the native one."""


@dataclass(frozen=True)
class RunOptions:
    """The options of `dynamo-node run`."""

    config: ClusterConfig
    name: str
    bootstrap: bool = False
    data: Path | None = None
    cluster_id: str | None = None
    lifeline_fd: int | None = None
    log_format: logs.LogFormat = "auto"
    log_level: logs.LogLevel = "info"
    join: str | None = None
    """HOST:PORT[,…] of members of the cluster that this node is to join."""
    workers: WorkerCount | None = None
    allows_unauthenticated: bool = False


class Serve(Protocol):
    """Serves until SIGTERM, then drains and returns. Raises on a fatal error."""

    def __call__(
        self,
        config: ClusterConfig,
        name: str,
        *,
        bootstrap: bool,
        ready: Callable[[dict[str, Any]], None],
    ) -> Coroutine[Any, Any, None]:
        """Call `ready` once the node accepts requests."""


def run(options: RunOptions, serve: Serve) -> int:
    """Serve until SIGTERM and return the exit status. Raises ConfigError, CannotStart."""
    protect_standard_streams()
    require_threads()
    config = resolve_config(options)
    node = config.node(options.name)
    supervisor = ReadinessSocket(options.lifeline_fd) if options.lifeline_fd is not None else None
    logs.configure(node.name, options.log_format, options.log_level)
    log = structlog.get_logger()

    def ready(details: dict[str, Any]) -> None:
        log.info(
            "serving",
            frames=node.seed,
            grpc=node.place(node.grpc_port),
            data=node.data,
            build=BUILD,
        )
        if supervisor:
            supervisor.ready({"name": node.name, "pid": os.getpid(), **details})

    if not index_of(node.name):  # a further worker listens where the first does
        check_exposure(config.security, node, allows_unauthenticated=options.allows_unauthenticated)
    tls = NodeTls.load(config.security, node.name)  # before the directory is claimed
    if problem := describe_loopback_listener(node):
        log.warning("listening on loopback only", reason=problem)
    if node.tracing:
        start_exporting(config.name, node.name)
    if options.join is not None and not is_owned(Path(node.data)):
        # Check the seeds and ports first, so that a mistake does not claim the directory.
        asyncio.run(fetch_topology(options.join, config, tls))
        require_free([node])
    with node_directory(Path(node.data)):
        claim_directory(Path(node.data), config.id, node.name)
        try:
            serving = serve(config, node.name, bootstrap=options.bootstrap, ready=ready)
            status = _serve_once(serving, bootstrap=options.bootstrap)
            while status is None:
                status = _serve_once(serve(config, node.name, bootstrap=False, ready=ready))
        except HasLeft as left:
            if supervisor is None:
                raise
            return left.status  # `up` prints the explanation.
    return status


def _serve_once(serving: Coroutine[Any, Any, None], *, bootstrap: bool = False) -> int | None:
    """Return the exit status, or None if the node must restart without --bootstrap."""
    log = structlog.get_logger()
    try:
        with real_time.read_directly():
            uvloop.run(serving)
    except KeyboardInterrupt:
        return 130
    except Exception as error:
        cause = first_cause(error)
        if isinstance(cause, RejoinRequired):
            log.warning("restarting with an empty store", reason=str(cause))
            return None
        # A supervisor would repeat the flag, and a node without a disk would be a founder again.
        if bootstrap and isinstance(cause, RolledBack):
            log.warning("restarting without --bootstrap", reason=str(cause))
            return None
        if not isinstance(cause, DynamoError | OSError):
            raise
        log.critical("node failed", reason=str(cause), kind=type(cause).__name__)
        return 1
    return 0


def first_cause(error: BaseException) -> BaseException:
    """Unwrap nested exception groups to their first exception."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def count_auto_workers(limits: NodeLimits) -> int:
    """Return the number of workers that `auto` means on this machine."""
    added = _estimate_tunable_bytes(limits) - _estimate_tunable_bytes(NodeLimits())
    return min(count_workers(WORKER_BYTES + added), AUTO_WORKERS_MAX)


def _estimate_tunable_bytes(limits: NodeLimits) -> int:
    return limits.memory_table_bytes_max + limits.watch_bytes_max + 150 * limits.watch_writes_max


def resolve_config(options: RunOptions) -> ClusterConfig:
    """Apply --data, --workers and --cluster-id, and resolve `auto` and the id `local`."""
    config = options.config
    try:
        node = config.node(options.name)
    except ConfigError as error:
        raise ConfigError(
            "nodes",
            f"{error.sentence}; a new node needs --join and --address, "
            "or an entry in the configuration file",
        ) from None
    if not index_of(node.name):  # a further worker's configuration is resolved already
        workers = options.workers or node.workers
        node = replace(
            node,
            data=node.data if options.data is None else str(options.data),
            workers=count_auto_workers(node.limits) if workers == "auto" else workers,
        )
        others = {other.name: other for other in config.nodes} | {node.name: node}
        config = replace(config, nodes=tuple(others.values()))
    id = config.id
    if options.cluster_id is not None:
        id = options.cluster_id
        check_cluster_id(id, "--cluster-id")
    if id == LOCAL_ID:
        _require_one_machine(config.nodes)
        parent = Path(node.data).absolute().parent
        if options.join is not None and not (parent / CLUSTER_ID).exists():
            raise ConfigError(
                "cluster.id",
                f"{parent} has no file {CLUSTER_ID}; pass the cluster's id with --cluster-id, "
                "or put --data next to the other nodes' directories",
            )
        id = cluster_id(parent)
    return replace(config, id=id)


def _require_one_machine(nodes: tuple[NodeConfig, ...]) -> None:
    """Reject the id `local` for several hosts: each would generate a different id."""
    for node in nodes:
        if not is_loopback(node.address):
            raise ConfigError(
                "cluster.id",
                f"`{LOCAL_ID}` works on one machine only, but {node.name} is on {node.address}; "
                f"set the same id on all hosts, such as {secrets.token_hex(16)}",
            )
