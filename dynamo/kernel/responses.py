"""Answers of replicas, for whichever machine waits for them: an id's lowest bits name it.

ReplicaStored, ReplicaMerged ─▶ acknowledged ─┐  tag   ┌─ puts · outcomes · a background part
ReplicaRecord, ReplicaSame ───▶ answered ─────┼───────▶┼─ gets · outcomes · repairs · a part
ReplicaRefused ───────────────▶ refused ──────┘        └─ any of them
"""

from typing import Any

from dynamo.component import ComponentSet
from dynamo.coordination.decisions import (
    DURABLE_GETS,
    OUTCOMES,
    PUTS,
    READS,
    REPAIRS,
    TAG_MASK,
    Decision,
)
from dynamo.coordination.reads.get import GetCoordinator
from dynamo.coordination.reads.read_repair import ReadRepair
from dynamo.coordination.writes.outcomes import OutcomeCoordinator
from dynamo.coordination.writes.put import PutCoordinator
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
    """Whom an answer is for."""

    def __init__(
        self,
        puts: PutCoordinator,
        gets: GetCoordinator,
        outcomes: OutcomeCoordinator,
        repairs: ReadRepair,
        background: ComponentSet,
        reconfiguration: ReconfigurationManager | None,
    ) -> None:
        self._puts, self._gets, self._outcomes = puts, gets, outcomes
        self._repairs, self._background, self._reconfiguration = (
            repairs,
            background,
            reconfiguration,
        )

    def handlers(self) -> dict[type[Any], Any]:
        """Who takes which message: (source, message, now) -> decisions."""
        return {
            ReplicaStored: self._stored,
            ReplicaMerged: self._merged,
            ReplicaSame: self._same,
            ReplicaRecord: self._record,
            ReplicaRefused: self._refused,
        }

    def _same(self, source: NodeId, message: ReplicaSame, now: Instant) -> list[Decision]:
        if (part := self._background.answering(message.id & TAG_MASK)) is not None:
            return part.same(source, message.id, now.monotonic_ms)
        return self._gets.answer(source, message.id, None, True, now.monotonic_ms)

    def _record(self, source: NodeId, message: ReplicaRecord, now: Instant) -> list[Decision]:
        return self._answered(source, message.id, message.record, now)

    def _stored(self, source: NodeId, message: ReplicaStored, now: Instant) -> list[Decision]:
        decisions: list[Decision] = []
        for id in message.ids:
            decisions += self._acknowledged(source, id, None, message.whole, now)
        return decisions

    def _merged(self, source: NodeId, message: ReplicaMerged, now: Instant) -> list[Decision]:
        return self._acknowledged(source, message.id, message.record, True, now)

    def _acknowledged(
        self, node: NodeId, id: int, record: bytes | None, whole: bool, now: Instant
    ) -> list[Decision]:
        """A durable copy, counted by whoever waits for it."""
        tag = id & TAG_MASK
        if tag == PUTS:
            if record is not None:
                self._puts.note_merged(id, record, now.wall_ms)
            return self._puts.acknowledge(node, id, now.monotonic_ms, record is None, whole)
        if tag == OUTCOMES:
            return self._outcomes.acknowledge(node, id, record, now.monotonic_ms)
        if tag == DURABLE_GETS:
            return self._gets.acknowledge(node, id, now.monotonic_ms)
        if (part := self._background.answering(tag)) is not None:
            return part.acknowledged(node, id, record, whole, now.monotonic_ms)
        return []

    def _answered(
        self, node: NodeId, id: int, record: bytes | None, now: Instant
    ) -> list[Decision]:
        """A replica's record, for whoever asked."""
        tag = id & TAG_MASK
        if tag in READS:
            return self._gets.answer(node, id, record, False, now.monotonic_ms)
        if tag == OUTCOMES:
            return self._outcomes.answer(node, id, record, now.monotonic_ms)
        if (part := self._background.answering(tag)) is not None:
            return part.answered(node, id, record, now.monotonic_ms)
        return self._repairs.answer(node, id, record) if tag == REPAIRS else []

    def _refused(self, source: NodeId, message: ReplicaRefused, now: Instant) -> list[Decision]:
        """A replica does not count."""
        id, tag = message.id, message.id & TAG_MASK
        if (
            message.cause == BEHIND
            and self._reconfiguration is not None
            and self._reconfiguration.adopted
        ):
            return []  # by the newer ring, which came with the refusal, all will be asked again
        if tag == PUTS:
            return self._puts.refuse(source, id, message.cause, now.monotonic_ms)
        if tag in READS:
            return self._gets.refuse(source, id, message.cause, now.monotonic_ms)
        if tag == OUTCOMES:
            return self._outcomes.refuse(source, id, message.cause, now.monotonic_ms)
        if (part := self._background.answering(tag)) is not None:
            return part.refused(source, id, message.cause, now.monotonic_ms)
        return self._repairs.refuse(source, id) if tag == REPAIRS else []
