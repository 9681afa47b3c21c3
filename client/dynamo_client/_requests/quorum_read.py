"""The state machine of a client-driven read (Dynamo paper, section 6.4).

The best owner returns its record and R - 1 others return digests. An owner whose digest differs is
then asked for its record. A slow response triggers a hedge, within the hedge budget; an owner that
rejects the read, disconnects or is suspect is replaced regardless of the budget. So is one that
`catching_up` avoids, and one that has stalled.

Clients never write records, so read repair is delegated to an owner.
"""

from math import inf
from operator import attrgetter
from typing import Final

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.kv import (
    DIGEST_ONLY,
    REPEATED,
    REPLICA_DIGEST,
    REPLICA_GET,
    REPLICA_RECORD,
    ReplicaRefused,
)
from dynamo.messages.registry import parse
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.wire import Message
from dynamo_client._cluster.attempt import Attempt
from dynamo_client._cluster.catching_up import list_avoided, select_current
from dynamo_client._cluster.failover_timer import FailoverTerms
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer, get_round_trip_ms
from dynamo_client._cluster.router import Router, describe_unreachable
from dynamo_client._cluster.scheduler import Future

SILENT_MS: Final = 400.0
"""A read goes to a coordinator once the owners it needs have sent nothing at all for so long.
Raising it: reads over dead connections time out; lowering it: pauses of nodes repeat more reads."""

_score = attrgetter("score")


def rank_owners(
    router: Router,
    partition: PartitionId,
    table: TableConfig,
    r: int,
    asked: list[NodeId],
    now_ms: float,
) -> list[Peer]:
    """Return the available, untried owners by distance and score, suspects last.

    Those that the read avoids because they are catching up are left out.
    """
    owners = router.owners(partition, table.serving)
    best = [
        peer
        for peer in owners
        if peer.link is not None and peer.in_flight < IN_FLIGHT_MAX and peer.node not in asked
    ]
    if (table.id, r) not in router.calls.unaffected_reads:
        best = select_current(best, list_avoided(router, owners, table, r), now_ms)
    best.sort(key=_score)
    if router.regions.nodes is not None:
        best.sort(key=get_round_trip_ms)
    for peer in best:
        if peer.is_ejected or (peer.waiting_since_ms and peer.is_silent(now_ms)):
            best.sort(key=lambda peer: peer.is_suspect(now_ms))
            break
    return best


