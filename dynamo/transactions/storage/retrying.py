"""The part of a `Store` that clients and nodes share: retries, lost responses and paging."""

import asyncio
from abc import abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from dynamo.config import TableConfig
from dynamo.errors import (
    Code,
    DynamoError,
    Failure,
    InvalidRequest,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    Unavailable,
)
from dynamo.messages.query import PageItem, QueryResponse
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.keys import (
    escape_key,
    item_key,
    parse_keys_of_item,
    partition_of_key,
    table_bounds,
    table_of_key,
)
from dynamo.model.ranges import (
    KeyRange,
    RangeScan,
    build_query_range,
    build_scan_range,
    encode_cursor,
)
from dynamo.model.transactional_regions import Regions, find_targets
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.operations.backoff import Backoff
from dynamo.operations.overload import is_disk_full
from dynamo.operations.scheduler import ASYNCIO
from dynamo.operations.wide_scans import read_partitions
from dynamo.ring.hashing import partition_of, token_of
from dynamo.ring.quorums import count_needed
from dynamo.ring.ring import Ring
from dynamo.transactions.storage.layout import CATALOG, find_prefix_end
from dynamo.transactions.storage.port import (
    ABSENT,
    SUPERSEDED,
    Page,
    Segment,
    Slot,
    SortRange,
    Store,
    Stored,
    Swap,
    Swapped,
    gather_swaps,
)
from dynamo.util.tuples import new_tuple

PAUSE_MS_MIN, PAUSE_MS_MAX = 10.0, 200.0
"""Bounds of the backoff after a failed request."""
ATTEMPT_MS = 1000.0
"""The time, doubling, after which an unanswered write is fenced and sent anew."""
TABLE_CHANGE_TIMEOUT_MS = 30_000.0
"""Table changes are decided one at a time, so concurrent ones queue."""
DEFAULT_N = 3
SEEKS_AT_ONCE = 16
"""Partitions searched for a prefix. Raising it saves round trips in sparse indexes."""
EMPTY_PAGE_MS, EMPTY_PAGE_SHARE = 100.0, 0.25
"""A page that has found nothing ends after this long, or after this share of its timeout."""
_UNKNOWN_VERSION = 1 << 62
"""Never matches, so the next `swap` fails and returns the register's state."""
_CUT_OFF = (
    "no majority of the catalog's replicas in {} answered; a region that is cut off from the "
    "others cannot use any transactional table, even its own, so retry once it reconnects"
)


