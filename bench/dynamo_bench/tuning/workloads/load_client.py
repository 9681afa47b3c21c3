"""Executes actions through the client library and records their latency.

The scheduled start determines both an operation's latency and its period: warm-up, first half or
second half.

An update is a put request with the latest context that the benchmark's client has for the item.
That context may be outdated, so two clients can create siblings. If the client already has an
update of that item in flight, it reads the item first to get a new context. The update's latency
then includes that read.

Every write has a new value. In a CRDT table, each item is a map with one field. In a transactional
table, each item has the fields that the table's indexes use.
"""

import os
import secrets
import time
from array import array
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import count
from typing import Any

from dynamo_bench.harness.contexts import retry_fill
from dynamo_bench.harness.measure import build_histogram
from dynamo_bench.harness.workloads.actions import Action
from dynamo_bench.tuning.workloads.items import Items

POOL_BYTES = 1 << 20
"""A value is a serial number and a slice of one random buffer."""
SERIAL_BYTES = 8


class LatencyRecorder:
    def __init__(self, begin_s: float, seconds: float) -> None:
        """`begin_s`: the end of the warm-up."""
        self._begin_s, self._middle_s, self._end_s = begin_s, begin_s + seconds / 2, begin_s
        self._latencies: defaultdict[tuple[str, bool], array[float]] = defaultdict(
            lambda: array("d")
        )
        self._errors: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self._items_read = self._siblings = 0

    def succeeded(self, kind: str, intended_s: float, ended_s: float) -> None:
        if intended_s >= self._begin_s:
            self._latencies[kind, intended_s >= self._middle_s].append(ended_s - intended_s)
            self._end_s = max(self._end_s, ended_s)

    def failed(self, kind: str, intended_s: float, error: Exception) -> None:
        if intended_s >= self._begin_s:
            self._errors[kind][str(getattr(error, "kind", type(error).__name__))] += 1

    def record_read(self, values: Sequence[object]) -> None:
        self._items_read += 1
        self._siblings += len(values) > 1

    def as_json(self) -> dict[str, Any]:
        """Return the input to `merge_measurements` in the driver."""
        kinds = {kind for kind, _ in self._latencies} | self._errors.keys()
        return {
            "seconds": self._end_s - self._begin_s,
            "found": self._items_read,
            "siblings": self._siblings,
            "errors": {kind: self._errors[kind] for kind in sorted(kinds)},
            "halves": {
                kind: [
                    build_histogram(self._latencies[kind, half]).encode().decode()
                    for half in (False, True)
                ]
                for kind in sorted(kinds)
            },
        }


class LoadClient:
    def __init__(self, items: Items, recorder: LatencyRecorder) -> None:
        self.items, self.recorder = items, recorder
        self._pool, self._serials = os.urandom(POOL_BYTES), count(secrets.randbits(63))
        self._handlers: Mapping[str, Callable[[Action], Awaitable[None]]] = {
            "read": self._read,
            "scan": self._scan,
            "update": self._update,
            "insert": self._insert,
            "modify": self._modify,
            "delete": self._delete,
        }

    async def execute(self, action: Action, intended_s: float) -> None:
        """Run and record the action; errors are recorded and re-raised."""
        kind = action.kind
        try:
            await self._handlers[kind](action)
        except Exception as error:
            self.recorder.failed(kind, intended_s, error)
            raise
        self.recorder.succeeded(kind, intended_s, time.monotonic())

    async def fill(self, action: Action) -> None:
        await retry_fill(lambda: self._update(action))

    def _build_value(self, size: int) -> bytes:
        """Each value is new, because a transactional table skips a write that changes nothing."""
        if size > len(self._pool):
            self._pool = os.urandom(size)
        serial = next(self._serials).to_bytes(SERIAL_BYTES, "little")
        return serial[:size] + self._pool[SERIAL_BYTES:size]

    async def _read(self, action: Action) -> None:
        self.recorder.record_read(await self.items.read(action.key, action.sort_key))

    async def _scan(self, action: Action) -> None:
        async for values in self.items.scan(action.key, action.sort_key, action.size):
            self.recorder.record_read(values)

    async def _update(self, action: Action) -> None:
        await self.items.update(action.key, action.sort_key, self._build_value(action.size))

    async def _insert(self, action: Action) -> None:
        await self.items.insert(action.key, action.sort_key, self._build_value(action.size))

    async def _modify(self, action: Action) -> None:
        def change(values: Sequence[object]) -> bytes:
            self.recorder.record_read(values)
            return self._build_value(action.size)

        await self.items.modify(action.key, action.sort_key, change)

    async def _delete(self, action: Action) -> None:
        await self.items.delete(action.key, action.sort_key)
