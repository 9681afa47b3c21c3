"""Which versions an item has had: a walk back from what is decided, over all that owners accepted.

    accepted   3·n1 ◀── 5·n1 ◀── 6·n2 ◀── 8·n1     each names its base: what was decided before it
                         ▲
                         └── 7·n3                  accepted by one owner, and nothing came of it
    versions     4       5       6, 7      8       those since its base; several where several
                                                   changes went with one round

Law: once a value is decided, whatever is decided later has it behind itself. So the versions that
an item ever had are those on the way back from the newest one; and what is a base was decided.

Each version lies in a value that a majority accepted, and each of these wrote it down by itself. So
if those who do not answer are no majority, the others show all that was decided since the positions
of a cursor; and where the way leads to what none of them has accepted since, the rest was told.
"""

from collections.abc import Set as AbstractSet
from typing import NamedTuple

from dynamo.messages.versions import LinkFields, ReplicaVersionsResponse
from dynamo.model.types import NodeId
from dynamo.strong.acceptor import NO_BALLOT, Acceptor, Ballot
from dynamo.strong.ballot_round import VoterSet
from dynamo.strong.register import decode_register


class Link(NamedTuple):
    """A value that somebody accepted, as `LinkFields`."""

    ballot: Ballot
    changes: int
    payload: bytes | None
    steps: tuple[bytes | None, ...] | None
    base: Ballot

    def versions(self) -> list[tuple[int, bytes | None]]:
        """Those since its base, by their numbers."""
        if self.steps is None:
            return []
        payloads = (*self.steps, self.payload)
        return list(enumerate(payloads, self.changes + 1 - len(payloads)))


def link_of(held: Acceptor) -> LinkFields:
    """What an owner has accepted, for who asks. Raises CorruptData."""
    changes, payload, _, _, base, steps, _ = decode_register(held.value)
    return held.accepted[:], changes, payload, steps, base


class Told(NamedTuple):
    """The next versions, the ballot up to which that is all, and whether there are more."""

    versions: tuple[tuple[int, bytes | None], ...]
    upto: Ballot
    left: bool


class Asked(NamedTuple):
    """For which versions, and of whom."""

    known: Ballot
    """What was told last; NO_BALLOT if only a cursor is known."""
    mark: Ballot
    """So far it has to go at least."""
    epoch: int
    electorate: VoterSet
    """The owners in that epoch."""
    former: frozenset[NodeId]
    """Who may have been one in an epoch before, since the cursor."""
    gone: frozenset[NodeId]
    """Those of them who are no members any more."""
    whole: int
    """What was accepted in an epoch before this one lies behind nobody's position."""


class Chain:
    """What owners have answered to one question."""

    def __init__(self, asked: Asked) -> None:
        self._asked = asked
        self._everybody = asked.former.union(asked.electorate.nodes)
        self._links: dict[Ballot, Link] = {}
        self._votes: dict[Ballot, set[NodeId]] = {}
        self._answered = set(asked.gone)
        self._whole: dict[NodeId, Ballot] = {}
        """Who has told all since the cursor's position that is below a ballot."""
        self._cut: Ballot | None = None
        """Of what came after it somebody has not told all."""
        self._lacking: Ballot | None = None
        """Where the way back has ended too soon; None if what became of the mark is open."""

    def shown(self, node: NodeId, answer: ReplicaVersionsResponse) -> None:
        """The answer of an owner, or of a former one."""
        self._answered.add(node)
        self._votes.setdefault(Ballot(*answer.held), set()).add(node)
        if answer.reaches:
            self._whole[node] = Ballot(*answer.promised)
        elif self._asked.known == NO_BALLOT:
            return  # nobody knows whether that was told
        ballot = NO_BALLOT
        for fields in answer.links:
            ballot = Ballot(*fields[0])
            self._links[ballot] = Link(ballot, *fields[1:4], Ballot(*fields[4]))
        if answer.left:
            self._cut = ballot if self._cut is None else min(ballot, self._cut)

    def told(self) -> Told | None:
        """What is sure by now; None if that is not enough."""
        self._lacking, asked = None, self._asked
        for upto in self._decided():
            if upto < asked.mark if self._cut is None else upto <= asked.known:
                break
            if (versions := self._way_to(upto)) is not None:
                return Told(versions, upto, self._cut is not None)
        return None

    @property
    def is_open(self) -> bool:
        """Whether more can be told once a majority has accepted the newest value anew."""
        lacking, whole = self._lacking, self._whole
        told = [whole[node] for node in self._asked.electorate.nodes if node in whole]
        return lacking is None or any(upto <= lacking for upto in told)

    @property
    def is_forgotten(self) -> bool:
        """Whether who has not answered could not help either."""
        forgetful = self._answered - self._whole.keys()
        epoch = self._asked.epoch if self._lacking is None else self._lacking.epoch
        return self._answered >= self._everybody or self._may_decide(forgetful, epoch)

    def _decided(self) -> list[Ballot]:
        """The ballots of which that is sure, the newest first."""
        is_enough, cut = self._asked.electorate.is_enough, self._cut
        sure = {ballot for ballot, nodes in self._votes.items() if is_enough(nodes)}
        sure |= {link.base for link in self._links.values()} | {self._asked.known}
        return sorted([each for each in sure if cut is None or each <= cut], reverse=True)

    def _way_to(self, upto: Ballot) -> tuple[tuple[int, bytes | None], ...] | None:
        """The versions since what was told last; None if some may be missing."""
        known, found, at = self._asked.known, list[Link](), upto
        while at > known and (link := self._links.get(at)) is not None:
            found.append(link)
            at = link.base
        if at > known and (known > NO_BALLOT or not self._was_told(at)):
            self._lacking = at
            return None
        return tuple([each for link in reversed(found) for each in link.versions()])

    def _was_told(self, at: Ballot) -> bool:
        """Whether a value that was decided, and that nobody shows, lies before the cursor."""
        others = {node for node in self._everybody if self._whole.get(node, NO_BALLOT) <= at}
        return at.epoch < self._asked.whole or not self._may_decide(others, at.epoch)

    def _may_decide(self, nodes: AbstractSet[NodeId], epoch: int) -> bool:
        """Whether these may have been enough."""
        electorate = self._asked.electorate
        if epoch == self._asked.epoch:
            return electorate.is_enough(nodes)
        return len(nodes) >= electorate.fewest
