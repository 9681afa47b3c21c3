"""P10: two members with the same ring epoch have the same ring; concurrent joins are safe."""

import pytest
from scenarios.epoch_simulation import NAMES, EpochSimulation, ring_of

from dynamo.membership.reconfiguration.change import ProgressReport, Quorum, RingChange
from dynamo.membership.reconfiguration.plan import Join, plan_change
from dynamo.membership.topology import Topology, begin_change, cancel_change
from dynamo.model.types import NodeId
from dynamo.ring.ring import Member

N1, N2, N3, N4, N5 = NAMES
QUORUMS = (Quorum(1, 1, 1),)


def join(world: EpochSimulation, by: NodeId, joining: NodeId) -> Topology:
    """Build the joint topology that `by` would propose."""
    before = world.running(by).topology
    planned = plan_change(Join(Member(joining, joining, "", 1.0)), before.ring)
    return begin_change(before, planned.target, f"join {joining}")


def reliable_cluster(seed: int = 1) -> EpochSimulation:
    world = EpochSimulation(seed, loss=0.0, double=0.0)
    world.run(100)
    return world


@pytest.mark.parametrize("seed", range(40))
def test_one_of_two_concurrent_joins_wins(seed: int) -> None:
    world = reliable_cluster(seed)
    tickets = {N4: world.propose_topology(N1, join(world, N1, N4))}
    tickets[N5] = world.propose_topology(N2, join(world, N2, N5))
    world.run(5000)
    results = {joining: world.results[ticket] for joining, ticket in tickets.items()}
    assert sorted(result.verdict for result in results.values()) == ["lost", "won"]
    (winner,) = (joining for joining, result in results.items() if result.verdict == "won")
    for result in results.values():
        assert result.topology == world.latest()
        assert result.topology.change == f"join {winner}"
    # The losing node is not a member, so it receives no new epoch.
    (loser,) = {N4, N5} - {winner}
    topologies = {name: world.running(name).topology for name in NAMES}
    assert all(topologies[name] == world.latest() for name in (N1, N2, N3, winner))
    assert topologies[loser] == world.first
    world.check_agreement()


def race_joins(seed: int) -> tuple[EpochSimulation, list[str]]:
    """Run two concurrent joins with message loss, duplication and a voter crash."""
    world = EpochSimulation(seed, loss=0.2, double=0.2)
    world.run(100)
    tickets = [world.propose_topology(N1, join(world, N1, N4))]
    world.run(world.random.choice((0.0, 1.0, 5.0, 20.0)))
    tickets.append(world.propose_topology(N2, join(world, N2, N5)))
    world.run(world.random.uniform(0, 30))
    world.crash(world.random.choice((N1, N2, N3)))
    world.run(5000)
    world.loss = world.double = 0.0
    for name in NAMES:
        world.start(name)
        world.link_all(name)
    world.run(20_000)
    return world, [world.results[ticket].verdict for ticket in tickets if ticket in world.results]


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("batch", range(4))
def test_agreement_holds_under_faults(batch: int) -> None:
    """A crashed proposer gets no verdict; all other verdicts must be correct."""
    counts: dict[str, int] = {}
    for seed in range(batch * 250, (batch + 1) * 250):
        world, verdicts = race_joins(seed)
        world.check_agreement()
        assert verdicts.count("won") <= world.latest().epoch - 1
        for verdict in verdicts:
            counts[verdict] = counts.get(verdict, 0) + 1
    assert counts["won"] > 100
    assert counts["lost"] > 50


def test_the_loser_can_join_after_the_winner() -> None:
    world = reliable_cluster()
    world.propose_topology(N1, join(world, N1, N4))
    world.run(5000)
    assert finish(world, N1) == "won"
    ticket = world.propose_topology(N2, join(world, N2, N5))
    world.run(5000)
    assert world.results[ticket].verdict == "won"
    assert finish(world, N3) == "won"
    assert world.latest().ring.members == ring_of(NAMES).members
    assert world.latest().epoch == 5


def finish(world: EpochSimulation, by: NodeId) -> str:
    """Propose the final epoch after all members report ready; return the verdict."""
    change = RingChange(world.latest(), QUORUMS)
    for name in world.latest().members:
        change.record_progress(
            name, ProgressReport(world.latest().epoch, world.machines[name].life, {})
        )
    ticket = world.propose_topology(by, change.finished())
    world.run(5000)
    return world.results[ticket].verdict


def test_concurrent_finishes_decide_one_final_epoch() -> None:
    world = reliable_cluster()
    world.propose_topology(N1, join(world, N1, N4))
    world.run(5000)
    change = RingChange(world.latest(), QUORUMS)
    for name in (N1, N2, N3, N4):
        change.record_progress(
            name, ProgressReport(world.latest().epoch, world.machines[name].life, {})
        )
    tickets = [world.propose_topology(name, change.finished()) for name in (N1, N2, N3)]
    world.run(5000)
    assert {world.results[ticket].verdict for ticket in tickets} == {"won"}
    assert world.latest().epoch == 3


@pytest.mark.parametrize("seed", range(20))
def test_cancel_and_finish_are_mutually_exclusive(seed: int) -> None:
    world = reliable_cluster(seed)
    world.propose_topology(N1, join(world, N1, N4))
    world.run(5000)
    before = world.latest()
    change = RingChange(before, QUORUMS)
    for name in (N1, N2, N3, N4):
        change.record_progress(name, ProgressReport(before.epoch, world.machines[name].life, {}))
    end = world.propose_topology(N1, change.finished())
    cancel = world.propose_topology(N2, cancel_change(before, change.incarnations()))
    world.run(5000)
    assert sorted(world.results[ticket].verdict for ticket in (end, cancel)) == ["lost", "won"]
    assert world.latest().epoch == 3


@pytest.mark.parametrize("seed", range(20))
def test_voters_complete_a_crashed_proposers_round(seed: int) -> None:
    world = reliable_cluster(seed)
    proposal = join(world, N1, N4)
    world.propose_topology(N1, proposal)
    while not world.kept(N2).acceptor.value:
        world.run(0.1)
    for name in (N1, N2, N3):
        world.crash(name)
    world.start(N2)
    world.start(N3)
    world.run(10_000)
    assert [world.running(name).topology for name in (N2, N3, N4)] == [proposal] * 3
    world.check_agreement()


def test_minority_reports_its_proposal_as_open() -> None:
    world = reliable_cluster()
    proposal = join(world, N1, N4)
    world.crash(N2)
    world.crash(N3)
    ticket = world.propose_topology(N1, proposal)
    world.run(5000)
    assert world.results[ticket].verdict == "open"
    assert world.latest().epoch == 1


def test_a_member_that_lost_its_disk_has_no_vote() -> None:
    """n2 has lost its promises and n3 is down, so n1 has no majority."""
    world = reliable_cluster()
    world.lose_disk(N2)
    world.start(N2)
    world.crash(N3)
    ticket = world.propose_topology(N1, join(world, N1, N4))
    world.run(5000)
    assert world.results[ticket].verdict == "open"


def test_join_can_be_cancelled_after_the_joining_node_dies() -> None:
    world = reliable_cluster()
    world.propose_topology(N1, join(world, N1, N4))
    world.run(5000)
    world.crash(N4)
    world.crash(N3)
    ticket = world.propose_topology(N1, cancel_change(world.latest(), {}))
    world.run(5000)
    assert world.results[ticket].verdict == "won"
    assert world.latest().ring.members == ring_of((N1, N2, N3)).members
