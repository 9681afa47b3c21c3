"""A view of a strong table as plain values under str keys.

The view has no format of its own. Its keys are the items that have a UTF-8 key and no sort key.

See design/clients.md#mappings-and-the-django-cache.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from datetime import datetime
from itertools import batched
from typing import Any, Generic, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import DynamoError, InvalidRequest, UnknownTable, ValueTooLarge
from dynamo.messages.strong import Expire
from dynamo.model.keys import partition_of_key
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.lock_wait import LOCK_WAIT_MS
from dynamo_client._requests.ttl import Duration, Ttl, parse_ttl_ms
from dynamo_client._runtime.pickling import refuse_pickling
from dynamo_client.codecs import RAW, Codec, decode_value, encode_value
from dynamo_client.errors import NotFound
from dynamo_client.item import Entry
from dynamo_client.lazy.locks import LazyLock
from dynamo_client.locks import Lock
from dynamo_client.memoizing import Memoizing, Step
from dynamo_client.streams.strong_entries import StrongEntries
from dynamo_client.strong import Conflict, StrongTable, StrongWrite

BATCH_ITEMS, BATCH_BYTES = 200, 4 << 20
"""Each batch of a bulk call has the connection's timeout. Raising them saves round trips; lowering
them makes a timeout less likely on a busy cluster."""

SPARSE_ITEMS = 16
"""Up to this many items per partition, a scan reads several partitions at once. Larger pages may
be shortened by pacing, and the pages behind them would then be discarded."""

MISSING: Any = object()
"""Stands for no value, because None can be one."""


class TableMapping(Memoizing, Generic[V, MaybeV]):
    """Plain values under str keys in a strong table. A write creates a missing table.

    Reads and deletes do not create the table, and treat a missing table as empty. They treat an
    invalid key, such as an empty or overlong one, as a missing key.

    A call on one key is atomic. A call on several keys is not atomic, and if some keys fail, it
    raises the error of the first of them. `keys`, `items` and `clear` scan the table. All calls
    raise like those of `StrongTable`.

    In the blocking client it is also a `MutableMapping`.
    """

    def __init__(
        self,
        name: str,
        open_table: Callable[[], Awaitable[StrongTable]],
        find_table: Callable[[], Awaitable[StrongTable | None]] | None = None,
    ) -> None:
        self.name, self._open_table = name, open_table
        self._find_table: Callable[[], Awaitable[StrongTable | None]] = find_table or open_table
        self._table: StrongTable | None = None

    @overload
    async def get(self, key: str, default: None = None) -> MaybeV: ...
    @overload
    async def get(self, key: str, default: object) -> V | Any: ...
    async def get(self, key: str, default: Any = None) -> Any:
        """Return a key's value.

        `key`: a string of 1 to 1,024 bytes in UTF-8.
        `default`: the result for a missing key.
        """
        item = await self._run_if_exists(lambda table: table.get(key), check_key(key))
        return default if item is None else item.get(default)

    async def contains(self, key: str) -> bool:
        """Return whether a key has a value.

        `key`: the key to look up.
        """
        item = await self._run_if_exists(
            lambda table: table.with_codec(RAW).get(key), check_key(key)
        )
        return item is not None and item.found

    async def set(self, key: str, value: V, ttl: Ttl = None) -> None:
        """Store a value.

        `key`: a string of 1 to 1,024 bytes in UTF-8.
        `value`: the value, which the codec must be able to encode.
        `ttl`: seconds, a duration such as `"15m"`, a timedelta, `"never"` or `"keep"`. By default
          the table's TTL applies, if it has one.
        """
        await self._run(lambda table: table.put(check_key(key), value, ttl=ttl))

    async def add(self, key: str, value: V, ttl: Ttl = None) -> bool:
        """Store a value only if the key is missing, and return whether it was.

        `key`, `value`, `ttl`: as for `set`.
        """
        try:
            await self._run(lambda table: table.put(check_key(key), value, if_absent=True, ttl=ttl))
        except Conflict:
            return False
        return True

    async def increment(
        self,
        key: str,
        amount: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        ttl: Ttl = None,
    ) -> int:
        """Add to an integer and return the sum. Raises NotAnInteger or OutOfBounds.

        `key`: the counter's key. A missing one counts as 0.
        `amount`: the number to add, which may be negative.
        `minimum`, `maximum`: the bounds that the sum may not cross.
        `ttl`: the time to live if this call creates the key. An existing key keeps its expiry.
        """
        check_key(key)
        return await self._run(
            lambda table: table.increment(key, amount, minimum=minimum, maximum=maximum, ttl=ttl)
        )

    async def pop(self, key: str, default: Any = MISSING) -> V | Any:
        """Delete a key and return its value.

        If several callers pop the same key at once, only one of them gets the value.

        `key`: the key to delete.
        `default`: the result for a missing key. Without it, KeyError is raised.
        """

        async def pop(table: StrongTable) -> tuple[Any]:  # None can be a value
            return (await _pop(table, key, default),)

        (value,) = await self._run_if_exists(pop, check_key(key)) or (default,)
        if value is MISSING:
            raise KeyError(key)
        return value

    async def delete(self, key: str) -> None:
        """Delete a key if it exists.

        `key`: the key to delete.
        """
        await self._run_if_exists(lambda table: table.delete(key), check_key(key))

    async def expire(self, key: str, ttl: Duration) -> bool:
        """Give a key a new expiry, earlier or later, and return whether the key exists.

        `key`: the key to change.
        `ttl`: the time from now: seconds, a duration such as `"15m"`, a timedelta or `"never"`.
        """
        _check_new_ttl(ttl)  # a wrong one is refused even for a missing key
        found = await self._run_if_exists(
            lambda table: _expire(table.with_codec(RAW), key, ttl), check_key(key)
        )
        return bool(found)

    async def expires_at(self, key: str) -> datetime | None:
        """Return when a key expires, or None if it never does. Raises KeyError.

        `key`: the key to look up.
        """

        async def read(table: StrongTable) -> tuple[datetime | None] | None:
            try:
                return (await table.expires_at(key),)
            except NotFound:
                return None

        if (found := await self._run_if_exists(read, check_key(key))) is None:
            raise KeyError(key)
        return found[0]

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the keys that exist, with their values.

        `keys`: any number of keys, which are read in batches.
        """
        wanted = _check_keys(keys)
        return await self._run_if_exists(lambda table: _get_many(table, wanted)) or {}

    async def set_many(self, values: Mapping[str, V], ttl: Ttl = None) -> None:
        """Store many values. After an error, some of them may have been stored.

        `values`: any number of values by key, which are written in batches.
        `ttl`: the time to live of each, as for `set`.
        """
        copied = copy_values(values)
        await self._run(lambda table: _set_many(table, copied, ttl))

    async def delete_many(self, keys: Iterable[str]) -> None:
        """Delete the keys that exist. After an error, some of them may have been deleted.

        `keys`: any number of keys, which are deleted in batches.
        """
        unwanted = _check_keys(keys)

        async def delete(table: StrongTable) -> None:
            for batch in _split_keys(table, unwanted):
                _raise_first_error(await table.batch_delete(batch))

        await self._run_if_exists(delete)

    async def clear(self) -> None:
        """Scan the table and delete every key. Keys that are written meanwhile may remain."""
        keys = []
        async for key in self.keys():
            keys.append(key)
            if len(keys) == BATCH_ITEMS:
                await self.delete_many(keys)
                keys.clear()
        await self.delete_many(keys)

    def lock(
        self,
        key: str,
        *,
        ttl: Duration = "30s",
        wait_ms: float = LOCK_WAIT_MS,
        holder: V | None = None,
    ) -> LazyLock:
        """Return a lock on a key, like `StrongTable.lock`. It creates a missing table.

        `key`: the key that serves as the lock. It is in the mapping while the lock is held.
        `ttl`: how long a crashed holder keeps the lock; at least 1 s.
        `wait_ms`: how long to wait for the lock; 0 tries once. By default, entering waits for 60 s,
          and `acquire` waits until it has the lock.
        `holder`: the key's value, which tells others who holds the lock; by default `HOST:PID`.
        """
        check_key(key)

        async def build() -> Lock:
            return (await self._open()).lock(key, ttl=ttl, wait_ms=wait_ms, holder=holder)

        return LazyLock(build)

    async def keys(self) -> AsyncIterator[str]:
        """Scan the table for its keys, in no particular order."""
        if (entries := await self._run_if_exists(start_scan)) is None:
            return
        async for entry in entries:
            if key := find_key(entry):
                yield key

    async def items(self) -> AsyncIterator[tuple[str, V]]:
        """Scan the table for its keys and values, in no particular order."""
        if (scan := await self._run_if_exists(start_item_scan)) is None:
            return
        codec, entries = scan
        async for entry in entries:
            if key := find_key(entry):
                yield key, decode_value(codec, entry.value)

    async def _use_table[T](self, step: Step[T], *, may_create: bool) -> T | None:
        return await (self._run(step) if may_create else self._run_if_exists(step))

    async def _open(self) -> StrongTable:
        # Creating a table needs a task, and a blocking call may have none.
        self._table = table = await asyncio.ensure_future(self._open_table())
        return table

    async def _find(self) -> StrongTable | None:
        self._table = table = await asyncio.ensure_future(self._find_table())
        return table

    async def _run_if_exists[T](
        self, call: Callable[[StrongTable], Awaitable[T]], key: str | None = None
    ) -> T | None:
        """Like `_run`, but return None if the table is missing or cannot hold `key`."""
        table = self._table or await self._find()
        if table is None or table._operations.is_impossible_key(key):
            return None
        try:
            return await call(table)
        except UnknownTable:
            await asyncio.ensure_future(table._operations.router.refresh())
            if (current := await self._find()) is None:
                return None
            if current._id == table._id:
                raise
        return await call(current)

    async def _run[T](self, call: Callable[[StrongTable], Awaitable[T]]) -> T:
        """Run a call, and repeat it if its table was dropped or replaced."""
        table = self._table or await self._open()
        try:
            return await call(table)
        except UnknownTable:
            await asyncio.ensure_future(table._operations.router.refresh())
            current = await self._open()
            if current._id == table._id:
                raise
        return await call(current)

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return f"TableMapping({self.name!r})"


