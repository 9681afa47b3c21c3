"""Simulated machines, whose disks and clocks outlive the node processes that run on them."""

from functools import lru_cache
from itertools import combinations
from random import Random

from dynamo.config import ClusterConfig, TableConfig
from dynamo.kernel.node_core import build_initial_topology
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, EpochState
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.topology import Topology
from dynamo.model.keys import item_key, partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.repair.recovery.boot import IDENTITY, decode_identity
from dynamo.repair.recovery.rebuild import MISSING
from dynamo.ring.hashing import partition_of, token_of
from dynamo.ring.placement import plan
from dynamo.ring.regions import plan_first_ring
from dynamo.ring.ring import Member, Ring
from dynamo.ring.workers import split_node
from dynamo.storage.files import DiskFull
from dynamo.storage.port import EngineOptions
from dynamo.testing.cluster.disk import PowerLost
from dynamo.testing.cluster.network import DIALER, Connection, Network
from dynamo.testing.cluster.node import REJOIN_REQUIRED, OutcomeChecker, Process
from dynamo.testing.cluster.store import OPTIONS, Disk, Image, Violation
from dynamo.testing.cluster.world import WallClock, World

START_MS = 20.0
KILL_NOTICE_MS = 5.0
"""Time until peers see the connection resets of a killed process."""
RESTART_DELAY_MS = (50.0, 500.0)
"""The range of delays before a process that exited is restarted."""
START_CALLS_MAX = 12
"""A power loss during startup hits one of this many first disk calls."""


