"""The iterator that queries and scans of a strong table return."""

from dynamo.codecs.codec import V
from dynamo_client.item import Entry
from dynamo_client.streams.entries import Entries


class StrongEntry(Entry[V]):
    """An item from a query or scan of a strong table."""

    __slots__ = ()

    @property
    def version(self) -> int:
        """The value to pass as `if_version`."""
        return int.from_bytes(self.context, "big")


class StrongEntries(Entries[V]):
    """`Entries` whose items have a version."""

    _entry_type = StrongEntry

    async def __anext__(self) -> StrongEntry[V]:
        if not (self.ready or await self.more()):
            raise StopAsyncIteration
        return self.take()

    def take(self) -> StrongEntry[V]:
        """Return the next buffered item. Raises CannotDecode, which skips that item."""
        return super().take()  # type: ignore[return-value]
