"""One attempt to change a register, and one to read it: who has answered, and is it enough?

Law:      enough is a majority of the owners; while a change of the ring moves the partition, a
          majority of those before and one of those after (dynamo.membership.reconfiguration.change).
"""

from collections.abc import Collection, Iterable

from dynamo.model.types import NodeId
from dynamo.strong.acceptor import NO_BALLOT, Ballot


class VoterSet:
    """The owners of a partition."""

    __slots__ = ("_sides", "nodes")

    def __init__(self, sides: Iterable[tuple[NodeId, ...]]) -> None:
        """`sides`: the owners by each ring in force."""
        self._sides = tuple(dict.fromkeys(sides))
        self.nodes: tuple[NodeId, ...] = tuple(
            dict.fromkeys(node for side in self._sides for node in side)
        )

    @property
    def needed(self) -> int:
        """The fewest that are enough."""
        return max(len(side) // 2 + 1 for side in self._sides)

    @property
    def fewest(self) -> int:
        """No fewer can decide, on any side."""
        return min(len(side) // 2 + 1 for side in self._sides)

    def is_enough(self, nodes: Collection[NodeId]) -> bool:
        """Whether they are a majority on every side."""
        for side in self._sides:  # each vote asks: plain loops take a third of the time
            count = 0
            for node in side:
                if node in nodes:
                    count += 1
            if 2 * count <= len(side):
                return False
        return True

    def can_do_without(self, nodes: Collection[NodeId]) -> bool:
        """Whether all others would be enough."""
        return self.is_enough([node for node in self.nodes if node not in nodes])


class Round:
    """The votes for one ballot, first on what came before it, then on its value."""

    __slots__ = (
        "_electorate",
        "_holders",
        "_newest",
        "_votes",
        "against",
        "ballot",
        "decided",
        "next_counter",
        "outbid",
        "value",
    )

    def __init__(self, electorate: VoterSet, ballot: Ballot) -> None:
        self._electorate, self.ballot = electorate, ballot
        self._votes: set[NodeId] = set()
        self.against: dict[NodeId, str] = {}
        """Who does not vote for it, and why."""
        self.outbid = 0
        """The highest counter that was promised to somebody else."""
        self.next_counter = 0
        """Of the ballot that is promised with the value; 0 as long as none is proposed."""
        self._newest = NO_BALLOT
        self._holders: set[NodeId] = set()
        self.value = b""
        """Of the newest value accepted before, as far as it is known."""
        self.decided: Ballot | None = None
        """The ballot under which that was decided; None if it may be that it was not."""

    def promised(self, node: NodeId, accepted: Ballot, value: bytes, *, voted: bool = True) -> bool:
        """Count a promise; whether they have become enough by it. `voted`: for what it shows."""
        if accepted > self._newest:
            self._newest, self.value, self._holders = accepted, value, set()
        if voted and accepted == self._newest:
            self._holders.add(node)
        is_enough = self._counted(node)
        if is_enough and self._electorate.is_enough(self._holders):
            self.decided = self._newest
        return is_enough

    def propose(self, next_counter: int) -> None:
        """From now on votes are for the value."""
        self.next_counter = next_counter
        self._votes, self.against = set(), {}

    @property
    def is_proposed(self) -> bool:
        """Whether its value is known."""
        return self.next_counter > 0

    def accepted(self, node: NodeId) -> bool:
        """Count an acceptance; whether the value is decided by it."""
        return self._counted(node)

    def refused(self, node: NodeId, why: str, counter: int = 0) -> bool:
        """Somebody does not vote for it; whether it has become impossible by that."""
        if node in self._votes or node in self.against:
            return False
        could = self._electorate.can_do_without(self.against)
        self.against[node] = why
        self.outbid = max(self.outbid, counter)
        return could and not self._electorate.can_do_without(self.against)

    def _counted(self, node: NodeId) -> bool:
        if node in self._votes or self._electorate.is_enough(self._votes):
            return False
        self._votes.add(node)
        return self._electorate.is_enough(self._votes)


class ReadRound:
    """A read: enough owners that accepted the same ballot last show the newest value.

    Whatever was decided before the read began was accepted by a majority, one of which is among
    these; so it is this, or came before it.
    """

    __slots__ = ("_electorate", "_shown", "_values", "_voters", "silent")

    def __init__(self, electorate: VoterSet) -> None:
        self._electorate = electorate
        self._voters: set[NodeId] = set()
        """Who has answered, and would promise something to a proposer as well."""
        self._shown: dict[Ballot, set[NodeId]] = {}
        self._values: dict[Ballot, bytes] = {NO_BALLOT: b""}
        self.silent = set(electorate.nodes)
        """Who has not answered yet."""

    def knows(self, accepted: Ballot, value: bytes) -> None:
        """What the asker holds itself; the others need not send it."""
        self._values[accepted] = value

    def shown(self, node: NodeId, accepted: Ballot, value: bytes | None) -> bytes | None:
        """Count an answer; the newest value if it is certain by it."""
        if node not in self.silent:
            return None
        self.silent.discard(node)
        self._voters.add(node)
        if value is not None:
            self._values[accepted] = value
        elif accepted not in self._values:
            return None  # nobody asked it to leave that out
        nodes = self._shown.setdefault(accepted, set())
        nodes.add(node)
        return self._values[accepted] if self._electorate.is_enough(nodes) else None

    def refused(self, node: NodeId, *, votes: bool = False) -> None:
        """An owner shows nothing; `votes`: though it is there and would vote for a new value."""
        self.silent.discard(node)
        if votes:
            self._voters.add(node)

    def could_write(self) -> bool:
        """Whether a round would be enough with those that have answered. Before, it would have to
        wait for the same answers as this read."""
        return self._electorate.is_enough(self._voters)

    def is_open(self, absent: Collection[NodeId] = ()) -> bool:
        """Whether the silent ones could still make it certain, without those that are `absent`."""
        awaited = self.silent.difference(absent)
        return any(
            self._electorate.is_enough(nodes | awaited)
            for nodes in (*self._shown.values(), set[NodeId]())
        )
