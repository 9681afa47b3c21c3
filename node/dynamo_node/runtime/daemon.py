"""Run one node with its gRPC and metrics servers until SIGTERM."""

import asyncio
import ctypes
import gc
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import structlog

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.process.signals import stop_signal
from dynamo_node.api.servers import run_servers
from dynamo_node.network import descriptors
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.directory import HasLeft
from dynamo_node.runtime.join import fetch_topology
from dynamo_node.runtime.node import Node

SWITCH_INTERVAL_S = 0.0005
"""How long the event loop may hold the GIL while a storage thread waits. LMDB releases the GIL
after every item, so Python's default of 5 ms makes checkpoints under load 20 times slower."""
PEER_WAIT_S = 2.0
"""How long startup waits for unresponsive peers before reporting readiness. Raising it slows
startup while a host is down; lowering it lets the first requests fail for lack of a quorum."""
PEER_POLL_S = 0.005
MALLOC_KEEP_BYTES = 32 << 20
GC_THRESHOLD = 50_000
_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3

log = structlog.get_logger()


async def serve(
    config: ClusterConfig,
    name: str,
    *,
    bootstrap: bool,
    ready: Callable[[dict[str, Any]], None],
    join: str | None = None,
) -> None:
    """Serve as node `name` until SIGTERM or Ctrl-C, then drain. Fatal node errors propagate.

    `join` lists members of the cluster to join, as HOST:PORT[,…]. Without it, HasLeft is raised at
    startup or shutdown if the node is no longer a member.
    """
    me = config.node(name)
    descriptors.raise_open_files_limit()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    _keep_freed_memory()
    _tune_garbage_collector()
    stop = stop_signal()
    joins = None if join is None else partial(fetch_topology, join, config)
    async with (
        running_node(config, name, bootstrap=bootstrap, joins=joins) as node,
        run_servers(node, me),
    ):
        _warn_of_reduced_budget(node, me)
        await _wait_for_peers(node, stop)
        if join is None:
            _require_member(node, me)
        members = {name: "{}:{}".format(*at) for name, at in node.core.members().items()}
        ports = {"port": me.port, "grpc_port": me.grpc_port, "metrics_port": me.metrics_port}
        ready({**ports, "members": members})
        if name not in members:
            command = f"dynamo member commit join {name} --address {me.seed}"
            log.info("not a member yet; run the command to join", command=command)
        await asyncio.wait([stop, node.failed], return_when=asyncio.FIRST_COMPLETED)
        if node.failed.done():
            node.failed.result()
    if join is None:
        _require_member(node, me)


def _warn_of_reduced_budget(node: Node, me: NodeConfig) -> None:
    budget = descriptors.budget_of(node)
    if budget != descriptors.ConnectionBudget(me.limits.clients_max):
        log.warning(
            "connection limits are reduced to fit the open-files limit; raise it with ulimit -n",
            open_files=descriptors.open_files_limit(),
            **budget._asdict(),
        )


def _require_member(node: Node, me: NodeConfig) -> None:
    """Raise HasLeft unless the node is in the current ring or a pending change."""
    if node.me not in node.core.topology.members:
        others = ",".join("{}:{}".format(*at) for at in node.core.members().values())
        raise HasLeft(
            f"{me.name} has left the cluster; use --join {others} to rejoin as a new member"
        )


async def _wait_for_peers(node: Node, stop: "asyncio.Future[None]") -> None:
    """Wait up to PEER_WAIT_S until every peer is connected or known to be unreachable.

    When two nodes start together the later one finds the earlier, so they are connected by the time
    both report readiness.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(PEER_WAIT_S):
            while not (node.has_tried_all_peers() or stop.done() or node.failed.done()):
                await asyncio.sleep(PEER_POLL_S)


def _keep_freed_memory() -> None:
    """Stop glibc from returning freed frame buffers to the OS, which causes most page faults."""
    with suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_TRIM_THRESHOLD, MALLOC_KEEP_BYTES)
        mallopt(_MMAP_THRESHOLD, MALLOC_KEEP_BYTES)


def _tune_garbage_collector() -> None:
    """Collect rarely and skip startup objects: the hot path creates many tuples but no cycles."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)
