"""Strips the expired values of hints. The rest is delivered, since it may replace older values."""

from functools import partial

from dynamo.due_job import DueJob, Place, Progress, Rows
from dynamo.messages.events import Effect
from dynamo.model.types import NodeId
from dynamo.repair.gc.expiry_check import ExpiryCheck
from dynamo.repair.gc.expiry_view import ExpiryView
from dynamo.repair.gc.stripper import Stripper, find_document_due_ms
from dynamo.repair.handoff.hints import HintStore, parse_due_key


class HintExpiry(DueJob):
    def __init__(
        self, state: ExpiryView, hints: HintStore, stripper: Stripper, check: ExpiryCheck
    ) -> None:
        self._state, self._hints, self._stripper, self._check = state, hints, stripper, check

    def find_cutoff_ms(self) -> int:
        return self._stripper.over_ms()

    def find_delay_ms(self, place: Place, up: set[NodeId], now_ms: float) -> int | None:
        return 0 if self._stripper.can_strip(place, now_ms) else None

    def adjust_time_ms(self, place: Place, data: bytes, time_ms: int) -> int:
        is_document = self._state.tables[place.table].conflict_rule == "crdt"
        return find_document_due_ms(data) if is_document else time_ms

    def count_in_flight(self, now_ms: float) -> int:
        return self._check.count_items(now_ms)

    def process(self, place: Place, rows: Rows, up: set[NodeId], now_ms: float) -> Progress:
        by_owner: dict[NodeId, Rows] = {}
        for due_key, data in rows:
            owner, key = parse_due_key(due_key)
            by_owner.setdefault(owner, []).append((key, data))
        effects: list[Effect] = []
        for owner, items in by_owner.items():
            rewrite = partial(self._hints.rewrite, owner)
            effects += self._stripper.begin(place, items, rewrite, now_ms).effects
        return Progress(effects, started=[key for key, _ in rows])
