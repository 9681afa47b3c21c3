"""Coordination of range queries: one page from R replicas, merged per item as a get would be.

    Query -> local copy -> R-1 others: `same` or their records -> merge -> QueryResponse
                                                                    └─▶ read repair

Any node can coordinate. No state is kept between pages, so the next page may use another node or
ring (design/requests.md#queries-and-scans).

With too few owners, a query also merges the hints of the fallback nodes (`sloppy_read`). These
never count towards PR, because they have only some items of the range. A scan needs R owners.

In a strong table the replicas vote on each item. If the first majority disagrees, the remaining
owners are asked; what is still unresolved then is left to the caller
(design/strong-tables.md#queries).
"""

from typing import Any

from dynamo.component import Component, Decision, Handler, NeedsRepair
from dynamo.coordination.failures import (
    UNEXPECTED_SAME,
    UNREACHABLE,
    quorum_error_code,
    read_failure,
)
from dynamo.coordination.peers import SUSPECT_AFTER_MS
from dynamo.coordination.reads.empty_partitions import EmptyPartitionSkipper
from dynamo.coordination.reads.freshness import WAIT_SHARE
from dynamo.coordination.reads.pages import (
    NO_KEY,
    RangeResponse,
    has_unresolved,
    merged_page,
    select_visible,
    strong_items,
    tally_votes,
)
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.reads.sloppy_read import ReadVerdict, SloppyRead
from dynamo.coordination.request_ids import QUERIES, RequestIds
from dynamo.coordination.state import TIMER_GRAIN_MS, CoordinatorState
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Disconnect, Send, Source
from dynamo.messages.kv import REPAIR_REQUEST, RepairRequest, failed
from dynamo.messages.query import (
    HINT_QUERY,
    PARTIAL_QUERY_RESPONSE,
    QUERY,
    QUERY_RESPONSE,
    REGISTER_QUERY,
    REPLICA_QUERY,
    HintQuery,
    Query,
    QueryKeys,
    QueryResponse,
    RegisterQuery,
    ReplicaQuery,
    ReplicaRange,
    VoteCodec,
    digest_of,
)
from dynamo.metrics import LatencyHistogram
from dynamo.model.keys import partition_of_key, table_bounds, table_of_key
from dynamo.model.load import QUERY as QUERY_OPERATION
from dynamo.model.load import Wait
from dynamo.model.outliers import compute_slow_ms
from dynamo.model.ranges import KeyRange, cut_to_partition_key
from dynamo.model.types import Instant, ItemKey, NodeId, Stamp
from dynamo.ports import NO_HINT
from dynamo.util.timers import TimerWheel

PAGE_BYTES_MAX = 1 << 20
"""Page size, which one item may exceed. Raising it: fewer requests; lowering it: shorter event loop
pauses and less data buffered for a slow client."""
FULL_PAGE_LIMIT = 1 << 16
"""A limit above the size of any replica's page."""
TIEBREAK_MS_MIN = 20.0
"""The shortest wait for the remaining owners of a strong page. Raising it: slower pages beside a
stalled owner; lowering it: more items are read one by one."""
SKIP_WAIT_MS_MIN = 100.0
"""The shortest wait for owners to confirm empty partitions. Raising it: slower scans beside a
stalled owner; lowering it: a busy cluster reads empty partitions one by one."""
EXTENDED_BYTES_MAX = 256 << 10
"""The replicas' records of a page that may wait for those confirmations. Raising it: more memory;
lowering it: scans of sparse tables take more requests."""


class _PendingQuery:
    def __init__(self, source: Source, request: Query, read: QuorumRead, now: Instant) -> None:
        self.source, self.request, self.read = source, request, read
        self.key_range = KeyRange(request.after, request.until, request.reverse)
        self.replica_limit = request.limit
        self.answers: list[tuple[NodeId, RangeResponse]] = []
        self.owners: tuple[NodeId, ...] = ()
        self.candidates: list[NodeId] = []
        """Owners that can still be asked."""
        self.started_ms, self.wall_ms = now
        self.deadline_ms = self.started_ms
        self.partial_r = 0
        """R if the read is partial (`freshness`)."""
        self.tiebreak_until_ms: float | None = None
        """Set once a strong page has a majority of answers and waits for more."""
        self.sloppy: SloppyRead | None = None
        """Set once the owners are too few."""


