"""The first round trip of a request whose caller is blocked, in that thread (decision 088).

    send ─▶ wait on the sockets ─▶ the expected responses, in time ─▶ result
                     └─▶ anything else ─▶ the request's state machine, which is given the responses

Invariant: a round sends what the state machine would have sent first, and returns a result only
where that would have finished without another message. Hedges, retries and merges stay there. No
other request is in flight, so there is nothing to admit, coalesce or shed.
"""

from typing import Any, Final

from dynamo.coordination.reads.quorum_read import compute_digest
from dynamo.errors import ProtocolViolation
from dynamo.messages.kv import DIGEST_ONLY, FAILED, REPLICA_DIGEST, REPLICA_GET, REPLICA_RECORD
from dynamo.messages.register_reads import BALLOTS, REGISTER_GETS, REGISTER_VOTES, VALUES
from dynamo.messages.registry import parse
from dynamo.model.placements import count_owners
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, PartitionId
from dynamo.operations.retries import MARGIN_MS
from dynamo.protocol import PROTOCOL_12
from dynamo.wire import Link, Message
from dynamo.wire.transit_time import stamp_of
from dynamo_client._cluster.calls import TIMER_RESOLUTION_MS
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router, pick_available
from dynamo_client._requests.coordinated import CoordinatedCall, record_success
from dynamo_client._requests.quorum_read import SILENT_MS, ReplicaRead, rank_owners
from dynamo_client._requests.register_read import RegisterRead, compare_ballots

NOT_SENT: Final = object()
"""The result of a request that its state machine must begin."""


