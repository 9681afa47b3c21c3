"""Change streams of plain and strong tables.

Invariant: the cursor moves past a write only after the consumer has taken that write, or, in a
plain table, a version that supersedes it.

A stream polls any node for the keys written after its cursor, then reads those items. Every owner
reports each write, so the stream remembers a position per item and drops repeats. Nodes keep no
state about consumers.

See design/strong-tables.md#change-streams and
design/strong-tables.md#every-version-of-a-strong-item.
"""

from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import NamedTuple, TypeAlias

import mmh3
import msgpack

from dynamo.errors import DynamoError, Failure, InvalidContext, Unavailable
from dynamo.messages.query import PageItem, QueryResponse, strong_item
from dynamo.messages.stream import WatchResponse
from dynamo.messages.strong import BallotFields
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.messages.versions import VersionsResponse
from dynamo.model.ranges import KeyRange, RangeScan
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey
from dynamo.operations.backoff import Backoff
from dynamo.operations.scheduler import Scheduler
from dynamo.operations.strong_pages import READS_AT_ONCE
from dynamo.operations.watch_position import UNKNOWN, WatchPosition
from dynamo.records.codec import parse_context

BACKFILL_PAGE_ITEMS = 1000
POSITIONS_MAX = 10_000
"""Items whose position a stream keeps between polls. Raising it: about 300 bytes each; lowering
it: more repeats."""
BACKOFF_MS_MIN, BACKOFF_MS_MAX = 10.0, 500.0


class PendingRead(NamedTuple):
    """An item that the stream must read before its cursor can move."""

    key: ItemKey
    cursor: bytes
    """The cursor of the poll that reported the item."""
    mark: BallotFields
    """In a strong table, the ballot up to which versions must be delivered."""
    is_backfill: bool


class ItemChanges[Position](NamedTuple):
    """The undelivered versions of one item, oldest first, and the position after them."""

    versions: list[PageItem]
    position: Position
    has_more: bool = False
    expires_ms: int = NOT_REPORTED
    """That of the last version. A strong item's history keeps none for the earlier ones."""


class Backfill(NamedTuple):
    """A scan of the existing items, which the stream delivers first."""

    scan: RangeScan
    read_page: Callable[[KeyRange, int], Awaitable[QueryResponse]]


Poll: TypeAlias = Callable[[bytes, bool], Awaitable[WatchResponse]]
"""(cursor, whether to wait for a write) -> the keys written after it. An empty cursor means now."""
ReadVersions: TypeAlias = Callable[[PendingRead, BallotFields], Awaitable[VersionsResponse]]
"""(item, ballot of its last delivered version) -> its later versions."""
ReadRegister: TypeAlias = Callable[[ItemKey], Awaitable[tuple[bytes | None, int, int]]]
"""A linearizable read that returns the value or None, the version, and `expires_ms`."""


