"""A consumer eventually gets every write while members fail or lose their index one at a time.
After any other losses, it gets every acknowledged write or an error.

The model has three owners of one partition, each with its items and log order. Reads use R=2.
"""

from collections import defaultdict
from typing import Any, NamedTuple

import msgpack
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.errors import InvalidRequest
from dynamo.model.cursor_progress import (
    CursorProblem,
    Handover,
    MemberChanges,
    TableOwnership,
    advance_cursor,
)
from dynamo.model.cursors import (
    EMPTY_CURSOR,
    Cursor,
    decode_cursor,
    encode_cursor,
    find_position,
    wrap_cursor,
)
from dynamo.model.types import Actor, NodeId

NODES = tuple(NodeId(name) for name in ("n1", "n2", "n3"))
node, item = st.sampled_from(NODES), st.integers(0, 2)
some = st.sets(node, min_size=1)
most = st.sets(node, min_size=2)


class Write(NamedTuple):
    item: int
    at: set[NodeId]


class Repair(NamedTuple):
    source: NodeId
    to: NodeId


class Forget(NamedTuple):
    """A node loses its change index."""

    node: NodeId


class Lose(NamedTuple):
    """The same, without a repair first. A new disk also gets the others' items, unreported."""

    node: NodeId
    has_new_disk: bool


class Follow(NamedTuple):
    reached: set[NodeId]
    limit: int


STEPS = st.lists(
    st.builds(Write, item, some)
    | st.builds(Repair, node, node)
    | st.builds(Forget, node)
    | st.builds(Follow, most, st.integers(1, 2)),
    max_size=40,
)
UNREPAIRED_STEPS = st.lists(
    st.builds(Write, item, most)
    | st.builds(Lose, node, st.booleans())
    | st.builds(Follow, most, st.integers(1, 2)),
    max_size=12,
)

OWNING = TableOwnership(epoch=1, n=3, quorum=2, fewest=len)
UNCHANGED = OWNING._replace(since=0)


class World:
    def __init__(self) -> None:
        self.held: dict[NodeId, dict[int, int]] = {name: defaultdict(int) for name in NODES}
        self.order: dict[NodeId, list[int]] = {name: [] for name in NODES}
        self.first = dict.fromkeys(NODES, 0)
        self.shown: dict[int, int] = defaultdict(int)
        self.version = 0
        self.cursor: Cursor = EMPTY_CURSOR
        self.repaired = 0
        """The exposure that the cursor had at the last repair."""
        self.has_ended = False

    def take(self, name: NodeId, item: int, version: int) -> None:
        if version > self.held[name][item]:
            self.held[name][item] = version
            self.order[name].append(item)

    def step(self, step: Any) -> None:
        if isinstance(step, Write):
            self.version += 1
            for name in sorted(step.at):
                self.take(name, step.item, self.version)
        elif isinstance(step, Repair):
            for item, version in list(self.held[step.source].items()):
                self.take(step.to, item, version)
        elif isinstance(step, Forget):
            if any(find_position(self.cursor, name)[1] < self.first[name] for name in NODES):
                return  # the previous one has not rejoined the cursor yet
            if self.cursor.exposure:
                return  # two have, while the third was silent
            self.repair()
            self.step(Lose(step.node, has_new_disk=False))
        elif isinstance(step, Lose):
            self.first[step.node] = len(self.order[step.node]) + 1
            self.order[step.node].append(-1)
            for item in range(3 * step.has_new_disk):
                self.held[step.node][item] = max(held[item] for held in self.held.values())
        else:
            self.follow(step.reached, step.limit)

    def repair(self) -> None:
        """Bring all owners up to date."""
        for source in (*NODES, *NODES):
            for to in NODES:
                self.step(Repair(source, to))
        self.repaired = self.cursor.exposure

    def follow(self, reached: set[NodeId], limit: int) -> None:
        responses: dict[NodeId, MemberChanges] = {}
        items: set[int] = set()
        for name in reached:
            actor, position = find_position(self.cursor, name)
            order = self.order[name]
            if not actor or position < self.first[name]:
                responses[name] = MemberChanges(Actor(f"{name}/a"), len(order), 0, False)
                continue
            upto = min(position + limit, len(order))
            items |= set(order[position:upto])
            responses[name] = MemberChanges(actor, upto, len(order) - upto, True)
        is_repaired = self.repaired == self.cursor.exposure
        next_ = advance_cursor(self.cursor, responses, NODES, UNCHANGED, is_repaired=is_repaired)
        if isinstance(next_, CursorProblem):
            assert self.cursor.numbers
            self.has_ended |= next_ is CursorProblem.TOO_OLD
            return
        assert decode_cursor(encode_cursor(next_)) == next_
        self.cursor = next_
        for item in items - {-1}:
            versions = sorted(held[item] for held in self.held.values())
            self.shown[item] = max(self.shown[item], versions[1])

    def has_shown_all(self) -> bool:
        return dict(self.shown) == {k: v for k, v in self.held[NODES[0]].items() if v}


