"""Tables of a `Client`: each request resolves the table on the running loop's connection."""

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from functools import wraps
from inspect import signature
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, Unpack

from dynamo.crdt.entries import Change
from dynamo_client._requests.document import Document, DocumentAccess, Options
from dynamo_client.codecs import Codec
from dynamo_client.documents import Counter, Map, Set
from dynamo_client.streams.group import Group
from dynamo_client.streams.group import Options as GroupOptions
from dynamo_client.strong import StrongTable
from dynamo_client.table import Key, Table

P = ParamSpec("P")
T = TypeVar("T")
TableT = TypeVar("TableT", bound=Table | StrongTable)


def forward(
    method: Callable[Concatenate[Any, P], Awaitable[T]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Build a method that awaits `method` on the result of `self._resolve()`."""

    @wraps(method)
    async def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await method(await self._resolve(), *args, **kwargs)

    return call


class LazyIterator(Generic[T]):
    """A query, scan or watch. Once started, it belongs to one event loop."""

    def __init__(self, start: Callable[[], Awaitable[Any]], cursor: bytes | None) -> None:
        self._start, self._initial_cursor = start, cursor
        self._iterator: Any = None

    @property
    def cursor(self) -> bytes | None:
        """The position to resume from; until the iterator starts, the one that was passed in."""
        return self._initial_cursor if self._iterator is None else self._iterator.cursor

    @property
    def left(self) -> int:
        """The number of writes by which a watch lags."""
        return 0 if self._iterator is None else int(self._iterator.left)

    async def begin(self) -> None:
        """Start a watch, so that it misses no later write."""
        await (await self._resolve()).begin()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        entry: T = await anext(await self._resolve())
        return entry

    async def _resolve(self) -> Any:
        if self._iterator is None:
            self._iterator = await self._start()
        return self._iterator


def forward_iterator(
    method: Callable[Concatenate[Any, P], AsyncIterator[T]],
) -> Callable[Concatenate[Any, P], LazyIterator[T]]:
    parameters = signature(method)

    @wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> LazyIterator[T]:
        async def start() -> AsyncIterator[T]:
            return method(await self._resolve(), *args, **kwargs)

        given = parameters.bind(self, *args, **kwargs).arguments
        position = given.get("after") or given.get("cursor")
        return LazyIterator(start, position if isinstance(position, bytes) else None)

    return call


class _LazyTableBase(Generic[TableT]):
    def __init__(self, name: str, codec: Codec, resolve: Callable[[], Awaitable[TableT]]) -> None:
        self.name, self.codec, self._resolve = name, codec, resolve

    @asynccontextmanager
    async def group(
        self, name: str, leases: "LazyStrongTable", **options: Unpack[GroupOptions]
    ) -> AsyncIterator[Group[Any]]:
        """Join a consumer group, like `Table.group`."""
        table = await self._resolve()
        async with table.group(name, await leases._resolve(), **options) as consumer:
            yield consumer


class LazyTable(_LazyTableBase[Table]):
    """Has the methods, arguments and errors of `Table`."""

    get = forward(Table.get)
    put = forward(Table.put)
    expires_at = forward(Table.expires_at)
    touch = forward(Table.touch)
    delete = forward(Table.delete)
    update = forward(Table.update)
    batch_get = forward(Table.batch_get)
    batch_put = forward(Table.batch_put)
    query = forward_iterator(Table.query)
    scan = forward_iterator(Table.scan)
    watch = forward_iterator(Table.watch)

    def counter(self, key: Key, **options: Unpack[Options]) -> Counter:
        """Return a CRDT counter."""
        return Counter(_LazyDocument(self, key, options))

    def set(self, key: Key, **options: Unpack[Options]) -> Set:
        """Return a CRDT set."""
        return Set(_LazyDocument(self, key, options))

    def map(self, key: Key, **options: Unpack[Options]) -> Map:
        """Return a CRDT map."""
        return Map(_LazyDocument(self, key, options))


class LazyStrongTable(_LazyTableBase[StrongTable]):
    """Has the methods, arguments and errors of `StrongTable`."""

    get = forward(StrongTable.get)
    put = forward(StrongTable.put)
    expires_at = forward(StrongTable.expires_at)
    touch = forward(StrongTable.touch)
    delete = forward(StrongTable.delete)
    update = forward(StrongTable.update)
    prepare = forward(StrongTable.prepare)
    compare_and_set = forward(StrongTable.compare_and_set)
    batch_get = forward(StrongTable.batch_get)
    batch_put = forward(StrongTable.batch_put)
    query = forward_iterator(StrongTable.query)
    scan = forward_iterator(StrongTable.scan)
    watch = forward_iterator(StrongTable.watch)

    def with_codec(self, codec: Codec) -> "LazyStrongTable":
        """Return the same table with another codec."""

        async def resolve() -> StrongTable:
            return (await self._resolve()).with_codec(codec)

        return LazyStrongTable(self.name, codec, resolve)


class _LazyDocument:
    waiting: Sequence[Change] = ()
    read = forward(Document.read)
    add = forward(Document.add)
    remove = forward(Document.remove)
    change = forward(Document.change)

    def __init__(self, table: LazyTable, key: Key, options: Options) -> None:
        self.codec = table.codec
        self._table, self._key, self._options = table, key, options

    async def _resolve(self) -> DocumentAccess:
        return (await self._table._resolve()).map(self._key, **self._options).document
