"""Sends one table's requests, and checks each read against the writes that were acknowledged.

Each value begins with a serial number, and an item has one write in flight at most. So a read is
stale exactly if all its values have lower serials than a write that was acknowledged before it.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import count
from typing import NamedTuple

import numpy as np

from dynamo.config import TableConfig
from dynamo.ring.hashing import partition_of, token_of
from dynamo_bench.harness.workloads.actions import Profile, generate_actions
from dynamo_bench.tuning.rehearsal.local_copy import PARTITIONS
from dynamo_bench.tuning.rehearsal.results import PhaseLog, Request
from dynamo_client import RAW, Database, Unavailable

SERIAL_BYTES = 8
VALUE_BYTES = 16 << 10
"""Larger values are cut to this size. They would only load this machine."""


class Reading(NamedTuple):
    serial: int
    """The highest among the values; 0 if there is none."""
    is_partial: bool = False


class Subject:
    """A candidate's table in the copy. It has a busy and a quiet item in each partition."""

    def __init__(self, table: TableConfig, profile: Profile) -> None:
        """`table` is as the copy's clients see it."""
        self.table = table
        self.busy = self.list_keys("busy")
        self.quiet = self.list_keys("quiet")
        """Written once, so that no hint or later write hides the state of their owners."""
        self.failed: dict[tuple[bool, bytes], None] = {}
        """The requests that have failed in this phase: whether each is a write, and its key."""
        self._log = PhaseLog()
        self._began_s = time.monotonic()
        self._profile = profile.shrink(min(PARTITIONS, len(profile.sizes)))._replace(
            names=[(key, b"") for key in self.busy], order="drawn"
        )
        self._actions = generate_actions(self._profile, 1, 1, np.random.default_rng(table.id))
        self._sizes = dict(zip(self.busy, profile.sizes, strict=False))
        self._serials = count(1)
        self._acknowledged = defaultdict[bytes, list[tuple[int, float]]](list)
        """The serial and time of each key's writes."""
        self._contexts: dict[bytes, bytes] = {}
        self._locks = defaultdict[bytes, asyncio.Lock](asyncio.Lock)

    def list_keys(self, prefix: str) -> list[bytes]:
        """Return one key in each partition."""
        found: dict[int, bytes] = {}
        keys = (f"{prefix}-{number}".encode() for number in count())
        while len(found) < PARTITIONS:
            key = next(keys)
            found.setdefault(partition_of(token_of(self.table.id, key), PARTITIONS), key)
        return [*found.values()]

    def list_acknowledged(self, keys: Sequence[bytes] | None = None) -> list[bytes]:
        return [key for key in keys or self._acknowledged if self._acknowledged.get(key)]

    def begin_phase(self, log: PhaseLog) -> None:
        self._log = log
        self._began_s = time.monotonic()
        self.failed.clear()

    def draw_requests(self) -> Iterator[tuple[bool, bytes]]:
        """Yield the workload's requests. An insert or a delete counts as an overwrite."""
        for number, action in enumerate(self._actions):
            key = action.key if action.key in self._sizes else self.busy[number % PARTITIONS]
            is_write = action.kind not in ("read", "scan")
            if not (is_write and self._locks[key].locked()):
                yield is_write, key

    async def request(self, db: Database, key: bytes, *, is_write: bool) -> None:
        """Send a request, and record the result in the phase's log."""
        log, began_s = self._log, time.monotonic()
        earlier = [*self._acknowledged[key]]
        request = Request(began_s - self._began_s, is_write, 0.0)
        try:
            if is_write:
                await self.write(db, key)
            else:
                serial, is_partial = await self.read(db, key)
                ages_ms = (1000 * (began_s - at_s) for each, at_s in earlier if each > serial)
                request = request._replace(is_partial=is_partial, missed_ms=next(ages_ms, None))
                log.missing += key in self.quiet and not serial
        except Unavailable:
            request = request._replace(has_failed=True)
            self.failed[is_write, key] = None
        log.requests.append(request._replace(taken_ms=1000 * (time.monotonic() - began_s)))

    async def write(self, db: Database, key: bytes, w: int | None = None) -> None:
        """Raises Unavailable."""
        async with self._locks[key]:
            serial = next(self._serials)
            size = min(self._sizes.get(key, 0), VALUE_BYTES)
            value = serial.to_bytes(SERIAL_BYTES).ljust(size, b".")
            if self.table.is_strong:
                await db.strong(self.table.name, RAW).put(key, value)
            else:
                table = db.table(self.table.name, RAW)
                self._contexts[key] = await table.put(key, value, self._contexts.get(key), w=w)
            self._acknowledged[key].append((serial, time.monotonic()))

    async def read(self, db: Database, key: bytes) -> Reading:
        """Raises Unavailable."""
        if self.table.is_strong:
            value = (await db.strong(self.table.name, RAW).get(key)).get(b"")
            return Reading(int.from_bytes(value[:SERIAL_BYTES]))
        item = await db.table(self.table.name, RAW).get(key)
        if len(item.values) > 1:  # failed writes have left siblings, for the next to replace
            self._contexts[key] = item.context
        serials = (int.from_bytes(value[:SERIAL_BYTES]) for value in item.values)
        return Reading(max(serials, default=0), item.partial)

    async def is_current(self, db: Database, key: bytes) -> bool:
        """Return whether a read finds the item's newest acknowledged write. Raises Unavailable."""
        newest, _ = self._acknowledged[key][-1]
        return (await self.read(db, key)).serial >= newest
