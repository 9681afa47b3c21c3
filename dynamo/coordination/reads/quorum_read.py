"""The state of one quorum read, shared by coordinators and by clients that read replicas directly.

    ask -> answer / answer_digest / refuse ... -> settle -> reached -> merged

`MergedRead.behind` names the replicas that need read repair (Dynamo paper, section 5; the structure
follows riak_kv_get_core).
"""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo.model.table_config import ConflictRule
from dynamo.model.types import NodeId
from dynamo.records.codec import DIGEST_BYTES, decode_record
from dynamo.records.record import (
    EMPTY_RECORD,
    Record,
    RetryWindow,
    merge,
    supersedes,
)
from dynamo.ring.quorums import OwnerQuorum


def compute_digest(record: bytes | None) -> bytes | None:
    """Return the digest with which another replica confirms a record, or its absence."""
    return None if record is None else record[:DIGEST_BYTES]


def find_unconfirmed(
    records: Sequence[bytes | None],
    found: tuple[bytes | None, ...],
    refused: tuple[int, ...],
    *,
    are_digests: bool,
) -> list[int]:
    """Return the positions of the `records` that a replica's `ReplicaRecords` does not confirm.

    The replica differs on them, refused them or left them off. A read of many items may return a
    record without merging only if every replica of its quorum confirms it.
    """
    if are_digests:
        records = [None if data is None else data[:DIGEST_BYTES] for data in records]
    if not refused and found == tuple(records):
        return []
    count = len(found)
    return [
        at for at, each in enumerate(records) if at >= count or found[at] != each or at in refused
    ]


class MergedRead(NamedTuple):
    """The merge of all responses."""

    record: Record
    behind: tuple[NodeId, ...]
    """Replicas whose records are stale."""


class QuorumRead:
    """Counts responses towards R.

    A response is an encoded record, None for no record, or a digest. A digest counts once another
    replica has sent the matching record.
    """

    __slots__ = ("answers", "asked", "causes", "digests", "pending", "quorum")

    def __init__(self, quorum: OwnerQuorum) -> None:
        self.quorum = quorum
        self.asked: list[NodeId] = []
        self.pending: list[NodeId] = []
        self.answers: list[tuple[NodeId, bytes | None]] = []
        self.digests: list[tuple[NodeId, bytes | None]] = []
        self.causes: list[tuple[str, str]] = []

    def ask(self, node: NodeId) -> None:
        """Record that a request was sent to `node`."""
        self.asked.append(node)
        self.pending.append(node)

    def answer(self, node: NodeId, record: bytes | None) -> bool:
        """Count an answer; True exactly when it completes the quorum."""
        if node not in self.pending:
            return False
        self.pending.remove(node)
        self.answers.append((node, record))
        if self.quorum.sides:
            return self._is_completed_by(node)
        return len(self.answers) + len(self.digests) == self.quorum.needed

    def answer_digest(self, node: NodeId, digest: bytes | None) -> bool:
        """Count a digest; True exactly when it completes the quorum, subject to `settle`.

        Request digests from less than a quorum, so that at least one response is a record.
        """
        if node not in self.pending:
            return False
        self.pending.remove(node)
        self.digests.append((node, digest))
        if self.quorum.sides:
            return self._is_completed_by(node)
        return len(self.answers) + len(self.digests) == self.quorum.needed

    def settle(self) -> list[NodeId]:
        """Resolve the digests of a complete quorum against the first record.

        Return the replicas that differ. They are pending again; the caller requests their records.
        """
        digests = self.digests
        if not digests:
            return []
        assert self.answers, "the quorum has only digests"
        _, first = self.answers[0]
        known = compute_digest(first)
        self.digests = []
        self.answers += [(node, first) for node, digest in digests if digest == known]
        others = [node for node, digest in digests if digest != known]
        self.pending += others
        return others

    def refuse(self, node: NodeId, cause: str) -> bool:
        """Record a replica's failure; return False if it was not pending."""
        if node not in self.pending:
            return False
        self.pending.remove(node)
        self.causes.append((node, cause))
        return True

    def count(self, node: NodeId, record: bytes | None, cause: str) -> bool:
        """Count a refusal if it has a `cause`, and otherwise an answer, as those methods do."""
        return self.refuse(node, cause) if cause else self.answer(node, record)

    @property
    def reached(self) -> bool:
        """Whether the records of a quorum are known."""
        if self.quorum.sides:
            return self.quorum.is_met([node for node, _ in self.answers])
        return len(self.answers) >= self.quorum.needed

    @property
    def needed(self) -> int:
        """The responses that a failure reports as needed. Some may count in only one ring."""
        responders = self._list_responders()
        missing = self.quorum.count_missing(responders)
        return len(responders) + missing if missing else self.quorum.needed

    @property
    def short_by(self) -> int:
        """At least how many more replicas must be asked before success is possible again."""
        if self.quorum.sides:
            return self.quorum.count_missing(self._list_responders() + self.pending)
        return self.quorum.needed - len(self.answers) - len(self.digests) - len(self.pending)

    def select(self, candidates: list[NodeId]) -> int:
        """Move the candidates that must be asked to the front, and return their number.

        It exceeds that of the candidates if they cannot complete the quorum.
        """
        if not self.quorum.sides:
            return self.short_by
        chosen = self.quorum.choose(self._list_responders() + self.pending, candidates)
        if chosen is None:
            return len(candidates) + 1
        candidates[:] = chosen + [node for node in candidates if node not in chosen]
        return len(chosen)

    def _list_responders(self) -> list[NodeId]:
        return [node for node, _ in self.answers + self.digests]

    def _is_completed_by(self, last: NodeId) -> bool:
        earlier = [node for node in self._list_responders() if node != last]
        return self.quorum.is_met([*earlier, last]) and not self.quorum.is_met(earlier)

    def merged(self, rule: ConflictRule, window: RetryWindow) -> MergedRead:
        """Merge the responses so far, of which a partial read may have none. Raises CorruptData."""
        if not self.answers:
            return MergedRead(EMPTY_RECORD, ())
        (_, first), *others = self.answers
        for _, data in others:
            if data != first:
                return self._merge_divergent(rule, window)
        return MergedRead(EMPTY_RECORD if first is None else decode_record(first), ())

    def _merge_divergent(self, rule: ConflictRule, window: RetryWindow) -> MergedRead:
        records = [
            (node, EMPTY_RECORD if data is None else decode_record(data))
            for node, data in self.answers
        ]
        joined = EMPTY_RECORD
        for _, record in records:
            joined = merge(joined, record, rule, window)
        behind = tuple(node for node, record in records if not supersedes(record, joined))
        return MergedRead(joined, behind)
