"""The first round trip of a request whose caller is blocked, in that thread.

    send ─▶ wait on the sockets ─▶ the expected responses, in time ─▶ result
                     └─▶ anything else ─▶ the request's state machine, which is given the responses

Invariant: a round sends what the state machine would have sent first, and returns a result only
where that would have finished without another message. Hedges, retries and merges stay there. No
other request is in flight, so there is nothing to admit, coalesce or shed.

See design/clients.md#the-blocking-client.
"""

from typing import Any, Final

from dynamo.coordination.reads.partial_answers import PARTIAL_RESPONSES
from dynamo.coordination.reads.quorum_read import compute_digest
from dynamo.errors import ProtocolViolation
from dynamo.messages.fitness import FITNESS_PROBE
from dynamo.messages.kv import DIGEST_ONLY, FAILED, REPLICA_DIGEST, REPLICA_GET, REPLICA_RECORD
from dynamo.messages.register_reads import BALLOTS, REGISTER_GETS, REGISTER_VOTES, VALUES
from dynamo.messages.registry import parse
from dynamo.model.outliers import SLOW_MS_MIN
from dynamo.model.placements import count_owners
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, PartitionId
from dynamo.operations.retries import MARGIN_MS
from dynamo.wire import Link, Message
from dynamo_client._cluster.calls import TIMER_RESOLUTION_MS
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router, pick_available
from dynamo_client._cluster.slow_nodes import shows_fitness
from dynamo_client._requests.coordinated import CoordinatedCall, rank_readers
from dynamo_client._requests.handles import ItemLocation
from dynamo_client._requests.quorum_read import SILENT_MS, ReplicaRead, rank_owners
from dynamo_client._requests.register_read import RegisterBatch
from dynamo_client._requests.unrepeatable import UnrepeatableCall

READS_PER_RANKING: Final = 16
"""So many reads may share one choice of owners, and one sample of their latencies.
Raising it saves CPU time; lowering it leaves an owner that is slightly slower sooner."""

PROBE_WAIT_MS: Final = 10.0
"""How long a round waits for a probe. Raising it leaves a sick node later; lowering it repeats more
probes on a busy cluster."""

NOT_SENT: Final = object()
"""The result of a read that its state machine must begin."""

_VOTES_TYPES: Final[tuple[type, ...]] = (int, int, tuple, tuple, tuple, tuple)


