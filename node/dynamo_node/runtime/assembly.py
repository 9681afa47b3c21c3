"""Start and stop one node.

start: open store ─▶ persist boot ─▶ core ─▶ storage driver ─▶ links
stop:  reject new work ─▶ drain ─▶ close links ─▶ final checkpoint
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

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
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, EpochState
from dynamo.membership.topology import Topology
from dynamo.membership.upgrade import ACTIVE_PROTOCOL
from dynamo.messages.hello import Hello
from dynamo.metrics import Metrics
from dynamo.model.effective_tables import list_holding_slots, list_vacated_slots
from dynamo.model.pr import with_default_pr
from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_MIN
from dynamo.repair.recovery.boot import ROLLED_BACK, Boot, boot, read_disk_state
from dynamo.ring.hosts import assign_hosts
from dynamo.ring.regions import plan_first_ring
from dynamo.ring.ring import Member, Ring
from dynamo.storage.files import DiskFull
from dynamo.storage.port import Engine, ValueFormats
from dynamo.storage.wal.recovery import Recovery
from dynamo.toolkit.process import real_time as time
from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo.transactions.dynamodb import catalog_rules
from dynamo.wire.endpoints import LinkSet
from dynamo.wire.frames import FRAME_BYTES_TARGET
from dynamo.wire.limits import LinkLimits
from dynamo.wire.link import Callbacks, Link
from dynamo.wire.shaping import DelayLine, ShapedTransport, shape_to
from dynamo_node.network.descriptors import ConnectionBudget
from dynamo_node.network.discovery import Discovery
from dynamo_node.network.relay import Relays
from dynamo_node.network.tls import NodeTls, credentials_of
from dynamo_node.observability.backlogs import BacklogHistory
from dynamo_node.observability.census import Census
from dynamo_node.observability.diagnostics import DiagnosticsSource
from dynamo_node.observability.load import LoadSource
from dynamo_node.observability.traffic import TrafficHistory
from dynamo_node.observability.vitals.monitor import VitalsMonitor
from dynamo_node.recovery.erasure import RecoveredStores
from dynamo_node.recovery.quarantine import list_stores
from dynamo_node.recovery.reinstate import reinstate_registers
from dynamo_node.runtime.changed_settings import SettingsCheck
from dynamo_node.runtime.directory import (
    identify_host_boot,
    identify_kernel_boot,
    identify_place,
    require_supported_size,
)
from dynamo_node.runtime.engines import mark_suspect, open_store
from dynamo_node.runtime.join import listen
from dynamo_node.runtime.node import Node
from dynamo_node.runtime.older_store import is_below_floor, require_whole_cluster
from dynamo_node.runtime.peering import keep_linked
from dynamo_node.runtime.planner import BackgroundPlanner
from dynamo_node.runtime.space_check import SpaceCheck
from dynamo_node.runtime.status import LocalStatus, budget_of
from dynamo_node.runtime.storage_driver import StorageDriver
from dynamo_node.transactions.native import serve_transactions
from dynamo_node.transactions.runner import run_engine

log = structlog.get_logger()

BOOTSTRAP_HINT = {
    "if_the_cluster_never_held_data": "there is nothing to copy: stop all nodes, remove "
    "their data directories, and start each with --auto or --bootstrap"
}
"""Extra log field for a node that may be waiting for data that never existed."""


class Origin(NamedTuple):
    """The first topology of a node that has none stored."""

    topology: Topology
    roster: str = ""
    """Set if the node is a founder (dynamo.membership.founding): its empty store is complete."""
    seeds: tuple[str, ...] = ()
    """Where the topology was fetched."""


OriginFinder = Callable[[bool], Awaitable[Origin]]
"""Takes whether the store has never held data."""
FloorWaiter = Callable[[Engine, Topology], Awaitable[None]]
"""Returns once a store below the floor may be raised to it (`older_store`)."""


def build_initial_ring(config: ClusterConfig, stored: Ring | None = None) -> Ring:
    """Compute the first ring from cluster.yml. The result is the same on every node.

    A node with a `stored` ring only compares the two rings' members and regions. It gets its own
    back if those are equal, because planning can take seconds.
    """
    members = assign_hosts(
        [
            Member(each.name, each.configured_host, each.zone, float(each.weight))
            for each in config.nodes
        ],
        {node.name: node.address for node in config.nodes},
    )
    if stored is not None and set(stored.members) == set(members):
        regions = {name: region.name for region in stored.regions for name in region.members}
        slots = tuple((name, slot) for slot, name in enumerate(config.regions))
        listed = {node.name: node.region for node in config.nodes if node.region}
        if (regions, stored.slots) == (listed, slots):
            return stored
    return plan_first_ring(members, config)


@asynccontextmanager
async def running_node(
    config: ClusterConfig,
    name: str,
    *,
    bootstrap: bool,
    engine: Engine | None = None,
    find_origin: OriginFinder | None = None,
    wait_for_floor: FloorWaiter | None = None,
    has_small_log: bool = False,
    embed: Callable[[LinkSet], None] | None = None,
) -> AsyncIterator[Node]:
    """Serve the native protocol inside the context; drain and stop cleanly on exit.

    `engine` is an unopened engine to use instead of the node's directory. `find_origin` replaces
    cluster.yml as the source of the first topology. `has_small_log` is that of `open_store`. With
    `embed`, the node opens no port and no link to a peer, and passes its links to that function.
    Without `wait_for_floor`, this process runs every node, so an older store opens at once.
    """
    me, metrics = config.node(name), Metrics()
    tls = NodeTls.load(config.security, name)
    key_file = config.security.encryption_key_file
    opener = partial(open_store, me, engine, key_file, has_small_log, is_pinned=embed is not None)
    check = SettingsCheck(config, name, tls, is_recorded=engine is None)
    open_core = partial(
        _open_core, config, me, bootstrap, opener, find_origin, wait_for_floor, check, metrics
    )
    try:
        opened = await open_core()
    except CorruptData as error:
        if engine is not None:
            raise
        mark_suspect(me, str(error))  # The node's own metadata is unreadable.
        opened = await open_core()
    (store, this_boot, core, roster), config = opened, check.config
    store.follow_formats(partial(_select_formats, core))
    core.on_epoch = partial(_erase_vacated_tables, core, store, me.name)
    core.on_epoch()
    node = Node(config, core, store, this_boot, me.name, metrics)
    async with AsyncExitStack() as stack:
        interval = me.interval_ms if me.durability == "interval" else None
        driver = StorageDriver(store, node.persisted, node.fail, metrics, interval)
        driver.governor = core.governor
        stack.push_async_callback(_close_engine, store, node)
        await stack.enter_async_context(driver)
        node.driver, node.start_commit, node.tls = driver, driver.kick, tls
        if tls is not None:
            stack.push_async_callback(cancel_and_wait, asyncio.create_task(tls.watch()))
        budget, discovery = budget_of(node), Discovery(node)
        has_directory = engine is None and me.durability != "memory"
        recovered = RecoveredStores(node, Path(me.data))
        vitals = VitalsMonitor(
            me.name,
            Path(me.data) if has_directory and embed is None else None,
            list_links=node.links,
            list_erased=lambda: recovered.erased,
            measure_log_wait_s=driver.measure_log_wait_s,
        )
        node.read_vitals = stack.enter_context(vitals).read
        node.status = LocalStatus(node, budget)
        traffic = stack.enter_context(TrafficHistory(metrics))
        backlogs = stack.enter_context(BacklogHistory(node))
        diagnostics = DiagnosticsSource(node, traffic, backlogs, budget.clients)
        core.diagnostics.describe = diagnostics.describe
        load = LoadSource(node, await stack.enter_async_context(Census(node)))
        core.diagnostics.describe_load = load.describe
        core.diagnostics.configure_log = load.configure_log
        if embed is None:
            await stack.enter_async_context(SpaceCheck(node))
            await stack.enter_async_context(BackgroundPlanner(node))
        limits = _build_link_limits(config, me, budget)
        relays = await stack.enter_async_context(Relays(node, discovery, limits, budget.relays))
        callbacks = _announce_roster(_build_callbacks(node, me.shaping), roster)
        if me.tracing:
            from dynamo_node.observability.tracing import NodeTracer

            node.tracer = NodeTracer(node)
            callbacks = node.tracer.wrap(callbacks)
        links = LinkSet(relays.wrap(discovery.wrap(callbacks)), limits, credentials_of(tls))
        await stack.enter_async_context(links)
        if embed is None:
            await listen(links, me, tls)
            dialing = asyncio.create_task(keep_linked(node, links, discovery, config.timing))
            stack.push_async_callback(cancel_and_wait, dialing)
        else:
            embed(links)
        async with (
            run_engine(node) as node.transactions,
            serve_transactions(node),
            AsyncExitStack() as jobs,
        ):
            if has_directory:
                for job in (reinstate_registers(node, Path(me.data)), recovered.run()):
                    task = asyncio.create_task(job)
                    task.add_done_callback(node.fail_on_error)
                    jobs.push_async_callback(cancel_and_wait, task)
            yield node
        await _drain(node, config.timing.drain_timeout_ms)


async def _open_core(
    config: ClusterConfig,
    me: NodeConfig,
    bootstrap: bool,
    opener: Callable[[], tuple[Engine, Recovery]],
    find_origin: OriginFinder | None,
    wait_for_floor: FloorWaiter | None,
    check: SettingsCheck,
    metrics: Metrics,
) -> tuple[Engine, Boot, NodeCore, str]:
    """Open the store and build the core; also return a founder's roster. Raises CorruptData."""
    loop = asyncio.get_running_loop()
    store, recovery = await loop.run_in_executor(None, opener)
    try:
        if bootstrap and recovery.fresh:
            require_supported_size(config, "use fewer, or omit --bootstrap if the cluster exists")
        state = store.get_meta(EPOCH_STATE)
        if find_origin is None or state is not None:
            ring = None if state is None else EpochState.decoded(state).topology.ring
            origin = Origin(build_initial_topology(build_initial_ring(config, ring), config))
        else:
            origin = await find_origin(recovery.fresh)
        initial, roster, seeds = origin
        bootstrap = bootstrap or bool(roster)
        is_founder = bootstrap and recovery.fresh
        if is_founder and not seeds:
            running = None if roster else await check.fetch_running_topology(initial)
            initial = _with_new_tables(initial, running)
        topology = load_membership(store.get_meta, initial, founder=False).state.topology
        is_older = is_below_floor(store, topology, me.name)
        if is_older and wait_for_floor is not None:
            await wait_for_floor(store, topology)
        elif is_older:
            require_whole_cluster(config, topology)
        await check.run(store, topology, seeds, is_founder=is_founder)
        if is_older:
            store.put_meta(ACTIVE_PROTOCOL, b"%d" % PROTOCOL_MIN, None)  # synced with the boot
            log.info("data upgraded", protocol=PROTOCOL_MIN)
        this_boot, stored = _persist_boot(store, recovery, initial, me.name, bootstrap)
        identity = Identity(
            me.name,
            this_boot.incarnation,
            this_boot.boot_count,
            this_boot.unclean_boot,
            config.partitions,
            this_boot.wall_ms,
        )
        core = NodeCore(check.config, identity, store, metrics, stored, this_boot.missing)
        place = identify_place(me.address, Path(me.data)) if me.data else ""
        core.archive.identify_store(
            place, (*this_boot.history, this_boot.number), identify_host_boot()
        )
        quarantined = list_stores(Path(me.data)) if me.data else []
        core.guard_against_rollback(this_boot, has_quarantined_store=bool(quarantined))
        core.guard_against_clock_steps(identify_kernel_boot())
        core.transactions.rules = catalog_rules
        return store, this_boot, core, roster
    except BaseException:
        store.close()
        raise