def run(steps: list[Any]) -> World:
    """Take the steps, then repair and drain."""
    world = World()
    world.follow(set(NODES), 1)
    for step in steps:
        world.step(step)
    world.repair()
    for _ in range(60):
        world.follow(set(NODES), 4)
    return world


BACKLOG = [Write(item, set(NODES)) for item in (0, 1, 1, 1, 1, 1, 2)]
ONE_AFTER_THE_OTHER = [
    step for name in NODES for step in (Forget(name), Follow(set(NODES), 1), Follow(set(NODES), 1))
]
"""A member that rejoined while others had a backlog would later skip that backlog."""


TOLD_TOO_EARLY = [
    Write(0, {NODES[0]}),
    Write(0, {NODES[0]}),
    Write(1, {NODES[2]}),
    Follow(set(NODES), 1),
    Forget(NODES[0]),
    Follow(set(NODES), 1),
    Forget(NODES[1]),
]
"""One owner delivers a write first; the two that receive it later lose their indexes."""


@settings(max_examples=scale_examples(300))
@example([*BACKLOG, *ONE_AFTER_THE_OTHER])
@example(TOLD_TOO_EARLY)
@given(STEPS)
def test_every_replicated_write_is_delivered(steps: list[Any]) -> None:
    assert run(steps).has_shown_all()


ALL = Follow(set(NODES), 2)
LAST_OWNER_LOST = [Write(0, set(NODES[:2])), Lose(NODES[0], False), Lose(NODES[1], False), ALL]


@settings(max_examples=scale_examples(300))
@example([*LAST_OWNER_LOST, Lose(NODES[2], True)])
@given(UNREPAIRED_STEPS)
def test_no_acknowledged_write_is_missed_silently(steps: list[Any]) -> None:
    world = run(steps)
    assert world.has_ended or world.has_shown_all()


def test_cursor_is_too_old_if_no_owner_can_resume() -> None:
    lost = {name: MemberChanges(Actor(f"{name}/b"), 5, 0, False) for name in NODES}
    cursor = Cursor({Actor(f"{name}/a"): 7 for name in NODES}, 1, 1)
    assert advance_cursor(cursor, lost, NODES, OWNING) is CursorProblem.TOO_OLD
    del lost[NODES[2]]
    assert advance_cursor(cursor, lost, NODES, OWNING) is CursorProblem.UNREACHED
    went_on = {**lost, NODES[2]: MemberChanges(Actor("n3/a"), 9, 1, True)}
    assert advance_cursor(cursor, went_on, NODES, OWNING)[:4] == ({"n3/a": 9}, 1, 1, 2)
    at_end = {**lost, NODES[2]: MemberChanges(Actor("n3/a"), 10, 0, True)}
    after = advance_cursor(cursor, at_end, NODES, OWNING)
    assert after[:4] == ({"n1/b": 5, "n2/b": 5, "n3/a": 10}, 1, 1, 0)
    assert after.exposure, "n3 may lack a write of the other two"


def test_an_exposed_cursor_does_not_survive_a_change_of_owners() -> None:
    cursor = Cursor({Actor(f"{name}/a"): 7 for name in NODES}, 3, 3, exposure=1)
    responses = {name: MemberChanges(Actor(f"{name}/a"), 7, 0, True) for name in NODES}
    owning = UNCHANGED._replace(epoch=5)
    assert advance_cursor(cursor, responses, NODES, owning).exposure == 1
    for changed in (owning._replace(since=5), owning._replace(since=3, bulk_epoch=4)):
        assert advance_cursor(cursor, responses, NODES, changed) is CursorProblem.TOO_OLD


