"""Topology transitions and encoding."""

from dataclasses import replace

import msgpack
import pytest

from dynamo.config import TableConfig
from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.paxos import Voter
from dynamo.membership.reconfiguration.plan import Join, plan_change
from dynamo.membership.reconfiguration.rewinding import Rewinder
from dynamo.membership.topology import (
    FORCED_STEP,
    Topology,
    begin_change,
    cancel_change,
    finish_change,
    force_epoch,
    initial_topology,
    is_valid_successor,
    retarget_change,
    with_schema,
    with_voter,
)
from dynamo.model.keys import item_key
from dynamo.model.schema import founding_schema
from dynamo.model.types import NodeId, TableId
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member


def member(name: str) -> Member:
    return Member(NodeId(name), name, "", 1.0)


N1, N4 = NodeId("n1"), NodeId("n4")
FIRST = initial_topology(plan([member("n1"), member("n2"), member("n3")], 16, 3).ring)
JOIN = plan_change(Join(member("n4")), FIRST.ring)
JOINT = begin_change(FIRST, JOIN.target, "join n4", ((N4, "127.0.0.1", 7403),))


def test_founders_vote_in_the_first_epoch() -> None:
    assert FIRST.epoch == 1
    assert FIRST.voters == tuple(Voter(NodeId(f"n{i}"), "") for i in (1, 2, 3))


def test_a_join_is_a_joint_epoch_and_a_final_one() -> None:
    assert JOINT.epoch == 2
    assert JOINT.is_joint
    assert JOINT.members == ("n1", "n2", "n3", "n4")
    ended = finish_change(JOINT, {N4: "b", N1: "a"})
    assert ended.epoch == 3
    assert ended.ring == JOIN.target.at(3)
    assert ended.target is None
    assert ended.addresses == ((N4, "127.0.0.1", 7403),)


def test_voters_change_only_in_the_final_epoch() -> None:
    assert JOINT.voters == FIRST.voters
    ended = finish_change(JOINT, {N4: "b", N1: "a"})
    assert ended.voters == (("n1", "a"), ("n2", ""), ("n3", ""), ("n4", "b"))


def test_joining_node_without_a_report_gets_no_vote() -> None:
    assert [voter.node for voter in finish_change(JOINT, {}).voters] == ["n1", "n2", "n3"]


def test_a_cancelled_change_is_the_old_ring_under_a_new_epoch() -> None:
    back = cancel_change(JOINT, {})
    assert back.epoch == 3
    assert back.ring == FIRST.ring.at(3)
    assert back.addresses == ()
    assert back.change == "cancelled: join n4"


def test_retarget_keeps_the_old_ring() -> None:
    other = plan_change(Join(member("n5")), FIRST.ring)
    again = retarget_change(JOINT, other.target, "join n5 instead of n4")
    assert again.epoch == 3
    assert again.ring == FIRST.ring.at(3)
    assert again.members == ("n1", "n2", "n3", "n5")


def test_owners_are_those_of_both_rings() -> None:
    partition = JOIN.moves[0].partition
    old, new = JOINT.owners(partition, 3)
    assert old == JOIN.moves[0].before
    assert new == JOIN.moves[0].after
    assert FIRST.owners(partition, 2) == (old[:2], old[:2])


CART = TableConfig("cart", TableId(1))
TABLES = with_schema(FIRST, founding_schema([CART]), "create table cart")


@pytest.mark.parametrize(
    "topology", [FIRST, JOINT, finish_change(JOINT, {N4: "b"}), TABLES], ids=lambda t: t.change
)
def test_encoding_round_trips(topology: Topology) -> None:
    assert Topology.decoded(topology.encoded()) == topology
    assert Topology.decoded(topology.encoded()).encoded() == topology.encoded()


GOOD = list(msgpack.unpackb(JOINT.encoded()))


@pytest.mark.parametrize(
    ("index", "value"),
    [
        (0, 6),
        (7, None),
        (8, [["n4"]]),
        (1, None),
        (1, []),
        (2, [1]),
        (3, []),
        (3, [["n1"]]),
        (3, [[1, ""]]),
        (4, 1),
    ],
)
def test_malformed_fields_are_refused(index: int, value: object) -> None:
    fields = list(GOOD)
    fields[index] = value
    with pytest.raises(InvalidRequest):
        Topology.decoded(msgpack.packb(fields))


def test_older_formats_are_read() -> None:
    for topology in (FIRST, JOINT):
        _, *fields, moved, given_up, entered, _ = msgpack.unpackb(topology.encoded())
        assert (moved, given_up) == (topology.moved, [])
        assert tuple(map(tuple, entered)) == topology.entered
        before = topology._replace(entered=())
        assert Topology.decoded(msgpack.packb((1, *fields))) == before
        assert Topology.decoded(msgpack.packb((2, *fields, moved))) == before
        assert Topology.decoded(msgpack.packb((3, *fields, moved, given_up))) == before
        whole = (4, *fields, moved, given_up, entered)
        assert Topology.decoded(msgpack.packb(whole)) == topology


def test_schema_and_membership_change_independently() -> None:
    assert TABLES.schema.version == TABLES.epoch == 2
    assert (TABLES.ring, TABLES.voters) == (FIRST.ring.at(2), FIRST.voters)
    joint_too = begin_change(TABLES, plan_change(Join(member("n4")), TABLES.ring).target, "join n4")
    for later in (joint_too, finish_change(joint_too, {}), cancel_change(joint_too, {})):
        assert later.schema == TABLES.schema
    assert with_voter(TABLES, Voter(N1, "b")).schema == TABLES.schema


