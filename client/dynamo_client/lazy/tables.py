"""Tables of a `Client`: each request resolves the table on the running loop's connection."""

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial, wraps
from inspect import signature
from typing import Any, Concatenate, Generic, Self, Unpack

from dynamo.codecs.codec import MaybeV, MaybeW, V, W
from dynamo.crdt.entries import Change
from dynamo_client._requests.document import Document, DocumentAccess, Options
from dynamo_client._runtime.pickling import refuse_pickling
from dynamo_client.codecs import Codec
from dynamo_client.documents import Counter, Map, Set
from dynamo_client.lazy.locks import LazyLock
from dynamo_client.locks import Lock
from dynamo_client.memoizing import Memoizing, Step
from dynamo_client.streams import changes
from dynamo_client.streams.group import Group, GroupOptions
from dynamo_client.streams.strong_changes import StrongChange
from dynamo_client.strong import StrongTable
from dynamo_client.table import Current, Key, Table
from dynamo_client.unsupported import EVENTUAL, STRONG, explain_missing_calls


def forward[Owner, **P, T](
    method: Callable[Concatenate[Owner, P], Awaitable[T]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Build a method that awaits `method` on the result of `self._resolve()`.

    `Owner` is the method's class. With `Any` in its place, pyright would lose the value type.
    """

    @wraps(method)
    async def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await method(await self._resolve(), *args, **kwargs)

    return call


class LazyIterator[T]:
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

    async def poll(self, timeout_ms: float) -> T | None:
        """Return a watch's next change, or None if none arrives within `timeout_ms`."""
        change: T | None = await (await self._resolve()).poll(timeout_ms)
        return change

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        entry: T = await anext(await self._resolve())
        return entry

    async def _resolve(self) -> Any:
        if self._iterator is None:
            self._iterator = await self._start()
        return self._iterator


def forward_iterator[Owner, **P, T](
    method: Callable[Concatenate[Owner, P], AsyncIterator[T]],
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


def forward_context[Owner, **P, T](
    method: Callable[Concatenate[Owner, P], AbstractAsyncContextManager[T]],
) -> Callable[Concatenate[Any, P], AbstractAsyncContextManager[T]]:
    @asynccontextmanager
    @wraps(method)
    async def enter(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        async with method(await self._resolve(), *args, **kwargs) as entered:
            yield entered

    return enter


def _forward_lock[Owner, **P](
    method: Callable[Concatenate[Owner, P], Lock],
) -> Callable[Concatenate[Any, P], LazyLock]:
    @wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> LazyLock:
        async def build() -> Lock:
            return method(await self._resolve(), *args, **kwargs)

        return LazyLock(build)

    return call


class LazyGroups[T]:
    """The `group` method of a table whose changes have this type."""

    _resolve: Callable[[], Awaitable[Any]]

    @asynccontextmanager
    async def group(
        self, name: str, leases: LazyStrongTable, **options: Unpack[GroupOptions]
    ) -> AsyncIterator[Group[T]]:
        """Join a consumer group, like `Table.group`."""
        table = await self._resolve()
        opened = await leases._resolve() if isinstance(leases, LazyGroups) else leases
        async with table.group(name, opened, **options) as consumer:
            yield consumer


class _LazyTableBase[TableT: Table[Any, Any] | StrongTable, T](LazyGroups[T], Memoizing):
    def __init__(self, name: str, codec: Codec, resolve: Callable[[], Awaitable[TableT]]) -> None:
        self.name, self.codec = name, codec
        self._resolve: Callable[[], Awaitable[TableT]] = resolve

    async def _use_table[R](self, step: Step[R], *, may_create: bool) -> R:
        return await step(await self._resolve())


@explain_missing_calls(EVENTUAL)
class LazyTable(_LazyTableBase[Table[V, Current], changes.Change[V]], Generic[V, Current]):
    """Has the methods, arguments and errors of `Table`."""

    get = forward(Table[V, Current].get)
    put = forward(Table[V, Current].put)
    expires_at = forward(Table[V, Current].expires_at)
    touch = forward(Table[V, Current].touch)
    get_and_touch = forward(Table[V, Current].get_and_touch)
    delete = forward(Table[V, Current].delete)
    update = forward(Table[V, Current].update)
    batch_get = forward(Table[V, Current].batch_get)
    batch_put = forward(Table[V, Current].batch_put)
    batch_delete = forward(Table[V, Current].batch_delete)
    batch_writer = forward_context(Table[V, Current].batch_writer)
    query = forward_iterator(Table[V, Current].query)
    scan = forward_iterator(Table[V, Current].scan)
    watch = forward_iterator(Table[V, Current].watch)

    def counter(self, key: Key, **options: Unpack[Options]) -> Counter:
        """Return a CRDT counter."""
        return Counter(_LazyDocument(self, key, options))

    def set(self, key: Key, **options: Unpack[Options]) -> Set[V]:
        """Return a CRDT set."""
        return Set(_LazyDocument(self, key, options))

    def map(self, key: Key, **options: Unpack[Options]) -> Map[V]:
        """Return a CRDT map."""
        return Map(_LazyDocument(self, key, options))


@explain_missing_calls(STRONG)
class LazyStrongTable(_LazyTableBase[StrongTable[V, MaybeV], StrongChange[V]], Generic[V, MaybeV]):
    """Has the methods, arguments and errors of `StrongTable`."""

    get = forward(StrongTable[V, MaybeV].get)
    put = forward(StrongTable[V, MaybeV].put)
    expires_at = forward(StrongTable[V, MaybeV].expires_at)
    increment = forward(StrongTable[V, MaybeV].increment)
    touch = forward(StrongTable[V, MaybeV].touch)
    get_and_touch = forward(StrongTable[V, MaybeV].get_and_touch)
    delete = forward(StrongTable[V, MaybeV].delete)
    update = forward(StrongTable[V, MaybeV].update)
    prepare = forward(StrongTable[V, MaybeV].prepare)
    compare_and_set = forward(StrongTable[V, MaybeV].compare_and_set)
    batch_get = forward(StrongTable[V, MaybeV].batch_get)
    batch_put = forward(StrongTable[V, MaybeV].batch_put)
    batch_delete = forward(StrongTable[V, MaybeV].batch_delete)
    batch_writer = forward_context(StrongTable[V, MaybeV].batch_writer)
    query = forward_iterator(StrongTable[V, MaybeV].query)
    scan = forward_iterator(StrongTable[V, MaybeV].scan)
    watch = forward_iterator(StrongTable[V, MaybeV].watch)
    lock = _forward_lock(StrongTable[V, MaybeV].lock)

    def with_codec(self, codec: Codec[W, MaybeW]) -> LazyStrongTable[W, MaybeW]:
        """Return the same table with another codec."""
        kind: Any = type(self)
        table: LazyStrongTable[W, MaybeW] = kind(self.name, codec, partial(self._recode, codec))
        return table

    async def _recode(self, codec: Codec) -> StrongTable:
        return (await self._resolve()).with_codec(codec)


class DeferredStrongTable(LazyStrongTable[Any, Any]):
    """Stands in for the `StrongTable` of a new mapping, which its first request creates."""

    __reduce__ = refuse_pickling

    def group(self, *args: Any, **kwargs: Any) -> Any:
        """Return a member of a consumer group, like `StrongTable.group`."""
        return _DeferredContext(self._resolve, lambda table: table.group(*args, **kwargs))


class _DeferredContext:
    """A group that is built when first entered, and has its attributes from then on."""

    _inner: Any = None

    def __init__(self, resolve: Callable[[], Awaitable[Any]], build: Callable[[Any], Any]) -> None:
        self._resolve, self._build = resolve, build

    async def __aenter__(self) -> Any:
        table = await self._resolve()
        if self._inner is None:
            self._inner = self._build(table)
        return await self._inner.__aenter__()

    async def __aexit__(self, *details: object) -> Any:
        return await self._inner.__aexit__(*details)

    def __aiter__(self) -> Any:
        return aiter(self._inner)

    async def __anext__(self) -> Any:
        return await anext(self._inner)

    def __getattr__(self, name: str) -> Any:
        if self._inner is None:
            raise AttributeError(f"{name} is not available yet; enter `async with` first")
        return getattr(self._inner, name)


class _LazyDocument:
    waiting: Sequence[Change] = ()
    read = forward(Document.read)
    read_to_remove = forward(Document.read_to_remove)
    add = forward(Document.add)
    remove = forward(Document.remove)
    change = forward(Document.change)

    def __init__(self, table: LazyTable[Any, Any], key: Key, options: Options) -> None:
        self.codec = table.codec
        self._table, self._key, self._options = table, key, options

    async def _resolve(self) -> DocumentAccess:
        return (await self._table._resolve()).map(self._key, **self._options).document
