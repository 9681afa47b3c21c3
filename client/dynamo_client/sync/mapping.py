"""The blocking interface to `dynamo_client.mapping`, with Python's mapping protocol."""

from collections.abc import (
    Awaitable,
    Callable,
    ItemsView,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    ValuesView,
)
from datetime import datetime
from functools import partial
from typing import Any, Generic, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import InvalidRequest
from dynamo.messages.strong import Expire
from dynamo_client import mapping as asynchronous
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.lock_wait import LOCK_WAIT_MS
from dynamo_client._requests.ttl import Duration, Ttl
from dynamo_client._runtime.connector import Connector, PerConnection
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.codecs import RAW, Codec, decode_value
from dynamo_client.mapping import MISSING, check_key, copy_values, find_key, start_item_scan
from dynamo_client.memoizing import BlockingMemoizing
from dynamo_client.strong import Conflict, StrongTable
from dynamo_client.sync import lazy_types as lazy
from dynamo_client.sync.calls import run_update_in_steps
from dynamo_client.sync.iterators import StrongEntries


class TableMapping(BlockingMemoizing, MutableMapping[str, V], Generic[V, MaybeV]):
    """Plain values under str keys. It is the blocking form of `dynamo_client.TableMapping`.

    Iteration, `len`, `bool`, `==`, `keys`, `values`, `items`, `popitem` and `clear` scan the table.
    """

    def __init__(self, connector: Connector, name: str, codec: Codec[V, MaybeV] | None) -> None:
        self.name = name
        self._binding: PerConnection[asynchronous.TableMapping[V, MaybeV]] = PerConnection(
            connector, partial(_open_mapping, name, codec)
        )

    @overload  # type: ignore[override]
    def get(self, key: str, default: None = None) -> MaybeV: ...
    @overload
    def get(self, key: str, default: object) -> V | Any: ...
    def get(self, key: str, default: Any = None) -> Any:
        """Return a key's value.

        `key`: a string of 1 to 1,024 bytes in UTF-8.
        `default`: the result for a missing key.
        """
        connection, mapping = self._binding.resolve()
        table, item = mapping._table, None
        try:
            if table is not None and table._has_local_gets:
                item = table._get_locally(check_key(key), b"", None)
            if item is None and table is not None and table._get_blocking is not None:
                item = table._get_blocking(check_key(key), b"")
        except InvalidRequest:
            pass  # the asyncio mapping handles a dropped table and a key that cannot exist
        return connection.run(mapping.get(key, default)) if item is None else item.get(default)

    def setdefault(self, key: str, default: Any = None) -> Any:
        """Atomically store a value if the key is missing, and return the key's value.

        `key`: the key to look up.
        `default`: the value to store.
        """
        try:
            self._run(lambda table: table.put(check_key(key), default, if_absent=True))
        except Conflict as conflict:
            return conflict.value
        return default

    def update(self, other: Any = (), /, **values: V) -> None:
        """Store values with `set_many`.

        `other`, `values`: as for `dict.update`. To give a TTL, call `set_many`.
        """
        self.set_many(dict(other, **values))

    def pop(self, key: str, default: Any = MISSING) -> V | Any:
        """Delete a key and return its value.

        If several callers pop the same key at once, only one of them gets the value.

        `key`: the key to delete.
        `default`: the result for a missing key. Without it, KeyError is raised.
        """
        return self._run_for_key(key, lambda mapping: mapping.pop(key, default))

    def expires_at(self, key: str) -> datetime | None:
        """Return when a key expires, or None if it never does. Raises KeyError.

        `key`: the key to look up.
        """
        return self._run_for_key(key, lambda mapping: mapping.expires_at(key))

    def popitem(self) -> tuple[str, V]:
        """Scan for any key, and `pop` it. Raises KeyError if there is none."""
        taken = object()
        for key in self:
            if (value := self.pop(key, taken)) is not taken:
                return key, value
        raise KeyError(f"{self.name} is empty")

    def items(self) -> ItemsView[str, V]:
        """Return a view of the keys and values. Each iteration scans the table."""
        return _Items(self)

    def values(self) -> ValuesView[V]:
        """Return a view of the values. Each iteration scans the table."""
        return _Values(self)

    def lock(
        self,
        key: str,
        *,
        ttl: Duration = "30s",
        wait_ms: float = LOCK_WAIT_MS,
        holder: V | None = None,
    ) -> "lazy.Lock":
        """Return a lock on a key, like `StrongTable.lock`. It creates a missing table.

        `key`: the key that serves as the lock. It is in the mapping while the lock is held.
        `ttl`: how long a crashed holder keeps the lock; at least 1 s.
        `wait_ms`: how long to wait for the lock; 0 tries once. By default, entering waits for 60 s,
          and `acquire` waits until it has the lock.
        `holder`: the key's value, which tells others who holds the lock; by default `HOST:PID`.
        """
        from dynamo_client.sync.locks import Lock

        check_key(key)
        connection, mapping = self._binding.resolve()
        table = connection.wait(mapping._open)
        return Lock(connection, table.lock(key, ttl=ttl, wait_ms=wait_ms, holder=holder))

    def __getitem__(self, key: str) -> V:
        value: V = self.get(key, MISSING)
        if value is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        if self._remove(key) is None:
            raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self.contains(key)

    def __iter__(self) -> Iterator[str]:
        return (key for key, _, _ in self._scan())

    def __len__(self) -> int:
        return sum(1 for _ in self._scan())

    def __bool__(self) -> bool:
        return any(self._scan())

    def __repr__(self) -> str:
        return f"TableMapping({self.name!r})"

    def _run_for_key[T](
        self, key: str, call: Callable[[asynchronous.TableMapping[V, MaybeV]], Awaitable[T]]
    ) -> T:
        """Raise KeyError here: the dispatcher would take it for an interrupt, and reconnect."""
        connection, mapping = self._binding.resolve()

        async def run() -> tuple[T] | None:
            try:
                return (await call(mapping),)
            except KeyError as error:
                if error.args != (key,):
                    raise
                return None

        if (found := connection.run(run())) is None:
            raise KeyError(key)
        return found[0]

    def _scan(self) -> Iterator[tuple[str, bytes, Codec]]:
        connection, mapping = self._binding.resolve()
        if (scan := connection.run(mapping._run_if_exists(start_item_scan))) is None:
            return
        codec, entries = scan
        for entry in StrongEntries[bytes](connection, entries):
            if key := find_key(entry):
                yield key, entry.value, codec

    def _scan_items(self) -> Iterator[tuple[str, V]]:
        return ((key, decode_value(codec, payload)) for key, payload, codec in self._scan())

    def _run[T](self, call: Callable[[StrongTable], Awaitable[T]]) -> T:
        """Run a call of the asyncio table."""
        connection, mapping = self._binding.resolve()
        return connection.run(mapping._run(call))

    def _run_if_exists[T](self, call: Callable[[StrongTable], Awaitable[T]]) -> T | None:
        """Like `_run`, but return None if the table is missing."""
        connection, mapping = self._binding.resolve()
        return connection.run(mapping._run_if_exists(call))

    def _remove(self, key: str) -> bytes | None:
        """Delete a key and return its payload, or None if it was missing or another caller won."""

        async def remove(table: StrongTable[bytes]) -> bytes | None:
            deadline_ms = table._operations.deadline_ms(table._timeout_ms)
            if item := await table.get(key):
                item = await table._pop(key, item, deadline_ms)
            return item.value if item else None

        connection, mapping = self._binding.resolve()
        return connection.run(
            mapping._run_if_exists(lambda table: remove(table.with_codec(RAW)), check_key(key))
        )

    def _expire(self, key: str, ttl: Ttl, expire: Expire) -> bool | None:
        """Run `StrongTable._expire`. A missing table has no such key."""

        async def run(table: StrongTable) -> tuple[bool | None]:
            return (await table._expire(key, ttl, expire),)

        connection, mapping = self._binding.resolve()
        (found,) = connection.run(mapping._run_if_exists(run, key)) or (False,)
        return found

    def _modify(self, key: str, fn: Callable[[Any], Any], ttl: Ttl, timeout_ms_min: float) -> None:
        """Run `StrongTable.update`, with `fn` in the calling thread, if the table exists."""
        connection, mapping = self._binding.resolve()

        async def update(callback: Callable[[Any], Any]) -> None:
            await mapping._run_if_exists(
                lambda table: table.update(
                    key, callback, ttl=ttl, timeout_ms=max(timeout_ms_min, table._timeout_ms)
                )
            )

        run_update_in_steps(connection, fn, update)

    # Generated below this line by tools/generate_sync.py; do not edit.

    def contains(self, key: str) -> bool:
        """Return whether a key has a value.

        `key`: the key to look up.
        """
        connection, mapping = self._binding.resolve()
        return connection.run(mapping.contains(key))

    def set(self, key: str, value: V, ttl: Ttl = None) -> None:
        """Store a value.

        `key`: a string of 1 to 1,024 bytes in UTF-8.
        `value`: the value, which the codec must be able to encode.
        `ttl`: seconds, a duration such as `"15m"`, a timedelta, `"never"` or `"keep"`. By default
          the table's TTL applies, if it has one.
        """
        connection, mapping = self._binding.resolve()
        connection.run(mapping.set(key, value, ttl))

    def add(self, key: str, value: V, ttl: Ttl = None) -> bool:
        """Store a value only if the key is missing, and return whether it was.

        `key`, `value`, `ttl`: as for `set`.
        """
        connection, mapping = self._binding.resolve()
        return connection.run(mapping.add(key, value, ttl))

    def increment(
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
        connection, mapping = self._binding.resolve()
        return connection.run(
            mapping.increment(key, amount, minimum=minimum, maximum=maximum, ttl=ttl)
        )

    def delete(self, key: str) -> None:
        """Delete a key if it exists.

        `key`: the key to delete.
        """
        connection, mapping = self._binding.resolve()
        connection.run(mapping.delete(key))

    def expire(self, key: str, ttl: Duration) -> bool:
        """Give a key a new expiry, earlier or later, and return whether the key exists.

        `key`: the key to change.
        `ttl`: the time from now: seconds, a duration such as `"15m"`, a timedelta or `"never"`.
        """
        connection, mapping = self._binding.resolve()
        return connection.run(mapping.expire(key, ttl))

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Return the keys that exist, with their values.

        `keys`: any number of keys, which are read in batches.
        """
        connection, mapping = self._binding.resolve()
        return connection.run(mapping.get_many(as_list("keys", keys)))

    def set_many(self, values: Mapping[str, V], ttl: Ttl = None) -> None:
        """Store many values. After an error, some of them may have been stored.

        `values`: any number of values by key, which are written in batches.
        `ttl`: the time to live of each, as for `set`.
        """
        connection, mapping = self._binding.resolve()
        connection.run(mapping.set_many(copy_values(values), ttl))

    def delete_many(self, keys: Iterable[str]) -> None:
        """Delete the keys that exist. After an error, some of them may have been deleted.

        `keys`: any number of keys, which are deleted in batches.
        """
        connection, mapping = self._binding.resolve()
        connection.run(mapping.delete_many(as_list("keys", keys)))

    def clear(self) -> None:
        """Scan the table and delete every key. Keys that are written meanwhile may remain."""
        connection, mapping = self._binding.resolve()
        connection.run(mapping.clear())


def _open_mapping(
    name: str, codec: Codec | None, connection: LoopThread
) -> asynchronous.TableMapping[Any, Any]:
    mapping = connection.database._open_mapping(name, codec)
    connection.wait(mapping._find)
    return mapping


class _Items(ItemsView[str, V]):
    """The inherited iterator would get each key, and fail on one that has just expired."""

    _mapping: TableMapping[V, Any]

    def __iter__(self) -> Iterator[tuple[str, V]]:
        return self._mapping._scan_items()


class _Values(ValuesView[V]):
    _mapping: TableMapping[V, Any]

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._mapping._scan_items())

    def __contains__(self, value: object) -> bool:
        return any(each == value for each in self)
