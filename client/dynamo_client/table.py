"""Eventually consistent tables: those with the conflict rules `siblings`, `lww` and `crdt`."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from datetime import datetime
from functools import cached_property, partial
from typing import Any, Generic, Never, TypeAlias, TypeVar, Unpack

from dynamo.codecs.codec import V
from dynamo.codecs.keys import as_key
from dynamo.errors import (
    DeadlineExceeded,
    DynamoError,
    Failure,
    InvalidRequest,
    TooManySiblings,
    Unavailable,
    ValueTooLarge,
)
from dynamo.messages.query import QueryResponse
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.model.pr import PR_AS_R, TABLE_PR, parse_pr, require_nonzero
from dynamo.model.ranges import KeyRange
from dynamo.model.system_tables import describe_direct_write
from dynamo.model.types import TableId
from dynamo.model.update_results import Delete, Keep, check_returned
from dynamo.operations.backoff import Backoff
from dynamo.operations.retries import late_after
from dynamo.records.codec import covers_values, parse_context
from dynamo.records.expiry_times import NEVER
from dynamo.util.tuples import new_tuple
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.arguments import as_list, as_timeout_ms, is_empty
from dynamo_client._requests.batch.deletes import delete_in_parts
from dynamo_client._requests.batch.fan_out import gather_results
from dynamo_client._requests.batch.ttl_errors import find_ttl_errors, insert_errors, omit_failed
from dynamo_client._requests.batch.write import Write, WriteTuple
from dynamo_client._requests.codec_checks import begin_update
from dynamo_client._requests.expiry import build_unread_error
from dynamo_client._requests.handles import REMOVED, RangeSelection, TableHandle, TimeLimit
from dynamo_client._requests.item_operations import ItemOperations, SessionArgument
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.ttl import KEEP, ExpiresAt, Ttl, parse_reported_ms, parse_ttl_ms
from dynamo_client._requests.ttl_renewal import TtlRenewal
from dynamo_client._runtime import lazy_types as lazy
from dynamo_client._runtime.pickling import refuse_pickling
from dynamo_client.caching.own_writes import CACHED_SINCE_S, record_write
from dynamo_client.caching.read_cache import EncodedItem
from dynamo_client.caching.reads import CachedReads, Loaded
from dynamo_client.codecs import RAW, Codec, decode_values, encode_value
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.item import Item, refuse_partial_miss
from dynamo_client.memoizing import Memoizing
from dynamo_client.merging import Merge, MergingDecoder, merge_siblings, read_merged
from dynamo_client.unsupported import EVENTUAL, explain_missing_calls, refuse_options

Key = str | bytes
"""A str key is encoded as UTF-8."""

Current = TypeVar("Current", default=list[V])
"""What `update` passes to its function: the siblings, or with a merge function `V | None`."""

Condition: TypeAlias = Callable[[V], bool | Awaitable[bool]]
"""Tests an item's value, which is None if it is missing. It may run many times. Only the
asyncio client accepts an async one."""

PAUSE_MS_MIN, PAUSE_MS_MAX = 5.0, 200.0
"""Bounds of the jittered exponential backoff between attempts of an update."""
_LARGE_DELETES = 16
"""How many items that did not fit a batch read are read and deleted at once."""
_WRITE_DEFAULTS = tuple(Write(None, None))


@explain_missing_calls(EVENTUAL)
class Table(Memoizing, Generic[V, Current]):
    """An open table. `timeout_ms` defaults to the connection's, R and W to the table's.

    `Table[Cart]` has values of that type. With a merge function it is `Table[Cart, Cart | None]`.
    """

    def __init__(
        self,
        operations: ItemOperations,
        id: TableId,
        name: str,
        codec: Codec,
        timeout_ms: float,
        strict: bool = False,
        *,
        documents: bool = False,
        has_ttl: Callable[[], bool] = bool,
        merge: Merge | None = None,
        renewal: TtlRenewal | None = None,
        cached: CachedReads | None = None,
        is_lww: bool = False,
    ) -> None:
        """`strict` disables fallback nodes; `documents` marks a CRDT table. `has_ttl` returns
        whether the table has a TTL now."""
        self._has_ttl, self._merge, self._renewal = has_ttl, merge, renewal
        self.name, self.codec, self._documents = name, codec, documents
        self._operations, self._is_lww = operations, is_lww
        pr = PR_AS_R if strict else TABLE_PR
        self._handle = TableHandle(id, codec, strict, has_merge=merge is not None, pr=pr)
        is_embedded = not documents and getattr(operations, "local_reads", None) is not None
        self._cached, self._has_local_gets = cached, is_embedded or cached is not None
        self._default_time_limit = TimeLimit(timeout_ms)
        self._decode: Callable[..., Any] = partial(decode_values, codec)
        if documents:
            from dynamo_client.documents import READ_ONLY, plain_value

            self._handle = self._handle._replace(codec=READ_ONLY)
            self._decode = partial(plain_value, codec)
        self._raw_handle = self._handle._replace(codec=RAW)
        is_plain = cached is None and merge is None and not documents
        self._get_blocking: Callable[..., Item[V] | None] | None = None
        """Set if `get` adds nothing to a direct read, which then needs no coroutine."""
        if isinstance(operations, Operations) and is_plain:
            begin = operations.gets.get_blocking
            self._get_blocking = operations.bind_round(begin, timeout_ms, self._handle)

    def get(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        session: SessionArgument | None = None,
        **unsupported: Never,
    ) -> Coroutine[Any, Any, Item[V]]:
        """Read an item's siblings from R replicas.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `blocking_repair`: True to wait until W owners have stored the result. With R + W > N, no
          later read with this option then returns anything older.
        `session`: a session from `db.session`. The result is then no older than what that session
          has read or written.

        Raises Unavailable, InvalidRequest or CannotDecode.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        handle = self._handle
        if blocking_repair is not False:
            handle = handle._replace(blocking_repair=blocking_repair)
        if pr is not None:
            handle = self._with_pr(handle, r, pr)
        if self._cached is not None and r is None and session is None and handle is self._handle:
            return self._get_cached(self._cached, key, sort_key, timeout_ms)
        operations = self._operations if session is None else session.instead_of(self._operations)
        found = operations.get(handle, key, sort_key, r, self._time_limit(timeout_ms))
        if self._merge is not None:
            return read_merged(found, self._merge)
        if not self._documents:
            return found
        from dynamo_client.documents import as_plain

        return as_plain(found, self.codec)

    async def put(
        self,
        /,
        key: Key,
        value: V,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        session: SessionArgument | None = None,
        **unsupported: Never,
    ) -> bytes:
        """Write a value, replacing the siblings that `context` covers; return the new context.

        If you pass the returned context to a later write, that write replaces this value. It does
        not replace concurrent values (siblings) that you have not read.

        `key`: the partition key, as str or bytes.
        `value`: the value, which the table's codec must be able to encode.
        `context`: from an earlier read or write of the item. Without it, a `siblings` table keeps
          the existing values beside the new one.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live: seconds, a duration such as `"15m"`, `"12h"` or `"30d"`, a
          timedelta or `"never"`; by default the table's TTL. `"keep"` leaves an existing item's
          expiry unchanged, and costs a read, which needs R owners in an `lww` table.
        `session`: a session from `db.session`, whose later reads will see this write.

        Raises Unavailable if the write was not applied, OutcomeUnknown or InvalidRequest.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        # Unlike a compiled coroutine, this one warns if the caller forgets `await`.
        time_limit, handle = self._time_limit(timeout_ms), self._handle
        operations = self._operations if session is None else session.instead_of(self._operations)
        if ttl is not None:
            handle = handle._replace(ttl=ttl)
            if ttl == KEEP:
                time_limit = self._start_deadline(timeout_ms)
                reads = self._for_rewrite(self._handle, keeps_expiry=True, is_pr_given=False)
                found = await self._read_expiry(operations, reads, key, sort_key, None, time_limit)
                handle = handle._replace(ttl=ExpiresAt(found._expiry_ms) if found else None)
        return await operations.put(handle, key, sort_key, value, context, w, time_limit)

    async def expires_at(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> datetime | None:
        """Return when an item's last value expires, or None if it never does.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises NotFound for a missing item, Unavailable if a partial read finds none, and otherwise
        like `get`.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        time_limit = self._time_limit(timeout_ms)
        handle = self._handle if pr is None else self._with_pr(self._handle, r, pr)
        found = await self._read_expiry(self._operations, handle, key, sort_key, r, time_limit)
        return refuse_partial_miss(found).expires_at

    async def touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> bool:
        """Extend an item's expiry to at least `ttl` from now; return whether it exists.

        An expired item is never revived. But if too few owners are reachable and PR is below R,
        fallback nodes store the extension, and reads can miss it until they have delivered it. If
        such a partial read finds nothing, the call raises Unavailable.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises InvalidRequest, or Unavailable, after which the expiry may or may not have been
        extended.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        handle, time_limit = self._handle._replace(ttl=ttl), self._time_limit(timeout_ms)
        if pr is not None:
            handle = self._with_pr(handle, None, pr)
        return await self._operations.touch(handle, key, sort_key, w, time_limit)

    async def get_and_touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        session: SessionArgument | None = None,
        **unsupported: Never,
    ) -> Item[V]:
        """Extend an item's expiry like `touch`, and return the item, in one request.

        The result is at least as fresh as that of `get`, and never comes from a cache. An item that
        cannot be extended is reported as missing, and so is an empty or overlong key.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `session`: a session from `db.session`. The result is then no older than what that session
          has read or written.

        Raises InvalidRequest, CannotDecode, or Unavailable, after which the expiry may or may not
        have been extended.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        handle, time_limit = self._handle._replace(ttl=ttl), self._time_limit(timeout_ms)
        operations = self._operations if session is None else session.instead_of(self._operations)
        if pr is not None:
            handle = self._with_pr(handle, None, pr)
        if operations.is_impossible_key(key):
            parse_ttl_ms(ttl)  # a wrong one is refused for any key
            return Item([], b"", NEVER)
        found = operations.get_and_touch(handle, key, sort_key, None, w, time_limit)
        if self._merge is not None:
            return await read_merged(found, self._merge)
        if not self._documents:
            return await found
        from dynamo_client.documents import as_plain

        return await as_plain(found, self.codec)

    async def delete(
        self,
        /,
        key: Key,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        session: SessionArgument | None = None,
        **unsupported: Never,
    ) -> bytes:
        """Delete what `context` covers (default: read first); return the new context.

        Deleting a missing item is no error. Except in an `lww` table, the read needs an owner or
        a hint even at `pr=0`, and values that it misses survive. Raises like `put`.

        `key`: the partition key, as str or bytes.
        `context`: from an earlier read or write of the item. Values written since then survive.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `session`: a session from `db.session`, whose later reads will see this write.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        operations = self._operations if session is None else session.instead_of(self._operations)
        time_limit = self._start_deadline(timeout_ms)
        handle = self._delete_handle
        if pr is not None:
            handle = self._for_delete(self._with_pr(handle, None, pr))
        return await self._delete(operations, handle, key, sort_key, context, w, time_limit)

    async def update(
        self,
        /,
        key: Key,
        fn: Callable[[Current], V | Keep | Delete | Awaitable[V | Keep | Delete]],
        *,
        sort_key: Key = b"",
        r: int | None = None,
        pr: int | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> Item[V]:
        """Replace an item's siblings with `fn(siblings)` and return the written item.

        This is not compare-and-set: concurrent updates leave siblings for the next one to merge.
        An update that meets the sibling limit starts again. In an `lww` table, it needs R and W
        owners unless you pass `pr`. There, and with `ttl="keep"`, `pr=0` counts as 1.

        If the write fails, the client library calls `fn` again only if it is certain that the write
        was not applied. If the outcome is unknown, the library resends the same write until the
        timeout, and then raises OutcomeUnknown.

        `key`: the partition key, as str or bytes.
        `fn`: gets the list of siblings, which is empty for a missing item, and returns the new
          value. If the table has a merge function, it gets one value or None instead. If it returns
          KEEP, nothing is written and the item is returned as it was read. DELETE deletes the
          siblings that it got. None in place of a value raises InvalidRequest. With asyncio it may
          be async.
        `sort_key`: selects one of the items that share the key; empty by default.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `w`: how many replicas must store the write; by default the table's W.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`. By default, an item that was written with a shorter
          TTL than the table's keeps its expiry, as does every item of a table without a TTL. Any
          other item gets the later of its expiry and now + the table's TTL.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        if self._documents:
            raise InvalidRequest(
                f"{self.name} is a CRDT table; use counter, set or map instead of update"
            )
        time_limit, backoff = self._start_deadline(timeout_ms), Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
        last_failure: Failure | None = None
        reads = self._raw_handle if pr is None else self._with_pr(self._raw_handle, r, pr)
        reads = self._for_rewrite(reads, keeps_expiry=ttl == KEEP, is_pr_given=pr is not None)
        while True:
            try:
                return await self._update_once(reads, key, sort_key, fn, r, w, time_limit, ttl)
            except OutcomeUnknown:
                raise
            except DeadlineExceeded as error:
                raise DeadlineExceeded(late_after(error.failure, last_failure)) from None
            except Unavailable as error:
                last_failure = error.failure
                backoff.pause_ms = max(backoff.pause_ms, float(error.failure.retry_after_ms))
                if self._operations.left_ms(time_limit.deadline_ms) <= backoff.pause_ms:
                    raise
            except TooManySiblings:  # of concurrent updates, which the next attempt replaces
                if self._operations.left_ms(time_limit.deadline_ms) <= backoff.pause_ms:
                    raise
            await asyncio.sleep(backoff.draw_s(JITTER))

    def query(
        self,
        /,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        prefix: Key = b"",
        gt: Key | None = None,
        ge: Key | None = None,
        lt: Key | None = None,
        le: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.Entries[V]":
        """Iterate over one partition key's items in sort key order.

        `key`: the partition key, as str or bytes.
        `start`, `ge`: the lowest sort key to return. The two names mean the same.
        `stop`, `lt`: return only sort keys below this one. The two names mean the same.
        `prefix`: return only sort keys that begin with this.
        `gt`: return only sort keys above this one.
        `le`: the highest sort key to return.
        `reverse`: True for descending order.
        `limit`: the most items to return in all; by default there is no limit.
        `after`: the `cursor` of an earlier iterator with the same arguments, to continue from
          there.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit of each page; by default the connection's.

        Raises InvalidRequest; the iterator raises like `get`.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        bounds = {"gt": gt, "ge": ge, "lt": lt, "le": le}
        selection = RangeSelection(key, start, stop, prefix, reverse, after, bounds)
        handle = self._handle if pr is None else self._with_pr(self._handle, r, pr)
        return self._entries(handle, selection, limit, r, timeout_ms)

    def scan(
        self,
        /,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.Entries[V]":
        """Iterate over all items, grouped by partition key.

        A scan is not a snapshot: each item is read at some time during the scan.

        `limit`: the most items to return in all; by default there is no limit.
        `after`: the `cursor` of an earlier iterator with the same arguments, to continue from
          there.
        `r`: how many replicas must answer; by default the table's R.
        `timeout_ms`: the time limit of each page; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        return self._entries(self._handle, RangeSelection(after=after), limit, r, timeout_ms)

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30_000,
    ) -> "lazy.Changes[V]":
        """Iterate over changes, starting now or after the `cursor` of an earlier watch.

        Every acknowledged write is delivered at least once, unless a later version of the item is
        delivered in its place. The iterator never yields an older version of an item after a newer
        one. A deletion is delivered as an item without values.

        `cursor`: the `cursor` of an earlier watch, to continue from there; by default start now.
        `existing`: True to deliver all current items first. It cannot be combined with a cursor.
        `timeout_ms`: the time limit of each read; by default the connection's.
        `patience_ms`: how long to retry while the cluster is unavailable, before raising.

        The iterator raises CursorTooOld, Unavailable or CannotDecode.
        """
        cursor = parse_watch_cursor(cursor, existing)
        operations, handle = self._operations, self._handle
        time_limit = self._time_limit(timeout_ms)
        key_scan = operations.build_scan(handle, RangeSelection()) if existing else None
        from dynamo_client.streams.changes import Changes, MergedChanges, open_stream

        stream = open_stream(operations, handle, time_limit, cursor, key_scan, patience_ms)
        if self._merge is not None:
            return MergedChanges(stream, MergingDecoder(self._decode, self._merge))
        return Changes(stream, self._decode)

    def group(
        self, name: str, leases: "lazy.Leases", **options: "Unpack[lazy.GroupOptions]"
    ) -> "lazy.Group[lazy.Change[V]]":
        """Return a consumer group member, which is a context manager and an iterator.

        `name`: the group's name. Consumers with the same name divide the table's changes.
        `leases`: the strong table that stores the group's assignments and cursors.
        `options`: with `existing=True`, the group first delivers all current items, and does so
          again if it falls so far behind that changes were discarded. `slices` (default 4) is the
          number of parts into which the changes are divided, and so the most consumers that can be
          active; the group's first consumer sets it. If a consumer does not renew its lease for
          `lease_ms` (default 10,000), another takes over. While your code processes one change, the
          lease is renewed for at most `processing_ms` (default 300,000).

        Raises InvalidRequest.
        """
        from dynamo_client.streams.group import Group

        return Group(self.name, name, leases, self.watch, **options)

    def _entries(
        self,
        handle: TableHandle,
        selection: RangeSelection,
        limit: int | None,
        r: int | None,
        timeout_ms: float | None,
    ) -> "lazy.Entries[V]":
        operations = self._operations
        time_limit = self._time_limit(timeout_ms)

        def read(span: KeyRange, page_size: int) -> Coroutine[Any, Any, QueryResponse]:
            return operations.page(handle, span, page_size, r, time_limit)

        scan = operations.build_scan(handle, selection)
        from dynamo_client.streams.entries import Entries, MergedEntries

        if self._merge is not None:
            decode = MergingDecoder(self._decode, self._merge)
            return MergedEntries(read, decode, scan, limit, operations.is_wide(scan))
        return Entries(read, self._decode, scan, limit, operations.is_wide(scan))

    def counter(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Counter":
        """Return a CRDT counter. Raises InvalidRequest unless the conflict rule is `crdt`.

        `key`: the partition key, as str or bytes.
        `options`: `sort_key`, `r`, `pr`, `w`, `timeout_ms` and `ttl`, as for `get` and `put`. They
          apply to every operation on the returned object. Each change restarts the item's TTL.
        """
        return lazy.Counter(self._document(key, options))

    def set(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Set[V]":
        """Return a CRDT set. Raises like `counter`.

        `key`: the partition key, as str or bytes.
        `options`: `sort_key`, `r`, `pr`, `w`, `timeout_ms` and `ttl`, as for `get` and `put`. They
          apply to every operation on the returned object. Each change restarts the item's TTL.
        """
        return lazy.Set(self._document(key, options))

    def map(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Map[V]":
        """Return a CRDT map. Raises like `counter`.

        `key`: the partition key, as str or bytes.
        `options`: `sort_key`, `r`, `pr`, `w`, `timeout_ms` and `ttl`, as for `get` and `put`. They
          apply to every operation on the returned object. Each change restarts the item's TTL.
        """
        return lazy.Map(self._document(key, options))

    def _document(self, key: Key, options: "lazy.Options") -> "lazy.Document":
        if not self._documents:
            raise InvalidRequest(
                f"{self.name} has plain values; counters, sets and maps need a `crdt` table"
            )
        timeout_ms = self._default_time_limit.timeout_ms
        handle = TableHandle(
            self._handle.table, self.codec, self._handle.strict, pr=self._handle.pr
        )
        return lazy.Document(self._operations, handle, key, timeout_ms, options)

    async def batch_get(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        **unsupported: Never,
    ) -> list[Item[V] | DynamoError]:
        """Read up to 1,000 keys or (key, sort key) pairs; return an item or an error for each.

        Once the results reach 16 MiB in total, each remaining item's result is ValueTooLarge.
        Raises InvalidRequest for too many or invalid keys before anything is sent.

        `keys`: up to 1,000 keys or (key, sort key) pairs. The results have the same order.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `blocking_repair`: True to wait until W owners have stored each result, as for `get`.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        pairs = as_key_pairs(keys)
        handle, time_limit = self._handle, self._time_limit(timeout_ms)
        if blocking_repair is not False:
            handle = handle._replace(blocking_repair=blocking_repair)
        if pr is not None:
            handle = self._with_pr(handle, r, pr)
        if self._cached is not None and r is None and handle is self._handle:
            found = await self._cached.get_batch(
                pairs, time_limit.timeout_ms, self._load, self._decode_cached
            )
        else:
            found = await self._operations.get_batch(handle, pairs, r, time_limit)
            if self._documents:
                return [self._decode_document(each) for each in found]
        if self._merge is not None:
            for each in found:
                if isinstance(each, Item):
                    await merge_siblings(each, self._merge)
        return found

    async def batch_put(
        self,
        /,
        writes: Iterable[Write[V] | WriteTuple[V]],
        *,
        w: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[bytes | DynamoError]:
        """Write up to 1,000 items independently; return a new context or an error for each.

        `writes`: each is a `Write(key, value, context, sort_key, ttl)`, or a tuple of at least its
          first two fields. The results have the same order.
        `w`: how many replicas must store the write; by default the table's W.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises InvalidRequest, and writes nothing, if a write is invalid or repeats an item, or the
        batch exceeds 1,000 items or 16 MiB. A number or timedelta that is out of range for a TTL
        fails only its own write.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        if self._documents:
            raise InvalidRequest(
                f"{self.name} is a CRDT table; use counter, set or map instead of batch_put"
            )
        batch = [
            write if isinstance(write, Write) else _as_write(write)
            for write in as_list("writes", writes)
        ]
        errors = find_ttl_errors(batch)
        valid = omit_failed(batch, errors)
        return insert_errors(
            await self._write_batch(valid, w, self._time_limit(timeout_ms)), errors
        )

    async def batch_delete(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[bytes | DynamoError]:
        """Delete many items independently; return a new context or an error for each.

        Like `delete` without a context, it reads the items and deletes the values that it finds.
        A missing or repeated item is not an error.

        `keys`: any number of keys or (key, sort key) pairs. The results have the same order.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit for each 1,000 items; by default the connection's.

        Raises InvalidRequest, and deletes nothing, if a key or an option is invalid.
        """
        if unsupported:
            refuse_options(self.name, EVENTUAL, unsupported)
        timeout_ms = as_timeout_ms(self._time_limit(timeout_ms).timeout_ms)
        self._operations.check_w(self._handle.table, w)  # missing items need no write
        items = self._operations.check_keys(self._handle.table, as_key_pairs(keys))
        handle = self._delete_handle
        if pr is not None:
            handle = self._for_delete(self._with_pr(handle, None, pr))
        return await delete_in_parts(items, partial(self._delete_batch, handle, w, timeout_ms))

    def batch_writer(self, *, timeout_ms: float = 30_000) -> "lazy.BatchWriter[V]":
        """Return a context manager that writes any number of items, in batches.

        `timeout_ms`: how long each batch is retried.
        """
        from dynamo_client.batch_writer import BatchWriter

        return BatchWriter(self, timeout_ms)

    @cached_property
    def _raw(self) -> "Table[bytes]":
        """This table without its codec and merge function, for `memoize`."""
        if self._documents:
            raise InvalidRequest(
                f"{self.name} is a CRDT table; use counter, set or map instead of memoize"
            )
        return type(self)(  # type: ignore[return-value]
            self._operations,
            self._handle.table,
            self.name,
            RAW,
            self._default_time_limit.timeout_ms,
            self._handle.strict,
            cached=self._cached,
            is_lww=self._is_lww,
        )

    def _encode_write(self, write: Write[Any]) -> Write[Any]:
        place = self._operations.place(self._handle.table, write.key, write.sort_key)
        if (value := write.value) is not REMOVED:
            if self._documents:
                raise InvalidRequest(
                    f"{self.name} is a CRDT table; use counter, set or map instead of put"
                )
            self._operations.check(place, value := encode_value(self.codec, value))
        return Write(place.key, value, None, place.sort_key, write.ttl)

    async def _replace_batch(self, writes: list[Write[Any]], timeout_ms: float) -> list[object]:
        """Read each item's context first. With siblings, it must cover every earlier write."""
        operations = self._operations
        handle = self._raw_handle if self._is_lww else self._raw_handle._replace(pr=PR_AS_R)
        items = [(write.key, write.sort_key) for write in writes]
        table = operations.place(handle.table, *items[0]).table
        r = table.r_overlapping if table.r_overlapping > table.r and not self._is_lww else None
        found = await operations.get_batch(handle, items, r, TimeLimit(timeout_ms))

        async def read_again(item: tuple[bytes, bytes], error: DynamoError) -> Item:
            if not isinstance(error, ValueTooLarge):  # the size limit of a batch read
                raise error
            read = await operations.get(handle, *item, r, TimeLimit(timeout_ms))
            read.values = [b""] * len(read.values)  # only the context is kept in memory
            return read

        results: dict[tuple[bytes, bytes], object] = dict(zip(items, found, strict=True))
        unread = {item: each for item, each in results.items() if isinstance(each, DynamoError)}
        reads = [partial(read_again, *each) for each in unread.items()]
        results.update(zip(unread, await gather_results(reads, _LARGE_DELETES), strict=True))
        needed = {
            item: write._replace(context=each.context)
            for write, (item, each) in zip(writes, results.items(), strict=True)
            if isinstance(each, Item)
            and (write.value is not REMOVED or self._is_lww or self._needs_delete(each))
        }
        written = await self._write_batch([*needed.values()], None, TimeLimit(timeout_ms), handle)
        results.update(zip(needed, written, strict=True))
        return [*results.values()]

    async def _delete(
        self,
        operations: ItemOperations,
        handle: TableHandle,
        key: Key,
        sort_key: Key,
        context: bytes | None,
        w: int | None,
        time_limit: TimeLimit,
    ) -> bytes:
        # Without a context, a delete removes only a last-write-wins value.
        if context is None or (is_empty(context) and not self._is_lww):
            found = await operations.get(handle, key, sort_key, None, time_limit)
            context = found.context
            if not self._needs_delete(found):
                record_write(self.name, as_key(key), as_key(sort_key))  # it may still be cached
                return context
        return await operations.put(handle, key, sort_key, REMOVED, context, w, time_limit)

    def _needs_delete(self, found: Item) -> bool:
        """Return whether a tombstone would change anything.

        An emptied document keeps its expiry until it is deleted. Under `lww`, a tombstone also
        beats the earlier values that a partial read has missed, and a value that has expired here
        but was touched elsewhere. An earlier tombstone may be on only one owner.
        """
        if found.found or (self._is_lww and found.partial):
            return True
        return (self._is_lww or self._documents) and covers_values(found.context)

    def _with_pr(self, handle: TableHandle, r: object, pr: object) -> TableHandle:
        """Return a handle with a caller's `pr`. Raises InvalidQuorum."""
        table = self._operations.place(handle.table, b"-", b"").table
        is_strict = handle.strict or handle.blocking_repair is not False
        return handle._replace(pr=parse_pr(table, r, pr, is_strict=is_strict))

    def _for_rewrite(
        self, handle: TableHandle, *, keeps_expiry: bool, is_pr_given: bool
    ) -> TableHandle:
        """Return the handle for a read on whose result a write depends.

        Under `lww`, that write also replaces what the read has missed. Not even a hint may then
        answer for an owner, unless the caller has chosen a PR.
        """
        if self._is_lww and not is_pr_given:
            return handle._replace(strict=True, pr=PR_AS_R)
        if self._is_lww or keeps_expiry:
            return handle._replace(pr=require_nonzero(handle.pr))
        return handle

    @cached_property
    def _delete_handle(self) -> TableHandle:
        return self._for_delete(self._raw_handle)

    def _for_delete(self, handle: TableHandle) -> TableHandle:
        """Except under `lww`, a delete removes only what it has read from an owner or a hint."""
        return handle if self._is_lww else handle._replace(pr=require_nonzero(handle.pr))

    async def _delete_batch(
        self,
        handle: TableHandle,
        w: int | None,
        timeout_ms: float,
        items: list[tuple[bytes, bytes]],
    ) -> list[bytes | DynamoError]:
        operations, time_limit = self._operations, self._start_deadline(timeout_ms)
        found = await operations.get_batch(handle, items, None, time_limit)
        results: dict[tuple[bytes, bytes], bytes | DynamoError] = {}
        writes: dict[tuple[bytes, bytes], Write] = {}
        for item, each in zip(items, found, strict=True):
            results[item] = each.context if isinstance(each, Item) else each
            if isinstance(each, Item) and self._needs_delete(each):
                writes[item] = Write(item[0], REMOVED, each.context, item[1])
            elif self.name in CACHED_SINCE_S:  # another process may have deleted a cached item
                record_write(self.name, *item)
        if writes:
            written = await self._write_batch([*writes.values()], w, time_limit)
            results.update(zip(writes, written, strict=True))
        # These values were beyond the size limit of a batch read.
        if unread := [item for item in items if isinstance(results[item], ValueTooLarge)]:
            calls = [
                partial(self._delete, operations, handle, *item, None, w, time_limit)
                for item in unread
            ]
            results.update(zip(unread, await gather_results(calls, _LARGE_DELETES), strict=True))
        return [*results.values()]

    async def _write_batch(
        self,
        batch: list[Write],
        w: int | None,
        time_limit: TimeLimit,
        handle: TableHandle | None = None,
    ) -> list[bytes | DynamoError]:
        try:
            return await self._operations.put_batch(handle or self._handle, batch, w, time_limit)
        finally:
            for write in batch if self.name in CACHED_SINCE_S else ():
                with suppress(InvalidRequest):
                    record_write(self.name, as_key(write.key), as_key(write.sort_key), w)

    async def _get_cached(
        self, cached: CachedReads, key: Key, sort_key: Key, timeout_ms: float | None
    ) -> Item[V]:
        timeout_ms = self._time_limit(timeout_ms).timeout_ms
        item = self._decode_cached(await cached.get(key, sort_key, timeout_ms, self._load))
        return item if self._merge is None else await merge_siblings(item, self._merge)

    async def _load(
        self, pairs: list[tuple[bytes, bytes]], r: int | None, deadline_ms: float
    ) -> list[Loaded]:
        """Read the cache's misses."""
        handle, time_limit = self._raw_handle, TimeLimit(0.0, deadline_ms)
        if len(pairs) > 1:
            found = await self._operations.get_batch(handle, pairs, r, time_limit)
        else:
            found = [await self._operations.get(handle, *pairs[0], r, time_limit)]
        return [
            EncodedItem(tuple(each.values), each.context, each._expiry_ms, each.partial)
            if isinstance(each, Item)
            else each
            for each in found
        ]

    def _decode_cached(self, item: EncodedItem) -> Item[V]:
        payloads, context, expiry_ms, is_partial = item
        decoded: Item[V] = Item(self._decode(payloads) if payloads else [], context, expiry_ms)
        if is_partial:
            decoded._partial = True
        return decoded

    def _decode_document(self, found: Item | DynamoError) -> Item | DynamoError:
        from dynamo_client.documents import plain_item

        try:
            return plain_item(found, self.codec) if isinstance(found, Item) else found
        except DynamoError as error:
            return error

    async def _update_once(
        self,
        reads: TableHandle,
        key: Key,
        sort_key: Key,
        fn: Callable[[Any], Any],
        r: int | None,
        w: int | None,
        time_limit: TimeLimit,
        ttl: Ttl,
    ) -> Item:
        operations, codec = self._operations, begin_update(self._handle.codec)
        reported = [NOT_REPORTED]
        # A strict read is followed by a strict write, or the next update could miss it.
        handle = TableHandle(reads.table, codec, reads.strict, ttl=ttl, on_written=reported.append)
        # Decoded here, because a session may read stale values first.
        found = await operations.get(reads, key, sort_key, r, time_limit)
        found.values = decode_values(codec, found.values)
        is_found = found.found  # `fn` may empty the list
        had_value = any(each is not None for each in found.values)
        if ttl == KEEP or (ttl is None and found._expiry_ms != NEVER and not self._has_ttl()):
            kept = await self._find_kept_expiry(found, key, sort_key, r, time_limit, ttl)
            handle = handle._replace(ttl=kept)
        if self._merge is None:
            value = fn(found.values)
        else:
            value = fn((await merge_siblings(found, self._merge)).value if found else None)
        if inspect.isawaitable(value):
            value = await value
        if type(value) is Keep:
            return found
        check_returned(value, had_value=had_value)
        context, renewal = found.context, self._renewal
        if type(value) is Delete:
            if is_found or self._needs_delete(found):
                handle = handle._replace(ttl=None)
                context = await operations.put(
                    handle, key, sort_key, REMOVED, context, w, time_limit
                )
            found.values, found._context = [], context
            return found
        if ttl is None and is_found and renewal is not None and self._has_ttl():
            old_ms = found._expiry_ms
            is_own = renewal.may_be_own(old_ms) and renewal.is_own(
                old_ms, parse_context(context).stamp
            )
            if is_own or renewal.would_shorten(old_ms):
                handle = handle._replace(ttl=ExpiresAt(old_ms))
        is_partial = found.partial
        del found  # or the garbage collector scans the old values of every update in flight
        context = await operations.put(handle, key, sort_key, value, context, w, time_limit)
        expiry_ms = parse_reported_ms(reported[-1]) or self._find_written_expiry_ms(handle.ttl)
        written: Item = Item([value], context, expiry_ms)
        if is_partial:
            written._partial = True
        return written

    def _find_written_expiry_ms(self, ttl: object) -> int:
        """Infer an expiry that was not reported; 0, for unknown, if the write starts a TTL."""
        if isinstance(ttl, ExpiresAt):
            return ttl.expiry_ms
        return NEVER if ttl == "never" or (ttl is None and not self._has_ttl()) else 0

    async def _find_kept_expiry(
        self, found: Item, key: Key, sort_key: Key, r: int | None, time_limit: TimeLimit, ttl: Ttl
    ) -> ExpiresAt | None:
        """Return the expiry for an update. Only `keep` fails if no replica can report it."""
        if not found:
            return None
        handle = self._handle._replace(codec=RAW, direct=True)
        for quorum in (r, 1):
            if not found._expiry_ms:
                found = await self._operations.get(handle, key, sort_key, quorum, time_limit)
        if not found._expiry_ms and ttl == KEEP:
            raise build_unread_error()
        return ExpiresAt(found._expiry_ms) if found._expiry_ms else None

    async def _read_expiry(
        self,
        operations: ItemOperations,
        handle: TableHandle,
        key: Key,
        sort_key: Key,
        r: int | None,
        time_limit: TimeLimit,
    ) -> Item:
        """Return an undecoded item that is missing or has its expiry. Raises like `get`."""
        handle = handle._replace(codec=RAW, direct=True)
        found = await operations.get(handle, key, sort_key, r, time_limit)
        if found and not found._expiry_ms:
            raise build_unread_error()
        return found

    def _get_locally(self, key: Key, sort_key: Key, timeout_ms: float | None) -> Item[V] | None:
        """Return what `get` would, in the calling thread; None if that needs the event loop."""
        if self._cached is not None:
            hit = self._cached.find(key, sort_key, timeout_ms)
            return None if hit is None else self._decode_cached(hit)
        if timeout_ms is not None:
            as_timeout_ms(timeout_ms)
        operations: Any = self._operations
        item: Item[V] | None = operations.gets.get_locally(self._handle, key, sort_key)
        needs_merge = self._merge is not None and item is not None and len(item.values) > 1
        return None if needs_merge else item

    def _time_limit(self, timeout_ms: float | None) -> TimeLimit:
        return self._default_time_limit if timeout_ms is None else TimeLimit(timeout_ms)

    def _start_deadline(self, timeout_ms: float | None) -> TimeLimit:
        """Return an absolute time limit, for an operation with several steps."""
        time_limit = self._time_limit(timeout_ms)
        return TimeLimit(0.0, self._operations.deadline_ms(time_limit.timeout_ms))

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return f"Table({self.name!r}, codec={self.codec.name})"


class InternalTable(Table):
    """A table with the index, log or token rows of transactional tables. It can only be read."""

    async def _refuse(self, *arguments: Any, **options: Any) -> Any:
        raise InvalidRequest(describe_direct_write(self.name))

    put = touch = get_and_touch = delete = update = batch_put = batch_delete = _refuse

    def _encode_write(self, write: Write[Any]) -> Write[Any]:
        raise InvalidRequest(describe_direct_write(self.name))


def parse_watch_cursor(cursor: object, existing: bool) -> bytes | None:
    """Return the cursor, or None for an empty one. Raises InvalidRequest."""
    if cursor is None or is_empty(cursor):
        return None
    if not isinstance(cursor, bytes):
        raise InvalidRequest(f"cursor must be bytes, not {type(cursor).__name__}")
    if existing:
        raise InvalidRequest("pass cursor or existing=True, not both")
    return cursor


def as_key_pairs(keys: Iterable[Key | tuple[Key, Key]]) -> list[tuple[Key, Key]]:
    """Normalize a batch's keys to (key, sort key) pairs. Raises InvalidRequest."""
    pairs = [key if isinstance(key, tuple) else (key, b"") for key in as_list("keys", keys)]
    if not {2}.issuperset(map(len, pairs)):
        raise InvalidRequest("batch_delete, batch_get and `in` take keys or (key, sort key) pairs")
    return pairs


def _as_write(fields: Any) -> Write:
    if not isinstance(fields, tuple) or not 2 <= len(fields) <= 5:
        raise InvalidRequest("each write must be (key, value[, context[, sort key[, ttl]]])")
    return new_tuple(Write, fields + _WRITE_DEFAULTS[len(fields) :])
