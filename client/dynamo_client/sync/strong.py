"""The blocking interface to `dynamo_client.strong`."""

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Generic, Never, Unpack

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import DynamoError
from dynamo.model.update_results import Keep
from dynamo_client import strong
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.batch.write import WriteTuple
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._requests.lock_wait import LOCK_WAIT_MS
from dynamo_client._requests.ttl import Duration, Ttl
from dynamo_client._runtime.connector import Connector, PerConnection
from dynamo_client.codecs import Codec
from dynamo_client.memoizing import BlockingMemoizing
from dynamo_client.strong import StrongItem, StrongWrite
from dynamo_client.sync import lazy_types as lazy
from dynamo_client.sync.calls import run_update_in_steps
from dynamo_client.table import Key, as_key_pairs
from dynamo_client.unsupported import STRONG, explain_missing_calls


@explain_missing_calls(STRONG)
class StrongTable(BlockingMemoizing, Generic[V, MaybeV]):
    """A strong table. It is the blocking form of `dynamo_client.StrongTable`."""

    def __init__(
        self,
        connector: Connector,
        table: PerConnection[strong.StrongTable],
        name: str,
        codec: Codec,
    ) -> None:
        self._connector, self._binding = connector, table
        self.name, self.codec = name, codec

    @property
    def _table(self) -> strong.StrongTable[V, MaybeV]:
        return self._binding.get()

    def update(
        self,
        key: Key,
        fn: Callable[[MaybeV], V | Keep],
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> StrongItem[V, MaybeV]:
        """Atomically replace the value with `fn(value)`; `fn` runs in the calling thread.

        If another writer changes the item first, the client library calls `fn` again with the new
        value. It never does so while the outcome of its own write is unknown, so an update is not
        applied twice.

        Concurrent updates of one item through the same connection run one after another, and each
        starts from the result of the previous one.

        `key`: the partition key, as str or bytes.
        `fn`: gets the current value, and returns the new one. If it returns KEEP, nothing is
          written and the item is returned as it was read.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`. By default, the new expiry is the later of the item's
          current expiry and now + the table's TTL. If the item had been written with a shorter TTL
          than the table's, the call warns with ExpiryExtended. In a table without a TTL, the item's
          expiry is unchanged by default.
        """
        connection, table = self._binding.resolve()
        return run_update_in_steps(
            connection,
            fn,
            lambda callback: table.update(
                key, callback, sort_key=sort_key, timeout_ms=timeout_ms, ttl=ttl, **unsupported
            ),
        )

    def __contains__(self, key: Key | tuple[Key, Key]) -> bool:
        """Return whether `get` finds the item with this key, or this key and sort key."""
        ((partition_key, sort_key),) = as_key_pairs([key])
        return self.get(partition_key, sort_key=sort_key).found

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> StrongItem[V, MaybeV]:
        """Read an item's latest value and version.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        connection, table = self._binding.resolve()
        if (
            table._has_local_gets
            and not unsupported
            and (item := table._get_locally(key, sort_key, timeout_ms)) is not None
        ):
            return item
        if table._get_blocking is not None and not unsupported and timeout_ms is None:
            item = table._get_blocking(key, sort_key)
            if item is not None:
                return item
        return connection.run(
            table.get(key, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported)
        )

    def put(
        self,
        /,
        key: Key,
        value: V,
        *,
        if_absent: bool = False,
        if_version: int | None = None,
        condition: Callable[[MaybeV], bool] | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> int:
        """Write a value and return its version. Raises Conflict if a condition fails.

        Expiry is linearizable too: once one client sees the item as expired, all do.

        `key`: the partition key, as str or bytes.
        `value`: the value, which the table's codec must be able to encode.
        `if_absent`: True to write only if the item is missing. It cannot be combined with
          `if_version`.
        `if_version`: proceed only if the item has this version; 0 stands for a missing item.
        `condition`: proceed only if this function returns true for the current value, which is None
          for a missing item. It costs a read, and may run several times. With asyncio it may be
          async.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live: seconds, a duration such as `"15m"`, `"12h"` or `"30d"`, a
          timedelta or `"never"`; by default the table's TTL. `"keep"` leaves an existing item's
          expiry unchanged.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.put(
                key,
                value,
                if_absent=if_absent,
                if_version=if_version,
                condition=require_blocking("condition", condition),
                sort_key=sort_key,
                timeout_ms=timeout_ms,
                ttl=ttl,
                **unsupported,
            )
        )

    def delete(
        self,
        /,
        key: Key,
        *,
        if_version: int | None = None,
        condition: Callable[[MaybeV], bool] | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> None:
        """Delete an item if it exists. Raises Conflict if a condition fails.

        `key`: the partition key, as str or bytes.
        `if_version`: proceed only if the item has this version; 0 stands for a missing item.
        `condition`: proceed only if this function returns true for the current value, which is None
          for a missing item. It may run several times. With asyncio it may be async.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        connection, table = self._binding.resolve()
        connection.run(
            table.delete(
                key,
                if_version=if_version,
                condition=require_blocking("condition", condition),
                sort_key=sort_key,
                timeout_ms=timeout_ms,
                **unsupported,
            )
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
        """Return when an item expires, or None if it never does. Raises NotFound.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.expires_at(key, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported)
        )

    def touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> bool:
        """Extend an item's expiry to at least `ttl` from now; return whether it exists.

        The version does not change. After Unavailable, the expiry may or may not have been
        extended.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `if_version`: raise Conflict if the item has another version than this, or has expired.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.touch(
                key,
                ttl=ttl,
                if_version=if_version,
                sort_key=sort_key,
                timeout_ms=timeout_ms,
                **unsupported,
            )
        )

    def get_and_touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> StrongItem[V, MaybeV]:
        """Extend an item's expiry like `touch`, and return the item, in one atomic step.

        The result never comes from a cache. An empty or overlong key is reported as missing. After
        Unavailable, the expiry may or may not have been extended.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.get_and_touch(
                key, ttl=ttl, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported
            )
        )

    def prepare(self, key: Key, *, sort_key: Key = b"") -> None:
        """Announce a write of an item, so that it takes one round trip between regions, not two.

        Call it ahead of a write that you expect to make. It returns at once, and does not change
        the item. For a table that is stored in only one region, it has no effect.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        connection, table = self._binding.resolve()
        connection.run(table.prepare(key, sort_key=sort_key))

    def compare_and_set(
        self,
        /,
        key: Key,
        old: V | None,
        new: V,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> int:
        """Write `new` if the value equals `old` (None: missing), and return the new version.

        `key`: the partition key, as str or bytes.
        `old`: the expected value, or None to expect a missing item.
        `new`: the value to write.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`. In a table with a TTL, the default is as for
          `update`. In a table without a TTL, the default removes any expiry that the item had.

        Raises Conflict if the current value differs from `old`.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.compare_and_set(
                key, old, new, sort_key=sort_key, timeout_ms=timeout_ms, ttl=ttl, **unsupported
            )
        )

    def increment(
        self,
        /,
        key: Key,
        amount: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        create: bool = True,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> int:
        """Atomically add to an item's signed 64-bit integer, and return the sum.

        The amount is added once, however often the client library retries the request. With the
        codec MSGPACK, JSON, RAW or `typed(int)`, the nodes do the addition, so concurrent
        increments do not conflict. With any other codec, the call reads and writes the item as
        `update` does.

        `key`: the partition key, as str or bytes.
        `amount`: the number to add, which may be negative.
        `minimum`, `maximum`: the lowest and the highest sum to allow.
        `create`: False to raise NotFound for a missing item, which otherwise counts as 0.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`, if this call creates the item. An existing item
          always keeps its expiry.

        Raises OutOfBounds if the sum would be outside the bounds, and NotAnInteger if the stored
        value is not an integer. In both cases, the item is unchanged.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.increment(
                key,
                amount,
                minimum=minimum,
                maximum=maximum,
                create=create,
                sort_key=sort_key,
                timeout_ms=timeout_ms,
                ttl=ttl,
                **unsupported,
            )
        )

    def batch_get(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[StrongItem[V, MaybeV] | DynamoError]:
        """Read many items independently; return an item or an error for each.

        The result is not a snapshot. The limits are those of `Table.batch_get`.

        `keys`: up to 1,000 keys or (key, sort key) pairs. The results have the same order.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.batch_get(as_list("keys", keys), timeout_ms=timeout_ms, **unsupported)
        )

    def batch_put(
        self,
        /,
        writes: Iterable[StrongWrite[V] | WriteTuple[V]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[int | DynamoError]:
        """Write many items independently; return a version or an error for each.

        The batch is not a transaction.

        `writes`: each is a `StrongWrite(key, value, if_version, sort_key, ttl)`, or a tuple of at
          least its first two fields. The results have the same order.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises InvalidRequest like `Table.batch_put`.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.batch_put(as_list("writes", writes), timeout_ms=timeout_ms, **unsupported)
        )

    def batch_delete(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[DynamoError | None]:
        """Delete many items independently; return None or an error for each.

        The batch is not a transaction. A missing or repeated item is not an error.

        `keys`: any number of keys or (key, sort key) pairs. The results have the same order.
        `timeout_ms`: the time limit for each 1,000 items; by default the connection's.

        Raises InvalidRequest like `Table.batch_delete`.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.batch_delete(as_list("keys", keys), timeout_ms=timeout_ms, **unsupported)
        )

    def batch_writer(self, *, timeout_ms: float = 30000) -> "lazy.BatchWriter[V]":
        """Return a context manager that writes any number of items, in batches.

        `timeout_ms`: how long each batch is retried.
        """
        from dynamo_client.sync.batch_writer import BatchWriter

        return BatchWriter(
            self._connector.connection(), self._table.batch_writer(timeout_ms=timeout_ms)
        )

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
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.StrongEntries[V]":
        """Like `Table.query`; each item is read linearizably and has a `version`.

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
        `timeout_ms`: the time limit of each page; by default the connection's.
        """
        from dynamo_client.sync.iterators import StrongEntries

        return StrongEntries(
            self._connector.connection(),
            self._table.query(
                key,
                start=start,
                stop=stop,
                prefix=prefix,
                gt=gt,
                ge=ge,
                lt=lt,
                le=le,
                reverse=reverse,
                limit=limit,
                after=after,
                timeout_ms=timeout_ms,
                **unsupported,
            ),
        )

    def scan(
        self,
        /,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.StrongEntries[V]":
        """Iterate over all items, grouped by partition key.

        `limit`: the most items to return in all; by default there is no limit.
        `after`: the `cursor` of an earlier iterator with the same arguments, to continue from
          there.
        `timeout_ms`: the time limit of each page; by default the connection's.
        """
        from dynamo_client.sync.iterators import StrongEntries

        return StrongEntries(
            self._connector.connection(),
            self._table.scan(limit=limit, after=after, timeout_ms=timeout_ms, **unsupported),
        )

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30000,
    ) -> "lazy.StrongChanges[V]":
        """Like `Table.watch`, but delivers every version and deletion of an item, in order.

        `cursor`: the `cursor` of an earlier watch, to continue from there; by default start now.
        `existing`: True to deliver all current items first. It cannot be combined with a cursor.
        `timeout_ms`: the time limit of each read; by default the connection's.
        `patience_ms`: how long to retry while the cluster is unavailable, before raising.
        """
        from dynamo_client.sync.iterators import StrongChanges

        return StrongChanges(
            self._connector.connection(),
            self._table.watch(
                cursor, existing=existing, timeout_ms=timeout_ms, patience_ms=patience_ms
            ),
        )

    def group(
        self, name: str, leases: "StrongTable", **options: "Unpack[lazy.GroupOptions]"
    ) -> "lazy.Group[lazy.StrongChange[V]]":
        """Return a member of a consumer group, like `Table.group`.

        `name`: the group's name. Consumers with the same name divide the table's changes.
        `leases`: the strong table that stores the group's assignments and cursors.
        `options`: as for `Table.group`.
        """
        from dynamo_client.sync.group import Group, unwrap_leases

        return Group(
            self._connector.connection(), self._table.group(name, unwrap_leases(leases), **options)
        )

    def lock(
        self,
        key: Key,
        *,
        ttl: Duration = "30s",
        wait_ms: float = LOCK_WAIT_MS,
        holder: V | None = None,
        sort_key: Key = b"",
    ) -> "lazy.Lock":
        """Return a context manager that holds an item as a lock, and renews its lease.

        The lock is not reentrant.

        `key`: the partition key of the item that serves as the lock.
        `ttl`: how long a crashed holder keeps the lock; at least 1 s.
        `wait_ms`: how long to wait for the lock; 0 tries once. By default, entering waits for 60 s,
          and `acquire` waits until it has the lock.
        `holder`: the item's value, which tells others who holds the lock; by default `HOST:PID`.
        `sort_key`: selects one of the items that share the key; empty by default.

        Entering raises LockHeld or Unavailable if the wait ends without the lock.
        """
        from dynamo_client.sync.locks import Lock

        return Lock(
            self._connector.connection(),
            self._table.lock(key, ttl=ttl, wait_ms=wait_ms, holder=holder, sort_key=sort_key),
        )
