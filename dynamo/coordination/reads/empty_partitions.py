"""Extends a page of a scan over the empty partitions that follow it.

Invariant: a partition is skipped only if as many owners as a page needs have no row of the table in
it, not even a tombstone. Reading it would then have returned nothing. If an owner does not respond
in time, the page is sent as it is.

See design/requests.md#queries-and-scans.
"""

from collections.abc import Callable, Sequence
from typing import Any

from dynamo.component import Component, Handler
from dynamo.config import TableConfig
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.messages.events import Effect, Send
from dynamo.messages.query import (
    EMPTY_CHECK,
    EMPTY_CHECK_PARTITIONS_MAX,
    EmptyCheck,
    EmptyCount,
    QueryResponse,
)
from dynamo.model.keys import table_bounds
from dynamo.model.types import Instant, NodeId, PartitionId, TableId
from dynamo.protocol import PROTOCOL_MIN, V_EMPTY_PARTITIONS

PEERS_MAX = 12
"""Nodes asked for one page. Raising it: fewer pages in large clusters, with more messages each."""
PENDING_MAX = 64
"""Pages that wait for responses. Further ones are not extended."""
OVERLAP_PARTITIONS = 4
"""How far a page is extended if another one of its client is being extended over it. A scan across
regions reads 64 partitions at once, and each would check the rest of a sparse table again."""


class _PendingPage:
    __slots__ = ("asked", "end", "first", "response", "table", "until_ms")

    def __init__(self, response: Send, table: TableId, first: int, until_ms: float) -> None:
        self.response, self.table, self.until_ms = response, table, until_ms
        self.first = self.end = first
        """The partitions from `first` to before `end` are empty, once `asked` have confirmed it."""
        self.asked: dict[NodeId, list[PartitionId]] = {}

    def covers(self, other: "_PendingPage") -> bool:
        """Return whether the same client and table have the other page within this extension."""
        is_related = (self.response.to, self.table) == (other.response.to, other.table)
        return is_related and self.first < other.first < self.end


class EmptyPartitionSkipper(Component):
    tag = SHARED

    def __init__(
        self, state: CoordinatorState, is_empty: Callable[[PartitionId, TableId], bool]
    ) -> None:
        """`is_empty` returns whether the local replica counts for reads and has no row."""
        self._state, self._is_empty = state, is_empty
        self._open: dict[int, _PendingPage] = {}

    def handlers(self) -> dict[type[Any], Handler]:
        return {EmptyCount: self._on_count}

    def precedes_empty(self, table: TableConfig, partition: PartitionId) -> bool:
        """Return whether this node has a replica of the next partition, and that is empty.

        It is False while the table is not cached, because the seek could wait for the disk.
        """
        state, following = self._state, PartitionId(partition + 1)
        if following == state.ring.partitions or state.store.prefetcher.is_active:
            return False
        return self._is_empty(following, table.id)

    def extend(
        self,
        response: Send,
        table: TableConfig,
        partition: PartitionId,
        r: int,
        now_ms: float,
        wait_ms: float,
    ) -> list[Effect]:
        """Send the last page of a partition, extended if that is possible in `wait_ms`."""
        state = self._state
        page = _PendingPage(response, table.id, partition + 1, now_ms + wait_ms)
        if len(self._open) < PENDING_MAX:
            self._plan(page, table, r, now_ms)
        if not page.asked:
            return [_build_response(page)]
        id = state.shared_ids.next()
        self._open[id] = page
        for node in page.asked:
            state.peers.record_request(node, now_ms)
        return [
            Send(node, EmptyCheck(EMPTY_CHECK, id, state.ring.epoch, table.id, tuple(partitions)))
            for node, partitions in page.asked.items()
        ]

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Effect]:
        return self._count(node, id, 0)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        return [effect for id in list(self._open) for effect in self._count(node, id, 0)]

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        return self._abandon([id for id, page in self._open.items() if page.until_ms <= now_ms])

    def fail_in_flight(self, now_ms: float) -> list[Effect]:
        return self._abandon(list(self._open))

    def deadline(self) -> float | None:
        return min((page.until_ms for page in self._open.values()), default=None)

    def _plan(self, page: _PendingPage, table: TableConfig, r: int, now_ms: float) -> None:
        """Choose a quorum for each following partition, up to the first that has a local row."""
        state, links = self._state, self._state.versions.links
        able = [
            node
            for node in state.rings.members
            if links.get(node, PROTOCOL_MIN) >= V_EMPTY_PARTITIONS
        ]
        peers = state.peers.by_preference(able, now_ms)
        is_covered = any(each.covers(page) for each in self._open.values())
        reach = OVERLAP_PARTITIONS if is_covered else EMPTY_CHECK_PARTITIONS_MAX
        last = min(state.ring.partitions, page.first + reach)
        for partition in map(PartitionId, range(page.first, last)):
            owners, quorum = state.owners(partition, table), state.quorum(partition, table, r)
            mine = [state.me] if state.me in owners else []
            if mine and not self._is_empty(partition, table.id):
                return
            chosen = quorum.choose(mine, [node for node in peers if node in owners])
            if chosen is None or len({*page.asked, *chosen}) > PEERS_MAX:
                return
            readers = [state.me, *chosen] if state.me in owners else chosen
            if not state.freshness.suffice(readers, state.rings, table, r):
                return
            for node in chosen:
                page.asked.setdefault(node, []).append(partition)
            page.end = partition + 1

    def _on_count(self, source: NodeId, message: EmptyCount, now: Instant) -> list[Effect]:
        return self._count(source, message.id, message.empty)

    def _count(self, node: NodeId, id: int, empty: int) -> list[Effect]:
        page = self._open.get(id)
        if page is None or node not in page.asked:
            return []
        page.end = min([page.end, *page.asked.pop(node)[empty : empty + 1]])
        return [] if page.asked else [_build_response(self._open.pop(id))]

    def _abandon(self, ids: Sequence[int]) -> list[Effect]:
        return [self._open.pop(id).response for id in ids]


def _build_response(page: _PendingPage) -> Send:
    """End the page at the start of the last empty partition, as protocol 9 clients can follow."""
    to, response = page.response
    if page.end == page.first:
        return page.response
    assert isinstance(response, QueryResponse), "only a page can be extended"
    upto, _ = table_bounds(PartitionId(page.end - 1), page.table)
    return Send(to, response._replace(upto=upto))
