"""Coalesces concurrent strong puts into one request per coordinator.

    puts of one event loop iteration ─▶ same table and coordinator ─▶ one StrongPutBatch

Invariant: a group is only the first attempt of its puts. Each keeps its operation id, returns as
soon as the node has answered it, and otherwise continues by itself until its own deadline.

See design/requests.md#concurrent-requests.
"""

from typing import Any, Final

from dynamo.messages.strong import BATCHED_VALUE_BYTES_MAX
from dynamo.model.types import OperationId
from dynamo.protocol import V_STRONG_BATCHES
from dynamo.util.concurrency_limit import LIMIT_MIN
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router, pick_available
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.batch.strong_puts import (
    NOT_SENT,
    WRITES_MIN,
    RegisterWrite,
    StrongPutBatch,
)
from dynamo_client._requests.grouped_read import GROUP_ITEMS_MAX
from dynamo_client._requests.handles import ItemLocation

DEADLINE_SPREAD_MS: Final = 10.0
"""A group has the earliest deadline of its puts, at most this much before the latest."""


class PutCoalescer:
    """Collects strong puts until the end of the event loop's iteration, if there are several.

    A group takes one of the client's slots. Groups therefore hold no more puts than the client
    always admits, and beyond that load each put faces admission control by itself
    (design/requests.md#adaptive-limits).
    """

    def __init__(self, router: Router) -> None:
        self._router, self._calls = router, router.calls
        self._groups: dict[tuple[int, Peer], _PutGroup] = {}
        self._count = 0
        """Puts in this iteration."""
        self._was_busy = False
        self.grouped = 0
        """Puts in the groups that have not ended."""

    def add(
        self, write: RegisterWrite, operation: OperationId, deadline_ms: float
    ) -> Future | None:
        """Return the future of the put's `FirstOutcome`, or None if it should be sent alone."""
        calls = self._calls
        if calls.bulk.running:
            calls.bulk.note_other_request()
        if not self._count:
            is_idle = not (self._was_busy or calls.in_flight)
            # A blocked caller runs no further iteration, and a span belongs to one caller.
            if is_idle or calls.is_caller_blocked or calls.tracer is not None:
                return None
            calls.call_soon(self.flush)
        self._count += 1
        if not self._was_busy and self._count < WRITES_MIN:
            return None
        if max(self.grouped, calls.in_flight) >= LIMIT_MIN:
            return None
        place, now_ms = write.place, calls.now_ms()
        owners = self._router.coordinators(place.table, place.partition)
        peer = pick_available(owners, (), now_ms, to_write=True, partition=place.partition)
        if peer is None or not _may_group(peer, write.payload):
            return None
        name = place.table.id, peer
        group = self._groups.get(name)
        if group is not None and not group.takes(deadline_ms):
            group.begin(now_ms)
            group = None
        if group is None:
            group = self._groups[name] = _PutGroup(self, self._router, peer, place, deadline_ms)
        self.grouped += 1
        return group.add(write, operation)

    def flush(self) -> None:
        """Begin the groups of this iteration."""
        groups, self._groups, now_ms = self._groups, {}, self._calls.now_ms()
        self._was_busy, self._count = self._count >= WRITES_MIN, 0
        for group in groups.values():
            group.begin(now_ms)


class _PutGroup:
    """The puts that share a `StrongPutBatch`, for whose future this stands in."""

    def __init__(
        self,
        coalescer: PutCoalescer,
        router: Router,
        peer: Peer,
        place: ItemLocation,
        deadline_ms: float,
    ) -> None:
        stand_in: Any = self
        self._coalescer, self._calls, self._deadline_ms = coalescer, router.calls, deadline_ms
        self._futures: list[Future] = []
        self._batch: StrongPutBatch | None = StrongPutBatch(
            router, peer, place, deadline_ms, stand_in, self._futures
        )

    def takes(self, deadline_ms: float) -> bool:
        is_near = 0 <= deadline_ms - self._deadline_ms <= DEADLINE_SPREAD_MS
        return is_near and len(self._futures) < GROUP_ITEMS_MAX

    def add(self, write: RegisterWrite, operation: OperationId) -> Future:
        batch, future = self._batch, self._calls.future()
        assert batch is not None, "a group that has ended takes no more puts"
        if self._futures:  # The group itself earns the first put's share.
            self._calls.retries.earn()
        batch.add(len(self._futures), write, operation)
        self._futures.append(future)
        return future

    def begin(self, now_ms: float) -> None:
        batch = self._batch
        assert batch is not None, "a group begins once"
        if self._calls.failure is None:
            self._calls.begin(batch, now_ms, ahead=True)
        else:
            self.set_result(NOT_SENT)

    def done(self) -> bool:
        return self._batch is None

    def result(self) -> None:
        return None

    def set_result(self, ending: Any) -> None:
        batch = self._batch
        assert batch is not None, "a group ends once"
        self._batch = None
        self._coalescer.grouped -= len(self._futures)
        for at, future in enumerate(self._futures):
            if not future.done():
                future.set_result(batch.find_outcome(at, ending))


def _may_group(peer: Peer, payload: bytes | None) -> bool:
    """A node that has rejected a write is probed with a single one."""
    link = peer.link
    if link is None or link.version < V_STRONG_BATCHES or peer.refusal_ms:
        return False
    return payload is None or len(payload) <= BATCHED_VALUE_BYTES_MAX
