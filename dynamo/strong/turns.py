"""Advisory FIFO queues, in which the clients that contend for an item take turns.

Invariant: no read or write consults a queue. A turn only tells a client when its conditional write
is likely to succeed, so a queue that is lost, duplicated or ignored costs only conflicts.

The first ticket of each queue has the turn. It ends when its client leaves, disconnects or lets the
time run out. A waiter that has sent no heartbeat is skipped.

A turn has a time limit, so that a stopped or slow client cannot block the queue. The limit is about
100 ms, or up to 400 ms for a client whose previous attempt was slow. Slow nodes and distant regions
raise the limit, to at most 2 s.

- A client that has had no conflict in the last second sends its first attempt without queueing.
  That attempt may overtake the clients in the queue.
- If the coordinator fails or the ring changes, the waiting clients lose their places and queue
  again.
- A transaction waits in the queue of only one of the items that it writes, even if several are
  contended. After a conflict on an item that it only reads, the transaction does not queue, but
  retries with backoff.

See design/strong-tables.md#contention.
"""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, TypeAlias

from dynamo.component import Component, Handler
from dynamo.errors import Code, Failure
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.turns import (
    GRANTED_AFTER_WAIT,
    GRANTED_AT_ONCE,
    HEARTBEAT_MS,
    QUEUED,
    TURN_RESPONSE,
    TurnRequest,
    TurnResponse,
    TurnUpdate,
)
from dynamo.model.types import Instant, NodeId, TableId
from dynamo.strong.requests import CoordinatorView
from dynamo.util.timers import TimerWheel

TICKETS_MAX, CLIENT_TICKETS_MAX = 16_384, 1024
"""Places in all queues, and those of one connection. A refused client retries with backoff."""
LONGEST_TURN_MS = 2000
"""Caps what a client asks for. Raising it lets a stopped client delay the others for longer;
lowering it ends turns across slow links before their write."""
SILENT_MS = 2.5 * HEARTBEAT_MS
GRAIN_MS = 5.0

_FULL = Failure(Code.OVERLOADED, "too many requests are queued for contended items; retry")
_SKIPPED = Failure(Code.DEADLINE_EXCEEDED, "the queued request was not repeated in time; retry")
_RING_CHANGED = Failure(Code.WRONG_RING, "the ring has changed")

_Item: TypeAlias = tuple[TableId, bytes, bytes]


@dataclass(slots=True, eq=False)
class _Ticket:
    source: Source
    id: int
    item: _Item
    hold_ms: int
    heard_ms: float


class TurnQueues(Component):
    def __init__(self, state: CoordinatorView) -> None:
        self._state = state
        self._queues: dict[_Item, OrderedDict[_Ticket, None]] = {}
        self._by_source: dict[Source, dict[int, _Ticket]] = {}
        self._count = 0
        self._ends_ms: dict[_Ticket, float] = {}
        """When each current turn ends."""
        self._timers: TimerWheel[_Ticket] = TimerWheel(GRAIN_MS)

    def handlers(self) -> dict[type[Any], Handler]:
        return {TurnRequest: self._on_request, TurnUpdate: self._on_update}

    def deadline(self) -> float | None:
        self._timers.skip_to(self._ends_ms)
        return self._timers.deadline()

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        effects: list[Effect] = []
        for ticket in self._timers.due(now_ms):
            if ticket in self._ends_ms and self._ends_ms[ticket] <= now_ms:
                effects += self._leave(ticket, now_ms)
        return effects

    def client_disconnected(self, client: int) -> None:
        for ticket in list(self._by_source.get(client, {}).values()):
            if ticket in self._ends_ms:  # `advance` notifies the next client
                self._limit_turn(ticket, 0, ticket.heard_ms)
            else:
                self._remove(ticket)

    def fail_in_flight(self, now_ms: float) -> list[Effect]:
        effects: list[Effect] = []
        for ticket in [ticket for queue in self._queues.values() for ticket in queue]:
            if ticket not in self._ends_ms:
                effects.append(Send(ticket.source, failed(ticket.id, _RING_CHANGED)))
            self._remove(ticket)
        return effects

    def validate(self) -> None:
        heads = {next(iter(queue)) for queue in self._queues.values()}
        assert heads == self._ends_ms.keys(), "exactly the first ticket of a queue has the turn"
        assert self._count == sum(map(len, self._queues.values())), "a ticket was miscounted"
        assert self._count == sum(map(len, self._by_source.values())), "a ticket has leaked"

    def _on_request(self, source: Source, request: TurnRequest, now: Instant) -> list[Effect]:
        own, now_ms = self._by_source.get(source, {}), now.monotonic_ms
        if (ticket := own.get(request.id)) is not None:
            ticket.heard_ms = now_ms
            return [] if ticket in self._ends_ms else [_respond(ticket, QUEUED)]
        item = request.table, request.key, request.sort_key
        failure = self._state.refusal(*item, 0, strong=True)
        if failure is not None or self._count >= TICKETS_MAX or len(own) >= CLIENT_TICKETS_MAX:
            return [Send(source, failed(request.id, failure or _FULL))]
        own[request.id] = ticket = _Ticket(source, request.id, item, request.hold_ms, now_ms)
        self._by_source[source] = own
        self._count += 1
        queue = self._queues.setdefault(item, OrderedDict())
        queue[ticket] = None
        if len(queue) > 1:
            return []
        self._limit_turn(ticket, ticket.hold_ms, now_ms)
        return [_respond(ticket, GRANTED_AT_ONCE)]

    def _on_update(self, source: Source, update: TurnUpdate, now: Instant) -> list[Effect]:
        ticket = self._by_source.get(source, {}).get(update.request_id)
        if ticket is None:
            return []
        if not update.hold_ms:
            return self._leave(ticket, now.monotonic_ms)
        if ticket in self._ends_ms:
            self._limit_turn(ticket, update.hold_ms, now.monotonic_ms)
        return []

    def _leave(self, ticket: _Ticket, now_ms: float) -> list[Effect]:
        """Remove a ticket. If it had the turn, pass that to the next live waiter."""
        queue = self._queues[ticket.item]
        self._remove(ticket)
        effects: list[Effect] = []
        while queue and (first := next(iter(queue))) not in self._ends_ms:
            if now_ms - first.heard_ms > SILENT_MS:
                self._remove(first)
                effects.append(Send(first.source, failed(first.id, _SKIPPED)))
            else:
                self._limit_turn(first, first.hold_ms, now_ms)
                effects.append(_respond(first, GRANTED_AFTER_WAIT))
        return effects

    def _limit_turn(self, ticket: _Ticket, hold_ms: int, now_ms: float) -> None:
        self._ends_ms[ticket] = end_ms = now_ms + min(hold_ms, LONGEST_TURN_MS)
        self._timers.add(end_ms, ticket)

    def _remove(self, ticket: _Ticket) -> None:
        queue, own = self._queues[ticket.item], self._by_source[ticket.source]
        del queue[ticket], own[ticket.id]
        self._ends_ms.pop(ticket, None)
        self._count -= 1
        if not queue:
            del self._queues[ticket.item]
        if not own:
            del self._by_source[ticket.source]


def _respond(ticket: _Ticket, state: int) -> Send:
    return Send(ticket.source, TurnResponse(TURN_RESPONSE, ticket.id, state))
