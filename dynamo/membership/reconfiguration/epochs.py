"""One node's Paxos roles for ring epochs: proposer, acceptor and learner.

Invariant: each epoch is one Paxos decision by the voters that the previous epoch names. Nodes with
the same epoch therefore have the same topology.

    epoch e ──┬─ propose ──▶ Prepare, Accept ──▶ voters of e ──▶ Decided(e + 1)
              └─ behind ───▶ Holds(e) ──▶ any member ──▶ Decided(later epoch)

Retries back off exponentially and by voter rank, which separates competing proposers without
randomness. A node also proposes by itself in two cases:

  - It accepted a value and saw no decision. The proposer may have crashed.
  - It is a member whose incarnation has no vote, after a disk loss. It proposes its own vote.

In the second case it may know only the ring of its cluster.yml. Acceptors therefore reject a
topology that is not a valid successor, and a non-voter adopts its peers' version of its epoch.

A topology grows with the number of members, so in a cluster with workers a node that is behind asks
one peer at a time for it, and a further worker prefers the other workers of its own node.
"""

from collections.abc import Callable, Collection
from typing import Literal, NamedTuple, TypeAlias, assert_never

import msgpack

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.paxos import (
    Accept,
    Accepted,
    Acceptor,
    Ballot,
    BallotRejected,
    Decided,
    Holds,
    PaxosMessage,
    Prepare,
    Promise,
    Proposer,
    Voter,
)
from dynamo.membership.topology import Topology, is_valid_successor, with_voter
from dynamo.model.round_trips import RoundTrips
from dynamo.model.types import NodeId
from dynamo.model.workers import index_of, node_of

EPOCH_STATE = "epochs"
"""Metadata name of the persisted `EpochState`."""
ATTEMPT_MS = 200.0
"""Timeout of the first voter's first attempt. Raising it makes a lost message cost more time;
lowering it makes proposers interrupt each other more."""
ATTEMPT_ROUND_TRIPS = 2.5
"""Added to an attempt in a cluster with regions: one for each phase, and a margin."""
RECOVERY_MS = 2000.0
"""Delay before, and duration of, a recovery proposal. Raising it leaves a crashed proposer's change
undecided longer; lowering it causes more competing proposals."""
CATCH_UP_MS = 200.0
"""How long a worker waits for a later epoch from one source before it asks the next. Raising it
prolongs the wait after a lost link; lowering it has the same topology sent more often."""
NO_TICKET = 0
"""The ticket of a proposal that no client waits for."""
DOUBLINGS = 4
"""An attempt takes at most 2 ** DOUBLINGS times as long as the first."""

Verdict: TypeAlias = Literal["won", "lost", "open", "busy"]


class EpochState(NamedTuple):
    """The Paxos state that must survive a crash."""

    topology: Topology
    founder: bool
    """Whether this is the first incarnation of a member listed in cluster.yml."""
    acceptor: Acceptor
    """Acceptor state for the next epoch."""

    def voter_identities(self, me: Voter) -> tuple[Voter, ...]:
        """Return the identities under which this node may vote."""
        return (me, Voter(me.node, "")) if self.founder else (me,)

    def encoded(self) -> bytes:
        packed: bytes = msgpack.packb((self.topology.encoded(), self.founder, self.acceptor))
        return packed

    @staticmethod
    def decoded(data: bytes) -> EpochState:
        """Decode bytes whose checksum the store has verified."""
        topology, founder, (promised, accepted, value) = msgpack.unpackb(data)
        acceptor = Acceptor(Ballot(*promised), Ballot(*accepted), value)
        return EpochState(Topology.decoded(topology), founder, acceptor)


class SendPaxos(NamedTuple):
    """Send a message to a node, possibly this one."""

    to: NodeId
    message: PaxosMessage


class PersistState(NamedTuple):
    """Persist `state`, and only then send the messages in `then`."""

    state: EpochState
    then: tuple[SendPaxos, ...]


class Adopted(NamedTuple):
    """This topology is now the current one."""

    topology: Topology


class ProposalResult(NamedTuple):
    """The outcome of a client's proposal."""

    ticket: int
    verdict: Verdict
    """`won`; `lost` to `topology`; `open`: unknown, after a timeout or later epochs; `busy`: not
    proposed because this node has another proposal in progress."""
    topology: Topology


EpochEffect: TypeAlias = SendPaxos | PersistState | Adopted | ProposalResult


class _Proposal(NamedTuple):
    ticket: int
    value: bytes
    until_ms: float
    attempt: int
    retry_ms: float


