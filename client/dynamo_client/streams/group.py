"""Consumer groups: several consumers share a table's changes, with failover.

    async with orders.group("mailer", db.strong("ledger")) as changes:
        async for change in changes:
            ...

Requesting the next change acknowledges the previous one. Delivery is at least once: a change is
repeated if its consumer crashes, stalls or loses the slice before it commits the cursor.
While the application processes a change, a background task renews the lease.

See design/strong-tables.md#consumer-groups.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol, TypedDict
from uuid import uuid4

from dynamo.errors import CursorTooOld, DynamoError, InvalidRequest, Unavailable
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey
from dynamo.util.builtin_types import is_integer
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.errors import LeaseLost, OutcomeUnknown
from dynamo_client.streams.group_state import (
    GroupState,
    LeaseMonitor,
    Slice,
    apply_heartbeat,
    create_group,
)
from dynamo_client.streams.waiting import check_duration

SLICES, SLICES_MAX = 4, 64
"""The slice count limits the active consumers. Each slice polls for all changed keys and reads only
its own items."""
LEASE_MS, LEASE_MS_MIN = 10_000.0, 100.0
"""A consumer is replaced after this long without a heartbeat. Raising it: slower failover; lowering
it: more heartbeats, and a short outage moves slices."""
PROCESSING_MS = 300_000.0
"""How long the lease is renewed during one change. Raising it: a consumer that hangs blocks its
slices longer; lowering it: one that is slow loses them."""
HEARTBEATS_PER_LEASE = 4
"""More than one, so that a lease survives a failed heartbeat."""
HEARTBEAT_TIMEOUT_MS_MIN = 1000.0
RETRY_MS = 30_000.0
"""Iteration raises Unavailable once heartbeats have failed for this long."""


@dataclass(frozen=True, slots=True)
class SliceFilter:
    """Selects the items of one of a group's slices."""

    index: int
    slices: int

    def __call__(self, key: ItemKey) -> bool:
        return partition_of_key(key) % self.slices == self.index


class Stream[T](Protocol):
    """The part of `ChangeIterator` that a group uses."""

    def only(self, wanted: SliceFilter) -> Stream[T]:
        """Skip the items that the filter rejects."""

    async def begin(self) -> None:
        """Start the stream now."""

    @property
    def cursor(self) -> bytes | None:
        """The position after the changes taken."""

    @property
    def left(self) -> int:
        """The lag in writes."""

    @property
    def ready(self) -> bool:
        """Whether a change is buffered."""

    async def more(self) -> None:
        """Wait until a change is buffered."""

    def take(self) -> T:
        """Return the next buffered change."""


class Leases(Protocol):
    """The strong table that stores the group's state."""

    def with_codec(self, codec: Codec) -> Leases:
        """Return the same table with another codec."""

    def update(
        self,
        key: str,
        fn: Callable[[Any], Any],
        *,
        sort_key: str,
        timeout_ms: float,
    ) -> Awaitable[Any]:
        """Read, modify and write an item atomically."""


class Watch[T](Protocol):
    """A table's `watch` method."""

    def __call__(self, cursor: bytes | None = None, *, existing: bool = False) -> Stream[T]:
        """Open a stream after the cursor, or one that starts with the existing items."""


class GroupOptions(TypedDict, total=False):
    """The options of `group`. The first consumer fixes the number of slices."""

    existing: bool
    """Deliver the existing items first, and again if a cursor becomes too old."""
    slices: int
    lease_ms: float
    processing_ms: float


class _SliceReader[T]:
    """The stream of one slice that this consumer holds."""

    __slots__ = ("acknowledged", "stream", "task")

    def __init__(self, stream: Stream[T], cursor: bytes | None) -> None:
        self.stream, self.acknowledged = stream, cursor
        self.task: asyncio.Task[None] | None = None


