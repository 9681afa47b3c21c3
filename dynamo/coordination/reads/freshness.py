"""Keeps reads from relying on an owner that is catching up (design/requests.md#catching-up).

A read is *partial* if an acknowledged write can have bypassed all of its R owners.

Invariant: a partial read ends once as many current owners have answered as
`Rings.count_current_needed` requires. If no further owner answers in time, any R answers suffice.
"""

from collections.abc import Callable, Sequence
from typing import Final

from dynamo.config import TableConfig
from dynamo.coordination.peers import Peers
from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.messages.catch_up import CATCH_UP_NOTICE, CATCH_UP_WATCH, CatchUpNotice, CatchUpWatch
from dynamo.messages.events import Send, Source
from dynamo.model.types import NodeId, TableId
from dynamo.ring.joint import Rings

CHECK_INTERVAL_MS: Final = 50.0
"""How long a node's verdict on itself is reused. Lowering it costs CPU time while it catches up."""
WAIT_SHARE: Final = 0.4
"""The part of its timeout for which a read that has R answers waits for a current owner."""


class Freshness:
    """Which nodes are catching up, and who is told about this one. Outlives epochs."""

    def __init__(self, me: NodeId, peers: Peers) -> None:
        self._me, self._peers = me, peers
        self.behind: dict[NodeId, frozenset[TableId]] = {}
        """The tables in which this node and the watched peers are catching up. No set is empty."""
        self.watchers: dict[Source, None] = {}
        self.check_ms = 0.0
        """When `refresh` is next due."""
        self.find_own: Callable[[float], frozenset[TableId]]
        self._watched: set[NodeId] = set()

    def refresh(self, now_ms: float) -> list[Send]:
        """Update this node's own entry if that is due, and notify the watchers of a change."""
        if now_ms < self.check_ms:
            return []
        self.check_ms, before = now_ms + CHECK_INTERVAL_MS, self.behind.get(self._me)
        self.record(self._me, self.find_own(now_ms))
        return [] if self.behind.get(self._me) == before else [*map(self._notify, self.watchers)]

    def record(self, node: NodeId, tables: frozenset[TableId]) -> None:
        if tables:
            self.behind[node] = tables
        else:
            self.behind.pop(node, None)

    def add_watcher(self, source: Source, now_ms: float) -> list[Send]:
        notices = self.refresh(now_ms)
        self.watchers[source] = None
        return [*notices, self._notify(source)] if self._me in self.behind else notices

    def watch(self, nodes: Sequence[NodeId]) -> list[Send]:
        """Return the messages that must precede a partial read from these linked peers."""
        new = [node for node in nodes if node not in self._watched and node in self._peers.up]
        self._watched.update(new)
        return [Send(node, CatchUpWatch(CATCH_UP_WATCH, 0)) for node in new]

    def forget(self, source: Source) -> None:
        """Drop the state of a closed link."""
        self.watchers.pop(source, None)
        if not isinstance(source, int):
            self._watched.discard(source)
            self.behind.pop(source, None)

    def is_behind(self, node: NodeId, table: TableId) -> bool:
        return table in self.behind.get(node, ())

    def needs_peers(self, table: TableId, current_needed: int) -> bool:
        """Return whether a read with a local copy depends on the state of other owners."""
        return current_needed > 1 or self.is_behind(self._me, table)

    def prefer_current(self, nodes: list[NodeId], table: TableId, now_ms: float) -> None:
        """Move the nodes that are catching up to the end, but ahead of unresponsive ones."""
        if self.behind:
            nodes.sort(
                key=lambda at: (self._peers.is_overdue(at, now_ms), self.is_behind(at, table))
            )

    def suffice(self, nodes: Sequence[NodeId], rings: Rings, table: TableConfig, r: int) -> bool:
        """Return whether a read may end with the answers of these nodes, which are at least R."""
        if not self.behind:
            return True
        current = [node for node in nodes if not self.is_behind(node, table.id)]
        return len(current) >= min(r, rings.count_current_needed(table, len(nodes)))

    def plan_extension(
        self,
        read: QuorumRead,
        candidates: list[NodeId],
        rings: Rings,
        table: TableConfig,
        r: int,
        now_ms: float,
    ) -> int | None:
        """For a read with R answers, return how many candidates to ask, or None to respond."""
        if self.suffice([node for node, _ in read.answers], rings, table, r):
            return None
        if not all(self._peers.is_overdue(node, now_ms) for node in read.pending):
            return 0
        self.prefer_current(candidates, table.id, now_ms)
        return 1 if candidates and not self._peers.is_overdue(candidates[0], now_ms) else None

    def _notify(self, watcher: Source) -> Send:
        tables = tuple(sorted(self.behind.get(self._me, ())))
        return Send(watcher, CatchUpNotice(CATCH_UP_NOTICE, 0, tables))
