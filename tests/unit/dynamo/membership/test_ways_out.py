"""From every small cluster, change and pair of deaths, the nodes accept what is advised."""

import re
from dataclasses import replace
from itertools import combinations

import pytest

from dynamo.config import TableConfig, builtin
from dynamo.errors import InvalidRequest
from dynamo.kernel.node_core import build_initial_topology
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.change import RingChange, list_quorums
from dynamo.membership.reconfiguration.commands import CommandContext, plan_command
from dynamo.membership.reconfiguration.holders import find_last_copies
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.topology import (
    Topology,
    finish_change,
    force_epoch,
    is_valid_successor,
    with_schema,
)
from dynamo.messages.admin.commands import (
    AddRegion,
    CancelChange,
    InitRegion,
    JoinNode,
    LeaveNode,
    ListedNode,
    NewNode,
    ReplaceNode,
    SetMembers,
    SetWeight,
)
from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.cluster import build_first_ring
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.removals import check_removals
from dynamo.toolkit.health.reports import NodeReport, NodeStatus

CONFIG = replace(builtin(7), partitions=8)
ADDRESSES = {node.name: (node.address, node.port) for node in CONFIG.nodes}


def found(size: int, n: int = 3, w: int = 2) -> Topology:
    config = replace(CONFIG, tables=(TableConfig("cart", 1, n, n - w + 1, w),))
    return build_initial_topology(build_first_ring(config, size), config)


def describe(name: str, weight: float = 1.0) -> NewNode:
    return NewNode(name, "", "", weight, *ADDRESSES[name])


def commit(topology: Topology, command, dead=()) -> Topology:
    me, *up = [node for node in topology.members if node not in dead]
    change = RingChange(topology, list_quorums(topology)) if topology.is_joint else None
    context = CommandContext(
        Voter(me, ""), True, topology, change, ADDRESSES, {*up}, Limits(), PROTOCOL_MAX, int
    )
    after = plan_command(command, topology.epoch, context)
    assert is_valid_successor(topology, after)
    assert not [*find_last_copies(topology, after, topology.ring, {me, *up})]
    return after


def retarget(topology: Topology, staying: str, drained: str = "") -> Topology:
    """The nodes are given by their numbers."""
    nodes = [ListedNode(describe(f"n{at}", float(at not in drained))) for at in staying]
    removed = [name for name in topology.members if name[1] not in staying]
    return commit(topology, SetMembers((*nodes,), (*removed,)))


def list_advice(topology: Topology, dead) -> list[str]:
    status = NodeStatus(state="serving")
    nodes = {
        name: NodeReport("h:1", NodeStatus() if name in dead else status)
        for name in topology.members
    }
    cluster = ClusterReport(topology.rings, topology.schema.effective_tables(), nodes)
    cluster = cluster._replace(voters=[voter.node for voter in topology.voters])
    remedies = " ".join(finding.remedy for finding in check_removals(cluster))
    return re.findall("`dynamo member (?:commit )?(.+?)`", remedies)


def parse(words: str):
    match words.split():
        case ["cancel"]:
            return CancelChange()
        case ["leave", name, *_]:
            return LeaveNode(name)
        case ["weight", name, weight]:
            return SetWeight(name, float(weight))
        case ["replace", dead, "NEW", *_]:
            return ReplaceNode(dead, describe("n7"))
        case ["replace", dead, name, *_]:
            return ReplaceNode(dead, describe(name))
    raise AssertionError(words)


@pytest.mark.parametrize(("n", "w"), [(3, 2), (3, 1), (1, 1)])
@pytest.mark.parametrize(
    ("size", "staying", "drained"),
    [
        (4, "123", ""),
        (4, "1235", ""),
        (4, "1256", ""),
        (4, "12345", ""),
        (5, "1234", ""),
        (5, "123", ""),
        (5, "12345", "5"),
        (5, "1234", "4"),
    ],
)
def test_the_advice_leaves_a_target_of_survivors(size, staying, drained, n, w):
    joint = retarget(found(size, n, w), staying, drained)
    for dead in [*combinations(joint.members, 1), *combinations(joint.members, 2)]:
        survivors = {*joint.members}.difference(dead)
        if 2 * len(survivors & {*joint.ring.names}) <= size:
            assert not list_advice(joint, dead)
            continue
        topology = joint
        for words in list_advice(joint, dead):
            topology = commit(topology, parse(words), dead)
        target = topology.rings.both[-1]
        assert {*target.names} <= survivors, dead
        holders = [at for at in joint.target.members if at.weight and at.node not in dead]
        assert target.holders == max(n, len(holders)), dead


