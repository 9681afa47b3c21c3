"""`dynamo_client.streams.entries` and `changes` without await: what a `for` loop goes over."""

from dynamo_client.item import Entry
from dynamo_client.streams import changes, entries
from dynamo_client.streams.changes import Change
from dynamo_client.sync.calls import Caller


class Entries:
    """An iterator over items in the order of their keys, for one thread at a time."""

    def __init__(self, database: Caller, entries: entries.Entries) -> None:
        self._database, self._entries = database, entries

    @property
    def cursor(self) -> bytes | None:
        """Where to go on (`after=`) behind what was taken; None: nothing is left."""
        return self._entries.cursor

    def __iter__(self) -> "Entries":
        return self

    def __next__(self) -> Entry:
        if not (self._entries.ready or self._database.wait(self._entries.more)):
            raise StopIteration
        return self._entries.take()


class Changes:
    """An iterator over what is written, without an end, for one thread at a time."""

    def __init__(self, database: Caller, changes: changes.Changes) -> None:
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
        """From here on no write is missed; without it, from when the first change is asked for."""
        self._database.wait(self._changes.begin)

    def __iter__(self) -> "Changes":
        return self

    def __next__(self) -> Change:
        if not self._changes.ready:
            self._database.wait(self._changes.more)
        return self._changes.take()