class LazyMapping(TableMapping[V, MaybeV]):
    """The mapping of a `Client`. It keeps no table, because each event loop has its own."""

    async def _open(self) -> StrongTable:
        return await self._open_table()

    async def _find(self) -> StrongTable | None:
        return await self._find_table()

    def __reduce__(self) -> tuple[object, ...]:  # type: ignore[override]
        return LazyMapping, (self.name, self._open_table, self._find_table)


def check_key(key: object) -> str:
    """Return the key. Raises InvalidRequest."""
    if not isinstance(key, str):
        raise InvalidRequest(f"a mapping's key must be str, not {type(key).__name__}")
    return key


def copy_values[T](values: Mapping[str, T]) -> dict[str, T]:
    """Return the argument of `set_many` as a dict. Raises InvalidRequest."""
    if not isinstance(values, Mapping):
        raise InvalidRequest(f"values must be a dict, not {type(values).__name__}")
    return dict(values.items())


def find_key(entry: Entry) -> str | None:
    """Return a scanned item's key, or None if the item is not part of the view."""
    try:
        return None if entry.sort_key else entry.key.decode()
    except UnicodeDecodeError:
        return None


async def start_scan(table: StrongTable) -> StrongEntries[bytes]:
    """Fetch the first page, which reveals a dropped table. Values stay encoded."""
    entries = table.with_codec(RAW).scan()
    was_wide, entries._is_wide = entries._is_wide, True
    if await entries.more() and not was_wide:
        partitions_read = partition_of_key(entries._buffer[-1][0]) + 1
        entries._is_wide = len(entries._buffer) <= SPARSE_ITEMS * partitions_read
    return entries


