"""Feeds the due items of each stage to its job, at least as fast as writes add them.

A few times per exchange interval, a survey lists the queues that have due entries. They then take
turns, a batch at a time. `VisitBudget` sets the size of each step.

See design/records.md#the-due-index.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import mmh3

from dynamo.component import Decision, NeedsRepair, PacedComponent
from dynamo.coordination.state import CoordinatorState
from dynamo.due.budget import VisitBudget
from dynamo.due.index import (
    DELETED_RECORD,
    DELETED_REGISTER,
    EXPIRING_HINT,
    EXPIRING_RECORD,
    EXPIRING_REGISTER,
    MARKED_REGISTER,
    STRIPPED_RECORD,
)
from dynamo.due.queue import NEVER_MS, TIME_BYTES, DueQueue, is_retry_entry
from dynamo.due_job import DueJob, Place, choose_interval_ms
from dynamo.errors import CorruptData
from dynamo.messages.batch import BYTES_AT_ONCE_TARGET
from dynamo.model.keys import partition_of_key, register_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.pacing import Pace
from dynamo.ports import MEMORY_FULL
from dynamo.repair.gc.due_times import (
    find_deletion_due,
    find_expiry_due,
    find_hint_due,
    find_stripped_due,
)
from dynamo.repair.handoff.hints import HintStore, hint_key, parse_due_key
from dynamo.strong.gc.due_times import find_acceptor_due

SURVEYS_PER_INTERVAL = 4
"""Raising it removes items sooner, in smaller batches."""
PAUSE_MS = 5.0
BATCH_ITEMS = 64
"""Entries per batch, and per step without writes. Raising it clears a backlog sooner; lowering it
shortens event loop pauses."""
PROBE_ITEMS = 8
"""The batch of a queue whose last batch was blocked."""
VISIT_ITEMS = 2
"""The fixed cost of a batch, in entries."""
QUEUED_OPERATIONS = 48
"""With this many client operations in flight, work is deferred as far as the budget allows."""
STEP_ITEMS_MAX = 1024
"""The most entries that a stage visits in a step, or has in flight."""
BYTES_PER_ITEM = 16 << 10
"""A large value counts as one more entry for each this many bytes."""

_RECORD_READERS = {
    EXPIRING_RECORD: find_expiry_due,
    DELETED_RECORD: find_deletion_due,
    STRIPPED_RECORD: find_stripped_due,
    EXPIRING_HINT: find_hint_due,
}


@dataclass(slots=True)
class _Backlog:
    """A queue that has due entries, or whose items have needed a retry."""

    since_ms: float
    delay_ms: int = 0
    blocked: int = 0
    """The number of due entries, if the last batch made no progress."""
    retried_ms: int = NEVER_MS
    """The time of the oldest item that needed a retry, valid until `retried_until_ms`."""
    retried_until_ms: float = 0.0


class _Stage:
    def __init__(self, state: CoordinatorState, stage: int, job: DueJob) -> None:
        self._state, self._stage, self._job = state, stage, job
        self._store, self._index = state.store, state.store.due_index
        self._queues = self._index.queues[stage]
        self._has_registers = stage not in _RECORD_READERS
        self._find_due = _RECORD_READERS.get(stage, find_acceptor_due)
        self._interval_ms = choose_interval_ms(state.timing)
        self._cutoff_ms, self._budget = 0, VisitBudget()
        self._order_seed = mmh3.hash(state.me, signed=False)
        self.turns: dict[bytes, None] = {}
        """The prefixes of the queues to visit, in order."""
        self.backlogs: dict[bytes, _Backlog] = {}
        self.owned: set[bytes] = set()

    def survey(self, up: set[NodeId], now_ms: float) -> None:
        """Give each queue with due entries a turn.

        Their order differs between nodes, and mixes the costly queues, of which this node is in
        charge, with the others.
        """
        self._cutoff_ms = self._index.reached_ms[self._stage] = self._job.find_cutoff_ms()
        # A bare promise has no time of its own, and a mark would compete with its round.
        idle_ms = self._interval_ms if self._stage == DELETED_REGISTER else 0
        self._index.entry_ms_min[self._stage] = self._cutoff_ms + idle_ms
        if not self.turns:
            self._budget.writes += self._take_writes()
            self._budget.credit = 0.0
        self._budget.begin_period()
        before, self.backlogs = self.backlogs, {}
        found: list[tuple[int, bytes]] = []
        for prefix, queue in list(self._queues.items()) if self._cutoff_ms > 0 else ():
            if prefix not in self.owned and not self._check_ownership(prefix):
                continue
            if prefix in before and before[prefix].retried_until_ms > now_ms:
                self.backlogs[prefix] = before[prefix]
            if (overdue_ms := self._cutoff_ms - queue.find_earliest_ms()) < 0:
                continue
            delay_ms = self._job.find_delay_ms(_find_place(prefix), up, now_ms)
            if delay_ms is None or overdue_ms >= delay_ms:
                self.backlogs[prefix] = before.get(prefix) or _Backlog(now_ms)
                if delay_ms is not None:
                    found.append((mmh3.hash(prefix, self._order_seed), prefix))
        self.turns |= {prefix: None for _, prefix in sorted(found)}

    def step(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        budget, in_flight = self._budget, self._job.count_in_flight(now_ms)
        is_loaded = self._state.admission.inside >= QUEUED_OPERATIONS
        allowed = budget.begin_step(self._take_writes(), max(BATCH_ITEMS - in_flight, 0), is_loaded)
        self._cutoff_ms = min(self._cutoff_ms, self._job.find_cutoff_ms())
        left = min(allowed, float(STEP_ITEMS_MAX - in_flight))
        decisions: list[Decision] = []
        while left > 0 and self.turns and self._store.refusal() != MEMORY_FULL:
            prefix = next(iter(self.turns))
            del self.turns[prefix]
            if (cost := self._visit(prefix, up, now_ms, decisions)) is None:
                left -= BATCH_ITEMS
            else:
                left -= VISIT_ITEMS + cost
                budget.credit -= VISIT_ITEMS + cost
        return decisions

    def measure_lag_ms(self, now_ms: float) -> int:
        """Return the longest time for which a due item has waited in this kernel."""
        lag_ms = 0.0
        for prefix, backlog in self.backlogs.items():
            if (queue := self._queues.get(prefix)) is not None:
                retried_ms = backlog.retried_ms if backlog.retried_until_ms > now_ms else NEVER_MS
                oldest_ms = min(queue.find_earliest_ms(), retried_ms) + backlog.delay_ms
                lag_ms = max(lag_ms, min(self._cutoff_ms - oldest_ms, now_ms - backlog.since_ms))
        return round(lag_ms)

    def _take_writes(self) -> int:
        writes, self._index.added[self._stage] = self._index.added[self._stage], 0
        return writes

    def _check_ownership(self, prefix: bytes) -> bool:
        """Return whether to work on a queue. A former owner only strips expired values.

        The queue of another owner, or of a dropped table, is dropped once its items are gone.
        """
        state, place = self._state, _find_place(prefix)
        table = state.tables.get(place.table)
        if table is not None and state.me in state.rings.owners(place.partition, table.placement):
            self.owned.add(prefix)
            return True
        first, until = map(self._find_stored_key, table_bounds(*place))
        if not self._store.scan_keys(first, until, 1):
            self._index.drop_queue(self._stage, prefix)
            return False
        return table is not None and self._stage == EXPIRING_RECORD

    def _request_repair(self, key: ItemKey) -> list[Decision]:
        return [NeedsRepair(self._find_stored_key(key))]  # which adds a new entry

    def _find_stored_key(self, key: ItemKey) -> ItemKey:
        return register_key(key) if self._has_registers else key

    def _visit(
        self, prefix: bytes, up: set[NodeId], now_ms: float, out: list[Decision]
    ) -> int | None:
        """Process a queue's next batch, and return its cost in entries; None if it is loading."""
        index, place = self._index, _find_place(prefix)
        queue, backlog = self._queues.get(prefix), self.backlogs.get(prefix)
        if queue is None or backlog is None or place.table not in self._state.tables:
            return 0
        if (delay_ms := self._job.find_delay_ms(place, up, now_ms)) is None:
            return 0
        backlog.delay_ms, until_ms = delay_ms, max(self._cutoff_ms - delay_ms, -1)
        limit = PROBE_ITEMS if backlog.blocked else BATCH_ITEMS
        try:
            entries = queue.peek(until_ms, limit, index.page_bytes)
        except CorruptData:
            index.rebuild()
            return 0
        keys = [ItemKey(prefix + entry[TIME_BYTES:]) for entry in entries]
        prefetcher = self._store.prefetcher
        if prefetcher.is_active and not prefetcher.load_keys((*map(self._find_stored_key, keys),)):
            self.turns[prefix] = None
            return None
        found, size = self._take_batch(queue, entries, keys, out)
        times = self._select_due(place, found, until_ms)
        backlog.blocked = 0
        if times:
            progress = self._job.process(place, [(key, found[key]) for key in times], up, now_ms)
            out += progress.effects
            self._budget.refiled += len(progress.started)
            retries = {keys[at] for at, entry in enumerate(entries) if is_retry_entry(entry)}
            for key in progress.started:
                index.add(self._stage, self._cutoff_ms + self._interval_ms, key, True)
            for key in progress.blocked:
                index.add(self._stage, until_ms + 1, key, True)
            if len(progress.blocked) == len(times):
                backlog.blocked = queue.estimate_count(self._cutoff_ms + 1, index.page_bytes)
            if late := [*progress.blocked, *retries.intersection(progress.started)]:
                self._record_retry(backlog, min([times[key] for key in late]), now_ms)
        if (earliest_ms := queue.find_earliest_ms()) == NEVER_MS:
            index.drop_queue(self._stage, prefix)
        elif earliest_ms <= until_ms and not backlog.blocked:
            self.turns[prefix] = None
        return len(entries) + size // BYTES_PER_ITEM

    def _take_batch(
        self, queue: DueQueue, entries: list[bytes], keys: list[ItemKey], out: list[Decision]
    ) -> tuple[dict[ItemKey, bytes], int]:
        """Read as many items as fit a message, and remove their entries. Also return their size."""
        found: dict[ItemKey, bytes] = {}
        size = count = 0
        for key in keys:
            count += 1
            try:
                data = self._store.get(self._find_stored_key(key))
            except CorruptData:
                out += self._request_repair(key)
                continue
            if data is not None:
                found[key], size = data, size + len(data)
                if size >= BYTES_AT_ONCE_TARGET:
                    break
        queue.remove(entries[:count])
        return found, size

    def _select_due(
        self, place: Place, found: Mapping[ItemKey, bytes], until_ms: int
    ) -> dict[ItemKey, int]:
        """Return the times of the items that are due, and file those again whose time has moved."""
        times: dict[ItemKey, int] = {}
        for key, data in found.items():
            if (due := self._find_due(data)) is None or due[0] != self._stage:
                continue
            if (time_ms := self._job.adjust_time_ms(place, data, due[1])) <= until_ms:
                times[key] = time_ms
            elif time_ms < NEVER_MS:
                self._index.add(self._stage, time_ms, key)
                self._budget.refiled += 1
        return times

    def _record_retry(self, backlog: _Backlog, time_ms: int, now_ms: float) -> None:
        backlog.retried_ms = time_ms
        backlog.retried_until_ms = now_ms + backlog.delay_ms + 2 * self._interval_ms