class RetryingStore(Store):
    """Repeats single attempts until the deadline, and learns the outcome of unanswered writes."""

    sort_key_bytes: int
    """The longest sort key."""
    _catalog_id: int | None = None
    _rewound_ms = 0

    @property
    @abstractmethod
    def partitions(self) -> int: ...

    @abstractmethod
    def _get_ring(self) -> Ring: ...

    @abstractmethod
    def _find_id(self, name: str) -> int | None:
        """Look a table up among those that this process knows."""

    @abstractmethod
    def _get_table(self, id: int) -> TableConfig:
        """Raises UnknownTable."""

    @abstractmethod
    async def _create_table(self, name: str, options: dict[str, object]) -> None:
        """Raises InvalidRequest if the table exists."""

    @abstractmethod
    async def _alter_table(self, name: str, options: dict[str, object]) -> None:
        """Raises InvalidRequest if the table has these settings."""

    @abstractmethod
    async def _drop_table(self, name: str, id: int) -> None:
        """Raises InvalidRequest if the name has another id, or none."""

    @abstractmethod
    def _read_once(
        self, slot: Slot, deadline_ms: float, count_deletes: bool
    ) -> Awaitable[tuple[Any, ...]]:
        """The result starts with the fields of `Stored`."""

    @abstractmethod
    async def _swap_once(
        self, slot: Slot, payload: bytes | None, version: int, deadline_ms: float
    ) -> tuple[bool, Stored]:
        """Raises OutcomeUnknown with an id for `_look_up_outcome`."""

    @abstractmethod
    async def _look_up_outcome(self, operation_id: str, timeout_ms: float) -> str:
        """Fence a write, and return `applied`, `not applied` or `unknown`."""

    @abstractmethod
    async def _read_span(
        self, table: TableConfig, span: KeyRange, limit: int, deadline_ms: float
    ) -> QueryResponse:
        """Read the first page of a range, with every item's value."""

    def _require_usable(self) -> None:
        """Raise if further attempts are pointless."""

    def is_superseded(self) -> bool:
        current = self._find_id(CATALOG)
        rewound_ms = self.rewinds.catalog_ms
        if self._catalog_id is None:
            self._catalog_id, self._rewound_ms = current, rewound_ms
        return self._catalog_id != current or self._rewound_ms != rewound_ms

    async def has_node_upkeep(self) -> bool:
        return True

    def _find_current_id(self, name: str) -> int | None:
        """Ids come from here alone, so that no work spans a restore."""
        if self.is_superseded():
            raise SUPERSEDED.error()
        return self._find_id(name)

    @property
    def has_regions(self) -> bool:
        id = self._find_id(CATALOG)
        return id is not None and bool(self._get_table(id).regions)

    @property
    def has_one_member(self) -> bool:
        return len(self._get_ring().members) == 1

    def knows_table(self, name: str) -> bool:
        return self._find_id(name) is not None

    def count_holders(self) -> dict[str, int]:
        return self._get_ring().count_holders()

    def choose_default_regions(self) -> Regions:
        regions, catalog = self._get_ring().regions, self._get_table(self._find_id(CATALOG) or 0)
        slot = catalog.seen_from if isinstance(catalog, RegionalTable) else None
        name = next((each.name for each in regions if each.slot == slot), catalog.regions[0][0])
        return ((name, min(DEFAULT_N, self.count_holders()[name])),)

    def find_segment(self, slot: Slot) -> Segment:
        count = self.partitions
        return Segment(partition_of(token_of(TableId(slot.table), slot.key), count), count)

    async def move_table(self, name: str, regions: Regions) -> None:
        try:
            await self._alter_table(name, {"regions": dict(regions)})
        except InvalidRequest:
            await self.find_table(name, refresh=True)
            if find_targets(self.list_tables()).get(name.partition(".")[2]) != regions:
                raise

    async def create_table(self, name: str, *, strong: bool, regions: Regions = ()) -> None:
        rule = "strong" if strong else "lww"
        options: dict[str, object] = {"conflict_rule": rule, "sloppy": False}
        if regions:
            options["regions"] = dict(regions)
        # A refresh fetches all tables. For an unknown name, the command itself is the check.
        if (id := self._find_current_id(name)) is not None:
            id = await self.find_table(name, refresh=True)
        if id is None:
            try:
                await self._create_table(name, options)
            except InvalidRequest, PermissionDenied, Unavailable:
                if await self.find_table(name) is None:
                    raise
            id = await self.find_table(name)
        if id is None:  # most nodes have yet to learn the epoch
            problem = f"the table {name} was created, but is not visible yet; retry"
            raise Failure(Code.NOT_SERVING, problem).error()
        found = self._get_table(id)
        overlaps = count_needed(found, found.r) + count_needed(found, found.w) > found.n
        if found.conflict_rule != rule or found.ttl or not overlaps:
            raise InvalidRequest(
                f"the table {name} has other settings than transactional tables need; "
                "move its data to another table and drop it"
            )

    async def drop_table(self, name: str, id: int) -> None:
        try:
            await self._drop_table(name, id)
        except InvalidRequest:
            if await self.find_table(name, refresh=True) == id:
                raise

    async def read(self, slot: Slot, deadline_ms: float, *, count_deletes: bool = False) -> Stored:
        self._require_usable()
        backoff = None
        while True:
            try:
                found = await self._read_once(slot, deadline_ms, count_deletes)
                return new_tuple(Stored, found[:2])
            except Unavailable as error:
                backoff = backoff or Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
                await self._pause_or_raise(self._explain(error, slot.table), backoff, deadline_ms)

    def _explain(self, error: Unavailable, id: int) -> DynamoError:
        """Name the catalog if that is out of reach, because the caller's own table may not be."""
        is_out_of_reach = error.failure.code in (Code.QUORUM_NOT_REACHED, Code.DEADLINE_EXCEEDED)
        if is_out_of_reach and id == self._find_id(CATALOG):
            regions = [name for name, _ in self._get_table(id).regions]
            if len(regions) > 1:
                return error.failure._replace(message=_CUT_OFF.format(", ".join(regions))).error()
        return error

    async def swap(
        self, slot: Slot, payload: bytes | None, version: int, deadline_ms: float
    ) -> tuple[bool, Stored]:
        self._require_usable()
        try:
            until_ms = self._limit_attempt(ATTEMPT_MS, deadline_ms)
            return await self._swap_once(slot, payload, version, until_ms)
        except DynamoError as error:
            failed = error
        try:
            return await self.resume_swap(Swap(slot, payload, version), failed, deadline_ms)
        finally:
            del failed  # Its traceback refers to this frame, which forms a cycle.

    async def swap_all(self, swaps: Sequence[Swap], deadline_ms: float) -> list[Swapped]:
        self._require_usable()
        return await self._swap_all_once(swaps, self._limit_attempt(ATTEMPT_MS, deadline_ms))

    async def _swap_all_once(self, swaps: Sequence[Swap], deadline_ms: float) -> list[Swapped]:
        return await gather_swaps([self._swap_once(*each, deadline_ms) for each in swaps])

    async def resume_swap(
        self, swap: Swap, error: DynamoError, deadline_ms: float
    ) -> tuple[bool, Stored]:
        backoff, attempt_ms = Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX), ATTEMPT_MS
        try:
            while True:
                if isinstance(error, OutcomeUnknown):
                    if await self._was_applied(error, deadline_ms):
                        payload = swap.payload
                        return True, ABSENT if payload is None else Stored(
                            payload, _UNKNOWN_VERSION
                        )
                    error = error.failure._replace(unknown=False).error()
                elif not isinstance(error, Unavailable):
                    raise error
                await self._pause_or_raise(error, backoff, deadline_ms)
                attempt_ms *= 2
                try:
                    until_ms = self._limit_attempt(attempt_ms, deadline_ms)
                    return await self._swap_once(*swap, until_ms)
                except DynamoError as again:
                    error = again
        finally:
            del error  # as in `swap`

    def _limit_attempt(self, attempt_ms: float, deadline_ms: float) -> float:
        """Return a swap's deadline. Half of the remaining time is kept for learning the outcome."""
        now_ms = self.now_ms()
        return min(now_ms + attempt_ms, (now_ms + deadline_ms) / 2)

    async def read_page(
        self,
        table: int,
        selection: SortRange | Segment,
        cursor: bytes | None,
        limit: int,
        deadline_ms: float,
    ) -> Page:
        end = self.partitions
        if isinstance(selection, SortRange):
            scan = self._plan_query(TableId(table), selection)
        else:
            scan, end = self._plan_scan(TableId(table), selection, is_resumed=cursor is not None)
        if scan is not None and cursor is not None:
            scan = scan.resumed(cursor)
        entries: list[tuple[Slot, Stored]] = []
        now_ms, is_complete = self.now_ms(), False
        until_ms = now_ms + min(EMPTY_PAGE_MS, EMPTY_PAGE_SHARE * (deadline_ms - now_ms))
        while scan is not None and partition_of_key(scan.span.after) < end:
            if is_complete:
                edge = scan.span.edge
                upto = parse_keys_of_item(edge)[1] if isinstance(selection, SortRange) else b""
                return Page(entries, encode_cursor(edge), upto)
            if isinstance(selection, Segment) and self._get_table(table).regions:
                entries, scan = await self._read_wide(
                    table, scan, selection.prefix, end, limit, deadline_ms
                )
            elif isinstance(selection, Segment) and selection.prefix:
                entries, scan = await self._seek(
                    scan, selection.prefix, end, limit, deadline_ms, until_ms=until_ms
                )
            else:
                entries, scan = await self._read_entries(table, scan, limit, deadline_ms)
            is_complete = bool(entries) or self.now_ms() >= until_ms
        return Page(entries, None)

    async def _read_wide(
        self, id: int, scan: RangeScan, prefix: bytes, end: int, limit: int, deadline_ms: float
    ) -> tuple[list[tuple[Slot, Stored]], RangeScan | None]:
        """Return the next entries with a prefix, perhaps none, from several partitions at once."""
        table = self._get_table(id)

        async def read(span: KeyRange, most: int) -> QueryResponse:
            if prefix:
                span = _narrow(RangeScan(span), partition_of_key(span.after), prefix).span
            return await self._retry(
                lambda: self._read_span(table, span, most, deadline_ms), deadline_ms
            )

        items, rest = await read_partitions(read, scan, limit, end)
        return _list_entries(id, table, items), rest

    async def _seek(
        self,
        scan: RangeScan | None,
        prefix: bytes,
        end: int,
        limit: int,
        deadline_ms: float,
        *,
        until_ms: float,
    ) -> tuple[list[tuple[Slot, Stored]], RangeScan | None]:
        """Return the next entries with a prefix in the partitions before `end`, and what remains.

        Each partition takes a request, so more are read at once for as long as they have none.
        The search ends without entries at `until_ms`.
        """
        width = 1
        while scan is not None and (first := partition_of_key(scan.span.after)) < end:
            table = table_of_key(scan.span.after)
            pages = await ASYNCIO.gather(
                [
                    self._read_entries(table, _narrow(scan, at, prefix), limit, deadline_ms)
                    for at in range(first, min(first + width, end))
                ]
            )
            for entries, rest in pages:
                assert scan is not None, "only the last partition has no successor"
                scan = scan.behind(ItemKey(b"") if rest is None else rest.span.after)
                if entries or rest is not None:
                    return entries, scan
            if self.now_ms() >= until_ms:
                return [], scan
            width = min(2 * width, SEEKS_AT_ONCE)
            if scan is not None and width > 2:  # nodes skip partitions that have no rows at all
                others, rest = await self._read_entries(table, scan, 1, deadline_ms)
                scan = scan if others else rest
        return [], None

    def _plan_query(self, table: TableId, selection: SortRange) -> RangeScan | None:
        key, first, stop, reverse = selection
        longest = self.sort_key_bytes
        start = first if len(first) <= longest else find_prefix_end(first[:longest])
        if start is None or (stop is not None and start >= stop):
            return None
        partition = partition_of(token_of(table, key), self.partitions)
        return build_query_range(
            partition, table, key, start, stop, reverse=reverse, sort_key_bytes_max=longest
        )

    def _plan_scan(
        self, table: TableId, segment: Segment, is_resumed: bool
    ) -> tuple[RangeScan | None, int]:
        """Return the scan from the segment's start, and the partition at which the segment ends."""
        count = self.partitions
        first, end = (count * at // segment.total for at in (segment.number, segment.number + 1))
        start = table_bounds(PartitionId(min(first, count - 1)), table)[0]
        if segment.after is not None and not is_resumed:
            partition = partition_of(token_of(table, segment.after[0]), count)
            if not first <= partition < end:
                raise InvalidRequest(
                    f"the start key is not in segment {segment.number} of {segment.total}; "
                    "resume a scan with the segment that returned the key"
                )
            start = item_key(partition, table, *segment.after)
        if first == end:
            return None, end
        return build_scan_range(table, count).resumed(encode_cursor(start)), end

    async def _read_entries(
        self, id: int, scan: RangeScan, limit: int, deadline_ms: float
    ) -> tuple[list[tuple[Slot, Stored]], RangeScan | None]:
        """Return one page, which may be empty, and what remains after it."""
        table = self._get_table(id)
        page = await self._retry(
            lambda: self._read_span(table, scan.span, limit, deadline_ms), deadline_ms
        )
        return _list_entries(id, table, page.items), scan.behind(page.upto)

    async def _was_applied(self, unknown: OutcomeUnknown, deadline_ms: float) -> bool:
        """Learn a write's final outcome. Raises `unknown` if that is impossible in time."""
        backoff = Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
        while (left_ms := deadline_ms - self.now_ms()) > backoff.pause_ms:
            try:
                outcome = await self._look_up_outcome(unknown.operation_id, left_ms)
            except Unavailable:
                await asyncio.sleep(backoff.advance_ms() / 1000)
                continue
            except DynamoError:
                break
            if outcome == "unknown":
                break
            return outcome == "applied"
        try:
            raise unknown
        finally:
            del unknown  # as in `swap`

    async def _retry[T](self, request: Callable[[], Awaitable[T]], deadline_ms: float) -> T:
        """Repeat a request that is idempotent."""
        self._require_usable()
        backoff = Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
        while True:
            try:
                return await request()
            except Unavailable as error:
                certain = error.failure._replace(unknown=False)
                await self._pause_or_raise(certain.error(), backoff, deadline_ms)

    async def _pause_or_raise(
        self, error: DynamoError, backoff: Backoff, deadline_ms: float
    ) -> None:
        """Wait before a retry, or raise if a retry is pointless."""
        is_transient = isinstance(error, Unavailable) and not isinstance(error, Overloaded)
        is_late = self.now_ms() + 2 * backoff.pause_ms >= deadline_ms
        if not is_transient or is_disk_full(error) or is_late:
            try:
                raise error from None
            finally:
                del error  # as in `swap`
        await asyncio.sleep(backoff.draw_s(self.random))
        self._require_usable()


def _list_entries(
    id: int, table: TableConfig, items: Sequence[PageItem]
) -> list[tuple[Slot, Stored]]:
    entries, is_strong = [], table.is_strong
    for item, payloads, context in items:
        key, sort_key = parse_keys_of_item(item)
        stored = new_tuple(Stored, (payloads[0], int.from_bytes(context) if is_strong else 0))
        entries.append((new_tuple(Slot, (id, key, sort_key)), stored))
    return entries


def _narrow(scan: RangeScan, partition: int, prefix: bytes) -> RangeScan:
    """Return the part of a scan that lies in one partition and has keys with this prefix."""
    base = table_bounds(PartitionId(partition), table_of_key(scan.span.after))[0]
    first = ItemKey(base + escape_key(prefix))
    return RangeScan(KeyRange(max(first, scan.span.after), ItemKey(find_prefix_end(first) or b"")))
