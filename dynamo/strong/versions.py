"""Serves the version history of a strong item to change stream consumers.

The coordinator collects the owners' accepted values and resolves them with `chain`. A watch reports
each item once, with its highest accepted ballot (its mark). If that ballot were decided only later,
the consumer would miss the version. So the coordinator first runs a no-op Paxos round to decide it,
and then queries the owners again.

See design/strong-tables.md#every-version-of-a-strong-item.
"""

from collections.abc import Callable
from functools import partial

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.messages.events import Effect, Send
from dynamo.messages.versions import (
    REPLICA_VERSIONS_REQUEST,
    VERSIONS_RESPONSE,
    ReplicaVersionsRequest,
    ReplicaVersionsResponse,
    StrongVersions,
    VersionsResponse,
)
from dynamo.model.cursors import (
    NUMBER_MAX,
    Cursor,
    decode_cursor,
    find_position,
    has_same_owners,
    node_of,
)
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.strong.acceptor import Ballot
from dynamo.strong.chain import VersionChain, VersionPage, VersionQuery
from dynamo.strong.proposers import Proposer, Timers, quorum_failure
from dynamo.strong.requests import CoordinatorView, RequestTracker, StrongRequest

RESPONSE_GRACE_MS = 100.0
"""Wait for owners that are not strictly needed. Raising it delays changes if an owner hangs;
lowering it repeats more queries."""
SETTLE_MS = 10.0
"""Initial delay, doubling, between a no-op round and the next query. Raising it delays changes;
lowering it causes more rounds if an owner is slow."""

Settle = Callable[[ItemKey, float], list[Effect]]


class _PendingQuery:
    __slots__ = ("answered", "chain", "cursor", "message", "pause_ms", "pending", "request")

    def __init__(self, request: StrongRequest, message: StrongVersions, cursor: Cursor) -> None:
        self.request, self.message, self.cursor = request, message, cursor
        self.chain: VersionChain
        self.pending: set[NodeId] = set()
        self.answered: set[NodeId] = set()
        self.pause_ms = SETTLE_MS


