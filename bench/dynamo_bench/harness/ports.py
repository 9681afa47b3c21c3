"""What the bench asks of the client library, so that its tests need no cluster.

`dynamo_client.connect(...)` gives a `Database`; nothing else of it is used.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Protocol

Key = str | bytes


class Item(Protocol):
    """What a read found."""

    @property
    def found(self) -> bool:
        """Whether there is a value."""

    @property
    def values(self) -> Sequence[Any]:
        """All siblings."""

    @property
    def context(self) -> Any:
        """What a write must give back to replace what was read."""


class Table(Protocol):
    """Items by key."""

    async def get(self, key: Key, *, sort_key: Key = b"", r: int | None = None) -> Item:
        """Read an item from so many replicas; None: as many as its table says."""

    async def put(self, key: Key, value: Any, *, context: Any = None, sort_key: Key = b"") -> Any:
        """Write an item; the next context of this writer."""

    async def update(self, key: Key, fn: Callable[[list[Any]], Any]) -> Any:
        """Read, let `fn` make one value of all siblings, write; the item as written."""

    def query(self, key: Key, *, start: Key = b"", limit: int | None = None) -> AsyncIterator[Item]:
        """Items of one key in the order of their sort keys."""


class BatchTable(Table, Protocol):
    """The same, also many at once; an error stands in the place of its item."""

    async def batch_get(self, keys: Sequence[Key]) -> list[Any]:
        """Read many keys."""

    async def batch_put(self, writes: Sequence[tuple[Key, Any, Any]]) -> list[Any]:
        """Write many (key, value, context); the next contexts."""


class Database(Protocol):
    """A connection to a cluster."""

    def table(self, name: str) -> Table:
        """A table by its name."""

    async def outcome(self, operation_id: Any) -> str:
        """`applied`, `not applied` or `unknown`."""
