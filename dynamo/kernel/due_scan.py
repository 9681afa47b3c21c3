"""Builds the due index from the stored items, and frees the pages that it no longer uses."""

from contextlib import suppress

from dynamo.component import Decision, PacedComponent
from dynamo.due.index import DueIndex
from dynamo.errors import CorruptData
from dynamo.model.keys import HINT_PREFIX, find_item, is_register_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.pacing import Pace
from dynamo.ports import MEMORY_FULL, RecordStore
from dynamo.repair.anti_entropy.trees import ROWS_MAX
from dynamo.repair.gc.due_times import find_hint_due, find_record_due
from dynamo.repair.handoff.hints import build_due_key, is_hint_key, parse_hint_key
from dynamo.repair.passes.service import PAUSE_MS
from dynamo.strong.gc.due_times import find_acceptor_due

_END = ItemKey(HINT_PREFIX + b"\xff")


def index_row(index: DueIndex, key: ItemKey, data: bytes | None) -> None:
    """Add the entry of a stored record, register or hint, if it needs one."""
    find_due = find_acceptor_due if is_register_key(key) else find_record_due
    if is_hint_key(key):
        if (due := find_hint_due(data)) is not None:
            index.add(due[0], due[1], build_due_key(*parse_hint_key(key)))
    elif (due := find_due(data)) is not None:
        index.add(due[0], due[1], find_item(key))


class DueScan(PacedComponent):
    """The scan runs once after an upgrade, and if a page of the index is corrupt."""

    pace = Pace("due index", share_min=0.125)

    def __init__(self, store: RecordStore) -> None:
        self._store, self._index = store, store.due_index
        self._step_ms = 0.0
        while self._index.unindexed:
            key = ItemKey(self._index.unindexed.pop())
            with suppress(CorruptData):  # its repair adds the entry
                index_row(self._index, key, store.get(key))

    def deadline(self) -> float | None:
        is_idle = self._index.scan_cursor is None and not self._index.pages.obsolete
        return None if is_idle else self._step_ms

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        if now_ms >= self._step_ms:
            self._step_ms = now_ms + PAUSE_MS
            if self._store.refusal() != MEMORY_FULL:
                self._index.pages.empty_obsolete(ROWS_MAX)
                self._continue_scan()
        return []

    def _continue_scan(self) -> None:
        after = self._index.scan_cursor
        if after is not None and self._store.prefetcher.load_range(after, _END, ROWS_MAX):
            rows = self._store.scan(after, _END, ROWS_MAX)
            for key, data in rows:
                index_row(self._index, key, data)
            self._index.scan_cursor = rows[-1][0] if len(rows) == ROWS_MAX else None
