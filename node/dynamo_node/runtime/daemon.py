"""Run one node with its gRPC and metrics servers until SIGTERM."""

import asyncio
import ctypes
import gc
import shlex
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from typing import Any

import structlog

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.kernel.node_core import WAS_MEMBER, RejoinRequired
from dynamo.process.signals import stop_signal
from dynamo.util.addresses import format_address
from dynamo_node.api.servers import run_servers
from dynamo_node.network import descriptors
from dynamo_node.network.tls import NodeTls
from dynamo_node.runtime.assembly import Origin, OriginFinder, running_node
from dynamo_node.runtime.auto_start import AutoOptions, AutoStart, StoppedWhileWaiting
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
    auto: AutoOptions | None = None,
) -> None:
    """Serve as node `name` until SIGTERM or Ctrl-C, then drain. Fatal node errors propagate.

    `join` lists members of the cluster to join, as HOST:PORT[,…]. Without it, HasLeft is raised at
    startup or shutdown if the node is no longer a member. With `auto` instead, a node without data
    founds the cluster, rebuilds or joins, as needed.
    """
    me = config.node(name)
    descriptors.raise_open_files_limit()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    _keep_freed_memory()
    _tune_garbage_collector()
    stop = stop_signal()
    starter = None if auto is None else AutoStart(config, name, auto, stop)
    find_origin = starter.find_origin if starter else fetch_origin_from(join, config, name)
    async with AsyncExitStack() as stack:
        try:
            node = await stack.enter_async_context(
                running_node(config, name, bootstrap=bootstrap, find_origin=find_origin)
            )
        except StoppedWhileWaiting:
            return
        node.serves_only_as_member = starter is not None
        await stack.enter_async_context(run_servers(node, me))
        is_new = starter is not None and not node.engine.get_meta(WAS_MEMBER)
        _warn_of_reduced_budget(node, me)
        await _wait_for_peers(node, stop)
        if node.failed.done() and isinstance(node.failed.exception(), RejoinRequired):
            node.failed.result()
        if join is None and not is_new:
            _require_member(node, me, starter)
        members = {name: format_address(*at) for name, at in node.core.members().items()}
        ports = {"port": me.port, "grpc_port": me.grpc_port, "metrics_port": me.metrics_port}
        ready({**ports, "members": members})
        if starter is not None:
            joining = asyncio.create_task(starter.join(node))
            joining.add_done_callback(node.fail_on_error)
            stack.callback(joining.cancel)
        elif name not in members:
            command = _format_join_command(me)
            log.info("not a member yet; run the command to join", command=command)
        await asyncio.wait([stop, node.failed], return_when=asyncio.FIRST_COMPLETED)
        if node.failed.done():
            node.failed.result()
    if join is None and starter is None:
        _require_member(node, me, None)


def fetch_origin_from(seeds: str | None, config: ClusterConfig, name: str) -> OriginFinder | None:
    """Return a finder that takes the topology from one of `seeds`, or None without seeds."""
    if seeds is None:
        return None

    async def fetch(is_fresh: bool) -> Origin:
        return Origin(await fetch_topology(seeds, config, NodeTls.load(config.security, name)))

    return fetch


def _format_join_command(me: NodeConfig) -> str:
    options = {"--address": me.seed, "--host": me.configured_host, "--zone": me.zone}
    words = [word for flag, value in options.items() if value for word in (flag, value)]
    return f"dynamo member commit join {shlex.join([me.name, *words])}"


def _warn_of_reduced_budget(node: Node, me: NodeConfig) -> None:
    budget = node.status.budget
    if budget != descriptors.ConnectionBudget(me.limits.clients_max):
        log.warning(
            "connection limits are reduced to fit the open-files limit; raise it with ulimit -n",
            open_files=descriptors.open_files_limit(),
            **budget._asdict(),
        )


def _require_member(node: Node, me: NodeConfig, starter: AutoStart | None) -> None:
    """Raise HasLeft unless the node is in the current ring or a pending change."""
    if node.me not in node.core.topology.members:
        others = ",".join(format_address(*at) for at in node.core.members().values())
        remedy = f"empty the directory {me.data}" if starter else f"use --join {others}"
        raise HasLeft(f"{me.name} has left the cluster; {remedy} to rejoin as a new member")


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
