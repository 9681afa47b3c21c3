"""Blocking iterators for queries, scans and watches. Each is for one thread at a time."""

from typing import Generic, Self, TypeVar, cast

from dynamo.codecs.codec import V
from dynamo_client.item import Entry
from dynamo_client.streams import changes, entries, strong_changes
from dynamo_client.streams.strong_entries import StrongEntry
from dynamo_client.sync import lazy_types as lazy
from dynamo_client.sync.calls import Caller

T = TypeVar("T")


class _EntryIterator(Generic[T]):
    def __init__(self, caller: Caller, source: entries.Entries) -> None:
        self._caller, self._source = caller, source

    @property
    def cursor(self) -> bytes | None:
        """Pass as `after=` to resume after the last item returned; None at the end."""
        return self._source.cursor

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if not (self._source.ready or self._caller.wait(self._source.more)):
            raise StopIteration
        return cast(T, self._source.take())


class _ChangeIterator(Generic[T]):
    def __init__(
        self,
        caller: Caller,
        source: "changes.Changes | strong_changes.StrongChanges | lazy.TransactionalChanges",
    ) -> None:
        self._caller, self._source = caller, source

    @property
    def cursor(self) -> bytes | None:
        """Pass to `watch` to resume after the last change returned."""
        return self._source.cursor

    @property
    def left(self) -> int:
        """The lag in writes at the last poll."""
        return self._source.left

    def begin(self) -> None:
        """Start watching now, rather than at the first iteration."""
        self._caller.wait(self._source.begin)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if not self._source.ready:
            self._caller.wait(self._source.more)
        return cast(T, self._source.take())


class Entries(_EntryIterator[Entry[V]]):
    """A table's items in key order."""


class StrongEntries(_EntryIterator[StrongEntry[V]]):
    """A strong table's items in key order."""


class Changes(_ChangeIterator[changes.Change[V]]):
    """An endless stream of a table's changes."""


class StrongChanges(_ChangeIterator[strong_changes.StrongChange[V]]):
    """An endless stream of a strong table's changes."""


class TransactionalChanges(_ChangeIterator["lazy.TransactionalChange[V]"], Generic[V]):
    """An endless stream of a transactional table's changes."""
