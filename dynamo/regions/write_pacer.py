"""Delays the responses to puts that outrun shipping (design/regions.md#shipping).

Invariant: no write fails or changes its order, and a region that stores nothing slows nobody.
"""

from collections.abc import Callable
from heapq import heappop, heappush

from dynamo.component import Component
from dynamo.messages.batch import BatchPut, BatchResponse
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import Put, PutResponse
from dynamo.model.types import NodeId
from dynamo.regions.outbox import Outbox

FREE_BYTES, RAMP_BYTES = 4 << 20, 12 << 20
"""A backlog may grow by the first without a pause, and by both until the pause is longest.
Raising them lets larger bursts pass at full speed, with a longer lag."""
PAUSE_MS_MAX = 1000.0
TIMEOUT_SHARE = 0.25
PAUSED_MAX = 16_384
"""Requests that pause at once. Further ones get their responses without delay."""


class WritePacer(Component):
    def __init__(self, outbox: Outbox, timeout_ms: Callable[[int], int]) -> None:
        """`timeout_ms` returns the effective timeout for a request's `deadline_ms`."""
        self._outbox, self._timeout_ms = outbox, timeout_ms
        self.paused: dict[tuple[Source, int], Send | None] = {}
        """By client and request id, the response if it is ready."""
        self._ends: list[tuple[float, int, int]] = []

    def begin_pause(self, client: int, request: Put | BatchPut, now_ms: float) -> bool:
        """Start a pause for a new request, and return whether it needed one."""
        excess = self._outbox.measure_growth_bytes(request.table, now_ms) - FREE_BYTES
        if excess <= 0 or len(self.paused) >= PAUSED_MAX or (client, request.id) in self.paused:
            return False
        pause_ms = PAUSE_MS_MAX * min(excess / RAMP_BYTES, 1.0)
        pause_ms = min(pause_ms, TIMEOUT_SHARE * self._timeout_ms(request.deadline_ms))
        self.paused[client, request.id] = None
        heappush(self._ends, (now_ms + pause_ms, client, request.id))
        return True

    def hold_responses(self, effects: list[Effect]) -> list[Effect]:
        """Keep the responses to paused requests, and return the other effects."""
        others: list[Effect] = []
        for effect in effects:
            if isinstance(effect, Send) and isinstance(effect.message, PutResponse | BatchResponse):
                key = effect.to, effect.message.id
                if key in self.paused and self.paused[key] is None:
                    self.paused[key] = effect
                    continue
            others.append(effect)
        return others

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        responses: list[Effect] = []
        while self._ends and self._ends[0][0] <= now_ms:
            _, client, id = heappop(self._ends)
            if (response := self.paused.pop((client, id))) is not None:
                responses.append(response)
        return responses

    def deadline(self) -> float | None:
        return self._ends[0][0] if self._ends else None

    def fail_in_flight(self, now_ms: float) -> list[Effect]:
        """These writes have succeeded, so the end of the epoch only ends their pauses."""
        return self.advance(set(), now_ms + PAUSE_MS_MAX)
