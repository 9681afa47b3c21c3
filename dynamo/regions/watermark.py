"""Computes and spreads the watermarks between regions (design/regions.md#watermarks-and-lag).

Invariant: every write acknowledged in this region before the *outgoing* watermark for another one
has been stored on W disks there. It rises to

- the oldest mark of this region's members. A member's mark is the time of the oldest write in its
  backlog, or the present; it has none while its backlog is incomplete;
- the start of a completed catch-up.

A member that is away is *excused* from the first rule after a catch-up without it, for as long as
no source of that catch-up has a link to it: it cannot reach W copies, so it acknowledges nothing.

Both shortcuts assume W surviving copies, which a smaller W or a lost disk breaks. The *bound*,
whose age is the lag, takes neither: it needs every member's mark, and catch-ups from all members.

Each node sends its outgoing times to the other region's members in turn, which share them.
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgpack

from dynamo.component import Component, Decision, Handler
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast, Send
from dynamo.messages.shipping import (
    SHIPPING_REPORT,
    WATERMARK,
    CatchUpResponse,
    ShippingReport,
    Watermark,
)
from dynamo.model.types import Instant, NodeId
from dynamo.model.watermarks import HeldHints, Watermarks
from dynamo.model.workers import count_nodes
from dynamo.regions.catch_up import CatchUp, count_dispensable
from dynamo.regions.outbox import Backlog, Outbox
from dynamo.regions.state import RegionState

REPORT_INTERVAL_MS = 200.0
"""Raising it adds up to three times as much to the lag; lowering it adds idle traffic."""
AWAY_AFTER_MS = 1000.0
"""How long a member is unlinked before a catch-up runs without it. Raising it lets the lag grow
further; lowering it starts anti-entropy after a mere reconnect."""
STALLED_AFTER_MS = 2000
"""A watermark that stops at this age is saved, so that a restart during the outage finds it."""
SAVED = ("watermarks", "watermark bounds")
"""Metadata names of the incoming watermarks and bounds."""


class _Excuse(NamedTuple):
    """Members that were away at the start of a catch-up."""

    nodes: frozenset[NodeId]
    periods: frozenset[tuple[NodeId, NodeId, int]]
    """(source, one of `nodes`, the source's period without a link to it), for every pair."""


_NO_EXCUSE = _Excuse(frozenset(), frozenset())


@dataclass(slots=True, eq=False)
class _Outgoing:
    """The progress towards one other region."""

    backlog: Backlog
    members: list[NodeId]
    watermark_ms: int = 0
    bound_ms: int = 0
    catch_up: CatchUp | None = None
    excuse: _Excuse = _NO_EXCUSE
    next_excuse: _Excuse = _NO_EXCUSE
    """`next_excuse` applies once `catch_up` is complete."""


class NodeFacts(NamedTuple):
    """What `WatermarkService` asks the rest of the node."""

    now: Callable[[], Instant]
    earliest_wall_ms: Callable[[], int]
    """The time on the slowest known clock."""
    skew_ms_max: int
    epoch: Callable[[], int]
    is_rebuilding: Callable[[], bool]
    list_hinted: Callable[[], Collection[NodeId]]
    """The owners for which this node may hold hints."""
    next_id: Callable[[], int]


class WatermarkService(Component):
    """Exchanges reports and watermarks, and starts catch-ups."""

    def __init__(
        self,
        state: RegionState,
        outbox: Outbox,
        incoming: Watermarks,
        bounds: Watermarks,
        held_hints: dict[NodeId, HeldHints],
        node: NodeFacts,
    ) -> None:
        self._state, self._incoming, self._node = state, incoming, node
        self._bounds, self._held_hints = bounds, held_hints
        self._members = state.list_members(state.region.name)
        self._outgoing = [
            _Outgoing(backlog, state.list_members(name))
            for name, backlog in outbox.backlogs.items()
        ]
        self._reports: dict[NodeId, ShippingReport] = {}
        """The latest of each member, this node included, from this base epoch."""
        self._unlinked_ms: dict[NodeId, float] = {}
        """When each member's link last closed, or was first seen to be closed."""
        self._due_ms = 0.0
        self._turn = self._members.index(state.me)
        self._kept = dict(zip(SAVED, (incoming, bounds), strict=True))
        self._saved: dict[str, dict[str, int]] = {meta: {} for meta in SAVED}
        for meta, marks in self._kept.items():
            with suppress(CorruptData):
                self._saved[meta] = msgpack.unpackb(state.store.get_meta(meta) or b"\x80")
            for name, at_ms in self._saved[meta].items():
                marks.advance(name, at_ms)

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            ShippingReport: self._on_report,
            Watermark: self._on_watermark,
            CatchUpResponse: self._on_catch_up_response,
        }

    def deadline(self) -> float | None:
        return self._due_ms if self._outgoing else None

    def advance(self, up: set[NodeId], now_ms: float) -> Sequence[Decision]:
        if now_ms < self._due_ms or not self._outgoing:
            return []
        self._due_ms, self._turn = now_ms + REPORT_INTERVAL_MS, self._turn + 1
        latest_ms = self._node.now().wall_ms + self._node.skew_ms_max
        self._incoming.discard_after(latest_ms)
        self._bounds.discard_after(latest_ms)
        report = self._build_report(now_ms)
        self._keep_report(self._state.me, report)
        decisions: list[Decision] = [Broadcast(tuple(self._select_linked(self._members)), report)]
        for outgoing in self._outgoing:
            if outgoing.watermark_ms > latest_ms:
                outgoing.watermark_ms = outgoing.bound_ms = 0
            decisions += self._advance_region(outgoing, now_ms)
        self._save_stalled()
        return decisions

    def lost(self, node: NodeId, reason: str, now_ms: float) -> Sequence[Decision]:
        if node in self._members:
            self._unlinked_ms[node] = now_ms
        for outgoing in self._outgoing:
            if outgoing.catch_up is not None and node in outgoing.catch_up.sources:
                outgoing.catch_up = None
        return []

    def status(self, now_ms: float) -> dict[str, Any]:
        wall_ms, regions = self._node.now().wall_ms, {}
        for outgoing in self._outgoing:
            bound_ms = self._bounds.by_region[outgoing.backlog.name]
            regions[outgoing.backlog.name] = {
                "lag_ms": max(wall_ms - bound_ms, 0),
                "watermark_ms": bound_ms,
                "unshipped": len(outgoing.backlog),
                "waits_for": self._list_awaited(outgoing),
            }
        return {"regions": regions}

    def _on_report(self, node: NodeId, report: ShippingReport, now: Instant) -> Sequence[Decision]:
        if node in self._members:
            for name, watermark_ms in report.received:
                self._receive(self._incoming, name, watermark_ms, now)
            for name, bound_ms in report.received_bounds:
                self._receive(self._bounds, name, bound_ms, now)
            if report.epoch == self._node.epoch():
                self._keep_report(node, report)
        return []

    def _keep_report(self, node: NodeId, report: ShippingReport) -> None:
        self._reports[node] = report
        self._held_hints[node] = HeldHints(report.at_ms, report.hinted)

    def _on_watermark(self, node: NodeId, message: Watermark, now: Instant) -> Sequence[Decision]:
        if (region := self._state.rings.region_of(node)) is not None:
            self._receive(self._incoming, region.name, message.watermark_ms, now)
            self._receive(self._bounds, region.name, message.bound_ms, now)
        return []

    def _receive(self, marks: Watermarks, region: str, at_ms: int, now: Instant) -> None:
        """Ignore a time far ahead of this node's clock, by which the lag would seem to be zero."""
        if at_ms <= now.wall_ms + self._node.skew_ms_max:
            marks.advance(region, at_ms)

    def _on_catch_up_response(
        self, node: NodeId, response: CatchUpResponse, now: Instant
    ) -> Sequence[Decision]:
        for outgoing in self._outgoing:
            catch_up = outgoing.catch_up
            if catch_up is None or catch_up.id != response.id:
                continue
            if not catch_up.record_response(node):
                return catch_up.send_requests(self._node.epoch(), now.monotonic_ms)
            outgoing.catch_up = None
            if self._count_others(catch_up.sources) <= self._count_dispensable(outgoing):
                outgoing.watermark_ms = max(outgoing.watermark_ms, catch_up.started_wall_ms)
                outgoing.backlog.is_complete |= outgoing.backlog.losses == catch_up.losses
                outgoing.excuse = outgoing.next_excuse
            if len(catch_up.sources) == len(self._members):
                outgoing.bound_ms = max(outgoing.bound_ms, catch_up.started_wall_ms)
                outgoing.backlog.is_proven |= outgoing.backlog.losses == catch_up.losses
        return []

    def _build_report(self, now_ms: float) -> ShippingReport:
        wall_ms, shipped, bounds = self._node.earliest_wall_ms(), [], []
        for outgoing in self._outgoing:
            backlog = outgoing.backlog
            backlog.expire(now_ms)
            mark_ms = int(wall_ms - max(now_ms - backlog.oldest_ms(), 0.0)) - 1
            shipped.append((backlog.name, mark_ms if backlog.is_complete else 0))
            bounds.append((backlog.name, mark_ms if backlog.is_proven else 0))
        unlinked = [
            (node, int(1000 * self._unlinked_ms.setdefault(node, now_ms)))
            for node in self._list_away()
        ]
        return ShippingReport(
            SHIPPING_REPORT,
            self._node.epoch(),
            tuple(shipped),
            tuple(self._incoming.by_region.items()),
            tuple(bounds),
            tuple(self._bounds.by_region.items()),
            tuple(unlinked),
            self._node.is_rebuilding(),
            wall_ms,
            tuple(self._node.list_hinted()),
        )

    def _advance_region(self, outgoing: _Outgoing, now_ms: float) -> list[Decision]:
        """Raise and send the outgoing watermark, and run a catch-up if it needs one."""
        if not self._is_valid(outgoing.excuse, outgoing):
            outgoing.excuse = _NO_EXCUSE
        outgoing.watermark_ms = max(outgoing.watermark_ms, min(self._list_marks(outgoing).values()))
        outgoing.bound_ms = max(outgoing.bound_ms, min(self._list_bounds(outgoing).values()))
        decisions: list[Decision] = []
        if outgoing.watermark_ms and (linked := self._select_linked(outgoing.members)):
            message = Watermark(WATERMARK, outgoing.watermark_ms, outgoing.bound_ms)
            decisions.append(Send(linked[self._turn % len(linked)], message))
        if outgoing.catch_up is None:
            self._start_catch_up(outgoing, now_ms)
        if outgoing.catch_up is not None:
            decisions += outgoing.catch_up.send_requests(self._node.epoch(), now_ms)
        return decisions

    def _list_marks(self, outgoing: _Outgoing) -> dict[NodeId, int]:
        """Return the marks of the members that are not excused."""
        marks = dict.fromkeys([n for n in self._members if n not in outgoing.excuse.nodes], 0)
        for node, report in self._reports.items():
            if node in marks:
                marks[node] = dict(report.shipped).get(outgoing.backlog.name, 0)
        return marks

    def _list_bounds(self, outgoing: _Outgoing) -> dict[NodeId, int]:
        name, bounds = outgoing.backlog.name, dict.fromkeys(self._members, 0)
        return bounds | {n: dict(r.shipped_bounds).get(name, 0) for n, r in self._reports.items()}

    def _start_catch_up(self, outgoing: _Outgoing, now_ms: float) -> None:
        """Start one to complete or prove the backlog, or to excuse the members that are away."""
        away, dispensable = self._list_away(), self._count_dispensable(outgoing)
        if count_nodes(away) > dispensable or (outgoing.backlog.is_proven and not away):
            return
        present = [node for node in self._members if node not in away]
        sources = [
            n for n in present if n not in self._reports or not self._reports[n].is_rebuilding
        ]
        if not sources or self._count_others(sources) > dispensable:
            sources = present
        periods = frozenset(each for each in self._list_periods(sources) if each[1] in away)
        is_cut_off = len(periods) == len(sources) * len(away)
        excuse = _Excuse(frozenset(away), periods) if is_cut_off else _NO_EXCUSE
        is_recent = any(now_ms - self._unlinked_ms[node] < AWAY_AFTER_MS for node in away)
        is_covered = outgoing.backlog.is_complete and excuse.nodes <= outgoing.excuse.nodes
        if is_recent or (is_covered and len(sources) < len(self._members)):
            return
        outgoing.next_excuse = excuse
        outgoing.catch_up = CatchUp(
            self._state,
            outgoing.backlog,
            tuple(sources),
            self._node.next_id,
            self._node.earliest_wall_ms() - 1,
        )

    def _is_valid(self, excuse: _Excuse, outgoing: _Outgoing) -> bool:
        """Return whether no source has had a link to an excused member, as of its latest mark."""
        if not excuse.nodes:
            return True
        sources = {source for source, _, _ in excuse.periods}
        is_tolerated = self._count_others(sources) <= self._count_dispensable(outgoing)
        return is_tolerated and excuse.periods <= self._list_periods(sources)

    def _list_periods(self, sources: Collection[NodeId]) -> set[tuple[NodeId, NodeId, int]]:
        return {
            (source, node, period)
            for source, report in self._reports.items()
            if source in sources
            for node, period in report.unlinked
        }

    def _list_awaited(self, outgoing: _Outgoing) -> list[NodeId]:
        """Return the nodes that keep the outgoing bound from advancing."""
        if outgoing.catch_up is not None:
            return sorted({*outgoing.catch_up.pending, *self._list_away()})
        stalled_ms = self._node.now().wall_ms - STALLED_AFTER_MS
        return [node for node, at_ms in self._list_bounds(outgoing).items() if at_ms < stalled_ms]

    def _list_away(self) -> list[NodeId]:
        state = self._state
        return [node for node in self._members if node != state.me and node not in state.up]

    def _select_linked(self, nodes: list[NodeId]) -> list[NodeId]:
        return [node for node in nodes if node in self._state.up]

    def _count_others(self, sources: Collection[NodeId]) -> int:
        """Count the nodes with a worker that is no source: each has at most one of W copies."""
        return count_nodes({*self._members}.difference(sources))

    def _count_dispensable(self, outgoing: _Outgoing) -> int:
        return count_dispensable(self._state, outgoing.backlog.slot)

    def _save_stalled(self) -> None:
        stalled_ms = self._node.now().wall_ms - STALLED_AFTER_MS
        for meta, marks in self._kept.items():
            stalled = {name: at for name, at in marks.by_region.items() if 0 < at < stalled_ms}
            if not stalled.items() <= self._saved[meta].items():
                self._saved[meta] |= stalled
                self._state.store.put_meta(meta, msgpack.packb(self._saved[meta]))
