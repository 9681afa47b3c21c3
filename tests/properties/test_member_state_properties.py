"""SWIM member states form a join semilattice."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from dynamo.membership.swim.member_state import ALIVE, LEFT, SUSPECT, MemberState, MemberStates
from dynamo.model.types import NodeId

NAMES = [NodeId("a"), NodeId("b"), NodeId("c")]
states = st.builds(MemberState, st.integers(0, 4), st.integers(ALIVE, LEFT))
update_lists = st.lists(
    st.tuples(st.sampled_from([*NAMES, NodeId("stranger")]), states), max_size=20
)


@given(states, states, states)
def test_merging_is_a_join(a: MemberState, b: MemberState, c: MemberState) -> None:
    assert a.merge(b) == b.merge(a)
    assert a.merge(b).merge(c) == a.merge(b.merge(c))
    assert a.merge(a) == a
    assert a.merge(b) in (a, b)


@given(st.integers(0, 9), st.integers(ALIVE, LEFT))
def test_left_is_final_in_its_incarnation(incarnation: int, status: int) -> None:
    gone = MemberState(incarnation, LEFT)
    assert gone.merge(MemberState(incarnation, status)) == gone
    assert gone.merge(gone.refuted()) == MemberState(incarnation + 1, ALIVE), (
        "but not for the next one"
    )


@given(states)
def test_refutation_wins(state: MemberState) -> None:
    assert state.merge(state.refuted()) == state.refuted()


@given(st.integers(0, 9))
def test_suspect_wins_within_an_incarnation(incarnation: int) -> None:
    suspicion = MemberState(incarnation, SUSPECT)
    assert suspicion.merge(MemberState(incarnation, ALIVE)) == suspicion


def merge_all(updates: list[tuple[NodeId, MemberState]]) -> MemberStates:
    table = MemberStates(NAMES)
    for node, state in updates:
        table.merge(node, state)
        table.validate()
    return table


@given(update_lists, st.randoms(use_true_random=False), st.integers(0, 3))
def test_order_and_repetition_do_not_matter(
    updates: list[tuple[NodeId, MemberState]], rng: Random, again: int
) -> None:
    other = updates * (1 + again)
    rng.shuffle(other)
    one, two = merge_all(updates), merge_all(other)
    assert dict(one.items()) == dict(two.items())
    assert one.digest == two.digest


@given(update_lists, update_lists)
def test_digests_match_only_for_equal_states(
    one: list[tuple[NodeId, MemberState]], other: list[tuple[NodeId, MemberState]]
) -> None:
    left, right = merge_all(one), merge_all(other)
    assert (left.digest == right.digest) == (dict(left.items()) == dict(right.items()))


@given(update_lists)
def test_pending_updates_are_ordered_by_recency(updates: list[tuple[NodeId, MemberState]]) -> None:
    table, changed = MemberStates(NAMES), []
    for node, state in updates:
        if table.merge(node, state):
            changed = [other for other in changed if other != node] + [node]
    assert list(table.news) == changed
