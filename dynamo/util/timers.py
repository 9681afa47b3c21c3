"""A timer wheel in which setting a timer costs one list append.

Deadlines are rounded up to `grain_ms` and share a bucket. Timers are never cancelled: the receiver
ignores stale tokens. Memory is bounded by the operation rate times the timeout.
"""

from collections.abc import Container, Hashable
from heapq import heappop, heappush
from math import inf


class Alarm:
    """The earliest deadline of several timers, as it was last reported to the event loop.

    Invariant: unless `is_outdated`, none of those timers is due before `due_ms`.
    """

    __slots__ = ("due_ms", "is_outdated")

    def __init__(self) -> None:
        self.due_ms, self.is_outdated = inf, True

    def set(self, due_ms: float | None) -> None:
        """Record the deadline that is being reported."""
        self.due_ms, self.is_outdated = inf if due_ms is None else due_ms, False

    def note_timer(self, due_ms: float) -> None:
        """Record that a timer has been added."""
        if due_ms < self.due_ms:
            self.is_outdated = True


class TimerWheel[Token: Hashable]:
    """Tokens bucketed by deadline."""

    __slots__ = ("_alarm", "_buckets", "_grain_ms", "_order")

    def __init__(self, grain_ms: float, alarm: Alarm | None = None) -> None:
        self._grain_ms, self._alarm = grain_ms, alarm
        self._buckets: dict[int, list[Token]] = {}
        self._order: list[int] = []

    def add(self, due_ms: float, token: Token) -> None:
        """Schedule `token` for the first multiple of the grain after `due_ms`."""
        slot = int(due_ms / self._grain_ms) + 1
        bucket = self._buckets.get(slot)
        if bucket is None:
            self._buckets[slot] = [token]
            heappush(self._order, slot)
            if self._alarm is not None:
                self._alarm.note_timer(slot * self._grain_ms)
        else:
            bucket.append(token)

    def due(self, now_ms: float) -> list[Token]:
        """Remove and return the expired tokens, in order."""
        tokens: list[Token] = []
        while self._order and self._order[0] * self._grain_ms <= now_ms:
            tokens += self._buckets.pop(heappop(self._order))
        return tokens

    def skip_to(self, waiting: Container[Token]) -> None:
        """Drop leading buckets without a `waiting` token, to avoid needless wake-ups."""
        order, buckets = self._order, self._buckets
        while order:
            for token in buckets[order[0]]:
                if token in waiting:
                    return
            del buckets[heappop(order)]

    def clear(self) -> None:
        """Drop all tokens."""
        self._order.clear()
        self._buckets.clear()

    def deadline(self) -> float | None:
        """Return the next deadline in ms, or None."""
        return self._order[0] * self._grain_ms if self._order else None
