"""The daemon: one node with its gRPC edge and metrics, until SIGTERM."""

import asyncio
import ctypes
import gc
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import structlog

from dynamo.config import ClusterConfig, NodeConfig
from dynamo_node.api.servers import open_edges
from dynamo_node.network import descriptors
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.directory import HasLeft
from dynamo_node.runtime.join import topology_at
from dynamo_node.runtime.node import Node

SWITCH_INTERVAL_S = 0.0005
"""How long the event loop may keep the interpreter from the log and checkpoint threads. Python's
default of 5 ms makes a checkpoint beside a busy loop take 20 times as long (5.5 s instead of 0.27 s
for 28 MB), because LMDB hands the interpreter back after every item."""
LINKED_WITHIN_S = 2.0
"""How long a starting node waits for peers that neither answer nor refuse before it says that it
serves. Raising it: beside machines that are off it is announced later; lowering it: who begins at
once may find no quorum yet."""
LINKED_POLL_S = 0.005
MALLOC_KEEP_BYTES = 32 << 20
GARBAGE_OBJECTS = 50_000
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
    """Serve as node `name` until SIGTERM or Ctrl-C, then drain. Raises what ends the node; HasLeft,
    at once or at the end, if it is no member any more and does not join.

    `join`: HOST:PORT[,…] of members of the cluster that this node is to join.
    """
    me = config.node(name)
    descriptors.raise_open_files_limit()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    _keep_freed_memory()
    _collect_seldom()
    stop = _stop_signal()
    joins = None if join is None else partial(topology_at, join, config)
    async with (
        running_node(config, name, bootstrap=bootstrap, joins=joins) as node,
        open_edges(node, me),
    ):
        _warn_of_reduced_budget(node, me)
        await _linked(node, stop)
        if join is None:
            _require_member(node, me)
        members = {name: "{}:{}".format(*at) for name, at in node.core.members().items()}
        ports = {"port": me.port, "grpc_port": me.grpc_port, "metrics_port": me.metrics_port}
        ready({**ports, "members": members})
        if name not in members:
            command = f"dynamo member commit join {name} --address {me.seed}"
            log.info("no member yet; this makes it one", command=command)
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
    """Raise HasLeft unless the ring in force, or the change under way, has the node."""
    if node.me not in node.core.topology.members:
        others = ",".join("{}:{}".format(*at) for at in node.core.members().values())
        raise HasLeft(
            f"{me.name} has left the cluster; --join {others} starts it to be a new member of it"
        )


async def _linked(node: Node, stop: "asyncio.Future[None]") -> None:
    """Return when every peer is linked or known to be away, or it is not worth waiting any longer.

    Of two that start at once the later finds the earlier: when both have said that they serve, they
    are linked.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(LINKED_WITHIN_S):
            while not (node.has_met_all() or stop.done() or node.failed.done()):
                await asyncio.sleep(LINKED_POLL_S)


def _keep_freed_memory() -> None:
    """Ask glibc not to give freed buffers back to the kernel at once: a frame's buffer lives for a
    moment, and under load nearly all page faults came from asking for the same pages again."""
    with suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_TRIM_THRESHOLD, MALLOC_KEEP_BYTES)
        mallopt(_MMAP_THRESHOLD, MALLOC_KEEP_BYTES)


def _collect_seldom() -> None:
    """The hot path makes many tuples and no cycles: look for cycles seldom, and not among what was
    there at the start."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS, 20, 20)


def _stop_signal() -> "asyncio.Future[None]":
    """Done at the first SIGTERM or SIGINT."""
    loop = asyncio.get_running_loop()
    stop: asyncio.Future[None] = loop.create_future()

    def stopped() -> None:
        if not stop.done():
            stop.set_result(None)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopped)
    return stop