def test_a_node_that_loses_its_position_again_counts_once() -> None:
    again = [Lose(NODES[0], False), Follow(set(NODES[:2]), 1)]
    assert not run(again * 3).has_ended


def test_only_issued_cursors_decode() -> None:
    cursor = encode_cursor(Cursor({Actor("n1/a"): 7}))
    for wrong in (cursor[:-1], b"x" + cursor, cursor[:5] + b"x" + cursor[6:], b"x"):
        with pytest.raises(InvalidRequest):
            decode_cursor(wrong)


@pytest.mark.parametrize(
    "parts",
    [
        7,
        [{}],
        [[1], 1, 1, 0],
        [{"n1/a": -1}, 1, 1, 0],
        [{"n1/a": 1 << 63}, 1, 1, 0],
        [{"n1/a": "7"}, 1, 1, 0],
        [{1: 7}, 1, 1, 0],
        [{"n1/a": 7}, "1", 1, 0],
        [{f"n{number}/a": 7 for number in range(10_000)}, 1, 1, 0],
    ],
    ids=lambda parts: repr(parts)[:24],
)
def test_a_forged_cursor_is_refused(parts: Any) -> None:
    with pytest.raises(InvalidRequest):
        decode_cursor(wrap_cursor(msgpack.packb(parts)))


def test_cursor_is_too_old_after_a_ring_change_loses_w_positions() -> None:
    """The remaining members may hold transferred writes, which they do not report."""
    cursor = Cursor({Actor(f"n{number}/a"): 7 for number in range(1, 7)}, 1, 1)
    owning = OWNING._replace(epoch=5)
    members = [NodeId(f"n{number}") for number in range(2, 7)]
    responses = {name: MemberChanges(Actor(f"{name}/a"), 9, 1, True) for name in members}
    after = advance_cursor(cursor, responses, members, owning)
    assert isinstance(after, Cursor)
    assert after[1:4] == (5, 1, 1)
    del responses[members.pop(0)]
    assert advance_cursor(after, responses, members, owning) is CursorProblem.TOO_OLD
    assert advance_cursor(cursor, responses, members, owning) is CursorProblem.TOO_OLD
    after = advance_cursor(after, responses, members, OWNING._replace(epoch=2))
    assert after[:4] == ({f"n{number}/a": 9 for number in range(3, 7)}, 2, 1, 2)
    at_end = {name: each._replace(left=0) for name, each in responses.items()}
    after = advance_cursor(cursor._replace(whole=4), at_end, members, owning)
    assert isinstance(after, Cursor)
    assert after[1:4] == (5, 5, 0)


STRONG = OWNING._replace(needed=2)


def answer(*numbers: int, lost: int = 0) -> dict[str, MemberChanges]:
    return {f"n{n}": MemberChanges(Actor(f"n{n}/a"), 9, 0, n != lost) for n in numbers}


@pytest.mark.parametrize("owning", [OWNING, STRONG])
def test_a_node_and_its_replacement_never_hold_the_same_write(owning) -> None:
    cursor = Cursor({Actor(f"n{number}/a"): 7 for number in range(1, 6)}, 3, 1)
    owning = owning._replace(epoch=3, since=3, previous_since=0, removed=("n4",), joined={"n5"})
    responses = answer(1, 2, 3, 5, lost=5)
    after = advance_cursor(cursor, responses, responses, owning)
    assert (after.whole, after.exposure) == (3, 0)


def test_a_page_that_drains_every_member_during_a_copy_forgets_earlier_losses() -> None:
    cursor = Cursor({Actor(f"{name}/a"): 7 for name in NODES}, epoch=3, whole=1, gone=1)
    owning = OWNING._replace(epoch=7)
    copying = Handover(owning, is_copied=False, first_epoch=7)
    responses = {name: MemberChanges(Actor(f"{name}/a"), 9, 0, True) for name in NODES}
    new = advance_cursor(EMPTY_CURSOR, responses, NODES, owning, copying)
    assert advance_cursor(cursor, responses, NODES, owning, copying) == new
    after = advance_cursor(cursor._replace(gone=2), responses, NODES, owning, copying)
    assert (after.whole, after.gone) == (1, 2), "the two may have had a write that the third lacks"
    del responses[NODES[0]]
    after = advance_cursor(cursor, responses, NODES, owning, copying)
    assert (after.whole, after.gone) == (1, 1), "a silent member may have undelivered changes"
