"""Read results."""

from collections.abc import Callable
from datetime import datetime
from typing import Any, Generic

from dynamo.codecs.codec import V
from dynamo.errors import PARTIAL_MISS, Code, Failure, InvalidRequest
from dynamo_client._requests.ttl import to_datetime
from dynamo_client.errors import NotFound, Siblings

Context = bytes | Callable[[], bytes]
"""A causal context, or a function that builds it on demand: most reads never need it."""


def report_expiry(found: bool, expiry_ms: int) -> datetime | None:
    """Return an item's `expires_at`. An unknown expiry must not pass for `never`."""
    if not found:
        raise NotFound("the item is missing or has expired, so it has no expiry")
    if not expiry_ms:
        raise InvalidRequest(
            "the expiry did not come with this item, because this version was already replaced; "
            "call table.expires_at(key)"
        )
    return to_datetime(expiry_ms)


class Item(Generic[V]):
    """All live values of a key, and the context that covers them. A missing item is false."""

    __slots__ = ("_context", "_expiry_ms", "_partial", "values")
    _partial: bool  # Only a partial read sets it.

    def __init__(self, values: list[V], context: Context, expiry_ms: int = 0) -> None:
        self._expiry_ms = expiry_ms  # 0: unknown
        self.values = values
        """Every sibling, decoded; empty if there is none. Concurrent writes make several."""
        self._context = context

    @property
    def context(self) -> bytes:
        """The opaque causal context. Pass it to a write to replace these values."""
        context = self._context
        if not isinstance(context, bytes):
            self._context = context = context()
        return context

    @property
    def found(self) -> bool:
        """Whether there is any value."""
        return bool(self.values)

    def __bool__(self) -> bool:
        return bool(self.values)

    @property
    def partial(self) -> bool:
        """Whether fewer than R owners answered, so that the result may lack acknowledged writes."""
        return getattr(self, "_partial", False)

    @property
    def value(self) -> V:
        """The one value. Raises NotFound if there is none, Siblings if there are several."""
        if len(self.values) == 1:
            return self.values[0]
        if not self.values:
            raise NotFound("the item has no value; check `found` first")
        raise Siblings(self.values, self.context)

    def get(self, default: Any = None) -> V | Any:
        """Return the one value, or `default` if there is none. Raises Siblings."""
        return self.value if self.values else default

    @property
    def expires_at(self) -> datetime | None:
        """When the last value expires, or None if it never does. Raises NotFound.

        Raises InvalidRequest for a version that was already replaced when it was reported.
        """
        return report_expiry(self.found, self._expiry_ms)

    def __getstate__(self) -> object:
        self._context = self.context  # a deferred context refers to the client's internals
        return super().__getstate__()

    def __repr__(self) -> str:
        return f"Item(values={self.values!r}, context={self.context!r})"


def refuse_partial_miss(item: Item[V]) -> Item[V]:
    """Return the item to a call that cannot report `partial`. Raises QuorumNotReached."""
    if item.partial and not item.found:
        raise Failure(Code.QUORUM_NOT_REACHED, PARTIAL_MISS).error()
    return item


def copy_partial(source: Item[Any], item: Item[V]) -> Item[V]:
    """Return `item`, marked as partial if it was derived from a `source` that is."""
    if hasattr(source, "_partial"):
        item._partial = True
    return item


class Entry(Item[V]):
    """An item with its keys, as returned by a query or scan."""

    __slots__ = ("key", "sort_key")

    def __init__(
        self, key: bytes, sort_key: bytes, values: list[V], context: Context, expiry_ms: int = 0
    ) -> None:
        # Calling the base class would double the cost of each entry.
        self.values, self._context, self._expiry_ms = values, context, expiry_ms
        self.key, self.sort_key = key, sort_key

    def __bool__(self) -> bool:
        """An entry is always true, even the change that reports a deletion; check `found`."""
        return True

    def __repr__(self) -> str:
        return f"Entry(key={self.key!r}, sort_key={self.sort_key!r}, values={self.values!r})"
