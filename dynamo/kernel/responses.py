"""Routing of replica responses to components, by the tag in the request id.

Acknowledgements of puts and records for gets are dispatched directly, because they dominate the
traffic and mypyc compiles a call to a known class into a C call.
"""

from collections.abc import Sequence
from typing import Any

from dynamo.component import Component, Decision, Handler, PacedComponent
from dynamo.coordination.reads.get import GetCoordinator
from dynamo.coordination.request_ids import DURABLE_GETS, GETS, PUTS, SHARED, TAG_MASK
from dynamo.coordination.writes.put import PutCoordinator
from dynamo.kernel.scheduler import Scheduler
from dynamo.membership.reconfiguration.manager import ReconfigurationManager
from dynamo.messages.kv import (
    ReplicaMerged,
    ReplicaRecord,
    ReplicaRefused,
    ReplicaSame,
    ReplicaStored,
)
from dynamo.model.types import Instant, NodeId
from dynamo.ports import BEHIND


class ResponseRouter:
    def __init__(
        self,
        puts: PutCoordinator,
        gets: GetCoordinator,
        foreground: Sequence[Component],
        scheduler: Scheduler,
        reconfiguration: ReconfigurationManager,
    ) -> None:
        self._puts, self._gets = puts, gets
        self._scheduler, self._reconfiguration = scheduler, reconfiguration
        self._scheduled = set(scheduler.components)
        self._by_tag: dict[int, list[Component]] = {DURABLE_GETS: [gets]}
        for component in [*foreground, *scheduler.components]:
            tag = component.tag
            if tag is not None:
                assert tag == SHARED or tag not in self._by_tag, f"tag {tag} is taken; use SHARED"
                self._by_tag.setdefault(tag, []).append(component)

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            ReplicaStored: self._route_stored,
            ReplicaMerged: self._route_merged,
            ReplicaSame: self._route_same,
            ReplicaRecord: self._route_record,
            ReplicaRefused: self._route_refused,
        }

    def _wake_recipients(self, id: int) -> list[Component]:
        recipients = self._by_tag.get(id & TAG_MASK, [])
        for component in recipients:
            if component in self._scheduled:
                self._scheduler.wake(component)
        return recipients

    def _route_stored(self, node: NodeId, message: ReplicaStored, now: Instant) -> list[Decision]:
        decisions: list[Decision] = []
        for id in message.ids:
            if id & TAG_MASK == PUTS:
                decisions += self._puts.acknowledge(node, id, now.monotonic_ms, True, message.whole)
                continue
            now_ms, whole = now.monotonic_ms, message.whole
            for each in self._wake_recipients(id):
                if isinstance(each, PacedComponent):  # a handoff sends its next records now
                    arguments = node, id, None, whole, now_ms
                    decisions += each.job.run_step(now_ms, each.acknowledged, *arguments)
                else:
                    decisions += each.acknowledged(node, id, None, whole, now_ms)
        return decisions

    def _route_merged(self, node: NodeId, message: ReplicaMerged, now: Instant) -> list[Decision]:
        if message.id & TAG_MASK == PUTS:
            self._puts.note_merged(message.id, message.record, now.wall_ms)
            return self._puts.acknowledge(node, message.id, now.monotonic_ms, False)
        decisions: list[Decision] = []
        for component in self._wake_recipients(message.id):
            decisions += component.acknowledged(
                node, message.id, message.record, True, now.monotonic_ms
            )
        return decisions

    def _route_same(self, node: NodeId, message: ReplicaSame, now: Instant) -> list[Decision]:
        if message.id & TAG_MASK == GETS:
            return self._gets.same(node, message.id, now.monotonic_ms)
        decisions: list[Decision] = []
        for component in self._wake_recipients(message.id):
            decisions += component.same(node, message.id, now.monotonic_ms)
        return decisions

    def _route_record(self, node: NodeId, message: ReplicaRecord, now: Instant) -> list[Decision]:
        if message.id & TAG_MASK == GETS:
            return self._gets.answered(node, message.id, message.record, now.monotonic_ms)
        decisions: list[Decision] = []
        for component in self._wake_recipients(message.id):
            decisions += component.answered(node, message.id, message.record, now.monotonic_ms)
        return decisions

    def _route_refused(self, node: NodeId, message: ReplicaRefused, now: Instant) -> list[Decision]:
        if message.cause == BEHIND and self._reconfiguration.adopted:
            return []  # The new epoch arrived with the refusal and will fail the request.
        decisions: list[Decision] = []
        for component in self._wake_recipients(message.id):
            decisions += component.refused(node, message.id, message.cause, now.monotonic_ms)
        return decisions
