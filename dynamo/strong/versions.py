"""Serves the version history of a strong item to change stream consumers.

The coordinator collects the owners' accepted values and resolves them with `chain`. A watch reports
each item once, with its highest accepted ballot (its mark). If that ballot were decided only later,
the consumer would miss the version. So the coordinator first runs a no-op Paxos round to decide it,
and then queries the owners again.

See design/strong-tables.md#every-version-of-a-strong-item.
"""

from collections.abc import Callable

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.exchanges import Ask, Exchanges, Interrupted, Pause, Reply, Steps, Task
from dynamo.messages.events import Effect, Send
from dynamo.messages.versions import (
    REPLICA_VERSIONS_REQUEST,
    VERSIONS_RESPONSE,
    ReplicaVersionsRequest,
    ReplicaVersionsResponse,
    StrongVersions,
    VersionsResponse,
)
from dynamo.model.cursor_progress import has_same_owners
from dynamo.model.cursors import NUMBER_MAX, Cursor, decode_cursor, find_position, node_of
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.strong.acceptor import Ballot
from dynamo.strong.chain import VersionChain, VersionQuery
from dynamo.strong.proposers import Proposer, quorum_failure
from dynamo.strong.requests import CoordinatorView, RequestTracker, StrongRequest

RESPONSE_GRACE_MS = 100.0
"""Wait for owners that are not strictly needed. Raising it delays changes if an owner hangs;
lowering it repeats more queries."""
SETTLE_MS = 10.0
"""Initial delay, doubling, between a no-op round and the next query. Raising it delays changes;
lowering it causes more rounds if an owner is slow."""

_FORGOTTEN = Failure(Code.CURSOR_TOO_OLD, "versions after the cursor are no longer retained")

Settle = Callable[[ItemKey, float], list[Effect]]


class VersionReader(Exchanges):
    """A part of `StrongCoordinator`, which ends the requests that time out."""

    def __init__(
        self,
        state: CoordinatorView,
        requests: RequestTracker,
        proposer: Proposer,
        next_id: Callable[[], int],
        settle: Settle,
    ) -> None:
        """`settle` starts a no-op round for an item."""
        super().__init__()
        self._state, self._requests, self._proposer = state, requests, proposer
        self._next_id, self._settle = next_id, settle

    def serve(self, request: StrongRequest, message: StrongVersions) -> Task:
        try:
            yield from self._resolve(request, message, decode_cursor(message.cursor))
        except InvalidRequest as error:
            yield from self._fail(request, Failure(Code.INVALID_REQUEST, str(error)))
        except Interrupted:
            yield from self._fail(request, Failure(Code.WRONG_RING, "the ring has changed"))

    def _resolve(self, request: StrongRequest, message: StrongVersions, cursor: Cursor) -> Task:
        pause_ms = SETTLE_MS
        while request.is_open:
            chain, silent = yield from self._query(request, message, cursor)
            if (page := chain.resolve()) is not None:
                versions, upto, left = page
                response = VersionsResponse(VERSIONS_RESPONSE, request.id, versions, upto[:], left)
                yield from self._requests.answer(request, response, self.now_ms)
                return
            voter_set = self._proposer.voter_set(request.key)
            has_quorum = voter_set.is_quorum(self._proposer.reachable(voter_set))
            if has_quorum and chain.is_open and request.is_open:
                yield from self._settle(request.key, self.now_ms)
                yield Pause(pause_ms + self._state.peers.round_trips.longest_ms)
                pause_ms *= 2
            elif has_quorum and chain.is_forgotten:
                yield from self._fail(request, _FORGOTTEN)
            else:
                causes = dict.fromkeys(silent, "is silent")
                yield from self._fail(request, quorum_failure(voter_set, causes))

    def _query(
        self, request: StrongRequest, message: StrongVersions, cursor: Cursor
    ) -> Steps[tuple[VersionChain, list[NodeId]]]:
        """Query the owners, and members that may have been owners since the cursor.

        Also return those that are silent.
        """
        state, key, epoch = self._state, request.key, self._state.rings.epoch
        voter_set = self._proposer.voter_set(key)
        resized = state.resized.get(table_of_key(key), ())
        former = self._find_former_owners(cursor, table_of_key(key))
        gone = former.difference(state.rings.members)
        known, mark = Ballot(*message.known), Ballot(*message.mark)
        chain = VersionChain(
            VersionQuery(known, mark, epoch, voter_set, former, gone, cursor.whole - 1, resized)
        )
        answered: set[NodeId] = set()

        def resolves(reply: Reply) -> bool:
            if isinstance(reply.message, ReplicaVersionsResponse):
                answered.add(reply.node)
                chain.add_response(reply.node, reply.message)
            return chain.resolve() is not None

        nodes = sorted(former.union(voter_set.nodes) & {*state.peers.up, state.me})
        ask = Ask((), RESPONSE_GRACE_MS + state.peers.round_trips.to_farthest_ms(nodes), resolves)
        head = REPLICA_VERSIONS_REQUEST, self._next_id(), key, epoch
        for node in nodes:
            position = find_position(cursor, node)
            ask.add(Send(node, ReplicaVersionsRequest(*head, *position, message.known)))
        yield ask
        # A node that is needed and responsive is probably just distant.
        while (
            request.is_open
            and chain.resolve() is None
            and not (voter_set.is_quorum(answered) and chain.is_open)
            and not state.peers.silent.issuperset(ask.list_silent())
        ):
            yield ask.extend(RESPONSE_GRACE_MS, resolves)
        return chain, ask.list_silent()

    def _fail(self, request: StrongRequest, failure: Failure) -> list[Effect]:
        return self._requests.fail(request, failure, self.now_ms)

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