class VersionReader:
    def __init__(
        self,
        state: CoordinatorView,
        requests: RequestTracker,
        proposer: Proposer,
        timers: Timers,
        next_id: Callable[[], int],
        settle: Settle,
    ) -> None:
        """`settle` starts a no-op round for an item."""
        self._state, self._requests, self._proposer = state, requests, proposer
        self._timers, self._next_id, self._settle = timers, next_id, settle
        self._open: dict[int, _PendingQuery] = {}
        """Queries by the id of their current request or scheduled retry."""

    def begin(self, request: StrongRequest, message: StrongVersions, now_ms: float) -> list[Effect]:
        try:
            cursor = decode_cursor(message.cursor)
        except InvalidRequest as error:
            failure = Failure(Code.INVALID_REQUEST, str(error))
            return self._requests.fail(request, failure, now_ms)
        return self._send_query(_PendingQuery(request, message, cursor), now_ms)

    def on_response(
        self, node: NodeId, message: ReplicaVersionsResponse, now_ms: float
    ) -> list[Effect]:
        query = self._open.get(message.id)
        if query is None or node not in query.pending:
            return []
        query.pending.remove(node)
        query.answered.add(node)
        query.chain.add_response(node, message)
        if (page := query.chain.resolve()) is not None:
            del self._open[message.id]
            return self._respond(query, page, now_ms)
        return [] if query.pending else self._settle_or_fail(message.id, now_ms)

    def lost(self, node: NodeId, now_ms: float) -> list[Effect]:
        effects: list[Effect] = []
        for id, query in list(self._open.items()):
            if node in query.pending:
                query.pending.remove(node)
                effects += [] if query.pending else self._settle_or_fail(id, now_ms)
        return effects

    def fail_in_flight(self, failure: Failure, now_ms: float) -> list[Effect]:
        """Fail all queries."""
        queries = list(self._open.values())
        self._open.clear()
        return [
            effect
            for query in queries
            for effect in self._requests.fail(query.request, failure, now_ms)
        ]

    def _send_query(self, query: _PendingQuery, now_ms: float) -> list[Effect]:
        """Query the owners, and members that may have been owners since the cursor."""
        state, cursor, message = self._state, query.cursor, query.message
        if not query.request.is_open:
            return []
        key, epoch = query.request.key, state.rings.epoch
        voter_set = self._proposer.voter_set(key)
        resized = state.resized.get(table_of_key(key), ())
        former = self._find_former_owners(cursor, table_of_key(key))
        gone = former.difference(state.rings.members)
        known, mark = Ballot(*message.known), Ballot(*message.mark)
        query.chain = VersionChain(
            VersionQuery(known, mark, epoch, voter_set, former, gone, cursor.whole - 1, resized)
        )
        nodes = former.union(voter_set.nodes)
        query.pending = {each for each in nodes if each in state.peers.up}
        if state.me in nodes:
            query.pending.add(state.me)
        query.answered.clear()
        id = self._next_id()
        self._open[id] = query
        grace_ms = RESPONSE_GRACE_MS + state.peers.round_trips.to_farthest_ms(query.pending)
        self._timers.add(now_ms + grace_ms, partial(self._on_timeout, id))
        return [
            Send(
                node,
                ReplicaVersionsRequest(
                    REPLICA_VERSIONS_REQUEST,
                    id,
                    key,
                    epoch,
                    *find_position(cursor, node),
                    message.known,
                ),
            )
            for node in sorted(query.pending)
        ]

    def _find_former_owners(self, cursor: Cursor, table: int) -> frozenset[NodeId]:
        """Return the nodes that may have logged a version that the current owners have not."""
        state, whole = self._state, cursor.whole
        resized, named = state.resized.get(table, ()), frozenset(map(node_of, cursor.numbers))
        if whole > state.rings.epoch:
            return named
        has_survivors = whole >= state.survivors_since.get(table, NUMBER_MAX)
        if has_survivors or has_same_owners(whole, state.ring_since, resized):
            return frozenset()
        # An eviction resizes a table unless each version is on a majority of the other owners.
        return named if any(until > whole for until, _ in resized) else named - state.evicted

    def _retry(self, id: int, now_ms: float) -> list[Effect]:
        query = self._open.pop(id, None)
        return [] if query is None else self._send_query(query, now_ms)

    def _respond(self, query: _PendingQuery, page: VersionPage, now_ms: float) -> list[Effect]:
        versions, upto, left = page
        response = VersionsResponse(VERSIONS_RESPONSE, query.request.id, versions, upto[:], left)
        return self._requests.answer(query.request, response, now_ms)

    def _on_timeout(self, id: int, now_ms: float) -> list[Effect]:
        """Stop waiting, unless a needed node is responsive and so probably just distant."""
        query = self._open.get(id)
        if query is None or not query.request.is_open:
            self._open.pop(id, None)
            return []
        voter_set = self._proposer.voter_set(query.request.key)
        is_needed = not (voter_set.is_quorum(query.answered) and query.chain.is_open)
        if is_needed and query.pending.difference(self._state.peers.silent):
            self._timers.add(now_ms + RESPONSE_GRACE_MS, partial(self._on_timeout, id))
            return []
        return self._settle_or_fail(id, now_ms)

    def _settle_or_fail(self, id: int, now_ms: float) -> list[Effect]:
        """Handle insufficient responses: retry after a no-op round if that can help, or fail."""
        query = self._open.pop(id, None)
        if query is None:
            return []
        voter_set = self._proposer.voter_set(query.request.key)
        reachable = voter_set.is_quorum(self._proposer.reachable(voter_set))
        if query.chain.is_open and reachable:
            retry_id = self._next_id()
            self._open[retry_id] = query
            pause_ms = query.pause_ms + self._state.peers.round_trips.longest_ms
            self._timers.add(now_ms + pause_ms, partial(self._retry, retry_id))
            query.pause_ms *= 2
            return self._settle(query.request.key, now_ms)
        failure = quorum_failure(voter_set, dict.fromkeys(sorted(query.pending), "is silent"))
        if reachable and query.chain.is_forgotten:
            failure = Failure(
                Code.CURSOR_TOO_OLD, "versions after the cursor are no longer retained"
            )
        return self._requests.fail(query.request, failure, now_ms)
