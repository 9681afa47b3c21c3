"""A client that can be created at import time and keeps one connection per event loop."""

import asyncio
import os
import weakref
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Literal, Self, TypedDict, Unpack, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.security.access_keys import AccessKey
from dynamo.wire.embedded import InProcessNode, Lease
from dynamo.wire.tls import Tls
from dynamo_client._requests.handles import Reads
from dynamo_client._runtime import lazy_types as lazy
from dynamo_client.caching.read_cache import ReadCache
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.commerce.opening import OpensCommerce
from dynamo_client.database import Database, connect
from dynamo_client.errors import Closed
from dynamo_client.lazy.tables import LazyStrongTable, LazyTable, forward
from dynamo_client.mapping import LazyMapping, TableMapping
from dynamo_client.merging import Merge
from dynamo_client.strong import StrongTable
from dynamo_client.table import Table


class ClientOptions(TypedDict, total=False):
    """The options of `connect`, except `session`: a session is for one user, a client for all."""

    reads: Reads
    timeout_ms: float
    codec: Codec
    cluster: str | bytes | None
    connect_timeout_ms: float
    tracing: bool
    tls: Tls | Literal[False] | None
    access_key: str | AccessKey | None
    regions: str | Sequence[str] | None


class Client(OpensCommerce):
    """Connects on first use in each event loop, and disconnects when `asyncio.run` ends.

    Because the first request opens the connection, any request may raise the errors of `connect`.
    If connecting fails, the next request tries to connect again.

    If the client uses a shared embedded store, that store keeps running after an event loop ends,
    until you call `close`.
    """

    def __init__(self, *seeds: str | InProcessNode, **options: Unpack[ClientOptions]) -> None:
        """Validate the arguments, which are those of `connect`, without any I/O."""
        self._template = connect(*seeds, **options, session=False)
        self._recreate = partial(type(self), *seeds, **options)
        self._codec = options.get("codec", MSGPACK)
        self._connections: dict[asyncio.AbstractEventLoop, _Connection] = {}
        self._leases: list[Lease] = []
        """One for each loop that has ended since a connection last opened."""
        self._transactions: lazy.LazyTransactions | None = None
        weakref.finalize(self, _release_all, self._connections, self._leases).atexit = False

    async def database(self) -> Database:
        """Return the running loop's connection, for sessions and other `Database` methods."""
        connection = self._find_connection()
        connection.is_exposed = True
        return await connection.wait_until_open()

    async def _resolve(self) -> Database:
        return await self._find_connection().wait_until_open()

    def _find_connection(self) -> "_Connection":
        loop = asyncio._get_running_loop()
        if loop is None:
            raise Closed("no asyncio event loop is running; use dynamo_client.sync.Client")
        connection = self._connections.get(loop)
        if connection is None or connection.has_ended:
            self._forget_closed_loops()
            connection = self._connections[loop] = _Connection(self._template.clone(), self._leases)
        return connection

    def _forget_closed_loops(self) -> None:
        for loop in list(self._connections):
            if loop.is_closed() and (connection := self._connections.pop(loop, None)):
                connection.keep_store()

    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV] | None = None,
        *,
        strict: bool = False,
        merge: None = None,
        cache: ReadCache | None = None,
    ) -> LazyTable[V]: ...
    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV],
        *,
        strict: bool = False,
        merge: Merge[V],
        cache: ReadCache | None = None,
    ) -> LazyTable[V, V | None]: ...
    @overload
    def table(
        self,
        name: str,
        codec: None = None,
        *,
        strict: bool = False,
        merge: Merge,
        cache: ReadCache | None = None,
    ) -> LazyTable[Any, Any]: ...
    def table(
        self,
        name: str,
        codec: Codec | None = None,
        *,
        strict: bool = False,
        merge: Merge | None = None,
        cache: ReadCache | None = None,
    ) -> LazyTable[Any, Any]:
        """Return a table without connecting. Its requests raise UnknownTable for a wrong name."""
        resolve = partial(self._open_table, name, codec, strict=strict, merge=merge, cache=cache)
        return LazyTable(name, codec or self._codec, resolve)

    def strong(
        self, name: str, codec: Codec[V, MaybeV] | None = None, *, cache: ReadCache | None = None
    ) -> LazyStrongTable[V, MaybeV]:
        """Return a strong table without connecting, like `table`."""
        resolve = partial(self._open_strong, name, codec, cache)
        return LazyStrongTable(name, codec or self._codec, resolve)

    def mapping(self, name: str, codec: Codec[V, MaybeV] | None = None) -> TableMapping[V, MaybeV]:
        """Return a strong table as plain values under str keys, without connecting."""
        self._template._defer(name)
        return LazyMapping(
            name,
            open_table=partial(self._open_or_create_strong, name, codec),
            find_table=partial(self._find_strong, name, codec),
        )

    async def _open_table(self, name: str, codec: Codec | None, **options: Any) -> Table[Any, Any]:
        database = await self._resolve()
        await database._require_existing(name)
        table: Table[Any, Any] = database.table(name, codec, **options)
        return table

    async def _open_strong(
        self, name: str, codec: Codec | None, cache: ReadCache | None
    ) -> StrongTable:
        database = await self._resolve()
        await database.require_table(name)
        return database.strong(name, codec, cache=cache)

    _open_or_create_strong = forward(Database._open_or_create_strong)
    _find_strong = forward(Database._find_strong)

    @property
    def transactions(self) -> "lazy.LazyTransactions":
        """The transactional tables, with the methods of `Transactions`."""
        if self._transactions is None:
            from dynamo_client.lazy.transactions import LazyTransactions

            self._transactions = LazyTransactions(self._resolve)
        return self._transactions

    async def transact[T](
        self, fn: Callable[["lazy.Transaction"], Awaitable[T]], *, timeout_ms: float | None = None
    ) -> T:
        """Run `fn` as a serializable transaction; see `Transactions.transact`."""
        return await (await self.transactions._resolve()).transact(fn, timeout_ms=timeout_ms)

    create_table = forward(Database.create_table)
    alter_table = forward(Database.alter_table)
    drop_table = forward(Database.drop_table)
    tables = forward(Database.tables)
    outcome = forward(Database.outcome)
    ping = forward(Database.ping)
    status = forward(Database.status)
    load_report = forward(Database.load_report)
    configure_log = forward(Database.configure_log)
    repair = forward(Database.repair)

    async def close(self) -> None:
        """Close the running loop's connection. A later request connects again."""
        connection = self._connections.pop(asyncio.get_running_loop(), None)
        if connection is not None:
            await connection.close()
        self._forget_closed_loops()
        await _close_leases(self._leases)

    async def __aenter__(self) -> Self:
        await self._resolve()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __reduce__(self) -> tuple[object, ...]:
        return self._recreate, ()


