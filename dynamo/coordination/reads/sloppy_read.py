"""A read whose owners are too few for its quorum (Dynamo paper, section 4.6).

    owners      n1 ✓   n2 ✗   n3 ✗        R = 2, PR = 1: n1 is the owner that PR requires,
    fallbacks   n4 (no hint)              and n4 is the second of the R nodes

A fallback node with a hinted write counts like an owner. One without counts towards R, but not
towards PR. A result from fewer owners than the quorum needs is *partial*.

Invariant: a fallback node without a hint counts only once no further owner can answer. An owner
can answer for as long as its link is open, however slow it is.

Gets, queries and touches share this rule. See design/requests.md#partial-reads.
"""

from enum import Enum, auto
from typing import Final

from dynamo.config import TableConfig
from dynamo.coordination.failures import quorum_error_code
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code
from dynamo.model.pr import NO_PR, NONZERO_TABLE_PR, PR_AS_R, resolve_pr
from dynamo.model.types import NodeId, PartitionId
from dynamo.ports import NO_HINT
from dynamo.ring.quorums import OwnerQuorum

_LOWER_PR: Final = (
    "too few owners answered; with a lower `pr` a read needs fewer, but may then miss writes"
)


class ReadVerdict(Enum):
    """How a read continues that has asked every reachable node, and has no quorum."""

    WAIT = auto()
    """A node that was asked may still answer."""
    PARTIAL = auto()
    """End with the answers so far. At PR = 0 there may be none, and the item counts as absent."""
    FAIL = auto()


class SloppyRead:
    """Decides how one read ends. It exists only once the read has turned to fallback nodes."""

    def __init__(
        self,
        state: CoordinatorState,
        partition: PartitionId,
        table: TableConfig,
        quorum: OwnerQuorum,
        r: int,
        pr: int,
    ) -> None:
        """`quorum` is that of the owners. `r` and `pr` are the request's fields."""
        self._state = state
        self._quorum = quorum
        self._requested_pr = pr
        self._r = r or table.r
        self._pr = resolve_pr(table, r, pr)
        self.owners: tuple[NodeId, ...] = state.owners(partition, table)
        self.fallbacks: tuple[NodeId, ...] = state.fallbacks(partition, table)
        self.is_relaxed: bool = self._pr < self._r
        """Whether fallback nodes without a hint may count."""
        self._is_early = False
        """Whether the answers would suffice, if the owners had had time to connect."""
        self._pr_quorum = OwnerQuorum(0)
        if self._pr:
            self._pr_quorum = state.quorum(partition, table, self._pr).with_fallbacks(
                self.fallbacks
            )

    def conclude(self, read: QuorumRead, now_ms: float) -> ReadVerdict:
        """Call it only if `is_relaxed`, and once every reachable node has been asked."""
        if not self._awaits_answer(read, now_ms) and self._meets_r_and_pr(read):
            self._is_early = self._awaits_link(read, now_ms)
            if not self._is_early:
                return ReadVerdict.PARTIAL
        return ReadVerdict.WAIT if read.pending else ReadVerdict.FAIL

    def is_partial(self, read: QuorumRead) -> bool:
        """Return whether too few owners have answered for a quorum."""
        return not self._quorum.is_met([node for node, _ in read.answers if node in self.owners])

    def report_partial(self, read: QuorumRead) -> bool:
        """Count a finished read that is partial, and return whether its response should say so."""
        if not self.is_partial(read):
            return False
        self._state.metrics.partial_reads += 1
        return self._requested_pr != NO_PR

    def explain_failure(self) -> tuple[Code, str]:
        """Return the code and the message of a missed quorum."""
        if self._is_early:  # Every caller retries this code until its deadline.
            return Code.WRONG_RING, "this node is still waiting for the owners to connect; retry"
        return Code.QUORUM_NOT_REACHED, self._suggest_remedy()

    def _suggest_remedy(self) -> str:
        state = self._state
        least = 1 if self._requested_pr == NONZERO_TABLE_PR else 0
        if self._requested_pr in (NO_PR, PR_AS_R) or self._pr <= least:
            return ""
        reachable = {state.me, *state.peers.up}.intersection(self.owners + self.fallbacks)
        return _LOWER_PR if len(reachable) >= self._r else ""

    def _meets_r_and_pr(self, read: QuorumRead) -> bool:
        holders = [node for node, _ in read.answers]
        empty = [node for node, cause in read.causes if cause == NO_HINT and node in self.fallbacks]
        return len(holders) + len(empty) >= self._r and self._pr_quorum.is_met(holders)

    def _awaits_answer(self, read: QuorumRead, now_ms: float) -> bool:
        """Return whether an owner, or a fallback node that may have a hint, can still answer."""
        peers = self._state.peers
        if any(at in self.owners or not peers.is_overdue(at, now_ms) for at in read.pending):
            return True
        return quorum_error_code(read.causes) is Code.WRONG_RING  # It will answer the retry.

    def _awaits_link(self, read: QuorumRead, now_ms: float) -> bool:
        """Return whether an owner may lack a link only because this node has just returned."""
        state = self._state
        is_redialing = (
            state.peers.measure_connected_ms(now_ms) < state.timing.reconnect_delay_ms_max
        )
        return is_redialing and any(at not in read.asked for at in self.owners)
