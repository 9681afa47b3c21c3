"""Reconstructs an item's versions from the values that its owners accepted.

    accepted   3·n1 ◀── 5·n1 ◀── 6·n2 ◀── 8·n1     each value names its decided base
                         ▲
                         └── 7·n3                  accepted by one owner, never decided
    versions     4       5       6, 7      8       a round may add several versions

Invariant: every decided value descends from all earlier decided values, and every base is decided.
The item's history is therefore the path back from the newest decided value.

A majority has logged each version. If the nodes that did not respond are no majority, the others
return everything decided since the cursor, and a base that none of them returns was delivered
before the cursor.

A value written after the item was collected has no base. Every owner logged the tombstone, whose
base is the last version, so the path continues at the newest base that is below that value.

See design/strong-tables.md#every-version-of-a-strong-item.
"""

from collections.abc import Set as AbstractSet
from typing import NamedTuple

from dynamo.messages.strong import COUNTER_LIMIT
from dynamo.messages.versions import LinkFields, ReplicaVersionsResponse
from dynamo.model.cursor_progress import OldMajorities, find_least_majority
from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes
from dynamo.strong.acceptor import NO_BALLOT, Acceptor, Ballot
from dynamo.strong.ballot_round import VoterSet
from dynamo.strong.register import decode_register


class ChainLink(NamedTuple):
    """An accepted value, decoded from `LinkFields`."""

    ballot: Ballot
    changes: int
    payload: bytes | None
    steps: tuple[bytes | None, ...] | None
    base: Ballot

    @property
    def may_follow_collection(self) -> bool:
        """Whether the version has no base, although earlier versions may have existed."""
        return self.base == NO_BALLOT and self.changes > len(self.versions())

    def versions(self) -> list[tuple[int, bytes | None]]:
        """Return (version, payload) for each version since the base."""
        if self.steps is None:
            return []
        payloads = (*self.steps, self.payload)
        return list(enumerate(payloads, self.changes + 1 - len(payloads)))


def build_link(state: Acceptor) -> LinkFields:
    """Convert an acceptor's value to wire fields. Raises CorruptData."""
    changes, payload, _, _, base, steps, _, _, _ = decode_register(state.value)
    return state.accepted[:], changes, payload, steps, base


class VersionPage(NamedTuple):
    """The next versions, the ballot up to which they are complete, and whether more follow."""

    versions: tuple[tuple[int, bytes | None], ...]
    upto: Ballot
    left: bool


class VersionQuery(NamedTuple):
    """The range of versions to find and the nodes that may have them."""

    known: Ballot
    """The last delivered ballot; NO_BALLOT if the consumer has only a cursor."""
    mark: Ballot
    """The ballot that the result must reach; NO_BALLOT for the item's current value."""
    epoch: int
    voter_set: VoterSet
    """The owners in that epoch."""
    former: frozenset[NodeId]
    """Nodes that may have been owners in an earlier epoch since the cursor."""
    gone: frozenset[NodeId]
    """The subset of `former` that has left the cluster."""
    whole: int
    """Values from epochs before this one precede the cursor on every node."""
    resized: OldMajorities = ()