class FirstRound:
    """Runs one round at a time, and only while `Calls.is_caller_blocked`."""

    def __init__(self, router: Router) -> None:
        self._router, self._calls = router, router.calls
        self._id = 0
        self._peers: list[Peer] = []
        self._received: list[list[Message]] = []
        self._took_ms: list[float] = []
        self._sent_ms = self._hedge_ms = 0.0

    def read(
        self, key: ItemKey, partition: PartitionId, table: TableConfig, r: int, deadline_ms: float
    ) -> Any:
        """Return the record of R owners (None if missing), a running `ReplicaRead` or NOT_SENT."""
        timeout_ms = self._begin_read(partition, table, r, deadline_ms)
        if not timeout_ms:
            return NOT_SENT
        first = REPLICA_GET, self._id, key, None, timeout_ms
        others = REPLICA_GET, self._id, key, DIGEST_ONLY, timeout_ms
        response = self._exchange(first, others, min(self._hedge_ms, deadline_ms))
        if len(response) == 3 and response[0] == REPLICA_RECORD:
            record = response[2]
            if record is None or type(record) is bytes:
                confirmation = [(REPLICA_DIGEST, self._id, compute_digest(record))]
                for messages in self._received[1:]:
                    if messages != confirmation and messages != [response]:
                        break
                else:
                    self._finish_read()
                    return record
        return self._continue_read(ReplicaRead(self._router, key, partition, table, r, deadline_ms))

    def read_register(
        self, key: ItemKey, partition: PartitionId, table: TableConfig, r: int, deadline_ms: float
    ) -> Any:
        """Return the tuple of a majority's `Outcome`, a running `RegisterRead` or NOT_SENT."""
        router, n = self._router, table.serving
        if len(router.owners(partition, n)) != count_owners(n):
            return NOT_SENT
        timeout_ms, epoch = (
            self._begin_read(partition, table, r, deadline_ms),
            router.view.rings.epoch,
        )
        if not timeout_ms:
            return NOT_SENT
        first = REGISTER_GETS, self._id, VALUES, (key,), epoch, timeout_ms
        others = REGISTER_GETS, self._id, BALLOTS, (key,), epoch, timeout_ms
        votes = _parse(self._exchange(first, others, min(self._hedge_ms, deadline_ms)))
        if votes is not None and votes[0] == REGISTER_VOTES and len(votes.payloads) == 1:
            confirmation = [(REGISTER_VOTES, self._id, votes.ballots, (), (), ())]
            if self._received.count(confirmation) == len(self._peers) - 1:
                found = compare_ballots(votes, [votes.ballots])[0]
                if found is not None:
                    self._finish_read()
                    return found
        return self._continue_read(RegisterRead(router, table, [key], r, deadline_ms))

    def write(
        self,
        kind: int,
        body: tuple[Any, ...],
        trailer: tuple[Any, ...],
        partition: PartitionId,
        table: TableConfig,
        deadline_ms: float,
        w: int,
    ) -> Any:
        """Return a repeatable write's response, a running `CoordinatedCall` or NOT_SENT."""
        router, calls, now_ms = self._router, self._calls, self._calls.now_ms()
        left_ms = deadline_ms - now_ms
        if router.regions.nodes is not None or left_ms < MARGIN_MS + 1:
            return NOT_SENT
        peer = pick_available(router.owners(partition, table.serving), (), now_ms, to_write=True)
        if peer is None:
            return NOT_SENT
        self._id, self._peers, self._sent_ms = calls.reserve_id(), [peer], now_ms
        peer.record_write_attempt(now_ms)
        head = kind, self._id, int(left_ms - MARGIN_MS), router.view.ring.epoch
        until_ms = now_ms + min(calls.limit_failover_ms(left_ms), left_ms)
        response = _parse(self._exchange((*head, *body, False, *trailer), (), until_ms))
        if response is not None and response[0] != FAILED:
            peer.waiting_since_ms = 0.0
            peer.release_slot()
            peer.record_write_success()
            record_success(calls, peer, self._took_ms[0])
            return response
        call = CoordinatedCall(
            router, kind, body, partition, table, deadline_ms, w, is_write=True, trailer=trailer
        )
        calls.adopt(call, self._id)
        call.continue_sent(peer, now_ms)
        self._deliver()
        return call

    def _begin_read(
        self, partition: PartitionId, table: TableConfig, r: int, deadline_ms: float
    ) -> int:
        """Choose the owners. Return the timeout to send them, or 0 unless they are all healthy."""
        router, calls, now_ms = self._router, self._calls, self._calls.now_ms()
        rings, n = router.view.rings, table.serving
        if rings.target is not None or table.extra or now_ms >= deadline_ms:
            return 0
        needed = r
        partial_table = table.id if r + table.w <= table.n else None
        best = rank_owners(router, partition, n, [], now_ms, partial_table)
        if len(best) < needed:
            return 0
        peers, rtt_ms = best[:needed], 0.0
        for peer in peers:
            if peer.link is None or peer.link.version < PROTOCOL_12 or peer.waiting_since_ms:
                return 0
            if peer.rtt_ms > rtt_ms:
                rtt_ms = peer.rtt_ms
        self._id, self._peers, self._sent_ms = calls.reserve_id(), peers, now_ms
        delay_ms = calls.hedging.delay_ms if len(best) > needed else SILENT_MS
        self._hedge_ms = now_ms + rtt_ms + delay_ms
        calls.hedging.budget.earn()
        return int(deadline_ms - now_ms) + 1

    def _exchange(self, first: Message, others: Message, until_ms: float) -> Message:
        """Send a request to each peer, and wait until each has sent something.

        Return the first peer's response if it sent nothing else, and otherwise an empty tuple.
        """
        receive, sent_ms, request = self._calls.receive, self._sent_ms, first
        stamp, until_ms = stamp_of(sent_ms), until_ms + TIMER_RESOLUTION_MS
        links: list[Link] = []
        received: list[list[Message]] = []
        self._received = received
        self._took_ms = took_ms = [-1.0] * len(self._peers)
        try:
            for peer in self._peers:
                link = peer.link
                assert link is not None, "only linked nodes are chosen"
                links.append(link)
                messages: list[Message] = []
                link.collected = messages
                received.append(messages)
                peer.record_request(sent_ms)
                link.send_now(request, stamp)
                request = others
            while -1.0 in took_ms and (now_ms := receive(until_ms)):
                for at, messages in enumerate(received):
                    if messages and took_ms[at] < 0:
                        took_ms[at] = now_ms - sent_ms
        except BaseException:  # from a signal handler; outside the wait, the links are also reset
            for peer in self._peers[: len(received)]:
                peer.release_slot()
            self._deliver()
            raise
        finally:
            for used in links:
                used.collected = None
        messages = received[0]
        if -1.0 in took_ms:
            return ()
        return messages[0] if len(messages) == 1 and messages[0][1:2] == (self._id,) else ()

    def _finish_read(self) -> None:
        slowest_ms = 0.0
        for at, peer in enumerate(self._peers):
            took_ms, peer.waiting_since_ms = self._took_ms[at], 0.0
            peer.record_response(took_ms)
            if took_ms - peer.rtt_ms > slowest_ms:
                slowest_ms = took_ms - peer.rtt_ms
        self._calls.hedging.record_response(slowest_ms)

    def _continue_read(self, read: ReplicaRead) -> ReplicaRead:
        now_ms = self._calls.now_ms()
        sent_ms = dict.fromkeys(self._peers, self._sent_ms)
        for peer, messages, took_ms in zip(self._peers, self._received, self._took_ms, strict=True):
            if took_ms >= 0 and messages[0][1:2] == (self._id,):
                sent_ms[peer] = now_ms - took_ms  # the wait for the others is not its latency
        self._calls.adopt(read, self._id)
        read.continue_sent(sent_ms, self._hedge_ms)
        self._deliver()
        return read

    def _deliver(self) -> None:
        for peer, messages in zip(self._peers, self._received, strict=False):
            if messages:
                self._calls.on_messages(peer, messages)


def _parse(response: Message) -> Any:
    """Return None for a malformed response, whose link the state machine then closes."""
    try:
        return parse(response)
    except ProtocolViolation:
        return None
