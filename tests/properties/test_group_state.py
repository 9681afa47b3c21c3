"""Slice assignment while consumers join, stall, leave and crash."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo_client.streams.group_state import (
    GroupState,
    LeaseMonitor,
    Slice,
    apply_heartbeat,
    compute_share,
    create_group,
)

LEASES_MS, BEAT_MS, SLICES = {"a": 100, "b": 130, "c": 160}, 25, 5
NAMES = tuple(LEASES_MS)
STEPS = st.lists(
    st.tuples(st.sampled_from(NAMES), st.integers(0, 70), st.integers(0, 40), st.booleans()),
    max_size=60,
)
"""(member, pause before its heartbeat, duration of the heartbeat, whether it leaves)."""


class Member:
    """One consumer's view of its lease."""

    def __init__(self, name: str) -> None:
        self.name, self.monitor = name, LeaseMonitor()
        self.mine: dict[int, Slice] = {}
        self.until_ms = -1

    def leased_slices(self, now_ms: int) -> set[int]:
        return set(self.mine) if now_ms < self.until_ms else set()

    def heartbeat(
        self, state: GroupState, began_ms: int, now_ms: int, *, leaves: bool = False
    ) -> GroupState:
        """Commit one more change in each held slice."""
        done = {at: int.from_bytes(each.cursor or b"", "big") for at, each in self.mine.items()}
        progress = {at: Slice(self.name, (n + 1).to_bytes(4, "big")) for at, n in done.items()}
        expired = self.monitor.find_expired(state.members, now_ms)
        lease_ms = LEASES_MS[self.name]
        state = apply_heartbeat(state, self.name, progress, expired, 0 if leaves else lease_ms)
        self.mine, self.until_ms = state.held_by(self.name), began_ms + lease_ms
        return GroupState.read(state.to_dict())


@given(STEPS)
def test_slices_have_one_holder_and_cursors_never_regress(
    steps: list[tuple[str, int, int, bool]],
) -> None:
    members = {name: Member(name) for name in NAMES}
    state, now_ms = create_group(SLICES, b"\0" * 4), 0
    for name, pause_ms, takes_ms, leaves in steps:
        began_ms = now_ms + pause_ms
        now_ms = began_ms + takes_ms
        before = state
        state = members[name].heartbeat(state, began_ms, now_ms, leaves=leaves)
        leased = [at for member in members.values() for at in member.leased_slices(now_ms)]
        assert len(leased) == len(set(leased)), "two members hold one slice"
        for old, new in zip(before.slices, state.slices, strict=True):
            assert (new.cursor or b"") >= (old.cursor or b"")


@given(STEPS, st.sets(st.sampled_from(NAMES), min_size=1))
def test_survivors_share_all_slices(
    steps: list[tuple[str, int, int, bool]], survivors: set[str]
) -> None:
    members = {name: Member(name) for name in NAMES}
    state, now_ms = create_group(SLICES, None), 0
    for name, pause_ms, _, leaves in steps:
        now_ms += pause_ms
        state = members[name].heartbeat(state, now_ms, now_ms, leaves=leaves)
    for _ in range(10):
        for name in sorted(survivors):
            now_ms += BEAT_MS
            state = members[name].heartbeat(state, now_ms, now_ms)
    assert {each.holder for each in state.slices} == survivors
    for name in survivors:
        assert len(state.held_by(name)) == compute_share(name, survivors, SLICES)
