"""Merge functions: a table that is opened with one shows an item's siblings as one value.

A read only merges; it never writes the result back, because that could revive an item that
is being deleted. The item's context covers all siblings, so the next write with it replaces them.
"""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeAlias

from dynamo.codecs.codec import V
from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo.model.table_config import TableConfig
from dynamo_client._requests.callbacks import call_and_await
from dynamo_client.item import Item

Merge: TypeAlias = Callable[[list[V]], V | Awaitable[V]]
"""Maps two or more siblings to one value. Only the asyncio client accepts an async one."""
BlockingMerge: TypeAlias = Callable[[list[V]], V]

Decode = Callable[[tuple[bytes, ...]], list[Any]]
"""Decodes an item's payloads. Raises CannotDecode."""


def check_merge(table: TableConfig, merge: object) -> None:
    """Raise InvalidRequest unless `merge` is None, or a function that the table can use."""
    if merge is None:
        return
    if not callable(merge):
        raise InvalidRequest(f"merge must be a function of a list of siblings, not {merge!r:.100}")
    if table.conflict_rule != "siblings":
        raise InvalidRequest(
            f"{table.name} has the conflict rule `{table.conflict_rule}`, which leaves no "
            "siblings; omit merge"
        )


async def merge_siblings(item: Item, merge: Merge) -> Item:
    """Replace an item's siblings, if it has several, with their merge. Raises what `merge` does."""
    if len(item.values) > 1:
        item.values = [await _apply(merge, item.values)]
    return item


async def read_merged(reading: Coroutine[Any, Any, Item], merge: Merge) -> Item:
    """Await a read and apply `merge_siblings`."""
    return await merge_siblings(await reading, merge)


async def _apply(merge: Merge, siblings: list[Any]) -> Any:
    """Refuse a forgotten `return`: `update` would take the item as missing and overwrite it."""
    may_be_none = any(sibling is None for sibling in siblings)
    merged = await call_and_await(merge, siblings)
    if merged is None and not may_be_none:
        raise InvalidRequest("merge returned None, which no sibling is; return the merged value")
    return merged


class MergingDecoder:
    """Merges an iterator's next item before it is taken.

    Only taking an item moves the cursor, so a cancellation during a merge skips nothing.
    """

    def __init__(self, decode: Decode, merge: Merge) -> None:
        self._decode, self._merge = decode, merge
        self._prepared: tuple[bytes, ...] | None = None
        self._result: list[Any] | Exception = []

    def is_ready(self, payloads: tuple[bytes, ...]) -> bool:
        """Return whether these payloads can be decoded without `prepare`."""
        return len(payloads) < 2 or payloads is self._prepared

    async def prepare(self, payloads: tuple[bytes, ...]) -> None:
        """Merge the next item. An error is kept until the item is taken."""
        if self.is_ready(payloads):
            return
        try:
            self._result = [await _apply(self._merge, self._decode(payloads))]
        except Exception as error:
            reraise_interrupt(error)
            self._result = error
        self._prepared = payloads

    def __call__(self, payloads: tuple[bytes, ...]) -> list[Any]:
        if len(payloads) < 2:
            return self._decode(payloads)
        assert payloads is self._prepared, "an item is taken only when it is ready"
        result, self._result, self._prepared = self._result, [], None
        if isinstance(result, Exception):
            raise result
        return result
