"""The blocking interface to `dynamo_client.table` and `dynamo_client.session`."""

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, Never, Unpack, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import DynamoError
from dynamo.model.keep import Keep
from dynamo_client import table as asynchronous_table
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.batch.write import Write, WriteTuple
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._requests.ttl import Ttl
from dynamo_client._runtime.connector import Connector, PerConnection, bind_table, find_codec
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.codecs import Codec
from dynamo_client.item import Item
from dynamo_client.merging import BlockingMerge
from dynamo_client.sync import lazy_types as lazy
from dynamo_client.sync.calls import run_update_in_steps
from dynamo_client.sync.strong import StrongTable
from dynamo_client.table import Current, Key
from dynamo_client.unsupported import EVENTUAL, explain_missing_calls

if TYPE_CHECKING:
    from dynamo_client import session as asynchronous_session


class Session:
    """Opens tables with read-your-writes and monotonic reads."""

    def __init__(self, connector: Connector, token: bytes, codec: Codec) -> None:
        self._connector, self._token, self._codec = connector, token, codec
        self._latest: asynchronous_session.Session | None = None
        self._binding = PerConnection(connector, self._resume)

    @property
    def _session(self) -> "asynchronous_session.Session":
        return self._binding.get()

    def _resume(self, connection: LoopThread) -> "asynchronous_session.Session":
        token = self._token if self._latest is None else self._latest.token()
        session = connection.database.session(token)
        if not connection.is_spare:
            self._latest = session
        return session

    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV] | None = None,
        *,
        strict: bool = False,
        merge: None = None,
    ) -> "Table[V]": ...
    @overload
    def table(
        self, name: str, codec: Codec[V, MaybeV], *, strict: bool = False, merge: BlockingMerge[V]
    ) -> "Table[V, V | None]": ...
    @overload
    def table(
        self, name: str, codec: None = None, *, strict: bool = False, merge: BlockingMerge
    ) -> "Table[Any, Any]": ...
    def table(
        self,
        name: str,
        codec: Codec | None = None,
        *,
        strict: bool = False,
        merge: BlockingMerge | None = None,
    ) -> "Table[Any, Any]":
        """Open a table in this session, like `Database.table`."""
        merge = require_blocking("merge", merge)
        table: PerConnection[Any] = bind_table(
            self._connector,
            name,
            lambda _: self._session.table(name, codec, strict=strict, merge=merge),
        )
        return Table(
            self._connector, table, name, find_codec(self._connector, table, codec or self._codec)
        )

    def token(self) -> bytes:
        """Return a token with which `db.session` resumes this session in another process."""

        async def read_token() -> bytes:
            return self._session.token()

        return self._connector.wait(read_token)


