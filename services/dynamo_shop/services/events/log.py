"""A topic's log: consecutively numbered batches of events.

    shop_event    topic, or topic/stripe; batch number -> events

Invariant: an append is a put-if-absent of the next number, so the log has one order and no gaps,
whichever processes write it. Batches are immutable, so all groups share one cached tail. Only
batches older than RETENTION_MS are deleted, and never the last.

With several `events.partitions`, a marker becomes the last batch under the topic's own key, and is
kept. Later batches take turns among STRIPES keys. Earlier releases cannot decode the marker, so
they cannot append after it.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from cachetools import FIFOCache

from dynamo_client import Conflict, StrongTable
from dynamo_protos.shop.events_pb2 import Event, PublishRequest
from dynamo_shop.domain.errors import Indeterminate
from dynamo_shop.domain.settings import EVENT_PARTITIONS
from dynamo_shop.runtime.flags import Flags
from dynamo_shop.runtime.long_poll import Waiters
from dynamo_shop.services.events.logic import EVENTS_MAX, OFFSETS_PER_BATCH, as_value, from_value
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline, loop_time_s

EVENTS = TableSpec("shop_event", "strong")

APPEND_INTERVAL_S = 0.05
"""Least time between two appends of a process. Raising it saves writes but delays publishers."""
BATCH_BYTES_MAX = 500_000
TAIL_BYTES_MAX = 2_000_000
"""Cached batches per topic, as encoded. Lowering it makes lagging groups read the store."""
RECENT_IDS_MAX = 10_000
"""Event ids remembered per topic. Lowering it lets more repeats reach the consumers."""
READ_BATCHES = 64
STRIPES = 8
"""Part of the storage format."""
QUIET_POLL_S, IDLE_POLL_S, BUSY_POLL_S = 4.0, 1.0, 0.2
"""How often to look for other processes' appends: after STALE_S without any append, normally, and
after seeing one of theirs."""
STALE_S = 60.0
"""An older head is looked up again before an append: its successor may have been deleted."""
RETENTION_MS = 7 * 24 * 3600 * 1000
LAGGING_RETENTION_MS = 4 * RETENTION_MS
"""How long a batch is kept for a group that has not read it."""
TIMEOUT_MS = 5_000
_MARKER_FORMAT = 2


class EventBatch(NamedTuple):
    number: int
    at_ms: int
    events: Sequence[Event]
    size: int
    is_marker: bool = False


class TopicLog:
    def __init__(
        self, table: StrongTable, topic: str, wall_ms: Callable[[], int], flags: Flags
    ) -> None:
        self._table, self._topic, self._wall_ms, self._flags = table, topic, wall_ms, flags
        self._marker = 0
        """The marker's batch number, once it is known."""
        self._head = EventBatch(0, 0, (), 0)
        self._checked_s = self._polled_s = self._foreign_s = -float("inf")
        """When the head was last known to be current, polled, and written by another process."""
        self._next_append_s = 0.0
        self._tail: FIFOCache[int, EventBatch] = FIFOCache(TAIL_BYTES_MAX, lambda batch: batch.size)
        self._ids: FIFOCache[str, None] = FIFOCache(RECENT_IDS_MAX)
        self._pending: list[deque[Event]] = []
        """The unwritten events of each waiting call."""
        self._lock, self._waiters = asyncio.Lock(), Waiters()

    async def append(self, events: Sequence[Event], deadline: Deadline) -> None:
        """Store the events, which need ids, together with those of concurrent calls."""
        mine = deque(events)
        self._pending.append(mine)
        try:
            async with asyncio.timeout(deadline.left_ms() / 1000), self._lock:
                while mine:
                    await asyncio.sleep(max(0, self._next_append_s - loop_time_s()))
                    await self._append_pending(deadline)
        except TimeoutError:
            raise Indeterminate("timed out while appending the events; retry") from None
        finally:
            self._pending = [each for each in self._pending if each is not mine]

    async def find_head(self, deadline: Deadline) -> int:
        """Return the number of the last batch, or 0."""
        started_s = loop_time_s()
        is_recent = self._marker and started_s < self._checked_s + STALE_S
        if not self._marker:
            await self._find_last(self._topic, deadline)
        if self._marker and not (is_recent and await self._follow_stripes(deadline)):
            await asyncio.gather(*(self._find_last(key, deadline) for key in self._list_stripes()))
        self._checked_s = self._polled_s = started_s
        return self._head.number

    def is_beyond(self, position: int) -> bool:
        """Return whether this process knows of a batch after `position`."""
        return self._head.number > position

    async def has_position(self, position: int, deadline: Deadline) -> bool:
        return 0 <= position <= self._head.number or 0 < position <= await self.find_head(deadline)

    async def wait_beyond(self, position: int, wait_ms: float, deadline: Deadline) -> bool:
        """Return whether there is a batch after `position`, waiting for one."""
        interval_s = BUSY_POLL_S if loop_time_s() < self._foreign_s + STALE_S else IDLE_POLL_S
        if self._head.at_ms < self._wall_ms() - STALE_S * 1000:
            interval_s = QUIET_POLL_S

        async def has_more() -> bool:
            known = self._head.number
            if known <= position and loop_time_s() >= self._polled_s + interval_s * 0.9:
                self._polled_s = loop_time_s()  # one waiter polls for all
                if await self.find_head(deadline) > known > 0:
                    self._foreign_s = loop_time_s()
            return self.is_beyond(position)

        return await self._waiters.poll("", has_more, bool, wait_ms, interval_s)

    async def read(self, position: int, deadline: Deadline) -> list[EventBatch]:
        """Return consecutive batches after `position`, skipping only deleted ones."""
        batches: list[EventBatch] = []
        while len(batches) < READ_BATCHES and (batch := self._tail.get(position + 1)):
            batches.append(batch)
            position += 1
        if batches or position >= self._head.number:
            return batches
        batches = await self._query(position, deadline)
        for batch in batches:
            if batch.number > self._head.number - READ_BATCHES:
                self._remember(batch)
        return batches

    async def trim(self, read_by_all: int) -> None:
        """Delete old batches. Those after `read_by_all` are kept for longer."""
        deadline, now_ms = Deadline(TIMEOUT_MS), self._wall_ms()
        await self.find_head(deadline)
        if self._head.events and self._head.at_ms < now_ms - RETENTION_MS:
            await self._put([], deadline)  # an empty last batch lets this one be deleted
        position = 0
        while batches := await self._query(position, Deadline(TIMEOUT_MS)):
            for position, at_ms, _, _, is_marker in batches:
                kept_ms = RETENTION_MS if position <= read_by_all else LAGGING_RETENTION_MS
                if position == self._head.number or at_ms > now_ms - kept_ms:
                    return
                if not is_marker:
                    key, sort_key = self._locate(position), _sort_key(position)
                    await self._table.delete(key, sort_key=sort_key, timeout_ms=TIMEOUT_MS)

    def _locate(self, number: int) -> str:
        return f"{self._topic}/{number % STRIPES}" if 0 < self._marker < number else self._topic

    def _list_stripes(self) -> list[str]:
        return [f"{self._topic}/{stripe}" for stripe in range(STRIPES)]

    async def _find_last(self, key: str, deadline: Deadline) -> None:
        last = self._table.query(key, reverse=True, limit=1, timeout_ms=deadline.left_ms())
        async for entry in last:
            self._remember(_decode(int(entry.sort_key), entry.value))

    async def _follow_stripes(self, deadline: Deadline) -> bool:
        """Read a few batches after a recent head, and return whether they reach the end."""
        for _ in range(STRIPES):
            number = self._head.number + 1
            item = await self._table.get(
                self._locate(number), sort_key=_sort_key(number), timeout_ms=deadline.left_ms()
            )
            if not item.found:
                return True
            self._remember(_decode(number, item.value))
        return False

    async def _query(self, position: int, deadline: Deadline) -> list[EventBatch]:
        """Batches up to the head exist already, so the queries cannot miss one of them."""
        keys = self._list_stripes() if 0 < self._marker <= position else [self._topic]
        start, stop = _sort_key(position + 1), _sort_key(self._head.number + 1)
        limit = READ_BATCHES // len(keys)

        async def query(key: str) -> list[EventBatch]:
            entries = self._table.query(
                key, start=start, stop=stop, limit=limit, timeout_ms=deadline.left_ms()
            )
            return [_decode(int(entry.sort_key), entry.value) async for entry in entries]

        pages = await asyncio.gather(*map(query, keys))
        ends = [page[-1].number for page in pages if len(page) == limit]
        last = min(ends, default=self._head.number)  # a full page may stop short of the others
        found = (batch for page in pages for batch in page if batch.number <= last)
        return sorted(found, key=lambda batch: batch.number)

    async def _append_pending(self, deadline: Deadline) -> None:
        """Try to write one batch. Events stay pending until the log is known to have their ids."""
        if loop_time_s() > self._checked_s + STALE_S:
            await self.find_head(deadline)
        if not self._marker and self._flags.get(EVENT_PARTITIONS) > 1:
            if not await self._put([], deadline, is_marker=True):
                await self.find_head(deadline)
            return
        events: dict[str, Event] = {}
        size = 0
        for event in (event for each in self._pending for event in each):
            if event.event_id not in self._ids and event.event_id not in events:
                size += event.ByteSize()
                if len(events) == EVENTS_MAX or size > BATCH_BYTES_MAX:
                    break
                events[event.event_id] = event
        if events and not await self._put(list(events.values()), deadline):
            await self.find_head(deadline)
        for each in self._pending:
            while each and each[0].event_id in self._ids:
                each.popleft()

    async def _put(self, events: list[Event], deadline: Deadline, is_marker: bool = False) -> bool:
        """Return whether the batch was written; otherwise another one has its number."""
        number, at_ms = self._head.number + 1, max(self._head.at_ms, self._wall_ms())
        value, started_s = as_value(PublishRequest(events=events), at_ms), loop_time_s()
        if is_marker:
            value[0] = _MARKER_FORMAT
        try:
            await self._table.put(
                self._locate(number),
                value,
                if_absent=True,
                sort_key=_sort_key(number),
                timeout_ms=deadline.left_ms(),
            )
        except Conflict as conflict:
            self._foreign_s = started_s
            self._remember(_decode(number, conflict.item.value))
            return False
        self._checked_s = self._polled_s = started_s
        self._next_append_s = started_s + APPEND_INTERVAL_S
        self._remember(_decode(number, value))
        return True

    def _remember(self, batch: EventBatch) -> None:
        self._tail[batch.number] = batch
        if batch.is_marker:
            self._marker = batch.number
        for event in batch.events:
            self._ids[event.event_id] = None
        if batch.number > self._head.number:
            self._head = batch
            self._waiters.notify("")


def _decode(number: int, value: Any) -> EventBatch:
    match value:
        case [format, _, int(at_ms)] if format == _MARKER_FORMAT:
            return EventBatch(number, at_ms, (), 1000, is_marker=True)
    events, at_ms = list(from_value(PublishRequest, value).events), int(value[2])
    for index, event in enumerate(events):
        event.at_ms, event.offset = at_ms, number * OFFSETS_PER_BATCH + index
    return EventBatch(number, at_ms, events, len(value[1]) + 1000)  # and the objects' overhead


def _sort_key(number: int) -> str:
    return f"{number:012}"
