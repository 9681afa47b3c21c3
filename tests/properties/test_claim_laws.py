"""Claims about members are a join semilattice, and SWIM's rules follow from its order."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from dynamo.membership.swim.member_state import ALIVE, LEFT, SUSPECT, MemberState, MemberStates
from dynamo.model.types import NodeId

NAMES = [NodeId("a"), NodeId("b"), NodeId("c")]
claims = st.builds(MemberState, st.integers(0, 4), st.integers(ALIVE, LEFT))
sayings = st.lists(st.tuples(st.sampled_from([*NAMES, NodeId("stranger")]), claims), max_size=20)


@given(claims, claims, claims)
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


@given(claims)
def test_a_refutation_beats_all_that_was_said_before_it(claim: MemberState) -> None:
    assert claim.merge(claim.refuted()) == claim.refuted()


@given(st.integers(0, 9))
def test_a_suspicion_is_not_talked_away_by_an_old_word(incarnation: int) -> None:
    suspicion = MemberState(incarnation, SUSPECT)
    assert suspicion.merge(MemberState(incarnation, ALIVE)) == suspicion


def told(said: list[tuple[NodeId, MemberState]]) -> MemberStates:
    believed = MemberStates(NAMES)
    for node, claim in said:
        believed.merge(node, claim)
        believed.validate()
    return believed


@given(sayings, st.randoms(use_true_random=False), st.integers(0, 3))
def test_who_has_heard_the_same_believes_the_same(
    said: list[tuple[NodeId, MemberState]], chance: Random, again: int
) -> None:
    """In whatever order, however often; the digests are equal just then."""
    other = said * (1 + again)
    chance.shuffle(other)
    one, two = told(said), told(other)
    assert dict(one.items()) == dict(two.items())
    assert one.digest == two.digest


@given(sayings, sayings)
def test_digests_differ_where_beliefs_do(
    one: list[tuple[NodeId, MemberState]], other: list[tuple[NodeId, MemberState]]
) -> None:
    left, right = told(one), told(other)
    assert (left.digest == right.digest) == (dict(left.items()) == dict(right.items()))


@given(sayings)
def test_news_are_what_changed_the_latest_last(said: list[tuple[NodeId, MemberState]]) -> None:
    believed, changed = MemberStates(NAMES), []
    for node, claim in said:
        if believed.merge(node, claim):
            changed = [other for other in changed if other != node] + [node]
    assert list(believed.news) == changed
