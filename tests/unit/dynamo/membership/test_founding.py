"""The founding rules, under schedules with delayed reports, crashes and lost disks."""

from random import Random

import pytest

from dynamo.membership.founding import (
    ROSTERS_MAX,
    Found,
    Founding,
    Rebuild,
    Running,
    Wait,
    Waiting,
)
from dynamo.model.types import NodeId

NODES = N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
SEEDS = 1500


class Process:
    """One run of a node on an empty disk."""

    def __init__(self, founding: Founding) -> None:
        self.founding = founding
        self.running: Running | None = None
        self.reports: dict[NodeId, Waiting | Running] = {}
        self.to_ask: list[NodeId] = []
        self.saw_no_data = False
        """Whether, at some instant of this run, no node had data."""


def run_schedule(seed: int, kind: type[Founding], faults: bool = True) -> dict[NodeId, Process]:
    """Run one schedule. Asserts that each founder saw an instant when no node had data."""
    rng, processes = Random(seed), dict[NodeId, Process]()

    def wipe(node: NodeId) -> None:
        processes[node] = Process(kind(node, NODES, Waiting(str(rng.random())), b"plan"))
        if not any(each.running for each in processes.values()):
            for each in processes.values():
                each.saw_no_data = True

    for node in NODES:
        wipe(node)
    speeds = [rng.choice([1, 3, 10]) if faults else 1 for _ in NODES]
    for _ in range(120):
        (node,) = rng.choices(NODES, speeds)
        process = processes[node]
        if faults and rng.random() < (0.1 if process.running else 0.02):
            wipe(node)
        elif process.running:
            continue
        elif process.to_ask:
            peer = process.to_ask.pop()
            if not faults or rng.random() < 0.7:
                process.reports[peer] = processes[peer].running or processes[peer].founding.report
        else:
            decision = process.founding.decide(process.reports)
            process.reports, process.to_ask = {}, rng.sample([n for n in NODES if n != node], 2)
            if isinstance(decision, Found):
                assert process.saw_no_data, f"seed {seed}: {node} serves a lost disk as empty"
                process.running = Running(decision.roster)
            elif isinstance(decision, Rebuild):
                process.running = Running()
    return processes


@pytest.mark.slow
def test_no_node_founds_while_another_has_data() -> None:
    ends = [run_schedule(seed, Founding) for seed in range(SEEDS)]
    outcomes = {bool(p.running.roster) for end in ends for p in end.values() if p.running}
    assert outcomes == {True, False}, "the schedules must both found and rebuild"


def test_without_faults_every_node_is_a_founder() -> None:
    for seed in range(50):
        (running,) = {each.running for each in run_schedule(seed, Founding, False).values()}
        assert running is not None
        assert running.roster


class TrustsTokens(Founding):
    """A mutation: founds as soon as it has seen every node empty, in the same round."""

    def decide(self, reports):
        super().decide(reports)
        agreed = {
            node: each._replace(roster=self.report.roster) if isinstance(each, Waiting) else each
            for node, each in reports.items()
        }
        return super().decide(agreed)


@pytest.mark.slow
def test_the_schedules_catch_founding_without_agreement() -> None:
    with pytest.raises(AssertionError, match="serves a lost disk as empty"):
        [run_schedule(seed, TrustsTokens) for seed in range(SEEDS)]


def exchange(nodes: dict[NodeId, Founding]) -> list[Found | Rebuild | Wait]:
    """Run two rounds among all nodes and return the decisions of the second."""
    for _ in range(2):
        decisions = [
            each.decide({peer: nodes[peer].report for peer in nodes if peer != name})
            for name, each in nodes.items()
        ]
    return decisions


def test_founders_agree_on_their_zones() -> None:
    nodes = {name: Founding(name, NODES, Waiting(name, f"z-{name}"), b"") for name in NODES}
    for decision in exchange(nodes):
        assert decision == Found(nodes[N1].report.roster, {N1: "z-n1", N2: "z-n2", N3: "z-n3"})


def test_different_configurations_found_nothing() -> None:
    nodes = {name: Founding(name, NODES, Waiting(name), bytes(name == N3)) for name in NODES}
    assert all(isinstance(decision, Wait) for decision in exchange(nodes))


def test_one_withdrawal_stops_everyone() -> None:
    nodes = {name: Founding(name, NODES, Waiting(name), b"") for name in NODES}
    nodes[N3].withdraw()
    assert all(isinstance(decision, Wait) for decision in exchange(nodes))


def test_a_forgotten_roster_means_rebuilding() -> None:
    node, rosters = Founding(N1, (N1, N2), Waiting("a"), b""), []
    for restart in range(ROSTERS_MAX + 1):
        node.decide({N2: Waiting(str(restart))})
        rosters.append(node.report.roster)
    assert node.decide({N2: Running(rosters[0])}) == Rebuild()
    assert isinstance(node.decide({N2: Running(rosters[1])}), Found)
