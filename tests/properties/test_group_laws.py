"""Members of a consumer group come, beat late, stall and die: no slice is ever two members', none
is left alone, and no cursor goes back."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo_client.streams.group_state import Sightings, Slice, State, beaten, founded, share_of

LEASES_MS, BEAT_MS, SLICES = {"a": 100, "b": 130, "c": 160}, 25, 5
NAMES = tuple(LEASES_MS)
STEPS = st.lists(
    st.tuples(st.sampled_from(NAMES), st.integers(0, 70), st.integers(0, 40), st.booleans()),
    max_size=60,
)
"""Who beats next, after how long, how long that takes, and whether it leaves by it."""


class Member:
    """One consumer, with what it believes."""

    def __init__(self, name: str) -> None:
        self.name, self.others = name, Sightings()
        self.mine: dict[int, Slice] = {}
        self.until_ms = -1

    def believes(self, now_ms: int) -> set[int]:
        return set(self.mine) if now_ms < self.until_ms else set()

    def beat(self, state: State, began_ms: int, now_ms: int, *, leaves: bool = False) -> State:
        """Say that one more change was dealt with in each slice."""
        done = {at: int.from_bytes(each.cursor or b"", "big") for at, each in self.mine.items()}
        reached = {at: Slice(self.name, (n + 1).to_bytes(4, "big")) for at, n in done.items()}
        gone = self.others.gone(state.members, now_ms)
        lease_ms = LEASES_MS[self.name]
        state = beaten(state, self.name, reached, gone, 0 if leaves else lease_ms)
        self.mine, self.until_ms = state.held_by(self.name), began_ms + lease_ms
        return State.read(state.plain())


@given(STEPS)
def test_no_slice_is_two_members_and_none_goes_back(
    steps: list[tuple[str, int, int, bool]],
) -> None:
    members = {name: Member(name) for name in NAMES}
    state, now_ms = founded(SLICES, b"\0" * 4), 0
    for name, pause_ms, takes_ms, leaves in steps:
        began_ms = now_ms + pause_ms
        now_ms = began_ms + takes_ms
        before = state
        state = members[name].beat(state, began_ms, now_ms, leaves=leaves)
        believed = [at for member in members.values() for at in member.believes(now_ms)]
        assert len(believed) == len(set(believed)), "two believe in one slice"
        for old, new in zip(before.slices, state.slices, strict=True):
            assert (new.cursor or b"") >= (old.cursor or b"")


@given(STEPS, st.sets(st.sampled_from(NAMES), min_size=1))
def test_who_is_left_shares_everything(
    steps: list[tuple[str, int, int, bool]], left: set[str]
) -> None:
    members = {name: Member(name) for name in NAMES}
    state, now_ms = founded(SLICES, None), 0
    for name, pause_ms, _, leaves in steps:
        now_ms += pause_ms
        state = members[name].beat(state, now_ms, now_ms, leaves=leaves)
    for _ in range(10):
        for name in sorted(left):
            now_ms += BEAT_MS
            state = members[name].beat(state, now_ms, now_ms)
    assert {each.holder for each in state.slices} == left
    for name in left:
        assert len(state.held_by(name)) == share_of(name, left, SLICES)