class Machine:
    """A host: its name, disk, clock, and the process on it, if any."""

    def __init__(self, cluster: Cluster, name: NodeId) -> None:
        self.cluster, self.name = cluster, name
        self.disk = Disk(cluster.world, name, cluster.options)
        self.clock = WallClock(cluster.world)
        self.process: Process | None = None
        self._rng: Random = cluster.world.rng(f"machine {name}")
        self._bootstrapped = False
        self.is_dead = False
        """Whether it will never start again."""

    def start(self) -> None:
        """Start the node; it serves after a short delay."""
        if self.process is not None or self.is_dead:
            return
        self.cluster.world.note(f"{self.name} starts")
        self.process = Process(self.cluster, self.name, self.disk, self.clock, self._on_exit)
        delay = START_MS * (0.5 + self._rng.random())
        self.cluster.world.at(delay, self._serve, self.process)

    def start_unlinked(self) -> Process:
        """Start the node at once. It dials nobody, and waits for `Links.adopt_all`."""
        self.process = Process(self.cluster, self.name, self.disk, self.clock, self._on_exit)
        self.process.validation_spacing = max(1, len(self.cluster.machines) // 100)
        self.process.links.defer_dialing()
        self._serve(self.process)
        return self.process

    def kill(self) -> None:
        """SIGKILL: unsynced writes survive in the page cache."""
        self._terminate("killed", (KILL_NOTICE_MS, KILL_NOTICE_MS))
        self.disk.files.process_crash()

    def crash_loop(self, starts: int) -> None:
        """Start a stopped node `starts` times, killing it each time before it reaches a peer."""
        for _ in range(starts):
            self.start()
            if self.process is not None:
                self._serve(self.process)
            self.kill()

    def lose_power(self) -> None:
        """Cut the power during any disk job in progress. Peers notice by timeout."""
        process = self.process
        silence = self.cluster.config.timing.idle_timeout_ms * self._rng.random()
        self._terminate("lost power", (silence, silence))
        if process is not None:
            if process.kernel is None:
                self._fail_while_starting(process)
            else:
                process.store.stop_mid_job(self._rng)
        self.disk.files.power_loss(self._rng)

    def owners(self, key: ItemKey) -> tuple[NodeId, ...]:
        """Return an item's owners according to this node's ring."""
        kernel = None if self.process is None else self.process.kernel
        assert kernel is not None, "only a process that runs removes hints"
        table = kernel.state.tables.get(table_of_key(key))
        return () if table is None else kernel.state.all_owners(partition_of_key(key), table)

    def is_table_dropped(self, key: ItemKey) -> bool:
        """Return whether this node knows that the item's table was dropped."""
        process = self.process
        assert process is not None, "only a process that runs removes anything"
        assert process.core is not None, "the node has not started"
        return process.core.topology.schema.is_dropped(table_of_key(key))

    def lose_disk(self, image: Image | None = None) -> None:
        """Cut the power and replace the disk with `image`, or with an empty one."""
        self.lose_power()
        self.disk.replace(image)

    def bootstrap_again(self) -> None:
        """Start the node with `--bootstrap`, which is a mistake once the cluster exists."""
        self._bootstrapped = False
        self.start()

    def die(self) -> None:
        """Destroy the machine and its disk permanently."""
        self.lose_disk()
        self.is_dead = True

    def pause(self) -> None:
        """SIGSTOP. Peer links time out if the pause lasts long enough."""
        process = self.process
        if process is not None and not process.paused:
            process.paused = True
            self.cluster.world.note(f"{self.name} is paused")
            idle = self.cluster.config.timing.idle_timeout_ms
            self.cluster.world.at(idle, self._time_out_links, process)

    def resume(self) -> None:
        """SIGCONT."""
        if self.process is not None and self.process.paused:
            self.cluster.world.note(f"{self.name} resumes")
            self.process.resume()

    def stop(self) -> None:
        """SIGTERM."""
        if self.process is not None and self.process.kernel is not None:
            self.process.drain()

    def is_intact(self) -> bool:
        """Return whether the disk is intact and the node is a voter of the newest epoch.

        A disk that is being rebuilt, rolled back or corrupt is not intact.
        """
        disk = self.disk
        state = disk.durable.get(EPOCH_STATE)
        if IDENTITY not in disk.durable or disk.durable.get(MISSING) or state is None:
            return False
        if disk.is_rolled_back or disk.damaged:
            return False
        known, voters = EpochState.decoded(state), self.cluster.topology.voters
        me = Voter(self.name, decode_identity(disk.durable[IDENTITY])[0])
        votes = any(voter in voters for voter in known.voter_identities(me))
        return votes and known.topology.epoch == self.cluster.topology.epoch

    def is_serving(self) -> bool:
        """Whether the node is up, linked to all others, and has rebuilt everything."""
        process = self.process
        return (
            process is not None
            and process.accepts()
            and process.links.is_fully_connected()
            and process.kernel is not None
            and process.kernel.missing_partitions() == 0
            and process.kernel.state.epoch == self.cluster.topology.epoch
        )

    def _serve(self, process: Process) -> None:
        if not process.alive:
            return
        try:
            process.start(bootstrap=not self._bootstrapped)
        except DiskFull:
            self._on_exit(process, "found its disk full")
            return
        self._bootstrapped = True
        boot = process.boot
        assert boot is not None, "the node has not started"
        self.cluster.world.note(f"{self.name} serves as {boot.incarnation} boot {boot.boot_count}")

    def _fail_while_starting(self, process: Process) -> None:
        files = self.disk.files
        files.power_fails_at = files.calls + self._rng.randint(1, START_CALLS_MAX)
        try:
            process.alive = True
            process.start(bootstrap=not self._bootstrapped)
        except PowerLost, DiskFull:
            pass
        process.alive = False
        process.store.stop()

    def _time_out_links(self, process: Process) -> None:
        if process.paused and process.alive:
            self.cluster.break_links(self.name, "silent for too long", (0.0, 0.0))

    def _terminate(self, reason: str, notice_ms: tuple[float, float]) -> None:
        process, self.process = self.process, None
        self.cluster.world.note(f"{self.name} {reason}")
        if process is not None:
            process.alive = False
            process.store.stop()
        for connection in self.cluster.network.of(self.name):
            connection.break_(reason, notice_ms)

    def _on_exit(self, process: Process, reason: str) -> None:
        """Schedule a restart after the process exited by itself."""
        if self.process is process:
            self._terminate(reason, (KILL_NOTICE_MS, KILL_NOTICE_MS))
            self.disk.files.process_crash()
            if reason == REJOIN_REQUIRED:
                self.disk.replace()
            self.cluster.world.at(self._rng.uniform(*RESTART_DELAY_MS), self.start)


class Cluster:
    """All machines, the network between them, and the configuration that they share."""

    def __init__(
        self,
        world: World,
        config: ClusterConfig,
        outcome_checker: OutcomeChecker,
        options: EngineOptions = OPTIONS,
        spares: int = 0,
    ) -> None:
        """The last `spares` nodes start outside the ring."""
        self.world, self.config, self.outcome_checker, self.options = (
            world,
            config,
            outcome_checker,
            options,
        )
        self.network = Network(world, base_ms=0.3)
        self.network.regions = {node.name: node.region for node in config.members if node.region}
        self.ring = build_first_ring(config, len(config.nodes) - spares)
        """The initial ring."""
        self.first = self.topology = build_initial_topology(self.ring, config)
        """The newest topology that any node has adopted."""
        self.compares_marks = True
        """False defeats the detection of an image that was taken since a node's last start."""
        self._decided = {1: self.topology.encoded()}
        self.machines = {node.name: Machine(self, node.name) for node in config.members}
        disks: dict[str, Disk] = {name: machine.disk for name, machine in self.machines.items()}
        for machine in self.machines.values():
            machine.disk.others = disks
            machine.disk.owners = machine.owners
            machine.disk.is_dropped = machine.is_table_dropped

    def start_linked(self) -> None:
        """Start every machine for the first time, with all links open.

        For clusters of hundreds: each handshake costs a node time in proportion to the members, so
        dialing takes cubic time. Links that break later are dialed as usual.
        """
        self.network.shared_rng = self.world.rng("routes")
        processes = {name: machine.start_unlinked() for name, machine in self.machines.items()}
        hellos = {
            name: process.handshake.build_hello(None, process.clock.instant())
            for name, process in processes.items()
        }
        links: dict[NodeId, dict[NodeId, Connection]] = {name: {} for name in processes}
        for one, other in combinations(sorted(processes), 2):
            connection = self.network.connect((one, other), (processes[one], processes[other]))
            links[one][other] = links[other][one] = connection
        for name, process in processes.items():
            process.links.adopt_all(links.pop(name), hellos)

    def adopted(self, topology: Topology) -> None:
        """Record a topology that a node adopted, and check that its epoch has no other (P10)."""
        encoded = topology.encoded()
        if self._decided.setdefault(topology.epoch, encoded) != encoded:
            raise Violation(f"there are two rings of epoch {topology.epoch}")
        if topology.epoch > self.topology.epoch:
            self.topology = topology

    def forget_epochs(self) -> None:
        """Let the nodes decide their epochs again, because every disk has gone back in time."""
        self.topology, self._decided = self.first, {}

    def locate(self, client: str) -> None:
        """Put a client machine in the next region, if there are regions and it is in none."""
        located, regions = self.network.regions, self.config.regions
        if regions:
            located.setdefault(client, regions[len(located) % len(regions)])

    def members(self) -> list[Machine]:
        """The machines of the newest epoch."""
        return [self.machines[name] for name in self.topology.members]

    def accepting(self, name: NodeId) -> Process | None:
        """Return the machine's process if it is accepting connections."""
        process = self.machines[name].process
        return process if process is not None and process.accepts() else None

    def table(self, id: int) -> TableConfig:
        """Return a table's settings in the newest epoch."""
        found = [table for table in self.topology.schema.effective_tables() if table.id == id]
        assert found, f"unknown table id {id}"
        return found[0]

    def is_dropped(self, key: ItemKey) -> bool:
        """Return whether the item's table was dropped."""
        return self.topology.schema.is_dropped(table_of_key(key))

    def item(self, table: TableId, key: bytes, sort_key: bytes = b"") -> ItemKey:
        """Return an item's storage key."""
        return _build_item_key(self.ring.partitions, table, key, sort_key)

    def has_hints(self) -> bool:
        return any(machine.disk.hints() for machine in self.machines.values())

    def was_hinted(self, item: ItemKey) -> bool:
        """Return whether any node ever stored a hint for the item."""
        return any(item in machine.disk.hinted for machine in self.machines.values())

    def break_links(self, name: NodeId, reason: str, notice_ms: tuple[float, float]) -> None:
        """Break a node's peer links, but not its client connections."""
        for connection in self.network.of(name):
            if connection.names[DIALER] in self.machines:
                connection.break_(reason, notice_ms)

    def is_quiet(self) -> bool:
        """Return whether every member is serving and idle."""
        return not self.topology.is_joint and all(
            machine.is_serving() and _is_idle(machine) for machine in self.members()
        )


def _is_idle(machine: Machine) -> bool:
    process = machine.process
    if process is None or process.kernel is None:
        return False
    if process.core is None or process.core.reconfiguration.deadline() is not None:
        return False  # a reconfiguration is in progress
    status = process.kernel.status()
    idle = not status["operations_in_flight"] and not status["repairs_queued"]
    return idle and not status["hints"]


def build_first_ring(config: ClusterConfig, founders: int) -> Ring:
    """Return the ring of the first `founders` nodes, each on a host of its own."""
    members = tuple(
        worker
        for node in config.nodes[:founders]
        for worker in split_node(
            Member(node.name, node.name, node.zone, 1.0), len(node.list_workers())
        )
    )
    if config.regions:
        return plan_first_ring(members, config)
    return _plan_ring(members, config.partitions, max(table.n for table in config.tables))


@lru_cache
def _plan_ring(members: tuple[Member, ...], partitions: int, n_max: int) -> Ring:
    return plan(members, partitions, n_max).ring


@lru_cache(maxsize=1024)  # workloads use few keys
def _build_item_key(partitions: int, table: TableId, key: bytes, sort_key: bytes) -> ItemKey:
    return item_key(partition_of(token_of(table, key), partitions), table, key, sort_key)