class ReplicaRead:
    """Resolves to the completed `QuorumRead` or a `Failure`."""

    __slots__ = (
        "_calls",
        "_digest_peers",
        "_generation",
        "_hedge_ms",
        "_hedged",
        "_n",
        "_partition",
        "_quorum",
        "_read",
        "_router",
        "_table",
        "_unanswered",
        "deadline_ms",
        "future",
        "id",
        "is_counted",
        "key",
        "may_differ",
    )

    def __init__(
        self,
        router: Router,
        key: ItemKey,
        partition: PartitionId,
        table: TableConfig,
        r: int,
        deadline_ms: float,
        future: Future | None = None,
    ) -> None:
        """`table` must come from the router's current view."""
        self.id, n = 0, table.serving
        self._router, self._calls = router, router.calls
        self.future: Future = self._calls.future() if future is None else future
        self.key, self._partition, self._n, self.deadline_ms = key, partition, n, deadline_ms
        self._read = QuorumRead(router.view.rings.quorum(partition, table, n, r))
        self._generation = router.generation
        self._table, self._quorum = table, r
        self._unanswered: dict[Peer, Attempt] = {}
        self._digest_peers: list[Peer] = []
        self._hedge_ms = inf
        self._hedged = False
        self.is_counted = False
        """Whether a node has counted this read in its load report."""
        self.may_differ = False
        """Whether the owners probably differ, so that digests would cost a round trip."""

    def continue_sent(self, sent_ms: dict[Peer, float], hedge_ms: float) -> None:
        """In place of `advance`: take over a `FirstRound`, whose first peer returns the record."""
        for peer, at_ms in sent_ms.items():
            self._read.ask(peer.node)
            self._unanswered[peer] = Attempt(peer, at_ms)
        self._digest_peers = list(sent_ms)[1:]
        self._hedge_ms, self.is_counted = hedge_ms, True
        self._calls.wake(self, min(hedge_ms, self.deadline_ms))

    def advance(self, now_ms: float) -> None:
        """Send to as many more owners as the quorum needs, best first."""
        if self._generation != self._router.generation:
            self._fail(Code.WRONG_RING, "the ring has changed", ())
            return
        read = self._read
        best = self._rank_owners(now_ms)
        missing = self._select_joint(best) if read.quorum.sides else max(0, read.short_by)
        if missing > len(best):
            if self._list_avoided():
                self._fail(Code.QUORUM_NOT_REACHED, "", ())
            else:
                self._park_or_fail()
            return
        known = None
        asks_for_digests = not (read.asked or self.may_differ)
        rtt_ms = 0.0
        for peer in best[:missing]:
            if peer.rtt_ms > rtt_ms:
                rtt_ms = peer.rtt_ms
            self._ask(peer, now_ms, known)
            if known is not None:
                self._digest_peers.append(peer)
            if asks_for_digests:
                known = DIGEST_ONLY
        if missing < len(best):
            self._hedge_ms = now_ms + rtt_ms + self._calls.hedging.delay_ms
        else:
            self._hedge_ms = now_ms + rtt_ms + SILENT_MS
        self._calls.wake(self, min(self._hedge_ms, self.deadline_ms))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        """Handle a replica's record, digest or rejection."""
        kind = message[0]
        if (kind != REPLICA_RECORD and kind != REPLICA_DIGEST) or len(message) != 3:
            self._handle_rejection(peer, parse(message), now_ms)
            return
        data = message[2]
        if data is not None and type(data) is not bytes:
            raise ProtocolViolation("a record is not bytes")
        if peer not in self._unanswered or (peer.behind and self._replace_if_behind(peer, now_ms)):
            return
        if kind == REPLICA_DIGEST and peer not in self._digest_peers:
            raise ProtocolViolation("expected a record, got a digest")
        took_ms = self._unanswered.pop(peer).record_read(now_ms)
        read = self._read
        if kind == REPLICA_RECORD:
            complete = read.answer(peer.node, data)
        else:
            self._digest_peers.remove(peer)
            complete = read.answer_digest(peer.node, data)
        if complete:
            self._calls.hedging.record_response(took_ms - peer.rtt_ms)
            self._compare_digests(now_ms)

    def on_link_lost(self, peer: Peer, reason: str, now_ms: float) -> None:
        if peer in self._unanswered:
            self._unanswered.pop(peer).release()
            self._read.refuse(peer.node, reason)
            self.advance(now_ms)

    def on_timer(self, now_ms: float) -> None:
        """Handle the hedge delay or the deadline."""
        if now_ms >= self.deadline_ms:
            self._expire()
            return
        if self._generation != self._router.generation:
            # Responses from two rings form a quorum of neither, so a slow read starts again.
            self._fail(Code.WRONG_RING, "the ring has changed", ())
            return
        if now_ms >= self._hedge_ms:
            self._hedge(now_ms)
        if self._is_cut_off(now_ms) or self._lacks_current_owners(now_ms):
            silent = tuple((node, "no answer") for node in self._read.pending)
            self._fail(Code.QUORUM_NOT_REACHED, "", silent)
            return
        self._calls.wake(self, min(self._hedge_ms, self.deadline_ms))

    def release(self) -> None:
        """Free the slots of replicas that were slower than the quorum."""
        for attempt in self._unanswered.values():
            attempt.abandon_read(self._calls.now_ms())

    def _rank_owners(self, now_ms: float) -> list[Peer]:
        return rank_owners(
            self._router, self._partition, self._table, self._quorum, self._read.asked, now_ms
        )

    def _replace_if_behind(self, peer: Peer, now_ms: float) -> bool:
        """Discard the response of an owner that turns out to be catching up."""
        if not peer.behind or peer not in self._list_avoided():
            return False
        self._unanswered.pop(peer).record_read(now_ms)
        self._read.refuse(peer.node, "catching up")
        self.advance(now_ms)
        return True

    def _list_avoided(self) -> list[Peer]:
        owners = self._router.owners(self._partition, self._n)
        return list_avoided(self._router, owners, self._table, self._quorum)

    def _lacks_current_owners(self, now_ms: float) -> bool:
        """Return whether only an owner that is catching up could replace the silent ones."""
        return (
            bool(self._list_avoided())
            and all(peer.is_silent(now_ms) for peer in self._unanswered)
            and not self._rank_owners(now_ms)
        )

    def _select_joint(self, peers: list[Peer]) -> int:
        """Apply `QuorumRead.select` to peers."""
        nodes = [peer.node for peer in peers]
        missing = self._read.select(nodes)
        peers.sort(key=lambda peer: nodes.index(peer.node))
        return missing

    def _ask(self, peer: Peer, now_ms: float, known: bytes | None = None) -> None:
        self._read.ask(peer.node)
        self._send(peer, now_ms, known)

    def _send(self, peer: Peer, now_ms: float, known: bytes | None) -> None:
        self._unanswered[peer] = Attempt(peer, now_ms)
        if known is None:
            if self.is_counted:
                known = REPEATED
            self.is_counted = True
        peer.send_read((REPLICA_GET, self.id, self.key, known), self.deadline_ms, now_ms)

    def _compare_digests(self, now_ms: float) -> None:
        """Finish, or fetch the records whose digests differ. A quorum must use a single ring."""
        read = self._read
        others = read.settle()
        if read.reached:
            self._calls.finish(self, read)
            return
        if self._generation != self._router.generation:
            self._fail(Code.WRONG_RING, "the ring has changed", ())
            return
        peers = self._router.links.peers
        for node in others:
            peer = peers.get(node)
            if peer is None or peer.link is None:
                read.refuse(node, "link lost")
            else:
                self._send(peer, now_ms, None)
        if read.short_by > 0:
            self.advance(now_ms)

    def _handle_rejection(self, peer: Peer, response: object, now_ms: float) -> None:
        if not isinstance(response, ReplicaRefused):
            raise ProtocolViolation(f"unexpected response {type(response).__name__}")
        if peer in self._unanswered:
            self._router.recheck_ring()
            self.on_link_lost(peer, response.cause, now_ms)

    def _hedge(self, now_ms: float) -> None:
        """Send to one more replica: always to replace a suspect, otherwise once and in budget."""
        hedging, best = self._calls.hedging, self._rank_owners(now_ms)
        suspect = any(peer.is_suspect(now_ms) for peer in self._unanswered)
        better = bool(best) and not self._hedged and not best[0].is_suspect(now_ms)
        self._hedge_ms = now_ms + 4 * hedging.delay_ms
        if best and (suspect or (better and hedging.budget.spend())):
            hedging.hedges += 1
        elif not (best and self._should_fail_over(best[0], now_ms)):
            return
        self._hedged = True
        for peer in best[: self._read.quorum.hedge_width]:
            self._ask(peer, now_ms)

    def _should_fail_over(self, alternative: Peer, now_ms: float) -> bool:
        """Time the oldest request. Hedges routinely use up their budget, even on healthy nodes."""
        if not self._unanswered or alternative.is_silent(now_ms):
            return False
        attempt = next(iter(self._unanswered.values()))
        if attempt.should_fail_over(self._router, alternative, self._get_terms, now_ms):
            return True
        self._hedge_ms = min(self._hedge_ms, attempt.due_ms)
        return False

    def _get_terms(self, attempt: Attempt) -> FailoverTerms:
        allowance_ms = 2 * (attempt.peer.rtt_ms + self._calls.hedging.delay_ms)
        return FailoverTerms(self.deadline_ms, allowance_ms)

    def _is_cut_off(self, now_ms: float) -> bool:
        """Return whether the quorum depends on silent links while another owner has answered.

        That owner may still reach the others, so the caller repeats the read through it.
        """
        if not (self._unanswered and (self._read.answers or self._read.digests)):
            return False
        since_ms = now_ms - SILENT_MS
        all_silent = all(
            0 < peer.waiting_since_ms <= since_ms - peer.rtt_ms for peer in self._unanswered
        )
        return all_silent and not self._rank_owners(now_ms)

    def _park_or_fail(self) -> None:
        """With too few owners available, wait if a slot or link may appear."""
        others = self._list_unasked()
        full = any(peer.link is not None and peer.in_flight >= IN_FLIGHT_MAX for peer in others)
        if full or any(peer.is_undecided for peer in others):
            self._calls.park(self)
            return
        self._fail(Code.QUORUM_NOT_REACHED, "", describe_unreachable(others))

    def _expire(self) -> None:
        late = tuple((node, "no answer in time") for node in self._read.pending)
        unreachable = describe_unreachable(self._list_unasked())
        self._fail(Code.DEADLINE_EXCEEDED, "the request timed out", late + unreachable)

    def _list_unasked(self) -> list[Peer]:
        owners = self._router.owners(self._partition, self._n)
        return [peer for peer in owners if peer.node not in self._read.asked]

    def _fail(self, code: Code, message: str, causes: tuple[tuple[str, str], ...]) -> None:
        read = self._read
        causes = (*read.causes, *causes)
        got, asked = len(read.answers) + len(read.digests), len(read.asked)
        self._calls.finish(self, Failure(code, message, read.needed, got, asked, causes))


