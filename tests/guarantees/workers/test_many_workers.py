"""The cost of a worker, a request and an epoch in clusters of 96 and 1,000 workers."""

import json
import subprocess
import sys
from collections import Counter, deque
from pathlib import Path

import pytest

from dynamo.membership.reconfiguration.epochs import (
    EpochPaxos,
    PersistState,
    SendPaxos,
    load_epoch_state,
)
from dynamo.membership.reconfiguration.paxos import Decided, Holds, Voter
from dynamo.membership.reconfiguration.plan import Workers, plan_change
from dynamo.membership.topology import initial_topology
from dynamo.model.workers import node_of
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.ring.workers import split_node
from dynamo_bench.performance.suites.growth.costs import Usage
from dynamo_bench.performance.suites.growth.simulated import SimulatedRun

pytestmark = pytest.mark.long


def build_ring(nodes, workers, partitions):
    servers = [Member(f"n{at}", f"n{at}", "", 1.0) for at in range(1, nodes + 1)]
    return plan([each for at in servers for each in split_node(at, workers)], partitions, 3).ring


def test_requests_cost_no_more_messages_with_96_workers():
    costs = SimulatedRun(3, 32).measure(2000.0)
    assert costs.operations["put"].messages < 4.5
    assert costs.operations["strong put"].messages < 9
    assert costs.idle.messages < 100


def test_requests_succeed_after_a_node_of_32_workers_is_killed():
    run = SimulatedRun(3, 32)
    run.start()
    for name, machine in run.cluster.machines.items():
        if node_of(name) == "n2":
            machine.kill()
    costs = run.run_loads(Usage(0, 0))  # raises unless every response is correct
    assert len([*filter(run.cluster.accepting, run.cluster.machines)]) == 64
    assert costs["put"].messages >= 2
    assert not run.cluster.has_hints(), "a node holds a second copy"


def test_requests_cost_no_more_messages_with_1000_workers():
    """Takes two CPU minutes and 5 GB, which a process of its own gives back."""
    size = "--nodes=", "--simulated=25", "--workers=40", "--seconds=0.1"
    command = Path(sys.executable).with_name("dynamo-bench"), "growth", *size, "--json"
    (cluster,) = json.loads(subprocess.check_output(command, timeout=1200))["clusters"]
    messages = {name: cost["messages"] for name, cost in cluster["costs"].items()}
    assert 3 < messages["put"] < 4.5
    assert 1 < messages["get"] < 2.5
    assert 6 < messages["strong put"] < 9
    assert 50 < messages["idle node, per s"] < 100


def test_one_of_25_nodes_changes_its_40_workers_alone():
    change = plan_change(Workers("n7", 20), build_ring(25, 40, 1024))
    moved = {node_of(each) for move in change.moves for each in (*move.gaining, *move.losing)}
    assert moved == {"n7"}


@pytest.mark.parametrize(("nodes", "workers", "partitions"), [(3, 32, 256), (25, 40, 64)])
def test_each_worker_receives_a_new_epoch_once(nodes, workers, partitions):
    first = initial_topology(build_ring(nodes, workers, partitions))
    state = load_epoch_state(None, first, founder=True)
    members = {
        name: EpochPaxos(
            Voter(name, ""), state, list_substitutes=tuple, rewind=lambda planned: planned
        )
        for name in first.members
    }
    wires, sent, sources = deque(), Counter(), Counter()

    def perform(source, effects):
        for effect in effects:
            sends = effect.then if isinstance(effect, PersistState) else [effect]
            wires.extend((source, *send) for send in sends if isinstance(send, SendPaxos))

    perform("n1", members["n1"].propose(1, first._replace(ring=first.ring.at(2)), 1e9, 0.0))
    while wires:
        source, to, message = wires.popleft()
        sent[type(message)] += 1
        sources[source] += isinstance(message, Decided)
        perform(to, members[to].handle(source, message, 1.0))
    assert {member.topology.epoch for member in members.values()} == {2}
    assert sent.pop(Decided) == len(members) - 1
    assert max(sources.values()) < nodes + workers
    assert sent.pop(Holds) <= len(members) ** 2
    assert sent.total() == 4 * nodes