class QueryCoordinator(Component):
    """Coordinates pages of queries and scans."""

    tag = QUERIES

    def __init__(
        self, state: CoordinatorState, votes: VoteCodec, skipper: EmptyPartitionSkipper
    ) -> None:
        self._state, self._votes, self._skipper = state, votes, skipper
        self._ids = RequestIds(QUERIES, state.identity.first_request())
        self._open: dict[int, _PendingQuery] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)
        self._early_hedges: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)

    def handlers(self) -> dict[type[Any], Handler]:
        return {Query: self.begin, QueryKeys: self._begin_strong, ReplicaRange: self._receive_range}

    def _begin_strong(self, source: Source, request: QueryKeys, now: Instant) -> list[Decision]:
        return self.begin(source, Query(QUERY, *request[1:], 0), now, strong=True)

    def begin(
        self, source: Source, request: Query, now: Instant, *, strong: bool = False
    ) -> list[Decision]:
        """Start reading one page."""
        state, now_ms = self._state, now.monotonic_ms
        failure = self._check_request(request, strong) or state.admission.enter(source)
        if failure is not None:
            state.metrics.query_failed.observe(0.0)
            state.count_refusal(failure)
            return [Send(source, failed(request.id, failure))]
        query = self._prepare(source, request, now)
        query.deadline_ms = now_ms + state.timeout_ms(request.deadline_ms)
        return self._start(query, now_ms)

    def _start(self, query: _PendingQuery, now_ms: float) -> list[Decision]:
        id = self._ids.next()
        self._open[id] = query
        self._timers.add(query.deadline_ms, id)
        state, decisions = self._state, list[Decision]()
        table = state.tables[table_of_key(query.request.after)]
        r = query.request.r or table.r
        if state.rings.count_current_needed(table, r) and not table.is_strong:
            query.partial_r = r
            decisions += state.freshness.refresh(now_ms)
            decisions += state.freshness.watch(sorted(state.peers.up))
            state.freshness.prefer_current(query.candidates, table.id, now_ms)
        self._schedule_hedge(id, query.candidates[: query.read.quorum.needed], now_ms)
        if not (state.peers.remote or _reaches_end_of_partition(query)):  # A scan is always slow.
            state.peers.earn_hedge()
            self._early_hedges.add(now_ms + compute_slow_ms(state.peers.hedge_delay_ms(), 0.0), id)
        return decisions + self._ask_more(id, query, now_ms)

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Decision]:
        """Count a replica whose page equals the first response."""
        query = self._open.get(id)
        if query is None:
            return []
        if not query.answers:
            return self.refused(node, id, UNEXPECTED_SAME, now_ms)
        return self._count_response(node, id, query.answers[0][1], now_ms)

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        query = self._open.get(id)
        if query is None or not query.read.refuse(node, cause):
            return []
        return self._proceed(id, query, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        for query in self._open.values():
            if node in query.candidates:
                query.candidates.remove(node)
                query.read.causes.append((node, reason))
        waiting = [id for id, query in self._open.items() if node in query.read.pending]
        return [each for id in waiting for each in self.refused(node, id, reason, now_ms)]

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        return [each for id in list(self._open) for each in self._fail(id, Code.WRONG_RING, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """End tiebreaks, fail pages that timed out, and hedge slow ones."""
        state, decisions = self._state, list[Decision]()
        for id in self._early_hedges.due(now_ms):
            if id in self._open:
                decisions += self._hedge_early(id, self._open[id], now_ms)
        for id in self._timers.due(now_ms):
            query = self._open.get(id)
            if query is None:
                continue
            for node in query.read.pending:
                state.peers.note_latency(node, now_ms - query.started_ms)
            if query.read.reached:
                decisions += self._finish(id, query, now_ms)
            elif now_ms >= query.deadline_ms:
                decisions += self._fail(id, Code.DEADLINE_EXCEEDED, now_ms)
            elif query.sloppy is not None:
                decisions += self._await_fallbacks(id, query, query.sloppy, now_ms)
            elif query.candidates:
                hedges = query.candidates[: query.read.quorum.hedge_width]
                self._schedule_hedge(id, hedges, now_ms)
                decisions += [self._ask(id, query, now_ms) for _ in hedges]
        return decisions

    def deadline(self) -> float | None:
        one, other = self._early_hedges.deadline(), self._timers.deadline()
        return other if one is None or (other is not None and other < one) else one

    def admitted(self) -> int:
        return len(self._open)

    def validate(self) -> None:
        for query in self._open.values():
            is_tiebreak = query.tiebreak_until_ms is not None
            is_valid = query.partial_r or query.read.reached == is_tiebreak
            assert is_valid, "a page with R answers was not answered"
            assert query.read.pending, "a page has no pending replica"

    def _hedge_early(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision]:
        """Ask one more owner within the budget of reads, before the slow one is even suspect."""
        peers = self._state.peers
        if query.read.reached or not query.candidates or self._state.me in query.read.pending:
            return []
        if peers.is_overdue(query.candidates[0], now_ms) or not peers.may_hedge():
            return []
        self._state.metrics.hedges += 1
        for node in query.read.pending:
            peers.note_latency(node, now_ms - query.started_ms)
        return [self._ask(id, query, now_ms)]

    def _schedule_hedge(self, id: int, asked: list[NodeId], now_ms: float) -> None:
        round_trip_ms = self._state.peers.round_trips.to_farthest_ms(asked)
        self._timers.add(now_ms + SUSPECT_AFTER_MS + round_trip_ms, id)

    def _check_request(self, request: Query, strong: bool) -> Failure | None:
        if failure := self._state.check_deadline_and_epoch(request.deadline_ms, request.epoch):
            return failure
        partition, count = partition_of_key(request.after), self._state.ring.partitions
        if partition >= count:
            return Failure(Code.INVALID_REQUEST, f"partition {partition} must be below {count}")
        return self._state.check_table(table_of_key(request.after), request.r, strong=strong)

    def _prepare(self, source: Source, request: Query, now: Instant) -> _PendingQuery:
        """Choose the candidate replicas, the local one first."""
        state, partition = self._state, partition_of_key(request.after)
        table = state.tables[table_of_key(request.after)]
        query = _PendingQuery(
            source, request, QuorumRead(state.quorum(partition, table, request.r or table.r)), now
        )
        query.owners = owners = state.owners(partition, table)
        others = [node for node in owners if node != state.me]
        mine = [state.me] if state.me in owners else []
        query.candidates = mine + state.peers.by_preference(others, now.monotonic_ms)
        query.read.causes = [(node, UNREACHABLE) for node in others if node not in state.peers.up]
        return query

    def _ask_more(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision]:
        """Read from as many candidates as the quorum lacks, or fail if there are too few."""
        missing = query.read.select(query.candidates)
        if missing > len(query.candidates):
            return self._turn_to_fallbacks(id, query, now_ms)
        if missing > 1 and query.candidates[:1] == [self._state.me]:
            missing = 1  # Read locally first, so that peers can be sent its digest.
        return [self._ask(id, query, now_ms) for _ in range(missing)]

    def _turn_to_fallbacks(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision]:
        """Ask the remaining owners and all fallback nodes, if PR allows for that."""
        state = self._state
        request = query.request
        table = state.tables[table_of_key(request.after)]
        if not table.uses_fallbacks or _reaches_end_of_partition(query):
            return self._fail(id, quorum_error_code(query.read.causes), now_ms)
        partition = partition_of_key(request.after)
        sloppy = SloppyRead(state, partition, table, query.read.quorum, request.r, request.pr)
        query.sloppy = sloppy
        if not sloppy.is_relaxed:
            return self._fail(id, quorum_error_code(query.read.causes), now_ms)
        requests: list[Decision] = [self._ask(id, query, now_ms) for _ in tuple(query.candidates)]
        for node in sloppy.fallbacks:
            if node == state.me or node in state.peers.up:
                self._record_request(query, node, now_ms)
                requests.append(Send(node, HintQuery(HINT_QUERY, id, *query.key_range)))
        return requests + self._await_fallbacks(id, query, sloppy, now_ms)

    def _await_fallbacks(
        self, id: int, query: _PendingQuery, sloppy: SloppyRead, now_ms: float
    ) -> list[Decision]:
        verdict = sloppy.conclude(query.read, now_ms)
        if verdict is ReadVerdict.PARTIAL:
            return self._finish(id, query, now_ms)
        if verdict is ReadVerdict.FAIL:
            return self._fail(id, quorum_error_code(query.read.causes), now_ms)
        self._schedule_hedge(id, query.read.pending, now_ms)  # a fallback node may fall silent
        return []

    def _record_request(self, query: _PendingQuery, node: NodeId, now_ms: float) -> None:
        query.read.ask(node)
        if node != self._state.me:
            self._state.peers.record_request(node, now_ms)

    def _ask(self, id: int, query: _PendingQuery, now_ms: float) -> Send:
        node, request = query.candidates.pop(0), query.request
        self._record_request(query, node, now_ms)
        known = digest_of(*query.answers[0][1]) if query.answers else b""
        fields = (id, *query.key_range, query.replica_limit, known)
        if self._state.tables[table_of_key(request.after)].is_strong:
            return Send(node, RegisterQuery(REGISTER_QUERY, *fields, self._state.rings.epoch))
        return Send(node, ReplicaQuery(REPLICA_QUERY, *fields))

    def _receive_range(self, source: NodeId, message: ReplicaRange, now: Instant) -> list[Decision]:
        query = self._open.get(message.id)
        if query is None:
            return []
        if source != self._state.me and not query.key_range.holds(
            [key for key, _ in message.items]
        ):
            return [
                Disconnect(source, "ReplicaRange has keys outside the requested range or order")
            ]
        answer = RangeResponse(message.items, message.more)
        return self._count_response(source, message.id, answer, now.monotonic_ms)

    def _count_response(
        self, node: NodeId, id: int, answer: RangeResponse, now_ms: float
    ) -> list[Decision]:
        query = self._open[id]
        if node not in query.read.pending:
            return []
        if node != self._state.me:
            self._state.peers.note_latency(node, now_ms - query.started_ms)
        query.answers.append((node, answer))
        query.read.count(node, None, "" if node in query.owners else NO_HINT)
        return self._proceed(id, query, now_ms)

    def _proceed(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision]:
        if query.read.reached:
            return self._finish(id, query, now_ms)
        if query.sloppy is not None:
            return self._await_fallbacks(id, query, query.sloppy, now_ms)
        return self._ask_more(id, query, now_ms)

    def _extend_read(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision] | None:
        """Continue a page whose R answers may be stale. Return None if it should end."""
        state = self._state
        table = state.tables[table_of_key(query.request.after)]
        until_ms = query.started_ms + WAIT_SHARE * (query.deadline_ms - query.started_ms)
        more = state.freshness.plan_extension(
            query.read, query.candidates, state.rings, table, query.partial_r, now_ms
        )
        if more is None or now_ms >= until_ms:
            return None
        self._timers.add(min(now_ms + SUSPECT_AFTER_MS + 1, until_ms), id)
        return [self._ask(id, query, now_ms) for _ in range(more)]

    def _finish(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision]:
        """Merge the R responses, respond, and request read repair for items that differ."""
        state, request = self._state, query.request
        rule = state.tables[table_of_key(request.after)].conflict_rule
        if query.partial_r and (requests := self._extend_read(id, query, now_ms)) is not None:
            return requests
        if _is_empty_end_of_partition(query):
            return self._finish_empty(id, query, now_ms)
        if rule == "strong":
            return self._finish_strong(id, query, now_ms)
        try:
            page = merged_page(query.answers, rule, state.window, reverse=request.reverse)
        except CorruptData as error:
            return self._fail(id, Code.CORRUPT_DATA, now_ms, str(error))
        items, upto, stamp, expiries = select_visible(
            page, request.limit, PAGE_BYTES_MAX, rule, query.wall_ms
        )
        if not items and _is_cut_short(query, len(page.items)):
            return self._read_full_page(id, now_ms)
        self._close(id, state.metrics.query_ok, now_ms)
        response = QueryResponse(QUERY_RESPONSE, request.id, items, upto, Stamp(stamp), expiries)
        if query.sloppy is not None and query.sloppy.report_partial(query.read):
            # No read repair: most items differ only because the fallback nodes lack them.
            return [Send(query.source, response._replace(kind=PARTIAL_QUERY_RESPONSE))]
        sent = self._send_page(query, response, now_ms)
        if state.me in query.owners:
            return [*sent, *map(NeedsRepair, page.differing)]
        owner = query.answers[0][0]
        repairs = [Send(owner, RepairRequest(REPAIR_REQUEST, key)) for key in page.differing]
        return [*sent, *repairs]

    def _read_full_page(self, id: int, now_ms: float) -> list[Decision]:
        """Read again without the limit, or each item that a replica wrongly takes for live would
        cost a request. The new id keeps late responses to the first read from counting."""
        first = self._open.pop(id)
        query = self._prepare(first.source, first.request, Instant(now_ms, first.wall_ms))
        query.deadline_ms, query.replica_limit = first.deadline_ms, FULL_PAGE_LIMIT
        return self._start(query, now_ms)

    def _send_page(
        self, query: _PendingQuery, response: QueryResponse, now_ms: float
    ) -> list[Decision]:
        """Extend a small last page of a partition if the next is empty here. Scans across regions
        read many partitions at once instead (design/regions.md#scans)."""
        state, after = self._state, query.request.after
        if not (response.upto or state.ring.regions) and _reaches_end_of_partition(query):
            size = sum([len(data) for _, answer in query.answers for _, data in answer.items])
            table, partition = state.tables[table_of_key(after)], partition_of_key(after)
            if size <= EXTENDED_BYTES_MAX and self._skipper.precedes_empty(table, partition):
                return self._extend_page(query, response, now_ms)
        return [Send(query.source, response)]

    def _finish_empty(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision]:
        """Respond to a scan that found no row, skipping the empty partitions that follow."""
        self._close(id, self._state.metrics.query_ok, now_ms)
        response = QueryResponse(QUERY_RESPONSE, query.request.id, (), NO_KEY, Stamp(0))
        return self._extend_page(query, response, now_ms)

    def _extend_page(
        self, query: _PendingQuery, response: QueryResponse, now_ms: float
    ) -> list[Decision]:
        state, request, elapsed_ms = self._state, query.request, now_ms - query.started_ms
        page = Send(query.source, response)
        table = state.tables[table_of_key(request.after)]
        partition = partition_of_key(request.after)
        wait_ms = min(max(SKIP_WAIT_MS_MIN, 4 * elapsed_ms), (query.deadline_ms - now_ms) / 2)
        return [
            *self._skipper.extend(page, table, partition, request.r or table.r, now_ms, wait_ms)
        ]

    def _finish_strong(self, id: int, query: _PendingQuery, now_ms: float) -> list[Decision]:
        """Respond, unless further owners may still resolve items on which the others disagree."""
        votes, upto = tally_votes(query.answers, query.read.quorum, reverse=query.key_range.reverse)
        if has_unresolved(votes):
            requests: list[Decision] = []
            if query.tiebreak_until_ms is None:
                wait_ms = max(TIEBREAK_MS_MIN, 2 * (now_ms - query.started_ms))
                query.tiebreak_until_ms = now_ms + min(wait_ms, (query.deadline_ms - now_ms) / 4)
                self._timers.add(query.tiebreak_until_ms, id)
                slow = self._state.peers.list_unresponsive()
                query.candidates = [node for node in query.candidates if node not in slow]
                while query.candidates:
                    requests.append(self._ask(id, query, now_ms))
            if requests or (query.read.pending and now_ms < query.tiebreak_until_ms):
                return requests
        items, expiries = strong_items(votes, self._votes, self._state.rewinds)
        if upto and _is_cut_short(query, len(votes)) and not any(item[1] for item in items):
            return self._read_full_page(id, now_ms)
        self._close(id, self._state.metrics.query_ok, now_ms)
        response = QueryResponse(QUERY_RESPONSE, query.request.id, items, upto, Stamp(0), expiries)
        return self._send_page(query, response, now_ms)

    def _close(self, id: int, histogram: LatencyHistogram, now_ms: float) -> None:
        query, load = self._open.pop(id), self._state.load
        self._timers.skip_to(self._open)  # A needless wake-up would poll every component.
        self._state.admission.leave(query.source)
        histogram.observe(now_ms - query.started_ms)
        after, until, _ = query.key_range
        if load.time(QUERY_OPERATION, after, query.started_ms, now_ms):
            key = ItemKey(after[:6])
            has_failed = histogram is self._state.metrics.query_failed
            if after[:6] == until[:6]:  # a query: name its partition key
                key = cut_to_partition_key(after)
            nodes = query.read.pending or [node for node, _ in query.answers[-1:]]
            sender, wait = (query.source, query.request.id), Wait("read", tuple(nodes))
            load.log_slow(
                QUERY_OPERATION, key, sender, query.started_ms, now_ms, wait, failed=has_failed
            )

    def _fail(self, id: int, code: Code, now_ms: float, message: str = "") -> list[Decision]:
        query = self._open[id]
        self._close(id, self._state.metrics.query_failed, now_ms)
        if code is Code.QUORUM_NOT_REACHED and query.sloppy is not None:
            code, message = query.sloppy.explain_failure()
        failure = read_failure(query.read, code, message)
        return [Send(query.source, failed(query.request.id, failure))]


def _is_cut_short(query: _PendingQuery, covered: int) -> bool:
    """Return whether the limit ended a page of `covered` records well before another replica's."""
    longest = max(len(answer.items) for _, answer in query.answers)
    return query.replica_limit <= covered < longest // 2


def _is_empty_end_of_partition(query: _PendingQuery) -> bool:
    """Return whether this is a page of a scan in which no replica has a row."""
    is_empty = not any(answer.items for _, answer in query.answers)
    return is_empty and _reaches_end_of_partition(query)


def _reaches_end_of_partition(query: _PendingQuery) -> bool:
    after, until, reverse = query.key_range
    return not reverse and until == table_bounds(partition_of_key(after), table_of_key(after))[1]
