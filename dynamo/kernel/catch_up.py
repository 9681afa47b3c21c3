"""Decides in which tables this node is catching up (design/requests.md#catching-up).

An acknowledged write is on W owners, so a node that has merged the data of all but W - 1 co-owners
has it. A merge counts if it began after their link opened, and after the last write that this node
may have missed. The verdict only orders reads: no guarantee depends on it.

With fallback nodes, a write may be on one owner alone. W then counts as half of N at most, and a
node that lost that many co-owners at the same time must merge the data of each of them.
"""

from collections.abc import Mapping
from typing import Any

from dynamo.component import Component, Decision, Handler
from dynamo.config import TableConfig
from dynamo.coordination.state import CoordinatorState
from dynamo.membership.swim.peer_health import PeerView
from dynamo.membership.swim.service import SwimService
from dynamo.messages.catch_up import CatchUpNotice, CatchUpWatch
from dynamo.messages.events import Send, Source
from dynamo.model.types import Instant, NodeId, TableId
from dynamo.repair.copies import CopyStatus

AFTER_PAUSE_MS = 500.0
"""The time that a node needs after a pause to read its links' backlog, or to find them closed."""


class CatchUpMonitor(Component):
    """It must precede SWIM in the scheduler, to see a peer's state from before its link opened."""

    def __init__(
        self,
        state: CoordinatorState,
        copies: CopyStatus,
        swim: SwimService,
        previous: CatchUpMonitor | None,
    ) -> None:
        self._state, self._swim = state, swim
        self._ledgers = {False: copies.records, True: copies.registers}
        """By whether a table is strong."""
        self._doubted_ms: dict[NodeId, float] = previous._doubted_ms if previous else {}
        """By linked peer, the time after which a merge must begin."""
        self._merged_ms: dict[tuple[NodeId, bool], float] = (
            previous._hand_over() if previous else {}
        )
        self._bypassed_ms: dict[bool, dict[NodeId, float]] = (
            previous._bypassed_ms if previous else {False: {}, True: {}}
        )
        """By ledger, until when each unmerged peer may have served writes without this node."""
        self._witnesses: dict[NodeId, set[NodeId]] = previous._witnesses if previous else {}
        """For each peer not merged since it was away, the peers that have stayed linked."""
        is_first_run = previous is None and state.identity.boot_count == 1
        self._unmet: set[NodeId] = set(state.rings.members) if is_first_run else set()
        """The co-founders that have yet to link. A new cluster has no writes to miss."""
        self._co_owners: dict[int, set[frozenset[NodeId]]] = {}
        """The distinct sets, by placement."""
        self._groups: dict[tuple[bool, bool, int, int], list[TableConfig]] = {}
        """The tables that share a verdict."""
        self.tables_changed()
        state.freshness.find_own = self.find_tables

    def handlers(self) -> dict[type[Any], Handler]:
        return {CatchUpWatch: self._on_watch, CatchUpNotice: self._on_notice}

    def tables_changed(self) -> None:
        self._groups, self._state.freshness.check_ms = {}, 0.0
        rings = self._state.rings
        for table in self._state.tables.values():
            if rings.count_current_needed(table, 1):
                group = table.is_strong, rings.has_fallbacks(table), table.serving, table.w
                self._groups.setdefault(group, []).append(table)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        """Having no deadline, this runs only when a link opens or the epoch begins."""
        views = self._swim.views()
        for peer in sorted(up - self._doubted_ms.keys()):
            self._doubted_ms[peer], self._state.freshness.check_ms = now_ms, 0.0
            was = views[peer].state if peer in views else ""
            if peer in self._unmet and was != "dead":
                self._merged_ms |= {(peer, is_strong): now_ms for is_strong in self._ledgers}
                continue
            self._witnesses.setdefault(peer, set())
            if was == "alive" and peer not in self._state.peers.remote:
                for bypassed_ms in self._bypassed_ms.values():
                    bypassed_ms[peer] = now_ms
        self._unmet -= up
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        was_merged = node in self._doubted_ms and self._has_merged(node, False)
        self._doubted_ms.pop(node, None)
        if was_merged:
            self._witnesses[node] = set(self._doubted_ms)
        for witnesses in self._witnesses.values():
            witnesses.discard(node)
        self._state.freshness.forget(node)
        return []

    def client_disconnected(self, client: int) -> None:
        self._state.freshness.forget(client)

    def find_tables(self, now_ms: float) -> frozenset[TableId]:
        """Return the tables in which this node may lack acknowledged writes."""
        was_paused = now_ms - self._swim.find_resumed_ms(now_ms) < AFTER_PAUSE_MS
        views = self._swim.views()
        return frozenset(
            table.id
            for tables in self._groups.values()
            if was_paused or self._is_behind(tables[0], views)
            for table in tables
        )

    def _is_behind(self, table: TableConfig, views: Mapping[NodeId, PeerView]) -> bool:
        peers = self._state.peers
        reached = self._doubted_ms.keys() - peers.silent
        # Sorted, because one peer's merge changes the verdict on the next, and seeds must repeat.
        unmerged = {peer for peer in sorted(reached) if not self._has_merged(peer, table.is_strong)}
        if not unmerged and reached >= views.keys():
            return False
        # These serve writes, which they cannot send here.
        bypassing = {at for at, view in views.items() if view.state == "alive" and not view.reached}
        has_fallbacks = self._state.rings.has_fallbacks(table)
        holders = min(table.w, (table.n + 1) // 2) if has_fallbacks else table.w
        for others in self._list_co_owners(table.serving):
            absent, pending = others - reached, others & unmerged
            away = absent | pending
            for peer in pending if has_fallbacks else ():
                away |= others - self._witnesses.get(peer, others)
            # Owners that a majority cannot reach are taken to be down, and to accept no writes.
            is_in_doubt = bool(pending) or 2 * len(absent) > len(others)
            if absent & bypassing or (is_in_doubt and len(away) >= holders):
                return True
        return False

    def _has_merged(self, peer: NodeId, is_strong: bool) -> bool:
        ledger, bypassed_ms = self._ledgers[is_strong], self._bypassed_ms[is_strong]
        since_ms = max(self._doubted_ms[peer], ledger.last_missed_ms, *bypassed_ms.values())
        if self._merged_ms.get((peer, is_strong), -1.0) < since_ms:
            if not ledger.has_merged_all(peer, since_ms):
                return False
            self._merged_ms[peer, is_strong] = since_ms
            bypassed_ms.pop(peer, None)  # a coordinator has the writes that it coordinated
            if not is_strong:
                self._witnesses.pop(peer, None)
        return True

    def _hand_over(self) -> dict[tuple[NodeId, bool], float]:
        """Return the merges that still count, because the next epoch's ledgers start empty."""
        pairs = [(peer, is_strong) for peer in self._doubted_ms for is_strong in self._ledgers]
        return {pair: self._merged_ms[pair] for pair in pairs if self._has_merged(*pair)}

    def _list_co_owners(self, placement: int) -> set[frozenset[NodeId]]:
        if placement not in self._co_owners:
            ring, me = self._state.ring, self._state.me
            self._co_owners[placement] = {
                frozenset(ring.preference_list(partition, placement)) - {me}
                for partition in ring.primaries_of(me, placement)
            }
        return self._co_owners[placement]

    def _on_watch(self, source: Source, message: CatchUpWatch, now: Instant) -> list[Send]:
        return self._state.freshness.add_watcher(source, now.monotonic_ms)

    def _on_notice(self, source: NodeId, message: CatchUpNotice, now: Instant) -> list[Send]:
        self._state.freshness.record(source, frozenset(message.tables))
        return []
