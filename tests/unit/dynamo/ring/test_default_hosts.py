"""The hosts of founders and joining members that name none."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import InvalidRequest
from dynamo.membership.founding import Found, Founding, Waiting
from dynamo.membership.reconfiguration.member_commands import plan_member_command
from dynamo.membership.topology import Topology, initial_topology
from dynamo.messages.admin.codec import parse_command
from dynamo.model.types import NodeId
from dynamo.ring.hosts import assign_hosts
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member, Ring, check_members
from dynamo_node.config.loader import parse, render
from dynamo_node.runtime.assembly import build_initial_ring

PAIRS = {NodeId(f"n{i + 1}"): (f"10.0.0.{i // 2 + 1}", 7400 + i) for i in range(6)}


def write_config(nodes: list[str]) -> str:
    lines = [f"  n{i + 1}: {{port: {7400 + i}, {each}}}" for i, each in enumerate(nodes)]
    return "\n".join(["cluster: {name: c, id: local, partitions: 32}", "nodes:", *lines])


def read_hosts(ring: Ring | None) -> dict[str, tuple[str, str]]:
    assert ring is not None
    return {member.node: (member.host, member.zone) for member in ring.members}


def submit(topology: Topology, action: str, *fields: object, addresses: dict = PAIRS) -> Topology:
    command = parse_command(action, fields)
    return plan_member_command(command, topology, None, addresses)


def found(zone: str = "") -> Topology:
    """Return three machines with two nodes each, as release 0.2.0 placed them."""
    return initial_topology(plan([Member(name, name, zone, 1.0) for name in PAIRS], 32, 3).ring)


@pytest.mark.parametrize(
    ("nodes", "hosts"),
    [
        (["address: a", "address: A.", "address: b"], ["a", "a", "n3"]),
        (["address: a", "address: a"], ["a", "a"]),
        (["address: 127.0.0.1", "address: localhost", "address: '::1'"], ["n1", "n2", "n3"]),
        (["address: 127.0.0.1"] * 2 + ["address: 127.0.0.2"], ["127.0.0.1", "127.0.0.1", "n3"]),
        (["address: nat, host: n1", "address: nat, host: n2"], ["n1", "n2"]),
        (["address: a", "address: a, host: big"], ["big", "big"]),
        (["address: a, zone: x"] * 2 + ["address: a, zone: y"], ["a@x", "a@x", "n3"]),
    ],
)
def test_founders_with_one_address_share_a_host(nodes: list[str], hosts: list[str]) -> None:
    config = parse(write_config(nodes))
    moved = replace(config, nodes=tuple(replace(node, data="d") for node in config.nodes))
    for each in (config, moved, parse(render(config))):
        assert [member.host for member in build_initial_ring(each).members] == hosts


@given(st.lists(st.tuples(st.sampled_from(["a", "n0", "n1", "::1"]), st.sampled_from("xy"))))
def test_default_hosts_are_valid_in_any_order(places: list[tuple[str, str]]) -> None:
    members = [Member(NodeId(f"n{i}"), "", zone, 1.0) for i, (_, zone) in enumerate(places)]
    addresses = {member.node: at for member, (at, _) in zip(members, places, strict=True)}
    assigned = assign_hosts(members, addresses)
    assert assigned == assign_hosts(members[::-1], addresses)[::-1]
    if members:
        check_members(assigned)


@pytest.mark.parametrize(
    ("action", "fields", "expected"),
    [
        ("join", ("new", "", "", 1, "10.0.0.2", 9), ("n3", "z")),
        ("join", ("new", "", "y", 1, "10.0.0.2", 9), ("new", "y")),
        ("join", ("new", "own", "z", 1, "10.0.0.2", 9), ("own", "z")),
        ("join", ("new", "", "", 1, "10.0.0.9", 9), ("new", "")),
        ("replace", ("n1", "new", "", "", 1, "10.0.0.3", 9), ("n5", "z")),
    ],
)
def test_a_new_member_takes_the_host_at_its_address(
    action: str, fields: tuple, expected: tuple[str, str]
) -> None:
    before = found("z")
    hosts = read_hosts(submit(before, action, *fields).target)
    assert hosts.pop("new") == expected
    assert hosts.items() <= read_hosts(before.ring).items()


def test_a_node_that_joins_a_local_cluster_is_its_own_host() -> None:
    local = {name: ("127.0.0.1", port) for name, (_, port) in PAIRS.items()}
    joint = submit(found(), "join", "new", "", "", 1, "127.0.0.1", 9, addresses=local)
    assert read_hosts(joint.target)["new"] == ("new", "")


def test_the_hosts_command_moves_replicas_apart() -> None:
    fields = [field for name, (at, _) in PAIRS.items() for field in (name, at, None)]
    joint = submit(found("z"), "hosts", *fields)
    assert read_hosts(joint.target) == {name: (at, "z") for name, (at, _) in PAIRS.items()}
    assert joint.target is not None
    for ring, fewest in ((joint.ring, 2), (joint.target, 3)):
        assert min(len({PAIRS[node][0] for node in each[:3]}) for each in ring.owners) == fewest
    assert joint.change.startswith("hosts n1=10.0.0.1 n2=10.0.0.1 ")


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ((), "already"),
        (("n1", "n1", None), "already"),
        (("n9", "a", None), "unknown member"),
        (("n1", "a", None, "n1", "b", None), "twice"),
        (("n1", "", None), "printable"),
        (("n1", "a", "\x1b"), "printable"),
        (("n1", "n2", "elsewhere"), "two zones"),
        (("n1", "a"), "takes a name"),
        (("n1", 1, None), "takes a name"),
    ],
)
def test_bad_hosts_commands_are_refused(fields: tuple, problem: str) -> None:
    with pytest.raises(InvalidRequest, match=problem):
        submit(found(), "hosts", *fields)


def test_founders_agree_on_the_hosts_that_each_was_started_with() -> None:
    names = (NodeId("n1"), NodeId("n2"))
    one, other = (
        Founding(name, names, Waiting(name, host=host), b"")
        for name, host in zip(names, ("worker", ""), strict=True)
    )
    one.decide({names[1]: other.report})
    decision = other.decide({names[0]: one.report})
    assert isinstance(decision, Found)
    assert decision.hosts == {"n1": "worker"}
    assert one.decide({names[1]: other.report}) == decision