async def start_item_scan(table: StrongTable) -> tuple[Codec, StrongEntries[bytes]]:
    """Like `start_scan`, with the codec that decodes the values."""
    return table.codec, await start_scan(table)


def _split_keys(table: StrongTable, keys: list[str]) -> Iterator[list[str]]:
    """Yield batches of the keys that can exist."""
    storable = [key for key in keys if not table._operations.is_impossible_key(key)]
    yield from map(list, batched(storable, BATCH_ITEMS, strict=False))


def _check_new_ttl(ttl: Duration) -> None:
    if not parse_ttl_ms(ttl):
        raise InvalidRequest('expire needs a ttl; pass "never" to remove the expiry')


def _check_keys(keys: Iterable[str]) -> list[str]:
    return list(map(check_key, as_list("keys", keys)))


async def _pop(table: StrongTable, key: str, default: Any) -> Any:
    deadline_ms = table._operations.deadline_ms(table._timeout_ms)
    if item := await table.get(key):
        item = await table._pop(key, item, deadline_ms)
    return item.get(default)


async def _expire(table: StrongTable[bytes], key: str, ttl: Duration) -> bool:
    _check_new_ttl(ttl)
    return bool(await table._expire(key, ttl, Expire()))


async def _get_many(table: StrongTable, keys: list[str]) -> dict[str, Any]:
    found = {}
    for batch in _split_keys(table, keys):
        for key, item in zip(batch, await table.batch_get(batch), strict=True):
            if isinstance(item, DynamoError):
                if not isinstance(item, ValueTooLarge):
                    raise item
                item = await table.get(key)  # the batch's values exceeded its size limit
            if item.found:
                found[key] = item._value
    return found


async def _set_many(table: StrongTable, values: dict[str, Any], ttl: Ttl) -> None:
    codec, raw = table.codec, table.with_codec(RAW)
    writes = [
        StrongWrite(check_key(key), encode_value(codec, value), None, b"", ttl)
        for key, value in values.items()
    ]
    for batch in _split_writes(writes):
        _raise_first_error(await raw.batch_put(batch))


def _split_writes(writes: list[StrongWrite[bytes]]) -> Iterator[list[StrongWrite[bytes]]]:
    start = size = 0
    for at, write in enumerate(writes):
        size += len(write.value)
        if at - start == BATCH_ITEMS or (size > BATCH_BYTES and at > start):
            yield writes[start:at]
            start, size = at, len(write.value)
    yield writes[start:]


def _raise_first_error(results: Iterable[object]) -> None:
    for result in results:
        if isinstance(result, DynamoError):
            raise result
