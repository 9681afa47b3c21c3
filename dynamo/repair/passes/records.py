"""Adds the regular passes over records within a region (paper, section 4.7).

A node pulls from each local co-owner once per interval, and sooner after a link opens or a
difference is found. It skips its pass if the co-owner's has just found everything equal. A node
with large trees also pulls soon after it refuses a write, while that is still in its peers' change
index (design/repair.md#finding-missed-writes).

See design/repair.md#anti-entropy.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import Any

from dynamo.component import Handler
from dynamo.exchanges import Reply
from dynamo.messages.anti_entropy import ReadSketch, TreeSketch
from dynamo.messages.events import Broadcast, Effect, Send
from dynamo.model.types import ItemKey, NodeId
from dynamo.ports import DISK_FULL, MEMORY_FULL
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.gc.missing_values import report_collected
from dynamo.repair.passes.local import LocalPuller
from dynamo.repair.passes.puller import WAIT_MS, Puller
from dynamo.repair.passes.service import (
    INTERVALS,
    LOCAL_PACE,
    RETRY_MS,
    Agenda,
    Passes,
)
from dynamo.repair.passes.tasks import RunningPass

LONGEST_PAUSE_MS = 1000.0
"""The longest wait for writes in flight."""


class RecordPasses(Passes):
    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._local = {peer: each for peer, each in self._agendas.items() if not each.is_remote}
        self._follow_up_ms: dict[NodeId, float] = {}
        self._responder.local, self._responder.on_all_equal = self._local, self._wait_an_interval
        self._refusals, self._refusals_ms = self.metrics.replica_put_failed.count, 0.0
        """The count of refused writes, and the earliest time to act on its next rise."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            **super().handlers(),
            ReadSketch: lambda peer, ask, _: [Send(peer, self._responder.read_sketch(peer, ask))],
            TreeSketch: self.on_response,
        }

    def request_all(self) -> None:
        super().request_all()
        self._schedule_local(self._now().monotonic_ms + 1)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        trees, refusals = self.state.trees, self.metrics.replica_put_failed.count
        if refusals != self._refusals and now_ms >= self._refusals_ms:
            self._refusals, self._refusals_ms = refusals, now_ms + self._first_delay_ms
            built = filter(None, map(trees.tree, trees.names()))
            if trees.refusal() != DISK_FULL and any(tree.is_large() for tree in built):
                self._schedule_local(self._refusals_ms)
        for peer, agenda in self._local.items():
            if peer in up and agenda.linked_ms is None:
                agenda.regular_ms = now_ms + self._first_delay_ms
                self._follow_up_ms.pop(peer, None)
            agenda.regular_ms = max(agenda.regular_ms, self.backlog.own_pass_ms)
        return super().advance(up, now_ms)

    def deadline(self) -> float | None:
        due_ms = super().deadline()
        if self._refusals == self.metrics.replica_put_failed.count:
            return due_ms
        return self._refusals_ms if due_ms is None else min(due_ms, self._refusals_ms)

    def delete_collected(
        self, peer: NodeId, name: TreeName, rows: Iterable[tuple[ItemKey, bytes]]
    ) -> None:
        super().delete_collected(peer, name, rows)
        if peer in self._local and (notice := report_collected(self.state, name, rows)):
            self._forwarded.append(Broadcast((peer,), notice))

    def _schedule_local(self, due_ms: float) -> None:
        for agenda in self._local.values():
            agenda.regular_ms = min(agenda.regular_ms, due_ms)

    def _wait_an_interval(self, peer: NodeId) -> None:
        """The higher name waits slightly longer, so that one pass serves both nodes."""
        delay_ms = float(self._node.timing.exchange_interval_ms)
        delay_ms += self._first_delay_ms // 10 if peer < self._node.me else 0
        self._local[peer].regular_ms = self._now().monotonic_ms + delay_ms
        self._follow_up_ms.pop(peer, None)

    def _count_intervals(self, peer: NodeId) -> float:
        """The next local pass is scheduled when this one ends."""
        return INTERVALS if peer in self.remote else inf

    def _find_delay_ms(self, agenda: Agenda) -> float:
        if agenda.is_remote:
            return super()._find_delay_ms(agenda)
        trees = self.state.trees
        return RETRY_MS if trees.refusal() == MEMORY_FULL else WAIT_MS * bool(trees.unbuilt_count())

    def _build_puller(self, peer: NodeId, now_ms: float, in_flight_ms: float) -> Puller:
        if peer in self.remote:
            return Puller(self, peer, now_ms, in_flight_ms)
        required = {name for name, at_ms in self._local[peer].wanted.items() if at_ms}
        return LocalPuller(self, peer, now_ms, min(in_flight_ms, LONGEST_PAUSE_MS), required)

    def _match_when_durable(self, puller: Puller, names: Sequence[TreeName]) -> None:
        """A local match needs no sync: whatever rests on it is logged after the records."""
        if not isinstance(puller, LocalPuller):
            super()._match_when_durable(puller, names)
            return
        for name in puller.unproven.intersection(names):
            self.state.in_sync.record_merge(puller.peer, name, puller.began_ms)
        proven = [name for name in names if name not in puller.unproven]
        self._match(puller, proven, self._now().monotonic_ms)

    def _run(self, running: RunningPass, reply: Reply | None, now_ms: float) -> list[Effect]:
        """A full memtable ends a local pass, so that a stalled node does not decline its peers."""
        puller = running.puller
        if puller.peer in self.remote:
            self.job.pace = self.pace
            return super()._run(running, reply, now_ms)
        self.job.pace = LOCAL_PACE
        if self.state.trees.refusal() == MEMORY_FULL:
            running.has_failed = True
        return super()._run(running, reply, now_ms)

    def _end(self, running: RunningPass, now_ms: float) -> None:
        super()._end(running, now_ms)
        puller, peer = running.puller, running.puller.peer
        if (agenda := self._local.get(peer)) is None:
            return
        if agenda.regular_ms == inf and (agenda.wanted or puller.unequal):
            delay_ms = self._follow_up_ms.get(peer, self._first_delay_ms)
            agenda.regular_ms = now_ms + delay_ms
            self._follow_up_ms[peer] = min(2 * delay_ms, self._node.timing.exchange_interval_ms)
        elif agenda.regular_ms == inf:
            self._wait_an_interval(peer)
        if running.is_over():  # trees that nobody requested are left to the follow-up
            agenda.wanted = {name: at_ms for name, at_ms in agenda.wanted.items() if at_ms}
