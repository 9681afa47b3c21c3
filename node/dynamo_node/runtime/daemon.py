"""Run one node with its gRPC and metrics servers until SIGTERM."""

import asyncio
import shlex
from collections.abc import Callable, Collection, Coroutine
from contextlib import AsyncExitStack, nullcontext, suppress
from functools import partial
from typing import Any

import structlog

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.kernel.node_core import WAS_MEMBER, RejoinRequired
from dynamo.limits import count_required_clients
from dynamo.membership.topology import Topology
from dynamo.model.workers import index_of
from dynamo.storage.port import Engine
from dynamo.toolkit.cluster_file.start_settings import digest_settings
from dynamo.toolkit.process.liveness import LivenessTimer
from dynamo.toolkit.process.signals import stop_signal
from dynamo.toolkit.process.workers.pool import HUNG_AFTER_S
from dynamo.util.addresses import format_address
from dynamo_node.api.servers import run_servers
from dynamo_node.config.layout import list_differences
from dynamo_node.network import descriptors
from dynamo_node.network.tls import NodeTls
from dynamo_node.runtime.announcer import Announcer
from dynamo_node.runtime.assembly import Origin, OriginFinder, running_node
from dynamo_node.runtime.auto_start import (
    AutoOptions,
    AutoStart,
    StoppedWhileWaiting,
    run_until_stopped,
)
from dynamo_node.runtime.directory import HasLeft
from dynamo_node.runtime.join import fetch_topology
from dynamo_node.runtime.node import Node
from dynamo_node.runtime.older_store import FloorWait
from dynamo_node.runtime.tuning import collect_garbage, tune_process
from dynamo_node.workers.parent import Parent
from dynamo_node.workers.supervision import NodeWorkers

DIFFERENCES_REPORTED = 20
"""Keeps the readiness report, which is one line, within a socket's buffer."""
PEER_WAIT_S = 2.0
"""How long startup waits for unresponsive peers before reporting readiness. Raising it slows
startup while a host is down; lowering it lets the first requests fail for lack of a quorum."""
PEER_POLL_S = 0.005
WORKER_WAIT_S = 90.0
"""How long startup waits for the node's further workers. /health keeps waiting afterwards."""

log = structlog.get_logger()


async def serve(
    config: ClusterConfig,
    name: str,
    *,
    bootstrap: bool,
    ready: Callable[[dict[str, Any]], None],
    join: str | None = None,
    auto: AutoOptions | None = None,
    parent: Parent | None = None,
    liveness: LivenessTimer | None = None,
    file_config: ClusterConfig | None = None,
    upgrade_without: Collection[str] = (),
) -> None:
    """Serve as node `name` until SIGTERM or Ctrl-C, then drain. Fatal node errors propagate.

    `join` lists members of the cluster to join, as HOST:PORT[,…]. Without it, HasLeft is raised at
    startup or shutdown if the node is no longer a member. With `auto` instead, a node without data
    founds the cluster, rebuilds or joins, as needed. With `parent`, `name` is a further worker.
    `liveness` is reset while the event loop runs and no worker is silent. `file_config` is
    `config` before the command line's overrides. A store below the floor does not wait for the
    nodes in `upgrade_without`.
    """
    if liveness is not None:
        liveness.allow_startup()
    me = config.node(name)
    stop = stop_signal()
    tune_process()
    starter = None if auto is None else AutoStart(config, name, auto, stop)
    find_origin = starter.find_origin if starter else fetch_origin_from(join, config, name)
    find_origin = parent.find_origin if parent else find_origin
    if liveness is not None and find_origin is not None:
        find_origin = partial(_find_patiently, liveness, find_origin)

    async def wait_for_floor(store: Engine, topology: Topology) -> None:
        if parent is not None:  # The first worker has waited.
            return
        listed = (auto.seeds if auto else join) or ""
        seeds = [seed.strip() for seed in listed.split(",") if seed]
        wait = FloorWait(config, name, store, topology, given_up=upgrade_without, seeds=seeds)
        async with liveness.waiting_to_start() if liveness else nullcontext():
            await run_until_stopped(wait.run(), stop)

    joins_by_itself = auto is not None and not auto.waits_for_commit
    must_be_member = join is None and parent is None
    async with AsyncExitStack() as stack:
        last = await stack.enter_async_context(AsyncExitStack())
        try:
            node = await stack.enter_async_context(
                running_node(
                    config,
                    name,
                    bootstrap=bootstrap,
                    find_origin=find_origin,
                    wait_for_floor=wait_for_floor,
                )
            )
        except StoppedWhileWaiting:
            return
        _run_beside(stack, node, collect_garbage())
        node.serves_only_as_member = starter is not None
        if file_config is not None:
            node.start_settings = digest_settings(file_config, name)
        own_settings = node.core.own_settings
        own_settings.configure(starter.describe_settings() if starter else own_settings.configured)
        if parent is None and (starter is not None or join is not None):
            announcer = Announcer(node, is_automatic=joins_by_itself)
            await announcer.announce()  # before /health tells a script that it may commit
            _run_beside(stack, node, announcer.run())
        # Killing one worker is tried first, and must have time to take effect.
        hung_after_s = min(HUNG_AFTER_S, liveness.timeout_s / 2) if liveness else HUNG_AFTER_S
        workers = None if parent else NodeWorkers(node, hung_after_s)
        if workers is not None:
            last.push_async_callback(workers.close)
            merge = workers.pool.merge_metrics
            await stack.enter_async_context(run_servers(node, me, workers.is_serving, merge))
            stack.callback(workers.pool.stop)
            _run_beside(stack, node, workers.run())
            _run_beside(stack, node, workers.watch())
            if liveness is not None:
                liveness.reset(liveness.timeout_s)  # the loop may hang before the task first runs
                _run_beside(stack, node, liveness.keep_resetting(workers.pool.is_responsive))
        elif parent is not None:
            _run_beside(stack, node, parent.report(node))
            _run_beside(stack, node, parent.watchdog.run())
            await stack.enter_async_context(run_servers(node, me))
        is_new = starter is not None and not node.engine.get_meta(WAS_MEMBER)
        _warn_of_reduced_budget(node, me)
        if workers is not None:
            await _wait_until(workers.has_started, WORKER_WAIT_S, node, stop)
        # When two nodes start together the later one finds the earlier, so they are connected by
        # the time both report readiness.
        await _wait_until(node.has_tried_all_peers, PEER_WAIT_S, node, stop)
        if node.failed.done() and isinstance(node.failed.exception(), RejoinRequired):
            node.failed.result()
        if must_be_member and not is_new:
            _require_member(node, me, starter)
        members = _list_nodes(node)
        ports = {"port": me.port, "grpc_port": me.grpc_port, "metrics_port": me.metrics_port}
        differences = list_differences(config, node.core.topology)
        if more := differences[DIFFERENCES_REPORTED:]:
            differences[DIFFERENCES_REPORTED:] = [f"and {len(more)} more"]
        ready({**ports, "members": members, "differences": differences})
        if starter is not None and joins_by_itself:
            _run_beside(stack, node, starter.join(node))
        elif name not in members and parent is None:
            command = _format_join_command(me)
            log.info("not a member yet; run the command to join", command=command)
        await asyncio.wait([stop, node.failed], return_when=asyncio.FIRST_COMPLETED)
        if node.failed.done():
            node.failed.result()
        if liveness is not None:
            liveness.allow_shutdown()
    if must_be_member and starter is None:
        _require_member(node, me, None)


