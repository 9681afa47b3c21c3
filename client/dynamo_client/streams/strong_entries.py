"""The iterator that queries and scans of a strong table return."""

from dynamo_client.item import Entry
from dynamo_client.streams.entries import Entries


class StrongEntry(Entry):
    """An item of a strong table that was found on the way through many."""

    __slots__ = ()

    @property
    def version(self) -> int:
        """For a change of just this one (`if_version`)."""
        return int.from_bytes(self.context, "big")


class StrongEntries(Entries):
    """An asynchronous iterator, for one reader. After an error it goes on where it was."""

    def __aiter__(self) -> "StrongEntries":
        return self

    async def __anext__(self) -> StrongEntry:
        if not await self.more():
            raise StopAsyncIteration
        return self.take()

    def take(self) -> StrongEntry:
        """The next item, which is ready. Raises CannotDecode, and then goes on behind it."""
        entry = super().take()
        return StrongEntry(entry.key, entry.sort_key, entry.values, entry.context)
