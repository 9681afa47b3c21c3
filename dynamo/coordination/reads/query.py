"""Coordination of reads in the order of keys: one page of a span from R replicas, as a get of each.

    Query ─▶ my own copy ─▶ R-1 others: `same`, or theirs ─▶ merged page ─▶ QueryResponse
                                                                └─▶ repair of items that differ

Any node does it, for it needs no copy of its own. Only owners count, also where the table is
sloppy: who keeps hints for some of the items knows nothing of the others. Nothing is kept between
two pages, so the next one may come from another node, by another ring (decision 026).

In a strong table the replicas vote on each item. If the first majority disagrees, the remaining
owners are asked; what is still unresolved then is left to the caller (decision 072).
"""

from typing import Any

from dynamo.component import Component, Handler
from dynamo.coordination.decisions import (
    QUERIES,
    TIMER_GRAIN_MS,
    Decision,
    NeedsRepair,
    RequestIds,
    short_of_quorum,
)
from dynamo.coordination.peers import SUSPECT_AFTER_MS
from dynamo.coordination.reads.pages import Answer, merged_page, shown, strong_items, tally_votes
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, CorruptData, Failure
from dynamo.messages.events import Disconnect, Send, Source
from dynamo.messages.kv import REPAIR_REQUEST, RepairRequest, failed
from dynamo.messages.query import (
    NO_VOTE,
    QUERY,
    QUERY_RESPONSE,
    REGISTER_QUERY,
    REPLICA_QUERY,
    Query,
    QueryKeys,
    QueryResponse,
    RegisterQuery,
    ReplicaQuery,
    ReplicaRange,
    VoteCodec,
    digest_of,
)
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.ranges import KeyRange
from dynamo.model.types import Instant, NodeId, Stamp
from dynamo.protocol import PROTOCOL_10, PROTOCOL_MIN
from dynamo.util.timers import TimerWheel

PAGE_BYTES_MAX = 1 << 20
"""What a client is sent at once, and one item more. Raising it: fewer questions for the same items;
lowering it: shorter pauses, and less that waits for a slow client."""
TIEBREAK_MS_MIN = 20.0
"""The shortest wait for the remaining owners of a strong page. Raising it: slower pages beside a
stalled owner; lowering it: more items are read one by one."""


class _Query:
    """One page in the making."""

    __slots__ = (
        "answers",
        "candidates",
        "deadline_ms",
        "owners",
        "read",
        "request",
        "source",
        "span",
        "started_ms",
        "tiebreak_until_ms",
        "wall_ms",
    )

    def __init__(self, source: Source, request: Query, read: QuorumRead, now: Instant) -> None:
        self.source, self.request, self.read = source, request, read
        self.span = KeyRange(request.after, request.until, request.reverse)
        self.answers: list[tuple[NodeId, Answer]] = []
        self.owners: tuple[NodeId, ...] = ()
        self.candidates: list[NodeId] = []
        """Owners that can still be asked."""
        self.started_ms, self.wall_ms = now
        self.deadline_ms = self.started_ms
        self.tiebreak_until_ms: float | None = None
        """Set once a strong page has a majority of answers and waits for more."""


