"""The face of `BatchCoordinator` to the kernel: which messages it takes, and what it is told of peers."""

from collections.abc import Callable
from typing import Any

from dynamo.component import Component, Handler
from dynamo.coordination.batch import BatchCoordinator
from dynamo.coordination.decisions import BATCHES
from dynamo.messages.batch import BatchGet, BatchPut, ReplicaGets, ReplicaPuts, ReplicaPutsStored
from dynamo.messages.events import Source
from dynamo.model.types import Instant, NodeId

Replicate = Callable[[Source, ReplicaPuts, float], list[Any]]
"""(source, message, now_ms) -> effects."""


class BatchPart(Component):
    """Batches at a coordinator, and at replicas."""

    tag = BATCHES
    serves = frozenset((BatchPut, BatchGet, ReplicaGets))

    def __init__(
        self, batches: BatchCoordinator, replicate: Replicate, is_new: Callable[[], bool]
    ) -> None:
        """`replicate`: has this node take in a coordinator's group; `is_new`: whether this node is
        recovering from a restart or disk loss: then each put is for itself."""
        self._batches, self._replicate, self._is_new = batches, replicate, is_new

    def handlers(self) -> dict[type[Any], Handler]:
        """A client's batches, and what coordinators and replicas say of groups."""
        return {
            BatchPut: self._put,
            BatchGet: lambda source, message, _: self._batches.get(source, message),
            ReplicaGets: lambda source, message, _: self._batches.read(source, message),
            ReplicaPuts: lambda s, m, now: self._replicate(s, m, now.monotonic_ms),
            ReplicaPutsStored: self._batches.stored,
        }

    def _put(self, source: Source, message: BatchPut, now: Instant) -> list[Any]:
        return self._batches.put(source, message, now, self._is_new())

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Any]:
        """A replica takes nothing from who asks by an older ring."""
        return self._batches.missed(node, id, now_ms)

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Any]:
        """What was sent there will not be acknowledged."""
        return self._batches.lost(node, now_ms)

    def give_up(self, now_ms: float) -> list[Any]:
        """Answer all that wait."""
        return self._batches.give_up(now_ms)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Any]:
        """Somebody is silent, or a deadline is here."""
        return self._batches.expire(now_ms)

    def deadline(self) -> float | None:
        """When that is next."""
        return self._batches.deadline()

    def admitted(self) -> int:
        """Items that no other machine counts."""
        return self._batches.in_flight()

    def validate(self) -> None:
        """Assert the invariants."""
        self._batches.validate()
