"""A seeded simulation of ring-epoch consensus alone.

Messages are lost, duplicated and reordered. Crashes lose unsynced state, and a lost disk starts a
new incarnation. Every step asserts that no two nodes adopt different topologies for one epoch.
"""

from collections.abc import Callable, Iterable
from functools import cache
from heapq import heappop, heappush
from random import Random

from dynamo.membership.reconfiguration.epochs import (
    Adopted,
    EpochEffect,
    EpochPaxos,
    EpochState,
    PersistState,
    ProposalResult,
    SendPaxos,
    load_epoch_state,
)
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.topology import Topology, initial_topology
from dynamo.model.types import NodeId
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member, Ring

NAMES = tuple(NodeId(f"n{number}") for number in range(1, 6))


@cache
def ring_of(names: tuple[NodeId, ...]) -> Ring:
    return plan([Member(name, name, "", 1.0) for name in names], 4, 1).ring


class Machine:
    """One node's incarnation, disk and, while it runs, consensus state machine."""

    def __init__(self, name: NodeId) -> None:
        self.name, self.life, self.boot = name, "1", 0
        self.founder = True
        self.disk: bytes | None = None
        self.disk_free_ms = 0.0
        self.epochs: EpochPaxos | None = None

    def voter(self) -> Voter:
        return Voter(self.name, "" if self.founder else self.life)


