"""Finds the documents that an unreachable host cannot have extended (decision 039).

    last link to any member      end of its lease
    ────────────┼───────────────────────┼──────────────────────────▶
       generations that begin here wait │ these expire without it

Invariant: a host acknowledges an extension alone only within a lease of its last contact with
another one (`dynamo.coordination.writes.lease`). A member's time for an absence is never too early:
it starts again when the member restarts, or when another member leaves with what it knew.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from dynamo.component import Component, Handler
from dynamo.due_job import choose_interval_ms
from dynamo.errors import CorruptData
from dynamo.limits import Timing
from dynamo.messages.batch import OUTAGE_REPORT, OutageReport
from dynamo.messages.events import Broadcast, Effect
from dynamo.model.cluster_time import ClusterTime
from dynamo.model.types import Instant, NodeId
from dynamo.ports import RecordStore
from dynamo.repair.gc.expiry_view import ExpiryView
from dynamo.ring import isolation

META_NAME = "document lease"
SAVES_PER_LEASE = 12
"""A restart shortens the lease by at most the time between two saves."""


class Outage(NamedTuple):
    absent: tuple[NodeId, ...]
    """Members of one host."""
    since_ms: int
    """No other member has had a link to them since this cluster time."""
    horizon_ms: int
    """They have acknowledged no extension after this time, on any clock."""


NO_OUTAGE = Outage((), 0, -1)


class _Saved(NamedTuple):
    contact_ms: int | None = None
    agreed_scope: str = ""
    """The lease's scope, once every member has had time to learn it."""


class Outages(Component):
    """Saves this member's lease, and tracks the absence of the others."""

    def __init__(
        self,
        state: ExpiryView,
        store: RecordStore,
        timing: Timing,
        clocks: ClusterTime,
        *,
        absent_since_ms: dict[NodeId, int | None],
        wall_ms: Callable[[], int],
    ) -> None:
        """`absent_since_ms` outlives the epoch."""
        self._state, self._store, self._timing, self._clocks = state, store, timing, clocks
        self._since_ms, self._wall_ms = absent_since_ms, wall_ms
        self._others = sorted(set(state.rings.members) - {state.me})
        if not absent_since_ms.keys() <= set(self._others):
            absent_since_ms.clear()
        self._saved = _load(store)
        if clocks.contact_ms is None:
            clocks.contact_ms = self._saved.contact_ms
        self._reports: dict[NodeId, OutageReport] = {}
        self._all_linked_ms: float | None = None
        self._next_ms = 0.0
        self.current = NO_OUTAGE
        """From reports that may be outdated, so each member must still `confirm` it."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {OutageReport: self._on_report}

    def confirm(self, absent: Sequence[NodeId], since_ms: int) -> bool:
        """Return whether this member has had no link to any of these since a cluster time."""
        times = [self._since_ms.get(node) for node in absent]
        return all(each is not None and each <= since_ms for each in times)

    def deadline(self) -> float | None:
        return self._next_ms if self._others else None

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._all_linked_ms = None
        return []

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        self._next_ms, self.current = now_ms + choose_interval_ms(self._timing), NO_OUTAGE
        wall_ms = self._wall_ms()
        is_confirmed = self._clocks.source not in ("unchecked", "disputed")
        for node in self._others:
            since_ms = self._since_ms.get(node) or (wall_ms if is_confirmed else None)
            self._since_ms[node] = None if node in up else since_ms
        absent = tuple([node for node in self._others if node not in up])
        scope, hosts = isolation.find_lease_hosts(self._state.rings, self._state.protocol)
        self._save(scope, not absent, now_ms)
        if not scope or len({hosts[node] for node in absent}) != 1:
            return []
        since_ms = max([self._since_ms[node] or wall_ms for node in absent])
        if wall_ms - since_ms < isolation.LEASE_MS:
            return []
        present = tuple([node for node in self._others if node in up])
        if self._saved.agreed_scope == scope:
            self.current = self._combine_reports(present, absent, since_ms)
        return [Broadcast(present, OutageReport(OUTAGE_REPORT, absent, since_ms))]

    def _combine_reports(
        self, present: tuple[NodeId, ...], absent: tuple[NodeId, ...], since_ms: int
    ) -> Outage:
        for report in map(self._reports.get, present):
            if report is None or report.absent != absent:
                return NO_OUTAGE
            since_ms = max(since_ms, report.since_ms)
        # Two pairs of clocks may differ, and an entry's stamp may be ahead of its coordinator.
        margin_ms = 3 * self._timing.skew_ms_max
        return Outage(absent, since_ms, since_ms + isolation.LEASE_MS + margin_ms)

    def _save(self, scope: str, are_all_linked: bool, now_ms: float) -> None:
        """A host that missed the upgrade or the growth that began the lease does not obey it."""
        timing, clocks, saved = self._timing, self._clocks, self._saved
        agreed_scope = scope if scope == saved.agreed_scope else ""
        if not scope or not are_all_linked:
            self._all_linked_ms = None
        elif self._all_linked_ms is None:
            self._all_linked_ms = now_ms
        elif now_ms - self._all_linked_ms > 2 * (timing.idle_timeout_ms + timing.probe_interval_ms):
            agreed_scope = scope
        if scope and clocks.contact_ms is None:
            clocks.contact_ms = self._wall_ms()  # the first lease precedes any agreement
        moved_ms = abs((clocks.contact_ms or 0) - (saved.contact_ms or 0)) if scope else 0
        if agreed_scope != saved.agreed_scope or moved_ms > isolation.LEASE_MS / SAVES_PER_LEASE:
            self._saved = _Saved(clocks.contact_ms, agreed_scope)
            self._store.put_meta(META_NAME, msgspec.msgpack.encode(self._saved))

    def _on_report(self, source: NodeId, report: OutageReport, now: Instant) -> list[Effect]:
        if source in self._others:
            self._reports[source] = report
        return []


def _load(store: RecordStore) -> _Saved:
    """An unreadable lease counts as expired."""
    try:
        data = store.get_meta(META_NAME)
        return msgspec.msgpack.decode(data, type=_Saved) if data else _Saved()
    except (CorruptData, msgspec.DecodeError):
        return _Saved(contact_ms=0)