def test_n_max_follows_the_schema() -> None:
    smaller = with_schema(TABLES, founding_schema([replace(CART, n=2)]), "alter table cart")
    assert (smaller.ring.n_max, smaller.moved) == (2, True)
    larger = with_schema(smaller, TABLES.schema, "alter table cart")
    assert larger.ring == FIRST.ring.at(4)
    assert not TABLES.moved


def test_schema_changes_only_in_its_own_epoch() -> None:
    edited = initial_topology(FIRST.ring)._replace(schema=founding_schema([replace(CART, r=1)]))
    current = FIRST._replace(schema=founding_schema([CART]))
    assert not is_valid_successor(current, with_voter(edited, Voter(N1, "b")))
    assert is_valid_successor(current, with_voter(current, Voter(N1, "b")))
    altered = with_schema(current, edited.schema, "alter table cart")
    assert is_valid_successor(current, altered)
    assert not is_valid_successor(
        begin_change(current, JOIN.target, "join n4"), altered._replace(ring=FIRST.ring.at(3))
    )


def test_join_epoch_is_recorded() -> None:
    assert FIRST.since(N1) == 0, "a founder"
    assert JOINT.since(N4) == 2
    assert with_voter(JOINT, Voter(N1, "b")).since(N4) == 2
    member_now = finish_change(JOINT, {N4: "b"})
    assert (member_now.epoch, member_now.since(N4)) == (3, 2)
    target = plan_change(Join(member("n5")), member_now.ring).target
    assert begin_change(member_now, target, "join n5").entered == ((N4, 2), (NodeId("n5"), 4))
    assert (
        retarget_change(begin_change(member_now, target, "join n5"), target, "again").since(N4) == 2
    )
    assert (
        retarget_change(begin_change(member_now, target, "join n5"), target, "again").since(
            NodeId("n5")
        )
        == 4
    )


def test_rejoin_gets_a_new_join_epoch() -> None:
    back = cancel_change(JOINT, {})
    assert back.entered == ()
    again = begin_change(back, JOINT.target.at(back.epoch), "join n4")  # type: ignore[union-attr]
    assert again.since(N4) == 4


def test_only_a_ring_change_sets_moved() -> None:
    assert not FIRST.moved
    assert not with_voter(FIRST, Voter(N1, "b")).moved
    assert JOINT.moved
    assert with_voter(JOINT, Voter(N1, "b")).moved
    assert cancel_change(JOINT, {}).moved
    assert finish_change(JOINT, {}).moved


def test_garbage_is_refused() -> None:
    for data in (b"", b"\xc1", b"\x01", JOINT.encoded()[:-3]):
        with pytest.raises(InvalidRequest):
            Topology.decoded(data)


def test_rings_must_have_equal_partition_counts() -> None:
    small = plan([member("n1"), member("n2"), member("n3")], 8, 3).ring
    with pytest.raises(InvalidRequest, match="differ in partitions"):
        begin_change(FIRST, small, "shrink").validate()


def test_new_incarnation_takes_over_the_vote() -> None:
    again = with_voter(FIRST, Voter(NodeId("n2"), "b"))
    assert again.ring == FIRST.ring.at(2)
    assert again.voters == (("n1", ""), ("n2", "b"), ("n3", ""))
    assert again.change == "n2 has a new disk"


def test_new_voter_preserves_a_running_change() -> None:
    again = with_voter(JOINT, Voter(NodeId("n2"), "b"))
    assert again.target == JOIN.target.at(3)
    assert again.change == JOINT.change
    assert again.addresses == JOINT.addresses


def test_voters_are_in_ring_order() -> None:
    ended = finish_change(JOINT, {})
    voters = with_voter(ended, Voter(N4, "b")).voters
    assert [voter.node for voter in voters] == ["n1", "n2", "n3", "n4"]


def test_force_leaves_at_least_one_voter() -> None:
    proposer = Voter(N1, "c")
    some = force_epoch(FIRST, frozenset({N1}), proposer)
    assert some.epoch == 1 + FORCED_STEP
    assert [voter.node for voter in some.voters] == ["n2", "n3"]
    everybody = frozenset(voter.node for voter in FIRST.voters)
    assert force_epoch(FIRST, everybody, proposer).voters == (proposer,)


def test_given_up_lasts_until_the_next_disk_loss() -> None:
    n2, n3 = NodeId("n2"), NodeId("n3")
    after = force_epoch(FIRST, frozenset({n2, n3}), Voter(N1, ""))
    assert after.given_up == (n2, n3)
    reinstated = with_voter(with_voter(after, Voter(n2, "b")), Voter(n3, "b"))
    assert reinstated.given_up == (n2, n3), "still the disks that were given up"
    assert Topology.decoded(reinstated.encoded()) == reinstated
    assert with_voter(reinstated, Voter(n3, "c")).given_up == (n2,)
    target = JOIN.target
    assert cancel_change(begin_change(reinstated, target, "join n4"), {}).given_up == (n2, n3)
    joint = begin_change(reinstated, target, "join n4")
    assert cancel_change(joint, {n2: "b", n3: "c"}).given_up == (n2,), "n3 has a third disk"


def test_rewinds_rise_even_if_the_clock_does_not() -> None:
    planned, rewinder = with_voter(FIRST, Voter(N1, "new")), Rewinder(10**12, int)
    first = rewinder.rewind_cluster(planned)
    second = rewinder._replace(wall_ms=5).rewind_table(first, 7)
    assert is_valid_successor(FIRST, first)
    assert Topology.decoded(second.encoded()) == second
    floors = [second.schema.rewinds.find_floor(item_key(0, id, b"k", b"")) for id in (7, 8)]
    assert floors[0] > floors[1] == 10**14
