"""The table of SWIM member states."""

from dynamo.membership.swim.member_state import (
    ALIVE,
    DEAD,
    INITIAL_STATE,
    LEFT,
    STATUS_NAMES,
    MemberState,
    MemberStates,
    first_incarnation,
    is_valid_state,
)
from dynamo.model.types import NodeId

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")


def test_status_names() -> None:
    assert STATUS_NAMES == ("alive", "suspect", "dead", "left")
    assert STATUS_NAMES[LEFT] == "left"


def test_non_member_state_is_ignored() -> None:
    states = MemberStates([N1, N2])
    assert not states.merge(N3, MemberState(9, DEAD))
    assert states.of(N3) == INITIAL_STATE
    assert len(states) == 2
    assert N3 not in states


def test_membership_change_updates_the_table() -> None:
    states = MemberStates([N1, N2])
    states.merge(N1, MemberState(1, DEAD))
    states.merge(N2, MemberState(1, DEAD))
    states.keep([N2, N3])
    states.validate()
    assert dict(states.items()) == {N2: MemberState(1, DEAD), N3: INITIAL_STATE}
    assert list(states.news) == [N2]


def test_new_boot_overrides_all_earlier_states() -> None:
    state = MemberState(first_incarnation(1), DEAD)
    for _ in range(1000):
        state = MemberState(state.refuted().incarnation, LEFT)
    assert state.merge(MemberState(first_incarnation(2), ALIVE)).status == ALIVE


def test_out_of_range_states_are_invalid() -> None:
    assert is_valid_state(0, ALIVE)
    assert not is_valid_state(-1, ALIVE)
    assert not is_valid_state(1 << 62, ALIVE)
    assert not is_valid_state(0, 4)
