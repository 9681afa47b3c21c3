"""The items of a transactional table."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, Generic, Never, Unpack

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import CannotDecode, DynamoError, InvalidRequest, ValueTooLarge
from dynamo.security.transactional import QUALIFIER
from dynamo.transactions.dynamodb.stored_items import Computed
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.commit import Target
from dynamo.transactions.engine.ranges import RecordPage
from dynamo.transactions.engine.registers import Resume
from dynamo.transactions.engine.selection import Query, Scan, check_segment
from dynamo.transactions.errors import ConditionFailed
from dynamo.transactions.expiry import find_expiry_ms
from dynamo.transactions.storage.bounds import find_range
from dynamo.transactions.storage.layout import parse_keys
from dynamo.transactions.tables import EngineTables
from dynamo.transactions.values import Record, Replace, Update, Updated, Written
from dynamo.util.builtin_types import is_integer
from dynamo.util.tuples import new_tuple
from dynamo_client._requests.arguments import as_flag, as_key, as_list, is_empty
from dynamo_client._requests.batch.deletes import delete_in_parts, put_and_delete
from dynamo_client._requests.batch.fan_out import check_count, check_size, gather_results
from dynamo_client._requests.batch.write import Write, WriteTuple
from dynamo_client._requests.bounds import Bounds as Bounds
from dynamo_client._requests.bounds import merge_bounds
from dynamo_client._requests.callbacks import Deferred
from dynamo_client._requests.handles import REMOVED
from dynamo_client._runtime import lazy_types as lazy
from dynamo_client._runtime.pickling import refuse_pickling
from dynamo_client.caching.own_writes import CACHED_SINCE_S, record_write
from dynamo_client.caching.read_cache import EncodedItem
from dynamo_client.caching.reads import CachedReads, Loaded
from dynamo_client.codecs import MSGPACK, Codec, decode_value, encode_value
from dynamo_client.item import report_expiry
from dynamo_client.streams.group import Group, GroupOptions, Leases
from dynamo_client.table import Condition as Condition
from dynamo_client.table import Key, as_key_pairs, parse_watch_cursor
from dynamo_client.transactions.changes import TransactionalChange, TransactionalChanges
from dynamo_client.transactions.conversion import (
    IDENTITY,
    Conversion,
    UpdateConversion,
    unwrap_enums,
)
from dynamo_client.transactions.records import Cursors
from dynamo_client.transactions.records import Records as Records
from dynamo_client.transactions.scan_order import keep_order
from dynamo_client.unsupported import TRANSACTIONAL, explain_missing_calls, refuse_options

BATCH_KEYS_MAX = 100
"""Items of a batch that are read or written together. A `batch_get` checks its size only between
such parts, so it may hold this many values beyond its limit."""
CONCURRENT_READS = 25
"""Items of a `batch_get` in flight that need reads of their own. Raising it saves round trips, but
a node rejects large reads as its unsent responses near `link_bytes_max`."""
CONCURRENT_WRITES = 64
"""Items of a `batch_put` in flight. Raising it helps on slow links; lowering it leaves more of a
node's `OPEN_REQUESTS_MAX` to the user's other calls."""

_DIRECT_UPDATES = Replace, Computed
"""Update functions of stored values, which are not async and return None to delete."""


@explain_missing_calls(TRANSACTIONAL)
class TransactionalTable(Generic[V, MaybeV]):
    """A table whose items can take part in transactions.

    The default `timeout_ms` of each method is the connection's timeout or 5 s, whichever is longer.
    A query or scan fetches its results in pages, and each page gets the full timeout.

    All methods may raise UnknownTable, Unavailable, AccessDenied and InvalidRequest. Writes may
    also raise OutcomeUnknown. A write raises TransactionConflict if other transactions keep its
    item locked, or keep changing it, until the timeout.
    """

    def __init__(
        self,
        transactions: "lazy.Transactions",
        ref: TableRef,
        codec: Codec = MSGPACK,
        cached: CachedReads | None = None,
    ) -> None:
        self.name, self._ref, self._transactions = ref.name, ref, transactions
        self.codec, self._conversion = codec, IDENTITY if codec is MSGPACK else Conversion(codec)
        self._start, self._cached = transactions._start, cached
        self._engines = transactions._engines

    async def get(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> MaybeV:
        """Return an item's latest value, or None if it is missing.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        target = new_tuple(Target, (self._ref, *parse_keys(key, sort_key)))
        if self._cached is not None:
            timeout_ms = self._transactions.timeout_ms if timeout_ms is None else timeout_ms
            return self._decode_cached(
                await self._cached.get(key, sort_key, timeout_ms, self._load)
            )
        deadline_ms, conversion = self._start(timeout_ms), self._conversion
        tables = self._engines.find_local() or await self._engines.choose()
        stored = await tables.get(target, deadline_ms)
        value: MaybeV = stored if conversion.is_identity else conversion.load(stored)
        return value

    async def batch_get(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        allow_stale: bool = False,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[MaybeV | Any]:
        """Read up to 1,000 items independently; return a value, None or a DynamoError for each.

        The result is not a snapshot. Items are read 100 at a time. Once the results exceed 16 MiB
        in total, each remaining item's result is ValueTooLarge.

        `keys`: up to 1,000 keys or (key, sort key) pairs. The results have the same order.
        `allow_stale`: True to allow a read from one replica instead of a majority. That applies
          only to items that this connection has already read with this option. The result is always
          a committed value, and at most 5 s out of date.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        pairs = [parse_keys(*pair) for pair in as_key_pairs(keys)]
        check_count(len(pairs))
        allow_stale, deadline_ms = as_flag("allow_stale", allow_stale), self._start(timeout_ms)
        if self._cached is not None:  # without `allow_stale`, which would add to the maximum age
            timeout_ms = self._transactions.timeout_ms if timeout_ms is None else timeout_ms
            return await self._cached.get_batch(pairs, timeout_ms, self._load, self._decode_cached)
        found = await self._read_all(pairs, allow_stale, deadline_ms)
        return found if self._conversion.is_identity else [*map(self._load_result, found)]

    async def _load(
        self, pairs: list[tuple[bytes, bytes]], _r: int | None, deadline_ms: float
    ) -> list[Loaded]:
        """Read the cache's misses."""
        tables = await self._engines.choose()
        if len(pairs) > 1:
            found = await self._read_all(pairs, False, deadline_ms)
        else:
            found = [await tables.get(Target(self._ref, *pairs[0]), deadline_ms)]
        spec = (await tables.describe(self.name, True, deadline_ms)).spec
        now_ms = self._engines.store.wall_ms()

        def encode(stored: Any) -> EncodedItem:
            payloads = () if stored is None else (encode_value(MSGPACK, stored),)
            return EncodedItem(payloads, None, find_expiry_ms(spec, stored, now_ms))

        return [each if isinstance(each, DynamoError) else encode(each) for each in found]

    def _decode_cached(self, item: EncodedItem) -> MaybeV:
        stored = decode_value(MSGPACK, item.payloads[0]) if item.payloads else None
        value: MaybeV = self._conversion.load(stored)
        return value

    async def _read_all(
        self, pairs: list[tuple[bytes, bytes]], allow_stale: bool, deadline_ms: float
    ) -> list[Any]:
        """Like `_read_together`, in parts and within the size limit of a batch."""
        found, size = list[Any](), 0
        for first in range(0, len(pairs), BATCH_KEYS_MAX):
            earlier = (each for each in found[-BATCH_KEYS_MAX:] if not isinstance(each, Exception))
            try:
                check_size(size := size + sum(len(encode_value(MSGPACK, each)) for each in earlier))
            except ValueTooLarge as error:
                found += [error] * (len(pairs) - first)
                break
            part = pairs[first : first + BATCH_KEYS_MAX]
            found += await self._read_together(part, allow_stale, deadline_ms)
        return found

    async def _read_together(
        self, pairs: list[tuple[bytes, bytes]], allow_stale: bool, deadline_ms: float
    ) -> list[Any]:
        """Return each item's stored value, None or error."""
        tables = self._engines.find_local() or await self._engines.choose()
        values: dict[int, Any] = {}
        if isinstance(tables, EngineTables):
            with suppress(DynamoError):  # each `get` reports its own
                values = await tables.get_direct(
                    self._ref, pairs, deadline_ms, allow_stale=allow_stale
                )
        if len(values) == len(pairs):
            return [*values.values()]
        rest = [at for at in range(len(pairs)) if at not in values]
        gets = [partial(tables.get, Target(self._ref, *pairs[at]), deadline_ms) for at in rest]
        values.update(zip(rest, await gather_results(gets, CONCURRENT_READS), strict=True))
        return [values[at] for at in range(len(pairs))]

    async def put(
        self,
        /,
        key: Key,
        value: V,
        *,
        sort_key: Key = b"",
        if_absent: bool = False,
        condition: Condition[MaybeV] | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Write a value other than None. Raises ConditionFailed if a condition fails.

        `key`: the partition key, as str or bytes.
        `value`: the value, which the table's codec must be able to encode.
        `sort_key`: selects one of the items that share the key; empty by default.
        `if_absent`: True to write only if the item is missing.
        `condition`: proceed only if this function returns true for the current value, which is None
          for a missing item. It may run several times. With asyncio it may be async.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        stored = self._conversion.store(require_value(value))
        fn = self._replace_if(stored, condition, as_flag("if_absent", if_absent))
        return await self._write(key, sort_key, fn, self._start(timeout_ms))

    async def batch_put(
        self,
        /,
        writes: Iterable[Write[V] | WriteTuple[V]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[Written[V, MaybeV] | DynamoError]:
        """Write up to 1,000 items independently; return a `Written` or an error for each.

        The batch is not a transaction.

        `writes`: each is `(key, value[, if_version[, sort_key]])`, as for `StrongTable.batch_put`
          but without `ttl`. `if_version` must be None, or 0 to write the item only if it is
          missing.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.

        Raises InvalidRequest like `Table.batch_put`.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        writes, deadline_ms = as_list("writes", writes), self._start(timeout_ms)
        check_count(len(writes))
        updates: dict[tuple[bytes, bytes], Update] = {}
        size = 0
        for key, value, if_absent, sort_key in map(self._parse_write, writes):
            if (item := parse_keys(key, sort_key)) in updates:
                raise InvalidRequest(f"item {item!r} appears twice in the batch; keep one write")
            if type(value) is Computed:
                updates[item] = value.compute
                continue
            stored = self._conversion.store(require_value(value))
            encoded = encode_value(MSGPACK, stored)
            check_size(size := size + len(encoded))
            updates[item] = (
                self._replace_if(stored, None, True) if if_absent else Replace(stored, encoded)
            )
        if self._conversion.hides_fields:
            await self._require_no_fields(deadline_ms)
        try:
            return await self._write_all([(*item, fn) for item, fn in updates.items()], deadline_ms)
        finally:
            for item in updates if CACHED_SINCE_S else ():
                record_write(QUALIFIER + self.name, *item)

    async def batch_delete(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[Written[V, MaybeV] | DynamoError]:
        """Delete many items independently; return a `Written` or an error for each.

        The batch is not a transaction. A missing or repeated item is not an error.

        `keys`: any number of keys or (key, sort key) pairs. The results have the same order.
        `timeout_ms`: the time limit for each 1,000 items; by default the connection's timeout or 5
          s, whichever is longer.

        Raises InvalidRequest like `Table.batch_delete`.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)

        async def delete(items: list[tuple[bytes, bytes]]) -> list[Any]:
            changes = [(*item, self._replace_if(None, None)) for item in items]
            try:
                return await self._write_all(changes, self._start(timeout_ms), is_delete=True)
            finally:
                for item in items if CACHED_SINCE_S else ():
                    record_write(QUALIFIER + self.name, *item)

        return await delete_in_parts([parse_keys(*pair) for pair in as_key_pairs(keys)], delete)

    def batch_writer(self, *, timeout_ms: float = 30_000) -> "lazy.BatchWriter[V]":
        """Return a context manager that writes any number of items, in batches.

        `timeout_ms`: how long each batch is retried.
        """
        from dynamo_client.batch_writer import BatchWriter

        return BatchWriter(self, timeout_ms)

    async def expires_at(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> datetime | None:
        """Return the time in an item's `expiry` field, or None if it never expires.

        Raises NotFound if the item is missing.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        target, deadline_ms = Target(self._ref, *parse_keys(key, sort_key)), self._start(timeout_ms)
        tables = await self._engines.choose()
        stored = await tables.get(target, deadline_ms)
        spec = (await tables.describe(self.name, True, deadline_ms)).spec
        now_ms = self._engines.store.wall_ms()
        return report_expiry(stored is not None, find_expiry_ms(spec, stored, now_ms))

    async def delete(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        condition: Condition[MaybeV] | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Delete an item if it exists. Raises ConditionFailed unless `condition(old value)`.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `condition`: proceed only if this function returns true for the current value, which is None
          for a missing item. It may run several times. With asyncio it may be async.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        fn = self._replace_if(None, condition)
        return await self._write(key, sort_key, fn, self._start(timeout_ms), is_delete=True)

    async def compare_and_set(
        self,
        /,
        key: Key,
        old: V | None,
        new: V,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Write `new` if the value equals `old` (None: missing), or raise ConditionFailed.

        `key`: the partition key, as str or bytes.
        `old`: the expected value, or None to expect a missing item.
        `new`: the value to write.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        require_value(new)

        def replace(value: Any) -> V:
            if value != old:
                raise ConditionFailed(value)
            return new

        return await self._write(key, sort_key, self._defer(replace), self._start(timeout_ms))

    async def update(
        self,
        /,
        key: Key,
        fn: Callable[[MaybeV], Updated[V] | Awaitable[Updated[V]]],
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Atomically replace the value with `fn(value)`, where None means missing.

        `fn` runs on the event loop, perhaps several times and on outdated values, so it must be
        quick and have no side effects. With asyncio, `fn` may be async. An async `fn` makes the
        update cost further reads, and is called again if the item changes while it is awaited.

        `key`: the partition key, as str or bytes.
        `fn`: gets the current value, and returns the new one, DELETE to delete the item, or KEEP to
          write nothing. To abort the update, it may raise an exception. If it returns None for an
          existing item, the call raises InvalidRequest.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        return await self._write(key, sort_key, self._defer(fn), self._start(timeout_ms))

    def query(
        self,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        reverse: bool = False,
        after: bytes | Record | None = None,
        limit: int | None = None,
        timeout_ms: float | None = None,
        **bounds: Unpack[Bounds],
    ) -> Records[V]:
        """Iterate over the items of one key, in the order of their sort keys' bytes.

        `key`: the partition key, as str or bytes.
        `start`: the lowest sort key to return.
        `stop`: return only sort keys below this one.
        `reverse`: True for descending order.
        `after`: the `cursor` of an earlier iterator with the same arguments, or a Record that it
          returned, to continue from there.
        `limit`: the most items to return in all; by default there is no limit.
        `timeout_ms`: the time limit of each page; by default the connection's timeout or 5 s,
          whichever is longer.
        `bounds`: `ge` is the same as `start`, and `lt` as `stop`. `gt` is an exclusive lower bound,
          `le` an inclusive upper bound, and `prefix` selects the sort keys that begin with it.
        """
        merged = self._merge_bounds(start, stop, bounds)
        find_range(merged, as_key)  # reports a bad bound at once
        keys = {name: as_key(bound) for name, bound in merged.items()}
        query = Query(None, parse_keys(key, b"")[0], keys, as_flag("reverse", reverse))
        return self._iterate(query, after, limit, timeout_ms)

    def query_index(
        self,
        index: str,
        key: Any,
        *,
        start: Any = None,
        stop: Any = None,
        reverse: bool = False,
        after: bytes | Record | None = None,
        limit: int | None = None,
        timeout_ms: float | None = None,
        **bounds: Unpack[Bounds],
    ) -> Records[V]:
        """Iterate over the items whose partition field is `key`, in the order of the sort field.

        `key` and the bounds are values of those fields, or bytes in the fields' encoding. If the
        index's partition key is a `Composite` of several fields, `key` lists a value for each
        field. If its sort key is a `Composite`, a bound may list values for only the first fields.

        `index`: the index's name.
        `key`: the value of the index's partition field.
        `start`: the lowest value of the sort field to return.
        `stop`: return only items whose sort field is below this.
        `reverse`: True for descending order.
        `after`: the `cursor` of an earlier iterator with the same arguments, or a Record that it
          returned, to continue from there.
        `limit`: the most items to return in all; by default there is no limit.
        `timeout_ms`: the time limit of each page; by default the connection's timeout or 5 s,
          whichever is longer.
        `bounds`: `ge` is the same as `start`, and `lt` as `stop`. `gt` is an exclusive lower bound,
          `le` an inclusive upper bound, and `prefix` selects the sort keys that begin with it.

        Raises UnknownIndex, or TableNotReady while the index is being built.
        """
        if not index:
            raise InvalidRequest(f"index must be the name of an index, not {index!r}")
        merged = self._merge_bounds(start, stop, bounds)
        stored = {name: unwrap_enums(bound) for name, bound in merged.items()}
        query = Query(index, unwrap_enums(key), stored, as_flag("reverse", reverse))
        return self._iterate(query, after, limit, timeout_ms)

    def scan(
        self,
        /,
        *,
        segment: int = 0,
        segments: int = 1,
        index: str | None = None,
        after: bytes | Record | None = None,
        limit: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Records[V]:
        """Iterate over one of `segments` disjoint parts of the table, grouped by key.

        `segment`: the part to read, counted from 0.
        `segments`: the number of parts, for that many parallel readers.
        `index`: the name of an index. Only its items are read, grouped by its partition field.
        `after`: the `cursor` of an earlier iterator with the same arguments, or a Record that it
          returned, to continue from there.
        `limit`: the most items to return in all; by default there is no limit.
        `timeout_ms`: the time limit of each page; by default the connection's timeout or 5 s,
          whichever is longer.
        """
        if unsupported:
            refuse_options(self.name, TRANSACTIONAL, unsupported)
        check_segment(segment, segments)
        selection = Scan(None if index == "" else index, segment, segments)
        return self._iterate(selection, after, limit, timeout_ms)

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30_000,
    ) -> TransactionalChanges[V]:
        """Like `Table.watch`, but delivers each change of an item in order, with its old value.

        The table needs `change_log=True`. With `existing`, the iterator first scans the current
        items, and then delivers all changes since that scan began. If an item is written twice
        during the scan, you may therefore see its second value, then its first, and then its second
        again.

        If the table's change log is switched off, the iterator delivers the remaining changes and
        then raises CursorTooOld.

        `cursor`: the `cursor` of an earlier watch, to continue from there; by default start now.
        `existing`: True to deliver all current items first. It cannot be combined with a cursor.
        `timeout_ms`: the time limit of each page; by default the connection's timeout or 5 s,
          whichever is longer.
        `patience_ms`: how long to retry while the cluster is unavailable, before raising.
        """
        cursor = parse_watch_cursor(cursor, existing)
        self._start(timeout_ms)  # reports a bad timeout at once
        stored: TransactionalTable = TransactionalTable(self._transactions, self._ref)
        return TransactionalChanges(
            self._engines.choose,
            self._ref,
            self._conversion,
            cursor=cursor,
            existing=stored.scan(timeout_ms=timeout_ms) if existing else None,
            start=partial(self._start, timeout_ms),
            wall_ms=self._engines.store.wall_ms,
            patience_ms=patience_ms,
        )

    def group(
        self, name: str, leases: Leases, **options: Unpack[GroupOptions]
    ) -> Group[TransactionalChange[V]]:
        """Return a member of a consumer group, like `Table.group`. It needs a change log.

        `name`: the group's name. Consumers with the same name divide the table's changes.
        `leases`: the strong table that stores the group's assignments and cursors.
        `options`: as for `Table.group`.
        """
        return Group(QUALIFIER + self.name, name, leases, self.watch, **options)

    def _show_expired(self) -> "TransactionalTable[V, MaybeV]":
        """Return the table as the DynamoDB API has it: an expired item exists until its deletion.

        The nodes' service, which restricted users go through, never shows one.
        """
        ref = self._ref._replace(shows_expired=True)
        return TransactionalTable(self._transactions, ref, self.codec)

    def _encode_write(self, write: Write[Any]) -> Write[Any]:
        refuse_options(self.name, TRANSACTIONAL, {"ttl": write.ttl})
        key, sort_key = parse_keys(write.key, write.sort_key)
        if (value := write.value) is not REMOVED:
            value = encode_value(MSGPACK, self._conversion.store(require_value(value)))
            check_size(len(value))
        return Write(key, value, None, sort_key)

    async def _replace_batch(self, writes: list[Write[Any]], timeout_ms: float) -> list[object]:
        if self._conversion.hides_fields:
            await self._require_no_fields(self._start(timeout_ms))
        stored = [
            each
            if each.value is REMOVED
            else each._replace(value=decode_value(MSGPACK, each.value))
            for each in writes
        ]
        return await put_and_delete(
            TransactionalTable(self._transactions, self._ref), stored, timeout_ms
        )

    def _parse_write(self, fields: object) -> tuple[Any, Any, bool, Any]:
        """Return a batch write's key, value, `if_absent` and sort key. Raises InvalidRequest."""
        if not isinstance(fields, tuple) or not 2 <= len(fields) <= 5:
            raise InvalidRequest("each write must be (key, value[, 0 if absent[, sort key]])")
        if len(fields) == 2:
            return fields[0], fields[1], False, b""
        key, value, expected, sort_key, ttl = Write(*fields)
        if (expected is None or is_empty(expected)) and ttl is None:
            return key, value, False, sort_key
        if_absent = is_integer(expected) and expected == 0
        name = "context" if isinstance(expected, bytes) else "if_version"
        refuse_options(
            self.name, TRANSACTIONAL, {name: None if if_absent else expected, "ttl": ttl}
        )
        return key, value, if_absent, sort_key

    def _merge_bounds(self, start: Any, stop: Any, bounds: Mapping[str, Any]) -> dict[str, Any]:
        known = Bounds.__annotations__
        others = {name: bounds[name] for name in bounds if name not in known}
        refuse_options(self.name, TRANSACTIONAL, others)
        return merge_bounds(start, stop, {name: bounds[name] for name in bounds if name in known})

    async def _write(
        self, key: Key, sort_key: Key, fn: Update, deadline_ms: float, *, is_delete: bool = False
    ) -> Written:
        """Apply a function of stored values."""
        target = new_tuple(Target, (self._ref, *parse_keys(key, sort_key)))
        conversion = self._conversion
        if conversion.hides_fields and not is_delete:
            await self._require_no_fields(deadline_ms)
        tables = self._engines.find_local() or await self._engines.choose()
        try:
            if isinstance(fn, _DIRECT_UPDATES):
                written = await tables.update(target, fn, deadline_ms)
            else:
                request = partial(tables.update, target, fn, deadline_ms)
                written = await self._transactions._run_deferred(request, deadline_ms)
        finally:
            if CACHED_SINCE_S:
                record_write(QUALIFIER + self.name, target.key, target.sort_key)
        return conversion.load_written(written)

    async def _write_all(
        self,
        changes: list[tuple[bytes, bytes, Update]],
        deadline_ms: float,
        *,
        is_delete: bool = False,
    ) -> list[Any]:
        """Apply functions of stored values to distinct items; return each `Written` or error."""
        results, unfinished = await self._write_direct(changes, deadline_ms)
        write = partial(self._write, is_delete=is_delete)

        async def resume(at: int) -> Written:
            if (written := await unfinished[at]()) is not None:
                return self._conversion.load_written(written)
            return await write(*changes[at], deadline_ms)

        if len(results) < len(changes):
            left = [at for at in range(len(changes)) if at not in results and at not in unfinished]
            puts = [partial(write, *changes[at], deadline_ms) for at in left]
            # An unfinished write may last until the deadline, so it takes no slot of the others.
            resumed, written = await asyncio.gather(
                gather_results([partial(resume, at) for at in unfinished]),
                gather_results(puts, CONCURRENT_WRITES),
            )
            results.update(zip([*unfinished, *left], resumed + written, strict=True))
        return [results[at] for at in range(len(changes))]

    async def _write_direct(
        self, changes: list[tuple[bytes, bytes, Update]], deadline_ms: float
    ) -> tuple[dict[int, Any], dict[int, Resume[Written]]]:
        """Return, by position, the results of the changes that a local engine makes together.

        Also return the unfinished ones. They end the attempt, since each part could wait as long.
        """
        results: dict[int, Any] = {}
        load = self._conversion.load_written
        with suppress(DynamoError):  # each `_write` reports its own
            tables = self._engines.find_local() or await self._engines.choose()
            if not isinstance(tables, EngineTables):
                return results, {}
            for first in range(0, len(changes), BATCH_KEYS_MAX):
                part = changes[first : first + BATCH_KEYS_MAX]
                done, unfinished = await tables.update_direct(self._ref, part, deadline_ms)
                for at, each in done.items():
                    results[first + at] = load(each)
                if unfinished:
                    return results, {first + at: each for at, each in unfinished.items()}
        return results, {}

    def _defer(self, fn: Update) -> Update:
        """Turn a caller's function into one of stored values."""
        if isinstance(fn, _DIRECT_UPDATES) and self._conversion.is_identity:
            return fn
        conversion = UpdateConversion(self.codec)
        return Deferred(fn, load=conversion.load, store=conversion.store)

    def _replace_if(
        self, stored: Any, condition: Condition | None, if_absent: bool = False
    ) -> Update:
        if condition is None and not if_absent:
            return Replace(stored)
        load = self._conversion.load
        holds = None if condition is None else Deferred(condition, load=load)

        def update(old: Any) -> Any:
            if (if_absent and old is not None) or not (holds is None or holds(old)):
                raise ConditionFailed(load(old))
            return stored

        return update

    async def _require_no_fields(self, deadline_ms: float) -> None:
        """Refuse to write bytes where they would silently escape an index or the expiry."""
        tables = await self._engines.choose()
        spec = (await tables.describe(self.name, True, deadline_ms)).spec
        if spec.indexes or spec.expiry:
            raise InvalidRequest(
                f"the indexes or expiry of {self.name} read fields, but {self.codec.name} "
                "writes plain bytes; use MSGPACK, JSON or typed(TYPE)"
            )

    def _load_result(self, found: Any) -> Any:
        try:
            return found if isinstance(found, DynamoError) else self._conversion.load(found)
        except CannotDecode as error:
            return error

    def _iterate(
        self, selection: Query | Scan, after: object, limit: int | None, timeout_ms: float | None
    ) -> Records[V]:
        cursors = Cursors(self.name, selection)
        last = cursors.parse(after, self._conversion)

        async def read_first(size: int, deadline_ms: float) -> RecordPage:
            tables = await self._engines.choose()
            return await tables.read_page(self._ref, selection, last, size, deadline_ms)

        start = partial(self._start, timeout_ms)
        return Records(keep_order(read_first, last), start, limit, cursors, last, self._conversion)

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return f"TransactionalTable({self.name!r}, codec={self.codec.name})"


def require_value(value: Any) -> Any:
    if value is None:
        raise InvalidRequest("None cannot be stored, because it means missing; use delete")
    return value