class FirstRound:
    """Starts requests. It runs a round only while `Calls.is_caller_blocked`, so one at a time."""

    def __init__(self, router: Router) -> None:
        self._router, self._calls = router, router.calls
        self._id = 0
        self._peers: list[Peer] = []
        self._received: list[list[Message]] = []
        self._took_ms: dict[int, float] = {}
        """By position, the latencies of the peers that answered before the last one."""
        self._sent_ms = self._slowest_ms = 0.0
        self._readers: list[Peer] = []
        self._reader_links: list[Link] = []
        self._rtt_ms = self._hedge_after_ms = 0.0
        self._ranked_for: tuple[object, ...] = ()
        """All that the quorum and the ranking depend on. A moving partition has more owners."""
        self._reads_left = 0

    def read(
        self,
        key: ItemKey,
        partition: PartitionId,
        table: TableConfig,
        r: int,
        now_ms: float,
        deadline_ms: float,
    ) -> Any:
        """Return the record of R owners (None if missing), a running `ReplicaRead` or NOT_SENT."""
        until_ms = self._begin_read(partition, table, r, now_ms, deadline_ms)
        if not until_ms:
            return NOT_SENT
        id, timeout_ms = self._id, int(deadline_ms - now_ms) + 1
        first = REPLICA_GET, id, key, None, timeout_ms
        others = REPLICA_GET, id, key, DIGEST_ONLY, timeout_ms
        response = self._exchange(self._reader_links, first, others, until_ms)
        if len(response) == 3 and response[0] == REPLICA_RECORD:
            record, received = response[2], self._received
            if type(record) is bytes or record is None:
                digest = REPLICA_DIGEST, id, compute_digest(record)
                if received.count([digest]) + received.count([response]) == r:
                    self._finish_read()
                    return record
        read = ReplicaRead(self._router, key, partition, table, r, deadline_ms)
        return self._continue_read(read, until_ms)

    def read_register(
        self,
        key: ItemKey,
        partition: PartitionId,
        table: TableConfig,
        now_ms: float,
        deadline_ms: float,
    ) -> Any:
        """Return the tuple of a majority's `Outcome`, a running `RegisterBatch` or NOT_SENT."""
        router, r = self._router, table.r
        until_ms = self._begin_read(partition, table, r, now_ms, deadline_ms)
        if not until_ms:
            return NOT_SENT
        id, epoch, timeout_ms = self._id, router.view.rings.epoch, int(deadline_ms - now_ms) + 1
        first = REGISTER_GETS, id, VALUES, (key,), epoch, timeout_ms
        others = REGISTER_GETS, id, BALLOTS, (key,), epoch, timeout_ms
        votes = self._exchange(self._reader_links, first, others, until_ms)
        if _is_single_vote(votes):
            _, _, (ballot,), (changes,), (payload,), (expires_ms,) = votes
            confirmation = [(REGISTER_VOTES, id, (ballot,), (), (), ())]
            if ballot is not None and self._received.count(confirmation) == r - 1:
                self._finish_read()
                return payload, changes, expires_ms, ballot
        return self._continue_read(RegisterBatch(router, table.id, [key], deadline_ms), until_ms)

    def write(
        self,
        kind: int,
        body: tuple[Any, ...],
        trailer: tuple[Any, ...],
        place: ItemLocation,
        now_ms: float,
        deadline_ms: float,
        w: int,
        once: bool = False,
        is_open: bool = False,
    ) -> Any:
        """Start a write; return its response or its running call. See `CoordinatedCall`."""
        router, calls, peer = self._router, self._calls, None
        table, _, _, partition, _ = place
        if calls.is_caller_blocked and not is_open and router.regions.nodes is None:
            owners = router.owners(partition, table.serving)
            peer = pick_available(owners, (), now_ms, to_write=True, partition=partition)
            if once and peer is not None and now_ms >= peer.fit_until_ms:
                peer = peer if table.n > 1 and self._probe(peer, now_ms, deadline_ms) else None
                now_ms = calls.now_ms()
        if peer is None or deadline_ms - now_ms < MARGIN_MS + 1:
            peer = None
        else:
            if peer.refusal_ms:
                peer.record_write_attempt(now_ms)
            response = self._ask(peer, kind, (*body, False, *trailer), now_ms, deadline_ms)
            if response is not None:
                if peer.refusal_ms:
                    peer.record_write_success()
                if once:
                    peer.record_fitness(now_ms + self._slowest_ms)
                return response
        create = UnrepeatableCall if once else CoordinatedCall
        call = create(router, kind, body, partition, table, deadline_ms, w, True, is_open, trailer)
        return self._continue_call(call, peer, now_ms, is_open)

    def request(
        self,
        kind: int,
        body: tuple[Any, ...],
        place: ItemLocation,
        deadline_ms: float,
        needed: int,
        *,
        has_last_resort: bool = False,
    ) -> Any:
        """Like `write`, for a coordinated request without an operation id, such as a page."""
        router, calls, peer = self._router, self._calls, None
        table, _, _, partition, _ = place
        now_ms = calls.now_ms()
        left_ms = deadline_ms - now_ms
        if calls.is_caller_blocked and router.regions.nodes is None and left_ms >= MARGIN_MS + 1:
            owners = router.owners(partition, table.serving)
            ranked = rank_readers(router, owners, kind, table, needed, False)
            peer = pick_available(ranked, (), now_ms, to_write=False)
        if peer is not None:
            response = self._ask(peer, kind, body, now_ms, deadline_ms)
            if response is not None:
                peer.in_flight += 1
                peer.record_response(self._slowest_ms)
                return response
        call = CoordinatedCall(router, kind, body, partition, table, deadline_ms, needed)
        call.has_last_resort = has_last_resort
        return self._continue_call(call, peer, now_ms, False)

    def _ask(
        self, peer: Peer, kind: int, fields: tuple[Any, ...], now_ms: float, deadline_ms: float
    ) -> Any:
        """Return a coordinator's response if it succeeds before a probe is due, else None."""
        calls, link, left_ms = self._calls, peer.link, deadline_ms - now_ms
        assert link is not None, "only linked nodes are chosen"
        self._id, self._sent_ms, self._peers = calls.reserve_id(), now_ms, [peer]
        head = kind, self._id, int(left_ms - MARGIN_MS), self._router.view.ring.epoch
        wait_ms = calls.compute_probe_delay_ms(left_ms)
        until_ms = now_ms + wait_ms if wait_ms < left_ms else deadline_ms
        response = _parse(self._exchange([link], head + fields, (), until_ms))
        if response is None or response[0] == FAILED or response[0] in PARTIAL_RESPONSES:
            return None
        peer.waiting_since_ms = 0.0
        calls.record_latency(peer, self._slowest_ms)
        return response

    def _continue_call(
        self, call: CoordinatedCall, asked: Peer | None, now_ms: float, is_retry: bool
    ) -> CoordinatedCall:
        """Begin the call, or let it take over the round in which a peer was `asked`."""
        if asked is None:
            self._calls.begin(call, now_ms, is_retry=is_retry)
        else:
            self._calls.adopt(call, self._id)
            call.continue_sent(asked, now_ms)
            self._deliver()
        return call

    def _probe(self, peer: Peer, now_ms: float, deadline_ms: float) -> bool:
        """Return whether the node passes a probe at once. If not, the state machine repeats it."""
        link, has_time = peer.link, deadline_ms - now_ms > 2 * PROBE_WAIT_MS + MARGIN_MS
        if link is None or not has_time:
            return False
        self._id, self._sent_ms, self._peers = self._calls.reserve_id(), now_ms, [peer]
        report = _parse(
            self._exchange([link], (FITNESS_PROBE, self._id), (), now_ms + PROBE_WAIT_MS)
        )
        if not shows_fitness(report, self._router.view.ring.epoch):
            self._deliver()
            return False
        peer.record_fitness(now_ms + self._slowest_ms)
        return peer.link is link

    def _begin_read(
        self, partition: PartitionId, table: TableConfig, r: int, now_ms: float, deadline_ms: float
    ) -> float:
        """Choose the owners. Return the time of the hedge, or 0 unless they are all healthy."""
        router, calls = self._router, self._calls
        if not calls.is_caller_blocked or now_ms >= deadline_ms:
            return 0.0
        n, affected = table.serving, None if (table.id, r) in calls.unaffected_reads else table.id
        ranked_for = calls.changes, n, table.n_least, r, affected, router.owner_set(partition, n)
        if not self._reads_left or ranked_for != self._ranked_for:
            self._reads_left = 0
            quorum = router.view.rings.quorum(partition, table, n, r)
            if not (quorum.is_any(r) and self._choose_owners(partition, table, r, now_ms)):
                return 0.0
            self._ranked_for, self._reads_left = ranked_for, READS_PER_RANKING
        self._id, self._sent_ms, self._peers = calls.reserve_id(), now_ms, self._readers
        calls.hedging.budget.earn()
        hedge_ms = now_ms + self._hedge_after_ms
        return hedge_ms if hedge_ms < deadline_ms else deadline_ms

    def _choose_owners(
        self, partition: PartitionId, table: TableConfig, r: int, now_ms: float
    ) -> bool:
        router, n = self._router, table.serving
        if len(router.owners(partition, n)) != count_owners(n):
            return False
        best = rank_owners(router, partition, table, r, [], now_ms)
        self._readers, self._reader_links, self._rtt_ms = best[:r], [], 0.0
        for peer in self._readers:
            if peer.link is None or peer.waiting_since_ms:
                return False
            self._reader_links.append(peer.link)
            if peer.rtt_ms > self._rtt_ms:
                self._rtt_ms = peer.rtt_ms
        delay_ms = self._calls.hedging.delay_ms if len(best) > r else SILENT_MS
        self._hedge_after_ms = self._rtt_ms + delay_ms
        return len(best) >= r

    def _exchange(
        self, links: list[Link], request: Message, others: Message, until_ms: float
    ) -> Message:
        """Send `request` to the first peer and `others` to the rest, and wait for all of them.

        Return the first peer's response if it sent nothing else, and otherwise an empty tuple.
        """
        received: list[list[Message]] = []
        self._received, self._took_ms, sent_ms = received, {}, self._sent_ms
        try:
            for link in links:
                messages: list[Message] = []
                link.collected = messages
                received.append(messages)
                if not link.send_if_idle(request, sent_ms):
                    link.send_now(request)
                request = others
            while True:
                now_ms = self._calls.receive(until_ms + TIMER_RESOLUTION_MS)
                if not now_ms:
                    return ()
                if all(received):
                    break
                for at, messages in enumerate(received):
                    if messages:
                        self._took_ms.setdefault(at, now_ms - sent_ms)
        except BaseException:  # from a signal handler; outside the wait, the links are also reset
            self._deliver()
            raise
        finally:
            for link in links:
                link.collected = None
        self._slowest_ms = now_ms - sent_ms
        try:
            (response,) = received[0]
            return response if response[1] == self._id else ()
        except ValueError, IndexError:
            return ()

    def _finish_read(self) -> None:
        slowest_ms = self._slowest_ms
        if self._reads_left == READS_PER_RANKING or slowest_ms > SLOW_MS_MIN:
            for at, peer in enumerate(self._peers):
                peer.in_flight += 1
                peer.record_response(self._took_ms.get(at, slowest_ms))
        self._reads_left -= 1
        self._calls.hedging.record_response(slowest_ms - self._rtt_ms)

    def _continue_read(self, read: ReplicaRead | RegisterBatch, hedge_ms: float) -> Any:
        call = read.read if isinstance(read, RegisterBatch) else read
        assert call is not None, "the view cannot change during a round"
        now_ms = self._calls.now_ms()
        sent_ms = dict.fromkeys(self._peers, self._sent_ms)
        for at, took_ms in self._took_ms.items():
            if self._received[at][0][1:2] == (self._id,):
                sent_ms[self._peers[at]] = now_ms - took_ms  # less the wait for the others
        self._calls.adopt(call, self._id)
        call.continue_sent(sent_ms, hedge_ms)
        self._deliver()
        return read

    def _deliver(self) -> None:
        self._reads_left = 0
        for peer, messages in zip(self._peers, self._received, strict=False):
            if messages:
                self._calls.on_messages(peer, messages)


def _is_single_vote(response: Message) -> bool:
    """Return whether this is a `RegisterVotes` with one value, at a quarter of `parse`'s cost."""
    if tuple(map(type, response)) != _VOTES_TYPES or response[0] != REGISTER_VOTES:
        return False
    try:
        _, _, (_,), (changes,), (payload,), (expiry_ms,) = response
    except ValueError:
        return False
    return type(changes) is type(expiry_ms) is int and (type(payload) is bytes or payload is None)


def _parse(response: Message) -> Any:
    """Return None for a malformed response, whose link the state machine then closes."""
    try:
        return parse(response)
    except ProtocolViolation:
        return None