class QueryCoordinator(Component):
    """All pages that this node puts together."""

    tag = QUERIES
    serves = frozenset((Query, QueryKeys))

    def __init__(self, scope: CoordinatorState, votes: VoteCodec) -> None:
        self._scope, self._votes = scope, votes
        self._ids = RequestIds(QUERIES, scope.identity.first_request())
        self._open: dict[int, _Query] = {}
        self._timers: TimerWheel[int] = TimerWheel(TIMER_GRAIN_MS)

    def handlers(self) -> dict[type[Any], Handler]:
        """What clients ask, and replicas answer."""
        return {Query: self.begin, QueryKeys: self._keys, ReplicaRange: self._span}

    def _keys(self, source: Source, request: QueryKeys, now: Instant) -> list[Decision]:
        return self.begin(source, Query(QUERY, *request[1:], 0), now, strong=True)

    def begin(
        self, source: Source, request: Query, now: Instant, *, strong: bool = False
    ) -> list[Decision]:
        """A client asks for a page; `strong`: of a strong table."""
        scope, now_ms = self._scope, now.monotonic_ms
        failure = self._refusal(request, strong) or scope.gate.enter(source)
        if failure is not None:
            scope.metrics.query_failed.observe(0.0)
            scope.count_refusal(failure)
            return [Send(source, failed(request.id, failure))]
        id = self._ids.next()
        self._open[id] = query = self._opened(source, request, now)
        query.deadline_ms = now_ms + scope.timeout_ms(request.deadline_ms)
        self._timers.add(query.deadline_ms, id)
        self._timers.add(now_ms + SUSPECT_AFTER_MS, id)
        return self._ask_more(id, query, now_ms)

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Decision]:
        """A replica holds what the first one has answered."""
        query = self._open.get(id)
        if query is None:
            return []
        if not query.answers:
            return self.refused(node, id, "says `same` of nothing", now_ms)
        return self._answered(node, id, query.answers[0][1], now_ms)

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        """A replica does not count; ask another, or fail if there is none."""
        query = self._open.get(id)
        if query is None or not query.read.refuse(node, cause):
            return []
        return self._proceed(id, query, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        """The link to a replica is gone: it is waited for no more, and asked no more."""
        for query in self._open.values():
            if node in query.candidates:
                query.candidates.remove(node)
                query.read.causes.append((node, reason))
        waiting = [id for id, query in self._open.items() if node in query.read.pending]
        return [made for id in waiting for made in self.refused(node, id, reason, now_ms)]

    def give_up(self, now_ms: float) -> list[Decision]:
        """Another ring is in force: who asked asks again, by that one."""
        return [made for id in list(self._open) for made in self._fail(id, Code.WRONG_RING, now_ms)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Fail the pages whose time is over; of the others, ask one replica more for each that
        owes its answer for too long."""
        decisions: list[Decision] = []
        for id in self._timers.due(now_ms):
            query = self._open.get(id)
            if query is None:
                continue
            if query.read.reached:
                decisions += self._finish(id, query, now_ms)
            elif now_ms >= query.deadline_ms:
                decisions += self._fail(id, Code.DEADLINE_EXCEEDED, now_ms)
            elif query.candidates:
                self._timers.add(now_ms + SUSPECT_AFTER_MS, id)
                decisions.append(self._ask(id, query, now_ms))
        return decisions

    def deadline(self) -> float | None:
        """When `advance` has something to do."""
        return self._timers.deadline()

    def admitted(self) -> int:
        """Pages not yet answered."""
        return len(self._open)

    def validate(self) -> None:
        """Assert that no page waits without reason."""
        for query in self._open.values():
            is_tiebreak = query.tiebreak_until_ms is not None
            assert query.read.reached == is_tiebreak, "a page with R answers was not answered"
            assert query.read.pending, "a page waits for nobody"

    def _refusal(self, request: Query, strong: bool) -> Failure | None:
        """Why it cannot be begun here."""
        ring = self._scope.ring
        if request.deadline_ms < 0:
            return Failure(Code.DEADLINE_EXCEEDED, "its time was over when it arrived")
        if request.epoch and request.epoch != ring.epoch:
            return Failure(Code.WRONG_RING, f"the ring has epoch {ring.epoch}")
        if partition_of_key(request.after) >= ring.partitions:
            return Failure(Code.INVALID_REQUEST, f"there are {ring.partitions} partitions")
        return self._scope.no_quorum(table_of_key(request.after), request.r, strong=strong)

    def _opened(self, source: Source, request: Query, now: Instant) -> _Query:
        """Whom to ask, this node first, which is at no distance."""
        scope, partition = self._scope, partition_of_key(request.after)
        table = scope.tables[table_of_key(request.after)]
        query = _Query(
            source, request, QuorumRead(scope.needed(partition, table, request.r or table.r)), now
        )
        query.owners = owners = scope.owners(partition, table)
        others = [node for node in owners if node != scope.me]
        mine = [scope.me] if scope.me in owners else []
        query.candidates = mine + scope.peers.by_preference(others, now.monotonic_ms)
        query.read.causes = [(node, "unreachable") for node in others if node not in scope.peers.up]
        return query

    def _ask_more(self, id: int, query: _Query, now_ms: float) -> list[Decision]:
        """Ask as many candidates as the quorum lacks; fail if there are too few."""
        missing = query.read.short_by
        if missing > len(query.candidates):
            return self._fail(id, short_of_quorum(query.read.causes), now_ms)
        if query.candidates[:1] == [self._scope.me]:
            missing = 1  # whatever it has, the others may have the same
        return [self._ask(id, query, now_ms) for _ in range(missing)]

    def _ask(self, id: int, query: _Query, now_ms: float) -> Send:
        node, request = query.candidates.pop(0), query.request
        query.read.ask(node)
        if node != self._scope.me:
            self._scope.peers.asked(node, now_ms)
        known = digest_of(*query.answers[0][1]) if query.answers else b""
        fields = (id, *query.span, request.limit, known)
        if self._scope.tables[table_of_key(request.after)].is_strong and self._can_vote(node):
            return Send(node, RegisterQuery(REGISTER_QUERY, *fields, self._scope.rings.epoch))
        return Send(node, ReplicaQuery(REPLICA_QUERY, *fields))

    def _can_vote(self, node: NodeId) -> bool:
        """Return whether the node understands RegisterQuery; older ones list keys with NO_VOTE."""
        scope = self._scope
        return node == scope.me or scope.versions.links.get(node, PROTOCOL_MIN) >= PROTOCOL_10

    def _span(self, source: NodeId, message: ReplicaRange, now: Instant) -> list[Decision]:
        """A replica's records."""
        query = self._open.get(message.id)
        if query is None:
            return []
        if not query.span.holds([key for key, _ in message.items]):
            return [Disconnect(source, "it answers with items that were not asked for")]
        answer = Answer(message.items, message.more)
        return self._answered(source, message.id, answer, now.monotonic_ms)

    def _answered(self, node: NodeId, id: int, answer: Answer, now_ms: float) -> list[Decision]:
        query = self._open[id]
        if node not in query.read.pending:
            return []
        query.answers.append((node, answer))
        query.read.answer(node, None)
        return self._proceed(id, query, now_ms)

    def _proceed(self, id: int, query: _Query, now_ms: float) -> list[Decision]:
        if query.read.reached:
            return self._finish(id, query, now_ms)
        return self._ask_more(id, query, now_ms)

    def _finish(self, id: int, query: _Query, now_ms: float) -> list[Decision]:
        """R answers are here: merge them, tell the client, have differences repaired."""
        scope, request = self._scope, query.request
        rule = scope.tables[table_of_key(request.after)].conflict_rule
        if rule == "strong":
            return self._finish_strong(id, query, now_ms)
        try:
            page = merged_page(query.answers, rule, scope.window, reverse=request.reverse)
        except CorruptData as error:
            return self._fail(id, Code.CORRUPT_DATA, now_ms, str(error))
        self._close(id)
        scope.metrics.query_ok.observe(now_ms - query.started_ms)
        items, upto, stamp = shown(page, request.limit, PAGE_BYTES_MAX, rule, query.wall_ms)
        done = QueryResponse(QUERY_RESPONSE, request.id, items, upto, Stamp(stamp))
        if scope.me in query.owners:
            return [Send(query.source, done), *map(NeedsRepair, page.differing)]
        owner = query.answers[0][0]
        repairs = [Send(owner, RepairRequest(REPAIR_REQUEST, key)) for key in page.differing]
        return [Send(query.source, done), *repairs]

    def _finish_strong(self, id: int, query: _Query, now_ms: float) -> list[Decision]:
        """Respond, unless further owners may still resolve items on which the others disagree."""
        answers = [answer for _, answer in query.answers]
        votes, upto = tally_votes(answers, query.read.needed, reverse=query.span.reverse)
        if any(vote == NO_VOTE for _, vote in votes):
            requests: list[Decision] = []
            if query.tiebreak_until_ms is None:
                wait_ms = max(TIEBREAK_MS_MIN, 2 * (now_ms - query.started_ms))
                query.tiebreak_until_ms = now_ms + min(wait_ms, (query.deadline_ms - now_ms) / 4)
                self._timers.add(query.tiebreak_until_ms, id)
                while query.candidates:
                    requests.append(self._ask(id, query, now_ms))
            if requests or (query.read.pending and now_ms < query.tiebreak_until_ms):
                return requests
        self._close(id)
        self._scope.metrics.query_ok.observe(now_ms - query.started_ms)
        items = strong_items(votes, self._votes)
        return [
            Send(
                query.source, QueryResponse(QUERY_RESPONSE, query.request.id, items, upto, Stamp(0))
            )
        ]

    def _close(self, id: int) -> None:
        self._scope.gate.leave(self._open.pop(id).source)

    def _fail(self, id: int, code: Code, now_ms: float, message: str = "") -> list[Decision]:
        query = self._open[id]
        self._close(id)
        self._scope.metrics.query_failed.observe(now_ms - query.started_ms)
        read = query.read
        causes = (*read.causes, *((node, "no answer in time") for node in read.pending))
        failure = Failure(code, message, read.needed, len(read.answers), len(read.asked), causes)
        return [Send(query.source, failed(query.request.id, failure))]
