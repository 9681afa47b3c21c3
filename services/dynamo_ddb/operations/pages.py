"""Reads pages of a table or an index, for Query, Scan and PartiQL's SELECT."""

import asyncio
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from dynamo.transactions.dynamodb.values import Item, item_size, normalize_item
from dynamo.transactions.dynamodb.values.keys import format_key_value
from dynamo_client import Record, Records
from dynamo_ddb.auth.callers import Caller
from dynamo_ddb.errors import ServiceUnavailable, ValidationException, invalid_parameter
from dynamo_ddb.expressions import KeyRange
from dynamo_ddb.operations import throttling
from dynamo_ddb.operations.capacity import ConsumedCapacity
from dynamo_ddb.pacing import DENSE_ITEM_BYTES, Pacer
from dynamo_ddb.tables.catalog import Catalog
from dynamo_ddb.tables.resume_keys import ResumeKeys
from dynamo_ddb.tables.table import SecondaryIndex, Table

PAGE_BYTES_MAX = 1 << 20
"""By DynamoDB's size rule, before the filter. The item that reaches it is the page's last."""
FETCHED_ITEMS = 64
"""About how many items the store returns at once, for the estimate of a page's memory."""
TABLE_FETCH_BYTES = 4 << 20
"""The memory of a fetch from a table, which the nodes end at 1 MiB. An index's has no such end."""
SKIP_TIME_S = 5.0
"""A page stops skipping deleted items after this long. Raising it risks the SDKs' timeouts."""
CURSOR_ATTRIBUTE = "dynamo:cursor"
"""The only attribute of a `LastEvaluatedKey` at a position that no item's key describes."""
_RANGE_ID_BYTES = 8

Fetch = Callable[[int], Awaitable[list[Record]]]
"""Returns the next records, up to a count, and none at the end."""


class Cursor(NamedTuple):
    """The content of CURSOR_ATTRIBUTE."""

    range_id: bytes
    """Identifies the key range, of which a PartiQL statement may have several."""
    position: bytes


Start = Record | Cursor


class _OutOfTime(Exception):
    """A fetch has passed only deleted items, up to `last_key`."""

    def __init__(self, last_key: Item) -> None:
        self.last_key = last_key


class Page(NamedTuple):
    items: list[Item]
    scanned_count: int
    last_key: Item | None


