"""Reads one table through a cache.

Invariant: an entry's age, generation and write mark are taken before its read is sent. A caller
that has waited for another's read checks the entry too, so it never gets an invalidated value.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from math import inf
from typing import TypeAlias

from dynamo.codecs.keys import as_key
from dynamo.errors import DynamoError, Unavailable
from dynamo.model.types import TableId
from dynamo.toolkit.process import real_time as time
from dynamo_client._requests.arguments import as_timeout_ms
from dynamo_client._requests.batch.fan_out import check_count
from dynamo_client._requests.operations import Operations
from dynamo_client.caching.own_writes import (
    CACHED_SINCE_S,
    MARKS,
    WriteMark,
    find_recent_w,
    find_slot,
)
from dynamo_client.caching.read_cache import (
    ENTRY_OVERHEAD_BYTES,
    CacheEntries,
    CacheEntry,
    CacheKey,
    EncodedItem,
    ReadCache,
    SharedRead,
)

SHARED_READS = 2
"""How many reads of other callers a miss waits for. The first may be cancelled, or be older than a
write. Raising it saves reads of an item that keeps changing, and delays its callers."""

Loaded: TypeAlias = EncodedItem | DynamoError
Load: TypeAlias = Callable[[list[tuple[bytes, bytes]], int | None, float], Awaitable[list[Loaded]]]
"""Reads items from the nodes, given their keys and sort keys, an R and a deadline."""


class CachedReads:
    """Needs no asyncio task, so a blocking caller can run a miss in its own thread."""

    def __init__(
        self,
        cache: ReadCache,
        connection: object,
        operations: Operations,
        name: str,
        id: TableId | str,
        *,
        strict: bool,
        is_crdt: bool,
    ) -> None:
        """A transactional table has a str as its `id`, and validates its keys itself."""
        self._cache, self._operations, self._router = cache, operations, operations.router
        self._calls, self._clock = self._router.calls, self._router.clock
        self._id, self._name, self._strict = id, name, strict
        self._is_crdt = is_crdt
        self._entries = cache._entries.setdefault(connection, CacheEntries(cache._max_bytes))
        CACHED_SINCE_S.setdefault(name, time.monotonic())

    def find(self, key: object, sort_key: object, timeout_ms: object = None) -> EncodedItem | None:
        """Return a cached item that is still valid, and count the hit. Any thread may call it."""
        if timeout_ms is not None:
            as_timeout_ms(timeout_ms)
        entries, name = (
            self._entries.by_key,
            (self._id, self._strict, as_key(key), as_key(sort_key)),
        )
        try:
            entries.move_to_end(name)
            entry = entries[name]
        except KeyError:
            return None
        if not self._is_valid(entry):
            return None
        self._cache._hits += 1
        return entry.item

    def _is_valid(self, entry: CacheEntry) -> bool:
        _, generation, since_s, slot, mark, until_s, until_ms, suspensions, _ = entry
        now_ms = self._calls.now_ms()
        return (
            MARKS[slot] is mark
            and CACHED_SINCE_S[self._name] is since_s
            and generation == self._router.generation
            and self._calls.failure is None
            and time.monotonic() < until_s
            and time.imitated_suspensions == suspensions
            and self._clock.is_steady(now_ms)
            and self._clock.wall_ms(now_ms) < until_ms
        )

    async def get(
        self, key: object, sort_key: object, timeout_ms: object, load: Load
    ) -> EncodedItem:
        deadline_ms = self._operations.deadline_ms(timeout_ms)
        await self._calls.pass_turn()  # or a loop of hits would starve the other tasks
        found = (
            self.find(key, sort_key) or (await self._read([(key, sort_key)], deadline_ms, load))[0]
        )
        if isinstance(found, DynamoError):
            raise found
        return found

    async def get_batch[T](
        self,
        pairs: Sequence[tuple[object, object]],
        timeout_ms: object,
        load: Load,
        decode: Callable[[EncodedItem], T],
    ) -> list[T | DynamoError]:
        check_count(len(pairs))
        deadline_ms = self._operations.deadline_ms(timeout_ms)
        await self._calls.pass_turn()
        results: list[T | DynamoError] = []
        for found in await self._read(pairs, deadline_ms, load):
            try:
                results.append(found if isinstance(found, DynamoError) else decode(found))
            except DynamoError as error:
                results.append(error)
        return results

    async def _read(
        self, pairs: Sequence[tuple[object, object]], deadline_ms: float, load: Load
    ) -> list[Loaded]:
        if not isinstance(self._id, str):
            for pair in pairs:
                self._operations.place(self._id, *pair)  # validates the keys
        names: list[CacheKey] = [
            (self._id, self._strict, as_key(key), as_key(sort_key)) for key, sort_key in pairs
        ]
        if self._clock.may_have_paused(self._calls.now_ms()):
            await self._router.wait_for_clock(deadline_ms)
        shared = await self._join_reads(names, self._find_halfway_ms(deadline_ms))
        found: dict[CacheKey, Loaded] = {}
        for name in names:
            if item := self.find(*name[2:]):
                found[name] = item
            elif name in shared and self._is_valid(shared[name]):
                self._cache._hits += 1
                found[name] = shared[name].item
        if missing := [name for name in dict.fromkeys(names) if name not in found]:
            self._cache._misses += len(missing)
            read = SharedRead([], {})
            try:
                self._entries.reads.update(dict.fromkeys(missing, read))
                found |= await self._fill(missing, read, deadline_ms, load)
            finally:
                self._finish_read(missing, read)
        return [found[name] for name in names]

    async def _join_reads(
        self, names: list[CacheKey], until_ms: float
    ) -> dict[CacheKey, CacheEntry]:
        """Wait for other callers' reads of these items, and return their results."""
        shared: dict[CacheKey, CacheEntry] = {}
        for name in names * SHARED_READS:
            read = self._entries.reads.get(name)
            if read is None or (name in shared and self._is_valid(shared[name])):
                continue
            if self._calls.now_ms() < until_ms:
                await self._wait_for_read(read, until_ms)
                shared |= read.entries
        return shared

    async def _wait_for_read(self, read: SharedRead, until_ms: float) -> None:
        finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        read.waiters.append(lambda: finished.set_result(None))
        await asyncio.wait([finished], timeout=self._operations.left_ms(until_ms) / 1000)

    def _finish_read(self, names: list[CacheKey], read: SharedRead) -> None:
        for name in names:
            if self._entries.reads.get(name) is read:
                del self._entries.reads[name]
        with suppress(RuntimeError):  # the loop is closed
            for wake in read.waiters:
                self._calls.call_soon(wake)  # a blocked caller must not wake a task

    async def _fill(
        self, names: list[CacheKey], read: SharedRead, deadline_ms: float, load: Load
    ) -> dict[CacheKey, Loaded]:
        generation, started_s = self._router.generation, time.monotonic()
        suspensions, since_s = time.imitated_suspensions, CACHED_SINCE_S[self._name]
        started_ms = self._clock.wall_ms(self._calls.now_ms())
        slots = [find_slot(self._name, *name[2:]) for name in names]
        marks = [MARKS[slot] for slot in slots]
        r = self._choose_r(marks)
        until_ms = deadline_ms if r is None else self._find_halfway_ms(deadline_ms)
        found = await _load_all(load, names, r, until_ms)
        for (name, item), slot, mark in zip(found.items(), slots, marks, strict=True):
            if isinstance(item, EncodedItem) and not item.is_partial:
                left_ms = item.expiry_ms - started_ms if item.payloads else inf
                if (age_ms := min(self._cache._max_age_ms, left_ms)) > 0:
                    ends = started_s + age_ms / 1000, started_ms + age_ms, suspensions
                    entry = CacheEntry(
                        item, generation, since_s, slot, mark, *ends, _measure(name, item)
                    )
                    read.entries[name] = entry
                    # Siblings can expire separately, and a read reports only the last expiry.
                    if len(item.payloads) < 2 or self._is_crdt:
                        self._entries.add(name, entry)
        if r and (failed := [name for name in names if isinstance(found[name], Unavailable)]):
            # The table stays as available as without a cache, but such a result is not kept.
            found |= await _load_all(load, failed, None, deadline_ms)
        return found

    def _choose_r(self, marks: list[WriteMark]) -> int | None:
        """Return the R that overlaps this process's recent writes, if the table's does not."""
        if isinstance(self._id, str):
            return None
        table = self._router.view.table_by_id(self._id)
        w = None if table.is_strong else find_recent_w(self._name, marks, table.w)
        return None if w is None or table.r + w > table.n_least else table.n_least - w + 1

    def _find_halfway_ms(self, deadline_ms: float) -> float:
        return deadline_ms - self._operations.left_ms(deadline_ms) / 2


async def _load_all(
    load: Load, names: list[CacheKey], r: int | None, deadline_ms: float
) -> dict[CacheKey, Loaded]:
    try:
        return dict(
            zip(names, await load([name[2:] for name in names], r, deadline_ms), strict=True)
        )
    except DynamoError as error:
        return dict.fromkeys(names, error)


def _measure(name: CacheKey, item: EncodedItem) -> int:
    context = item.version if isinstance(item.version, bytes) else b""
    return ENTRY_OVERHEAD_BYTES + sum(map(len, (*name[2:], *item.payloads, context)))