class EpochPaxos:
    """The current topology, the vote on the next one, and at most one local proposal."""

    def __init__(
        self,
        me: Voter,
        state: EpochState,
        may_follow: Callable[[Topology, Topology], bool] = is_valid_successor,
        *,
        list_substitutes: Callable[[], Collection[NodeId]],
        rewind: Callable[[Topology], Topology],
    ) -> None:
        """`may_follow(before, after)` checks that a topology is a valid successor.
        `list_substitutes` returns the reverted members that count for this node's vote in a
        unanimous round. `rewind` amends its epoch, because most nodes have gone back in time."""
        self.list_substitutes, self.rewind = list_substitutes, rewind
        self._me, self._state, self._may_follow = me, state, may_follow
        self.round_trips = RoundTrips()
        self._proposal: _Proposal | None = None
        self._proposer: Proposer | None = None
        self._counter = state.acceptor.promised.counter
        self._recovery_ms = 0.0
        """When to start a recovery proposal."""
        self._ahead: dict[NodeId, int] = {}
        """The later epochs of the peers that have not been asked for them yet."""
        self._catch_up_ms = 0.0
        """When to ask the next of them."""
        self._has_workers = self.topology.has_workers
        self._is_voter = self.has_vote()
        self.is_epoch_confirmed = self._is_voter or not self._has_other_voters()
        """Whether no earlier incarnation of this node can have had a later epoch. True for a voter,
        or once half the voters report no accepted value for the next epoch. It then stays true,
        because later decisions happen during this incarnation."""

    @property
    def topology(self) -> Topology:
        return self._state.topology

    @property
    def has_voted(self) -> bool:
        """Whether this node has voted for a value that it does not know to be decided."""
        return bool(self._state.acceptor.value)

    @property
    def needs_recovery(self) -> bool:
        """Whether this node must propose an undecided accepted value, or its own vote."""
        return self.has_voted or not self._is_voter

    def propose(
        self, ticket: int, topology: Topology, until_ms: float, now_ms: float
    ) -> list[EpochEffect]:
        """Propose the next epoch. A `ProposalResult` with this ticket reports the outcome."""
        if self._proposal is not None:
            return [ProposalResult(ticket, "busy", self.topology)]
        if topology.epoch != self.topology.epoch + 1:
            return [ProposalResult(ticket, "lost", self.topology)]
        self._proposal = _Proposal(ticket, topology.encoded(), until_ms, 0, now_ms)
        return self._attempt(now_ms)

    def force(self, ticket: int, topology: Topology) -> list[EpochEffect]:
        """Adopt and announce a topology without consensus. Unsafe until all members have it."""
        effects = self._on_decided(Decided(topology.epoch, topology.encoded()))
        return [*effects, ProposalResult(ticket, "won" if effects else "lost", self.topology)]

    def current_decision(self) -> Decided:
        """Return the current epoch as a message for a lagging node."""
        return Decided(self.topology.epoch, self.topology.encoded())

    def linked(self, node: NodeId) -> list[EpochEffect]:
        """Announce the epoch on a new link. A non-voter also retries for its vote at once."""
        if not self._is_voter:
            self._recovery_ms = 0.0
            if self._proposal is not None and self._proposal.ticket == NO_TICKET:
                self._proposal = self._proposal._replace(retry_ms=0.0)
        return self._announce_epoch(node)

    def handle(self, source: NodeId, message: PaxosMessage, now_ms: float) -> list[EpochEffect]:
        """Handle a Paxos message. Raises InvalidRequest if it carries an invalid topology."""
        match message:
            case Prepare() | Accept():
                return self._on_request(source, message, now_ms)
            case Promise():
                return self._on_promise(message)
            case Accepted():
                return self._on_accepted(message)
            case BallotRejected():
                self._counter = max(self._counter, message.promised.counter)
                return []
            case Decided():
                return self._on_decided(message)
            case Holds():
                return self._on_holds(source, message.epoch, now_ms)
        assert_never(message)

    def expire(self, now_ms: float) -> list[EpochEffect]:
        """Ask for a later epoch, retry or abandon the proposal, or start a recovery proposal."""
        return self._catch_up(now_ms) + self._expire_proposal(now_ms)

    def _expire_proposal(self, now_ms: float) -> list[EpochEffect]:
        proposal = self._proposal
        if proposal is None:
            return self._propose_recovery(now_ms)
        if now_ms < min(proposal.retry_ms, proposal.until_ms):
            return []
        if now_ms >= proposal.until_ms:
            self._proposal = self._proposer = None
            self._recovery_ms = now_ms + RECOVERY_MS
            return self._report_result(proposal, "open")
        return self._attempt(now_ms)

    def deadline(self) -> float | None:
        due_ms = self._proposal_deadline()
        if self._ahead and (due_ms is None or self._catch_up_ms < due_ms):
            return self._catch_up_ms
        return due_ms

    def _proposal_deadline(self) -> float | None:
        proposal = self._proposal
        if proposal is None:
            return self._recovery_ms if self.needs_recovery else None
        return min(proposal.retry_ms, proposal.until_ms)

    def validate(self) -> None:
        assert (self._proposal is None) == (self._proposer is None), "a proposal without attempt"
        if self._proposer is not None:
            assert self._proposer.epoch == self.topology.epoch + 1, "a proposal is out of date"

    def _propose_recovery(self, now_ms: float) -> list[EpochEffect]:
        """Propose the accepted value to force a decision; without one, propose this node's vote."""
        if not self.needs_recovery or now_ms < self._recovery_ms:
            return []
        value = self._state.acceptor.value or with_voter(self.topology, self._me).encoded()
        self._proposal = _Proposal(NO_TICKET, value, now_ms + RECOVERY_MS, 0, now_ms)
        return self._attempt(now_ms)

    def _attempt(self, now_ms: float) -> list[EpochEffect]:
        """Start phase 1. The ballot is persisted first, so a crash cannot lead to its reuse."""
        proposal, voters = self._proposal, self.topology.deciders
        assert proposal is not None, "no proposal"
        self._counter = max(self._counter, self._state.acceptor.promised.counter) + 1
        ballot = Ballot(self._counter, *self._me)
        epoch = self.topology.epoch + 1
        groups = self.topology.group_voters()
        reverted = () if self._is_voter else self.list_substitutes()
        rewind = self._rewind_encoded if proposal.ticket == NO_TICKET else bytes
        self._proposer = Proposer(epoch, ballot, proposal.value, voters, groups, reverted, rewind)
        timeout_ms = ATTEMPT_MS * (1 + self._rank()) * 2 ** min(proposal.attempt, DOUBLINGS)
        timeout_ms += ATTEMPT_ROUND_TRIPS * self.round_trips.longest_ms
        self._proposal = proposal._replace(
            attempt=proposal.attempt + 1, retry_ms=now_ms + timeout_ms
        )
        request = self._proposer.prepare()
        acceptor, _ = self._state.acceptor.prepare(request, self._state.voter_identities(self._me))
        self._state = self._state._replace(acceptor=acceptor)
        return [
            PersistState(self._state, tuple(SendPaxos(voter.node, request) for voter in voters))
        ]

    def _rewind_encoded(self, value: bytes) -> bytes:
        return self.rewind(Topology.decoded(value)).encoded()

    def _on_request(
        self, source: NodeId, message: Prepare | Accept, now_ms: float
    ) -> list[EpochEffect]:
        epoch = self.topology.epoch
        if message.epoch <= epoch:
            return [SendPaxos(source, Decided(epoch, self.topology.encoded()))]
        if message.epoch > epoch + 1:
            return self._announce_epoch(source)
        if isinstance(message, Accept) and not self._is_valid_successor(message):
            return [SendPaxos(source, self.current_decision())]
        before = self._state.acceptor
        response: Promise | Accepted | BallotRejected
        if isinstance(message, Prepare):
            acceptor, response = before.prepare(message, self._state.voter_identities(self._me))
        else:
            acceptor, response = before.accept(message, self._state.voter_identities(self._me))
            self._recovery_ms = now_ms + RECOVERY_MS * (1 + self._rank())
        self._counter = max(self._counter, message.ballot.counter)
        self._state = self._state._replace(acceptor=acceptor)
        effects: list[EpochEffect] = []
        if self._is_voter and Voter(*message.ballot[1:]) not in self.topology.voters:
            # A new incarnation may not know the current ring.
            effects.append(SendPaxos(source, self.current_decision()))
        if isinstance(response, BallotRejected):
            return [*effects, SendPaxos(source, response)]
        return [*effects, PersistState(self._state, (SendPaxos(source, response),))]

    def _is_valid_successor(self, message: Accept) -> bool:
        return self._may_follow(self.topology, Topology.decoded(message.value))

    def _on_promise(self, message: Promise) -> list[EpochEffect]:
        if self._proposer is None or message.epoch != self._proposer.epoch:
            return []
        request = self._proposer.promised(message)
        self.is_epoch_confirmed |= self._proposer.proves_undecided()
        return [] if request is None else self._send_to_voters(request)

    def _on_accepted(self, message: Accepted) -> list[EpochEffect]:
        if self._proposer is None or message.epoch != self._proposer.epoch:
            return []
        decided = self._proposer.accepted(message)
        if decided is None:
            return []
        effects = self._on_decided(decided)
        if not self.topology.revision:
            return effects
        # Ahead of the clients' notification: a node refuses clients that know a later epoch.
        others = [node for node in self.topology.members if node != self._me.node]
        return [*(SendPaxos(node, decided) for node in others), *effects]

    def _on_decided(self, message: Decided) -> list[EpochEffect]:
        """Adopt a newly decided epoch, and announce it once it is durable."""
        # A non-voter may have derived its epoch from a cluster.yml that was edited since.
        if message.epoch < (self.topology.epoch + 1 if self._is_voter else self.topology.epoch):
            return []
        decided = Topology.decoded(message.value)
        if decided == self.topology:
            return []
        if decided.epoch != message.epoch:
            raise InvalidRequest(
                f"decision {message.epoch} carries a topology of epoch {decided.epoch}"
            )
        before = self.topology
        was_confirmed = self.is_epoch_confirmed and self._is_member()
        self._state = EpochState(decided, self._state.founder, Acceptor())
        self._is_voter, self._recovery_ms = self.has_vote(), 0.0
        self._ahead = {node: epoch for node, epoch in self._ahead.items() if epoch > decided.epoch}
        self._has_workers, self._catch_up_ms = decided.has_workers, 0.0
        self.is_epoch_confirmed = was_confirmed or self._is_voter
        results = self._resolve_proposal(message)
        self._proposal = self._proposer = None
        others = dict.fromkeys((*before.members, *decided.members))
        others.pop(self._me.node, None)
        announcements = tuple(SendPaxos(node, Holds(message.epoch)) for node in others)
        return [PersistState(self._state, announcements), Adopted(decided), *results]

    def _resolve_proposal(self, message: Decided) -> list[EpochEffect]:
        """Report the local proposal as won or lost, or as open if a later epoch was decided."""
        proposal, proposer = self._proposal, self._proposer
        if proposal is None or proposer is None:
            return []
        verdict: Verdict = "won" if message.value == proposal.value else "lost"
        if message.epoch > proposer.epoch:
            verdict = "open"
        return self._report_result(proposal, verdict)

    def _report_result(self, proposal: _Proposal, verdict: Verdict) -> list[EpochEffect]:
        result = ProposalResult(proposal.ticket, verdict, self.topology)
        return [] if proposal.ticket == NO_TICKET else [result]

    def _on_holds(self, source: NodeId, epoch: int, now_ms: float) -> list[EpochEffect]:
        """Send a lagging peer the topology, or prompt a peer that is ahead to send its own."""
        mine = self.topology.epoch
        if epoch < mine:
            return [SendPaxos(source, Decided(mine, self.topology.encoded()))]
        if epoch == mine or not self._has_workers:
            return self._announce_epoch(source) if epoch > mine else []
        me = self._me.node
        if not self._ahead and now_ms >= self._catch_up_ms and index_of(me):
            self._catch_up_ms = 0.0 if node_of(source) == node_of(me) else now_ms + CATCH_UP_MS
        elif source == node_of(me):
            self._catch_up_ms = 0.0
        self._ahead.pop(source, None)
        self._ahead[source] = epoch
        return self._catch_up(now_ms)

    def _catch_up(self, now_ms: float) -> list[EpochEffect]:
        """Ask the peer that announced a later epoch last, unless an answer is still awaited."""
        if not self._ahead or now_ms < self._catch_up_ms:
            return []
        self._catch_up_ms = now_ms + CATCH_UP_MS
        return self._announce_epoch(self._ahead.popitem()[0])

    def _announce_epoch(self, node: NodeId) -> list[EpochEffect]:
        """Announce the epoch only once it is durable, because the barrier relies on it."""
        return [PersistState(self._state, (SendPaxos(node, Holds(self.topology.epoch)),))]

    def _send_to_voters(self, message: PaxosMessage) -> list[EpochEffect]:
        return [SendPaxos(voter.node, message) for voter in self.topology.deciders]

    @property
    def is_voter(self) -> bool:
        """Whether the current epoch names this incarnation, which has lost no promises."""
        return any(
            voter in self.topology.voters for voter in self._state.voter_identities(self._me)
        )

    def has_vote(self) -> bool:
        """Return whether this incarnation is a voter, or is outside the ring and needs no vote."""
        return not self._is_member() or self.is_voter

    def _is_member(self) -> bool:
        return any(member.node == self._me.node for member in self.topology.ring.members)

    def _has_other_voters(self) -> bool:
        return any(voter.node != self._me.node for voter in self.topology.voters)

    def _rank(self) -> int:
        """Return this node's index among the voters; non-voters come last."""
        names = [voter.node for voter in self.topology.voters]
        return names.index(self._me.node) if self._me.node in names else len(names)


def load_epoch_state(data: bytes | None, first: Topology, founder: bool) -> EpochState:
    """Return the persisted state, or the state of the `first` epoch if there is none.

    After a disk loss the node has forgotten its promises: `founder` must be False, and `data` must
    not come from an earlier incarnation.
    """
    if data is not None:
        return EpochState.decoded(data)
    Topology.decoded(first.encoded())  # The next epoch then parses only what has changed.
    return EpochState(first, founder, Acceptor())