class PageSource:
    """A table, or one of its indexes."""

    def __init__(self, table: Table, index_name: str | None, is_consistent: bool) -> None:
        self.table, self._is_consistent = table, is_consistent
        self.index: SecondaryIndex | None = None
        if index_name is not None:
            self.index = table.indexes.get(index_name)
            if self.index is None:
                raise ValidationException(
                    f"The table does not have the specified index: {index_name}"
                )
            if is_consistent and self.index.is_global:
                raise ValidationException(
                    "Consistent reads are not supported on global secondary indexes"
                )
            if index_name in table.info.building:
                if not self.index.is_global:  # only a rewind has the nodes build one again
                    raise ServiceUnavailable(f"The index {index_name} is being rebuilt; retry")
                raise ValidationException(
                    f"Cannot read from backfilling global secondary index: {index_name}"
                )
        self.schema = (self.index or table).schema
        self._key_names = self.index.key_names if self.index else table.schema.names
        self._resume: Callable[[Record, int], Fetch] | None = None
        self._on_page_read: Callable[[Record | None], None] | None = None
        self._started_s = asyncio.get_running_loop().time()

    def authorize(self, caller: Caller, keys: KeyRange | None) -> None:
        """Check the grants for a query, or with None for a scan."""
        if keys is None or (self.index is not None and self.index.is_global):
            caller.require("read", self.table.name)
        else:
            caller.require("read", self.table.name, keys.partition)

    def require_projected(self, names: frozenset[str]) -> None:
        """Refuse attributes that a global index lacks; a local one reads them from the table."""
        index = self.index
        if index and index.is_global and (missing := names - (index.projected or names)):
            raise invalid_parameter(
                f"Global secondary index {index.name} does not project "
                f"[{', '.join(sorted(missing))}]"
            )

    def parse_start(self, raw: object) -> Start:
        """Return the position of an `ExclusiveStartKey`, whose item need not exist."""
        key = normalize_item(raw)
        if self._is_cursor(key) and "B" in key[CURSOR_ATTRIBUTE]:
            content = b64decode(key[CURSOR_ATTRIBUTE]["B"])
            if len(content) > _RANGE_ID_BYTES:
                return Cursor(content[:_RANGE_ID_BYTES], content[_RANGE_ID_BYTES:])
        try:
            if key.keys() != set(self._key_names):
                raise ValidationException("The provided key element does not match the schema")
            for schema in (self.table.schema, self.schema):
                schema.check_key({name: key[name] for name in schema.names})
        except ValidationException as error:
            raise ValidationException(
                f"The provided starting key is invalid: {error.message}"
            ) from None
        return Record(*self.table.schema.encode(key), key)

    def is_within(self, keys: KeyRange, start: Start) -> bool:
        """Return whether a position lies in the range."""
        if isinstance(start, Cursor):
            return start.range_id == _identify_range(keys)
        partition_key, sort_key = self.schema.encode(start.value)
        return partition_key == keys.partition and keys.contains(sort_key)

    def query(
        self, keys: KeyRange, is_reversed: bool, after: Start | None, limit: int | None
    ) -> Fetch:
        store = self.table.store
        self._resume = partial(self.query, keys, is_reversed)
        select = store.query if self.index is None else partial(store.query_index, self.index.name)
        records = select(
            keys.partition,
            ge=keys.start,
            lt=keys.stop,
            reverse=is_reversed,
            after=after.position if isinstance(after, Cursor) else after,
            limit=limit,
        )
        return partial(self._fetch, records, keys)

    def scan(
        self,
        resume_keys: ResumeKeys,
        after: Start | None,
        limit: int | None,
        segment: int = 0,
        segments: int = 1,
    ) -> Fetch:
        """The result raises InvalidRequest if `after` was handed out before a restore."""
        index = self.index.name if self.index else None
        scan = self.table.name, index
        start = resume_keys.recall(scan, after) if isinstance(after, Record) else None
        self._on_page_read = partial(resume_keys.advance, scan, start)
        records = partial(self.table.store.scan, segment=segment, segments=segments, index=index)
        self._resume = lambda last, rest: partial(
            self._fetch, records(after=last, limit=rest), None
        )
        position = after.position if isinstance(after, Cursor) else start
        return partial(self._fetch, records(after=position, limit=limit), None)

    async def _fetch(self, records: Records, keys: KeyRange | None, count: int) -> list[Record]:
        """Raises _OutOfTime."""

        def check_time(end: Record) -> None:
            if asyncio.get_running_loop().time() >= self._started_s + SKIP_TIME_S:
                raise _OutOfTime(self._build_last_key(records, keys, end))

        if records.ready or await records._read_on(on_empty_page=check_time):
            return await records.take_batch(count)
        return []

    def _build_last_key(self, records: Records, keys: KeyRange | None, end: Record) -> Item:
        """Return the deleted item's key if it is known, as it is in a query of the table."""
        if keys is not None and self.index is None:
            pairs = zip(self.schema.attributes, (keys.partition, end.sort_key), strict=False)
            key = {
                each.name: {each.type: format_key_value(part, each.type)} for each, part in pairs
            }
            with suppress(ValidationException):  # the deleted item was malformed
                if self.parse_start(key)[:2] == (keys.partition, end.sort_key):
                    return key
        content = _identify_range(keys) + (records.cursor or b"")
        return {CURSOR_ATTRIBUTE: {"B": b64encode(content).decode()}}

    def project(self, item: Item) -> Item:
        """Return the attributes that the source holds."""
        return item if self.index is None else self.index.project(item)

    async def read_page(
        self,
        fetch: Fetch,
        limit: int | None,
        select: Callable[[Item], Item | None] | None,
        capacity: ConsumedCapacity | None,
        catalog: Catalog,
    ) -> Page:
        """Read one page. `select` filters and projects; a local index shows it whole items.

        Without it, the page has what the source holds.
        """
        if self.table.limits:
            throttling.admit_read(self.table, self._is_consistent, self.index)
        index = self.index
        is_global = index is not None and index.is_global
        project = None if index is None or index.projected is None else index.project
        load_quickly = self.table.check.load_quickly
        items: list[Item] = []
        count, size, last_key, pacer = 0, 0, None, Pacer()
        last: tuple[Record, Item] | None = None
        while last_key is None:  # Other requests get a turn after each fetch.
            largest, has_skipped = 0, False
            async with catalog.read_memory.reserve(self._estimate_fetch_bytes(limit)):
                try:
                    records = await fetch(FETCHED_ITEMS)
                except _OutOfTime as stop:
                    last_key = stop.last_key if last is None else self._extract_key(last[1])
                    records = []
                for record in records:
                    loaded = load_quickly(record.value, (record.key, record.sort_key))
                    whole, whole_size = loaded or await self.table.load_or_skip(record)
                    if whole is None:
                        has_skipped = True
                        continue
                    entry, entry_size = whole, whole_size
                    if project is not None:
                        entry_size = item_size(entry := project(whole))
                    count, size = count + 1, size + entry_size
                    last = record, entry
                    if whole_size > largest:
                        largest = whole_size
                    if select is None:
                        items.append(entry)
                    elif (item := select(entry if is_global else whole)) is not None:
                        items.append(item)
                    if whole_size >= DENSE_ITEM_BYTES:
                        await pacer.pause()
                    if count == limit or size >= PAGE_BYTES_MAX:
                        last_key = self._extract_key(entry)
                        break
            if not records:
                if last_key and self._is_cursor(last_key) and not await catalog.allows_cursors():
                    last_key, self._started_s = None, asyncio.get_running_loop().time()
                    continue
                break
            self.table.observe_item_size(largest)
            if has_skipped and limit and self._resume and last_key is None:
                # The store counts a malformed item towards the limit, and would end too early.
                fetch = self._resume(records[-1], limit - count)
        if not count:
            self.table.observe_item_size(0)
        if self._on_page_read is not None:
            self._on_page_read(last[0] if last and last_key else None)
        if self.table.limits:
            throttling.charge_read(self.table, size, self._is_consistent, self.index)
        if capacity:
            capacity.add_read(self.table, size, self._is_consistent, self.index)
        return Page(items, count, last_key)

    def _is_cursor(self, key: Item) -> bool:
        return key.keys() == {CURSOR_ATTRIBUTE} != set(self._key_names)

    def _extract_key(self, entry: Item) -> Item:
        return {name: entry[name] for name in self._key_names}

    def _estimate_fetch_bytes(self, limit: int | None) -> int:
        estimate = self.table.estimate_read_bytes(min(limit or FETCHED_ITEMS, FETCHED_ITEMS))
        return estimate if self.index else min(estimate, TABLE_FETCH_BYTES)


def _identify_range(keys: KeyRange | None) -> bytes:
    bounds = msgspec.msgpack.encode(keys and (keys.partition, keys.start, keys.stop))
    return blake2b(bounds, digest_size=_RANGE_ID_BYTES).digest()
