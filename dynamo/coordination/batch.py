"""Coordination of batches: many items in one request and one response (design/requests.md#batches).

    BatchPut ─┬▶ items that this node owns: replicated as a group (`writes.grouped`)
              └▶ other items: single Puts, sent to this node
    Puts of one frame ─▶ grouped likewise, but admitted and answered one by one
    BatchGet ─┬▶ items that this node owns: confirmed as a group (`reads.grouped`)
              └▶ other items: single Gets, sent to this node
    BatchResponse ◀─ the items' responses, once all have arrived

Invariant: a batch behaves like its single operations. Any item with a problem is passed to the
single-item coordinators with this node as the client, so failure handling exists only once.
"""

from collections.abc import Callable
from typing import Any, Final

from dynamo.component import Component, Decision, Handler
from dynamo.coordination.admission import overloaded
from dynamo.coordination.reads.grouped import GroupedGets
from dynamo.coordination.request_ids import BATCHES, RequestIds
from dynamo.coordination.state import CoordinatorState
from dynamo.coordination.writes.grouped import GroupedPuts, GroupResult, PendingBatch, SinglePut
from dynamo.errors import Code, Failure
from dynamo.messages.batch import (
    ANSWERS_BYTES_MAX,
    BATCH_RESPONSE,
    BatchGet,
    BatchPut,
    BatchResponse,
    ReplicaPutsStored,
)
from dynamo.messages.events import Send, Source
from dynamo.messages.factories import unpack_put
from dynamo.messages.kv import (
    GET,
    Failed,
    Get,
    GetResponse,
    Put,
    failed,
)
from dynamo.model.types import Instant, NodeId

_RESPONSE_TOO_LARGE: Final = Failure(
    Code.VALUE_TOO_LARGE,
    f"the batch's values exceed {ANSWERS_BYTES_MAX} bytes; read this item alone",
)

DEADLINE_SPREAD_MS: Final = 10
"""How much the deadlines of coalesced puts may differ; all of them get that of the first."""


def can_share_group(first: Put, put: Put) -> bool:
    """Return whether a client's put may be coalesced with an earlier one of its frame."""
    _, _, deadline_ms, epoch, table, _, _, _, _, _, w, strict, retried, _ = put
    return (
        (epoch, table, w, strict) == (first.epoch, first.table, first.w, first.strict)
        and not (retried or first.retried)
        and deadline_ms > 0
        and first.deadline_ms > 0
        and abs(deadline_ms - first.deadline_ms) <= DEADLINE_SPREAD_MS
    )


