"""Blocking iterators for queries, scans and watches. Each is for one thread at a time."""

from typing import Generic, Self, cast

from dynamo.codecs.codec import V
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.item import Entry
from dynamo_client.streams import changes, entries, strong_changes
from dynamo_client.streams.strong_entries import StrongEntry
from dynamo_client.sync import lazy_types as lazy


class _EntryIterator[T]:
    def __init__(self, caller: LoopThread, source: entries.Entries) -> None:
        self._caller, self._source = caller, source

    @property
    def cursor(self) -> bytes | None:
        """Pass as `after=` to resume after the last item returned; None at the end."""
        return self._source.cursor

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        source = self._source
        if not source.ready and (source._has_ended() or not self._caller.call(source.more)):
            raise StopIteration
        return source.take()  # type: ignore[return-value]  # `cast` is a call for each item


class _ChangeIterator[T]:
    def __init__(
        self,
        caller: LoopThread,
        source: "changes.Changes | strong_changes.StrongChanges | lazy.TransactionalChanges",
    ) -> None:
        self._caller, self._source = caller, source
        self._is_fetching = False
        """Whether the event loop may be changing the source, as it does after a timeout."""
        self._idle_cursor: bytes | None = None

    @property
    def cursor(self) -> bytes | None:
        """Pass to `watch` to resume after the last change returned."""
        return self._idle_cursor if self._is_fetching else self._source.cursor

    @property
    def left(self) -> int:
        """The lag in writes at the last poll."""
        return self._source.left

    def begin(self) -> None:
        """Start watching now, rather than at the first iteration."""
        self._caller.wait(self._source.begin)

    def poll(self, timeout_ms: float) -> T | None:
        """Return the next change, or None if none arrives in time. Raises DynamoError.

        `timeout_ms`: how long to wait once the stream has begun; 0 does not wait.
        """

        async def wait() -> bool:
            is_ready = await self._source._wait(timeout_ms)
            self._idle_cursor = self._source.cursor
            return is_ready

        self._idle_cursor, self._is_fetching = self.cursor, True
        self._is_fetching = not self._caller.wait(wait)
        return None if self._is_fetching else next(self)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if self._is_fetching or not self._source.ready:
            self._caller.wait(self._source.more)
            self._is_fetching = False
        return cast(T, self._source.take())


class Entries(_EntryIterator[Entry[V]]):
    """A table's items in key order."""

    @property
    def partial(self) -> bool:
        """Whether a page so far came from fewer than R owners, and so may lack items."""
        return self._source.partial


class StrongEntries(_EntryIterator[StrongEntry[V]]):
    """A strong table's items in key order."""


class Changes(_ChangeIterator[changes.Change[V]]):
    """An endless stream of a table's changes."""


class StrongChanges(_ChangeIterator[strong_changes.StrongChange[V]]):
    """An endless stream of a strong table's changes."""


class TransactionalChanges(_ChangeIterator["lazy.TransactionalChange[V]"], Generic[V]):
    """An endless stream of a transactional table's changes."""
