"""Does actions through the client library, and notes what became of them.

intended ──────── begun ──────── ended        latency = ended - intended
├─ warm-up ─┼─ first half ─┼─ second half ─┤  by when an operation was meant to begin
"""

import os
import time
from array import array
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

from dynamo_bench.harness.contexts import Kept
from dynamo_bench.harness.measure import histogram_of
from dynamo_bench.harness.ports import Item, Table
from dynamo_bench.workloads.actions import Action

POOL_BYTES = 1 << 20
"""Random bytes from which values are cut; as much as the largest value."""


class Notes:
    """What one process has measured."""

    def __init__(self, begin_s: float, seconds: float) -> None:
        """`begin_s`: the end of the warm-up."""
        self._begin_s, self._middle_s, self._end_s = begin_s, begin_s + seconds / 2, begin_s
        self._latencies: defaultdict[tuple[str, bool], array[float]] = defaultdict(
            lambda: array("d")
        )
        self._errors: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._found = self._siblings = 0

    def succeeded(self, kind: str, intended_s: float, ended_s: float) -> None:
        """An operation is done."""
        if intended_s >= self._begin_s:
            self._latencies[kind, intended_s >= self._middle_s].append(ended_s - intended_s)
            self._end_s = max(self._end_s, ended_s)

    def failed(self, kind: str, intended_s: float, error: Exception) -> None:
        """It is not."""
        if intended_s >= self._begin_s:
            self._errors[kind][str(getattr(error, "kind", type(error).__name__))] += 1

    def saw(self, values: Sequence[object]) -> None:
        """An item that was read."""
        self._found += 1
        self._siblings += len(values) > 1

    def as_json(self) -> dict[str, Any]:
        """For the one that leads; `dynamo_bench.workloads.driver` puts several together."""
        kinds = {kind for kind, _ in self._latencies} | self._errors.keys()
        return {
            "seconds": self._end_s - self._begin_s,
            "found": self._found,
            "siblings": self._siblings,
            "errors": {kind: self._errors[kind] for kind in sorted(kinds)},
            "halves": {
                kind: [
                    histogram_of(self._latencies[kind, half]).encode().decode()
                    for half in (False, True)
                ]
                for kind in sorted(kinds)
            },
        }


class Player:
    """One client of one table."""

    def __init__(self, table: Table, notes: Notes) -> None:
        self.kept, self.notes = Kept(table), notes
        self._table, self._pool = table, os.urandom(POOL_BYTES)
        self._do: Mapping[str, Any] = {
            "read": self._read,
            "scan": self._scan,
            "update": self._update,
            "insert": self._insert,
            "modify": self._modify,
        }

    async def play(self, action: Action, intended_s: float) -> None:
        """Do it. Raises what the client library raises, noted."""
        kind = action.kind
        try:
            await self._do[kind](action)
        except Exception as error:
            self.notes.failed(kind, intended_s, error)
            raise
        self.notes.succeeded(kind, intended_s, time.monotonic())

    async def fill(self, action: Action) -> None:
        """Let the item be there."""
        await self.kept.fill(action.key, self._pool[: action.size], action.sort_key)

    async def _read(self, action: Action) -> None:
        item = await self.kept.read(action.key, action.sort_key)
        self.notes.saw(item.values)

    async def _scan(self, action: Action) -> None:
        async for item in self._table.query(action.key, start=action.sort_key, limit=action.size):
            self.notes.saw(item.values)

    async def _update(self, action: Action) -> None:
        await self.kept.put(action.key, self._pool[: action.size], action.sort_key)

    async def _insert(self, action: Action) -> None:
        """Nobody has written it before, so there is nothing to replace."""
        key, sort_key = action.key, action.sort_key
        context = await self._table.put(key, self._pool[: action.size], sort_key=sort_key)
        self.kept.contexts[key, sort_key] = context

    async def _modify(self, action: Action) -> None:
        def change(values: Sequence[bytes]) -> bytes:
            self.notes.saw(values)
            return self._pool[: action.size]

        item: Item = await self._table.update(action.key, change)
        self.kept.contexts[action.key, b""] = item