class AllOwnersRead(ReplicaRead):
    """Asks all owners for their records, because none is current (design/requests.md#catching-up).

    R answers suffice once the others have refused or are overdue. A coordinator is no substitute:
    after its restart, it may have no link yet to the only owner that has a write.
    """

    __slots__ = ()

    def advance(self, now_ms: float) -> None:
        """Send the requests, or finish if no further answer is worth waiting for."""
        read = self._read
        if self._generation != self._router.generation:
            self._fail(Code.WRONG_RING, "the ring has changed", ())
            return
        if not read.asked:
            self._quorum, self.is_counted = self._table.n, True  # a read of N avoids no owner
            peers = self._rank_owners(now_ms)
            wait_ms = max([peer.suspect_after_ms for peer in peers], default=0.0)
            self._hedge_ms = min(now_ms + wait_ms, self.deadline_ms)
            for peer in peers:
                self._ask(peer, now_ms)
        is_early = now_ms < self._hedge_ms
        if read.reached and not (read.pending and is_early):
            self._calls.finish(self, read)
        elif not read.pending:
            self._fail(Code.QUORUM_NOT_REACHED, "", ())
        elif now_ms >= self.deadline_ms:
            self._expire()
        elif self._is_cut_off(now_ms):
            silent = tuple((node, "no answer") for node in read.pending)
            self._fail(Code.QUORUM_NOT_REACHED, "", silent)
        else:
            at_ms = self._hedge_ms if is_early else now_ms + SILENT_MS / 4
            self._calls.wake(self, min(at_ms, self.deadline_ms))

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        super().on_response(peer, message, now_ms)
        if not self.future.done():
            self.advance(now_ms)

    def on_timer(self, now_ms: float) -> None:
        self.advance(now_ms)

    def _compare_digests(self, now_ms: float) -> None:
        """Leave the end of the read to `advance`. No digests were requested."""
