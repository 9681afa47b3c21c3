"""`dynamo-node run`: one daemon in the foreground."""

import asyncio
import ipaddress
import os
import secrets
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Protocol

import structlog
import uvloop

from dynamo.config import LOCAL_ID, ClusterConfig, ConfigError, NodeConfig, check_cluster_id
from dynamo.errors import DynamoError
from dynamo.kernel.node_core import RejoinRequired
from dynamo_node.local.ports import require_free
from dynamo_node.local.readiness import ReadinessSocket
from dynamo_node.observability import logs
from dynamo_node.process.streams import protect_standard_streams
from dynamo_node.process.threads import require_threads
from dynamo_node.runtime.directory import (
    CLUSTER_ID,
    HasLeft,
    cluster_id,
    is_owned,
    node_directory,
    require_own,
)
from dynamo_node.runtime.join import topology_at


@dataclass(frozen=True)
class RunOptions:
    """What the command line said."""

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


class Serve(Protocol):
    """The daemon: serves until SIGTERM, drains, returns; raises what ends it otherwise."""

    def __call__(
        self,
        config: ClusterConfig,
        name: str,
        *,
        bootstrap: bool,
        ready: Callable[[dict[str, Any]], None],
    ) -> Coroutine[Any, Any, None]:
        """Call `ready` once requests are answered."""


def run(options: RunOptions, serve: Serve) -> int:
    """Serve until SIGTERM; the exit status. Raises ConfigError, CannotStart."""
    protect_standard_streams()
    require_threads()
    config = resolved(options)
    node = config.node(options.name)
    lifeline = ReadinessSocket(options.lifeline_fd) if options.lifeline_fd is not None else None
    logs.configure(node.name, options.log_format, options.log_level)
    log = structlog.get_logger()

    def ready(facts: dict[str, Any]) -> None:
        log.info("serving", frames=node.seed, grpc=node.place(node.grpc_port), data=node.data)
        if lifeline:
            lifeline.ready({"name": node.name, "pid": os.getpid(), **facts})

    if options.join is not None and not is_owned(Path(node.data)):
        # Another cluster, or none, is told before a directory is marked as that one's; and a port
        # that is taken.
        asyncio.run(topology_at(options.join, config))
        require_free([node])
    with node_directory(Path(node.data)):
        require_own(Path(node.data), config.id, node.name)
        try:
            status = _served(serve(config, node.name, bootstrap=options.bootstrap, ready=ready))
            while status is None:
                status = _served(serve(config, node.name, bootstrap=False, ready=ready))
        except HasLeft as left:
            if lifeline is None:
                raise
            return left.status  # `up` says what it means
    return status


def _served(serving: Coroutine[Any, Any, None]) -> int | None:
    """The exit status; None if the node is to start once more, on an empty store."""
    log = structlog.get_logger()
    try:
        uvloop.run(serving)
    except KeyboardInterrupt:
        return 130
    except Exception as error:
        cause = first_cause(error)
        if isinstance(cause, RejoinRequired):
            log.warning("starting again on an empty store", reason=str(cause))
            return None
        if not isinstance(cause, DynamoError | OSError):
            raise
        log.critical("the node stops", reason=str(cause), kind=type(cause).__name__)
        return 1
    return 0


def first_cause(error: BaseException) -> BaseException:
    """What a group of errors began with."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def resolved(options: RunOptions) -> ClusterConfig:
    """The configuration with this node's directory and a real cluster id."""
    config = options.config
    try:
        node = config.node(options.name)
    except ConfigError as error:
        raise ConfigError(
            "nodes", f"{error.sentence}; a new one needs --join and --address"
        ) from None
    if options.data is not None:
        node = replace(node, data=str(options.data))
        others = {other.name: other for other in config.nodes} | {node.name: node}
        config = replace(config, nodes=tuple(others.values()))
    id = config.id
    if options.cluster_id is not None:
        id = options.cluster_id
        check_cluster_id(id, "--cluster-id")
    if id == LOCAL_ID:
        _require_one_machine(config.nodes)
        beside = Path(node.data).absolute().parent
        if options.join is not None and not (beside / CLUSTER_ID).exists():
            raise ConfigError(
                "cluster.id",
                f"{beside} has no file {CLUSTER_ID}: put --data beside the directories of the "
                "cluster's nodes, or give --cluster-id, the content of that file there",
            )
        id = cluster_id(beside)
    return replace(config, id=id)


def _require_one_machine(nodes: tuple[NodeConfig, ...]) -> None:
    """The id `local` stands for what one machine keeps beside the data; hosts would differ."""
    for node in nodes:
        if not is_loopback(node.address):
            raise ConfigError(
                "cluster.id",
                f"`{LOCAL_ID}` works on one machine only, but {node.name} is on {node.address}; "
                f"write an id that is the same on all hosts, such as {secrets.token_hex(16)}",
            )


def is_loopback(address: str) -> bool:
    """Whether only this machine reaches the address."""
    try:
        return ipaddress.ip_address(address).is_loopback
    except ValueError:
        return address == "localhost"
