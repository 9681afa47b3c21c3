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
from typing import Any, Generic, TypeVar, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import UnknownTable
from dynamo_client import mapping as asynchronous
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.ttl import Duration, Ttl
from dynamo_client._runtime.connector import Connector, PerConnection
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.codecs import Codec, decode_value
from dynamo_client.mapping import MISSING, check_key, copy_values, find_key, start_scan
from dynamo_client.strong import Conflict, StrongTable
from dynamo_client.sync.calls import run_update_in_steps
from dynamo_client.sync.iterators import StrongEntries

T = TypeVar("T")


class TableMapping(MutableMapping[str, V], Generic[V, MaybeV]):
    """Plain values under str keys. It is the blocking form of `dynamo_client.TableMapping`.

    Iteration, `len`, `bool`, `==`, `keys`, `values`, `items`, `popitem` and `clear` scan the table.
    """

    def __init__(self, connector: Connector, name: str, codec: Codec[V, MaybeV] | None) -> None:
        def create(connection: LoopThread) -> asynchronous.TableMapping[V, MaybeV]:
            mapping = connection.database.mapping(name, codec)
            connection.wait(mapping._open)
            return mapping

        self.name, self._binding = name, PerConnection(connector, create)

    @overload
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
        assert table is not None, "the binding has opened it"
        try:
            if table._has_local_gets:
                item = table._get_locally(check_key(key), b"", None)
            elif table._get_blocking is not None:
                item = connection.try_round(table._get_blocking, check_key(key), b"")
        except UnknownTable:
            pass  # the asyncio mapping creates it again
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

    def __getitem__(self, key: str) -> V:
        if (value := self.get(key, MISSING)) is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        if not self.contains(key):
            raise KeyError(key)
        self.delete(key)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self.contains(key)

    def __iter__(self) -> Iterator[str]:
        return (key for key, _ in self._scan())

    def __len__(self) -> int:
        return sum(1 for _ in self._scan())

    def __bool__(self) -> bool:
        return any(self._scan())

    def __repr__(self) -> str:
        return f"TableMapping({self.name!r})"

    def _scan(self) -> Iterator[tuple[str, bytes]]:
        connection, mapping = self._binding.resolve()
        for entry in StrongEntries[bytes](connection, connection.run(mapping._run(start_scan))):
            if key := find_key(entry):
                yield key, entry.value

    def _scan_items(self) -> Iterator[tuple[str, V]]:
        connection, mapping = self._binding.resolve()
        codec = connection.wait(mapping._open).codec
        return ((key, decode_value(codec, payload)) for key, payload in self._scan())

    def _run(self, call: Callable[[StrongTable], Awaitable[T]]) -> T:
        """Run a call of the asyncio table."""
        connection, mapping = self._binding.resolve()
        return connection.run(mapping._run(call))

    def _modify(self, key: str, fn: Callable[[Any], Any], ttl: Ttl, timeout_ms_min: float) -> None:
        """Run `StrongTable.update`, with `fn` in the calling thread."""
        connection, mapping = self._binding.resolve()

        async def update(callback: Callable[[Any], Any]) -> None:
            await mapping._run(
                lambda table: table.update(
                    key, callback, ttl=ttl, timeout_ms=max(timeout_ms_min, table._timeout_ms)
                )
            )

        run_update_in_steps(connection, fn, update)

    # Generated below this line by tools/generate_sync.py; do not edit.

    def contains(self): ...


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
        return value in iter(self)
