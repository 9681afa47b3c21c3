"""SWIM member states, ordered by incarnation, then status (Das et al. 2002, section 4.2).

    alive(0) < suspect(0) < dead(0) < left(0) < alive(1) < suspect(1) < …

States merge by maximum, so the order and repetition of updates do not matter. Only a higher
incarnation refutes a suspicion or revives a member that left, and only the member itself raises its
incarnation. Each boot starts above all earlier boots, whose states need no refutation.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

import mmh3

from dynamo.messages.gossip import INCARNATION_LIMIT
from dynamo.model.types import NodeId

ALIVE: Final = 0
SUSPECT: Final = 1
DEAD: Final = 2
LEFT: Final = 3
STATUS_NAMES: Final = ("alive", "suspect", "dead", "left")

REFUTATION_BITS: Final = 24
"""Low bits of an incarnation, which count refutations. The high bits are the boot count."""


class MemberState(NamedTuple):
    incarnation: int
    status: int

    def merge(self, other: MemberState) -> MemberState:
        return max(self, other)

    def refuted(self) -> MemberState:
        """Return the ALIVE state that overrides this one."""
        return MemberState(self.incarnation + 1, ALIVE)


INITIAL_STATE: Final = MemberState(0, ALIVE)


def first_incarnation(start: int) -> int:
    """Return the initial incarnation for boot count `start`."""
    return start << REFUTATION_BITS


def is_valid_state(incarnation: int, status: int) -> bool:
    """Return whether both fields are within the wire format's range."""
    return 0 <= incarnation < INCARNATION_LIMIT and ALIVE <= status <= LEFT


class MemberStates:
    """The highest state seen for each member. States of non-members are ignored."""

    def __init__(self, members: Iterable[NodeId]) -> None:
        self._states: dict[NodeId, MemberState] = dict.fromkeys(members, INITIAL_STATE)
        self.digest = self.recount()
        """XOR of the hashes of all states; equal on nodes that agree."""
        self.news: dict[NodeId, int] = {}
        """Transmission counts of the updates still being gossiped, newest last."""

    def __len__(self) -> int:
        return len(self._states)

    def __contains__(self, node: object) -> bool:
        return node in self._states

    def of(self, node: NodeId) -> MemberState:
        return self._states.get(node, INITIAL_STATE)

    def items(self) -> Iterable[tuple[NodeId, MemberState]]:
        return self._states.items()

    def members(self) -> list[NodeId]:
        return list(self._states)

    def merge(self, node: NodeId, state: MemberState) -> bool:
        """Merge a state and return whether it was new. Ignore one that is too high to refute."""
        known = self._states.get(node)
        if known is None or state <= known or not is_valid_state(*state.refuted()):
            return False
        self._states[node] = state
        self.digest ^= _hash(node, known) ^ _hash(node, state)
        self.news.pop(node, None)
        self.news[node] = 0
        return True

    def keep(self, members: Iterable[NodeId]) -> None:
        """Track exactly these members."""
        self._states = {node: self.of(node) for node in members}
        self.news = {node: times for node, times in self.news.items() if node in self._states}
        self.digest = self.recount()

    def recount(self) -> int:
        """Compute the digest from scratch."""
        digest = 0
        for node, state in self._states.items():
            digest ^= _hash(node, state)
        return digest

    def validate(self) -> None:
        assert self.digest == self.recount(), "stale digest"
        assert self.news.keys() <= self._states.keys(), "update for a non-member"


def _hash(node: NodeId, state: MemberState) -> int:
    text = f"{node} {state.incarnation} {state.status}"
    return mmh3.hash64(text, signed=False)[0]
