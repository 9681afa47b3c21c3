"""Extends a page of a scan over the empty partitions that follow it.

Invariant: a partition is skipped only if as many owners as a page needs have no row of the table in
it, not even a tombstone. Reading it would then have returned nothing. If an owner does not respond
in time, the page is sent as it is.

See design/requests.md#queries-and-scans.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from dynamo.component import Decision, Handler
from dynamo.config import TableConfig
from dynamo.coordination.request_ids import SHARED
from dynamo.coordination.state import CoordinatorState
from dynamo.exchanges import Ask, Exchanges, Interrupted, Reply, Task
from dynamo.messages.events import Send, Source
from dynamo.messages.query import (
    EMPTY_CHECK,
    EMPTY_CHECK_PARTITIONS_MAX,
    EmptyCheck,
    EmptyCount,
    QueryResponse,
)
from dynamo.model.keys import table_bounds
from dynamo.model.types import NodeId, PartitionId, TableId

PEERS_MAX = 12
"""Nodes asked for one page. Raising it: fewer pages in large clusters, with more messages each."""
PENDING_MAX = 64
"""Pages that wait for responses. Further ones are not extended."""
OVERLAP_PARTITIONS = 4
"""How far a page is extended if another one of its client is being extended over it. A scan across
regions reads 64 partitions at once, and each would check the rest of a sparse table again."""


@dataclass(slots=True, eq=False)
class _Extension:
    """The partitions from `first` to before `end` are empty, once `asked` have confirmed it."""

    client: Source
    table: TableId
    first: int
    end: int
    asked: dict[NodeId, list[PartitionId]]

    def covers(self, other: _Extension) -> bool:
        """Return whether the same client and table have the other page within this extension."""
        is_related = (self.client, self.table) == (other.client, other.table)
        return is_related and self.first < other.first < self.end


class EmptyPartitionSkipper(Exchanges):
    tag = SHARED

    def __init__(
        self, state: CoordinatorState, is_empty: Callable[[PartitionId, TableId], bool]
    ) -> None:
        """`is_empty` returns whether the local replica counts for reads and has no row."""
        super().__init__()
        self._state, self._is_empty = state, is_empty
        self._open: list[_Extension] = []

    def handlers(self) -> dict[type[Any], Handler]:
        return {EmptyCount: self.on_response}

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
    ) -> list[Decision]:
        """Send the last page of a partition, extended if that is possible in `wait_ms`."""
        page = _Extension(response.to, table.id, partition + 1, partition + 1, {})
        if len(self._open) < PENDING_MAX:
            self._plan(page, table, r, now_ms)
        return self.start(self._confirm(page, response, wait_ms), now_ms)

    def _confirm(self, page: _Extension, response: Send, wait_ms: float) -> Task:
        state, ask = self._state, Ask((), wait_ms)
        head = EMPTY_CHECK, state.shared_ids.next(), state.ring.epoch, page.table
        for node, partitions in page.asked.items():
            state.peers.record_request(node, self.now_ms)
            ask.add(Send(node, EmptyCheck(*head, tuple(partitions))))
        self._open.append(page)
        with suppress(Interrupted):
            yield ask
        self._open.remove(page)
        for reply in ask.replies:
            empty = _count_empty(reply)
            page.end = min([page.end, *page.asked[reply.node][empty : empty + 1]])
        yield response if ask.pending or page.end == page.first else _end_page(response, page)

    def _plan(self, page: _Extension, table: TableConfig, r: int, now_ms: float) -> None:
        """Choose a quorum for each following partition, up to the first that has a local row."""
        state = self._state
        peers = state.peers.by_preference(list(state.rings.members), now_ms)
        is_covered = any(each.covers(page) for each in self._open)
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


def _count_empty(reply: Reply) -> int:
    return reply.message.empty if isinstance(reply.message, EmptyCount) else 0


def _end_page(response: Send, page: _Extension) -> Send:
    """End the page at the start of the last empty partition, where the client resumes."""
    assert isinstance(response.message, QueryResponse), "only a page can be extended"
    upto, _ = table_bounds(PartitionId(page.end - 1), page.table)
    return Send(response.to, response.message._replace(upto=upto))