def _with_new_tables(initial: Topology, running: Topology | None = None) -> Topology:
    """Give the tables of cluster.yml the defaults that only those of a new cluster get.

    `running` is a peer's topology. Its tables keep an unset PR, because this node's next proposal
    would otherwise change them on every node.
    """
    unset = {table.id for table in running.schema.tables if table.pr is None} if running else set()
    tables = tuple(
        table if table.id in unset else with_default_pr(table) for table in initial.schema.tables
    )
    return initial._replace(schema=initial.schema._replace(tables=tables))


def _select_formats(core: NodeCore) -> ValueFormats:
    compressed = [table.id for table in core.config.tables if table.compression != "none"]
    return ValueFormats(
        is_finalized=True, compressed_tables=frozenset(compressed), splits_states=True
    )


def _erase_vacated_tables(core: NodeCore, store: Engine, me: NodeId) -> None:
    slot = dict(core.topology.schema.slots).get(core.topology.region_of(me))
    tables = () if slot is None else core.config.tables
    vacated = {table.id for table in tables if slot in list_vacated_slots(table)}
    held = {table.id for table in tables if slot in list_holding_slots(table)}
    store.erase_tables(vacated, held - vacated)


def _persist_boot(
    engine: Engine, recovery: Recovery, initial: Topology, me: NodeId, bootstrap: bool
) -> tuple[Boot, StoredMembership]:
    """Choose this boot's identity and ring epoch, and sync them before any other write."""
    lost_data = recovery.damaged or bool(engine.get_meta(ROLLED_BACK))
    stored = load_membership(
        engine.get_meta, initial, founder=bootstrap or not (recovery.fresh or lost_data)
    )
    disk = read_disk_state(
        engine.get_meta, fresh=recovery.fresh, clean=recovery.clean, damaged=recovery.damaged
    )
    ring = stored.state.topology.ring
    owned = ring.primaries_of(me, ring.widest)
    this_boot = boot(disk, owned, bootstrap, time.time_ns() // 1_000_000)
    if lost_data:
        stored = stored.for_new_incarnation()
    for name, value in {**this_boot.meta(), EPOCH_STATE: stored.state.encoded()}.items():
        engine.put_meta(name, value, None)
    while (group := engine.take_group()) is not None:
        group.run()
        engine.sync()
        engine.synced(group)
    _log_ignored_config(stored.state.topology, initial)
    if this_boot.missing:
        never_served = (recovery.fresh or bootstrap) and not lost_data
        log.warning(
            "rebuilding missing partitions from peers",
            partitions=len(this_boot.missing),
            **(BOOTSTRAP_HINT if never_served else {}),
        )
    log.info(
        "store opened",
        fresh=recovery.fresh,
        clean=recovery.clean,
        damaged=recovery.damaged,
        groups_replayed=recovery.groups_replayed,
        torn_bytes=recovery.torn_bytes,
        epoch=this_boot.boot_count,
        partitions_missing=len(this_boot.missing),
    )
    return this_boot, stored


def _log_ignored_config(stored: Topology, initial: Topology) -> None:
    """cluster.yml only initializes members and tables; log where it has since diverged."""
    if set(stored.ring.members) != set(initial.ring.members):
        log.info(
            "ignoring the members in cluster.yml; use `dynamo member` to change them",
            ring=[_describe_member(member) for member in stored.ring.members],
            cluster_yml=[_describe_member(member) for member in initial.ring.members],
        )
    listed = {*stored.members} & {*initial.members}
    if moved := sorted(at for at in listed if stored.region_of(at) != initial.region_of(at)):
        log.info(
            "ignoring the regions in cluster.yml; use `dynamo region` to change them", nodes=moved
        )
    if stored.schema.tables not in (initial.schema.tables, _with_new_tables(initial).schema.tables):
        log.info(
            "ignoring the tables in cluster.yml; use `dynamo table` to change them",
            tables=[table.name for table in stored.schema.tables],
            cluster_yml=[table.name for table in initial.schema.tables],
        )


def _describe_member(member: Member) -> str:
    return f"{member.node} (host {member.host}, zone {member.zone or '-'}, weight {member.weight})"


def _build_callbacks(node: Node, shaping: Shaping) -> Callbacks:
    """Route link events to the node, adding artificial delays if `shaping` is configured."""
    plain = Callbacks(node.hello, node.opened, node.received, node.lost, node.read_confirmed_ms)
    if shaping == Shaping():
        return plain
    log.warning("traffic shaping is enabled; outgoing frames are delayed", **vars(shaping))

    def opened(link: Link, hello: Hello) -> None:
        node.opened(link, hello)
        if link.is_open and (shape := shape_to(hello, shaping)):
            line = DelayLine(shape, node.config.limits.frame_bytes_max, Random())
            link.send_through(partial(ShapedTransport, line))

    return plain._replace(on_open=opened)


def _announce_roster(inner: Callbacks, roster: str) -> Callbacks:
    """Tell the other founders, which may still be waiting, that the cluster has been founded."""
    if not roster:
        return inner
    return inner._replace(hello=lambda theirs: inner.hello(theirs)._replace(roster=roster))


def _build_link_limits(
    config: ClusterConfig, me: NodeConfig, budget: ConnectionBudget
) -> LinkLimits:
    timing = config.timing
    return LinkLimits(
        outgoing_bytes_max=me.limits.link_bytes_max,
        frame_bytes_max=config.limits.frame_bytes_max,
        frame_bytes_target=min(FRAME_BYTES_TARGET, config.limits.frame_bytes_max),
        handshake_timeout_ms=timing.handshake_timeout_ms,
        ping_interval_ms=timing.ping_interval_ms,
        idle_timeout_ms=timing.idle_timeout_ms,
        client_idle_timeout_ms=timing.client_idle_timeout_ms,
        clients_bytes_max=me.limits.clients_bytes_max,
        connections_max=budget.clients,
        handshakes_max=budget.handshakes,
    )


async def _drain(node: Node, timeout_ms: int) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_ms / 1000):
            await node.drained()


async def _close_engine(engine: Engine, node: Node) -> None:
    """Write a final checkpoint unless the store has failed; mark a suspect store for verification.

    Errors that first occur here are raised, except a full disk: the log still holds the data.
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
        mark_suspect(node.config.node(node.me), str(error))
    engine.close()
    if isinstance(error, StorageFailed | CorruptData) and not had_failed:
        raise error