async def _find_patiently(liveness: LivenessTimer, find: OriginFinder, is_fresh: bool) -> Origin:
    """The other hosts of a new cluster may start any time later."""
    async with liveness.waiting_to_start():
        return await find(is_fresh)


def _run_beside(stack: AsyncExitStack, node: Node, job: Coroutine[Any, Any, None]) -> None:
    """Run a job until `stack` closes. If it raises, the node fails."""
    task = asyncio.create_task(job)
    task.add_done_callback(node.fail_on_error)
    stack.callback(task.cancel)


def _list_nodes(node: Node) -> dict[str, str]:
    members = node.core.members().items()
    return {name: format_address(*at) for name, at in members if not index_of(name)}


def fetch_origin_from(seeds: str | None, config: ClusterConfig, name: str) -> OriginFinder | None:
    """Return a finder that takes the topology from one of `seeds`, or None without seeds."""
    if seeds is None:
        return None

    async def fetch(is_fresh: bool) -> Origin:
        topology = await fetch_topology(seeds, config, NodeTls.load(config.security, name))
        return Origin(topology, seeds=tuple(map(str.strip, seeds.split(","))))

    return fetch


def _format_join_command(me: NodeConfig) -> str:
    options = {"--address": me.seed, "--host": me.configured_host, "--zone": me.zone}
    options["--workers"] = "" if me.workers == 1 else str(me.workers)
    words = [word for flag, value in options.items() if value for word in (flag, value)]
    return f"dynamo member commit join {shlex.join([me.name, *words])}"


def _warn_of_reduced_budget(node: Node, me: NodeConfig) -> None:
    budget = node.status.budget
    wanted = max(budget.clients, count_required_clients(me.limits.clients_max))
    if budget != descriptors.ConnectionBudget(wanted):
        log.warning(
            "connection limits are reduced to fit the open-files limit; raise it with ulimit -n",
            open_files=descriptors.open_files_limit(),
            **budget._asdict(),
        )


def _require_member(node: Node, me: NodeConfig, starter: AutoStart | None) -> None:
    """Raise HasLeft unless the node is in the current ring or a pending change."""
    if node.me not in node.core.topology.members:
        others = ",".join(_list_nodes(node).values())
        remedy = f"empty the directory {me.data}" if starter else f"use --join {others}"
        raise HasLeft(f"{me.name} has left the cluster; {remedy} to rejoin as a new member")


async def _wait_until(
    condition: Callable[[], bool], timeout_s: float, node: Node, stop: asyncio.Future[None]
) -> None:
    """Wait for a condition, but no longer than `timeout_s` or until the node stops."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while not (condition() or stop.done() or node.failed.done()):
                await asyncio.sleep(PEER_POLL_S)