class BatchCoordinator(Component):
    """Coordinates batch puts and gets."""

    __deletable__ = ("_groups", "reads")  # for mypyc
    tag = BATCHES

    def __init__(self, state: CoordinatorState, is_recovering: Callable[[], bool]) -> None:
        """While `is_recovering()` after a restart or disk loss, nothing is grouped."""
        self._state, self._is_recovering = state, is_recovering
        self._groups = GroupedPuts(state, self._resolve)
        self.reads = GroupedGets(state, self._answer_item, self._read_single)
        self._ids = RequestIds(BATCHES, state.identity.first_request())
        self._open: dict[tuple[Source, int], PendingBatch] = {}
        self._items: dict[int, tuple[PendingBatch, int]] = {}
        """Maps the id of an item's single request to its batch and index."""
        self._maybe_applied: set[int] = set()
        """Items that replicas may hold even if their single put is rejected."""
        self._items_by_client: dict[Source, int] = {}
        """Items in open batches, by client."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {BatchPut: self._put, BatchGet: self._get, ReplicaPutsStored: self._count_stored}

    def coalesce(
        self, source: Source, puts: list[Put], now: Instant
    ) -> tuple[list[Decision], list[Put]]:
        """Start a client's puts that `can_share_group`; return those that must start singly."""
        if self._is_recovering():
            return [], puts
        batch = PendingBatch(source, 0, 0)
        batch.is_coalesced = True
        started: list[GroupResult] = []
        left: list[Put] = []
        for result in self._groups.begin(batch, puts, now):
            if isinstance(result, SinglePut):
                left.append(result.put)
            else:
                started.append(result)
        return self._resolve(started), left

    def complete_item(self, answer: Any) -> list[Send]:
        """Record the response to an item's single request; the last one completes the batch."""
        id = answer[1]
        found = self._items.pop(id, None)
        if found is None:
            return []  # The item was already acknowledged as part of its group.
        batch, index = found
        if self._maybe_applied and id in self._maybe_applied:
            self._maybe_applied.discard(id)
            if type(answer) is Failed:
                answer = answer._replace(unknown=True)
        if batch.is_coalesced:
            return [Send(batch.source, answer._replace(id=index))]
        return self._answer_item(batch, index, answer)

    def _answer_item(self, batch: PendingBatch, index: int, answer: Any) -> list[Send]:
        if type(answer) is GetResponse:
            size = sum(map(len, answer.payloads))
            if batch.bytes + size > ANSWERS_BYTES_MAX:
                answer = failed(index, _RESPONSE_TOO_LARGE)
            else:
                batch.bytes += size
        return [self._respond(batch)] if batch.take(index, answer) else []

    def validate(self) -> None:
        left = sum(batch.left for batch in self._open.values())
        singles = sum([not batch.is_coalesced for batch, _ in self._items.values()])
        grouped = self._groups.batch_items() + self.reads.admitted()
        assert left == singles + grouped, "an unanswered item is not tracked"
        assert all(batch.left for batch in self._open.values()), "an answered batch still waits"
        assert self._maybe_applied <= self._items.keys(), "an answered item is still in doubt"
        self._groups.validate()

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Decision]:
        return self._resolve(self._groups.missed(node, id, now_ms))

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Decision]:
        return self._resolve(self._groups.lost(node, now_ms))

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        return self._resolve(self._groups.fail_in_flight(now_ms))

    def dismantle(self) -> None:
        del self._groups
        del self.reads

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        return self._resolve(self._groups.expire(now_ms))

    def deadline(self) -> float | None:
        return self._groups.deadline()

    def admitted(self) -> int:
        """Count grouped items only; single ones are counted by their own coordinators."""
        return self._groups.in_flight()

    def _put(self, source: Source, message: BatchPut, now: Instant) -> list[Decision]:
        batch = self._open_batch(source, message.id, len(message.writes))
        if not isinstance(batch, PendingBatch):
            return batch
        puts = [unpack_put(message, index, write) for index, write in enumerate(message.writes)]
        if self._is_recovering():
            return [self._send_single(SinglePut(batch, put)) for put in puts]
        return self._resolve(self._groups.begin(batch, puts, now))

    def _get(self, source: Source, message: BatchGet, now: Instant) -> list[Decision]:
        batch = self._open_batch(source, message.id, len(message.items))
        if not isinstance(batch, PendingBatch):
            return batch
        if not self._is_recovering() and self.reads.can_group(message):
            return self.reads.begin(batch, message, now)
        return [self._read_single(batch, index, message) for index in range(len(message.items))]

    def _read_single(self, batch: PendingBatch, index: int, message: BatchGet) -> Send:
        _, _, deadline_ms, epoch, table, items, r, strict, repair, pr = message
        id = self._track_item(batch, index)
        key, sort_key = items[index]
        get = Get(GET, id, deadline_ms, epoch, table, key, sort_key, r, strict, repair, pr)
        return Send(self._state.me, get)

    def _count_stored(
        self, node: NodeId, message: ReplicaPutsStored, now: Instant
    ) -> list[Decision]:
        _, id, whole, merged, refused = message
        now_ms = now.monotonic_ms
        return self._resolve(self._groups.stored(node, id, whole, merged, refused, now_ms))

    def _resolve(self, results: list[GroupResult]) -> list[Decision]:
        """Turn completed batches into responses and detached items into single puts."""
        decisions: list[Decision] = []
        for result in results:
            if isinstance(result, PendingBatch):
                decisions.append(self._respond(result))
            elif isinstance(result, SinglePut):
                decisions.append(self._send_single(result))
            else:
                decisions.append(result)
        return decisions

    def _send_single(self, single: SinglePut) -> Send:
        batch, put, maybe_applied, is_awaited = single
        id = self._track_item(batch, put.id) if is_awaited else self._ids.next()
        if maybe_applied and is_awaited:
            self._maybe_applied.add(id)
        return Send(self._state.me, put._replace(id=id))

    def _open_batch(self, source: Source, id: int, items: int) -> PendingBatch | list[Decision]:
        """Return a new batch, or the decisions that dispose of the request immediately."""
        if (source, id) in self._open:
            return []  # A duplicate: the response to the original answers both.
        limit = self._state.config.node(self._state.me).limits.operations_per_client_max
        held = self._items_by_client.get(source, 0)
        if held + items > limit:
            failure = overloaded(f"{held} batch items in flight from this client, at most {limit}")
            self._state.count_refusal(failure)
            return [Send(source, failed(id, failure))]
        if not items:
            return [Send(source, BatchResponse(BATCH_RESPONSE, id, ()))]
        batch = PendingBatch(source, id, items)
        self._open[source, id] = batch
        self._items_by_client[source] = held + items
        return batch

    def _track_item(self, batch: PendingBatch, index: int) -> int:
        """Allocate the id of an item's single request."""
        id = self._ids.next()
        self._items[id] = batch, index
        return id

    def _respond(self, batch: PendingBatch) -> Send:
        source = batch.source
        del self._open[source, batch.id]
        self._items_by_client[source] -= len(batch.answers)
        if not self._items_by_client[source]:
            del self._items_by_client[source]
        return Send(source, BatchResponse(BATCH_RESPONSE, batch.id, tuple(batch.answers)))  # type: ignore[arg-type]
