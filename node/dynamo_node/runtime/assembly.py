"""Puts one node together from its parts, and takes it apart again.

engine opened ─▶ boot decided and made durable ─▶ kernel ─▶ store driver ─▶ links ─▶ edges
stop:  refuse new work ─▶ wait for what is in flight ─▶ close links ─▶ final checkpoint
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from random import Random

import structlog

from dynamo.config import ClusterConfig, NodeConfig, Shaping
from dynamo.coordination.identity import Identity
from dynamo.errors import CorruptData, StorageFailed
from dynamo.kernel.node_core import (
    NodeCore,
    RejoinRequired,
    StoredMembership,
    build_initial_topology,
    load_membership,
)
from dynamo.membership.reconfiguration.epochs import STATE
from dynamo.membership.topology import Topology
from dynamo.metrics import Metrics
from dynamo.model.types import NodeId
from dynamo.repair.recovery.boot import (
    FORGOT,
    IDENTITY,
    ROLLED_BACK,
    Boot,
    DiskState,
    boot,
    read_boot_history,
)
from dynamo.repair.recovery.rebuild import MISSING
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member, Ring
from dynamo.storage.files import DiskFull
from dynamo.storage.port import Engine
from dynamo.storage.wal.recovery import Recovery
from dynamo.wire.endpoints import LinkSet
from dynamo.wire.handshake import Hello
from dynamo.wire.limits import LinkLimits
from dynamo.wire.link import Callbacks, Link
from dynamo.wire.shaping import DelayLine, ShapedTransport, shape_to
from dynamo_node.network.descriptors import ConnectionBudget, budget_of
from dynamo_node.network.discovery import Discovery
from dynamo_node.network.relay import Relays
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.engines import condemn, opened_engine
from dynamo_node.runtime.node import Node
from dynamo_node.runtime.peering import keep_linked
from dynamo_node.runtime.storage_driver import StoreDriver

log = structlog.get_logger()

FORGOTTEN_BOOTSTRAP = {
    "if_the_cluster_never_held_data": "nobody has anything to copy: stop all nodes, remove "
    "their data directories, and start each with --bootstrap"
}
"""What is told beside the warning of a node that may wait for ever."""

Joins = Callable[[], Awaitable[Topology]]
"""Tells the epoch of a running cluster."""


def initial_ring(config: ClusterConfig) -> Ring:
    """The ring of a static cluster: every node computes the same one from cluster.yml."""
    members = tuple(
        Member(node.name, node.host, node.zone, float(node.weight)) for node in config.nodes
    )
    n = max((table.n for table in config.tables), default=1)
    return plan(members, config.partitions, n).ring


@asynccontextmanager
async def running_node(
    config: ClusterConfig,
    name: str,
    *,
    bootstrap: bool,
    engine: Engine | None = None,
    joins: Joins | None = None,
) -> AsyncIterator[Node]:
    """A node that serves frames inside the context, and drains and stops cleanly at its end.

    `engine`: an unopened one to use instead of the node's own directory. `joins`: tells
    the epoch of a running cluster, if this node is no founder and was never told.
    """
    me, metrics = config.node(name), Metrics()
    try:
        opened, decided, core = await _begun(config, me, bootstrap, engine, joins, metrics)
    except CorruptData as error:
        if engine is not None:
            raise
        condemn(me, str(error))  # one of the node's own states: what it was nobody knows any more
        opened, decided, core = await _begun(config, me, bootstrap, None, joins, metrics)
    node = Node(config, core, opened, decided, me.name, metrics)
    async with AsyncExitStack() as stack:
        interval = me.interval_ms if me.durability == "interval" else None
        driver = StoreDriver(opened, node.persisted, node.fail, metrics, interval)
        stack.push_async_callback(_close_engine, opened, node)
        await stack.enter_async_context(driver)
        node.driver = driver
        budget, discovery = budget_of(node), Discovery(node)
        limits = _limits(config, me, budget)
        relays = await stack.enter_async_context(Relays(node, discovery, limits, budget.relays))
        links = LinkSet(relays.wrap(discovery.wrap(_callbacks(node, me.shaping))), limits)
        await stack.enter_async_context(links)
        try:
            await links.listen(me.listens_at, me.ports()[0])
        except OSError as error:
            place = f"{me.listens_at}:{me.ports()[0]}"
            raise CannotStart(f"{place} cannot be used for frames: {_why(error)}") from error
        dialing = asyncio.create_task(keep_linked(node, links, discovery, config.timing))
        stack.push_async_callback(_cancelled, dialing)
        yield node
        await _drain(node, config.timing.drain_timeout_ms)


async def _begun(
    config: ClusterConfig,
    me: NodeConfig,
    bootstrap: bool,
    engine: Engine | None,
    joins: Joins | None,
    metrics: Metrics,
) -> tuple[Engine, Boot, NodeCore]:
    """The store, opened, and who the node is by what is in it. Raises CorruptData."""
    loop = asyncio.get_running_loop()
    opened, recovery = await loop.run_in_executor(None, opened_engine, me, engine)
    try:
        if joins is None or opened.get_meta(STATE) is not None:
            first = build_initial_topology(initial_ring(config), config)
        else:
            first = await joins()
        decided, known = _boot(opened, recovery, first, me.name, bootstrap)
        identity = Identity(
            me.name,
            decided.incarnation,
            decided.epoch,
            decided.unclean_epoch,
            config.partitions,
            decided.wall_ms,
        )
        return opened, decided, NodeCore(config, identity, opened, metrics, known, decided.missing)
    except BaseException:
        opened.close()
        raise


def _boot(
    engine: Engine, recovery: Recovery, first: Topology, me: NodeId, bootstrap: bool
) -> tuple[Boot, StoredMembership]:
    """Decide who starts in which epoch, and make it durable before anything else happens."""
    lost = recovery.damaged or bool(engine.get_meta(ROLLED_BACK))
    known = load_membership(
        engine.get_meta, first, founder=bootstrap or not (recovery.fresh or lost)
    )
    found = DiskState(
        recovery.fresh,
        recovery.clean and not engine.get_meta(FORGOT),
        recovery.damaged,
        engine.get_meta(IDENTITY),
        engine.get_meta(MISSING),
        bool(engine.get_meta(ROLLED_BACK)),
        read_boot_history(engine.get_meta),
    )
    ring = known.state.topology.ring
    mine = ring.primaries_of(me, ring.n_max)
    decided = boot(found, mine, bootstrap, time.time_ns() // 1_000_000)
    if lost:
        known = known.in_another_life()
    for name, value in {**decided.meta(), STATE: known.state.encoded()}.items():
        engine.put_meta(name, value, None)
    while (group := engine.take_group()) is not None:
        group.run()
        engine.sync()
        engine.synced(group)
    _tell_differences(known.state.topology, first)
    if decided.missing:
        never_served = (recovery.fresh or bootstrap) and not lost
        log.warning(
            "copying what is missing from the others",
            partitions=len(decided.missing),
            **(FORGOTTEN_BOOTSTRAP if never_served else {}),
        )
    log.info(
        "store opened",
        fresh=recovery.fresh,
        clean=recovery.clean,
        damaged=recovery.damaged,
        groups_replayed=recovery.groups_replayed,
        torn_bytes=recovery.torn_bytes,
        epoch=decided.epoch,
        partitions_missing=len(decided.missing),
    )
    return decided, known


def _tell_differences(known: Topology, first: Topology) -> None:
    """What is in force and what cluster.yml says."""
    if set(known.ring.members) != set(first.ring.members):
        log.info(
            "the members are those of the ring, not of cluster.yml, which only founds a cluster",
            ring=[_told(member) for member in known.ring.members],
            cluster_yml=[_told(member) for member in first.ring.members],
        )
    if known.schema.tables != first.schema.tables:
        log.info(
            "the tables are those that were agreed on, not those of cluster.yml, which only founds "
            "a cluster; `dynamo table` changes them",
            tables=[table.name for table in known.schema.tables],
            cluster_yml=[table.name for table in first.schema.tables],
        )


def _told(member: Member) -> str:
    return f"{member.node} (host {member.host}, zone {member.zone or '-'}, weight {member.weight})"


def _callbacks(node: Node, shaping: Shaping) -> Callbacks:
    """What links tell goes to the node; those that it keeps are shaped, if any are to be."""
    plain = Callbacks(node.hello, node.opened, node.received, node.lost)
    if shaping == Shaping():
        return plain
    log.warning("what this node sends is delayed on purpose (`shaping`)", **vars(shaping))

    def opened(link: Link, hello: Hello) -> None:
        node.opened(link, hello)
        if link.is_open and (shape := shape_to(hello, shaping)):
            line = DelayLine(shape, node.config.limits.frame_bytes_max, Random())
            link.send_through(partial(ShapedTransport, line))

    return plain._replace(on_open=opened)


def _limits(config: ClusterConfig, me: NodeConfig, budget: ConnectionBudget) -> LinkLimits:
    timing = config.timing
    return LinkLimits(
        outgoing_bytes_max=me.limits.link_bytes_max,
        frame_bytes_max=config.limits.frame_bytes_max,
        handshake_timeout_ms=timing.handshake_timeout_ms,
        ping_interval_ms=timing.ping_interval_ms,
        idle_timeout_ms=timing.idle_timeout_ms,
        client_idle_timeout_ms=timing.client_idle_timeout_ms,
        clients_bytes_max=me.limits.clients_bytes_max,
        connections_max=budget.clients,
        handshakes_max=budget.handshakes,
    )


def _why(error: OSError) -> str:
    """The system's own words; asyncio's repeat the address in them."""
    return os.strerror(error.errno) if error.errno and error.errno > 0 else str(error.strerror)


async def _drain(node: Node, timeout_ms: int) -> None:
    """Take no new clients, finish what is in flight, within bounds."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_ms / 1000):
            await node.drained()


async def _cancelled(task: "asyncio.Task[None]") -> None:
    task.cancel()
    await asyncio.wait([task])


async def _close_engine(engine: Engine, node: Node) -> None:
    """A final checkpoint, unless the store is what failed; what cannot be used any more is left
    with a word.
    Raises what kept a node that had not failed from it; a full disk is no reason, the log has it.
    """
    loop = asyncio.get_running_loop()
    error = node.failed.exception() if node.failed.done() else None
    had_failed = isinstance(error, StorageFailed | CorruptData | RejoinRequired)
    if not had_failed:
        try:
            await loop.run_in_executor(None, engine.close_clean)
            return
        except (StorageFailed, DiskFull, CorruptData) as failure:
            log.error("the store was not closed cleanly", reason=str(failure))
            error = failure
    if isinstance(error, CorruptData | RejoinRequired):
        condemn(node.config.node(node.me), str(error))
    engine.close()
    if isinstance(error, StorageFailed | CorruptData) and not had_failed:
        raise error