class _HintStage(_Stage):
    def __init__(self, state: CoordinatorState, job: DueJob, hints: HintStore) -> None:
        super().__init__(state, EXPIRING_HINT, job)
        self._hints = hints

    def _check_ownership(self, prefix: bytes) -> bool:
        if self._hints.kept() and _find_place(prefix).table in self._state.tables:
            return True
        self._index.drop_queue(self._stage, prefix)
        return False

    def _find_stored_key(self, key: ItemKey) -> ItemKey:
        return hint_key(*parse_due_key(key))

    def _request_repair(self, key: ItemKey) -> list[Decision]:
        return []  # hinted handoff drops a corrupt hint


class DueWork(PacedComponent):
    pace = Pace("endings", share_min=0.25, pause_ms_max=4 * PAUSE_MS)
    """The pause is short however long a step was, because the writes set the size of a step."""

    def __init__(
        self, state: CoordinatorState, jobs: Mapping[int, DueJob], hints: HintStore
    ) -> None:
        """`jobs` are by stage."""
        self._stages = {
            stage: _HintStage(state, job, hints)
            if stage == EXPIRING_HINT
            else _Stage(state, stage, job)
            for stage, job in sorted(jobs.items())
        }
        self._period_ms = choose_interval_ms(state.timing) / SURVEYS_PER_INTERVAL
        self._tombstone_age_ms = state.timing.tombstone_age_ms
        self._survey_ms = self._step_ms = 0.0

    def tables_changed(self) -> None:
        for stage in self._stages.values():
            stage.owned.clear()

    def is_busy(self) -> bool:
        """Return whether work from the last survey remains."""
        return any(stage.turns for stage in self._stages.values())

    def deadline(self) -> float | None:
        return min(self._step_ms, self._survey_ms) if self.is_busy() else self._survey_ms

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        if now_ms >= self._survey_ms:
            self._survey_ms = now_ms + self._period_ms
            for stage in self._stages.values():
                stage.survey(up, now_ms)
        if now_ms < self._step_ms:
            return []
        self._step_ms = now_ms + PAUSE_MS
        return [
            each
            for stage in self._stages.values()
            if stage.turns
            for each in stage.step(up, now_ms)
        ]

    def status(self, now_ms: float) -> dict[str, Any]:
        lags_ms = {number: stage.measure_lag_ms(now_ms) for number, stage in self._stages.items()}
        waiting = self._stages[DELETED_RECORD].backlogs.values()
        # Most unmarked entries are promises that a value followed. None is removable any sooner.
        unmarked_ms = lags_ms[DELETED_REGISTER] - self._tombstone_age_ms
        stripped_ms = lags_ms[STRIPPED_RECORD] - self._tombstone_age_ms
        return {
            "expiry_lag_ms": max(lags_ms[EXPIRING_RECORD], lags_ms[EXPIRING_HINT]),
            "tombstone_lag_ms": max(stripped_ms, lags_ms[DELETED_RECORD]),
            "register_lag_ms": lags_ms[EXPIRING_REGISTER],
            "register_gc_lag_ms": max(unmarked_ms, lags_ms[MARKED_REGISTER]),
            "tombstones_waiting": sum([backlog.blocked for backlog in waiting]),
        }


def _find_place(prefix: bytes) -> Place:
    return Place(partition_of_key(ItemKey(prefix)), table_of_key(ItemKey(prefix)))
