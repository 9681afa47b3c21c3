"""`dynamo_client.table` and `session` without await: the same names, arguments and errors."""

from collections.abc import Callable, Iterable
from typing import Any, Unpack

from dynamo.errors import (
    DynamoError,
)
from dynamo_client import session as asynchronous_session
from dynamo_client import table as asynchronous_table
from dynamo_client._requests.batch.operations import Write
from dynamo_client._requests.document import Options
from dynamo_client._requests.ttl import Ttl
from dynamo_client._runtime.connector import Connector, PerConnection, bind_table
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.codecs import Codec
from dynamo_client.item import Item
from dynamo_client.streams.changes import Change
from dynamo_client.streams.group import Options as GroupOptions
from dynamo_client.sync.calls import with_fn
from dynamo_client.sync.documents import Counter, Map, Set
from dynamo_client.sync.group import Group
from dynamo_client.sync.iterators import Changes, Entries
from dynamo_client.sync.strong import StrongTable
from dynamo_client.table import Key


class Session:
    """Tables whose reads show all that this session has written and read before."""

    def __init__(self, database: Connector, token: bytes, codec: Codec) -> None:
        self._database, self._token, self._codec = database, token, codec
        self._latest: asynchronous_session.Session | None = None
        self._binding = PerConnection(database, self._resume)

    @property
    def _session(self) -> asynchronous_session.Session:
        return self._binding.get()

    def _resume(self, connection: LoopThread) -> asynchronous_session.Session:
        token = self._token if self._latest is None else self._latest.token()
        self._latest = connection.database.session(token)
        return self._latest

    def table(self, name: str, codec: Codec | None = None, *, strict: bool = False) -> "Table":
        """As `Database.table`. Raises UnknownTable."""
        table = bind_table(
            self._database, name, lambda _: self._session.table(name, codec, strict=strict)
        )
        return Table(self._database, table, name, codec or self._codec)

    def token(self) -> bytes:
        """The session for another process (`db.session(token)`)."""

        async def said() -> bytes:
            return self._session.token()

        return self._database.wait(said)


class Table:
    """One table; arguments and errors as in the asynchronous one."""

    def __init__(
        self,
        database: Connector,
        table: PerConnection[asynchronous_table.Table],
        name: str,
        codec: Codec,
    ) -> None:
        self._database, self._binding = database, table
        self.name, self.codec = name, codec

    @property
    def _table(self) -> asynchronous_table.Table:
        return self._binding.get()

    def get(
        self,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        session: Session | None = None,
    ) -> Item:
        """All live values of an item."""
        table, repair = self._table, blocking_repair
        return self._database.wait(
            lambda: table.get(
                key,
                sort_key=sort_key,
                r=r,
                timeout_ms=timeout_ms,
                blocking_repair=repair,
                session=_its(session),
            )
        )

    def put(
        self,
        key: Key,
        value: Any,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        session: Session | None = None,
    ) -> bytes:
        """Write a value; the context of this write."""
        table = self._table
        return self._database.wait(
            lambda: table.put(
                key,
                value,
                context,
                sort_key=sort_key,
                w=w,
                timeout_ms=timeout_ms,
                session=_its(session),
                ttl=ttl,
            )
        )

    def touch(
        self,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
    ) -> bool:
        """Let what is there live on; whether anything was there."""
        table = self._table
        return self._database.wait(
            lambda: table.touch(key, ttl=ttl, sort_key=sort_key, w=w, timeout_ms=timeout_ms)
        )

    def delete(
        self,
        key: Key,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        session: Session | None = None,
    ) -> bytes:
        """Remove what the context covers; without one, what a read finds now."""
        table = self._table
        return self._database.wait(
            lambda: table.delete(
                key, context, sort_key=sort_key, w=w, timeout_ms=timeout_ms, session=_its(session)
            )
        )

    def query(
        self,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        prefix: Key = b"",
        reverse: bool = False,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> Entries:
        """The items of one key in the order of their sort keys, for `for`."""
        found = self._table.query(
            key,
            start=start,
            stop=stop,
            prefix=prefix,
            reverse=reverse,
            limit=limit,
            after=after,
            r=r,
            timeout_ms=timeout_ms,
        )
        return Entries(self._database.connection(), found)

    def scan(
        self,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> Entries:
        """All items of the table, those of one key together."""
        found = self._table.scan(limit=limit, after=after, r=r, timeout_ms=timeout_ms)
        return Entries(self._database.connection(), found)

    def counter(self, key: Key, **options: Unpack[Options]) -> Counter:
        """An item that is a number to add to (in a table of the rule `crdt`)."""
        return Counter(self._database, lambda: self._table.counter(key, **options))

    def set(self, key: Key, **options: Unpack[Options]) -> Set:
        """An item that is a set."""
        return Set(self._database, lambda: self._table.set(key, **options))

    def map(self, key: Key, **options: Unpack[Options]) -> Map:
        """An item with fields: counters, sets, registers, flags, extremes, and maps again."""
        return Map(self._database, lambda: self._table.map(key, **options))

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30_000,
    ) -> Changes:
        """What is written from now on, or behind a cursor, for `for`."""
        changes = self._table.watch(
            cursor, existing=existing, timeout_ms=timeout_ms, patience_ms=patience_ms
        )
        return Changes(self._database.connection(), changes)

    def batch_get(
        self,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        r: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
    ) -> list[Item | DynamoError]:
        """Many items at once; an error stands in the place of its item."""
        table, repair = self._table, blocking_repair
        return self._database.wait(
            lambda: table.batch_get(list(keys), r=r, timeout_ms=timeout_ms, blocking_repair=repair)
        )

    def batch_put(
        self,
        writes: Iterable[Write | tuple[Any, ...]],
        *,
        w: int | None = None,
        timeout_ms: float | None = None,
    ) -> list[bytes | DynamoError]:
        """Many writes at once: their contexts, or why there is none."""
        table = self._table
        return self._database.wait(
            lambda: table.batch_put(list(writes), w=w, timeout_ms=timeout_ms)
        )

    def group(
        self, name: str, leases: StrongTable, **options: Unpack[GroupOptions]
    ) -> Group[Change]:
        """A consumer of a group that shares the changes. Options: existing, slices, lease_ms."""
        return Group(self._database.connection(), self._table.group(name, leases._table, **options))

    def update(
        self,
        key: Key,
        fn: Callable[[list[Any]], Any],
        *,
        sort_key: Key = b"",
        r: int | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
    ) -> Item:
        """Read, let `fn` make one value of all siblings, write it; `fn` runs in this thread."""
        table = self._table
        return with_fn(
            self._database,
            fn,
            lambda ask: table.update(
                key, ask, sort_key=sort_key, r=r, w=w, timeout_ms=timeout_ms, ttl=ttl
            ),
        )


def _its(session: Session | None) -> asynchronous_session.Session | None:
    return None if session is None else session._session