class EpochSimulation:
    """Five nodes, of which the first `size` are founders."""

    def __init__(self, seed: int, size: int = 3, loss: float = 0.1, double: float = 0.1) -> None:
        self.random = Random(seed)
        self.now_ms = 0.0
        self.loss, self.double = loss, double
        self.first = initial_topology(ring_of(NAMES[:size]))
        self.machines = {name: Machine(name) for name in NAMES}
        for name in NAMES[size:]:
            self.machines[name].founder = False
        self.decided = {1: self.first.encoded()}
        self.wanted: dict[int, Topology] = {}
        self.results: dict[int, ProposalResult] = {}
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        for name in NAMES:
            self.start(name)

    # Node lifecycle and proposals

    def start(self, name: NodeId) -> None:
        """Start a node from its durable state."""
        machine = self.machines[name]
        if machine.epochs is None:
            machine.epochs = EpochPaxos(
                Voter(name, machine.life),
                self.kept(name),
                lambda *_: True,
                list_substitutes=tuple,
                rewind=lambda planned: planned,
            )
            self.link_all(name)

    def kept(self, name: NodeId) -> EpochState:
        """Return a node's durable state."""
        machine = self.machines[name]
        return load_epoch_state(machine.disk, self.first, machine.founder)

    def crash(self, name: NodeId) -> None:
        """Stop a node, losing unsynced state."""
        machine = self.machines[name]
        machine.boot += 1
        machine.epochs = None

    def lose_disk(self, name: NodeId) -> None:
        """Crash a node and wipe its disk; it restarts as a new incarnation."""
        self.crash(name)
        machine = self.machines[name]
        machine.disk, machine.founder = None, False
        machine.life = str(int(machine.life) + 1)

    def link_all(self, name: NodeId) -> None:
        """Reopen a node's links in both directions."""
        for other in NAMES:
            mine, theirs = self.machines[name].epochs, self.machines[other].epochs
            if other != name and mine is not None and theirs is not None:
                self.perform(name, mine.linked(other))
                self.perform(other, theirs.linked(name))

    def running(self, name: NodeId) -> EpochPaxos:
        epochs = self.machines[name].epochs
        assert epochs is not None, "the node is stopped"
        return epochs

    def propose(self, name: NodeId, members: Iterable[NodeId], patience_ms: float = 2000.0) -> int:
        """Propose an epoch with these members; return the proposal's ticket."""
        epochs = self.running(name)
        names = tuple(sorted(members))
        ring = ring_of(names).at(epochs.topology.epoch + 1)
        voters = tuple(self.machines[node].voter() for node in names)
        wanted = Topology(ring, None, voters, f"proposal {len(self.wanted) + 1}")
        return self.propose_topology(name, wanted, patience_ms)

    def propose_topology(self, name: NodeId, wanted: Topology, patience_ms: float = 2000.0) -> int:
        """Propose a topology; return the proposal's ticket."""
        epochs, ticket = self.running(name), len(self.wanted) + 1
        self.wanted[ticket] = wanted
        until_ms = self.now_ms + patience_ms
        self.perform(name, epochs.propose(ticket, wanted, until_ms, self.now_ms))
        return ticket

    # Event loop

    def run(self, for_ms: float) -> None:
        end_ms = self.now_ms + for_ms
        while self._heap and self._heap[0][0] <= end_ms:
            self.now_ms, _, action = heappop(self._heap)
            action()
        self.now_ms = end_ms

    def at(self, delay_ms: float, action: Callable[[], None]) -> None:
        self._order += 1
        heappush(self._heap, (self.now_ms + delay_ms, self._order, action))

    def perform(self, name: NodeId, decisions: list[EpochEffect]) -> None:
        machine = self.machines[name]
        for decision in decisions:
            if isinstance(decision, SendPaxos):
                self._send(name, decision)
            elif isinstance(decision, PersistState):
                self._persist(machine, decision)
            elif isinstance(decision, Adopted):
                self._check(decision.topology)
            else:
                self._record_verdict(decision)
        if machine.epochs is not None:
            machine.epochs.validate()
            self._schedule_timer(machine)

    def _schedule_timer(self, machine: Machine) -> None:
        assert machine.epochs is not None
        due_ms = machine.epochs.deadline()
        if due_ms is None:
            return
        boot = machine.boot

        def expire() -> None:
            if machine.boot == boot and machine.epochs is not None:
                decisions = machine.epochs.expire(self.now_ms)
                if decisions or machine.epochs.deadline() != due_ms:
                    self.perform(machine.name, decisions)

        self.at(max(due_ms - self.now_ms, 0.0) + 0.001, expire)

    def _send(self, name: NodeId, say: SendPaxos) -> None:
        copies = 1 if name == say.to else int(self.random.random() >= self.loss)
        copies += self.random.random() < self.double
        for _ in range(copies):
            self.at(self.random.expovariate(0.2), lambda: self._deliver(name, say))

    def _deliver(self, name: NodeId, say: SendPaxos) -> None:
        epochs = self.machines[say.to].epochs
        if epochs is not None:
            self.perform(say.to, epochs.handle(name, say.message, self.now_ms))

    def _persist(self, machine: Machine, keep: PersistState) -> None:
        """Sync sequentially; a crash discards the syncs in progress."""
        boot, data = machine.boot, keep.state.encoded()
        start_ms = max(machine.disk_free_ms, self.now_ms)
        machine.disk_free_ms = start_ms + self.random.expovariate(0.5)

        def synced() -> None:
            if machine.boot == boot:
                machine.disk = data
                for say in keep.then:
                    self._send(machine.name, say)

        self.at(machine.disk_free_ms - self.now_ms, synced)

    def _check(self, topology: Topology) -> None:
        known = self.decided.setdefault(topology.epoch, topology.encoded())
        assert known == topology.encoded(), f"two topologies of epoch {topology.epoch}"

    def _record_verdict(self, result: ProposalResult) -> None:
        assert result.ticket not in self.results, "a proposal got two verdicts"
        self.results[result.ticket] = result
        wanted = self.wanted[result.ticket]
        decided = self.decided.get(wanted.epoch)
        if result.verdict == "won":
            assert decided == wanted.encoded(), "a winner that was not decided"
        elif result.verdict == "lost":
            assert decided is not None
            assert decided != wanted.encoded(), "a loser that was decided"

    # Checks

    def check_agreement(self) -> None:
        """Assert P10: every running node holds the topology decided for its epoch."""
        for machine in self.machines.values():
            if machine.epochs is not None:
                self._check(machine.epochs.topology)

    def latest(self) -> Topology:
        """Return the newest topology that any node has adopted."""
        return Topology.decoded(self.decided[max(self.decided)])

    def can_decide(self) -> bool:
        """Return whether a majority of the latest voters still have their voting incarnation."""
        voters = self.latest().voters
        alive = sum(self.machines[voter.node].voter() == voter for voter in voters)
        return 2 * alive > len(voters)
