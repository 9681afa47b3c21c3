"""The blocking interface to `dynamo_client.strong`."""

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Generic, Never, Unpack

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import DynamoError
from dynamo.model.keep import Keep
from dynamo_client import strong
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.batch.write import WriteTuple
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._requests.ttl import Ttl
from dynamo_client._runtime.connector import Connector, PerConnection
from dynamo_client.codecs import Codec
from dynamo_client.strong import StrongItem, StrongWrite
from dynamo_client.sync import lazy_types as lazy
from dynamo_client.sync.calls import run_update
from dynamo_client.table import Condition, Key
from dynamo_client.unsupported import STRONG, explain_missing_calls


@explain_missing_calls(STRONG)
class StrongTable(Generic[V, MaybeV]):
    """A strong table. `dynamo_client.StrongTable` documents the arguments and errors."""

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
        """Atomically replace the value with `fn(value)`; `fn` runs in the calling thread."""
        table = self._table
        return run_update(
            self._connector,
            fn,
            lambda callback: table.update(
                key, callback, sort_key=sort_key, timeout_ms=timeout_ms, ttl=ttl, **unsupported
            ),
        )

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
        """Read an item's latest value and version."""
        connection, table = self._binding.resolve()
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
        condition: Condition[MaybeV] | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> int:
        """Write a value and return its version. Raises Conflict if a condition fails."""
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
        condition: Condition[MaybeV] | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> None:
        """Delete an item if it exists. Raises Conflict if a condition fails."""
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
        """Return when an item expires, or None if it never does. Raises NotFound."""
        return self._connector.wait(
            lambda: self._table.expires_at(
                key, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported
            )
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
        """Extend an item's expiry to at least `ttl` from now; return whether it exists."""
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

    def prepare(self, key: Key, *, sort_key: Key = b"") -> None:
        """Announce a write of an item, so that it takes one round trip between regions, not two."""
        self._connector.wait(lambda: self._table.prepare(key, sort_key=sort_key))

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
        """Write `new` if the value equals `old` (None: missing), and return the new version."""
        connection, table = self._binding.resolve()
        return connection.run(
            table.compare_and_set(
                key, old, new, sort_key=sort_key, timeout_ms=timeout_ms, ttl=ttl, **unsupported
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
        """Read many items independently; return an item or an error for each."""
        return self._connector.wait(
            lambda: self._table.batch_get(
                as_list("keys", keys), timeout_ms=timeout_ms, **unsupported
            )
        )

    def batch_put(
        self,
        /,
        writes: Iterable[StrongWrite[V] | WriteTuple[V]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[int | DynamoError]:
        """Write many items independently; return a version or an error for each."""
        return self._connector.wait(
            lambda: self._table.batch_put(
                as_list("writes", writes), timeout_ms=timeout_ms, **unsupported
            )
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
        """Like `Table.query`; each item is read linearizably and has a `version`."""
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
        """Iterate over all items, grouped by partition key. Arguments are as for `query`."""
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
        """Like `Table.watch`, but delivers every version and deletion of an item, in order."""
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
        """Return a member of a consumer group, like `Table.group`."""
        from dynamo_client.sync.group import Group, unwrap_leases

        return Group(
            self._connector.connection(), self._table.group(name, unwrap_leases(leases), **options)
        )

    def lock(
        self,
        key: Key,
        *,
        ttl: Ttl = "30s",
        wait_ms: float = 60000,
        holder: V | None = None,
        sort_key: Key = b"",
    ) -> "lazy.Lock":
        """Return a context manager that holds an item as a lock, and renews its lease."""
        from dynamo_client.sync.locks import Lock

        return Lock(
            self._connector.connection(),
            self._table.lock(key, ttl=ttl, wait_ms=wait_ms, holder=holder, sort_key=sort_key),
        )
