"""The owner's side of hinted handoff: stores batches of hints, and notices a backlog of them.

If an offered digest matches the local record, that record is written again. Change streams and the
log's other readers therefore see the same write as if the whole hint had arrived.

Invariant: a response lists an item as stored only when its merge is durable.
"""

from collections.abc import Callable, Sequence
from math import ceil
from typing import Any, Protocol

from dynamo.component import Handler, OnDurable, PacedComponent
from dynamo.errors import CorruptData
from dynamo.messages.events import Disconnect, Effect, Send
from dynamo.messages.hints import HINT_BATCH_STORED, HintBatch, HintBatchStored
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.metrics import Metrics
from dynamo.model.types import Instant, ItemKey, NodeId
from dynamo.ports import BARRIER, RecordStore
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.backup.snapshot import BEGINNING
from dynamo.repair.handoff.delivery import HintDelivery
from dynamo.repair.passes.backlog import LocalBacklog


class LocalReplica(Protocol):
    """Implemented by `Replica`."""

    def held(self, key: ItemKey) -> bytes | None: ...

    def store_many(
        self, items: Sequence[tuple[ItemKey, bytes, bytes]]
    ) -> tuple[bool, list[int], list[int]]: ...


class HintReceiver(PacedComponent):
    pace = HintDelivery.pace

    def __init__(
        self,
        replica: LocalReplica,
        store: RecordStore,
        backlog: LocalBacklog,
        metrics: Metrics,
        *,
        is_snapshot_beginning: Callable[[], bool],
    ) -> None:
        self._replica = replica
        self._store = store
        self._backlog = backlog
        self._metrics = metrics
        self._is_snapshot_beginning = is_snapshot_beginning

    def handlers(self) -> dict[type[Any], Handler]:
        return {HintBatch: self._on_batch}

    def _on_batch(self, source: NodeId, batch: HintBatch, now: Instant) -> list[Effect]:
        if self._is_snapshot_beginning():  # It would miss a record that moves.
            return [Send(source, ReplicaRefused(REPLICA_REFUSED, batch.id, BEGINNING))]
        now_ms = now.monotonic_ms
        try:
            response = self.job.run_step(now_ms, self._merge, batch)
        except CorruptData as error:
            return [Disconnect(source, str(error))]
        self._backlog.record_hints(len(batch.items) - response.known, now_ms)
        stored = len(batch.items) - len(response.lacking) - len(response.refused)

        def respond(durable_ms: float) -> list[Effect]:
            self._metrics.replica_put_ok.observe(durable_ms - now_ms, stored)
            if not self.job.governor.has_clients:
                return [Send(source, response._replace(is_idle=True))]
            pause_ms = ceil(max(self.job.resume_ms - durable_ms, 0.0))
            return [Send(source, response._replace(pause_ms=pause_ms))]

        self._store.put_meta(BARRIER, b"", OnDurable(respond))
        return []

    def _merge(self, batch: HintBatch) -> HintBatchStored:
        """Raises CorruptData."""
        known = 0
        lacking: list[int] = []
        writes: dict[int, tuple[ItemKey, bytes, bytes]] = {}
        for index, (key, data) in enumerate(batch.items):
            local = self._replica.held(key)
            if local is not None and local[:DIGEST_BYTES] == data[:DIGEST_BYTES]:
                known += 1
                writes[index] = key, local, b""
            elif batch.is_offer:
                lacking.append(index)
            else:
                writes[index] = key, data, b""
        _, _, failed = self._replica.store_many(list(writes.values()))
        indexes = list(writes)
        refused = tuple(indexes[at] for at in failed)
        return HintBatchStored(HINT_BATCH_STORED, batch.id, known, tuple(lacking), refused)
