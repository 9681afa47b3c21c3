"""Joint quorums, checked by enumerating all quorums."""

from itertools import combinations

from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.config import TableConfig
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.model.types import NodeId, PartitionId, TableId
from dynamo.ring.joint import Rings, joint_owners
from dynamo.ring.placement import plan
from dynamo.ring.quorums import OwnerQuorum
from dynamo.ring.ring import Member, Ring

Nodes = tuple[NodeId, ...]
LAWS = settings(max_examples=scale_examples(200), deadline=None, derandomize=True)
NAMES = tuple(NodeId(f"n{number}") for number in range(1, 8))

sides = st.integers(1, 4).flatmap(
    lambda n: st.tuples(
        *(st.lists(st.sampled_from(NAMES), min_size=n, max_size=n, unique=True).map(tuple),) * 2
    )
)


def build_quorum(old: Nodes, new: Nodes, size: int) -> OwnerQuorum:
    members = tuple(Member(name, name, "", 1.0) for name in NAMES)
    lists = [tuple(dict.fromkeys((*side, *NAMES))) for side in (old, new)]
    rings = Rings(*(Ring(2, 1, members, (owners,), len(old)) for owners in lists))
    return rings.quorum(PartitionId(0), TableConfig("cart", TableId(1)), len(old), size)


def list_subsets(nodes: Nodes) -> list[set[NodeId]]:
    return [{*some} for count in range(len(nodes) + 1) for some in combinations(nodes, count)]


@LAWS
@given(sides, st.data())
def test_a_joint_quorum_is_exactly_an_old_and_a_new_quorum(
    made: tuple[Nodes, Nodes], data: st.DataObject
) -> None:
    old, new = made
    owners, k = joint_owners(old, new), data.draw(st.integers(1, len(old)))
    assert sorted(owners) == sorted({*old, *new})
    quorum = build_quorum(old, new, k)
    for answering in list_subsets(owners):
        assert quorum.is_met(answering) == all(len(answering & {*side}) >= k for side in made)


@LAWS
@given(sides, st.data())
def test_a_read_asks_a_quorum_and_needs_every_answer(
    made: tuple[Nodes, Nodes], data: st.DataObject
) -> None:
    """Otherwise digests alone could complete it."""
    quorum = build_quorum(*made, data.draw(st.integers(1, len(made[0]))))
    candidates = data.draw(st.permutations(joint_owners(*made)))[data.draw(st.integers(0, 2)) :]
    read = QuorumRead(quorum)
    count = read.select(candidates)
    assert (count <= len(candidates)) == quorum.is_met(candidates)
    for at, node in enumerate(data.draw(st.permutations(candidates[:count])), 1):
        read.ask(node)
        assert read.answer(node, None) == read.reached == (at == count)


@LAWS
@given(sides, st.data())
def test_joint_quorums_overlap_old_new_and_released_ones(
    made: tuple[Nodes, Nodes], data: st.DataObject
) -> None:
    """Releases up to 0.4.0 raise R and W by the number of extra owners."""
    n, owners = len(made[0]), joint_owners(*made)
    size = data.draw(st.integers(1, n))
    other = n - size + 1
    others = [
        *filter(build_quorum(*made, other).is_met, list_subsets(owners)),
        *(some for side in made for some in combinations(side, other)),
        *combinations(owners, other + len(owners) - n),
    ]
    for joint in filter(build_quorum(*made, size).is_met, list_subsets(owners)):
        assert all(joint.intersection(each) for each in others)


def ring_of(*names: NodeId, before: Ring | None = None) -> Ring:
    return plan([Member(name, name, "", 1.0) for name in names], 16, 3, before).ring


def test_only_partitions_that_move_have_more_owners() -> None:
    three = ring_of(*NAMES[:3])
    four = ring_of(*NAMES[:4], before=three)
    rings = Rings(three.at(2), four)
    for partition in map(PartitionId, range(16)):
        moves = NAMES[3] in four.preference_list(partition, 3)
        assert rings.is_moving(partition, 3) == moves
        assert len(rings.owners(partition, 3)) == 3 + moves
    assert rings.members == NAMES[:4]
    assert rings.of(NAMES[3], 3) == frozenset(four.primaries_of(NAMES[3], 3))
    assert rings.of(NAMES[0], 3) == frozenset(range(16))


def test_without_a_target_the_current_ring_applies() -> None:
    three = ring_of(*NAMES[:3])
    rings = Rings(three)
    assert rings.owners(PartitionId(0), 2) == three.preference_list(PartitionId(0), 2)
    assert not rings.is_moving(PartitionId(0), 2)
    assert rings.members == NAMES[:3]
