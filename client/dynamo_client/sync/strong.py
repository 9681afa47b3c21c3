"""`dynamo_client.strong` without await: the same names, arguments and errors."""

from collections.abc import Callable, Iterable
from typing import Any, Unpack

from dynamo.errors import DynamoError
from dynamo_client import strong
from dynamo_client._runtime.connector import Connector, PerConnection
from dynamo_client.codecs import Codec
from dynamo_client.streams import strong_changes, strong_entries
from dynamo_client.streams.group import Options
from dynamo_client.streams.strong_changes import StrongChange
from dynamo_client.streams.strong_entries import StrongEntry
from dynamo_client.strong import StrongItem
from dynamo_client.sync.calls import Caller, with_fn
from dynamo_client.sync.group import Group
from dynamo_client.table import Key


class StrongTable:
    """One strong table; arguments and errors as in the asynchronous one."""

    def __init__(
        self, database: Connector, table: PerConnection[strong.StrongTable], name: str, codec: Codec
    ) -> None:
        self._database, self._binding = database, table
        self.name, self.codec = name, codec

    @property
    def _table(self) -> strong.StrongTable:
        return self._binding.get()

    def get(self, key: Key, *, sort_key: Key = b"", timeout_ms: float | None = None) -> StrongItem:
        """The item as every change before left it."""
        table = self._table
        return self._database.wait(lambda: table.get(key, sort_key=sort_key, timeout_ms=timeout_ms))

    def put(self, key: Key, value: Any, **options: Any) -> int:
        """Write a value; the version that it made. Options: if_absent, if_version, sort_key,
        timeout_ms, ttl."""
        table = self._table
        return self._database.wait(lambda: table.put(key, value, **options))

    def delete(self, key: Key, **options: Any) -> None:
        """Remove the value. Options: if_version, sort_key, timeout_ms."""
        table = self._table
        self._database.wait(lambda: table.delete(key, **options))

    def touch(self, key: Key, **options: Any) -> bool:
        """Let the value live on; whether there was one. Options: ttl, if_version, sort_key,
        timeout_ms."""
        table = self._table
        return self._database.wait(lambda: table.touch(key, **options))

    def compare_and_set(self, key: Key, old: Any, new: Any, **options: Any) -> int:
        """Write `new` if the value equals `old`. Options: sort_key, timeout_ms, ttl."""
        table = self._table
        return self._database.wait(lambda: table.compare_and_set(key, old, new, **options))

    def batch_get(
        self, keys: Iterable[Key | tuple[Key, Key]], *, timeout_ms: float | None = None
    ) -> list[StrongItem | DynamoError]:
        """Many items at once; an error stands in the place of its item."""
        return self._database.wait(lambda: self._table.batch_get(list(keys), timeout_ms=timeout_ms))

    def batch_put(
        self, writes: Iterable[tuple[Any, ...]], *, timeout_ms: float | None = None
    ) -> list[int | DynamoError]:
        """Many writes at once: their versions, or why there is none."""
        return self._database.wait(
            lambda: self._table.batch_put(list(writes), timeout_ms=timeout_ms)
        )

    def query(self, key: Key, **options: Any) -> "StrongEntries":
        """The items of one key in the order of their sort keys, for `for`. Options: start, stop,
        prefix, reverse, limit, after, timeout_ms."""
        return StrongEntries(self._database.connection(), self._table.query(key, **options))

    def scan(self, **options: Any) -> "StrongEntries":
        """All items of the table. Options: limit, after, timeout_ms."""
        return StrongEntries(self._database.connection(), self._table.scan(**options))

    def watch(self, cursor: bytes | None = None, **options: Any) -> "StrongChanges":
        """What is written from now on, or behind a cursor, for `for`. Options: existing,
        timeout_ms, patience_ms."""
        return StrongChanges(self._database.connection(), self._table.watch(cursor, **options))

    def group(
        self, name: str, leases: "StrongTable", **options: Unpack[Options]
    ) -> Group[StrongChange]:
        """A consumer of a group that shares the changes. Options: existing, slices, lease_ms."""
        return Group(self._database.connection(), self._table.group(name, leases._table, **options))

    def update(self, key: Key, fn: Callable[[Any], Any], **options: Any) -> StrongItem:
        """Let `fn` make a new value of the present one; it runs in this thread. Options: sort_key,
        timeout_ms, ttl."""
        table = self._table
        return with_fn(self._database, fn, lambda ask: table.update(key, ask, **options))


class StrongEntries:
    """An iterator over items in the order of their keys, for one thread at a time."""

    def __init__(self, database: Caller, entries: strong_entries.StrongEntries) -> None:
        self._database, self._entries = database, entries

    @property
    def cursor(self) -> bytes | None:
        """Where to go on (`after=`) behind what was taken; None: nothing is left."""
        return self._entries.cursor

    def __iter__(self) -> "StrongEntries":
        return self

    def __next__(self) -> StrongEntry:
        if not (self._entries.ready or self._database.wait(self._entries.more)):
            raise StopIteration
        return self._entries.take()


class StrongChanges:
    """An iterator over what is written, without an end, for one thread at a time."""

    def __init__(self, database: Caller, changes: strong_changes.StrongChanges) -> None:
        self._database, self._changes = database, changes

    @property
    def cursor(self) -> bytes | None:
        """Where to go on (`watch(cursor)`) behind what was taken."""
        return self._changes.cursor

    @property
    def left(self) -> int:
        """How many writes a node had still to tell when it was last asked."""
        return self._changes.left

    def begin(self) -> None:
        """From here on no change is missed; without it, from when the first is asked for."""
        self._database.wait(self._changes.begin)

    def __iter__(self) -> "StrongChanges":
        return self

    def __next__(self) -> StrongChange:
        if not self._changes.ready:
            self._database.wait(self._changes.more)
        return self._changes.take()
