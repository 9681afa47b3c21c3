"""The blocking interface to `dynamo_client.transactions.table`."""

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Any, Generic, Never, Self, Unpack

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import DynamoError
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.values import Record, Updated, Written
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.batch.write import Write, WriteTuple
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._requests.codec_checks import check_codec
from dynamo_client._runtime.connector import Connector
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.caching.read_cache import ReadCache
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.streams.group import GroupOptions
from dynamo_client.sync import lazy_types as lazy
from dynamo_client.sync.batch_writer import BatchWriter
from dynamo_client.sync.group import Group, unwrap_leases
from dynamo_client.sync.iterators import TransactionalChanges
from dynamo_client.sync.strong import StrongTable
from dynamo_client.table import Key, as_key_pairs
from dynamo_client.transactions import table
from dynamo_client.transactions.changes import TransactionalChange
from dynamo_client.transactions.table import Bounds
from dynamo_client.unsupported import TRANSACTIONAL, explain_missing_calls


class Records(Generic[V]):
    """The items of a query or scan, for one thread at a time."""

    def __init__(self, caller: LoopThread, source: table.Records[V]) -> None:
        self._caller, self._source = caller, source

    @property
    def cursor(self) -> bytes | None:
        """Pass as `after=` to resume after the last item returned; None at the end."""
        return self._source.cursor

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Record[V]:
        if not (self._source.ready or self._caller.call(self._source.more)):
            raise StopIteration
        return self._source.take()


@explain_missing_calls(TRANSACTIONAL)
class TransactionalTable(Generic[V, MaybeV]):
    """See `dynamo_client.TransactionalTable`. Functions may run in the client's own thread."""

    def __init__(
        self,
        connector: Connector,
        target: str | TableInfo,
        codec: Codec | None = None,
        cache: ReadCache | None = None,
    ) -> None:
        self.codec = MSGPACK if codec is None else check_codec(codec)
        self._connector, self._target, self._cache = connector, target, cache
        self.name = target.name if isinstance(target, TableInfo) else target

    @property
    def _items(self) -> table.TransactionalTable[V, MaybeV]:
        transactions = self._connector.connection().database.transactions
        return transactions.table(self._target, self.codec, cache=self._cache)

    def __contains__(self, key: Key | tuple[Key, Key]) -> bool:
        """Return whether `get` finds the item with this key, or this key and sort key."""
        ((partition_key, sort_key),) = as_key_pairs([key])
        return self.get(partition_key, sort_key=sort_key) is not None

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(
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
        if self._cache is not None and not unsupported:
            items = self._items
            if items._cached and (hit := items._cached.find(key, sort_key, timeout_ms)):
                return items._decode_cached(hit)
        return self._connector.call(
            lambda: self._items.get(key, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported)
        )

    def batch_get(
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
        return self._connector.call(
            lambda: self._items.batch_get(
                as_list("keys", keys), allow_stale=allow_stale, timeout_ms=timeout_ms, **unsupported
            )
        )

    def put(
        self,
        /,
        key: Key,
        value: V,
        *,
        sort_key: Key = b"",
        if_absent: bool = False,
        condition: Callable[[MaybeV], bool] | None = None,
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
        return self._connector.call(
            lambda: self._items.put(
                key,
                value,
                sort_key=sort_key,
                if_absent=if_absent,
                condition=require_blocking("condition", condition),
                timeout_ms=timeout_ms,
                **unsupported,
            )
        )

    def batch_put(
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
        return self._connector.call(
            lambda: self._items.batch_put(
                as_list("writes", writes), timeout_ms=timeout_ms, **unsupported
            )
        )

    def batch_delete(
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
        return self._connector.call(
            lambda: self._items.batch_delete(
                as_list("keys", keys), timeout_ms=timeout_ms, **unsupported
            )
        )

    def batch_writer(self, *, timeout_ms: float = 30000) -> "lazy.BatchWriter[V]":
        """Return a context manager that writes any number of items, in batches.

        `timeout_ms`: how long each batch is retried.
        """
        return BatchWriter(
            self._connector.connection(), self._items.batch_writer(timeout_ms=timeout_ms)
        )

    def expires_at(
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
        return self._connector.call(
            lambda: self._items.expires_at(
                key, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported
            )
        )

    def delete(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        condition: Callable[[MaybeV], bool] | None = None,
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
        return self._connector.call(
            lambda: self._items.delete(
                key,
                sort_key=sort_key,
                condition=require_blocking("condition", condition),
                timeout_ms=timeout_ms,
                **unsupported,
            )
        )

    def compare_and_set(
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
        return self._connector.call(
            lambda: self._items.compare_and_set(
                key, old, new, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported
            )
        )

    def update(
        self,
        /,
        key: Key,
        fn: Callable[[MaybeV], Updated[V]],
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
        return self._connector.call(
            lambda: self._items.update(
                key,
                require_blocking("fn", fn),
                sort_key=sort_key,
                timeout_ms=timeout_ms,
                **unsupported,
            )
        )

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
        return Records(
            self._connector.connection(),
            self._items.query(
                key,
                start=start,
                stop=stop,
                reverse=reverse,
                after=after,
                limit=limit,
                timeout_ms=timeout_ms,
                **bounds,
            ),
        )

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
        return Records(
            self._connector.connection(),
            self._items.query_index(
                index,
                key,
                start=start,
                stop=stop,
                reverse=reverse,
                after=after,
                limit=limit,
                timeout_ms=timeout_ms,
                **bounds,
            ),
        )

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
        return Records(
            self._connector.connection(),
            self._items.scan(
                segment=segment,
                segments=segments,
                index=index,
                after=after,
                limit=limit,
                timeout_ms=timeout_ms,
                **unsupported,
            ),
        )

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30000,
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
        return TransactionalChanges(
            self._connector.connection(),
            self._items.watch(
                cursor, existing=existing, timeout_ms=timeout_ms, patience_ms=patience_ms
            ),
        )

    def group(
        self, name: str, leases: "StrongTable", **options: Unpack[GroupOptions]
    ) -> Group[TransactionalChange[V]]:
        """Return a member of a consumer group, like `Table.group`. It needs a change log.

        `name`: the group's name. Consumers with the same name divide the table's changes.
        `leases`: the strong table that stores the group's assignments and cursors.
        `options`: as for `Table.group`.
        """
        return Group(
            self._connector.connection(), self._items.group(name, unwrap_leases(leases), **options)
        )
