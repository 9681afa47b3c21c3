"""Single-decree Paxos (Lamport 2001). Each ring epoch is one instance.

Invariant: once a majority has accepted a value under one ballot, no other value is accepted under a
higher ballot.

Voters are incarnations. A node that lost its disk has forgotten its promises; it restarts as a new
incarnation, which has no vote. If the disk was only reverted to an image, the new incarnation may
stand in for the old one in a unanimous round. That round sees every acceptance that any disk has
kept, and intersects every quorum that can still form (design/repair.md#rolled-back-disks).

With regions, a majority is a majority of the regions, each by a majority of its voters. The oldest
region breaks ties. Losing a large region then blocks no more than losing a small one.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple, TypeAlias

from dynamo.model.majorities import is_majority
from dynamo.model.types import NodeId


class Voter(NamedTuple):
    """One incarnation of a member."""

    node: NodeId
    incarnation: str
    """Empty for a founder's first incarnation, because cluster.yml does not list incarnations."""


class Ballot(NamedTuple):
    """A unique, totally ordered proposal number."""

    counter: int
    node: NodeId
    incarnation: str


NO_BALLOT = Ballot(0, NodeId(""), "")


class Prepare(NamedTuple):
    """Phase 1a: request a promise to reject lower ballots."""

    epoch: int
    ballot: Ballot


class Promise(NamedTuple):
    """Phase 1b: the promise, with the last accepted value (none under NO_BALLOT)."""

    epoch: int
    ballot: Ballot
    accepted: Ballot
    value: bytes
    voters: tuple[Voter, ...]
    """The identities under which the sender may vote."""


class Accept(NamedTuple):
    """Phase 2a: request acceptance of a value."""

    epoch: int
    ballot: Ballot
    value: bytes


class Accepted(NamedTuple):
    """Phase 2b: the value was durably accepted."""

    epoch: int
    ballot: Ballot
    voters: tuple[Voter, ...]


class BallotRejected(NamedTuple):
    """The acceptor has promised a higher ballot."""

    epoch: int
    ballot: Ballot
    promised: Ballot


class Decided(NamedTuple):
    """The chosen value of an epoch."""

    epoch: int
    value: bytes


class Holds(NamedTuple):
    """The sender has persisted this epoch and enforces its barrier. Answered with any later one."""

    epoch: int


PaxosMessage: TypeAlias = Prepare | Promise | Accept | Accepted | BallotRejected | Decided | Holds


class Acceptor(NamedTuple):
    """Acceptor state. It must be durable before a response that reflects it is sent."""

    promised: Ballot = NO_BALLOT
    accepted: Ballot = NO_BALLOT
    value: bytes = b""

    def prepare(
        self, message: Prepare, voters: tuple[Voter, ...]
    ) -> tuple[Acceptor, Promise | BallotRejected]:
        """Return the new state and the response to send once it is durable."""
        if message.ballot < self.promised:
            return self, BallotRejected(message.epoch, message.ballot, self.promised)
        response = Promise(message.epoch, message.ballot, self.accepted, self.value, voters)
        return self._replace(promised=message.ballot), response

    def accept(
        self, message: Accept, voters: tuple[Voter, ...]
    ) -> tuple[Acceptor, Accepted | BallotRejected]:
        """Return the new state and the response to send once it is durable."""
        if message.ballot < self.promised:
            return self, BallotRejected(message.epoch, message.ballot, self.promised)
        response = Accepted(message.epoch, message.ballot, voters)
        return Acceptor(message.ballot, message.ballot, message.value), response


class Proposer:
    """One attempt to have a value decided, under one ballot."""

    __slots__ = (
        "_accepted",
        "_groups",
        "_promises",
        "_reverted",
        "_rewind",
        "_substitutes",
        "_voters",
        "ballot",
        "epoch",
        "value",
    )

    def __init__(
        self,
        epoch: int,
        ballot: Ballot,
        value: bytes,
        voters: Iterable[Voter],
        groups: Sequence[Collection[Voter]] = (),
        reverted: Collection[NodeId] = (),
        rewind: Callable[[bytes], bytes] = bytes,
    ) -> None:
        """`groups` divides the voters by region. `reverted` members may stand in; if the majority
        depends on them, `rewind(value)` is proposed instead of `value`."""
        self._reverted, self._rewind = reverted, rewind
        self._substitutes: set[Voter] = set()
        self.epoch, self.ballot, self.value = epoch, ballot, value
        self._voters = tuple(voters)
        self._groups = groups or [self._voters]
        self._promises: dict[Voter, tuple[Ballot, bytes]] = {}
        self._accepted: set[Voter] = set()

    def prepare(self) -> Prepare:
        return Prepare(self.epoch, self.ballot)

    def promised(self, message: Promise) -> Accept | None:
        """Count a promise. Return the Accept message if it completes a majority."""
        if message.ballot != self.ballot or self._has_majority(self._promises):
            return None
        for voter in self._eligible(message.voters):
            self._promises[voter] = (message.accepted, message.value)
        if not self._has_majority(self._promises):
            return None
        highest, value = max(self._promises.values())
        if highest != NO_BALLOT:
            self.value = value
        elif not is_majority(self._groups, self._promises.keys() - self._substitutes):
            self.value = self._rewind(self.value)
        return Accept(self.epoch, self.ballot, self.value)

    def proves_undecided(self) -> bool:
        """Return whether the epoch was certainly undecided when this attempt began.

        That holds if the voters that had accepted nothing intersect every majority.
        """
        free = {voter for voter, (ballot, _) in self._promises.items() if ballot == NO_BALLOT}
        return not is_majority(self._groups, set(self._voters) - (free - self._substitutes))

    def accepted(self, message: Accepted) -> Decided | None:
        """Count an acceptance. Return the decision if it completes a majority."""
        if message.ballot != self.ballot or self._has_majority(self._accepted):
            return None
        self._accepted.update(self._eligible(message.voters))
        if not self._has_majority(self._accepted):
            return None
        return Decided(self.epoch, self.value)

    def _eligible(self, voters: Collection[Voter]) -> list[Voter]:
        if eligible := [voter for voter in voters if voter in self._voters]:
            return eligible
        nodes = [voter.node for voter in voters if voter.node in self._reverted]
        replaced = [voter for voter in self._voters if voter.node in nodes]
        self._substitutes.update(replaced)
        return replaced

    def _has_majority(self, voters: Iterable[Voter]) -> bool:
        counted = set(voters)
        is_unanimous = bool(self._substitutes) and counted.issuperset(self._voters)
        return is_unanimous or is_majority(self._groups, counted - self._substitutes)
