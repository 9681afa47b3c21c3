"""Vote counting for one write round or one read of a register.

A quorum is a majority of the owners. During a ring change or a resize it is a majority of the old
owners and a majority of the new ones. After an eviction it needs more of the old owners, until they
have copied the table from each other.

A rolled-back disk may report a value whose tombstone was collected. If an owner lacks the newest
value and its floor covers it, a round therefore waits for further promises, until they show
whether enough owners can have that value for it to be decided
(design/strong-tables.md#collecting-deleted-items).
"""

from collections.abc import Collection, Iterable

from dynamo.model.types import NodeId
from dynamo.ports import CORRUPT
from dynamo.strong.acceptor import NO_BALLOT, Ballot
from dynamo.strong.register import may_be_collected


class VoterSet:
    """The owners of a partition."""

    __slots__ = ("_copies", "_sides", "members", "nodes")

    def __init__(self, sides: Iterable[tuple[NodeId, ...]], copies: int = 0) -> None:
        """`sides` has the owners in each active ring. `copies` is how many of the first side
        certainly have a decided value; by default a majority."""
        distinct = tuple(dict.fromkeys(sides))
        sizes = [len(side) // 2 + 1 for side in distinct]
        self._copies = min(copies or sizes[0], sizes[0])
        sizes[0] = max(sizes[0], len(distinct[0]) - self._copies + 1)
        self._sides = [(frozenset(side), sizes[at]) for at, side in enumerate(distinct)]
        self.nodes: tuple[NodeId, ...] = tuple(
            dict.fromkeys(node for side in distinct for node in side)
        )
        self.members = frozenset(self.nodes)

    @property
    def needed(self) -> int:
        """The largest majority size among the rings."""
        return max(size for _, size in self._sides)

    @property
    def fewest(self) -> int:
        """The smallest majority size among the rings."""
        return min(self._copies, min(size for _, size in self._sides))

    def is_quorum(self, nodes: Collection[NodeId]) -> bool:
        """Return whether the nodes include a majority in every ring."""
        for side, size in self._sides:  # noqa: SIM110, a generator takes twice as long
            if len(side.intersection(nodes)) < size:
                return False
        return True

    def is_old_quorum(self, nodes: Collection[NodeId]) -> bool:
        """Return whether the nodes include a majority of the owners before the change."""
        side, size = self._sides[0]
        return len(side.intersection(nodes)) >= size

    def can_hold_decision(self, nodes: Collection[NodeId]) -> bool:
        """Return whether the nodes include as many old owners as have every decided value."""
        return len(self._sides[0][0].intersection(nodes)) >= self._copies

    def has_old_owner(self, nodes: Collection[NodeId]) -> bool:
        return not self._sides[0][0].isdisjoint(nodes)

    def has_quorum_without(self, nodes: Collection[NodeId]) -> bool:
        return self.is_quorum([node for node in self.nodes if node not in nodes])


class WriteRound:
    """The votes for one ballot: first promises, then acceptances."""

    __slots__ = (
        "_has_quorum",
        "_holders",
        "_newest",
        "_voter_set",
        "_votes",
        "against",
        "ballot",
        "decided",
        "floors",
        "joiners",
        "next_counter",
        "rejected_by_counter",
        "value",
    )

    def __init__(self, voter_set: VoterSet, ballot: Ballot) -> None:
        self._voter_set, self.ballot = voter_set, ballot
        self._votes: set[NodeId] = set()
        self._has_quorum = False
        self.against: dict[NodeId, str] = {}
        """The cause of each refusal."""
        self.rejected_by_counter = 0
        """The highest competing ballot counter."""
        self.next_counter = 0
        """The counter promised along with the accept; 0 during the prepare phase."""
        self._newest = NO_BALLOT
        self._holders: set[NodeId] = set()
        self.value = b""
        """The newest accepted value among the promises."""
        self.floors: dict[NodeId, bytes] = {}
        """What acceptors without a value reported."""
        self.decided: Ballot | None = None
        """The ballot of that value, if it is known to be decided."""
        self.joiners: tuple[NodeId, ...] = ()
        """Joining nodes that wait for the old owners to accept the value."""

    def promised(self, node: NodeId, accepted: Ballot, value: bytes, *, voted: bool = True) -> bool:
        """Return whether this promise completes a quorum. `voted` is False for a copied value."""
        if accepted > self._newest:
            self._newest, self.value, self._holders = accepted, value, set()
        elif value and accepted == NO_BALLOT:
            self.floors[node] = value
        if voted and accepted == self._newest:
            self._holders.add(node)
        is_quorum = self.accepted(node)
        if is_quorum and self._voter_set.is_quorum(self._holders):
            self.decided = self._newest
        elif is_quorum and self.value and self.floors:
            is_quorum = self._has_quorum = self._drop_if_collected()
        return is_quorum

    def recount_promises(self) -> bool:
        """Return whether a refusal has ended a quorum's wait for further promises."""
        if self.is_proposed or self._has_quorum or not self._voter_set.is_quorum(self._votes):
            return False
        self._has_quorum = self._drop_if_collected()
        return self._has_quorum

    def _drop_if_collected(self) -> bool:
        """Drop the newest value if it was collected. Return False while that is unknown."""
        voters, floors = self._voter_set, self.floors
        lacking = {node for node in floors if may_be_collected(self.value, floors[node])}
        if not voters.can_hold_decision(set(voters.nodes) - lacking):
            if len(lacking) == 1 and voters.has_old_owner(self._votes - lacking):
                return True  # One of two owners may have lost the value without a checksum error.
            self._newest, self.value, self.decided = NO_BALLOT, b"", NO_BALLOT
            return True
        corrupt = {node for node, cause in self.against.items() if cause == CORRUPT}
        return voters.can_hold_decision((self._votes - lacking) | corrupt)

    def propose(self, next_counter: int) -> None:
        """Enter the accept phase."""
        self.next_counter = next_counter
        self._votes, self._has_quorum, self.against = set(), False, {}

    @property
    def is_proposed(self) -> bool:
        """Whether the accept phase has begun."""
        return self.next_counter > 0

    def accepted(self, node: NodeId) -> bool:
        """Count a vote in either phase; return whether it completes a quorum."""
        if self._has_quorum or node in self._votes:
            return False
        self._votes.add(node)
        self._has_quorum = self._voter_set.is_quorum(self._votes)
        return self._has_quorum

    def release_joiners(self) -> tuple[NodeId, ...]:
        """Return the waiting joiners, each once, if the old owners have accepted the value."""
        if not self._voter_set.is_old_quorum(self._votes):
            return ()
        joiners, self.joiners = self.joiners, ()
        return joiners

    def refused(self, node: NodeId, cause: str, counter: int = 0) -> bool:
        """Return whether this refusal is the one that makes a quorum impossible."""
        if node in self._votes or node in self.against:
            return False
        was_possible = self._voter_set.has_quorum_without(self.against)
        self.against[node] = cause
        self.rejected_by_counter = max(self.rejected_by_counter, counter)
        return was_possible and not self._voter_set.has_quorum_without(self.against)

    def list_pending(self) -> list[NodeId]:
        """Return the voters that have not responded in this phase."""
        nodes = self._voter_set.nodes
        return [node for node in nodes if node not in self._votes and node not in self.against]


class ReadRound:
    """A read without a write: it succeeds if a quorum reports the same last accepted ballot.

    That quorum intersects the quorum of every earlier decision, so its value is at least as new.
    """

    __slots__ = ("_by_ballot", "_values", "_voter_set", "_voters", "silent")

    def __init__(self, voter_set: VoterSet) -> None:
        self._voter_set = voter_set
        self._voters: set[NodeId] = set()
        """Nodes that have responded and could vote in a write round."""
        self._by_ballot: dict[Ballot, set[NodeId]] = {}
        self._values: dict[Ballot, bytes] = {NO_BALLOT: b""}
        self.silent = set(voter_set.nodes)
        """Nodes that have not responded."""

    def add_local_value(self, accepted: Ballot, value: bytes) -> None:
        """Supply the coordinator's own value, which the other owners may then omit."""
        self._values[accepted] = value

    def record_response(self, node: NodeId, accepted: Ballot, value: bytes | None) -> bytes | None:
        """Count a response, and return the value if a quorum now agrees on it."""
        if node not in self.silent:
            return None
        self.silent.discard(node)
        self._voters.add(node)
        if value is not None:
            self._values[accepted] = value
        elif accepted not in self._values:
            return None  # it omitted a value that is unknown here
        nodes = self._by_ballot.setdefault(accepted, set())
        nodes.add(node)
        return self._values[accepted] if self._voter_set.is_quorum(nodes) else None

    def refused(self, node: NodeId, *, votes: bool = False) -> None:
        """Count a refusal. `votes` means that the node could still vote in a write round."""
        self.silent.discard(node)
        if votes:
            self._voters.add(node)

    def has_write_quorum(self) -> bool:
        """Return whether the responders could decide a write. Until then a write is no faster."""
        return self._voter_set.is_quorum(self._voters)

    def is_open(self, absent: Collection[NodeId] = ()) -> bool:
        """Return whether pending responses, except from `absent` nodes, could complete the read."""
        awaited = self.silent.difference(absent)
        return any(
            self._voter_set.is_quorum(nodes | awaited)
            for nodes in (*self._by_ballot.values(), set[NodeId]())
        )
