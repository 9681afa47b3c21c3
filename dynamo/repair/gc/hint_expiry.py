"""Strips the expired values of hints. The rest is delivered, since it may replace older values."""

from functools import partial

from dynamo.due_job import DueJob, Place, Progress, Rows
from dynamo.model.types import NodeId
from dynamo.repair.gc.stripper import Stripper
from dynamo.repair.handoff.hints import HintStore, parse_due_key


class HintExpiry(DueJob):
    def __init__(self, hints: HintStore, stripper: Stripper) -> None:
        self._hints, self._stripper = hints, stripper

    def find_cutoff_ms(self) -> int:
        return self._stripper.over_ms()

    def find_delay_ms(self, place: Place, up: set[NodeId], now_ms: float) -> int | None:
        waits = self._stripper.applies_to(place) and not self._stripper.can_strip(place)
        return None if waits else 0

    def process(self, place: Place, rows: Rows, up: set[NodeId], now_ms: float) -> Progress:
        if not self._stripper.applies_to(place):
            return Progress([])
        for due_key, _ in rows:
            owner, key = parse_due_key(due_key)
            self._hints.rewrite(owner, key, partial(self._stripper.strip, key))
        return Progress([], started=[key for key, _ in rows])