class Group[T]:
    """One consumer of a group. Enter it with `async with`, then iterate it from one task."""

    def __init__(
        self,
        table: str,
        name: str,
        leases: Leases,
        watch: Watch[T],
        *,
        existing: bool = False,
        slices: int = SLICES,
        lease_ms: float = LEASE_MS,
        processing_ms: float = PROCESSING_MS,
    ) -> None:
        """Raises InvalidRequest for invalid `leases` or options."""
        if not name:
            raise InvalidRequest(f"a group needs a name, not {name!r}")
        check_duration("processing_ms", processing_ms)
        if not is_integer(slices) or not 1 <= slices <= SLICES_MAX:
            raise InvalidRequest(
                f"slices must be an integer from 1 to {SLICES_MAX}, got {slices!r}"
            )
        if not lease_ms >= LEASE_MS_MIN:
            raise InvalidRequest(f"lease_ms must be at least {LEASE_MS_MIN:.0f}, got {lease_ms!r}")
        if not hasattr(leases, "with_codec"):
            raise InvalidRequest(f"leases must be a table from db.strong, not {leases!r:.100}")
        self._key, self._name = groups_key(table), name
        self._leases = leases.with_codec(MSGPACK)
        self._watch, self._existing = watch, existing
        self._slices, self._lease_ms = slices, lease_ms
        self._me, self._monitor = uuid4().hex, LeaseMonitor()
        self._readers: dict[int, _SliceReader[T]] = {}
        self._lease_end_ms = self._next_heartbeat_ms = 0.0
        self._failing_since_ms = inf
        self._proposed = create_group(0, None)
        """The state that this consumer last wrote or tried to write."""
        self._processing_ms = processing_ms
        self._busy_since_ms: float | None = None
        """Since when the application has had control; None while it waits for a change."""
        self._current: int | None = None
        """The slice of the change that the application is processing."""
        self._slow: tuple[int, float] | None = None
        """The slice and duration of a slow change whose acknowledgement is not committed yet."""
        self._lost: set[int] = set()
        """The slices that others have taken over, until that is reported."""
        self._renewal: asyncio.Task[None] | None = None
        self._heartbeat_lock = asyncio.Lock()

    @property
    def slices(self) -> tuple[int, ...]:
        """The indexes of the slices that this consumer holds; empty while it is on standby."""
        return tuple(self._readers)

    @property
    def left(self) -> int:
        """The lag, in writes, of the slice that is furthest behind."""
        return max((reader.stream.left for reader in self._readers.values()), default=0)

    async def __aenter__(self) -> Group[T]:
        await self._heartbeat()
        self._begin_processing()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Release all slices. After an exception, the last change stays unacknowledged.

        Raises LeaseLost as iteration does.
        """
        self._end_processing()
        if kind is None:
            self._acknowledge()
        if self._renewal is not None:
            self._renewal.cancel()
            await asyncio.wait([self._renewal])
        progress = self._collect_progress()
        await self._close_slices([*self._readers])
        with suppress(Unavailable):  # the others then wait for the lease to expire
            await self._update(progress, leaves=True)
        if kind is None:
            self._report_loss()

    def __aiter__(self) -> Group[T]:
        return self

    async def __anext__(self) -> T:
        """Acknowledge the previous change and return the next.

        Raises CursorTooOld, Unavailable or CannotDecode, and LeaseLost if the previous change took
        so long that another consumer has taken over. Iteration can continue afterwards.
        """
        change = await self._advance(inf)
        assert change is not None, "there is no deadline"
        return change

    async def poll(self, timeout_ms: float) -> T | None:
        """Like iteration, but return None if no change arrives within `timeout_ms`."""
        check_duration("timeout_ms", timeout_ms)
        return await self._advance(_clock_ms() + timeout_ms)

    async def _advance(self, deadline_ms: float) -> T | None:
        self._end_processing()
        self._acknowledge()
        try:
            return await self._take_next(deadline_ms)
        finally:
            self._begin_processing()

    async def _take_next(self, deadline_ms: float) -> T | None:
        is_late = False
        while True:
            if _clock_ms() >= self._next_heartbeat_ms:
                try:
                    await self._heartbeat()
                    self._report_loss()
                except Unavailable:
                    self._failing_since_ms = min(self._failing_since_ms, _clock_ms())
                    if _clock_ms() - self._failing_since_ms >= RETRY_MS:
                        self._failing_since_ms = inf
                        raise
                    self._next_heartbeat_ms = _clock_ms() + self._lease_ms / HEARTBEATS_PER_LEASE**2
            if _clock_ms() < self._lease_end_ms:
                for index, reader in self._readers.items():
                    if reader.stream.ready:
                        self._readers[index] = self._readers.pop(index)  # round robin
                        self._current, self._failing_since_ms = index, inf
                        return reader.stream.take()
            if is_late:
                return None
            await self._wait(min(deadline_ms, self._next_heartbeat_ms))
            is_late = _clock_ms() >= deadline_ms

    def _begin_processing(self) -> None:
        self._busy_since_ms = _clock_ms()
        if self._renewal is None or self._renewal.done():
            self._renewal = asyncio.create_task(self._keep_renewing())

    def _end_processing(self) -> None:
        if self._busy_since_ms is not None and self._current is not None:
            took_ms = _clock_ms() - self._busy_since_ms
            if took_ms >= self._lease_ms / 2:
                self._slow = self._current, took_ms
        self._busy_since_ms = self._current = None

    async def _keep_renewing(self) -> None:
        """Send the heartbeats that fall due while the application has control."""
        interval_ms = self._lease_ms / HEARTBEATS_PER_LEASE
        with suppress(DynamoError):  # the next iteration sends a heartbeat, and raises it
            while True:
                await asyncio.sleep(interval_ms / 2000)
                now_ms, since_ms = _clock_ms(), self._busy_since_ms
                if since_ms is None or now_ms - since_ms >= self._processing_ms:
                    return
                renewed_ms = self._lease_end_ms - self._lease_ms
                if now_ms >= max(self._next_heartbeat_ms, renewed_ms + interval_ms):
                    with suppress(Unavailable):
                        await self._heartbeat(is_busy=True)

    def _report_loss(self) -> None:
        """Raise LeaseLost after a slow change, which may stall the next holder too. A loss in an
        outage needs nothing of the application, and is only logged."""
        lost, slow, self._lost, self._slow = self._lost, self._slow, set(), None
        if not lost:
            return
        problem = (
            f"a consumer of the group {self._name!r} lost its lease, and another repeats its "
            "uncommitted changes"
        )
        if slow is not None and slow[0] in lost:
            remedy = (
                f"raise processing_ms, which is {self._processing_ms:.0f}"
                if slow[1] >= self._processing_ms
                else "no heartbeat succeeded meanwhile; do not block the event loop, or raise "
                "lease_ms"
            )
            raise LeaseLost(f"{problem}: one change took {slow[1]:.0f} ms; {remedy}")
        logging.getLogger("dynamo_client").warning(problem)

    def _acknowledge(self) -> None:
        for reader in self._readers.values():
            reader.acknowledged = reader.stream.cursor or reader.acknowledged

    def _collect_progress(self) -> dict[int, Slice]:
        return {
            index: Slice(self._me, reader.acknowledged, reader.stream.left)
            for index, reader in self._readers.items()
        }

    async def _heartbeat(self, *, is_busy: bool = False) -> None:
        async with self._heartbeat_lock:
            await self._commit(is_busy=is_busy)

    async def _commit(self, *, is_busy: bool) -> None:
        """Commit progress and adopt the new assignment.

        A slice that another consumer held in the meantime restarts at that consumer's cursor.
        """
        began_ms, progress = _clock_ms(), self._collect_progress()
        try:
            state = await self._update(progress, is_busy=is_busy)
        except OutcomeUnknown:  # slices that it released may have a new holder
            kept = self._proposed.held_by(self._me)
            await self._close_slices([index for index in self._readers if index not in kept])
            raise
        assigned, self._slices = state.held_by(self._me), len(state.slices)
        self._lease_end_ms = began_ms + self._lease_ms
        self._failing_since_ms = inf
        if not is_busy:  # otherwise the next iteration must still rebalance
            self._next_heartbeat_ms = began_ms + self._lease_ms / HEARTBEATS_PER_LEASE
        await self._close_slices(
            [index for index, committed in progress.items() if assigned.get(index) != committed]
        )
        for index, slice_ in assigned.items():
            if index not in self._readers:
                self._open_slice(index, slice_.cursor)

    async def _update(
        self, progress: dict[int, Slice], *, leaves: bool = False, is_busy: bool = False
    ) -> GroupState:
        lease_ms = self._lease_ms

        async def propose(stored: dict[str, Any] | None) -> dict[str, Any]:
            if stored is None:
                state = create_group(self._slices, await self._fetch_initial_cursor())
            else:
                state = GroupState.read(stored)
                if self._me not in state.members:
                    self._lost |= progress.keys() - state.held_by(self._me).keys()
            expired = self._monitor.find_expired(state.members, _clock_ms())
            self._proposed = apply_heartbeat(
                state, self._me, progress, expired, 0 if leaves else lease_ms, is_busy=is_busy
            )
            return self._proposed.to_dict()

        timeout_ms = max(HEARTBEAT_TIMEOUT_MS_MIN, lease_ms / HEARTBEATS_PER_LEASE)
        item = await self._leases.update(
            self._key, propose, sort_key=self._name, timeout_ms=timeout_ms
        )
        return GroupState.read(item.value)

    async def _fetch_initial_cursor(self) -> bytes | None:
        if self._existing:
            return None
        stream = self._watch()
        await stream.begin()
        return stream.cursor

    def _open_slice(self, index: int, cursor: bytes | None) -> None:
        stream = self._watch(cursor, existing=cursor is None).only(SliceFilter(index, self._slices))
        self._readers[index] = _SliceReader(stream, cursor)

    async def _close_slices(self, indexes: list[int]) -> None:
        tasks = [self._readers.pop(index).task for index in indexes]
        running = [task for task in tasks if task is not None]
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    async def _wait(self, until_ms: float) -> None:
        """Wait until a change is ready, or until that time."""
        waiting = []
        for reader in self._readers.values():
            if reader.task is None and not reader.stream.ready:
                reader.task = asyncio.create_task(reader.stream.more())
            if reader.task is not None:
                waiting.append(reader.task)
        left_s = max(0.0, until_ms - _clock_ms()) / 1000
        if not waiting:
            await asyncio.sleep(left_s)
            return
        await asyncio.wait(waiting, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
        for index, reader in self._readers.items():
            if reader.task is not None and reader.task.done():
                task, reader.task = reader.task, None
                try:
                    task.result()
                except CursorTooOld:
                    if not self._existing:
                        raise
                    self._open_slice(index, None)


def groups_key(table: str) -> str:
    """Return the partition key that stores a table's groups. Group names are the sort keys."""
    return f"group of {table}"


def _clock_ms() -> float:
    return asyncio.get_running_loop().time() * 1000
