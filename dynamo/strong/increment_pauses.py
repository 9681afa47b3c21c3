"""Holds back an item's increments, so that a compare-and-set can succeed.

An increment never conflicts, so a stream of them would defeat every read-modify-write.

    a repeated conflict ─▶ pause ─▶ a write is applied, or the time is up ─▶ the increments proceed

Invariant: a pause only delays requests, as the network may, and delays each attempt at most once.

The pause lasts at most 100 ms, plus three round trips if the table spans regions. It ends early
when 200 increments are waiting, and no increment is held for more than half of its timeout.

See design/strong-tables.md#contention.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from dynamo.messages.events import Effect
from dynamo.model.round_trips import RoundTrips
from dynamo.model.types import ItemKey
from dynamo.strong.register import NO_OPERATION, NO_VALUE, ChangeOutcome, Verdict
from dynamo.strong.requests import StrongRequest
from dynamo.util.timers import TimerWheel

PAUSE_MS, PAUSE_ROUND_TRIPS = 100.0, 3
"""The longest pause, and the round trips to other regions that are added. Raising them makes the
held clients try another proposer; lowering them ends a pause during the writer's backoff."""
REPEAT_PAUSES = 2
"""A conflict is repeated if it follows another within this many times the longest pause."""
REST_PAUSES = 2
"""After a pause without a write, none begins for this many times its length."""
CONFLICTED_ITEMS_MAX = 1024
HELD_INCREMENTS_MAX = 200
"""In all pauses; one more ends its item's pause. Raising it lets them fill a client's slots or
trigger load shedding; lowering it leaves the writer of a very hot item less time."""


class _Pause(NamedTuple):
    began_ms: float
    ends_ms: float
    held: list[StrongRequest]


class IncrementPauses:
    def __init__(
        self,
        timers: TimerWheel[Callable[[float], list[Effect]]],
        round_trips: RoundTrips,
        resume: Callable[[StrongRequest, float], list[Effect]],
    ) -> None:
        """`resume` gets the increments of a pause whose time is up."""
        self._timers, self._round_trips, self._resume = timers, round_trips, resume
        self._pauses: dict[ItemKey, _Pause] = {}
        self._held_count = 0
        self._armed_ms: OrderedDict[ItemKey, float] = OrderedDict()
        """From when another conflict starts a pause, by item."""

    def hold(self, request: StrongRequest, now_ms: float) -> bool:
        """Keep an increment of a paused item, unless that could take half of its time."""
        pause = self._pauses.get(request.key)
        if pause is None or pause.ends_ms - now_ms > request.until_ms - pause.ends_ms:
            return False
        if self._held_count >= HELD_INCREMENTS_MAX:
            self._timers.add(now_ms, partial(self._expire, request.key, pause))
            return False
        pause.held.append(request)
        self._held_count += 1
        return True

    def follow_round(
        self, key: ItemKey, proposed: list[tuple[StrongRequest, ChangeOutcome]], now_ms: float
    ) -> list[StrongRequest]:
        """Start or end a pause by a round's outcomes. Return the increments that may proceed."""
        has_conflict = False
        for request, outcome in proposed:
            change = request.change
            if change is None or request.increment is not None or request.edit is not None:
                continue
            if change.operation == NO_OPERATION:
                continue
            if outcome.verdict is Verdict.APPLIED:
                return self._end(key) if key in self._pauses else []
            has_conflict |= outcome.verdict is Verdict.CONFLICT and change.expected > NO_VALUE
        if has_conflict and key not in self._pauses:
            self._note_conflict(key, now_ms)
        return []

    def abandon(self) -> list[StrongRequest]:
        """End all pauses, and return their increments."""
        return [request for key in list(self._pauses) for request in self._end(key)]

    def _end(self, key: ItemKey) -> list[StrongRequest]:
        held = self._pauses.pop(key).held
        self._held_count -= len(held)
        return held

    def _note_conflict(self, key: ItemKey, now_ms: float) -> None:
        armed_ms = self._armed_ms.pop(key, -inf)
        self._armed_ms[key] = max(armed_ms, now_ms)
        if len(self._armed_ms) > CONFLICTED_ITEMS_MAX:
            self._armed_ms.popitem(last=False)
        length_ms = PAUSE_MS + PAUSE_ROUND_TRIPS * self._round_trips.longest_ms
        if armed_ms <= now_ms < armed_ms + REPEAT_PAUSES * length_ms:
            self._pauses[key] = pause = _Pause(now_ms, now_ms + length_ms, [])
            self._timers.add(pause.ends_ms, partial(self._expire, key, pause))

    def _expire(self, key: ItemKey, pause: _Pause, now_ms: float) -> list[Effect]:
        if self._pauses.get(key) is not pause:
            return []
        if key in self._armed_ms:
            self._armed_ms[key] = now_ms + REST_PAUSES * (now_ms - pause.began_ms)
        return [effect for request in self._end(key) for effect in self._resume(request, now_ms)]