@explain_missing_calls(EVENTUAL)
class Table(Generic[V, Current]):
    """An eventually consistent table. `dynamo_client.Table` documents the arguments and errors."""

    def __init__(
        self,
        connector: Connector,
        table: PerConnection[asynchronous_table.Table[V, Current]],
        name: str,
        codec: Codec,
    ) -> None:
        self._connector, self._binding = connector, table
        self.name, self.codec = name, codec

    @property
    def _table(self) -> asynchronous_table.Table[V, Current]:
        return self._binding.get()

    def update(
        self,
        key: Key,
        fn: Callable[[Current], V | Keep],
        *,
        sort_key: Key = b"",
        r: int | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> Item[V]:
        """Replace an item's siblings with the result of `fn`, which runs in the calling thread."""
        connection, table = self._binding.resolve()
        return run_update_in_steps(
            connection,
            fn,
            lambda callback: table.update(
                key,
                callback,
                sort_key=sort_key,
                r=r,
                w=w,
                timeout_ms=timeout_ms,
                ttl=ttl,
                **unsupported,
            ),
        )

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        session: Session | None = None,
        **unsupported: Never,
    ) -> Item[V]:
        """Read an item's siblings from R replicas."""
        connection, table = self._binding.resolve()
        return connection.run(
            table.get(
                key,
                sort_key=sort_key,
                r=r,
                timeout_ms=timeout_ms,
                blocking_repair=blocking_repair,
                session=None if session is None else session._session,
                **unsupported,
            )
        )

    def put(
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
        session: Session | None = None,
        **unsupported: Never,
    ) -> bytes:
        """Write a value, replacing the siblings that `context` covers; return the new context."""
        connection, table = self._binding.resolve()
        return connection.run(
            table.put(
                key,
                value,
                context,
                sort_key=sort_key,
                w=w,
                timeout_ms=timeout_ms,
                ttl=ttl,
                session=None if session is None else session._session,
                **unsupported,
            )
        )

    def expires_at(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> datetime | None:
        """Return when an item's last value expires, or None if it never does."""
        return self._connector.wait(
            lambda: self._table.expires_at(
                key, sort_key=sort_key, r=r, timeout_ms=timeout_ms, **unsupported
            )
        )

    def touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> bool:
        """Extend an item's expiry to at least `ttl` from now; return whether it exists."""
        connection, table = self._binding.resolve()
        return connection.run(
            table.touch(key, ttl=ttl, sort_key=sort_key, w=w, timeout_ms=timeout_ms, **unsupported)
        )

    def delete(
        self,
        /,
        key: Key,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        session: Session | None = None,
        **unsupported: Never,
    ) -> bytes:
        """Delete what `context` covers (default: read first); return the new context."""
        connection, table = self._binding.resolve()
        return connection.run(
            table.delete(
                key,
                context,
                sort_key=sort_key,
                w=w,
                timeout_ms=timeout_ms,
                session=None if session is None else session._session,
                **unsupported,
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
        r: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.Entries[V]":
        """Iterate over one partition key's items in sort key order."""
        from dynamo_client.sync.iterators import Entries

        return Entries(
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
                r=r,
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
        r: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.Entries[V]":
        """Iterate over all items, grouped by partition key. Arguments are as for `query`."""
        from dynamo_client.sync.iterators import Entries

        return Entries(
            self._connector.connection(),
            self._table.scan(limit=limit, after=after, r=r, timeout_ms=timeout_ms, **unsupported),
        )

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30000,
    ) -> "lazy.Changes[V]":
        """Iterate over changes, starting now or after the `cursor` of an earlier watch."""
        from dynamo_client.sync.iterators import Changes

        return Changes(
            self._connector.connection(),
            self._table.watch(
                cursor, existing=existing, timeout_ms=timeout_ms, patience_ms=patience_ms
            ),
        )

    def group(
        self, name: str, leases: "StrongTable", **options: "Unpack[lazy.GroupOptions]"
    ) -> "lazy.Group[lazy.Change[V]]":
        """Return a consumer group member, which is a context manager and an iterator."""
        from dynamo_client.sync.group import Group, unwrap_leases

        return Group(
            self._connector.connection(), self._table.group(name, unwrap_leases(leases), **options)
        )

    def counter(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Counter":
        """Return a CRDT counter. Raises InvalidRequest unless the conflict rule is `crdt`."""
        from dynamo_client.sync.documents import Counter

        return Counter(self._connector, lambda: self._table.counter(key, **options))

    def set(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Set[V]":
        """Return a CRDT set. Raises like `counter`."""
        from dynamo_client.sync.documents import Set

        return Set(self._connector, lambda: self._table.set(key, **options))

    def map(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Map[V]":
        """Return a CRDT map. Raises like `counter`."""
        from dynamo_client.sync.documents import Map

        return Map(self._connector, lambda: self._table.map(key, **options))

    def batch_get(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        r: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        **unsupported: Never,
    ) -> list[Item[V] | DynamoError]:
        """Read up to 1,000 keys or (key, sort key) pairs; return an item or an error for each."""
        return self._connector.wait(
            lambda: self._table.batch_get(
                as_list("keys", keys),
                r=r,
                timeout_ms=timeout_ms,
                blocking_repair=blocking_repair,
                **unsupported,
            )
        )

    def batch_put(
        self,
        /,
        writes: Iterable[Write[V] | WriteTuple[V]],
        *,
        w: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[bytes | DynamoError]:
        """Write up to 1,000 items independently; return a new context or an error for each."""
        return self._connector.wait(
            lambda: self._table.batch_put(
                as_list("writes", writes), w=w, timeout_ms=timeout_ms, **unsupported
            )
        )