class ChangeStream[Position]:
    """The state of one consumer. After an error or a cancellation it resumes where it was."""

    def __init__(
        self,
        scheduler: Scheduler,
        poll: Poll,
        read: Callable[[PendingRead, Position | None], Awaitable[ItemChanges[Position]]],
        *,
        cursor: bytes | None,
        retry_ms: float,
        may_retry: Callable[[Failure], bool] = lambda _: True,
        backfill: Backfill | None = None,
    ) -> None:
        """`read` is `read_latest` or `read_history`, bound to a transport.

        A request that raises Unavailable is retried for `retry_ms`, if `may_retry` agrees.
        """
        self._scheduler = scheduler
        self._poll = poll
        self._read = read
        self._retry_ms = retry_ms
        self._may_retry = may_retry
        self._backfill = backfill
        self._resume_cursor = self._poll_cursor = cursor
        self._pending: dict[ItemKey, PendingRead] = {}
        self._positions: OrderedDict[ItemKey, Position] = OrderedDict()
        self.key_filter: Callable[[ItemKey], bool] = lambda _: True
        self.ready: deque[PageItem] = deque()
        """Changes to deliver. The consumer takes them from the left."""
        self._expiries: dict[tuple[ItemKey, bytes], int] = {}
        """By the key and the context or version of the changes in `ready`."""
        self.lag = 0
        """Writes that a node had yet to report at the last poll."""

    @property
    def cursor(self) -> bytes | None:
        """Where to resume; None before the first poll and during the backfill."""
        is_drained = self._backfill is None and not self._pending and not self.ready
        return self._poll_cursor if is_drained else self._resume_cursor

    @property
    def has_pending(self) -> bool:
        """Whether items of the last poll remain to be read."""
        return bool(self._pending)

    @property
    def is_full(self) -> bool:
        """Whether further polls may evict positions, and so allow repeats."""
        return len(self._positions) >= POSITIONS_MAX

    def find_expires_ms(self, change: PageItem) -> int:
        """Return the expiry of a change in `ready`, or of one taken since the last read."""
        return self._expiries.get((change[0], change[2]), NOT_REPORTED)

    async def start(self) -> None:
        """Obtain a cursor if there is none. No later write is missed."""
        if self._poll_cursor is None:
            await self.poll(wait=False)

    async def fill(self) -> None:
        """Return once a change is ready."""
        await self.start()
        while not self.ready:
            if self._pending:
                await self.read_pending()
            elif self._backfill is not None:
                await self._scan_page(self._backfill)
                await self.poll(wait=False)  # an idle cursor would expire during a long backfill
            else:
                await self.poll(wait=True)

    async def poll(self, *, wait: bool) -> None:
        """Queue a read of each item that was written since the last poll."""
        cursor = self._poll_cursor or b""
        response = await self._retry(partial(self._poll, cursor, wait))
        self._resume_cursor = self.cursor
        self._poll_cursor, self.lag = response.cursor, response.left
        marks = response.marks or (UNKNOWN,) * len(response.keys)
        for key, mark in zip(response.keys, marks, strict=True):
            if self.key_filter(key):
                is_backfill = key in self._pending and self._pending[key].is_backfill
                self._pending[key] = PendingRead(key, cursor, mark, is_backfill)
        while len(self._positions) > POSITIONS_MAX:
            self._positions.popitem(last=False)

    async def take_keys(self) -> list[ItemKey]:
        """Wait for writes, and leave the reading of their items to the caller."""
        await self.start()
        while not self._pending:
            if self._backfill is not None:
                await self._scan_page(self._backfill)
            await self.poll(wait=self._backfill is None and not self._pending)
        keys, self._pending = list(self._pending), {}
        return keys

    async def read_pending(self) -> None:
        """Read the next queued items into `ready`. If any read fails, nothing changes."""
        reads = list(islice(self._pending.values(), READS_AT_ONCE))
        results = await self._scheduler.gather(
            self._retry(partial(self._read, read, self._positions.get(read.key))) for read in reads
        )
        if not self.ready:
            self._expiries = {}
        for read, changes in zip(reads, results, strict=True):
            if changes.versions:
                self._expiries[read.key, changes.versions[-1][2]] = changes.expires_ms
            self.ready.extend(changes.versions)
            self._positions[read.key] = changes.position
            self._positions.move_to_end(read.key)
            if not changes.has_more:
                del self._pending[read.key]

    async def _scan_page(self, backfill: Backfill) -> None:
        scan = backfill.scan
        page = await self._retry(partial(backfill.read_page, scan.span, BACKFILL_PAGE_ITEMS))
        cursor = self._poll_cursor or b""
        for key, _, _ in page.items:
            if self.key_filter(key):
                self._pending[key] = PendingRead(key, cursor, UNKNOWN, is_backfill=True)
        rest = scan.behind(page.upto)
        self._backfill = None if rest is None else backfill._replace(scan=rest)

    async def _retry[T](self, request: Callable[[], Awaitable[T]]) -> T:
        """The time counts from the first failure, whose cause may be a pause of this process."""
        deadline_ms: float | None = None
        backoff = Backoff(BACKOFF_MS_MIN, BACKOFF_MS_MAX)
        while True:
            try:
                return await request()
            except Unavailable as error:
                deadline_ms = deadline_ms or self._scheduler.now_ms() + self._retry_ms
                is_late = self._scheduler.now_ms() + backoff.pause_ms >= deadline_ms
                if is_late or not self._may_retry(error.failure):
                    raise
            await self._scheduler.back_off(backoff.advance_ms())


async def read_latest(
    get: Callable[[ItemKey], Awaitable[tuple[PageItem, int]]],
    read: PendingRead,
    position: bytes | None,
) -> ItemChanges[bytes]:
    """Return the current version of a plain item, unless it was delivered already.

    `get` returns it and its `expires_ms`. It must use blocking repair at N-W+1 owners or more, so
    that reads never go backwards.
    """
    item, expires_ms = await get(read.key)
    digest = digest_context(item[2])
    return ItemChanges([] if digest == position else [item], digest, expires_ms=expires_ms)


async def read_overlapping[T](
    find_table: Callable[[], TableConfig], read: Callable[[int], Awaitable[T]]
) -> T:
    """Call `read` with an R that overlaps every write, and again if the table's R changed since."""

    def choose_r() -> int:
        table = find_table()
        return max(table.r, table.r_overlapping)

    while True:
        r = choose_r()
        try:
            result = await read(r)
        except DynamoError:
            if choose_r() == r:
                raise
        else:
            if choose_r() <= r:
                return result


async def read_history(
    get: ReadRegister, get_versions: ReadVersions, read: PendingRead, position: WatchPosition | None
) -> ItemChanges[WatchPosition]:
    """Return every version of a strong item after `position`, or else after the cursor.

    Raises CursorTooOld rather than skip a version.
    """
    # A round that changed nothing leaves a position, but has delivered no version.
    if read.is_backfill and (position is None or not position.number):
        payload, number, expires_ms = await get(read.key)
        current = [] if payload is None else [strong_item(read.key, number, payload)]
        return ItemChanges(current, WatchPosition(number), expires_ms=expires_ms)
    position = position or WatchPosition()
    if position.covers(read.mark):
        return ItemChanges([], position)  # another owner has reported the same write
    response = await get_versions(read, position.upto)
    advanced = position.after(response)
    if isinstance(advanced, Failure):
        raise advanced.error()
    versions, position = advanced
    items = [strong_item(read.key, number, payload) for number, payload in versions]
    expires_ms = NOT_REPORTED
    if versions and not position.is_deleted and not response.left:
        _, current_number, current_expires_ms = await get(read.key)
        if current_number == position.number:
            expires_ms = current_expires_ms
    return ItemChanges(items, position, response.left, expires_ms)


def digest_context(context: bytes) -> bytes:
    """Return an 8-byte digest of a context's history that ignores the order of its writers."""
    try:
        (vector, gaps), _, operations = parse_context(context)
    except InvalidContext:  # too long to decode
        canonical = context
    else:
        history = (sorted(vector.items()), sorted(gaps.items()), sorted(operations))
        canonical = msgpack.packb(history)
    digest: bytes = mmh3.mmh3_x64_128_digest(canonical)[:8]
    return digest