def test_the_advice_has_the_consent_that_the_commands_need():
    assert list_advice(found(5), ("n4",)) == ["leave n4"]
    assert list_advice(found(5, 3, 1), ("n4",)) == ["leave n4 --yes"]
    assert list_advice(found(5), ("n4", "n5")) == ["leave n4", "leave n5 --yes"]
    assert list_advice(retarget(found(5), "1234"), ("n4", "n5")) == ["leave n4 --yes"]


def test_a_leaver_can_stay_when_a_cancel_would_discard_data():
    joint, dead = retarget(found(5), "1234"), ("n2", "n3")
    with pytest.raises(InvalidRequest, match="would discard"):
        commit(joint, CancelChange(), dead)
    kept = commit(joint, JoinNode(describe("n5")), dead)
    assert kept.target.members == joint.ring.members
    assert not commit(joint, JoinNode(describe("n5"))).is_joint


def test_a_leavers_name_at_another_address_is_refused():
    with pytest.raises(InvalidRequest, match="n5 is a member at"):
        commit(retarget(found(5), "1234"), JoinNode(describe("n5")._replace(port=9)))


@pytest.mark.parametrize("dead", [(), ("n2",), ("n2", "n3")])
def test_a_refusal_names_a_cancel_only_if_it_is_accepted(dead):
    joint = retarget(found(5), "1234")
    with pytest.raises(InvalidRequest, match="under way") as refusal:
        commit(joint, JoinNode(describe("n6")), dead)
    is_named = "member cancel" in str(refusal.value)
    assert is_named == (len(dead) < 2)
    if is_named:
        assert not commit(joint, CancelChange(), dead).is_joint


def follow_advice(topology: Topology, dead) -> tuple[str, ...]:
    for words in list_advice(topology, dead):
        topology = commit(topology, parse(words), dead)
    return topology.rings.both[-1].names


def test_one_added_node_suffices_after_a_forced_change_has_removed_the_leaver():
    dead = ("n2", "n3")
    joint = retarget(found(4), "1235")
    forced = force_epoch(joint, frozenset(dead), Voter("n1", ""))
    ended = finish_change(forced, {"n5": "first"})
    assert follow_advice(ended, dead) == ("n1", "n5", "n7")


def test_no_note_repeats_that_each_dead_node_needs_a_successor():
    assert not list_advice(found(3), ["n2"])


def test_a_change_that_takes_no_new_target_is_cancelled_first():
    adding = commit(commit(found(4), InitRegion("eu")), AddRegion("us", (describe("n5"),)))
    assert follow_advice(adding, ["n2"]) == ("n1", "n3", "n4")
    plain = found(4)
    schema = plain.schema.created("ledger", {"conflict_rule": "strong", "n": 1}, 4, Limits())
    strong = with_schema(plain, schema, "create")
    resizing = with_schema(strong, strong.schema.altered("ledger", {"n": 3}, 4, Limits()), "alter")
    assert follow_advice(resizing, ["n2"]) == ("n1", "n3", "n4")


def test_a_leaver_stays_only_for_its_own_region():
    adding = commit(commit(found(4), InitRegion("eu")), AddRegion("us", (describe("n5"),)))
    topology = finish_change(adding, {})
    topology = finish_change(commit(topology, JoinNode(describe("n6"), "us")), {})
    assert not list_advice(commit(topology, LeaveNode("n6")), ["n5", "n6"])
    assert follow_advice(commit(topology, LeaveNode("n6")), ["n5"]) == (
        "n1",
        "n2",
        "n3",
        "n4",
        "n6",
    )
    assert follow_advice(commit(topology, LeaveNode("n4")), ["n2"]) == (
        "n1",
        "n3",
        "n4",
        "n5",
        "n6",
    )