class VersionChain:
    """Combines the responses to one query."""

    def __init__(self, query: VersionQuery) -> None:
        self._query = query
        self._nodes = query.former.union(query.voter_set.nodes)
        self._links: dict[Ballot, ChainLink] = {}
        self._votes: dict[Ballot, set[NodeId]] = {}
        self._answered = set(query.gone)
        self._complete_below: dict[NodeId, Ballot] = {}
        """Per node, the ballot below which it returned everything since the cursor."""
        self._truncated_at: Ballot | None = None
        """The lowest ballot at which a response was truncated."""
        self._missing: Ballot | None = None
        """The ballot at which the path broke off; None if the mark is still undecided."""

    def add_response(self, node: NodeId, response: ReplicaVersionsResponse) -> None:
        self._answered.add(node)
        self._votes.setdefault(Ballot(*response.held), set()).add(node)
        if response.reaches:
            self._complete_below[node] = Ballot(*response.promised)
        elif self._query.known == NO_BALLOT:
            return  # these values may have been delivered already
        ballot = NO_BALLOT
        for fields in response.links:
            ballot = Ballot(*fields[0])
            self._links[ballot] = ChainLink(ballot, *fields[1:4], Ballot(*fields[4]))
        if response.left:
            self._truncated_at = (
                ballot if self._truncated_at is None else min(ballot, self._truncated_at)
            )

    def resolve(self) -> VersionPage | None:
        """Return the proven versions, or None if the responses are insufficient."""
        self._missing, query = None, self._query
        mark = (
            query.mark if query.mark > NO_BALLOT else max(self._held_ballots(), default=NO_BALLOT)
        )
        if mark == NO_BALLOT and self._truncated_at is None:
            return None  # it may have been collected: only a new value shows what was before
        for upto in self._decided_ballots():
            if upto < mark if self._truncated_at is None else upto <= query.known:
                break
            if (versions := self._versions_up_to(upto)) is not None:
                return VersionPage(versions, upto, self._truncated_at is not None)
        return None

    @property
    def is_open(self) -> bool:
        """Whether a no-op write round could resolve the query."""
        missing, complete_below = self._missing, self._complete_below
        bounds = [
            complete_below[node] for node in self._query.voter_set.nodes if node in complete_below
        ]
        return missing is None or any(upto <= missing for upto in bounds)

    @property
    def is_forgotten(self) -> bool:
        """Whether the missing responses could not resolve the query either."""
        incomplete = self._answered - self._complete_below.keys()
        epoch = self._query.epoch if self._missing is None else self._missing.epoch
        return self._answered >= self._nodes or self._may_decide(incomplete, epoch)

    def _held_ballots(self) -> set[Ballot]:
        """Return the ballots that a quorum has accepted last."""
        is_quorum = self._query.voter_set.is_quorum
        return {ballot for ballot, nodes in self._votes.items() if is_quorum(nodes)}

    def _decided_ballots(self) -> list[Ballot]:
        """Return the ballots known to be decided, newest first."""
        decided, truncated_at = self._held_ballots(), self._truncated_at
        decided |= {link.base for link in self._links.values()} | {self._query.known}
        return sorted(
            [each for each in decided if truncated_at is None or each <= truncated_at], reverse=True
        )

    def _versions_up_to(self, upto: Ballot) -> tuple[tuple[int, bytes | None], ...] | None:
        """Return the undelivered versions up to a ballot, or None if some may be missing."""
        known, path, at = self._query.known, list[ChainLink](), upto
        while at > known and (link := self._links.get(at)) is not None:
            path.append(link)
            at = link.base
            if link.may_follow_collection:
                earlier = self._find_base_below(link.ballot)
                if earlier is None:
                    return None
                at = earlier
        if at > known and (known > NO_BALLOT or not self._precedes_cursor(at)):
            self._missing = at
            return None
        # A value without a base may repeat the versions of a decided value that it did not know of.
        return tuple(dict(each for link in reversed(path) for each in link.versions()).items())

    def _find_base_below(self, ballot: Ballot) -> Ballot | None:
        """Return the newest decided ballot below this one, or None if some may be missing."""
        for bound in (ballot, Ballot(ballot.epoch - 1, COUNTER_LIMIT, "")):
            if not self._precedes_cursor(bound):
                self._missing = bound
                return None
        return max(link.base for link in self._links.values() if link.base < ballot)

    def _precedes_cursor(self, at: Ballot) -> bool:
        """Return whether a decided value that no node returned must precede the cursor."""
        others = {node for node in self._nodes if self._complete_below.get(node, NO_BALLOT) <= at}
        return at.epoch < self._query.whole or not self._may_decide(others, at.epoch)

    def _may_decide(self, nodes: AbstractSet[NodeId], epoch: int) -> bool:
        """Return whether these nodes could have formed a quorum in that epoch."""
        voter_set = self._query.voter_set
        if epoch == self._query.epoch:
            return voter_set.is_quorum(nodes)
        majority = find_least_majority(self._query.resized, epoch, voter_set.fewest)
        return count_nodes(nodes) >= majority  # The workers of one node never share an item.
