"""Consumer groups: several consumers share a table's changes, with failover (decision 033).

    async with orders.group("mailer", db.strong("ledger")) as changes:
        async for change in changes:
            ...

Requesting the next change acknowledges the previous one. Delivery is at least once: a change is
repeated if its consumer crashes, stalls or loses the slice before it commits the cursor.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypedDict, TypeVar
from uuid import uuid4

from dynamo.errors import CursorTooOld, InvalidRequest, Unavailable
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.streams.group_state import (
    GroupState,
    LeaseMonitor,
    Slice,
    apply_heartbeat,
    create_group,
)

SLICES, SLICES_MAX = 4, 64
"""The slice count limits the active consumers. Each slice polls for all changed keys and reads only
its own items."""
LEASE_MS, LEASE_MS_MIN = 10_000.0, 100.0
"""A consumer is replaced after this long without a heartbeat. Raising it: slower failover; lowering
it: a consumer that is slow on one change loses its slices."""
HEARTBEATS_PER_LEASE = 4
"""More than one, so that a lease survives a failed heartbeat."""
HEARTBEAT_TIMEOUT_MS_MIN = 1000.0
RETRY_MS = 30_000.0
"""Iteration raises Unavailable once heartbeats have failed for this long."""

T_co = TypeVar("T_co", covariant=True)
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class SliceFilter:
    """Selects the items of one of a group's slices."""

    index: int
    slices: int

    def __call__(self, key: ItemKey) -> bool:
        return partition_of_key(key) % self.slices == self.index


class Stream(Protocol[T_co]):
    """The part of `ChangeIterator` that a group uses."""

    def only(self, wanted: SliceFilter) -> "Stream[T_co]":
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

    def take(self) -> T_co:
        """Return the next buffered change."""


class Leases(Protocol):
    """The strong table that stores the group's state."""

    def with_codec(self, codec: Codec) -> "Leases":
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


class Watch(Protocol[T_co]):
    """A table's `watch` method."""

    def __call__(self, cursor: bytes | None = None, *, existing: bool = False) -> Stream[T_co]:
        """Open a stream after the cursor, or one that starts with the existing items."""


class GroupOptions(TypedDict, total=False):
    """The options of `group`. The first consumer fixes the number of slices."""

    existing: bool
    """Deliver the existing items first, and again if a cursor becomes too old."""
    slices: int
    lease_ms: float


class _SliceReader(Generic[T]):
    """The stream of one slice that this consumer holds."""

    __slots__ = ("acknowledged", "stream", "task")

    def __init__(self, stream: Stream[T], cursor: bytes | None) -> None:
        self.stream, self.acknowledged = stream, cursor
        self.task: asyncio.Task[None] | None = None


class Group(Generic[T]):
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
    ) -> None:
        """Raises InvalidRequest for invalid `leases`, `slices` or `lease_ms`."""
        if type(slices) is not int or not 1 <= slices <= SLICES_MAX:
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
        self._proposed = create_group(0, None)
        """The state that this consumer last wrote or tried to write."""

    @property
    def slices(self) -> tuple[int, ...]:
        """The indexes of the slices that this consumer holds; empty while it is on standby."""
        return tuple(self._readers)

    @property
    def left(self) -> int:
        """The lag, in writes, of the slice that is furthest behind."""
        return max((reader.stream.left for reader in self._readers.values()), default=0)

    async def __aenter__(self) -> "Group[T]":
        await self._heartbeat()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Release all slices. After an exception, the last change stays unacknowledged."""
        if kind is None:
            self._acknowledge()
        progress = self._collect_progress()
        await self._close_slices([*self._readers])
        with suppress(Unavailable):  # the others then wait for the lease to expire
            await self._update(progress, leaves=True)

    def __aiter__(self) -> "Group[T]":
        return self

    async def __anext__(self) -> T:
        """Acknowledge the previous change and return the next.

        Raises CursorTooOld, Unavailable or CannotDecode; iteration can continue afterwards.
        """
        self._acknowledge()
        failing_since_ms = _clock_ms()
        while True:
            if _clock_ms() >= self._next_heartbeat_ms:
                try:
                    await self._heartbeat()
                    failing_since_ms = _clock_ms()
                except Unavailable:
                    if _clock_ms() - failing_since_ms >= RETRY_MS:
                        raise
                    self._next_heartbeat_ms = _clock_ms() + self._lease_ms / HEARTBEATS_PER_LEASE**2
            if _clock_ms() < self._lease_end_ms:
                for index, reader in self._readers.items():
                    if reader.stream.ready:
                        self._readers[index] = self._readers.pop(index)  # round robin
                        return reader.stream.take()
            await self._wait()

    def _acknowledge(self) -> None:
        for reader in self._readers.values():
            reader.acknowledged = reader.stream.cursor or reader.acknowledged

    def _collect_progress(self) -> dict[int, Slice]:
        return {
            index: Slice(self._me, reader.acknowledged, reader.stream.left)
            for index, reader in self._readers.items()
        }

    async def _heartbeat(self) -> None:
        """Commit progress and adopt the new assignment.

        A slice that another consumer held in the meantime restarts at that consumer's cursor.
        """
        began_ms, progress = _clock_ms(), self._collect_progress()
        try:
            state = await self._update(progress, leaves=False)
        except OutcomeUnknown:  # slices that it released may have a new holder
            kept = self._proposed.held_by(self._me)
            await self._close_slices([index for index in self._readers if index not in kept])
            raise
        assigned, self._slices = state.held_by(self._me), len(state.slices)
        self._lease_end_ms = began_ms + self._lease_ms
        self._next_heartbeat_ms = began_ms + self._lease_ms / HEARTBEATS_PER_LEASE
        await self._close_slices(
            [index for index, committed in progress.items() if assigned.get(index) != committed]
        )
        for index, slice_ in assigned.items():
            if index not in self._readers:
                self._open_slice(index, slice_.cursor)

    async def _update(self, progress: dict[int, Slice], *, leaves: bool) -> GroupState:
        lease_ms = self._lease_ms

        async def propose(stored: dict[str, Any] | None) -> dict[str, Any]:
            if stored is None:
                state = create_group(self._slices, await self._fetch_initial_cursor())
            else:
                state = GroupState.read(stored)
            expired = self._monitor.find_expired(state.members, _clock_ms())
            self._proposed = apply_heartbeat(
                state, self._me, progress, expired, 0 if leaves else lease_ms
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

    async def _wait(self) -> None:
        """Wait until a change is ready or the next heartbeat is due."""
        waiting = []
        for reader in self._readers.values():
            if reader.task is None and not reader.stream.ready:
                reader.task = asyncio.create_task(reader.stream.more())
            if reader.task is not None:
                waiting.append(reader.task)
        left_s = max(0.0, self._next_heartbeat_ms - _clock_ms()) / 1000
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