class _Connection:
    """Holds a database open in a task, which `asyncio.run` cancels when it ends."""

    def __init__(self, database: Database, leases: list[Lease]) -> None:
        self._database, self._leases, self._pid = database, leases, os.getpid()
        self._take_lease: Callable[[], Lease] | None = None
        self._is_released = False
        self.is_exposed = False
        """Whether the application has the database, which may then outlive its client."""
        self._error: Exception | None = None
        self._settled = asyncio.Event()
        self._task = asyncio.create_task(self._hold(), name="dynamo-client")
        self._task.add_done_callback(lambda _: self._settled.set())

    @property
    def has_ended(self) -> bool:
        return self._task.done()

    async def wait_until_open(self) -> Database:
        await self._settled.wait()
        if self.has_ended:
            raise self._error or Closed("the client was closed while it was connecting")
        return self._database

    def keep_store(self) -> None:
        """Keep a shared store running for the next event loop, once this one has closed."""
        if self._take_lease is not None and not self.has_ended:
            self._leases.append(self._take_lease())

    async def close(self) -> None:
        self._is_released = True
        self._task.cancel()
        await asyncio.wait([self._task])

    def release(self) -> None:
        """Begin to close, from any thread, because the client was garbage-collected."""
        self._is_released = True
        if self._pid == os.getpid() and not self.is_exposed:
            with suppress(RuntimeError):  # the loop is closed
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    async def _hold(self) -> None:
        lease = None
        try:
            async with self._database:
                if (embedded := self._database._require_router().links.embedded) is not None:
                    self._take_lease = embedded.take_lease
                try:
                    await _close_leases(self._leases)
                    self._settled.set()
                    while True:  # the timer keeps this task from being garbage-collected
                        await asyncio.sleep(3600)
                except asyncio.CancelledError:
                    if self._take_lease is not None and not self._is_released:
                        lease = self._take_lease()
                    raise
        except Exception as error:
            self._error = error
        finally:
            if lease is not None:  # Only now may another thread's loop use it.
                self._leases.append(lease)


async def _close_leases(leases: list[Lease]) -> None:
    while True:
        try:
            lease = leases.pop()  # Other threads' loops take from the list too.
        except IndexError:
            return
        await lease.close()


def _release_all(
    connections: dict[asyncio.AbstractEventLoop, _Connection], leases: list[Lease]
) -> None:
    for connection in list(connections.values()):
        connection.release()
    for lease in leases:
        lease.release()
